//! Turns openraft's metrics into this node's role and status.

use raftmq_state::level::LEVEL_FLOOR;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    Instant as _, Raft, RaftMetrics, ServerState, alias::WatchReceiverOf,
    async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
};
use raftmq_state::level::LEVEL_MAX;
use raftmq_telemetry::health::node_name;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    ChangeError, catch_up::CatchUp, group::is_joint, machine::RaftMachine, newest_vote::NewestVote,
    peer::Local, pulse::Pulse, types::TypeConfig,
};
use crate::status::{Member, NodeAddresses, PeerProgress, RaftRole, RaftStatus};
use crate::{
    host::end_process,
    machine::Machine,
    metrics::{ElectionReason, Metrics},
};

/// How often progress is published. Role changes do not wait for it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Silence after which a leader no longer counts as active. A multiple of every sensible heartbeat
/// interval; short compared to [`LEADERLESS_MAX`], which decides.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a group may have no active leader before its nodes are not ready.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// Why a node is not ready while it lacks the feature level and the topics that every group begins with.
const NOTHING_APPLIED: &str = "nothing applied yet";

/// The role of this node towards clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Current term.
    pub term: u64,
    /// Whether this node leads and has applied an entry of its own term: only then does its state
    /// contain everything acknowledged before.
    pub leading: bool,
    /// Whether it is `leading`, and its group has reached `LEVEL_FLOOR`. Services rely on all features up to that level.
    pub serving: bool,
    /// Node id and Raft address of the leader, if that is another node.
    pub leader: Option<(u64, String)>,
}

impl Role {
    /// Returns the term in which this node serves; `None` while it does not.
    pub fn serving_term(&self) -> Option<u64> {
        self.serving.then_some(self.term)
    }
}

pub(super) struct Watched {
    pub role: watch::Receiver<Role>,
    pub status: watch::Receiver<Arc<RaftStatus>>,
}

/// What a node reports about itself, besides what Raft knows.
pub(super) struct Own {
    local: Local,
    addresses: NodeAddresses,
    machine: Arc<Machine>,
    newest_vote: NewestVote,
}

impl Own {
    pub(super) fn new(
        local: &Local,
        addresses: NodeAddresses,
        machine: Arc<Machine>,
        newest_vote: NewestVote,
    ) -> Self {
        Self {
            local: local.clone(),
            addresses,
            machine,
            newest_vote,
        }
    }

    /// Passes on the membership and the formation id of the log.
    fn note_group(&self, metrics: &RaftMetrics<TypeConfig>) {
        let members = &self.local.members;
        members.set(&metrics.membership_config);
        members.set_formation(self.machine.formation().as_deref());
    }
}

/// Starts the task that follows Raft's metrics.
pub(super) fn start(
    runtime: &Handle,
    raft: Raft<TypeConfig, RaftMachine>,
    own: Own,
    heard: Pulse,
    stopping: Arc<AtomicBool>,
    counters: Arc<Metrics>,
) -> Watched {
    let first = raft.metrics().borrow_watched().clone();
    let (role, role_watch) = watch::channel(role_of(&first, own.machine.level()));
    let (status, status_watch) = watch::channel(Arc::new(status_of(
        &first,
        &own,
        Some(NOTHING_APPLIED.into()),
    )));
    let seen = Seen {
        counters,
        term: first.current_term,
        leader: None,
    };
    let follower = Follower {
        raft,
        own,
        role,
        status,
        heard,
        stopping,
        seen,
    };
    runtime.spawn(follower.run());
    Watched {
        role: role_watch,
        status: status_watch,
    }
}

/// The task that follows Raft's metrics.
struct Follower {
    raft: Raft<TypeConfig, RaftMachine>,
    own: Own,
    role: watch::Sender<Role>,
    status: watch::Sender<Arc<RaftStatus>>,
    heard: Pulse,
    stopping: Arc<AtomicBool>,
    seen: Seen,
}

impl Follower {
    async fn run(mut self) {
        let mut server = ServerChanges::new(&self.raft);
        let mut all = self.raft.metrics();
        let mut ticks = interval(PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leader_seen = Instant::now();
        let mut refused_by = self.own.local.members.refused_by();
        let mut progress = CatchUp::default();
        loop {
            let told = all.borrow_and_update().clone();
            let metrics = self.own.newest_vote.foresee(told);
            self.seen.count(&metrics);
            // Asked first, so that a node that is ready tells its peers the formation id.
            let is_new = self.own.machine.is_new();
            let level = self.own.machine.level();
            self.own.note_group(&metrics);
            let refused = refused_by.borrow_and_update().clone();
            if is_led(&metrics, self.heard.age()) {
                leader_seen = Instant::now();
            }
            let lacks = progress.look(
                Instant::now(),
                metrics.current_leader.is_some(),
                metrics.last_applied.map(|id| id.index()),
                metrics.cluster_committed.map(|id| id.index()),
            );
            let reason = refused
                .or_else(|| not_ready_reason(&metrics, leader_seen.elapsed(), &self.own.local))
                .or(lacks)
                .or_else(|| is_new.then(|| NOTHING_APPLIED.into()));
            let reason = match is_new || level >= LEVEL_FLOOR {
                true => reason,
                false => Some(below_floor(level, reason)),
            };
            publish(&metrics, &self.own, reason, &self.role, &self.status);
            // A new leader is ready as soon as the state machine has applied an entry of its term,
            // which only the full metrics show; at other times they change with every entry.
            let leads = metrics.current_leader == Some(metrics.id);
            let becoming_leader = leads && !self.role.borrow().serving;
            drop(metrics);
            let ended = tokio::select! {
                biased;
                is_running = server.next() => !is_running,
                changed = all.changed(), if becoming_leader => changed.is_err(),
                _ = refused_by.changed() => false,
                _ = ticks.tick() => false,
            };
            if ended || all.borrow_watched().running_state.is_err() {
                stopped(&all.borrow_watched().running_state, &self.stopping);
                return;
            }
        }
    }
}

/// Changes of this node's vote, role, leader and membership.
struct ServerChanges {
    metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    seen: Option<RaftServerMetrics<TypeConfig>>,
}

impl ServerChanges {
    fn new(raft: &Raft<TypeConfig, RaftMachine>) -> Self {
        Self {
            metrics: raft.server_metrics(),
            seen: None,
        }
    }

    /// Waits for the next change; returns false when Raft has stopped. This method is cancel safe.
    async fn next(&mut self) -> bool {
        while self.metrics.changed().await.is_ok() {
            let mut now = self.metrics.borrow_and_update().clone();
            // At a follower, every append changes this time.
            now.last_leader_contact = None;
            if self.seen.as_ref() != Some(&now) {
                self.seen = Some(now);
                return true;
            }
        }
        false
    }
}

/// The values that were counted last.
struct Seen {
    counters: Arc<Metrics>,
    term: u64,
    leader: Option<u64>,
}

impl Seen {
    /// Counts elections that this node has started, and changes of the leader.
    fn count(&mut self, metrics: &RaftMetrics<TypeConfig>) {
        if metrics.current_term > self.term {
            // An election begins with a vote for itself in a new term.
            if metrics.vote.leader_id.voted_for == metrics.id {
                self.counters.raft.election_begun();
            } else {
                // Another node was faster: a reason that was recorded here has led to nothing.
                self.counters.raft.next_election(ElectionReason::Timeout);
            }
        }
        self.term = metrics.current_term;
        if metrics.current_leader.is_some() && metrics.current_leader != self.leader {
            self.counters.raft.leader_changes_total.inc();
            self.leader = metrics.current_leader;
        }
    }
}

/// Called when Raft's tasks have ended. Unless they were stopped on purpose, something broke: this process must not
/// touch the log again, so it ends at once, and recovery decides at the next start.
fn stopped(state: &Result<(), openraft::errors::Fatal<TypeConfig>>, stopping: &AtomicBool) {
    if stopping.load(Ordering::SeqCst) {
        tracing::info!("raft stopped");
    } else {
        tracing::error!(
            error = state.as_ref().err().map(tracing::field::display),
            "raft failed; the process ends"
        );
        end_process("raft failed");
    }
}

fn publish(
    metrics: &RaftMetrics<TypeConfig>,
    own: &Own,
    not_ready_reason: Option<String>,
    role: &watch::Sender<Role>,
    status: &watch::Sender<Arc<RaftStatus>>,
) {
    role.send_if_modified(|current| {
        let next = role_of(metrics, own.machine.level());
        let changed = *current != next;
        if changed {
            tracing::info!(
                term = next.term,
                serving = next.serving,
                leader = next.leader.as_ref().map(|leader| node_name(leader.0)),
                "role"
            );
            *current = next;
        }
        changed
    });
    let next = Arc::new(status_of(metrics, own, not_ready_reason));
    status.send_if_modified(|current| {
        let changed = *current != next;
        *current = next;
        changed
    });
}

fn role_of(metrics: &RaftMetrics<TypeConfig>, level: u8) -> Role {
    let leads = metrics.state == ServerState::Leader;
    let applied_term = metrics
        .last_applied
        .map(|id| id.committed_leader_id().term)
        .unwrap_or_default();
    let leader = metrics
        .current_leader
        .filter(|id| *id != metrics.id)
        .and_then(|id| {
            let node = metrics.membership_config.get_node(&id)?;
            Some((id, node.address.clone()))
        });
    let leading = leads && applied_term == metrics.current_term;
    Role {
        term: metrics.current_term,
        leading,
        serving: leading && level >= LEVEL_FLOOR,
        leader,
    }
}

/// Returns whether there is an active leader: this node with a quorum behind it, or one whose
/// heartbeats arrive. Raft itself remembers the leader of the term even when it has gone silent.
fn is_led(metrics: &RaftMetrics<TypeConfig>, leader_silent: Duration) -> bool {
    let Some(leader) = metrics.current_leader else {
        return false;
    };
    if leader != metrics.id {
        return leader_silent < SILENCE_MAX;
    }
    has_quorum(metrics)
}

/// Returns whether this node leads and has heard from a quorum of its voters lately. Only a leader can tell.
fn has_quorum(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let alone = metrics.membership_config.voter_ids().count() < 2;
    let acked = metrics.last_quorum_acked.as_ref();
    let answered = alone || acked.is_some_and(|acked| acked.elapsed() < SILENCE_MAX);
    metrics.state == ServerState::Leader && answered
}

/// Checks that a majority of `voters` has answered this leader lately. On other nodes Raft refuses
/// the change by itself.
///
/// # Errors
/// Names the silent voters.
pub(super) fn check_answering(
    metrics: &RaftMetrics<TypeConfig>,
    voters: &BTreeSet<u64>,
) -> Result<(), ChangeError> {
    if metrics.heartbeat.is_none() {
        return Ok(());
    }
    let is_silent = |id: &u64| *id != metrics.id && !answers(metrics, *id);
    let silent: Vec<u64> = voters.iter().copied().filter(is_silent).collect();
    if voters.len() - silent.len() > voters.len() / 2 {
        return Ok(());
    }
    Err(ChangeError::Precondition(format!(
        "no majority of the new voters responds, so the group could not commit anything: no answer from {}. \
         Start them first, or replace them",
        raftmq_telemetry::health::node_names(&silent)
    )))
}

/// Returns whether a peer has answered this leader lately.
fn answers(metrics: &RaftMetrics<TypeConfig>, peer: u64) -> bool {
    let acked = metrics
        .heartbeat
        .as_ref()
        .and_then(|acked| acked.get(&peer));
    acked
        .and_then(Option::as_ref)
        .is_some_and(|acked| acked.elapsed() < SILENCE_MAX)
}

/// Returns why a node with old data is not ready, after any other `reason`.
fn below_floor(level: u8, reason: Option<String>) -> String {
    let other = reason.map(|reason| reason + "; ").unwrap_or_default();
    format!(
        "{other}its data has feature level {level}, and this release serves from {LEVEL_FLOOR} on; the leader raises the level, \
         unless raftFeatureLevelMax holds it there: then run `raftmq cluster config BROKER-NAME --set raftFeatureLevelMax={LEVEL_FLOOR}`"
    )
}

fn not_ready_reason(
    metrics: &RaftMetrics<TypeConfig>,
    leaderless: Duration,
    local: &Local,
) -> Option<String> {
    if let Some(reason) = (local.members.fence.reason()).or_else(|| local.members.rejoining()) {
        return Some(reason);
    }
    if metrics.membership_config.log_id().is_none() {
        let sought = local.members.search();
        return Some(sought.unwrap_or_else(|| "waits to be formed into its group".into()));
    }
    if local.members.lost_end() {
        return Some("the leader of its group has lost entries that are committed here".into());
    }
    if leaderless >= LEADERLESS_MAX {
        let seconds = leaderless.as_secs();
        let why = (local.members.stranger()).or_else(|| local.reach.reasons());
        let why = why.map_or_else(String::new, |why| format!("; {why}"));
        return Some(format!("no leader with a quorum for {seconds} s{why}"));
    }
    let id = metrics.id;
    if metrics.membership_config.get_node(&id).is_none() {
        return Some(format!(
            "{id} is not a member of the group yet",
            id = node_name(id)
        ));
    }
    if metrics.last_applied.is_none() {
        return Some(NOTHING_APPLIED.into());
    }
    None
}

fn status_of(
    metrics: &RaftMetrics<TypeConfig>,
    own: &Own,
    not_ready_reason: Option<String>,
) -> RaftStatus {
    let local = &own.local;
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let members = |voting: bool| {
        metrics
            .membership_config
            .nodes()
            .filter(|(id, _)| voters.contains(id) == voting)
            .map(|(id, node)| Member {
                id: *id,
                address: node.address.clone(),
                incarnation: node.incarnation.clone(),
            })
            .collect()
    };
    let last = metrics.last_log_index;
    let peers = metrics
        .replication
        .iter()
        .flatten()
        .filter(|(id, _)| **id != metrics.id);
    let peers = peers
        .map(|(id, matched)| {
            let matched_index = matched.map(|id| id.index());
            let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
            PeerProgress {
                id: *id,
                matched_index,
                lag_entries: next(last).saturating_sub(next(matched_index)),
                answers: answers(metrics, *id),
            }
        })
        .collect();
    let role = match metrics.state {
        ServerState::Leader if role_of(metrics, own.machine.level()).serving => RaftRole::Leader,
        ServerState::Leader | ServerState::Candidate => RaftRole::Candidate,
        ServerState::Learner if !voters.contains(&metrics.id) => RaftRole::Learner,
        ServerState::Learner | ServerState::Follower | ServerState::Shutdown => RaftRole::Follower,
    };
    RaftStatus {
        cluster: local.cluster.clone(),
        group: local.group.clone(),
        node_id: metrics.id,
        role,
        term: metrics.current_term,
        leader_id: metrics.current_leader,
        voters: members(true),
        learners: members(false),
        joint: is_joint(&metrics.membership_config),
        last_index: last,
        committed_index: metrics.cluster_committed.map(|id| id.index()),
        applied_index: metrics.last_applied.map(|id| id.index()),
        purged_index: metrics.purged.map(|id| id.index()),
        peers,
        ready: not_ready_reason.is_none(),
        not_ready_reason,
        addresses: own.addresses.clone(),
        incarnation: local.incarnation.clone(),
        initialized: metrics.membership_config.log_id().is_some(),
        has_quorum: has_quorum(metrics),
        feature_level: own.machine.level(),
        feature_level_max: LEVEL_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LogId, PeerNode, StoredMembership};

    #[test]
    fn a_leader_serves_once_it_has_applied_an_entry_of_its_own_term() {
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.current_term = 5;
        metrics.state = ServerState::Leader;
        metrics.last_applied = Some(LogId::new_term_index(4, 90));
        // What its predecessor acknowledged may not be applied yet.
        assert!(!role_of(&metrics, LEVEL_FLOOR).serving);
        metrics.last_applied = Some(LogId::new_term_index(5, 91));
        assert!(role_of(&metrics, LEVEL_FLOOR).serving);
        let below = role_of(&metrics, LEVEL_FLOOR - 1);
        assert!(below.leading && !below.serving);
        metrics.state = ServerState::Follower;
        assert!(!role_of(&metrics, LEVEL_FLOOR).serving);
    }

    #[test]
    fn voters_of_whom_no_majority_answers_are_refused() {
        let mut metrics = RaftMetrics::new_initial(1);
        let now = crate::raft::runtime::TokioInstant::now;
        let check = |metrics: &RaftMetrics<TypeConfig>, voters: &[u64]| {
            let voters = voters.iter().copied().collect();
            check_answering(metrics, &voters).map_err(|error| error.to_string())
        };
        // A node that does not lead cannot tell, and Raft refuses its request.
        assert_eq!(check(&metrics, &[1, 3]), Ok(()));
        let heard = [
            (2, Some(now().into())),
            (3, Some((now() - SILENCE_MAX).into())),
        ];
        metrics.heartbeat = Some(heard.into());
        assert_eq!(check(&metrics, &[1, 2]), Ok(()));
        assert_eq!(check(&metrics, &[1, 2, 3]), Ok(()));
        assert_eq!(check(&metrics, &[1]), Ok(()));
        let refused = check(&metrics, &[1, 3]).unwrap_err();
        assert!(refused.contains("no answer from n2."), "{refused}");
        assert!(check(&metrics, &[1, 2, 3, 4]).is_err(), "nobody knows 4");
    }

    #[test]
    fn a_leader_has_a_quorum_while_one_answers() {
        let mut metrics = RaftMetrics::new_initial(1);
        let now = crate::raft::runtime::TokioInstant::now;
        let voters = |ids: &[u64]| {
            let ids: BTreeSet<u64> = ids.iter().copied().collect();
            let nodes = ids.iter().map(|id| (*id, PeerNode::default()));
            let nodes: std::collections::BTreeMap<u64, PeerNode> = nodes.collect();
            let membership = openraft::Membership::new(vec![ids], nodes).unwrap();
            Arc::new(StoredMembership::new(None, membership))
        };
        metrics.membership_config = voters(&[1, 2, 3]);
        metrics.state = ServerState::Leader;
        assert!(!has_quorum(&metrics), "nobody has answered yet");
        metrics.last_quorum_acked = Some(now().into());
        assert!(has_quorum(&metrics));
        // A follower cannot tell: the leader it hears may be cut off from the others.
        metrics.state = ServerState::Follower;
        assert!(!has_quorum(&metrics));
        metrics.state = ServerState::Leader;
        metrics.last_quorum_acked = Some((now() - SILENCE_MAX).into());
        assert!(!has_quorum(&metrics));
        metrics.membership_config = voters(&[1]);
        assert!(has_quorum(&metrics), "a voter alone is its own quorum");
    }
}
