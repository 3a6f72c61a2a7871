//! The file `finale` in the new data folder: the last entries of an import from a running broker.
//!
//! They are made before that broker is stopped, and appended afterwards. So a cut-over that fails can go on following, and
//! one that is interrupted after the stop can be finished.
//!
//! ```text
//!  file := part...    part := number u32 | length u32 | CRC u32 | bytes
//! ```
//! The first part is [`Head`] as JSON. Each other is an entry, with the number of its commands.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    catalog::Report,
    draft::Sink,
    error::{At as _, ImportError},
    java::number,
};

const NAME: &str = "finale";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Head {
    /// Index of the first entry.
    pub(crate) index: u64,
    /// End of RocketMQ's log. Unit: its physical offset.
    pub(crate) old_end: u64,
    pub(crate) report: Report,
}

/// Replaces the file by one with the entries that `fill` makes; durable on return.
pub(crate) fn write(
    root: &Path,
    head: &Head,
    fill: impl FnOnce(Sink<'_>) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let path = root.join(NAME).with_extension("tmp");
    let mut options = OpenOptions::new();
    // It has the secrets of users.
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = BufWriter::new(options.open(&path).at(&path)?);
    let mut put = |number: u32, bytes: Bytes| {
        let fields = [number, bytes.len() as u32, crc32fast::hash(&bytes)].map(u32::to_be_bytes);
        let written = file.write_all(fields.as_flattened());
        written.and_then(|()| file.write_all(&bytes)).at(&path)
    };
    let head = serde_json::to_vec(head).map_err(io::Error::from);
    put(0, head.at(&path)?.into())?;
    fill(&mut put)?;
    let synced = file.flush().and_then(|()| file.get_ref().sync_data());
    let renamed = synced.and_then(|()| fs::rename(&path, root.join(NAME)));
    renamed
        .and_then(|()| File::open(root)?.sync_all())
        .at(&path)
}

/// Reads the entries.
pub(crate) struct Reader {
    file: BufReader<File>,
    path: PathBuf,
}

impl Reader {
    pub(crate) fn open(root: &Path) -> Result<(Head, Self), ImportError> {
        let path = root.join(NAME);
        let file = BufReader::new(File::open(&path).at(&path)?);
        let mut reader = Self { file, path };
        let (_, head) = reader.next()?.unwrap_or_default();
        let head = serde_json::from_slice(&head).map_err(io::Error::from);
        Ok((head.at(&reader.path)?, reader))
    }

    pub(crate) fn next(&mut self) -> Result<Option<(u32, Bytes)>, ImportError> {
        if self.file.fill_buf().at(&self.path)?.is_empty() {
            return Ok(None);
        }
        let (mut fields, mut bytes) = ([0; 12], Vec::new());
        self.file.read_exact(&mut fields).at(&self.path)?;
        let mut part = (&mut self.file).take(number::<4>(&fields, 4));
        part.read_to_end(&mut bytes).at(&self.path)?;
        if u64::from(crc32fast::hash(&bytes)) != number::<4>(&fields, 8) {
            return Err(ImportError::file(&self.path, "it is damaged"));
        }
        Ok(Some((number::<4>(&fields, 0) as u32, bytes.into())))
    }
}
