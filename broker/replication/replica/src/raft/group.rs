//! Membership changes: adding and removing learners, changing the voters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::{
    ChangeMembers, EntryPayload, Raft, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
    metrics::RaftServerMetrics,
    raft::Precondition,
};
use raftmq_telemetry::health::node_name;
use tokio::{
    runtime::Handle,
    sync::{Mutex, watch},
    time::{sleep, timeout},
};

use super::{
    ChangeError, Role,
    machine::RaftMachine,
    peer::Local,
    types::{Membership, PeerNode, StoredMembership, TypeConfig},
    watch_role::check_answering,
};

/// Longest wait for another membership change to end. With a healthy quorum, one takes
/// milliseconds.
const TURN_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before retrying to finish a change that another leader began: this leader has lost its
/// quorum or its role for the moment.
const FINISH_PAUSE: Duration = Duration::from_millis(500);

/// Changes the members of the group while this node leads, one change at a time.
#[derive(Debug)]
pub struct MemberChanges {
    raft: Raft<TypeConfig, RaftMachine>,
    local: Local,
    runtime: Handle,
    role: watch::Receiver<Role>,
    /// Held during a change.
    changing: Arc<Mutex<()>>,
}

impl MemberChanges {
    /// Starts a task that, while this node leads, finishes changes of the voters begun by a former leader: as long as
    /// the old and the new voters must both agree, the group tolerates fewer failures.
    pub(super) fn start(
        runtime: &Handle,
        raft: &Raft<TypeConfig, RaftMachine>,
        local: &Local,
        role: &watch::Receiver<Role>,
    ) -> Self {
        let changing = Arc::<Mutex<()>>::default();
        runtime.spawn(finish(raft.clone(), role.clone(), Arc::clone(&changing)));
        Self {
            raft: raft.clone(),
            local: local.clone(),
            runtime: runtime.clone(),
            role: role.clone(),
            changing,
        }
    }

    /// Adds a learner, which receives the log without a vote. Its data folder must have
    /// `incarnation`, unless that is empty.
    ///
    /// # Errors
    /// When this node does not lead, Raft refuses, or the id is that of another member or address.
    pub async fn add_learner(
        &self,
        id: u64,
        address: String,
        incarnation: String,
    ) -> Result<(), ChangeError> {
        let node = PeerNode {
            address,
            incarnation,
        };
        let nodes = BTreeMap::from([(id, node.clone())]);
        let check = move |membership: &StoredMembership| check_same(membership, id, &node);
        self.change(check, ChangeMembers::AddNodes(nodes), false)
            .await
    }

    /// Makes exactly `voters`, which must be members already, the voters. Refused when the current voters
    /// are not `expected`, if that is given: the caller has seen another group. Also refused, unless
    /// `force` is set, when no majority of the new voters has answered lately: neither the change nor
    /// anything after it would ever be committed.
    ///
    /// # Errors
    /// When this node does not lead, Raft refuses, or the group is not as expected.
    pub async fn change_membership(
        &self,
        voters: BTreeSet<u64>,
        expected: Option<BTreeSet<u64>>,
        force: bool,
    ) -> Result<(), ChangeError> {
        if voters.is_empty() {
            return Err(ChangeError::Invalid(
                "a group needs at least one voter".into(),
            ));
        }
        if !force {
            let metrics = self.raft.metrics();
            check_answering(&metrics.borrow_watched(), &voters)?;
        }
        let check = move |membership: &StoredMembership| match &expected {
            Some(expected) => check_voters(membership, expected),
            None => Ok(()),
        };
        self.change(check, ChangeMembers::ReplaceAllVoters(voters), false)
            .await
    }

    /// Makes exactly `voters`, which must be members already, the voters. The others stay members as
    /// learners.
    ///
    /// # Errors
    /// When this node does not lead, or Raft refuses.
    pub async fn let_only_vote(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.change(|_| Ok(()), change, true).await
    }

    /// Changes the address of this node, which must be the only voter, in the membership.
    ///
    /// # Errors
    /// When this node does not lead, others vote, or Raft refuses.
    pub async fn move_to(&self, address: String) -> Result<(), ChangeError> {
        let id = self.local.id;
        let node = PeerNode {
            address,
            incarnation: self.local.members.named(id),
        };
        // Other voters would look for it at the old address until they have applied this.
        let alone = BTreeSet::from([id]);
        let check = move |membership: &StoredMembership| check_voters(membership, &alone);
        let nodes = BTreeMap::from([(id, node)]);
        self.change(check, ChangeMembers::SetNodes(nodes), false)
            .await
    }

    /// Removes a learner from the group. Does nothing when it is not a member.
    ///
    /// # Errors
    /// When this node does not lead, Raft refuses, or the node votes.
    pub async fn remove_learner(&self, id: u64) -> Result<(), ChangeError> {
        if effective(&self.raft).await?.get_node(&id).is_none() && self.role.borrow().serving {
            return Ok(());
        }
        let check = move |membership: &StoredMembership| {
            if membership.voter_ids().any(|voter| voter == id) {
                let text = format!(
                    "{id} is a voter; make the other members the voters first",
                    id = node_name(id)
                );
                return Err(ChangeError::Precondition(text));
            }
            Ok(())
        };
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        self.change(check, change, false).await
    }

    /// Makes a membership change, one at a time, provided that the membership is still the one that
    /// `check` has seen. A change may take two log entries, so it is completed even if the caller goes
    /// away. `retain`: voters that it leaves out stay members as learners.
    async fn change(
        &self,
        check: impl FnOnce(&StoredMembership) -> Result<(), ChangeError> + Send + 'static,
        change: ChangeMembers<u64, PeerNode>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        let busy = |_| ChangeError::Busy("another membership change");
        let turn = timeout(TURN_TIMEOUT, Arc::clone(&self.changing).lock_owned());
        let turn = turn.await.map_err(busy)?;
        let raft = self.raft.clone();
        let done = self.runtime.spawn(async move {
            let _turn = turn;
            let membership = effective(&raft).await?;
            check(&membership)?;
            let same = |last_membership_log_id| {
                [Precondition::LastMembershipLogId {
                    last_membership_log_id,
                }]
            };
            let mut seen = *membership.log_id();
            if let Some(joint) = joint_before(&change, &membership) {
                let appended = raft.append_membership(joint, EntryPayload::Blank, same(seen));
                seen = Some(appended.await.map_err(change_error)?.log_id);
            }
            let changed = raft.change_membership_if(change, retain, same(seen)).await;
            changed.map(|_| ()).map_err(change_error)
        });
        done.await
            .unwrap_or_else(|error| Err(ChangeError::Raft(error.to_string())))
    }
}

/// Returns the joint membership with which a change of the voters begins; `None` if it needs none or is not valid.
///
/// openraft would remove a single voter in one entry, and stop its heartbeats at once. While that entry waits for a slow
/// follower, the removed voter could win an election by the old membership, and undo the change.
fn joint_before(
    change: &ChangeMembers<u64, PeerNode>,
    present: &StoredMembership,
) -> Option<Membership> {
    let (ChangeMembers::ReplaceAllVoters(new), [old]) =
        (change, &present.membership().get_joint_config()[..])
    else {
        return None;
    };
    let nodes = present.nodes().map(|(id, node)| (*id, node.clone()));
    let joint = Membership::new(vec![old.clone(), new.clone()], BTreeMap::from_iter(nodes));
    joint.ok().filter(|_| old != new)
}

/// Returns the membership in force: the newest in the log, committed or not.
pub(super) async fn effective(
    raft: &Raft<TypeConfig, RaftMachine>,
) -> Result<Arc<StoredMembership>, ChangeError> {
    raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()))
        .await
        .map_err(|error| ChangeError::Raft(error.to_string()))
}

/// See [`MemberChanges::start`].
async fn finish(
    raft: Raft<TypeConfig, RaftMachine>,
    mut role: watch::Receiver<Role>,
    changing: Arc<Mutex<()>>,
) {
    let mut metrics = raft.server_metrics();
    // Raft changes no membership before an entry of this leader's term is committed.
    while role.wait_for(|role| role.serving).await.is_ok() {
        if unfinished(&metrics.borrow_and_update()).is_none() {
            if metrics.changed().await.is_err() {
                // Raft has stopped.
                return;
            }
            continue;
        }
        // A change in progress on this node finishes itself.
        let turn = changing.lock().await;
        let voters = unfinished(&metrics.borrow_and_update());
        if let Some(voters) = voters {
            tracing::info!(
                voters = raftmq_telemetry::health::node_names(&voters),
                "finishing a change of the voters"
            );
            // Adds no voter, and so only completes the change to the new ones, whatever they are by now.
            let nobody = ChangeMembers::AddVoterIds(BTreeSet::new());
            match raft.change_membership(nobody, false).await {
                Ok(_) => {}
                Err(RaftError::Fatal(_)) => return,
                Err(error) => {
                    tracing::warn!(%error, "failed to finish a change of the voters");
                    sleep(FINISH_PAUSE).await;
                }
            }
        }
        drop(turn);
    }
}

/// Returns the new voters of a change whose first entry is committed, if this node leads.
fn unfinished(metrics: &RaftServerMetrics<TypeConfig>) -> Option<BTreeSet<u64>> {
    let stored = &metrics.membership_config;
    let committed = stored.log_id() == metrics.committed_membership_config.log_id();
    let leads = metrics.state == ServerState::Leader;
    (leads && committed && is_joint(stored))
        .then(|| stored.membership().get_joint_config().last().cloned())
        .flatten()
}

/// Returns whether a change of the voters is half done (joint consensus).
pub(super) fn is_joint(membership: &StoredMembership) -> bool {
    membership.membership().get_joint_config().len() > 1
}

/// Refuses another incarnation or address for a known member. Raft would silently keep the old one.
fn check_same(membership: &StoredMembership, id: u64, node: &PeerNode) -> Result<(), ChangeError> {
    let Some(known) = membership.get_node(&id) else {
        return Ok(());
    };
    let PeerNode {
        address,
        incarnation,
    } = node;
    if !incarnation.is_empty() && known.incarnation != *incarnation {
        let held = if known.incarnation.is_empty() {
            "no incarnation"
        } else {
            known.incarnation.as_str()
        };
        return Err(ChangeError::Precondition(format!(
            "{id} is a member with {held}, not with {incarnation}; a node that lost its disk needs a \
             new id",
            id = node_name(id)
        )));
    }
    if known.address != *address {
        return Err(ChangeError::Precondition(format!(
            "{id} is a member at {}, not at {address}; to move it, remove it from the group first",
            known.address,
            id = node_name(id)
        )));
    }
    Ok(())
}

/// Refuses a change when the voters are not those that the caller expects.
fn check_voters(
    membership: &StoredMembership,
    expected: &BTreeSet<u64>,
) -> Result<(), ChangeError> {
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    if voters == *expected && !is_joint(membership) {
        return Ok(());
    }
    Err(ChangeError::Precondition(format!(
        "the voters are {}, not {}; check the status and try again",
        raftmq_telemetry::health::node_names(&voters),
        raftmq_telemetry::health::node_names(expected)
    )))
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn change_error(error: WriteError) -> ChangeError {
    match error {
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(_)
 | ClientWriteError::LogEntryDiscarded(_)
 // Elected, but not serving yet.
 | ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)),
        ) => ChangeError::NotLeader,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
            ChangeError::Busy("another membership change")
        }
        error => ChangeError::Raft(error.to_string()),
    }
}

#[cfg(test)]
#[path = "group_test.rs"]
mod tests;
