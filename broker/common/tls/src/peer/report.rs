//! Says why a connection between members has failed, without flooding the log.

use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{self, ErrorKind},
    sync::Arc,
};

use parking_lot::Mutex;
use raftmq_host::framing::frame_io::Refusals;
use raftmq_telemetry::metrics::Metrics;
use rustls::{AlertDescription, CertificateError, Error};
use tokio::time::Instant;

use super::locked;

/// Different lines that are limited each on its own, so that a frequent one hides no other. The rest share a limit.
const LINES_MAX: usize = 32;

/// Logs and counts failures. Clones share the limits.
#[derive(Clone, Debug)]
pub(super) struct Report {
    lines: Arc<Mutex<BTreeMap<String, Refusals>>>,
    metrics: Arc<Metrics>,
}

impl Report {
    pub(super) fn new(metrics: &Arc<Metrics>) -> Self {
        Self {
            lines: Arc::default(),
            metrics: Arc::clone(metrics),
        }
    }

    pub(super) fn failed(&self, what: &str, peer: &dyn Display, error: &io::Error) {
        if is_denied(error) {
            self.metrics.peer_tls.refusals_total.inc();
        }
        let line = format!("{what}: {error}");
        let mut lines = locked(&self.lines);
        let has_room = lines.len() < LINES_MAX || lines.contains_key(&line);
        let key = if has_room {
            line.clone()
        } else {
            String::new()
        };
        let due = lines.entry(key).or_default().count(Instant::now());
        drop(lines);
        if let Some(count) = due {
            tracing::warn!(%peer, count, "{line}");
        }
    }
}

/// Returns the error for a connection that one side has refused.
pub(super) fn denied(cause: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, cause.into())
}

pub(super) fn is_denied(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

/// Turns an error of a TLS stream into one that says what to look at.
pub(super) fn explained(error: io::Error) -> io::Error {
    if let Some(cause) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    {
        return denied(explain(cause));
    }
    match error.kind() {
        kind @ (ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
            io::Error::new(
                kind,
                "it closed the connection; it may have raftTlsMode=disabled or an older release, or its log says why",
            )
        }
        _ => error,
    }
}

pub(super) fn explain(error: &Error) -> String {
    use CertificateError as Bad;

    let text = match error {
        Error::NoCertificatesPresented => "it has no certificate",
        Error::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. }) => {
            "the certificate has expired"
        }
        Error::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
            "the certificate is not valid yet; check the clocks"
        }
        Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => {
            "the certificate is not from a CA in raftTlsTrustCertPath"
        }
        Error::InvalidCertificate(Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. }) => {
            "the certificate needs the key usages serverAuth and clientAuth"
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "it does not trust the CA of this broker's certificate"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "by its clock, this broker's certificate has expired or is not valid yet"
        }
        other => return other.to_string(),
    };
    text.to_owned()
}
