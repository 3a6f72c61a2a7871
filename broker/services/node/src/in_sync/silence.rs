//! Tracks slaves that were silent and answer again. One of them may have been promoted meanwhile, and the
//! others may follow it soon; what they confirm now would then be lost. So a `SYNC_MASTER` counts them only
//! after it has checked for a successor.

use std::{collections::BTreeMap, time::Duration};

use raftmq_replica::raft::Replica;
use tokio::time::Instant;

/// A slave that was silent for less cannot have followed another master: a promotion takes longer.
const SILENCE: Duration = Duration::from_secs(2);

/// Silences of a master's slaves.
#[derive(Debug)]
pub(super) struct Silences {
    /// When this broker began to lead.
    begun: Instant,
    /// When each slave was last heard.
    heard: BTreeMap<u64, Instant>,
    /// When each slave answered again, if no check for a successor has begun since.
    returned: BTreeMap<u64, Instant>,
}

impl Silences {
    /// Starts tracking for a broker that leads from now on.
    pub(super) fn begin() -> Self {
        Self {
            begun: Instant::now(),
            heard: BTreeMap::new(),
            returned: BTreeMap::new(),
        }
    }

    /// Updates the state of the slaves. Returns whether one answers again.
    pub(super) fn note(&mut self, slaves: &[Replica]) -> bool {
        let answering = slaves.iter().filter(|slave| slave.answers());
        let answering = answering.filter_map(|slave| Some((slave.id, slave.heard?)));
        let mut is_back = false;
        for (id, heard) in answering {
            let before = self.heard.insert(id, heard).unwrap_or(self.begun);
            // The slave may not have heard from this master until now: after a network partition, old packets
            // arrive late.
            if before.elapsed() >= SILENCE {
                self.returned.insert(id, Instant::now());
                is_back = true;
            }
        }
        is_back
    }

    /// Returns the slaves that count as in sync. `looked` is when the newest check without a successor began.
    pub(super) fn counted(&mut self, slaves: &[Replica], looked: Option<Instant>) -> Vec<Replica> {
        self.returned
            .retain(|_, since| looked.is_none_or(|looked| looked < *since));
        let counts = |slave: &&Replica| slave.answers() && !self.returned.contains_key(&slave.id);
        slaves.iter().filter(counts).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn slave(id: u64, heard: Option<Instant>) -> Replica {
        Replica {
            id,
            matched: Some(7),
            heard,
        }
    }

    fn ids(slaves: &[Replica]) -> Vec<u64> {
        slaves.iter().map(|slave| slave.id).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slave_that_was_silent_counts_after_a_look_that_began_later() {
        let mut silences = Silences::begin();
        let first = Instant::now();
        let both = [slave(1, Some(first)), slave(2, Some(first))];
        assert!(!silences.note(&both));
        assert_eq!(ids(&silences.counted(&both, None)), [1, 2]);
        advance(SILENCE).await;
        let looked = Instant::now();
        assert!(!silences.note(&both), "nobody answers");
        assert!(silences.counted(&both, None).is_empty());
        advance(Duration::from_millis(1)).await;
        let back = [slave(1, Some(first)), slave(2, Some(Instant::now()))];
        assert!(silences.note(&back));
        assert!(!silences.note(&back), "told once");
        for earlier in [None, Some(looked)] {
            assert!(silences.counted(&back, earlier).is_empty());
        }
        let later = Some(Instant::now());
        assert_eq!(ids(&silences.counted(&back, later)), [2]);
        assert_eq!(ids(&silences.counted(&back, later)), [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_master_that_was_paused_itself_has_not_heard_its_slaves_either() {
        let mut silences = Silences::begin();
        assert!(!silences.note(&[slave(1, Some(Instant::now()))]));
        // It has heard the slave again before it could notice the silence.
        advance(5 * SILENCE).await;
        let back = [slave(1, Some(Instant::now()))];
        assert!(silences.note(&back));
        assert!(silences.counted(&back, None).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_that_comes_late_does_not_hide_that_its_slave_heard_nothing() {
        let mut silences = Silences::begin();
        assert!(!silences.note(&[slave(1, Some(Instant::now()))]));
        advance(SILENCE / 2).await;
        let sent = Some(Instant::now());
        advance(SILENCE / 2).await;
        assert!(silences.note(&[slave(1, sent)]));
        assert!(silences.counted(&[slave(1, sent)], None).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slave_that_comes_late_was_silent_since_its_master_began() {
        let mut silences = Silences::begin();
        assert!(!silences.note(&[slave(1, None)]));
        advance(SILENCE).await;
        assert!(silences.note(&[slave(1, Some(Instant::now()))]));
    }
}
