//! The keys for TLS on the Raft port.

use std::path::PathBuf;

use super::{Report, TlsMode};

/// Mutual TLS between the members of a group. All keys are our own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTlsConfig {
    /// `raftTlsMode`.
    pub mode: TlsMode,
    /// `raftTlsCertPath`.
    pub cert_path: Option<PathBuf>,
    /// `raftTlsKeyPath`.
    pub key_path: Option<PathBuf>,
    /// `raftTlsTrustCertPath`.
    pub(crate) trust_cert_path: Option<PathBuf>,
}

impl Default for RaftTlsConfig {
    fn default() -> Self {
        Self {
            mode: TlsMode::Disabled,
            cert_path: None,
            key_path: None,
            trust_cert_path: None,
        }
    }
}

impl RaftTlsConfig {
    /// Returns the files of certificate, key and trusted CAs, each with its configuration key.
    #[must_use]
    pub fn files(&self) -> [(&'static str, Option<&PathBuf>); 3] {
        [
            ("raftTlsCertPath", self.cert_path.as_ref()),
            ("raftTlsKeyPath", self.key_path.as_ref()),
            ("raftTlsTrustCertPath", self.trust_cert_path.as_ref()),
        ]
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        let files = self.files();
        let missing = files.iter().filter(|(_, path)| path.is_none());
        let missing = missing.map(|(key, _)| *key).collect::<Vec<_>>().join(", ");
        if missing.is_empty() {
            return;
        }
        if let Some((key, _)) = files.iter().find(|(_, path)| path.is_some()) {
            report.problem(key, format_args!("{key} also needs {missing}"));
        } else if self.mode != TlsMode::Disabled {
            let mode = self.mode.name();
            let text = format!("raftTlsMode={mode} needs a broker that starts with {missing}");
            report.problem("raftTlsMode", text);
        }
    }
}
