//! Selects protocol versions and cipher suites by the names that Java and OpenSSL have for them.

use std::sync::Arc;

use raftmq_config::TlsConfig;
use rustls::{
    ALL_VERSIONS, CipherSuite, SupportedCipherSuite, SupportedProtocolVersion,
    crypto::{CryptoProvider, ring},
};

use crate::TlsError;

/// Returns the cryptography, with all its cipher suites. As in browsers, AES-128 comes first: it is the fastest, and as
/// strong as the key exchange.
#[must_use]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but needs only a C compiler"
    )]
    let mut provider = ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// What a connection may negotiate.
#[derive(Debug, Clone)]
pub(crate) struct Algorithms {
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
}

impl Algorithms {
    pub(crate) fn all() -> Self {
        Self {
            provider: provider(),
            versions: ALL_VERSIONS.to_vec(),
        }
    }

    pub(crate) fn of(config: &TlsConfig) -> Result<Self, TlsError> {
        let mut provider = Arc::unwrap_or_clone(provider());
        let (protocols, ciphers) = (config.protocols.as_deref(), config.ciphers.as_deref());
        let mut versions = select("tls.protocols", protocols, ALL_VERSIONS, version_names)?;
        let suites = select("tls.ciphers", ciphers, &provider.cipher_suites, suite_names)?;
        versions.retain(|version| suites.iter().any(|suite| suite.version() == *version));
        if versions.is_empty() {
            return Err(TlsError::setting(
                "tls.ciphers has no cipher suite for the versions in tls.protocols",
            ));
        }
        provider.cipher_suites = suites;
        Ok(Self {
            provider: Arc::new(provider),
            versions,
        })
    }
}

/// Returns the items that a list names. Lists for Java often include obsolete ones, which only get a warning.
fn select<T: Copy>(
    key: &str,
    list: Option<&str>,
    supported: &[T],
    names: fn(T) -> Vec<String>,
) -> Result<Vec<T>, TlsError> {
    let Some(list) = list else {
        return Ok(supported.to_vec());
    };
    let mut selected = Vec::new();
    for name in list
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
    {
        let is_named = |item: &&T| {
            names(**item)
                .iter()
                .any(|own| own.eq_ignore_ascii_case(name))
        };
        match supported.iter().find(is_named) {
            Some(item) => selected.push(*item),
            None => tracing::warn!(key, name, "not supported, and left out"),
        }
    }
    if selected.is_empty() {
        let known: Vec<_> = supported
            .iter()
            .filter_map(|item| names(*item).into_iter().next())
            .collect();
        return Err(TlsError::Setting(format!(
            "{key} must name at least one of {}",
            known.join(", ")
        )));
    }
    Ok(selected)
}

fn version_names(version: &SupportedProtocolVersion) -> Vec<String> {
    vec![
        version
            .version
            .as_str()
            .unwrap_or_default()
            .replace('_', "."),
    ]
}

/// Returns the standard name of a suite, and the one in OpenSSL's style.
fn suite_names(suite: SupportedCipherSuite) -> Vec<String> {
    let standard = suite
        .suite()
        .as_str()
        .unwrap_or_default()
        .replace("TLS13_", "TLS_");
    let openssl = standard
        .trim_start_matches("TLS_")
        .replace("WITH_", "")
        .replace("AES_", "AES")
        .replace("POLY1305_SHA256", "POLY1305")
        .replace('_', "-");
    vec![standard, openssl]
}
