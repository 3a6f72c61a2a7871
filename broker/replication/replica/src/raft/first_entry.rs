//! Checks that the logs of two nodes begin with the same entry.
//!
//! Each node of `dLegerPeers` writes the first entry by itself, and Raft takes these entries for one, since their ids
//! are equal. If the configuration of one node names a member differently, everything after it has other physical
//! offsets there. Ending a transaction and delivering a timer message refer to these offsets, so they would do
//! nothing on that node: it would lack messages that all others have. So nodes exchange the CRC of their first entry
//! when they connect.

use std::sync::{Arc, OnceLock};

use raftmq_store::CommitLog;
use raftmq_telemetry::health::node_name;

use super::peer::Local;
use crate::host::blocking;

/// The CRC of the first entry of this node's log, once it is known. It never changes.
#[derive(Debug, Default)]
pub(crate) struct FirstEntry(OnceLock<u32>);

impl FirstEntry {
    /// Reads it from the log, which may wait for the disk. It stays unknown when it was purged.
    pub(super) fn look(&self, log: &CommitLog) {
        if let Ok(position) = log.position_at(0) {
            // It may be known already.
            let _ = self.0.set(position.crc);
        }
    }

    /// Returns the CRC, as told in hellos.
    pub(super) fn told(&self) -> Option<u32> {
        self.0.get().copied()
    }
}

impl Local {
    /// Records the first entry of a log that exists at the start.
    pub(super) async fn read_first_entry(&self, log: &Arc<CommitLog>) {
        let (first_entry, log) = (Arc::clone(&self.first_entry), Arc::clone(log));
        // Only a runtime that shuts down loses a task that does not panic.
        let _ = blocking(move || first_entry.look(&log)).await;
    }

    /// Returns why node `id`, whose first entry has the CRC `told`, cannot be in one group with this one.
    pub(super) fn other_first_entry(&self, id: u64, told: Option<u32>) -> Option<String> {
        let (own, told) = self.first_entry.told().zip(told)?;
        (own != told).then(|| {
            let reason = format!(
                "{id} started its log with different members than this node: dLegerPeers must be the same \
                 on all brokers. Correct the file that differs, empty the data folder of that broker, and \
                 start \
                 it again", id = node_name(id));
            self.members.refuse_log(id, &told.to_string(), &reason);
            reason
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raftmq_store::{EntryKind, LogConfig, LogId, NewEntry, RealDisk};

    use super::*;
    use crate::{
        net::{Net, memory::MemoryNet},
        raft::{peer, wire::Channel},
    };

    /// A node that has written the first entry of a group by itself.
    fn node(id: u64, members: &'static str) -> Local {
        let dir = tempfile::tempdir().unwrap();
        let (log, ..) =
            CommitLog::open(Arc::new(RealDisk), LogConfig::new(dir.path()), None).unwrap();
        let local = Local::of_test(id);
        local.first_entry.look(&log);
        assert_eq!(local.first_entry.told(), None, "the log is empty");
        let entry = NewEntry {
            id: LogId {
                term: 0,
                node: 0,
                index: 0,
            },
            kind: EntryKind::Membership,
            count: 1,
            payload: Bytes::from_static(members.as_bytes()),
        };
        log.append(vec![entry], Box::new(|_| ())).unwrap();
        local.first_entry.look(&log);
        local
    }

    #[test]
    fn nodes_that_began_with_other_members_are_not_of_one_group() {
        let own = node(1, "a:1 b:1");
        let other = |members| {
            let told = node(2, members).first_entry.told();
            assert!(told.is_some());
            own.other_first_entry(2, told)
        };
        assert_eq!(other("a:1 b:1"), None);
        assert_eq!(own.other_first_entry(2, None), None, "it has purged it");
        let reason = other("a:1 b.example:1");
        assert!(
            reason
                .as_ref()
                .is_some_and(|reason| reason.contains("dLegerPeers"))
        );
        assert_eq!(own.members.stranger(), reason);
    }

    #[tokio::test]
    async fn both_sides_of_a_connection_compare() {
        for (members, fits) in [("a:1 b:1", true), ("a:1 b:2", false)] {
            let net = MemoryNet::default();
            let at = "127.0.0.1:2";
            let mut listener = net.bind(at.parse().unwrap()).await.unwrap();
            let net: Arc<dyn Net> = Arc::new(net);
            let there = node(2, "a:1 b:1");
            let serve = tokio::spawn(async move {
                let accepted = listener.accept().await.unwrap();
                peer::accept(accepted.stream, &there).await.is_ok()
            });
            let here = node(1, members);
            let connected = peer::connect(&net, &here, 2, at, Channel::Append).await;
            assert_eq!(connected.is_ok(), fits);
            assert_eq!(serve.await.unwrap(), fits);
        }
    }
}
