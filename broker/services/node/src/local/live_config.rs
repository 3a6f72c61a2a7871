//! The configuration of a running broker. Some keys can change while it runs.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use raftmq_config::{BrokerConfig, ChangeError, Properties};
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
    changing: Mutex<Option<Shared>>,
    clock: Arc<dyn Clock>,
}

/// The quotas of the catalog, and the broker's own configuration beneath them.
#[derive(Debug)]
struct Shared {
    quotas: Properties,
    own: BrokerConfig,
}

impl LiveConfig {
    pub fn new(config: BrokerConfig, clock: Arc<dyn Clock>) -> Self {
        Self {
            current: ArcSwap::from_pointee(config),
            version: watch::Sender::new(ConfigVersion {
                changes: 0,
                changed_ms: clock.now_ms(),
            }),
            changing: Mutex::new(None),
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
        let mut shared = self.changing.lock();
        let current = self.current.load_full();
        let own = shared.as_ref().map_or(&*current, |shared| &shared.own);
        if let Some(mut changed) = change(own)? {
            if let Some(shared) = &mut *shared {
                shared.own = changed.clone();
                // They were valid when they were shared, and depend on no other key.
                changed = changed.with_quotas(&shared.quotas).unwrap_or(changed);
            }
            self.replace(changed);
        }
        Ok(())
    }

    /// Lets these quotas take the place of the broker's own. May block like [`Self::change`].
    pub fn share(&self, quotas: Properties) -> Result<(), ChangeError> {
        let mut shared = self.changing.lock();
        let own = shared.as_ref().map(|shared| shared.own.clone());
        let own = own.unwrap_or_else(|| BrokerConfig::clone(&self.current()));
        self.replace(own.with_quotas(&quotas)?);
        *shared = (!quotas.entries.is_empty()).then_some(Shared { quotas, own });
        Ok(())
    }

    fn replace(&self, config: BrokerConfig) {
        self.current.store(Arc::new(config));
        let changed_ms = self.clock.now_ms();
        self.version.send_modify(|version| {
            *version = ConfigVersion {
                changes: version.changes + 1,
                changed_ms,
            };
        });
    }
}
