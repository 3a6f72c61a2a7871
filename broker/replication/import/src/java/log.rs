//! The log of a broker: files of a fixed size, each named by its first address.
//!
//! ```text
//!  plain     records | bytes left u32, CBD43194
//!  DLedger   entries | FFFFFFFF, bytes left u32
//!  entry  := 1 u32 | size u32 | index u64 | term i64 | address u64 | 12 unused bytes | length u32 | record
//! ```
//! A broker that was switched to DLedger has files of both kinds. Nothing marks the end of the log: zeros, a torn record
//! or entries that were truncated may follow it.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use raftmq_remoting::message::{MESSAGE_BYTES_MIN, MessageView};

use super::{number, numbered};
use crate::{
    error::{At as _, ImportError},
    records::{Cursor, Records, Visit},
};

pub(crate) const ENTRY_HEAD_BYTES: usize = 48;
pub(crate) const PLAIN_FILE_END: u64 = 0xCBD4_3194;
pub(crate) const DLEDGER_FILE_END: u64 = 0xFFFF_FFFF;
/// Largest record that is believed. RocketMQ's frames have at most 16 MiB. Unit: bytes.
const RECORD_BYTES_MAX: usize = 32 << 20;
const READ_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    pub(crate) base: u64,
    pub(crate) end: u64,
    is_dledger: bool,
}

/// The files of a log, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Log(pub(crate) Vec<LogFile>);

impl Log {
    /// Adds the files in a folder that begin with something. RocketMQ creates the next one ahead.
    pub(crate) fn add(&mut self, folder: &Path, is_dledger: bool) -> Result<(), ImportError> {
        let mut found = Vec::new();
        for (base, path) in numbered(folder)? {
            let file = match File::open(&path) {
                // The retention of a running broker has just deleted it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file.at(&path)?,
            };
            let (mut head, bytes) = ([0; 8], file.metadata().at(&path)?.len());
            file.read_at(&mut head, 0).at(&path)?;
            let end = base.saturating_add(bytes);
            found.push((
                head != [0; 8],
                LogFile {
                    path,
                    base,
                    end,
                    is_dledger,
                },
            ));
        }
        while found.pop_if(|(is_used, _)| !*is_used).is_some() {}
        self.0.extend(found.into_iter().map(|(_, file)| file));
        self.0.sort_by_key(|file| file.base);
        Ok(())
    }

    /// Returns the file of an address, or else the last one before it.
    pub(crate) fn file_near(&self, address: u64) -> Option<&LogFile> {
        let after = self.0.partition_point(|file| file.base <= address);
        self.0.get(after.saturating_sub(1))
    }

    /// Returns the last two positions that can be reached, without passing the DLedger entry `index_max`. Only reads the
    /// newest file that has such a position, from `known` on if that is in it.
    pub(crate) fn ends(
        &self,
        known: Option<Cursor>,
        index_max: u64,
    ) -> Result<[Cursor; 2], ImportError> {
        for file in self.0.iter().rev() {
            let known = known.filter(|known| known.address >= file.base);
            let from = known.unwrap_or(Cursor::at(file.base));
            let (mut reader, mut ends) = (Reader::new(self, from), [from; 2]);
            while reader.next(u64::MAX)?.is_ok()
                && reader.at.last.is_none_or(|(_, index)| index <= index_max)
            {
                ends = [ends[1], reader.at];
            }
            if known.is_some() || ends[1] != from {
                return Ok(ends);
            }
        }
        Ok([known.unwrap_or(self.start()); 2])
    }

    /// Calls `visit` with the address of each record from a position to an address, and with the record. Returns the
    /// position there.
    pub(crate) fn read(
        &self,
        from: Cursor,
        until: u64,
        mut visit: impl FnMut(u64, MessageView<'_>) -> Result<(), ImportError>,
    ) -> Result<Cursor, ImportError> {
        let mut at = from;
        self.walk(&mut at, until, &mut visit).map(|()| at)
    }
}

impl Records for Log {
    fn start(&self) -> Cursor {
        Cursor::at(self.0.first().map_or(0, |first| first.base))
    }

    fn file_of(&self, address: u64) -> Range<u64> {
        let file = self.file_near(address);
        file.map_or(address..address, |file| file.base..file.end)
    }

    fn walk(&self, at: &mut Cursor, until: u64, visit: Visit<'_>) -> Result<(), ImportError> {
        let mut reader = Reader::new(self, *at);
        while reader.at.address < until {
            let next = reader.next(until)?;
            match next.map(|(address, record)| visit(address, record)) {
                Ok(visited) => visited?,
                Err(_) if reader.at.address >= until => {}
                Err(reason) => return Err(self.damaged(reader.at.address, &reason)),
            }
            *at = reader.at;
        }
        Ok(())
    }

    fn record(&self, address: u64, size: u32) -> Result<Vec<u8>, ImportError> {
        let file = self
            .file_near(address)
            .filter(|file| (file.base..file.end).contains(&address));
        let file = file.ok_or_else(|| self.damaged(address, "its file is missing"))?;
        let mut record = vec![0; size as usize];
        let read = File::open(&file.path)
            .and_then(|open| open.read_exact_at(&mut record, address - file.base));
        read.at(&file.path).map(|()| record)
    }

    fn damaged(&self, address: u64, reason: &str) -> ImportError {
        let reason = format!("the log cannot be read at physical offset {address}: {reason}");
        match self.file_near(address) {
            Some(file) => ImportError::file(&file.path, reason),
            None => ImportError::Refused(reason),
        }
    }
}

struct Reader<'a> {
    log: &'a Log,
    at: Cursor,
    open: Option<(&'a LogFile, File)>,
    /// What was read last, and its address.
    buffer: Vec<u8>,
    buffered: u64,
}

impl<'a> Reader<'a> {
    fn new(log: &'a Log, at: Cursor) -> Self {
        Self {
            log,
            at,
            open: None,
            buffer: Vec::new(),
            buffered: 0,
        }
    }

    /// Returns the next record and its address, or why there is none. Does not read far beyond `until`.
    fn next(&mut self, until: u64) -> Result<Result<(u64, MessageView<'_>), String>, ImportError> {
        let (file, head_bytes, size) = loop {
            let Some(file) = self.file()? else {
                return Ok(Err(
                    "the file with that offset is missing, or cut off. If storePathCommitLog has several folders, link the \
                     others beside `commitlog`, as `commitlog2` and so on"
                        .to_owned()
                ));
            };
            let head = self.fill(8, until)?;
            let (first, second) = (number::<4>(head, 0), number::<4>(head, 4));
            let left = match (file.is_dledger, first, second) {
                (_, 0, 0) => return Ok(Err("there are only zeros".to_owned())),
                (false, left, PLAIN_FILE_END) | (true, DLEDGER_FILE_END, left) => left,
                (false, size, _) => break (file, 0, size as usize),
                (true, 1, size) => break (file, ENTRY_HEAD_BYTES, size as usize),
                (true, magic, _) => {
                    return Ok(Err(format!("the entry has the unknown magic {magic:#x}")));
                }
            };
            if self.at.address + left != file.end {
                return Ok(Err(
                    "the end of the file is marked at the wrong place".to_owned()
                ));
            }
            self.at.address = file.end;
            if file.end >= until {
                return Ok(Err("it is not needed".to_owned()));
            }
        };
        let Cursor { address, last } = self.at;
        if !(head_bytes + MESSAGE_BYTES_MIN..=RECORD_BYTES_MAX).contains(&size)
            || address + size as u64 > file.end
        {
            return Ok(Err(format!("a record cannot have {size} bytes")));
        }
        self.fill(size, until)?;
        let (head, record) =
            self.buffer[(address - self.buffered) as usize..][..size].split_at(head_bytes);
        let id = file
            .is_dledger
            .then(|| (number::<8>(head, 16).cast_signed(), number::<8>(head, 8)));
        let breaks = |((term, index), (next_term, next)): ((i64, u64), (i64, u64))| {
            next_term < term || next != index + 1
        };
        if file.is_dledger && (number::<8>(head, 24) != address || last.zip(id).is_some_and(breaks))
        {
            return Ok(Err("the entry does not follow the one before it".to_owned()));
        }
        let own = address + head_bytes as u64;
        Ok(match MessageView::new(record) {
            Err(error) => Err(error.to_string()),
            Ok(view)
                if view.record().len() != record.len()
                    || !file.is_dledger && view.physical_offset() != own =>
            {
                Err("the record has the wrong size or address".to_owned())
            }
            Ok(view) if !view.body_is_intact() => {
                Err("the body does not match its checksum".to_owned())
            }
            Ok(view) => {
                self.at = Cursor {
                    address: address + size as u64,
                    last: id,
                };
                Ok((own, view))
            }
        })
    }

    /// Opens the file of the position, which must have at least the mark of its end left.
    fn file(&mut self) -> Result<Option<&'a LogFile>, ImportError> {
        let address = self.at.address;
        let holds = |file: &&LogFile| file.base <= address && address.saturating_add(8) <= file.end;
        if let Some(file) = self.open.as_ref().map(|(file, _)| *file).filter(holds) {
            return Ok(Some(file));
        }
        let Some(file) = self.log.file_near(address).filter(holds) else {
            return Ok(None);
        };
        self.open = Some((file, File::open(&file.path).at(&file.path)?));
        Ok(Some(file))
    }

    /// Returns at least this many bytes from the position on. The open file must have them.
    fn fill(&mut self, bytes: usize, until: u64) -> Result<&[u8], ImportError> {
        let address = self.at.address;
        if let Some((file, open)) = &self.open
            && address + bytes as u64 > self.buffered + self.buffer.len() as u64
        {
            let ahead = file
                .end
                .min(until)
                .saturating_sub(address)
                .min(READ_BYTES as u64);
            self.buffer.resize(bytes.max(ahead as usize), 0);
            open.read_exact_at(&mut self.buffer, address - file.base)
                .at(&file.path)?;
            self.buffered = address;
        }
        Ok(&self.buffer[(address - self.buffered) as usize..])
    }
}
