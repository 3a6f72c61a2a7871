//! Spreads the leaders of a cluster with several groups over nodes and zones: each leader carries the load of its
//! group, and a roll leaves them wherever it ended. Pure.
//!
//! One group at a time hands over, and only while all brokers are well and nothing else is due. A hand-over must
//! improve the spread, so that balancing ends. It also needs a leader that has been stable for a while, so that the
//! operator does not fight something else that moves leaders, such as a node that fails repeatedly.
//!
//! Masters are never moved: they are not elected, and their place is a person's choice.

use std::collections::BTreeMap;

use crate::crd::{MemberRole, MemberStatus, Mode};
use crate::names::GroupId;
use crate::observe::{GroupWorld, World};
use crate::validate::ValidCluster;

use super::Step;
use super::group::Assessment;

/// A hand-over that is due.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) step: Step,
    /// Whether the leader has been stable for long enough.
    pub(super) is_calm: bool,
}

/// Where a broker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place<'a> {
    node: &'a str,
    /// Reported since Kubernetes 1.35.
    zone: Option<&'a str>,
}

fn place<'a>(world: &'a GroupWorld, pod: &str) -> Option<Place<'a>> {
    let facts = world.pods.get(pod)?;
    let is_well = facts.ready && facts.is_owned && !facts.terminating && !facts.replace;
    Some(Place {
        node: facts.node_address.as_deref().filter(|_| is_well)?,
        zone: world.zones.get(pod).map(String::as_str),
    })
}

/// Returns how crowded leaders are, on nodes and then in zones. Less is better.
fn crowding<'a>(places: impl Iterator<Item = Place<'a>>) -> (usize, usize) {
    let mut nodes: BTreeMap<&str, usize> = BTreeMap::new();
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for place in places {
        *nodes.entry(place.node).or_default() += 1;
        if let Some(zone) = place.zone {
            *zones.entry(zone).or_default() += 1;
        }
    }
    (squares(&nodes), squares(&zones))
}

fn squares(counts: &BTreeMap<&str, usize>) -> usize {
    counts.values().map(|count| count * count).sum()
}

/// A group with a leader.
struct Led<'a> {
    id: &'a GroupId,
    members: &'a [MemberStatus],
    world: &'a GroupWorld,
    leader: &'a str,
    place: Place<'a>,
}

impl<'a> Led<'a> {
    fn of(id: &'a GroupId, group: &'a Assessment, world: &'a World) -> Option<Self> {
        let world = world.groups.get(&id.group)?;
        let leader = group.status.leader.as_deref()?;
        Some(Self {
            id,
            members: &group.status.members,
            world,
            leader,
            place: place(world, leader)?,
        })
    }

    /// Returns the brokers that could lead instead: node id and place.
    fn others(&self) -> impl Iterator<Item = (i64, Place<'a>)> {
        let may_lead =
            |member: &&MemberStatus| member.role == MemberRole::Follower && member.caught_up;
        let others = self.members.iter().filter(may_lead);
        let world = self.world;
        others.filter_map(move |member| Some((member.node_id, place(world, &member.pod)?)))
    }
}

/// Whether a leader has not been stable for long enough, and how crowded leaders are after its hand-over.
type Rank = (bool, (usize, usize));

/// Returns the hand-over that spreads leaders best, preferring leaders that have been stable for long enough; `None` if
/// no hand-over improves the spread.
pub(super) fn next(cluster: &ValidCluster, world: &World, groups: &[Assessment]) -> Option<Move> {
    let spec = &cluster.spec;
    // The brokers would take the leadership back.
    let has_preference = spec
        .config
        .get("preferredLeaderId")
        .is_some_and(|ids| !ids.is_empty());
    if !spec.balance_leaders || has_preference || spec.paused || spec.mode == Mode::MasterSlave {
        return None;
    }
    // A group that is being drained has little load.
    let groups = cluster.groups.iter().zip(groups);
    let groups = groups.filter(|(_, group)| group.status.drain.is_none());
    // No leader is moved unless the places of all leaders are known.
    let groups: Option<Vec<Led<'_>>> = groups
        .map(|(id, group)| Led::of(id, group, world))
        .collect();
    let groups = groups?;
    let present = crowding(groups.iter().map(|group| group.place));
    let mut best: Option<(Rank, &Led<'_>, i64)> = None;
    for (at, group) in groups.iter().enumerate() {
        let is_calm = world.calm.contains(&group.id.group);
        for (node_id, place) in group.others() {
            let places = groups.iter().enumerate();
            let places = places.map(|(other, led)| if other == at { place } else { led.place });
            let then = crowding(places);
            let rank = (!is_calm, then);
            let is_best = best.as_ref().is_none_or(|(known, _, _)| rank < *known);
            if then < present && is_best {
                best = Some((rank, group, node_id));
            }
        }
    }
    let ((is_restless, _), group, to) = best?;
    let step = Step::BalanceLeaders {
        group: group.id.clone(),
        ip: group.world.view.brokers.get(group.leader)?.ip,
        to: u64::try_from(to).ok()?,
    };
    Some(Move {
        step,
        is_calm: !is_restless,
    })
}
