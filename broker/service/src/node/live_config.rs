//! The configuration of a running broker. Some keys can change while it runs.

use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, Guard};
use raftmq_config::BrokerConfig;
use raftmq_host::clock::Clock;
use tokio::sync::watch;

/// Identifies the configuration in force, as RocketMQ's `DataVersion` does.
#[derive(Clone, Copy, Debug)]
pub struct ConfigVersion {
    /// Number of changes since the start.
    pub changes: u64,
    /// Time of the last change, or of the start. Unit: ms since 1970.
    pub changed_ms: u64,
}

/// A validated configuration that is replaced as a whole. Readers take no lock.
#[derive(Debug)]
pub struct LiveConfig {
    current: ArcSwap<BrokerConfig>,
    version: watch::Sender<ConfigVersion>,
    /// Serializes changes. Held during disk I/O, because a change writes the configuration file.
    changing: Mutex<()>,
    clock: Arc<dyn Clock>,
}

impl LiveConfig {
    pub fn new(config: BrokerConfig, clock: Arc<dyn Clock>) -> Self {
        Self {
            current: ArcSwap::from_pointee(config),
            version: watch::Sender::new(ConfigVersion {
                changes: 0,
                changed_ms: clock.now_ms(),
            }),
            changing: Mutex::new(()),
            clock,
        }
    }

    pub fn current(&self) -> Guard<Arc<BrokerConfig>> {
        self.current.load()
    }

    pub fn version(&self) -> ConfigVersion {
        *self.version.borrow()
    }

    /// Returns a receiver that is notified of every change.
    pub fn changes(&self) -> watch::Receiver<ConfigVersion> {
        self.version.subscribe()
    }

    /// Applies a change, if `change` returns one. Changes are serialized, so `change` sees the configuration
    /// that it replaces. May block on the disk: do not call it on a worker thread.
    pub fn change<E>(
        &self,
        change: impl FnOnce(&BrokerConfig) -> Result<Option<BrokerConfig>, E>,
    ) -> Result<(), E> {
        let _one = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(changed) = change(&self.current())? {
            self.current.store(Arc::new(changed));
            let changed_ms = self.clock.now_ms();
            self.version.send_modify(|version| {
                *version = ConfigVersion {
                    changes: version.changes + 1,
                    changed_ms,
                };
            });
        }
        Ok(())
    }
}
