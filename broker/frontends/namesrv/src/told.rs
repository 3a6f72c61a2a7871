//! Which changes of topics the name servers have confirmed. A client that creates a topic may look
//! it up right after the response.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

/// Newest confirmed change of each name server.
#[derive(Debug)]
pub struct Told {
    servers: watch::Sender<Vec<Option<u64>>>,
    /// By address, the place of each name server in `servers`.
    places: Mutex<BTreeMap<String, usize>>,
    asked: Notify,
}

impl Default for Told {
    fn default() -> Self {
        Self {
            servers: watch::Sender::new(Vec::new()),
            places: Mutex::default(),
            asked: Notify::new(),
        }
    }
}

impl Told {
    fn places(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.places.lock()
    }

    /// Forgets all name servers.
    pub(super) fn begin(&self) {
        self.places().clear();
        self.servers.send_replace(Vec::new());
    }

    /// Adds a name server, and returns its place.
    pub(super) fn add(&self, address: &str) -> usize {
        let mut place = 0;
        self.servers.send_modify(|servers| {
            place = servers.len();
            servers.push(None);
        });
        self.places().insert(address.to_owned(), place);
        place
    }

    /// Returns whether a name server holds a registration; `None` before the broker begins to register there.
    pub fn is_registered_at(&self, address: &str) -> Option<bool> {
        let place = *self.places().get(address)?;
        self.servers.borrow().get(place).map(Option::is_some)
    }

    /// Records that a name server has confirmed the changes up to `version`; `None`: it holds no registration.
    pub(super) fn set(&self, place: usize, version: Option<u64>) {
        self.servers.send_if_modified(|servers| {
            let Some(slot) = servers.get_mut(place) else {
                return false;
            };
            std::mem::replace(slot, version) != version
        });
    }

    /// Returns for each name server whether it holds a registration. Empty before the broker begins to register.
    #[must_use]
    pub fn registered(&self) -> Vec<bool> {
        self.servers.borrow().iter().map(Option::is_some).collect()
    }

    /// Waits until a task waits for a change, which should then be sent at once and not batched.
    pub async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Waits until every name server that holds a registration knows the change of that number.
    /// Returns at once when none holds one. Cancel-safe.
    pub async fn until(&self, version: u64) {
        let is_known = |servers: &Vec<Option<u64>>| {
            let mut confirmed = servers.iter().flatten();
            confirmed.all(|confirmed| *confirmed >= version)
        };
        if is_known(&self.servers.borrow()) {
            return;
        }
        self.asked.notify_one();
        // Cannot fail: the sender lives as long as `self`.
        let _ = self.servers.subscribe().wait_for(is_known).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_name_servers_that_hold_a_registration_are_waited_for() {
        let told = Told::default();
        let knows = |version| told.until(version).now_or_never().is_some();
        assert!(knows(7));
        assert_eq!([told.add("a"), told.add("b")], [0, 1]);
        assert!(knows(7));
        told.set(0, Some(6));
        assert!(knows(6) && !knows(7));
        told.set(1, Some(9));
        assert!(!knows(7));
        told.set(0, None);
        assert!(knows(7) && knows(9) && !knows(10));
        told.set(5, Some(1));
        assert!(knows(9));
    }
}
