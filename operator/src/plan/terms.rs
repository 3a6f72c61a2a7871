//! Groups whose leader has an earlier term than the one that was last published. The endpoint fast path never returns
//! to an earlier term by itself, as that usually belongs to a replaced leader. But a master may come back after its
//! successor was lost, and the volumes of a group may have been restored from older copies. Pure.

use crate::brokers::NodeView;
use crate::crd::GroupStatus;
use crate::endpoints::{BrokerState, PublishedView};
use crate::names::GroupId;
use crate::observe::{GroupWorld, World};
use crate::validate::ValidCluster;

use super::Step;
use super::findings::replace_command;
use super::group::{Assessment, Finding};

/// Reason when the leader of the later term is down, and may be the only broker with the messages that it acknowledged.
pub(super) const LATER_LEADER_AWAY: &str = "LaterLeaderAway";

/// Reports the missing leader of the later term, or resets the published term if no broker has its messages any more.
/// Only considers groups that have been in one term for a while, because brokers learn of a new leader one after the
/// other.
pub(super) fn look(cluster: &ValidCluster, world: &World, groups: &mut [Assessment]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (id, group) in cluster.groups.iter().zip(groups) {
        let of_group = world.groups.get(&id.group);
        let Some(of_group) = of_group.filter(|_| world.settled.contains(&id.group)) else {
            continue;
        };
        let Some(later) = later(of_group) else {
            continue;
        };
        match away(&group.status, of_group, later) {
            Some(pod) => group.unavailable = Some(missed(id, &group.status, pod)),
            None => steps.extend(forget(id, of_group)),
        }
    }
    steps
}

fn views(world: &GroupWorld) -> impl Iterator<Item = &NodeView> {
    let brokers = world.view.brokers.values();
    brokers.filter_map(|broker| match &broker.state {
        BrokerState::Live(view) => Some(&**view),
        BrokerState::Connecting | BrokerState::Unreachable(_) => None,
    })
}

/// Returns what is published if it has a later term than any broker that answers, and the group has a leader.
fn later(world: &GroupWorld) -> Option<&PublishedView> {
    world.view.leader()?;
    let newest = views(world).map(|view| view.term).max()?;
    let published = world.view.published.as_ref();
    published.filter(|published| published.term > newest)
}

/// Returns the pod that led in that term if its broker does not answer, and so may still have its data.
fn away<'a>(status: &'a GroupStatus, world: &GroupWorld, later: &PublishedView) -> Option<&'a str> {
    let id = i64::try_from(later.leader).ok()?;
    let member = status.members.iter().find(|member| member.node_id == id)?;
    let broker = world.view.brokers.get(&member.pod);
    let answers = broker.is_some_and(|broker| matches!(broker.state, BrokerState::Live(_)));
    (!answers).then_some(&*member.pod)
}

fn missed(group: &GroupId, status: &GroupStatus, pod: &str) -> Finding {
    let (name, leader) = (&status.name, status.leader.as_deref().unwrap_or("nobody"));
    Finding {
        reason: LATER_LEADER_AWAY,
        message: format!(
            "{leader} leads group {name} again, without the messages that {pod} acknowledged after \
             it: bring {pod} back, or delete its data with {}",
            replace_command(group, pod)
        ),
    }
}

fn forget(group: &GroupId, world: &GroupWorld) -> Option<Step> {
    // The slices that follow this one have longer names.
    let of_leader = ["ipv4", "ipv6"].map(|family| format!("{}-{family}", group.leader()));
    let mut slices = world.slices.iter();
    let slice = slices.find(|(name, _)| of_leader.contains(name))?;
    Some(Step::ForgetTerm {
        group: group.clone(),
        slice: slice.clone(),
    })
}
