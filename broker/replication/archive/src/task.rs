//! Work beside the calling task.

use std::io;

use raftmq_store::StoreError;
use tokio::task::JoinHandle;

use crate::error::ArchiveError;

/// A task that ends when its result is no longer wanted.
#[derive(Debug)]
pub(crate) struct Task<T>(pub(crate) JoinHandle<T>);

impl<T> Task<T> {
    pub(crate) async fn result(mut self) -> io::Result<T> {
        (&mut self.0).await.map_err(io::Error::other)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs work that waits for the disk, or computes for long.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    // Work that does not panic is lost only when the runtime shuts down.
    let done = raftmq_host::process::blocking(work).await;
    done.map_err(|_| StoreError::Closed)?
}
