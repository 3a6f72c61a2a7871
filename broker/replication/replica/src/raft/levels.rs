//! Feature levels of the other members, as told when this node connected to them. Known only while a
//! connection lasts: a member that comes back may run an older release. The same holds for whether it has the secret.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use raftmq_state::level::LEVEL_MAX;

/// Feature levels told on this node's own connections.
#[derive(Debug, Default)]
pub(crate) struct Levels {
    /// By node and connection: the level, and whether the node has proved the secret.
    told: Mutex<BTreeMap<(u64, u64), (u8, bool)>>,
    next_connection: AtomicU64,
}

/// One connection to a member. The level told on it counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Told {
    levels: Arc<Levels>,
    key: (u64, u64),
}

impl Levels {
    /// Records the level that `node` told on a new connection.
    pub(crate) fn connected(self: &Arc<Self>, node: u64, level: u8, is_proven: bool) -> Told {
        let connection = self.next_connection.fetch_add(1, Ordering::Relaxed);
        let key = (node, connection);
        let mut told = self.told.lock();
        // The node has been upgraded. An idle connection does not notice that its former process has ended.
        told.retain(|(other, _), former| *other != node || *former >= (level, is_proven));
        told.insert(key, (level, is_proven));
        Told {
            levels: Arc::clone(self),
            key,
        }
    }

    /// Returns the lowest level among this node and those that are connected.
    pub(crate) fn lowest(&self) -> u8 {
        let told = self.told.lock();
        told.values()
            .map(|(level, _)| *level)
            .fold(LEVEL_MAX, u8::min)
    }

    /// Whether these nodes have proved the secret on all connections that there are to them.
    pub(crate) fn are_proven(&self, mut nodes: impl Iterator<Item = u64>) -> bool {
        let told = self.told.lock();
        nodes.all(|node| {
            let mut connections = told.range((node, 0)..=(node, u64::MAX));
            connections.all(|(_, (_, is_proven))| *is_proven)
        })
    }

    /// Returns the highest level that all of `nodes` support; `None` while one of them is not connected.
    pub(crate) fn common(&self, nodes: impl Iterator<Item = u64>) -> Option<u8> {
        let told = self.told.lock();
        let mut common = u8::MAX;
        for node in nodes {
            let connections = told.range((node, 0)..=(node, u64::MAX));
            common = common.min(*connections.map(|(_, (level, _))| level).min()?);
        }
        Some(common)
    }
}

impl Drop for Told {
    fn drop(&mut self) {
        self.levels.told.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_of_a_group_is_what_its_oldest_member_understands() {
        let levels = Arc::new(Levels::default());
        let common = |nodes: &[u64]| levels.common(nodes.iter().copied());
        assert_eq!(common(&[]), Some(u8::MAX), "a group of one");
        assert_eq!(common(&[2]), None);
        let _two = levels.connected(2, 3, false);
        let three = levels.connected(3, 1, false);
        assert_eq!(common(&[2, 3]), Some(1));
        assert_eq!(common(&[2, 3, 4]), None);
        drop(three);
        assert_eq!(common(&[2, 3]), None, "it may come back as another one");
        // Upgraded while an old connection is still open, and then set back.
        let _old = levels.connected(3, 1, false);
        let _new = levels.connected(3, 2, false);
        assert_eq!(common(&[2, 3]), Some(2));
        let _old_again = levels.connected(3, 1, false);
        assert_eq!(common(&[2, 3]), Some(1));
    }
}
