//! The boundary to object storage, so that a simulation can replace it.

use std::{fmt::Debug, io, ops::Range};

use bytes::Bytes;
use futures::future::BoxFuture;

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its key without the folder.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, by the clock of the bucket. Unit: ms since 1970.
    pub stored_ms: u64,
}

/// Objects by key; the parts of a key are separated by `/`.
///
/// Every call ends by itself, if need be with a timeout. One that fails or is dropped may still take effect, also
/// later. No call is conditional: some stores ignore conditions.
pub trait Bucket: Debug + Send + Sync {
    /// Writes a whole object or nothing. On success it is durable, and later calls see it.
    fn put(&self, key: String, content: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Reads an object; `None` if there is none.
    fn get(&self, key: String) -> BoxFuture<'_, io::Result<Option<Bytes>>>;

    /// Lists the objects below a folder whose names are in a range, ordered by name. No name equals a bound.
    fn list(&self, folder: String, names: Range<String>) -> BoxFuture<'_, io::Result<Vec<Listed>>>;

    /// Lists the folders in a folder, without their content.
    fn folders(&self, folder: String) -> BoxFuture<'_, io::Result<Vec<String>>>;

    /// Deletes objects. It is no error if one does not exist.
    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, io::Result<()>>;
}
