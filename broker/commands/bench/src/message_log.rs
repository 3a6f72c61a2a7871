//! A file with one line per message, written by `produce --ack-log` and `--message-log`.
//! Comparing the two shows whether an acknowledged message was lost.

use std::{
    fmt::Display,
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::BenchError;

/// A log shared by all connections of a run.
#[derive(Debug, Clone)]
pub(crate) struct MessageLog {
    path: PathBuf,
    out: Arc<Mutex<BufWriter<File>>>,
}

impl MessageLog {
    /// Creates the file; returns `None` when no path is given.
    pub(crate) fn open(path: Option<&Path>) -> Result<Option<Self>, BenchError> {
        let Some(path) = path else { return Ok(None) };
        let path = path.to_owned();
        match File::create(&path) {
            Ok(file) => Ok(Some(Self {
                path,
                out: Arc::new(Mutex::new(BufWriter::new(file))),
            })),
            Err(source) => Err(BenchError::File { path, source }),
        }
    }

    /// Writes a line. An I/O error is reported by [`Self::finish`].
    pub(crate) fn line(&self, key: &str, queue_id: impl Display, queue_offset: impl Display) {
        let mut out = self.out.lock();
        let _ = writeln!(out, "{key} {queue_id} {queue_offset}");
    }

    /// Flushes the buffer.
    pub(crate) fn finish(&self) -> Result<(), BenchError> {
        let mut out = self.out.lock();
        out.flush().map_err(|source| BenchError::File {
            path: self.path.clone(),
            source,
        })
    }
}
