//! RocketMQ's log as the steps of an import read it, from its files or from a running broker.

use std::{fmt::Debug, ops::Range};

use raftmq_remoting::message::MessageView;

use crate::error::ImportError;

/// A position between two records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) address: u64,
    /// Term and index of the DLedger entry before it, if one was read. A broker does not tell them, so they are 0 then.
    /// A group whose first election succeeds at once writes its entries in term -1.
    pub(crate) last: Option<(i64, u64)>,
}

impl Cursor {
    /// Returns the position at the beginning of a file.
    pub(crate) fn at(address: u64) -> Self {
        Self {
            address,
            last: None,
        }
    }
}

/// Is given the address of a record, and the record.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(u64, MessageView<'_>) -> Result<(), ImportError>;

pub(crate) trait Records: Debug {
    /// Returns the position before the first record.
    fn start(&self) -> Cursor;

    /// Returns the addresses of the file that has this one.
    fn file_of(&self, address: u64) -> Range<u64>;

    /// Visits each record up to an address. `at` stays behind the last that was visited, also after a failure.
    fn walk(&self, at: &mut Cursor, until: u64, visit: Visit<'_>) -> Result<(), ImportError>;

    /// Reads a record that was read before.
    fn record(&self, address: u64, size: u32) -> Result<Vec<u8>, ImportError>;

    fn damaged(&self, address: u64, reason: &str) -> ImportError;
}
