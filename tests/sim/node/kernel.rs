//! The environment of a process: the clock of its machine, and the operating system.

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use raftmq_host::{
    bucket::Bucket,
    clock::Clock,
    process::{AppliedEntry, Simulation},
};
use raftmq_store::LogId;

use super::{HostId, Network, Random, SharedLedger, SimDisk, cost, lock};

/// Wall clock at the start of every simulation. Unit: ms since 1970, a round number.
pub const BEGIN_MS: u64 = 1_700_000_000_000;

/// A wall clock that faults can change.
#[derive(Debug, Default)]
pub(super) struct WallClock {
    pub(super) passed_ms: AtomicU64,
    pub(super) offset_ms: AtomicI64,
}

impl Clock for WallClock {
    fn now_ms(&self) -> u64 {
        let now = BEGIN_MS + self.passed_ms.load(Ordering::Relaxed);
        now.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    fn local_offset_ms(&self) -> u64 {
        0
    }
}

/// The operating system under one process.
pub(super) struct Kernel {
    pub(super) random: RefCell<Random>,
    pub(super) slow: Cell<Duration>,
    pub(super) disk: SimDisk,
    pub(super) network: Network,
    pub(super) host: HostId,
    pub(super) ledger: SharedLedger,
    pub(super) part_bytes: Option<usize>,
    pub(super) bucket: Option<Arc<dyn Bucket>>,
    /// Why the process exited by itself, and the number of changes to its disk by then.
    pub(super) ended: RefCell<Option<(String, usize)>>,
}

impl Simulation for Kernel {
    fn number(&self) -> u64 {
        self.random.borrow_mut().number()
    }

    fn disk_pause(&self) -> Duration {
        self.slow.get()
    }

    fn aside(&self, begins: bool) {
        cost::aside(begins);
    }

    fn end_turn(&self) {
        cost::end_turn();
    }

    fn end_process(&self, reason: &str) {
        let mut ended = self.ended.borrow_mut();
        if ended.is_none() {
            *ended = Some((reason.to_owned(), self.disk.changes_count()));
            self.network.stop(self.host, true);
        }
    }

    fn snapshot_part_bytes(&self) -> Option<usize> {
        self.part_bytes
    }

    fn applied(&self, entry: AppliedEntry<'_>) {
        if self.ended.borrow().is_none() {
            lock(&self.ledger).applied(self.host, &entry);
        }
    }

    fn acknowledgeable(&self, first: LogId, last: LogId) {
        lock(&self.ledger).acknowledgeable(self.host, first, last);
    }

    fn bucket(&self) -> Option<Arc<dyn Bucket>> {
        self.bucket.clone()
    }
}
