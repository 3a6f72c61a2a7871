//! The log of a running broker, read with the request for the message at a physical offset.
//!
//! Unlike pulls, that reaches every record, whatever its topic allows, and the addresses prove that none was missed. The
//! broker takes the four bytes at the offset as the length of its answer. So an offset in what was read already, at which
//! they make a large number, fetches a whole block. Where there is none, records are fetched one by one.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::{Arc, atomic::Ordering},
    thread::sleep,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_remoting::{message::MessageView, request};

use super::Broker;
use crate::{
    error::{At as _, ImportError},
    java::{
        log::{DLEDGER_FILE_END, ENTRY_HEAD_BYTES, PLAIN_FILE_END},
        number,
    },
    records::{Cursor, Records, Visit},
};

const BLOCK_BYTES_MAX: u64 = 2 << 20;
/// How much of what was read is searched for the length of the next block. Unit: bytes.
const SEARCH_BYTES: u64 = 4 << 10;
const ENTRY_HEAD: u64 = ENTRY_HEAD_BYTES as u64;
/// The mark at the end of a file. Unit: bytes.
const MARK_BYTES: u64 = 8;
/// A broker that has held the lock of its log for longer may have sends waiting for it. Unit: ms.
const LOCK_MS_MAX: u64 = 100;

/// A temporary file with the records that were read singly, so that a cut-over need not ask for them again.
#[derive(Debug, Default)]
pub(crate) struct Spool {
    file: Option<File>,
    /// Positions in it by address.
    positions: BTreeMap<u64, u64>,
    bytes: u64,
}

/// The log as far as it was committed at one moment.
#[derive(Debug)]
pub(crate) struct RemoteLog {
    broker: Arc<Broker>,
    spool: Arc<Mutex<Spool>>,
    file_bytes: u64,
    start: u64,
    pub(crate) end: u64,
    /// When the rate allows the next request.
    next_call: Cell<Instant>,
}

/// What was fetched last.
#[derive(Default)]
struct Block {
    address: u64,
    bytes: Bytes,
}

impl Block {
    fn get(&self, address: u64, size: u64) -> Option<Bytes> {
        let from = usize::try_from(address.checked_sub(self.address)?).ok()?;
        let to = from.checked_add(usize::try_from(size).ok()?)?;
        (to <= self.bytes.len()).then(|| self.bytes.slice(from..to))
    }

    /// Returns the address, not after `at`, whose request reaches furthest within `ends`.
    fn best_request(&self, at: u64, ends: &Range<u64>) -> Option<u64> {
        let last = (self.address + self.bytes.len() as u64).checked_sub(4)?;
        let addresses = self.address.max(at.saturating_sub(SEARCH_BYTES))..=last.min(at);
        let reaches = addresses.filter_map(|address| {
            let length = number::<4>(&self.bytes, (address - self.address) as usize);
            let fits = length <= BLOCK_BYTES_MAX && ends.contains(&(address + length));
            fits.then_some((address + length, address))
        });
        reaches.max().map(|(_, address)| address)
    }
}

/// What is at a position.
enum Item {
    Record(Bytes),
    FileEnd,
    /// It seems so, and the next record has to confirm that it did not fit.
    LikelyFileEnd,
    /// DLedger's entries begin here.
    Entry,
}

impl RemoteLog {
    pub(crate) fn open(
        broker: &Arc<Broker>,
        spool: &Arc<Mutex<Spool>>,
        file_bytes: u64,
    ) -> Result<Self, ImportError> {
        let runtime = broker.runtime()?;
        Ok(Self {
            broker: Arc::clone(broker),
            spool: Arc::clone(spool),
            file_bytes,
            start: broker.amount(&runtime, "commitLogMinOffset")?,
            end: broker.amount(&runtime, "commitLogMaxOffset")?,
            next_call: Cell::new(Instant::now()),
        })
    }

    /// Whether no write is under way: none holds the lock for long, and DLedger has committed all its entries.
    pub(crate) fn is_at_rest(&self, is_dledger: bool) -> Result<bool, ImportError> {
        let runtime = self.broker.runtime()?;
        // With `transientStorePoolEnable`, this much is acknowledged but not in the files yet.
        let pooled = runtime.text("remainHowManyDataToCommit");
        let is_pooled = !pooled.is_empty() && !pooled.starts_with("0 ");
        if is_pooled || self.broker.amount(&runtime, "pageCacheLockTimeMills")? > LOCK_MS_MAX {
            return Ok(false);
        }
        let end = self.broker.amount(&runtime, "commitLogMaxOffset")?;
        for entry in [end, self.file_of(end).end] {
            let found = is_dledger.then(|| self.view(entry + ENTRY_HEAD));
            if found.transpose()?.flatten().is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns as many bytes as the first four say; `None` if the log has not that many in this file.
    pub(crate) fn view(&self, address: u64) -> Result<Option<Bytes>, ImportError> {
        sleep(
            self.next_call
                .get()
                .saturating_duration_since(Instant::now()),
        );
        let began = Instant::now();
        let found = self.broker.try_ask(request::message_at(address))?;
        let found = found.ok().map(|answer| answer.body);
        let nanos = found.as_ref().map_or(0, Bytes::len) as u64 * 1_000_000_000;
        let pause = nanos
            .checked_div(self.broker.rate.load(Ordering::Relaxed))
            .unwrap_or(0);
        self.next_call.set(began + Duration::from_nanos(pause));
        Ok(found)
    }

    /// Returns these bytes if `block` has them, or can be replaced by one that does and ends by `limit`.
    fn in_block(
        &self,
        block: &mut Block,
        (at, size): (u64, u64),
        limit: u64,
    ) -> Result<Option<Bytes>, ImportError> {
        if block.get(at, size).is_none()
            && let Some(address) = block.best_request(at, &(at + size..limit + 1))
            && let Some(bytes) = self.view(address)?
        {
            *block = Block { address, bytes };
        }
        Ok(block.get(at, size))
    }

    fn item(&self, block: &mut Block, at: Cursor, until: u64) -> Result<Item, ImportError> {
        let (address, file) = (at.address, self.file_of(at.address));
        let (limit, left) = (file.end.min(until), file.end - address);
        let is_dledger = at.last.is_some();
        let head = if is_dledger { ENTRY_HEAD } else { 0 };
        if block.address < file.start {
            *block = Block::default();
        }
        let kind = |bytes: &[u8]| match (number::<4>(bytes, 0), number::<4>(bytes, 4)) {
            (size, PLAIN_FILE_END) | (DLEDGER_FILE_END, size) if size == left => None,
            (1, size) if is_dledger => Some(size),
            (size, _) => Some(size),
        };
        if let Some(first) = self.in_block(block, (address, MARK_BYTES), limit)? {
            let Some(size) = kind(&first) else {
                return Ok(Item::FileEnd);
            };
            if size > head
                && let Some(entry) = self.in_block(block, (address, size), limit)?
            {
                return Ok(Item::Record(entry.slice(head as usize..)));
            }
        } else if is_dledger && until > file.end && self.view(address + 4)?.is_none() {
            // The mark itself would make a negative length. The number after it reaches beyond the file.
            return Ok(Item::LikelyFileEnd);
        }
        let bytes = self.view(address + head)?;
        let bytes = bytes.ok_or_else(|| self.damaged(address, "the broker does not find it"))?;
        *block = Block {
            address: address + head,
            bytes: bytes.clone(),
        };
        Ok(match is_dledger {
            // An entry begins with the number 1.
            false if bytes.len() == 1 => Item::Entry,
            false if kind(&bytes).is_none() => Item::FileEnd,
            _ => Item::Record(bytes),
        })
    }

    fn checked<'a>(&self, address: u64, bytes: &'a [u8]) -> Result<MessageView<'a>, ImportError> {
        match MessageView::new(bytes) {
            Err(error) => Err(self.damaged(address, &error.to_string())),
            Ok(view) if view.record().len() == bytes.len() && view.body_is_intact() => Ok(view),
            Ok(_) => Err(self.damaged(address, "the record has the wrong size or checksum")),
        }
    }
}

impl Records for RemoteLog {
    fn start(&self) -> Cursor {
        Cursor::at(self.start)
    }

    fn file_of(&self, address: u64) -> Range<u64> {
        let base = address - address % self.file_bytes;
        base.max(self.start.min(address))..base + self.file_bytes
    }

    fn walk(&self, at: &mut Cursor, until: u64, visit: Visit<'_>) -> Result<(), ImportError> {
        let (mut block, mut next, mut skipped) = (Block::default(), *at, 0);
        while next.address < until {
            let file_end = self.file_of(next.address).end;
            match self.item(&mut block, next, until)? {
                Item::Entry => next.last = Some((0, 0)),
                Item::FileEnd => {
                    next.address = file_end;
                    *at = next;
                }
                Item::LikelyFileEnd => {
                    (skipped, next.address) = (file_end - next.address, file_end)
                }
                Item::Record(bytes) => {
                    let own = next.address + next.last.map_or(0, |_| ENTRY_HEAD);
                    let (view, end) = (self.checked(own, &bytes)?, own + bytes.len() as u64);
                    if std::mem::take(&mut skipped) >= end - next.address + MARK_BYTES {
                        return Err(self.damaged(at.address, "the broker does not find it"));
                    }
                    if end > until || next.last.is_none() && view.physical_offset() != own {
                        return Err(self.damaged(own, "the record has the wrong address"));
                    }
                    visit(own, view)?;
                    next.address = end;
                    *at = next;
                }
            }
        }
        Ok(())
    }

    fn record(&self, address: u64, size: u32) -> Result<Vec<u8>, ImportError> {
        let (mut spool, folder) = (self.spool.lock(), std::env::temp_dir());
        let Spool {
            file,
            positions,
            bytes,
        } = &mut *spool;
        let file = match file {
            Some(file) => file,
            None => file.insert(tempfile::tempfile_in(&folder).at(&folder)?),
        };
        if let Some(position) = positions.get(&address) {
            let mut record = vec![0; size as usize];
            let read = file.read_exact_at(&mut record, *position);
            return read.at(&folder).map(|()| record);
        }
        let record = self.view(address)?.unwrap_or_default();
        self.checked(address, &record)?;
        file.write_all_at(&record, *bytes).at(&folder)?;
        positions.insert(address, *bytes);
        *bytes += record.len() as u64;
        Ok(record.to_vec())
    }

    fn damaged(&self, address: u64, reason: &str) -> ImportError {
        self.broker.failed(format_args!(
            "the log cannot be read at physical offset {address}: {reason}"
        ))
    }
}
