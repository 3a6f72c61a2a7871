//! What a leader remembers about the logs of the other voters, for `purged.rs`.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use raftmq_telemetry::status::RaftStatus;
use tokio::time::Instant;

/// What the leader knows about the logs of the other voters.
#[derive(Debug, Default)]
pub(crate) struct PeerLogs {
    known: Mutex<Known>,
    /// Held during a hand-over.
    pub leaving: Arc<tokio::sync::Mutex<()>>,
}

/// Answers that hold while the term and the living members stay the same.
#[derive(Debug, Default)]
pub struct Known {
    term: u64,
    living: Vec<u64>,
    /// When this node was first found to lead in this term.
    pub led_since: Option<Instant>,
    /// By topic and queue id, the offset below which no voter has a message.
    pub gone_below: BTreeMap<(String, u32), u64>,
    /// Since when members have not answered this leader.
    pub silent_since: BTreeMap<u64, Instant>,
}

impl PeerLogs {
    /// Runs `work` on the answers that still hold.
    pub(crate) fn with<T>(&self, status: &RaftStatus, work: impl FnOnce(&mut Known) -> T) -> T {
        let living = status.peers.iter().filter(|peer| peer.answers);
        let living: Vec<u64> = living.map(|peer| peer.id).collect();
        let mut known = self.known.lock();
        if known.term != status.term || known.living != living {
            let led_since = known.led_since.filter(|_| known.term == status.term);
            let since = |id| {
                known
                    .silent_since
                    .get(&id)
                    .filter(|_| known.term == status.term)
                    .copied()
            };
            let silent = status.peers.iter().filter(|peer| !peer.answers);
            let silent = silent.map(|peer| (peer.id, since(peer.id).unwrap_or_else(Instant::now)));
            *known = Known {
                silent_since: silent.collect(),
                term: status.term,
                living,
                led_since: led_since.or_else(|| Some(Instant::now())),
                gone_below: BTreeMap::new(),
            };
        }
        work(&mut known)
    }
}
