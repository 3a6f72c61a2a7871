//! Forms a group, once: writes the first entry of its log, which names its first members.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    io,
    sync::Arc,
};

use openraft::{
    Raft,
    errors::{InitializeError, RaftError},
};
use raftmq_store::{CommitLog, RangeSource};
use raftmq_telemetry::health::node_name;
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedMutexGuard},
};

use super::{
    ChangeError, existing_group,
    group::effective,
    machine::RaftMachine,
    peer::Local,
    repair_peers::{RepairSource, StartServer},
    types::{Membership, PeerNode, StoredMembership, TypeConfig, decode_membership},
};
use crate::{
    checkpoint::Checkpoints,
    config::{GroupFormation, RaftConfig},
    host::blocking,
    net::{Listener, Net},
    status::Member,
};

/// Why peers are refused while this node looks for its group.
const LOOKS_FOR_GROUP: &str = "it has just started and is looking for its group";

/// Outcome of writing the first entry of a group.
enum Formed {
    /// It is written.
    Now,
    /// The log is not empty any more, or this node has voted.
    NotAllowed,
}

/// Writes the first entry of this node's log, unless it belongs to a group already.
#[derive(Debug)]
pub struct Founder {
    raft: Raft<TypeConfig, RaftMachine>,
    local: Local,
    log: Arc<CommitLog>,
    runtime: Handle,
    /// Held while the group is formed: concurrent calls must not both find no group.
    forming: Arc<Mutex<()>>,
}

impl Founder {
    pub(super) fn new(
        runtime: &Handle,
        raft: &Raft<TypeConfig, RaftMachine>,
        local: &Local,
        log: &Arc<CommitLog>,
    ) -> Self {
        Self {
            raft: raft.clone(),
            local: local.clone(),
            log: Arc::clone(log),
            runtime: runtime.clone(),
            forming: Arc::default(),
        }
    }

    /// On the very first start with `raftFormGroup=peers`, every node writes the same first entry, which names the
    /// configured members. That is safe unless one of them has a log already. The listener is used while the others
    /// are asked, and then returned; `checkpoints` are for peers that ask this node.
    ///
    /// # Errors
    /// When Raft has stopped or the configuration does not name this node.
    pub(super) async fn form_group_of_peers(
        &self,
        config: &RaftConfig,
        net: &Arc<dyn Net>,
        listener: Box<dyn Listener>,
        checkpoints: &Arc<Checkpoints>,
    ) -> Result<Box<dyn Listener>, io::Error> {
        let has_group = self.log.last_id().is_some() || self.log.is_guarded();
        // A guarded node has a group, even if its log no longer shows it.
        if config.formation != GroupFormation::Peers || has_group {
            return Ok(listener);
        }
        let source = RepairSource {
            ranges: RangeSource::of(&self.log),
            checkpoints: Arc::clone(checkpoints),
        };
        let server = StartServer::start(listener, &self.local, source, LOOKS_FOR_GROUP);
        let others = config.peers.iter().filter(|peer| peer.id != self.local.id);
        let others = others.map(|peer| (peer.id, peer.address.clone()));
        let found = existing_group::find(net, &self.local, others).await;
        let listener = server.stop().await?;
        if let Some(id) = found {
            tracing::warn!(
                node = id,
                "the log is empty, but another node has one; waiting for a leader to send it"
            );
            let waits = "waits to be formed into its group, whose log another node has";
            self.local.members.note_rejoining(Some(waits));
            return Ok(listener);
        }
        if let Some(reason) = (self.local.why_no_newcomers()).filter(|_| config.peers.len() > 1) {
            return Err(io::Error::other(reason));
        }
        let members = config.peers.iter().map(|peer| {
            let node = PeerNode {
                address: peer.address.clone(),
                incarnation: String::new(),
            };
            (peer.id, node)
        });
        // Not allowed: this node has voted while its log was empty.
        let formed = self.initialize(members.collect(), None).await;
        formed.map_err(io::Error::other)?;
        Ok(listener)
    }

    /// Forms the group of `members`, which include this node, unless this node belongs to a group
    /// already; returns true in that case. `incarnation` identifies the node that the caller means.
    ///
    /// The first entry has term 0 and index 0 and contains the members, whichever node writes it.
    /// So several of the members may be called with the same list: they write the same entry and
    /// elect one leader. Different lists for nodes of one group would create different logs with
    /// the same ids: the caller must not do that.
    ///
    /// # Errors
    /// When another node is meant, or this one belongs to a group that does not name it.
    pub async fn form_group(
        &self,
        incarnation: &str,
        members: &[Member],
    ) -> Result<bool, ChangeError> {
        if incarnation != self.local.incarnation {
            return Err(ChangeError::Precondition(format!(
                "this node's incarnation is {}, not {incarnation}",
                self.local.incarnation
            )));
        }
        let nodes = first_members(self.local.id, incarnation, members)?;
        let one_at_a_time = Arc::clone(&self.forming).lock_owned().await;
        let membership = effective(&self.raft).await?;
        if membership.log_id().is_some() {
            return self.already_formed(&membership);
        }
        if let Some(reason) = self.local.why_no_newcomers().filter(|_| nodes.len() > 1) {
            return Err(ChangeError::Precondition(reason));
        }
        match self.initialize(nodes, Some(one_at_a_time)).await? {
            Formed::Now => Ok(false),
            Formed::NotAllowed => {
                let membership = effective(&self.raft).await?;
                if membership.log_id().is_some() {
                    self.already_formed(&membership)
                } else {
                    // It voted for a leader whose group names it; that leader sends its log.
                    Err(ChangeError::Raft(
                        "this node is joining a group; try again".into(),
                    ))
                }
            }
        }
    }

    /// Writes the first entry of a group and waits until it is flushed. `guard` is held until then,
    /// even if the caller goes away: the next caller must not take an unflushed entry for written.
    async fn initialize(
        &self,
        members: BTreeMap<u64, PeerNode>,
        guard: Option<OwnedMutexGuard<()>>,
    ) -> Result<Formed, ChangeError> {
        let (raft, log) = (self.raft.clone(), Arc::clone(&self.log));
        let first_entry = Arc::clone(&self.local.first_entry);
        let work = async move {
            let result = raft.initialize(members).await;
            // openraft answers once it has handed the entry to the log.
            let flushed = blocking(move || {
                first_entry.look(&log);
                log.flush()
            });
            let flushed = flushed.await;
            drop(guard);
            (result, flushed)
        };
        let stopped = |error: &dyn Display| ChangeError::Raft(error.to_string());
        let (result, flushed) = self.runtime.spawn(work).await.map_err(|e| stopped(&e))?;
        flushed.map_err(|e| stopped(&e))?.map_err(|e| stopped(&e))?;
        match result {
            Ok(()) => Ok(Formed::Now),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(Formed::NotAllowed),
            Err(RaftError::APIError(error)) => Err(ChangeError::Invalid(error.to_string())),
            Err(error) => Err(ChangeError::Raft(error.to_string())),
        }
    }

    /// Returns true when the current or the first membership names this node, and an error otherwise.
    fn already_formed(&self, current: &StoredMembership) -> Result<bool, ChangeError> {
        let first = self.first_membership();
        let named = [Some(current.membership()), first.as_ref()]
            .into_iter()
            .flatten()
            .filter_map(|membership| membership.get_node(&self.local.id))
            .any(|node| node.incarnation.is_empty() || node.incarnation == self.local.incarnation);
        if named {
            return Ok(true);
        }
        Err(ChangeError::Precondition(format!(
            "the log of this node belongs to a group that does not name {} with incarnation {}",
            node_name(self.local.id),
            self.local.incarnation
        )))
    }

    /// Returns the membership of the first entry, while the log still has it.
    fn first_membership(&self) -> Option<Membership> {
        let entries = self.log.read(0, 1, u64::MAX).ok()?;
        decode_membership(&entries.first()?.payload).ok()
    }
}

/// Checks the members of a new group.
fn first_members(
    id: u64,
    incarnation: &str,
    members: &[Member],
) -> Result<BTreeMap<u64, PeerNode>, ChangeError> {
    let mut nodes = BTreeMap::new();
    let mut addresses = BTreeSet::new();
    for member in members {
        if member.incarnation.is_empty() {
            // An empty node votes only for a group that names its folder, so that the group would
            // wait for this one in vain.
            return Err(ChangeError::Invalid(format!(
                "{} of the new group has no incarnation",
                node_name(member.id)
            )));
        }
        let node = PeerNode {
            address: member.address.clone(),
            incarnation: member.incarnation.clone(),
        };
        let fresh = addresses.insert(&member.address);
        if nodes.insert(member.id, node).is_some() || !fresh {
            return Err(ChangeError::Invalid(format!(
                "{} or its address {} is listed twice",
                node_name(member.id),
                member.address
            )));
        }
    }
    match nodes.get(&id) {
        Some(node) if node.incarnation == incarnation => Ok(nodes),
        _ => Err(ChangeError::Precondition(format!(
            "the members do not include this node: id {id}, incarnation {incarnation}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, address: &str, incarnation: &str) -> Member {
        Member {
            id,
            address: address.into(),
            incarnation: incarnation.into(),
        }
    }

    #[test]
    fn the_first_members_are_different_nodes_and_this_one_is_among_them() {
        let two = [member(1, "a:1", "x"), member(2, "b:1", "y")];
        assert_eq!(first_members(1, "x", &two).unwrap().len(), 2);
        let refused = |id, incarnation, members: &[Member]| {
            first_members(id, incarnation, members)
                .unwrap_err()
                .to_string()
        };
        assert!(refused(1, "z", &two).contains("do not include this node"));
        assert!(refused(3, "x", &two).contains("do not include this node"));
        assert!(refused(1, "x", &[]).contains("do not include this node"));
        let nameless = [member(1, "a:1", "x"), member(2, "b:1", "")];
        assert!(refused(1, "x", &nameless).contains("n1 of the new group"));
        for other in [member(1, "b:1", "y"), member(2, "a:1", "y")] {
            let twice = [member(1, "a:1", "x"), other];
            assert!(refused(1, "x", &twice).contains("twice"));
        }
    }
}
