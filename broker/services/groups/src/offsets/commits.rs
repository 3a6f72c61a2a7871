//! Checks consumer offset commits, and batches them before they go into the log.
//!
//! Clients commit each queue every 5 s and inside many pulls, and most of these commits change nothing. One log entry
//! per commit would fill the log. So a commit is dropped if the applied offset, or a commit in flight, already covers
//! it. The other commits are merged per queue for up to 100 ms (`GATHER`), and written in commands of at most 1,024
//! (`COMMITS_MAX`). A commit inside a pull only raises the offset, because the pull may be late; an explicit commit
//! sets the offset. If the client waits for the outcome, the batch is flushed and the commit is written on its own.
//!
//! Losing a batched commit is safe: the client repeats it, and at worst messages are consumed twice. Applying an old
//! commit late is the hazard, because it overwrites a newer offset. These rules prevent that:
//!
//! - A batch belongs to the term in which its commits arrived. Another broker may have led between two terms of this
//!   broker, and accepted newer offsets. So a batch is never proposed in a later term, here or by the proposer.
//! - A commit that contradicts a pending move, such as a reset (`moves.rs`), is dropped. This is checked when the
//!   commit arrives, before a batch is proposed, and, for moves in the log, when the state machine applies the commit.
//! - A batched commit is left out if its queue no longer exists, or if its offset is from a deleted topic of that name.
//!
//! After a proposal with an unknown outcome, the applied offset may still change. Until a later batch is applied,
//! commits are therefore written even if they equal the applied offset (`Gathered::is_certain`).
//!
//! The leader answers offset queries from the applied state, never from a batch, so a failover cannot take back an
//! offset that a client has read. A slave whose master is unreachable cannot write to the log, and holds commits
//! locally instead (`held.rs`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{Node, error::Error};
use raftmq_replica::machine::check_lock_order;
use raftmq_state::{
    Command, CommitMode, EncodedCommand, OffsetCommit, Reject, Reply, State, limits::NAME_BYTES_MAX,
};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    epochs::Epochs,
    held::HeldOffsets,
    moves::PendingMoves,
    stale::{GroupQueue, StaleOffsets},
};

/// How long commits are gathered. Far below the five seconds between commits of a client.
const GATHER: Duration = Duration::from_millis(100);
/// Maximum number of queues with a waiting commit. Further commits are dropped, and clients repeat them.
/// Together with [`NAMES_BYTES_MAX`] this limits memory to about 16 MiB, and as much again for commits in
/// flight.
const QUEUES_MAX: usize = 200_000;
/// Maximum size of the group and topic names of waiting commits, see [`QUEUES_MAX`]. Unit: bytes.
const NAMES_BYTES_MAX: usize = 8 << 20;
/// Commits per command. Applying one holds the state lock for about a millisecond, and its log entry stays
/// far below 1 MiB.
pub(crate) const COMMITS_MAX: usize = 1024;
/// Commands in flight, as many as the proposer has entries in flight.
const COMMANDS_MAX: usize = 4;
/// Timeout for earlier commits to finish: that takes the current round and the next one, each of which the
/// proposer ends after 2.9 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(6);

/// A commit with the names from its request.
#[derive(Clone, Copy, Debug)]
pub struct Commit<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: u32,
    pub offset: u64,
    pub mode: CommitMode,
}

impl<'a> Commit<'a> {
    pub(super) fn queue(&self) -> GroupQueue<'a> {
        (self.group, self.topic, self.queue_id)
    }
}

/// What became of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Committed {
    Applied,
    /// Only this slave knows the offset until it has a master again.
    Held,
    /// Ignored: the offset contradicts a pending move, such as a reset, that the consumer has not followed yet.
    Superseded,
}

impl From<Commit<'_>> for OffsetCommit {
    fn from(commit: Commit<'_>) -> Self {
        Self {
            group: commit.group.to_owned(),
            topic: commit.topic.to_owned(),
            queue_id: commit.queue_id,
            offset: commit.offset,
            mode: commit.mode,
        }
    }
}

/// An offset, and how it changes the existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target {
    offset: u64,
    mode: CommitMode,
}

impl Target {
    /// Returns the single commit that has the same effect as `self` followed by `next`.
    fn then(self, next: Self) -> Self {
        match next.mode {
            CommitMode::Set => next,
            CommitMode::Max => Self {
                offset: self.offset.max(next.offset),
                mode: self.mode,
            },
        }
    }

    /// Whether committing `self` changes nothing once `before` is applied.
    fn is_covered_by(self, before: Self) -> bool {
        match (self.mode, before.mode) {
            (CommitMode::Max, _) => self.offset <= before.offset,
            (CommitMode::Set, CommitMode::Set) => self.offset == before.offset,
            // The applied offset may be higher than that of `before`.
            (CommitMode::Set, CommitMode::Max) => false,
        }
    }
}

/// Commits by group, topic and queue id. Lookups need no owned names.
#[derive(Debug, Default)]
struct Table {
    groups: BTreeMap<String, BTreeMap<String, BTreeMap<u32, Target>>>,
    queues: usize,
    /// Total length of the names. Unit: bytes.
    names: usize,
}

impl Table {
    fn get(&self, commit: &Commit<'_>) -> Option<Target> {
        let topics = self.groups.get(commit.group)?;
        topics.get(commit.topic)?.get(&commit.queue_id).copied()
    }

    fn get_mut(&mut self, commit: &Commit<'_>) -> Option<&mut Target> {
        let topics = self.groups.get_mut(commit.group)?;
        topics.get_mut(commit.topic)?.get_mut(&commit.queue_id)
    }

    /// Adds a commit for a queue that has none yet, if there is room.
    fn insert(&mut self, commit: &Commit<'_>, target: Target) {
        if self.queues >= QUEUES_MAX || self.names >= NAMES_BYTES_MAX {
            return;
        }
        // The state refuses such a name, and a command would repeat it for each queue.
        if commit.group.len().max(commit.topic.len()) > NAME_BYTES_MAX {
            return;
        }
        if !self.groups.contains_key(commit.group) {
            self.names += commit.group.len();
            self.groups.insert(commit.group.to_owned(), BTreeMap::new());
        }
        let Some(topics) = self.groups.get_mut(commit.group) else {
            return;
        };
        if !topics.contains_key(commit.topic) {
            self.names += commit.topic.len();
            topics.insert(commit.topic.to_owned(), BTreeMap::new());
        }
        let Some(queues) = topics.get_mut(commit.topic) else {
            return;
        };
        queues.insert(commit.queue_id, target);
        self.queues += 1;
    }

    /// Splits the commits into parts for one command each.
    fn parts(&self) -> impl Iterator<Item = Vec<OffsetCommit>> {
        let mut commits = self.groups.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, queues)| {
                queues.iter().map(move |(queue_id, target)| OffsetCommit {
                    group: group.clone(),
                    topic: topic.clone(),
                    queue_id: *queue_id,
                    offset: target.offset,
                    mode: target.mode,
                })
            })
        });
        std::iter::from_fn(move || {
            let part: Vec<OffsetCommit> = commits.by_ref().take(COMMITS_MAX).collect();
            (!part.is_empty()).then_some(part)
        })
    }
}

/// Builds the command for these commits, or returns `None` if none is left. It leaves out offsets of a deleted topic, which
/// would make consumers skip messages of the next one: a lite pull consumer commits them until it gets a new message.
fn command_of(state: &State, mut commits: Vec<OffsetCommit>) -> Option<EncodedCommand> {
    commits.retain(|commit| {
        let (topic, queue_id) = (&commit.topic, commit.queue_id);
        let queue = state.topic(topic).and_then(|topic| topic.queue(queue_id));
        queue.is_some() && !state.is_of_former_topic(&commit.group, topic, queue_id, commit.offset)
    });
    (!commits.is_empty()).then(|| Command::CommitOffsets { commits }.encode())
}

#[derive(Debug, Default)]
struct Gathered {
    /// Term in which all of these commits arrived.
    term: u64,
    waiting: Table,
    /// Commits that the current round proposes.
    sent: Arc<Table>,
    /// Whether every earlier proposal has a known outcome. Otherwise some may still be applied, and a commit
    /// must not be dropped because it matches the current state.
    is_certain: bool,
    /// Number of rounds started.
    rounds: u64,
}

impl Gathered {
    /// Switches to `term`. Returns false if that term is over.
    fn enter(&mut self, term: u64) -> bool {
        if term > self.term {
            // A leader serves only once all entries of earlier terms have an outcome.
            *self = Self {
                term,
                is_certain: true,
                rounds: self.rounds,
                ..Self::default()
            };
        }
        term == self.term
    }
}

/// Outcome of the commands of a round.
#[derive(Clone, Copy, Debug)]
enum End {
    /// There were no commands.
    Nothing,
    Applied,
    /// Some commands may still be applied, or never.
    Unknown,
}

/// The last completed round.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    number: u64,
    /// Whether the disk had room for it. If not, the commits keep waiting.
    had_room: bool,
}

/// Owns its lock, which is held for map operations only. It is taken before the state's lock when a commit is
/// compared with the applied offset.
#[derive(Debug, Default)]
pub struct OffsetCommits {
    gathered: Mutex<Gathered>,
    arrived: Notify,
    /// Notified when a caller waits, to end the gathering early.
    urgent: Notify,
    ended: watch::Sender<Round>,
    pub moves: PendingMoves,
    pub(super) held: HeldOffsets,
    pub epochs: Epochs,
    pub stale: StaleOffsets,
    /// Counts the requests to let a group leave a topic. A start that another broker name told before such a request must
    /// not be adopted after it, so an adoption holds the lock until its command is applied.
    pub leaves: tokio::sync::Mutex<u64>,
}

impl OffsetCommits {
    fn gathered(&self) -> MutexGuard<'_, Gathered> {
        check_lock_order();
        self.gathered.lock()
    }

    /// Whether a commit contradicts a pending move.
    pub(super) fn contradicts_move(&self, node: &Node, commit: &Commit<'_>) -> bool {
        let pending = self.moves.get(node, commit.queue());
        pending.is_some_and(|pending| !pending.allows(commit.offset))
    }

    /// Every commit of a client begins here. Returns its outcome, or `None` if it is to be written to the log.
    fn admit(&self, node: &Node, commit: &Commit<'_>) -> Result<Option<Committed>, Error> {
        if self.contradicts_move(node, commit) {
            return Ok(Some(Committed::Superseded));
        }
        if !node.has_lost_master() {
            return Ok(None);
        }
        node.require_floor()?;
        self.held.add(&node.machine.state(), commit)?;
        Ok(Some(Committed::Held))
    }

    /// Writes a commit at once, for a client that waits for the outcome. Unless the commit `is_from_consumer`, it
    /// counts as the decision of a tool, and ends a pending move of the kind `OfflineReset` or `Deletion`.
    pub(super) async fn commit(
        &self,
        node: &Node,
        commit: Commit<'_>,
        is_from_consumer: bool,
    ) -> Result<Committed, Error> {
        if !is_from_consumer
            && let Some(pending) = self.moves.stored(node, commit.queue())
            && pending.kind.yields_to_tools()
            && node.is_serving()
        {
            self.moves.end(node, commit.queue(), pending).await?;
        }
        if let Some(outcome) = self.admit(node, &commit)? {
            return Ok(outcome);
        }
        // Older commits of the queue would undo this one.
        if !self.flush(node).await {
            return Err(Error::disk_full());
        }
        let commits = vec![commit.into()];
        node.propose(Command::CommitOffsets { commits }).await?;
        Ok(Committed::Applied)
    }

    /// Queues a commit, unless it changes nothing. Its client does not wait for the outcome, or the reason of a refusal.
    pub fn add(&self, node: &Node, commit: &Commit<'_>) {
        let (Ok(None), Some(term)) = (self.admit(node, commit), node.serving_term()) else {
            return;
        };
        let (group, topic, queue_id) = commit.queue();
        let applied = || {
            let state = node.machine.state();
            state.consumer_offset(group, topic, queue_id)
        };
        if self.take_in(term, applied, commit) {
            self.arrived.notify_one();
        }
    }

    /// Adds a commit. Returns whether there is something to write.
    fn take_in(
        &self,
        term: u64,
        applied: impl FnOnce() -> Option<u64>,
        commit: &Commit<'_>,
    ) -> bool {
        let target = Target {
            offset: commit.offset,
            mode: commit.mode,
        };
        let mut gathered = self.gathered();
        if !gathered.enter(term) {
            return false;
        }
        if let Some(waiting) = gathered.waiting.get_mut(commit) {
            *waiting = waiting.then(target);
            return true;
        }
        let before = gathered.sent.get(commit).or_else(|| {
            // Checked under the lock: a commit that is no longer in `sent` has been applied.
            let offset = applied().filter(|_| gathered.is_certain)?;
            let mode = CommitMode::Set;
            Some(Target { offset, mode })
        });
        if before.is_some_and(|before| target.is_covered_by(before)) {
            return false;
        }
        gathered.waiting.insert(commit, target);
        true
    }

    /// Drops waiting commits unless they belong to `term`, the one in which this node serves now.
    pub fn keep_only(&self, term: Option<u64>) {
        let mut gathered = self.gathered();
        if term != Some(gathered.term) {
            gathered.waiting = Table::default();
        }
    }

    /// Writes gathered commits for as long as the process runs.
    pub(super) async fn run(self: Arc<Self>, node: Arc<Node>) {
        loop {
            self.arrived.notified().await;
            tokio::select! {
                biased;
                () = self.urgent.notified() => {}
                () = sleep(GATHER) => {}
            }
            self.write(&node).await;
        }
    }

    /// Runs one round: proposes the waiting commits and waits for the outcome.
    async fn write(&self, node: &Node) {
        let had_room = node.accepts_metadata();
        let term = node.serving_term();
        self.keep_only(term);
        let (number, sent) = self.begin_round(had_room);
        let mut end = End::Nothing;
        if let Some(term) = term {
            // Each command is checked right before it is proposed, so that it is ordered with respect to
            // deletions of topics, and to moves that are not in the log.
            let commands = sent.parts().filter_map(|mut commits| {
                commits.retain(|commit| {
                    let queue = (&*commit.group, &*commit.topic, commit.queue_id);
                    let pending = self.moves.stored(node, queue);
                    pending.is_none_or(|pending| pending.allows(commit.offset))
                });
                command_of(&node.machine.state(), commits)
            });
            let outcomes = commands.map(|command| node.proposer.propose_in_term(command, term));
            let mut outcomes = stream::iter(outcomes).buffered(COMMANDS_MAX);
            // A command fails if there is no quorum or the term is over. Clients then repeat the others too.
            while let Some(outcome) = outcomes.next().await {
                end = End::Applied;
                match outcome {
                    Ok(Reply::Rejected {
                        reason: Reject::LimitReached,
                    }) => node.metrics.limit_reached("metadata"),
                    Ok(_) => {}
                    Err(error) => {
                        tracing::debug!(%error, "failed to commit consumer offsets; clients commit them again");
                        end = End::Unknown;
                        break;
                    }
                }
            }
        }
        self.end_round(number, had_room, end);
    }

    /// Moves the waiting commits to those in flight.
    fn begin_round(&self, had_room: bool) -> (u64, Arc<Table>) {
        let mut gathered = self.gathered();
        gathered.rounds += 1;
        if had_room {
            gathered.sent = Arc::new(std::mem::take(&mut gathered.waiting));
        }
        (gathered.rounds, Arc::clone(&gathered.sent))
    }

    fn end_round(&self, number: u64, had_room: bool, end: End) {
        let mut gathered = self.gathered();
        match end {
            End::Nothing => {}
            // Commands of one term are applied in the order in which they were proposed.
            End::Applied => gathered.is_certain = true,
            End::Unknown => gathered.is_certain = false,
        }
        gathered.sent = Arc::default();
        drop(gathered);
        self.ended.send_replace(Round { number, had_room });
    }

    /// Returns the round after which all earlier commits have an outcome, or `None` if they already do.
    fn settled_after(&self) -> Option<u64> {
        let gathered = self.gathered();
        let is_under_way = self.ended.borrow().number < gathered.rounds;
        if gathered.waiting.queues > 0 {
            Some(gathered.rounds + 1)
        } else {
            is_under_way.then_some(gathered.rounds)
        }
    }

    /// Writes the waiting commits now, after those in flight. Returns false if the disk is too full for them;
    /// they then wait until the next commit of any client.
    pub async fn flush(&self, node: &Node) -> bool {
        if !node.accepts_metadata() {
            return false;
        }
        let Some(round) = self.settled_after() else {
            return true;
        };
        let mut ended = self.ended.subscribe();
        self.urgent.notify_one();
        self.arrived.notify_one();
        let wait = ended.wait_for(|ended| ended.number >= round);
        match timeout(SETTLE_TIMEOUT, wait).await {
            Ok(Ok(ended)) => ended.had_room,
            // The outcome is unknown, as for any commit after a timeout.
            Ok(Err(_)) | Err(_) => true,
        }
    }
}

#[cfg(test)]
#[path = "commits_test.rs"]
mod tests;
