//! Synchronous replication: `SYNC_MASTER` acknowledges sends once slaves have them too.
//!
//! The master commits alone, so a message is stored and readable before its slaves have it. A send that the
//! slaves do not confirm in time is reported as stored, but only here.

mod silence;
mod waiting;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_config::{BrokerRole, InSyncRule};
use raftmq_remoting::properties::{PROPERTY_WAIT_STORE_MSG_OK, find_property};
use raftmq_replica::{proposer::Outcome, raft::Replica};
use tokio::{
    sync::oneshot,
    time::{Instant, MissedTickBehavior, interval},
};

use self::silence::Silences;
pub use self::waiting::InSync;
use crate::{
    Node,
    error::{Cause, Error},
};

/// Interval at which the slaves in sync are counted and overdue sends are answered.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A check that is this late means that the master itself stood still, so that it could not hear its slaves.
const STALL: Duration = Duration::from_secs(1);

/// What a message needs besides the copy of this broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Demand {
    /// As in every role except `SYNC_MASTER`.
    #[default]
    Nothing,
    /// This many brokers must have it, including this one.
    Brokers(usize),
    /// A slave, of which none is in sync. It may be stored if its producer can be told so.
    AbsentSlave,
}

impl Demand {
    /// Returns how many brokers to wait for, if more than this one.
    pub fn brokers(self) -> Option<usize> {
        match self {
            Self::Brokers(count) => Some(count),
            Self::Nothing | Self::AbsentSlave => None,
        }
    }
}

/// Returns the refusal of a message that was not stored for lack of slaves, in RocketMQ's words.
pub fn too_few_in_sync() -> Error {
    Error::new(Cause::NotEnoughReplicas, "in-sync replicas not enough")
}

impl InSync {
    /// Counts the brokers in sync, so that the count is valid for the first send.
    pub fn look(&self, node: &Node) {
        let status = node.consensus.status().borrow().clone();
        let replicas = status.peers.iter().map(|peer| Replica {
            id: peer.id,
            matched: peer.matched_index,
            heard: peer.answers.then(Instant::now),
        });
        let replicas: Vec<_> = replicas.collect();
        let count = count_in_sync(node, &replicas);
        self.count.store(count, Ordering::Relaxed);
        self.listen_anew();
    }

    /// Counts the brokers in sync, including this one.
    pub fn brokers(&self) -> u32 {
        self.count.load(Ordering::Relaxed).max(1)
    }

    /// Returns what a message with these properties needs before it is acknowledged.
    ///
    /// As in RocketMQ, this applies to messages from producers and to commits of transactions. Messages that
    /// consumers send back, and delayed and timer messages that fall due, are stored with `WAIT=false`.
    ///
    /// # Errors
    /// When too few brokers are in sync. The message must not be stored then.
    pub fn demand(&self, node: &Node, properties: &str) -> Result<Demand, Error> {
        let config = node.config();
        let Some(rule) = config.in_sync_rule() else {
            return Ok(Demand::Nothing);
        };
        if find_property(properties, PROPERTY_WAIT_STORE_MSG_OK) == Some("false") {
            return Ok(Demand::Nothing);
        }
        let needed = brokers_needed(rule, self.brokers()).ok_or_else(too_few_in_sync)?;
        if needed > 1 {
            return Ok(Demand::Brokers(needed as usize));
        }
        if !rule.needs_slave || node.other_members().is_empty() {
            return Ok(Demand::Nothing);
        }
        // The count is up to a check old, and leaves out a slave that has only just returned.
        let timeout = Duration::from_millis(config.ha.slave_timeout_ms);
        let is_awaited = !self.has_listened_for(timeout)
            || count_in_sync(node, &node.consensus.replicas().borrow()) > 1;
        Ok(match is_awaited {
            true => Demand::Brokers(2),
            false => Demand::AbsentSlave,
        })
    }

    /// Calls `done` once enough brokers have the message, or with false if the slaves take too long.
    pub fn hold(&self, node: &Node, wanted: Wanted, done: impl FnOnce(bool) + Send + 'static) {
        let deadline = wanted.started + Duration::from_millis(node.config().ha.slave_timeout_ms);
        self.wait(wanted.brokers, wanted.entry, deadline, Box::new(done));
    }

    /// Like [`Self::hold`], as a future.
    pub async fn held(&self, node: &Node, wanted: Wanted) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.hold(node, wanted, |is_in_sync| {
            // The task may have been cancelled with its connection.
            let _ = sender.send(is_in_sync);
        });
        receiver.await.unwrap_or(false)
    }
}

/// Follows the slaves of a `SYNC_MASTER` for as long as the process runs. In any other role it waits until
/// the broker becomes one.
pub fn run(node: Arc<Node>, in_sync: Arc<InSync>) -> BoxFuture<'static, ()> {
    Box::pin(follow_slaves(node, in_sync))
}

async fn follow_slaves(node: Arc<Node>, in_sync: Arc<InSync>) {
    if node.config().enable_dledger_commit_log {
        return;
    }
    while node.config().ha.role != BrokerRole::SyncMaster {
        in_sync.begins.notified().await;
    }
    in_sync.listen_anew();
    let mut silences = Silences::begin();
    let mut replicas = node.consensus.replicas();
    let mut looks = interval(CHECK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            due = looks.tick() => {
                if !node.is_serving() || due.elapsed() >= STALL {
                    in_sync.listen_anew();
                }
                let mut now = replicas.borrow().clone();
                if node.is_serving() {
                    now = in_sync.counted(&mut silences, &now);
                } else {
                    // Progress from the time when this broker led remains valid.
                    silences = Silences::begin();
                }
                in_sync.count.store(count_in_sync(&node, &now), Ordering::Relaxed);
                in_sync.advance(&now);
                in_sync.give_up(Instant::now());
            }
            changed = replicas.changed() => {
                if changed.is_err() {
                    // Raft has stopped, and the process is stopping.
                    return;
                }
                let now = replicas.borrow_and_update().clone();
                let now = in_sync.counted(&mut silences, &now);
                in_sync.advance(&now);
            }
        }
    }
}

/// Counts the brokers that answer and do not lag too far behind, plus this one.
fn count_in_sync(node: &Node, replicas: &[Replica]) -> u32 {
    let log = node.machine.log();
    let (end, gap_max) = (log.max_physical(), node.config().ha.max_gap_not_in_sync);
    let is_near = |replica: &&Replica| {
        let matched = replica.matched.and_then(|index| log.end_near(index));
        matched.is_some_and(|matched| end.saturating_sub(matched) <= gap_max)
    };
    let answering = replicas.iter().filter(|replica| replica.answers());
    1 + u32::try_from(answering.filter(is_near).count()).unwrap_or(0)
}

/// Returns how many brokers a message must reach, or `None` if too few are in sync to store it.
fn brokers_needed(rule: InSyncRule, in_sync: u32) -> Option<u32> {
    let needed = rule.wanted.min(in_sync).max(rule.least);
    (needed <= in_sync).then_some(needed)
}

/// The replication that a send waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Number of brokers that must have the message, including this one.
    brokers: usize,
    /// Index of the message's log entry.
    entry: u64,
    /// When the request arrived.
    started: Instant,
}

impl Wanted {
    /// Returns what to wait for after a message with this outcome, which arrived at `started`. `None` if
    /// there is nothing to wait for, or the message was not stored.
    pub fn of(brokers: Option<usize>, outcome: &Outcome, started: Instant) -> Option<Self> {
        let applied = outcome.as_ref().ok()?;
        Some(Self {
            brokers: brokers?,
            entry: applied.index,
            started,
        })
    }

    /// Like [`Self::of`], for a message that some applied entry has stored.
    pub fn of_applied(brokers: Option<usize>, node: &Node, started: Instant) -> Option<Self> {
        Some(Self {
            brokers: brokers?,
            // The state counts entries from 1.
            entry: node.machine.state().applied_index().checked_sub(1)?,
            started,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use parking_lot::Mutex;
    use proptest::prelude::*;
    use raftmq_replica::proposer::{Applied, SubmitError};
    use raftmq_state::Reply;

    use super::{waiting::Done, *};

    fn replicas(matched: &[Option<u64>]) -> Vec<Replica> {
        let replica = |matched: &Option<u64>| Replica {
            id: 0,
            matched: *matched,
            heard: None,
        };
        matched.iter().map(replica).collect()
    }

    /// Counts the sends answered with success and with failure.
    #[derive(Clone, Default)]
    struct Answers(Arc<[AtomicUsize; 2]>);

    impl Answers {
        fn count(&self) -> Done {
            let answers = self.clone();
            Box::new(move |is_in_sync: bool| {
                answers.0[usize::from(!is_in_sync)].fetch_add(1, Ordering::Relaxed);
            })
        }

        fn read(&self) -> (usize, usize) {
            let [yes, no] = &*self.0;
            (yes.load(Ordering::Relaxed), no.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn nothing_is_stored_when_too_few_are_in_sync_to_confirm_it() {
        let rule = |wanted, least| InSyncRule {
            wanted,
            least,
            needs_slave: false,
        };
        assert_eq!(brokers_needed(rule(2, 2), 1), None);
        assert_eq!(brokers_needed(rule(2, 2), 3), Some(2));
        assert_eq!(brokers_needed(rule(2, 1), 1), Some(1));
        assert_eq!(brokers_needed(rule(3, 2), 2), Some(2));
        assert_eq!(brokers_needed(rule(3, 2), 1), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_waits_for_its_entry_at_so_many_brokers_or_for_its_time() {
        let (in_sync, answers) = (InSync::default(), Answers::default());
        let deadline = Instant::now() + Duration::from_secs(1);
        in_sync.advance(&replicas(&[Some(4), None]));
        for (brokers, entry) in [(2, 4), (2, 5), (2, 6), (3, 5)] {
            in_sync.wait(brokers, entry, deadline, answers.count());
        }
        assert_eq!(answers.read(), (1, 0));
        in_sync.advance(&replicas(&[None, Some(5)]));
        assert_eq!(answers.read(), (2, 0));
        in_sync.give_up(Instant::now());
        assert_eq!(answers.read(), (2, 0));
        in_sync.advance(&replicas(&[Some(5), Some(5)]));
        assert_eq!(answers.read(), (3, 0));
        in_sync.give_up(deadline);
        in_sync.advance(&replicas(&[Some(9), Some(9)]));
        assert_eq!(answers.read(), (3, 1));
    }

    #[test]
    fn a_send_waits_for_its_own_entry_however_far_the_log_is() {
        let started = Instant::now();
        let applied = Applied {
            reply: Reply::Done,
            index: 7,
        };
        let wanted = |brokers, outcome| Wanted::of(brokers, &outcome, started);
        let own = Wanted {
            brokers: 2,
            entry: 7,
            started,
        };
        assert_eq!(wanted(Some(2), Ok(applied.clone())), Some(own));
        assert_eq!(wanted(None, Ok(applied)), None);
        assert_eq!(wanted(Some(2), Err(SubmitError::Unknown)), None);
    }

    proptest! {
        /// In any order of events, each send is answered once, and with success only if enough brokers have
        /// its entry.
        #[test]
        fn no_send_is_confirmed_before_its_slaves_have_it(
            steps in prop::collection::vec((0_usize..3, 2_usize..4, 0_u64..8), 1..60)
        ) {
            let in_sync = InSync::default();
            let now = Instant::now();
            let (mut matched, mut sent) = ([None, None], 0);
            let answers = Answers::default();
            let truth = Arc::new(Mutex::new(matched));
            for (step, brokers, entry) in steps {
                match step {
                    0 | 1 => {
                        // Acknowledged progress never goes back.
                        matched[step] = matched[step].max(Some(entry));
                        *truth.lock() = matched;
                        in_sync.advance(&replicas(&matched));
                    }
                    _ => {
                        sent += 1;
                        let (truth, count) = (Arc::clone(&truth), answers.count());
                        let done = move |is_in_sync: bool| {
                            let have = truth.lock().iter().filter(|has| **has >= Some(entry)).count();
                            assert_eq!(is_in_sync, 1 + have >= brokers);
                            count(is_in_sync);
                        };
                        in_sync.wait(brokers, entry, now, Box::new(done));
                    }
                }
            }
            in_sync.give_up(now);
            let (yes, no) = answers.read();
            prop_assert_eq!(yes + no, sent);
        }
    }
}
