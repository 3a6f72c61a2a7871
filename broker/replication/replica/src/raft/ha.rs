//! What master-slave mode needs from consensus: whether a slave hears its master and may follow it, how to
//! reach a master that is not known yet, and how far each slave has replicated.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use openraft::{
    EntryPayload, Instant as _, async_runtime::watch::WatchReceiver, metrics::RaftDataMetrics,
    raft::AppendEntriesRequest,
};
use raftmq_remoting::RemotingCommand;
use raftmq_store::CommitLog;
use tokio::{sync::watch, time::Instant};

use super::{
    Consensus,
    log_store::decode_vote,
    peer::Local,
    types::{LogId, TypeConfig, log_id},
    watch_role::SILENCE_MAX,
};
use crate::{host::blocking, status::Member};

/// Another member, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    pub id: u64,
    /// Index of the newest entry that it has acknowledged.
    pub matched: Option<u64>,
    /// When it last answered.
    pub heard: Option<Instant>,
}

impl Replica {
    /// Returns whether it has answered lately.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.heard
            .is_some_and(|heard| heard.elapsed() < SILENCE_MAX)
    }
}

/// Checks, by the first entries that a leader sends, whether its log still has everything that is committed here.
///
/// A master commits alone. If it loses the end of its log, by a power cut with `ASYNC_FLUSH`, its slaves have entries
/// that it replaces with others. The same may happen to most members of a group, which then elect a leader without
/// these entries. Raft rules that out: it would take the committed entries here for those of the leader, and the
/// leader's next entries would follow them, with other offsets and addresses than everywhere else.
pub(super) struct Continuity {
    local: Local,
    log: Arc<CommitLog>,
    /// Index up to which the logs must be equal; `None` = they are.
    until: Option<u64>,
    /// Whether the leader told the formation id of its log. Otherwise it may lead a new group, which is detected
    /// soon.
    is_known: bool,
}

impl Continuity {
    /// Creates the check for a connection on which a leader sends entries; `formation` is the id
    /// that it told, as in [`super::wire::Hello::formation`].
    pub(super) fn new(
        local: &Local,
        log: &Arc<CommitLog>,
        applied: Option<LogId>,
        formation: Option<&str>,
    ) -> Self {
        let noted = log.committed().map(|committed| committed.index);
        Self {
            local: local.clone(),
            log: Arc::clone(log),
            until: noted.max(applied.map(|applied| applied.index())),
            is_known: formation.is_some_and(|told| !told.is_empty()),
        }
    }

    /// Returns whether a request may be accepted.
    pub(super) fn admits(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let Some(until) = self.until else {
            return true;
        };
        let own = |index| self.log.entry_id(index).map(log_id);
        let before = request.prev_log_id;
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let mut told = before.into_iter().chain(entries);
        let differs = told
            .any(|told| told.index() <= until && own(told.index()).is_some_and(|own| own != told));
        // A leader searches for the place where the logs meet, also after the end of this one. Only an entry
        // that is in both logs proves that all before it are.
        let is_one_log = before
            .is_some_and(|before| before.index() >= until && own(before.index()) == Some(before));
        // A leader that was replaced may have written anything since. Raft tells it that it was replaced.
        if differs && request.vote.leader_id.term < self.term() {
            return true;
        }
        if differs && self.is_known {
            self.local.members.note_lost_end();
        } else if is_one_log {
            self.until = None;
        }
        !differs
    }

    /// Returns whether entries that a request repeats are the same as here. The disk of a master may have been
    /// replaced by an older copy of itself. The master then begins a term in which it has led already, and writes
    /// other entries under the same ids. Raft compares only the ids: this node would count as having those entries.
    pub(super) async fn is_same(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        if self.until.is_none() || request.vote.leader_id.term < self.term() {
            return true;
        }
        let has = |id: LogId| {
            let own = self.log.entry_id(id.index());
            own.map(log_id) == Some(id)
        };
        // Once two logs differ, all later entries differ too.
        let mut newest = request.entries.iter().rev();
        let repeated = newest.find_map(|entry| match &entry.payload {
            EntryPayload::Normal(batch) if has(entry.log_id) => {
                Some((entry.log_id.index(), batch.payload.clone()))
            }
            _ => None,
        });
        let Some((index, payload)) = repeated else {
            return true;
        };
        let log = Arc::clone(&self.log);
        let compared = blocking(move || {
            let stored = log.read(index, index + 1, u64::MAX).ok()?;
            Some(stored.first()?.payload == payload)
        });
        // A purged or damaged entry proves nothing.
        let is_same = compared.await.ok().flatten().unwrap_or(true);
        if !is_same && self.is_known {
            self.local.members.note_lost_end();
        }
        is_same
    }

    /// Returns the term of this node's vote.
    fn term(&self) -> u64 {
        let vote = self.log.read_vote();
        let vote = vote.and_then(|bytes| decode_vote(&bytes).ok());
        vote.map_or(0, |vote| vote.leader_id.term)
    }
}

impl Consensus {
    /// Returns whether the leader of this node has lost entries that are committed here.
    #[must_use]
    pub fn master_lost_end(&self) -> bool {
        self.local.members.lost_end()
    }

    /// Returns whether this node leads, or has heard from a leader lately. Also true for a moment after the start.
    #[must_use]
    pub fn hears_leader(&self) -> bool {
        self.role.borrow().serving || self.heard.age() < SILENCE_MAX
    }

    /// Returns how long no other leader has been heard, or how long this node has run if there was none.
    #[must_use]
    pub fn leader_silence(&self) -> Duration {
        self.heard.age()
    }

    /// Waits until this node meets another one whose log went on from a copy of its own, without it. Returns at once
    /// if it has met one before, even if that is gone by now.
    pub async fn meets_successor(&self) {
        self.local.members.meets_successor().await;
    }

    /// Returns voters and learners by the newest membership in the log. Known before the status is, if the
    /// log had a membership at the start.
    #[must_use]
    pub fn members(&self) -> (Vec<Member>, Vec<Member>) {
        self.local.members.parts()
    }

    /// Reports in the status why a slave that belongs to no group has not found its master; `None` once it has.
    pub fn note_search(&self, reason: Option<String>) {
        self.local.members.note_search(reason);
    }

    /// Sends a request to the node that listens at a Raft address. The future can be dropped at any time.
    ///
    /// # Errors
    /// When no node answers within `limit`, or the node takes no requests from this one.
    pub async fn ask_at(
        &self,
        address: &str,
        request: (SocketAddr, &RemotingCommand),
        limit: Duration,
    ) -> Result<Option<RemotingCommand>, io::Error> {
        self.forwarder.ask_at(address, request, limit).await
    }

    /// Returns a receiver of the other members, updated whenever this leader learns more about them. When this
    /// node no longer leads, the last value stays: the members still have what they had then. Each change wakes
    /// the receiver.
    #[must_use]
    pub fn replicas(&self) -> watch::Receiver<Vec<Replica>> {
        let (mut metrics, id) = (self.raft.data_metrics(), self.local.id);
        let first = others(&metrics.borrow_and_update(), id);
        let (sender, receiver) = watch::channel(first.unwrap_or_default());
        self.runtime.spawn(async move {
            while metrics.changed().await.is_ok() {
                let replicas = others(&metrics.borrow_and_update(), id);
                if let Some(replicas) = replicas {
                    tell(&sender, replicas);
                }
                if sender.is_closed() {
                    return;
                }
            }
        });
        receiver
    }
}

/// Wakes the receiver if there is progress. Raft's metrics change with every batch, even without other members.
fn tell(sender: &watch::Sender<Vec<Replica>>, replicas: Vec<Replica>) {
    sender.send_if_modified(|known| {
        // The time of the last answer changes constantly, and is read only when it is needed.
        let matched = known.iter().map(|replica| replica.matched);
        let is_news = !matched.eq(replicas.iter().map(|replica| replica.matched));
        *known = replicas;
        is_news
    });
}

/// Returns the other members as their leader knows them; `None` when this node, `own`, does not lead.
fn others(metrics: &RaftDataMetrics<TypeConfig>, own: u64) -> Option<Vec<Replica>> {
    let heard = |id: u64| {
        let heard = metrics.heartbeat.as_ref()?.get(&id)?.as_ref()?;
        Instant::now().checked_sub(heard.elapsed())
    };
    let progress = metrics.replication.as_ref()?.iter();
    let replicas = progress
        .filter(|(id, _)| **id != own)
        .map(|(id, matched)| Replica {
            id: *id,
            matched: matched.map(|matched| matched.index()),
            heard: heard(*id),
        });
    Some(replicas.collect())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use bytes::Bytes;
    use raftmq_store::{EntryKind, LogConfig, NewEntry, RealDisk};

    use super::*;
    use crate::raft::{
        log_store::encode_vote,
        types::{Batch, Entry, Membership, PeerNode, StoredMembership, Vote, store_id},
    };

    fn at(term: u64, index: u64) -> LogId {
        LogId::new_term_index(term, index)
    }

    /// What a leader of term 2 sends.
    fn request(before: Option<LogId>, entries: &[LogId]) -> AppendEntriesRequest<TypeConfig> {
        let entries = entries.iter().map(|id| Entry {
            log_id: *id,
            payload: EntryPayload::Blank,
        });
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: before,
            entries: entries.collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn a_leader_that_lost_what_is_committed_here_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig::new(dir.path());
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        let entries = (0..6).map(|index| NewEntry {
            id: store_id(&at(1, index)),
            kind: EntryKind::Blank,
            count: 0,
            payload: Bytes::new(),
        });
        log.append(entries.collect(), Box::new(|_| ())).unwrap();
        let local = Local::of_test(2);
        let voters = |ids: &[u64]| {
            let nodes = ids.iter().map(|id| (*id, PeerNode::default()));
            let nodes: BTreeMap<u64, PeerNode> = nodes.collect();
            let voters: BTreeSet<u64> = ids.iter().copied().collect();
            let membership = Membership::new(vec![voters], nodes).unwrap();
            let stored = StoredMembership::new(Some(at(1, 0)), membership);
            local.members.set(&Arc::new(stored));
        };
        // Entry 3 is committed here, 4 and 5 are not.
        let from = |formation| Continuity::new(&local, &log, Some(at(1, 3)), Some(formation));
        let follows = || from("begin");
        voters(&[1]);
        let mut whole = follows();
        assert!(whole.admits(&request(Some(at(1, 1)), &[at(1, 2)])));
        assert!(whole.admits(&request(Some(at(1, 3)), &[at(2, 4)])));
        assert_eq!(whole.until, None);
        assert!(!local.members.lost_end());
        // A leader that was replaced since may have written anything.
        let vote = |term| encode_vote(&Vote::new_committed(term, 1));
        log.save_vote(&vote(3)).unwrap();
        assert!(follows().admits(&request(Some(at(1, 2)), &[at(2, 3)])));
        assert!(!local.members.lost_end());
        log.save_vote(&vote(2)).unwrap();
        // The leader of a new group has lost nothing.
        assert!(!from("").admits(&request(Some(at(1, 2)), &[at(2, 3)])));
        assert!(!local.members.lost_end());
        for voting in [&[1][..], &[1, 2, 3]] {
            voters(voting);
            assert!(!follows().admits(&request(Some(at(1, 2)), &[at(2, 3)])));
        }
        assert!(!follows().admits(&request(Some(at(2, 3)), &[])));
        // It has written more than there is here, and searches backwards for where the logs diverge.
        let mut probed = follows();
        for before in [at(2, 90), at(2, 5)] {
            assert!(probed.admits(&request(Some(before), &[])), "{before}");
        }
        assert!(!probed.admits(&request(Some(at(1, 2)), &[at(2, 3)])));
        assert!(local.members.lost_end());
    }

    #[tokio::test]
    async fn a_leader_that_writes_other_entries_under_old_ids_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig::new(dir.path());
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        let entries = (0..4).map(|index| NewEntry {
            id: store_id(&at(2, index)),
            kind: EntryKind::Normal,
            count: 1,
            payload: Bytes::from_static(b"old"),
        });
        log.append(entries.collect(), Box::new(|_| ())).unwrap();
        let local = Local::of_test(2);
        let follows = Continuity::new(&local, &log, Some(at(2, 3)), Some("begin"));
        let sends = |index, payload: &'static [u8]| {
            let mut request = request(Some(at(2, 0)), &[at(2, 1), at(2, index)]);
            request.entries[1].payload =
                EntryPayload::Normal(Batch::new(Bytes::from_static(payload), 1));
            request
        };
        assert!(follows.is_same(&sends(2, b"old")).await);
        assert!(follows.is_same(&sends(4, b"new")).await, "it is a new one");
        assert!(!local.members.lost_end());
        assert!(!follows.is_same(&sends(2, b"new")).await);
        assert!(local.members.lost_end());
    }

    #[test]
    fn a_master_alone_wakes_nobody_with_what_it_writes() {
        let (sender, receiver) = watch::channel(Vec::new());
        tell(&sender, Vec::new());
        assert!(!receiver.has_changed().unwrap());
        let slave = Replica {
            id: 2,
            matched: Some(7),
            heard: None,
        };
        tell(&sender, vec![slave]);
        assert!(receiver.has_changed().unwrap());
        assert_eq!(*receiver.borrow(), [slave]);
    }

    #[test]
    fn the_leader_is_none_of_the_others_and_who_is_silent_does_not_answer() {
        let now = crate::raft::runtime::TokioInstant::now;
        let entry = |index| Some(LogId::new_term_index(1, index));
        let metrics = RaftDataMetrics::<TypeConfig> {
            replication: Some([(1, entry(9)), (2, entry(7)), (3, None)].into()),
            heartbeat: Some(
                [
                    (1, Some(now().into())),
                    (2, Some(now().into())),
                    (3, Some((now() - SILENCE_MAX).into())),
                ]
                .into(),
            ),
            ..RaftDataMetrics::default()
        };
        let seen = others(&metrics, 1).into_iter().flatten();
        let seen: Vec<_> = seen
            .map(|replica| (replica.matched, replica.answers()))
            .collect();
        assert_eq!(seen, [(Some(7), true), (None, false)]);
        assert!(others(&RaftDataMetrics::default(), 1).is_none());
    }
}
