//! Failures that no retry cures, because the TLS settings of client and server do not fit together.

use std::error::Error;
use std::io::{self, ErrorKind};

use rustls::{AlertDescription, CertificateError};

/// How the settings differ. The texts name the options that all commands of `raftmq` share.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Mismatch {
    #[error(
        "the server accepts only TLS; use --tls, or --tls-ca-file FILE if it has a CA of its own"
    )]
    OnlyTls,
    #[error("the server does not accept TLS; use --tls=false, or change its tls.server.mode")]
    NoTls,
    #[error(
        "the server's certificate is not from a trusted CA; give its CA with --tls-ca-file FILE"
    )]
    UnknownIssuer,
    #[error("{0}; give the name to expect with --tls-server-name NAME")]
    OtherName(String),
    #[error(
        "the server wants a valid client certificate of a CA that it trusts ({0}); give one with \
         --tls-cert-file and --tls-key-file"
    )]
    ClientCertificate(String),
    #[error("TLS: {0}")]
    Other(String),
    #[error(
        "the server's certificate has expired; renew it with `raftmq tls issue NAME --like OLD.crt`, and replace its files"
    )]
    Expired,
}

impl Mismatch {
    /// Returns the mismatch among the causes of an error.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(known) = error.downcast_ref::<Self>() {
            return Some(known.clone());
        }
        if let Some(error) = error.downcast_ref() {
            return Some(Self::of_tls(error));
        }
        // `source` of an I/O error skips the error inside it.
        match error.downcast_ref::<io::Error>() {
            Some(error) => Self::of(error.get_ref()?),
            None => Self::of(error.source()?),
        }
    }

    fn of_tls(error: &rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        match error {
            InvalidMessage(_) => Self::NoTls,
            InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => Self::UnknownIssuer,
            InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => Self::OtherName(error.to_string()),
            InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => Self::Expired,
            InvalidCertificate(CertificateError::Other(cause)) => Self::Other(
                match format!("{cause:?}") {
                    name if name.contains("CaUsedAsEndEntity") => {
                        "the server's certificate is self-signed, or that of a CA; to trust it, give it with --tls-ca-file FILE"
                    }
                    name if name.contains("UnsupportedCertVersion") => {
                        "the server's certificate is X.509 version 1, which names no host; make a new one with `raftmq tls`"
                    }
                    _ => "the server's certificate cannot be verified; `openssl s_client` shows it, and `raftmq tls` makes a new one",
                }
                .to_owned(),
            ),
            AlertReceived(
                AlertDescription::CertificateRequired
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::BadCertificate
                | AlertDescription::UnknownCA,
            ) => Self::ClientCertificate(error.to_string()),
            _ => Self::Other(error.to_string()),
        }
    }
}

/// Returns whether the server accepted the connection and then closed it.
#[must_use]
pub fn is_hang_up(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}
