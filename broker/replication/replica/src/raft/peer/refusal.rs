//! Reasons to refuse a connection from a peer.

use std::net::{IpAddr, SocketAddr};

use super::open::is_visit;
use super::{Local, PeerConnection, proof::NO_PROOF};
use crate::raft::{
    members,
    wire::{ANY_NODE, Channel, Hello, WIRE_VERSION},
};
use raftmq_state::level::LEVEL_OF_PEERS;
use raftmq_telemetry::health::node_name;

/// Returns why a caller is refused for its secret or its address, whoever it says it is.
pub(super) fn stranger_refusal(
    connection: &PeerConnection,
    address: IpAddr,
    local: &Local,
) -> Option<String> {
    let (admission, address) = (connection.reader.unproven.as_ref()?, address.to_canonical());
    // The settings do not name a slave, or a voter that was added later.
    let is_member = || {
        let members = local.members.addresses().into_iter();
        let mut known = members.filter_map(|(_, known)| known.parse::<SocketAddr>().ok());
        known.any(|known| known.ip() == address)
    };
    let reason = match admission.needs_proof() {
        true => format!("{address} has not proved the secret: {NO_PROOF}"),
        false => admission.refusal(address).filter(|_| !is_member())?,
    };
    local
        .members
        .refuse(ANY_NODE, &address.to_string(), &reason);
    Some(reason)
}

/// Returns why a connection introduced with `hello` must be refused; `None` if it may be accepted.
pub(super) fn refusal(hello: &Hello, local: &Local) -> Option<String> {
    if hello.version != WIRE_VERSION {
        return Some(format!(
            "this node speaks peer protocol {}, the other one {}",
            WIRE_VERSION, hello.version
        ));
    }
    if hello.cluster != local.cluster || hello.group != local.group {
        return Some(format!(
            "this is group {} of cluster {}, not group {} of cluster {}; check dLegerPeers or haMasterAddress",
            local.group, local.cluster, hello.group, hello.cluster
        ));
    }
    if hello.to != local.id && hello.to != ANY_NODE {
        return Some(format!(
            "this is {}, not {}; check dLegerPeers and dLegerSelfId",
            node_name(local.id),
            node_name(hello.to)
        ));
    }
    if hello.from == local.id && hello.channel != Channel::Forward {
        return Some(format!("node id {} is used twice", local.id));
    }
    // A visitor tells no level.
    if !is_visit(hello)
        && let Some(reason) = earlier_release(local, hello.from, hello.level)
    {
        return Some(reason);
    }
    let formation = hello.formation.as_deref();
    if let Some(reason) = local.members.other_formation(hello.from, formation) {
        return Some(reason);
    }
    if let Some(reason) = local.other_first_entry(hello.from, hello.first_entry) {
        return Some(reason);
    }
    // A visitor only wants the answer. A node that forwards requests or repairs its log may not have opened it yet.
    let may_lead = hello.to != ANY_NODE && !hello.channel.is_for_members_only();
    if may_lead && let Some(reason) = local.members.former_member(hello.from, formation) {
        return Some(reason);
    }
    disk_refusal(hello, local)
}

/// Refuses node `id` if `level`, the highest that it supports, is that of a release from which groups do not roll.
pub(super) fn earlier_release(local: &Local, id: u64, level: u8) -> Option<String> {
    (level < LEVEL_OF_PEERS).then(|| {
        let peer = if id == ANY_NODE { "another broker".to_owned() } else { node_name(id) };
        let reason = format!(
            "{peer} runs a release before 0.6.0, which cannot be in one Raft group with release {}: roll all its brokers \
             to 0.6.0 first, or stop them all and upgrade them together",
            env!("CARGO_PKG_VERSION")
        );
        local.members.refuse_log(id, &format!("level {level}"), &reason);
        reason
    })
}

/// Refuses a member that returned with another disk, and a peer that takes this node for one.
fn disk_refusal(hello: &Hello, local: &Local) -> Option<String> {
    let known = local.members.check(hello.from, &hello.incarnation);
    if let (true, Err(reason)) = (hello.channel.is_for_members_only(), known) {
        local
            .members
            .refuse(hello.from, &hello.incarnation, &reason);
        return Some(reason);
    }
    match members::compare(local.id, &hello.expects, &local.incarnation) {
        Ok(()) => {
            local.taken_as(&hello.expects);
            None
        }
        Err(reason) => {
            local.members.refused(&reason);
            Some(reason)
        }
    }
}
