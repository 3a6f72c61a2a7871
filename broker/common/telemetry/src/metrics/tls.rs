//! Metrics of certificates and of TLS connections.

use std::{net::IpAddr, sync::Arc};

use parking_lot::Mutex;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry, core::Collector as _};

use super::{OpenConnection, counter_by, gauge, labelled_gauge};
use crate::{
    health::{Cause, Finding},
    human::span,
};

/// A certificate is reported in the last fifth of its life, but no earlier than this before its end. Unit: s.
const EXPIRY_NOTICE_MAX: i64 = 30 * 86_400;

/// Files are labelled with the configuration key that names them. Clones share the values.
#[derive(Debug, Clone)]
pub struct TlsMetrics {
    expiry: IntGaugeVec,
    lifetime: IntGaugeVec,
    reload_failing: IntGaugeVec,
    plain_connections: IntGauge,
    refusals_total: IntCounterVec,
    /// The hosts in the certificate for clients, once one is loaded.
    server_hosts: Arc<Mutex<Option<Vec<String>>>>,
}

/// For a process that exports no metrics.
impl Default for TlsMetrics {
    fn default() -> Self {
        Self::register(&Registry::new())
    }
}

impl TlsMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let by_file = |name, help| labelled_gauge(registry, name, help, &["key"]);
        Self {
            server_hosts: Arc::default(),
            expiry: by_file(
                "tls_certificate_expiry_timestamp_seconds",
                "Earliest expiry of the certificates in a file, since 1970.",
            ),
            lifetime: by_file(
                "tls_certificate_lifetime_seconds",
                "Whole period of validity of the certificate that expires first.",
            ),
            reload_failing: by_file(
                "tls_reload_failing",
                "1 while a file cannot be used and the previous one stays in force.",
            ),
            plain_connections: gauge(
                registry,
                "tls_plain_connections",
                "Connections without TLS to the client ports and the embedded name server.",
            ),
            refusals_total: counter_by(
                registry,
                "tls_refusals_total",
                "Clients refused by the TLS mode or in the handshake.",
                "reason",
                &["disabled", "handshake", "plain_text"],
            ),
        }
    }

    /// Records the validity of the certificate that expires first in a file. Unit: s since 1970.
    pub fn certificate(&self, key: &str, not_before: i64, not_after: i64) {
        self.expiry.with_label_values(&[key]).set(not_after);
        self.lifetime
            .with_label_values(&[key])
            .set(not_after.saturating_sub(not_before));
    }

    /// Records the names and addresses that the certificate in a file is for.
    pub fn hosts(&self, key: &str, hosts: &[String]) {
        if key == "tls.server.certPath" {
            *self.server_hosts.lock() = Some(hosts.to_vec());
        }
    }

    /// Whether the certificate for clients is valid for a host; `None` without such a certificate.
    #[must_use]
    pub fn certifies(&self, host: &str) -> Option<bool> {
        let names = self.server_hosts.lock();
        Some(names.as_ref()?.iter().any(|name| is_name_of(name, host)))
    }

    /// Records the result of the latest attempt to read a file.
    pub fn reloaded(&self, key: &str, is_failing: bool) {
        self.reload_failing
            .with_label_values(&[key])
            .set(is_failing.into());
    }

    /// Returns what is wrong with the files at this time. Unit: s since 1970.
    #[must_use]
    pub fn findings(&self, now: u64) -> Vec<Finding> {
        let by_file = |gauges: &IntGaugeVec| {
            let families = gauges.collect();
            let series = families.iter().flat_map(|family| family.get_metric());
            let keys =
                series.filter_map(|metric| Some(metric.get_label().first()?.value().to_owned()));
            Vec::from_iter(keys.map(|key| (gauges.with_label_values(&[&key]).get(), key)))
        };
        let mut findings = Vec::new();
        for (expiry, key) in by_file(&self.expiry) {
            let left = expiry.saturating_sub_unsigned(now);
            let notice = self.lifetime.with_label_values(&[&key]).get() / 5;
            let message = match u64::try_from(left) {
                _ if left >= notice.min(EXPIRY_NOTICE_MAX) => continue,
                Ok(left) => format!("a certificate in {key} expires in {}", span(left)),
                Err(_) => format!("a certificate in {key} has expired"),
            };
            let advice = "replace the file; the broker reads it again by itself";
            findings.push(Finding::new(Cause::CertificateExpiring, message, advice));
        }
        for (_, key) in by_file(&self.reload_failing)
            .iter()
            .filter(|(value, _)| *value > 0)
        {
            let message =
                format!("the file in {key} cannot be used, so the previous one stays in force");
            let advice = "correct it before the broker restarts; its log output says what is wrong";
            findings.push(Finding::new(
                Cause::CertificateReloadFailing,
                message,
                advice,
            ));
        }
        findings
    }

    /// Counts a connection without TLS until the result is dropped.
    pub fn plain_connection(&self) -> OpenConnection {
        self.plain_connections.inc();
        OpenConnection(self.plain_connections.clone())
    }

    pub fn refused(&self, reason: &str) {
        self.refusals_total.with_label_values(&[reason]).inc();
    }
}

/// Whether a name in a certificate stands for a host. A wildcard stands for one label.
fn is_name_of(name: &str, host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return name.parse() == Ok(address);
    }
    let host = host.trim_end_matches('.');
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_for_its_names_its_addresses_and_one_label_under_a_wildcard() {
        let metrics = TlsMetrics::default();
        metrics.hosts("raftTlsCertPath", &["a".to_owned()]);
        assert_eq!(metrics.certifies("a"), None);
        let names = ["MQ.example", "*.wild.example", "2001:db8::1"];
        metrics.hosts("tls.server.certPath", &names.map(str::to_owned));
        for host in ["mq.example", "a.wild.example", "2001:DB8:0::1"] {
            assert_eq!(metrics.certifies(host), Some(true), "{host}");
        }
        for host in ["a.mq.example", "wild.example", "a.b.wild.example", "::1"] {
            assert_eq!(metrics.certifies(host), Some(false), "{host}");
        }
    }
}
