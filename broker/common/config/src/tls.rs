//! RocketMQ's TLS keys. The crate `raftmq-tls` reads the certificates that they name.

use std::path::PathBuf;

use raftmq_auth::Secret;

use super::{Report, field::Field};

/// Which connections a port accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// Only plain text.
    Disabled,
    /// Both.
    Permissive,
    /// Only TLS.
    Enforcing,
}

impl TlsMode {
    /// Returns the value of the key.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Permissive => "permissive",
            Self::Enforcing => "enforcing",
        }
    }

    /// Whether clients can use TLS.
    #[must_use]
    pub fn serves_tls(self) -> bool {
        self != Self::Disabled
    }
}

impl Field for TlsMode {
    fn set(&mut self, text: &str) -> Result<(), String> {
        let all = [Self::Disabled, Self::Permissive, Self::Enforcing];
        *self = named(all, text).ok_or("disabled, permissive or enforcing")?;
        Ok(())
    }

    fn show(&self) -> String {
        self.name().to_owned()
    }
}

/// Whether clients are asked for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Optional,
    Require,
}

impl Field for ClientAuth {
    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = named([Self::None, Self::Optional, Self::Require], text)
            .ok_or("none, optional or require")?;
        Ok(())
    }

    fn show(&self) -> String {
        match self {
            Self::None => "none",
            Self::Optional => "optional",
            Self::Require => "require",
        }
        .to_owned()
    }
}

fn named<T: Field>(values: [T; 3], text: &str) -> Option<T> {
    values
        .into_iter()
        .find(|value| value.show().eq_ignore_ascii_case(text))
}

/// The keys that `tls.server.` and `tls.client.` both have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsSide {
    pub cert_path: Option<PathBuf>,
    pub key_path: Option<PathBuf>,
    pub key_password: Secret,
    /// `trustCertPath`.
    pub trust_path: Option<PathBuf>,
    /// `authClient` or `authServer`.
    pub verify: Option<bool>,
}

impl TlsSide {
    /// Returns whether the certificate of the other side is checked. Unlike in RocketMQ, a trust file is enough.
    #[must_use]
    pub fn verifies(&self) -> bool {
        self.verify.unwrap_or(self.trust_path.is_some())
    }

    fn check(&self, prefix: &str, report: &mut Report<'_>) {
        let (given, missing) = match (&self.cert_path, &self.key_path) {
            (Some(_), None) => ("certPath", "keyPath"),
            (None, Some(_)) => ("keyPath", "certPath"),
            _ => return,
        };
        let key = format!("{prefix}.{given}");
        report.problem(&key, format_args!("{key} needs {prefix}.{missing}"));
    }
}

/// TLS of all ports but the Raft port, and of outgoing calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    /// `tls.server.mode`.
    pub mode: TlsMode,
    /// `useTLS`; see [`Self::dials_tls`].
    pub use_tls: bool,
    /// `tls.enable`, which means the same.
    pub enable: bool,
    /// `tls.config.file`.
    pub(crate) config_file: Option<PathBuf>,
    /// `tls.test.mode.enable`: without a configured certificate, a self-signed one is used.
    pub test_mode: bool,
    /// `tls.server.need.client.auth`.
    pub client_auth: ClientAuth,
    pub server: TlsSide,
    pub client: TlsSide,
    /// `tls.client.serverName` (own key): names that a server's certificate may have instead of the dialled host.
    pub server_names: Vec<String>,
    /// `tls.protocols`, separated by commas.
    pub protocols: Option<String>,
    /// `tls.ciphers`, separated by commas.
    pub ciphers: Option<String>,
}

impl TlsConfig {
    /// Whether every client that is served has shown a certificate.
    #[must_use]
    pub fn requires_certificates(&self) -> bool {
        self.mode == TlsMode::Enforcing && self.client_auth == ClientAuth::Require
    }
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            mode: TlsMode::Permissive,
            use_tls: false,
            enable: false,
            config_file: None,
            test_mode: true,
            client_auth: ClientAuth::None,
            server: TlsSide::default(),
            client: TlsSide::default(),
            server_names: Vec::new(),
            protocols: None,
            ciphers: None,
        }
    }
}

impl TlsConfig {
    /// Returns whether outgoing calls use TLS. A broker that enforces it could not reach its own ports without.
    #[must_use]
    pub fn dials_tls(&self) -> bool {
        self.use_tls || self.enable || self.mode == TlsMode::Enforcing
    }

    /// Checks the keys of the accepting side.
    pub(super) fn check_server(&self, report: &mut Report<'_>) {
        const TEST_MODE: &str = "tls.test.mode.enable";
        const NEED: &str = "tls.server.need.client.auth";
        self.server.check("tls.server", report);
        if !self.test_mode && self.server.cert_path.is_none() {
            let text = format!(
                "{TEST_MODE}=false needs tls.server.certPath: no client can connect with TLS"
            );
            match self.mode {
                TlsMode::Enforcing => report.problem(TEST_MODE, text),
                TlsMode::Permissive => report.warn(TEST_MODE, text),
                TlsMode::Disabled => {}
            }
        }
        let weakness = match (self.client_auth, self.server.verifies()) {
            (ClientAuth::None, true) => "clients are not asked for a certificate",
            (ClientAuth::Optional | ClientAuth::Require, false) => {
                "every certificate is accepted; set tls.server.trustCertPath and tls.server.authClient=true"
            }
            (ClientAuth::Optional | ClientAuth::Require, true)
                if self.server.trust_path.is_none() =>
            {
                "every authority of this system is trusted; set tls.server.trustCertPath"
            }
            (ClientAuth::Require, true) if self.mode != TlsMode::Enforcing => {
                "clients without TLS need no certificate until tls.server.mode=enforcing"
            }
            _ => return,
        };
        report.warn(
            NEED,
            format!("{NEED}={}: {weakness}", self.client_auth.show()),
        );
    }

    /// Checks the keys of outgoing calls.
    pub(super) fn check_client(&self, report: &mut Report<'_>) {
        self.client.check("tls.client", report);
        if self.dials_tls() && !self.client.verifies() {
            let text = "this broker accepts every certificate from name servers and other brokers; \
                        set tls.client.trustCertPath and tls.client.authServer=true";
            report.warn("tls.client.authServer", text.to_owned());
        }
    }
}
