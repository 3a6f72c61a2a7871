//! Why TLS cannot be set up.

use std::{
    fmt::Display,
    path::{Path, PathBuf},
};

/// A file or a setting cannot be used. Never contains a password or the content of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {cause}", path.display())]
    File { path: PathBuf, cause: String },
    #[error("{0}")]
    Setting(String),
}

impl TlsError {
    pub fn file(path: &Path, cause: impl Display) -> Self {
        Self::File {
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub fn setting(cause: impl Display) -> Self {
        Self::Setting(cause.to_string())
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        Self::setting(error)
    }
}
