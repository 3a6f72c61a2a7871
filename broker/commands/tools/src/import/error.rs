//! Why `raftmq import` fails or refuses.

use raftmq_state::level::LEVEL_FLOOR;
use std::{io, path::PathBuf};

use raftmq_client::{ClientError, Mismatch};
use raftmq_config::ConfigError;
use raftmq_import::ImportError;
use raftmq_remoting::ResponseCode;
use raftmq_store::StoreError;

use crate::admin_client::AdminClientError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A call to the broker of `--to`.
    #[error(transparent)]
    Admin(#[from] AdminClientError),
    /// A call to RocketMQ.
    #[error("{}: {}", .0, with_advice(.1))]
    Call(&'static str, ClientError),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "give with -c the configuration of the new broker; `raftmq config convert` makes it from an old one"
    )]
    NoConfig,
    #[error("an import needs raftFeatureLevelMax={LEVEL_FLOOR} or more")]
    Level,
    #[error(
        "the name servers have a broker of {0} at {1}, and it takes connections; stop all old members first"
    )]
    StillServes(String, String),
    #[error("{0}")]
    Refused(String),
}

/// Describes a failed call to RocketMQ. Its TLS and its user come from the file of `-c`, so the options that other commands
/// advise would not help: they are for the new brokers.
pub(super) fn with_advice(error: &ClientError) -> String {
    match error {
        ClientError::Connection { address, source } => {
            let advice = match Mismatch::of(source) {
                Some(Mismatch::OnlyTls) => "accepts only TLS; set tls.enable=true",
                Some(Mismatch::NoTls) => "does not accept TLS; set tls.enable=false",
                Some(Mismatch::UnknownIssuer) => {
                    "has a certificate of an unknown CA; set tls.client.trustCertPath"
                }
                Some(Mismatch::OtherName(_)) => {
                    "has a certificate for another name; set tls.client.serverName"
                }
                Some(Mismatch::ClientCertificate(_)) => {
                    "wants a client certificate that it trusts; set tls.client.certPath and tls.client.keyPath"
                }
                _ => return error.to_string(),
            };
            format!("{address} {advice} in the file of -c")
        }
        // RocketMQ 4 has no code of its own for that.
        ClientError::Answer { code, remark, .. }
            if *code == ResponseCode::NO_PERMISSION || remark.contains("AclException") =>
        {
            format!(
                "{error}; set innerClientAuthenticationCredentials in the file of -c to a super user, or an admin of plain_acl.yml"
            )
        }
        _ => error.to_string(),
    }
}

impl CommandError {
    /// Says which broker name has failed, unless the text begins with that.
    pub(super) fn of_name(self, broker_name: &str) -> Self {
        let prefix = format!("{}: ", broker_name.escape_debug());
        match self.to_string() {
            text if text.starts_with(&prefix) => self,
            text => Self::Refused(prefix + &text),
        }
    }

    pub(super) fn refused(text: &str) -> Self {
        Self::Refused(text.to_owned())
    }
}
