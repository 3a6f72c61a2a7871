//! The keys of a running master that decide what an import can carry over. `docs/internals/import.md` lists all keys that
//! change what RocketMQ stores; the others need nothing here, because their records say what they are.

use super::Facts;
use crate::{error::ImportError, java::tables::Tables};

/// The keys, as the master has reported them.
#[derive(Default)]
pub(crate) struct Switches(Facts);

impl Switches {
    /// # Errors
    /// When the master keeps something where it cannot be read.
    pub(crate) fn of(config: Facts) -> Result<Self, ImportError> {
        let switches = Self(config);
        if switches.is_on("popConsumerKVServiceEnable") {
            return Err(ImportError::Refused(
                "this broker keeps its popped messages in RocksDB (popConsumerKVServiceEnable), which cannot be imported; drain \
                 it instead"
                    .to_owned(),
            ));
        }
        Ok(switches)
    }

    fn is_on(&self, key: &str) -> bool {
        self.0.text(key) == "true"
    }

    /// Adds to the master's tables what only its keys tell.
    pub(crate) fn correct(&self, tables: &mut Tables) {
        tables.is_tiered = !self.0.text("messageStorePlugIn").is_empty();
        // The master tells the progress of its timer wheel, which goes on while timers in RocksDB wait.
        if self.is_on("timerRocksDBEnable") {
            (tables.timer_ms, tables.timer_offset) = (0, 0);
        }
    }

    /// Returns what may be left behind, and so needs consent.
    pub(crate) fn losses(&self) -> Vec<String> {
        let pops = "messages that were popped while popConsumerKVServiceEnable was on, and are still not acknowledged, are in \
                    RocksDB (popConsumerKVServiceInit) and would not be delivered again";
        Vec::from_iter(
            self.is_on("popConsumerKVServiceInit")
                .then(|| pops.to_owned()),
        )
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let pops = "with enablePopBufferMerge, groups that pop may get the messages of their last ten seconds again";
        Vec::from_iter(self.is_on("enablePopBufferMerge").then(|| pops.to_owned()))
    }
}
