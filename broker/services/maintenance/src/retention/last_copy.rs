//! Keeps the last copy of a needed message from being removed with its member, or replaced by a snapshot.
//!
//! A member has every message whose newest copy lies in its log, so a log that begins earlier has all that a later one
//! has. If every member purges by the rules, the difference is never needed. It can be after an upgrade, or if
//! somebody has deleted segments (`lacks.rs`).
//!
//! A refusal in a healthy group would be worse than useless: a dead member could not be replaced, and one that is behind
//! could not catch up. So these two are refused only for messages that are awaited, and only by a leader that has lacked
//! some ever since its start or its last snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raftmq_node::{
    Node,
    error::{Cause, Error},
    leadership::{purged, ranking::Survey},
    local::{findings::Finding, members::ask_each},
};
use raftmq_produce::timers::Upcoming;
use raftmq_replica::raft::ChangeError;
use raftmq_telemetry::{
    health::{node_name, node_names},
    status::RaftStatus,
};
use tokio::time::{Instant, sleep};

use super::{
    expiry::Expiry,
    lacks::{self, Lack},
    needs::Protection,
    off_thread,
    plan::Planner,
};

/// Longest wait for a member. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between looks at what this member lacks.
const INTERVAL: Duration = Duration::from_secs(5);
/// Most topics that a refusal names.
const NAMED_MAX: usize = 5;
const WAYS_OUT: &str = "Let the consumers catch up, or drop these messages with `raftmq group reset` or `raftmq topic purge`";

/// Numbers of messages, by topic.
#[derive(Debug, Default)]
struct AtStake(BTreeMap<String, u64>);

impl AtStake {
    fn add(&mut self, topic: &str, messages: u64) {
        if messages > 0 {
            *self.0.entry(topic.to_owned()).or_default() += messages;
        }
    }

    /// Returns `None` if there are no messages.
    fn text(&self) -> Option<String> {
        let mut topics = Vec::from_iter(self.0.keys().take(NAMED_MAX).map(String::as_str));
        topics.extend((self.0.len() > NAMED_MAX).then_some("other topics"));
        let messages: u64 = self.0.values().sum();
        (messages > 0).then(|| {
            format!(
                "up to {messages} unconsumed messages of {}",
                topics.join(", ")
            )
        })
    }
}

/// Returns those of these members that can get the rest of the log without a snapshot, which would replace what they have.
fn keeping_their_logs(status: &RaftStatus, members: impl Fn(u64) -> bool) -> Vec<u64> {
    let peers = status.peers.iter().filter(|peer| members(peer.id));
    let current = peers.filter(|peer| peer.matched_index >= status.purged_index.or(Some(0)));
    current.map(|peer| peer.id).collect()
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct LastCopies {
    node: Arc<Node>,
    timers: Arc<Upcoming>,
    /// How many snapshots this process had installed when it last lacked nothing; `u64::MAX` before that.
    whole_at: AtomicU64,
}

impl LastCopies {
    /// Also has Raft ask before it sends a snapshot.
    pub(crate) fn start(node: Arc<Node>, timers: Arc<Upcoming>) -> Arc<Self> {
        let whole_at = AtomicU64::new(u64::MAX);
        let this = Arc::new(Self {
            node,
            timers,
            whole_at,
        });
        let weak = Arc::downgrade(&this);
        this.node.consensus.guard_snapshots(Box::new(move |member| {
            let this = weak.upgrade();
            Box::pin(async move { this?.objection_to_snapshot(member).await })
        }));
        this
    }

    async fn lacks(&self) -> Result<Vec<Lack>, Error> {
        let machine = &self.node.machine;
        if machine.log().min_physical() == 0 {
            return Ok(Vec::new());
        }
        let expiry = Expiry::forecast(&self.node);
        off_thread(move || lacks::find(&expiry)).await
    }

    /// Returns the awaited messages that this member lacks. There are none once it has been whole: it purges by the rules,
    /// so whatever it lacks later was not needed at its purge.
    async fn awaited_lacks(&self) -> Result<Vec<Lack>, Error> {
        let snapshots = self.node.metrics.raft.snapshots_installed_total.get();
        let has_lost_files = self.node.machine.log().since_removal().is_some();
        if self.whole_at.load(Ordering::Relaxed) == snapshots && !has_lost_files {
            return Ok(Vec::new());
        }
        // A state that is still being replayed may not know every offset yet.
        let is_current = self.node.consensus.status().borrow().ready;
        let awaited = |lack: Lack| {
            Some(Lack {
                from: lack.awaited_from?,
                ..lack
            })
        };
        let lacks = Vec::from_iter(self.lacks().await?.into_iter().filter_map(awaited));
        if lacks.is_empty() && is_current {
            self.whole_at.store(snapshots, Ordering::Relaxed);
        }
        Ok(lacks)
    }

    /// Returns the lowest offset that these members have in the queue of a lack, and whether all of them have told.
    async fn first_at(&self, members: &[u64], lack: &Lack) -> (u64, bool) {
        let (queue, deadline) = (&lack.queue, Instant::now() + ANSWER_TIMEOUT);
        let ask = async |id: u64| {
            let asked =
                (self.node.log_peers).min_offset(id, &queue.topic, queue.queue_id, deadline);
            asked.await.ok().flatten()
        };
        let answers = ask_each(members, &ask).await;
        let firsts = answers.heard.iter().map(|(_, first)| *first);
        (firsts.fold(lack.until, u64::min), answers.silent.is_empty())
    }

    /// Returns the members that answer, each with the start of its log. An empty log begins after all others.
    async fn log_starts(&self, members: &[u64]) -> Vec<(u64, u64)> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let ask = async |id: u64| {
            let standing = self.node.log_peers.standing(id, deadline).await?;
            (standing.log_start).map(|start| {
                if standing.log_bytes > 0 {
                    start
                } else {
                    u64::MAX
                }
            })
        };
        ask_each(members, &ask).await.heard
    }

    /// Counts the part of this member's lacks that `member` may have, and none of `others` is known to have.
    async fn only_at(&self, member: u64, others: &[u64], lacks: &[Lack]) -> AtStake {
        let (mut at_stake, mut answers) = (AtStake::default(), true);
        for lack in lacks {
            let (mut from, (until, _)) = (lack.from, self.first_at(others, lack).await);
            if answers && from < until {
                let first;
                (first, answers) = self.first_at(&[member], lack).await;
                from = if answers { from.max(first) } else { from };
            }
            at_stake.add(&lack.queue.topic, until.saturating_sub(from));
        }
        at_stake
    }

    /// Counts the needed messages of this log that a log which begins at `address` does not have.
    async fn only_before(&self, address: u64) -> Result<AtStake, Error> {
        let (expiry, timers) = (Expiry::forecast(&self.node), Arc::clone(&self.timers));
        let moves =
            off_thread(move || Planner::new(&expiry, &timers)?.moves(address, Protection::Backlog));
        let mut at_stake = AtStake::default();
        for one in moves.await? {
            at_stake.add(&one.queue.topic, one.offsets.end - one.offsets.start);
        }
        Ok(at_stake)
    }

    /// As the leader, fails if needed messages would leave the group with the voters that are not among `staying`.
    pub(crate) async fn check_voters(&self, staying: &BTreeSet<u64>) -> Result<(), Error> {
        let node = &self.node;
        let status = Arc::clone(&node.consensus.status().borrow());
        let (own, own_start) = (status.node_id, node.machine.log().min_physical());
        let voters = status.voters.iter().map(|voter| voter.id);
        let leaving = Vec::from_iter(voters.filter(|id| !staying.contains(id)));
        let has_all = own_start == 0 && staying.contains(&own);
        if leaving.is_empty() || staying.is_empty() || has_all {
            return Ok(());
        }
        if !node.is_serving() {
            return Err(ChangeError::NotLeader.into());
        }
        let keepers = keeping_their_logs(&status, |id| staying.contains(&id));
        let starts = self.log_starts(&keepers).await;
        let is_heard = |id: &u64| {
            status
                .peers
                .iter()
                .any(|peer| peer.id == *id && peer.answers)
        };
        if leaving.contains(&own) && starts.is_empty() && keepers.iter().any(is_heard) {
            let text = format!(
                "{} did not tell in time which messages they have; try again",
                node_names(&keepers)
            );
            return Err(Error::new(Cause::Conflict, text));
        }
        let keepers = Vec::from_iter(starts.iter().map(|(id, _)| *id));
        let kept_from = starts
            .iter()
            .map(|(_, start)| *start)
            .min()
            .unwrap_or(own_start);
        for member in leaving {
            let (at_stake, has) = if member == own && kept_from <= own_start {
                continue;
            } else if member == own {
                (self.only_before(kept_from).await?, "has")
            } else {
                let (lacks, has) = match self.log_starts(&[member]).await.pop() {
                    Some((_, start)) if start >= kept_from.min(own_start) => continue,
                    Some(_) => (self.lacks().await?, "has"),
                    None => (self.awaited_lacks().await?, "does not answer, and may have"),
                };
                (self.only_at(member, &keepers, &lacks).await, has)
            };
            if let Some(messages) = at_stake.text() {
                let text = format!(
                    "{name} {has} the last copy of {messages}. {WAYS_OUT}. A broker that is added while {name} leads \
                     gets them too. `raftmq admin` gives them up with --force",
                    name = node_name(member)
                );
                return Err(Error::new(Cause::Conflict, text));
            }
        }
        Ok(())
    }

    /// Asks a better voter with a longer log to take over, if this leader lacks messages. Returns that voter.
    ///
    /// A snapshot would pass the lack on, and after a few replacements no member would have those messages. This is no
    /// refusal, so it also covers messages that no offset waits for.
    async fn make_way(&self) -> Option<u64> {
        self.lacks().await.ok()?.first()?;
        let own_start = self.node.machine.log().min_physical();
        let mut voters = Survey::take(&self.node).await.better();
        voters.retain(|voter| {
            let has_more = (voter.standing.log_start).is_some_and(|start| start < own_start);
            has_more && voter.standing.has_room()
        });
        let first = voters.first()?.id;
        purged::hand_over(&self.node, async move { voters });
        Some(first)
    }

    /// Returns why this leader must not send its snapshot to a member.
    async fn objection_to_snapshot(&self, member: u64) -> Option<String> {
        let status = Arc::clone(&self.node.consensus.status().borrow());
        if status.voters.len() < 2 {
            return None;
        }
        if let Some(voter) = self.make_way().await {
            return Some(format!(
                "this broker lacks unconsumed messages, so {} is asked to take over and send them",
                node_name(voter)
            ));
        }
        let lacks = match self.awaited_lacks().await {
            Ok(lacks) if lacks.is_empty() => return None,
            Ok(lacks) => lacks,
            Err(error) => {
                return Some(format!(
                    "it is unknown which messages this broker lacks: {error}"
                ));
            }
        };
        let votes = |id: u64| id != member && status.voters.iter().any(|voter| voter.id == id);
        let keepers = self.log_starts(&keeping_their_logs(&status, votes)).await;
        let own_start = self.node.machine.log().min_physical();
        let start = self.log_starts(&[member]).await.pop();
        if start.is_some_and(|(_, start)| start >= own_start) {
            return None;
        }
        let keepers = Vec::from_iter(keepers.into_iter().map(|(id, _)| id));
        let messages = self.only_at(member, &keepers, &lacks).await.text()?;
        Some(format!(
            "it may have the last copy of {messages}. Start the other members, or export its log. It catches up once \
             you skip these messages with `raftmq group reset`, or empty its data folder"
        ))
    }

    /// Returns whether another voter has awaited messages that this member lacks; `None` if that is unknown.
    async fn is_incomplete(&self) -> Option<bool> {
        let lacks = self.awaited_lacks().await.ok()?;
        let status = Arc::clone(&self.node.consensus.status().borrow());
        let voters = status.voters.iter().map(|voter| voter.id);
        let others = Vec::from_iter(voters.filter(|id| *id != status.node_id));
        // The state of a member that catches up still owes what has been consumed since.
        if !lacks.is_empty() && !status.ready && status.leader_id != Some(status.node_id) {
            return None;
        }
        for lack in &lacks {
            match self.first_at(&others, lack).await {
                (first, _) if first < lack.until => return Some(true),
                (_, false) => return None,
                _ => {}
            }
        }
        Some(false)
    }

    /// Keeps the problem `BacklogMissing` up to date for as long as the process runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut before = None;
        loop {
            let now = self.is_incomplete().await;
            // One look may have come just before the offsets or the copies that were on their way.
            if let Some(is_missing) = now.filter(|is_missing| !is_missing || before == now) {
                self.node.findings.set(Finding::BacklogMissing, is_missing);
            }
            before = now;
            sleep(self.node.until_tick(INTERVAL)).await;
        }
    }
}
