//! Reads the files of RocketMQ's brokers, 4.7 to 5.5. Numbers in them are big endian.

pub(crate) mod batch;
pub(crate) mod group;
pub(crate) mod log;
pub(crate) mod member;
pub(crate) mod queues;
pub(crate) mod tables;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::error::{At as _, ImportError};

/// Returns the names and paths in a folder, in order; none if it does not exist.
fn entries(folder: &Path) -> Result<Vec<(String, PathBuf)>, ImportError> {
    let listing = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing.at(folder)?,
    };
    let mut all = Vec::new();
    for entry in listing {
        let entry = entry.at(folder)?;
        all.push((
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        ));
    }
    all.sort();
    Ok(all)
}

/// Returns the files that are named by their first address, in order.
fn numbered(folder: &Path) -> Result<Vec<(u64, PathBuf)>, ImportError> {
    let base = |(name, path): (String, PathBuf)| {
        Some((name.parse().ok().filter(|_| name.len() == 20)?, path))
    };
    Ok(entries(folder)?.into_iter().filter_map(base).collect())
}

/// Reads a file that RocketMQ saves by moving the old one to `.bak` first. `None` if there is neither.
fn read_saved<T>(
    path: &Path,
    parse: impl Fn(&[u8]) -> Result<T, String>,
) -> Result<Option<T>, ImportError> {
    let mut backup = path.as_os_str().to_owned();
    backup.push(".bak");
    let mut failure = None;
    for path in [path, Path::new(&backup)] {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            read => read.at(path)?,
        };
        match parse(&bytes) {
            Ok(value) => return Ok(Some(value)),
            Err(reason) => failure = failure.or(Some(ImportError::file(path, reason))),
        }
    }
    failure.map_or(Ok(None), Err)
}

/// Returns the number of `N` bytes at a position; 0 beyond the end.
pub(crate) fn number<const N: usize>(bytes: &[u8], at: usize) -> u64 {
    let bytes = bytes.get(at..at + N).unwrap_or_default();
    bytes
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}
