//! Decides which replica clients are sent to. Pure: the state of the replicas and of the published slice go in, at most
//! one write comes out. The rules, in the order in which they are tried:
//!
//! - E1: only a replica that reports itself as a serving leader is published as leader. A follower's word is not
//!   enough, because it names a dead leader until its election timeout. Whether the leader still has a quorum does not
//!   matter here, as no other replica could serve; the status of the resource reports it.
//! - E2: the published term never falls, unless the reconciler resets it (see `plan/terms.rs`). A leader of a newer
//!   term is published at once. The leader of the published term is published again only if its address has changed, or
//!   if a stand-in has replaced it and the leader has reported since: another operator may have noticed its death a
//!   moment earlier.
//! - E3: when the stream to the published replica breaks, the most caught-up reachable replica is published as a
//!   stand-in. It is usually the next leader, and holds and forwards requests until then. Each break is handled once,
//!   so that two operators, of which only one has lost the replica, do not keep changing the address. A pod missing
//!   from the cache is not a break, because the watch may lag behind; the API server is asked first.
//! - E4: a slice never has zero or two ready addresses: it keeps its own or gets another. It is only emptied when its
//!   cluster hibernates, which is not decided here, and gets an address again with the first broker.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use crate::brokers::{NodeView, PROGRESS_INTERVAL, Role};

/// Time after which the same break may be handled again: the operator that still reached the replica may be gone as
/// well.
const ACT_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// A pod of the group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Replica<'a> {
    pub(crate) pod: &'a str,
    pub(crate) ip: IpAddr,
    /// Whether it is being deleted.
    pub(crate) terminating: bool,
    /// State of the stream to its broker.
    pub(crate) contact: Contact<'a>,
    /// Whether its broker has reported since another operator wrote the slice.
    pub(crate) has_spoken: bool,
}

/// State of the stream to a broker.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Contact<'a> {
    /// Still connecting.
    Unknown,
    /// The stream is open.
    Live(&'a NodeView),
    /// The stream is broken; the number distinguishes breaks of the same pod.
    Broken(u64),
}

/// The role of the published replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Leader,
    /// A stand-in, which holds and forwards requests.
    StandIn,
}

impl Kind {
    /// Returns the value as it appears in the annotation.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Leader => "Leader",
            Self::StandIn => "StandIn",
        }
    }
}

/// The content of a published slice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Published {
    /// The one address; `None` in an emptied slice.
    pub(crate) ip: Option<IpAddr>,
    /// Newest term whose leader was published; 0 if there was none.
    pub(crate) term: u64,
    /// Node id of that leader; 0 if there was none.
    pub(crate) leader: u64,
    /// Whether the address is that of the leader or a stand-in.
    pub(crate) kind: Kind,
}

/// A break of the stream to the published replica. A pod that is gone has no number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Break {
    ip: Option<IpAddr>,
    epoch: Option<u64>,
}

/// The break that was handled last, and how long ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handled {
    pub(crate) of: Break,
    /// Time since it was handled.
    pub(crate) age: Duration,
}

/// A write that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The pod whose address is published.
    pub(crate) pod: String,
    /// The new content of the slice.
    pub(crate) publish: Published,
    /// The break that this write handles, if any.
    pub(crate) handles: Option<Break>,
}

/// Returns the published address if no replica has it. [`decide`] then needs to know whether the API server has a pod
/// with that address.
#[must_use]
pub(crate) fn is_unknown(
    replicas: &[Replica<'_>],
    published: Option<&Published>,
) -> Option<IpAddr> {
    let ip = published?.ip?;
    let is_known = replicas.iter().any(|replica| replica.ip == ip);
    (!is_known).then_some(ip)
}

/// Decides what to write, if anything. `unknown_is_gone` means that, according to the API server, no pod of the group
/// has the published address; it is ignored if a replica has it.
#[must_use]
pub(crate) fn decide(
    replicas: &[Replica<'_>],
    published: Option<&Published>,
    unknown_is_gone: bool,
    handled: Option<Handled>,
) -> Option<Decision> {
    if let Some((replica, view)) = newest_leader(replicas)
        && published.is_none_or(|published| is_due(published, replica, view))
    {
        return Some(Decision {
            pod: replica.pod.to_owned(),
            publish: Published {
                ip: Some(replica.ip),
                term: view.term,
                leader: view.node_id,
                kind: Kind::Leader,
            },
            handles: None,
        });
    }
    let lost = match published {
        None => None,
        Some(_) if !unknown_is_gone && is_unknown(replicas, published).is_some() => return None,
        Some(published) => Some(find_break(replicas, published)?),
    };
    if let (Some(lost), Some(handled)) = (lost, handled)
        && handled.of == lost
        && handled.age < ACT_AGAIN_AFTER
    {
        return None;
    }
    let replica = stand_in(replicas)?;
    Some(Decision {
        pod: replica.pod.to_owned(),
        publish: Published {
            ip: Some(replica.ip),
            term: published.map_or(0, |published| published.term),
            leader: published.map_or(0, |published| published.leader),
            kind: Kind::StandIn,
        },
        handles: lost,
    })
}

/// Returns when the decision may change without any news: a stand-in may be waiting for the leader's next report, or a
/// break may be handled again.
#[must_use]
pub(crate) fn again_in(
    published: Option<&Published>,
    handled: Option<Handled>,
) -> Option<Duration> {
    let left = handled.and_then(|handled| ACT_AGAIN_AFTER.checked_sub(handled.age));
    let left = left.filter(|left| !left.is_zero());
    let stands_in = published.is_some_and(|published| published.kind == Kind::StandIn);
    let word = stands_in.then_some(PROGRESS_INTERVAL / 2);
    left.into_iter().chain(word).min()
}

/// E1.
fn newest_leader<'a, 'b>(replicas: &'b [Replica<'a>]) -> Option<(&'b Replica<'a>, &'a NodeView)> {
    let leading = replicas.iter().filter_map(|replica| match replica.contact {
        Contact::Live(view) if view.role == Role::Leader => Some((replica, view)),
        _ => None,
    });
    leading.max_by_key(|(_, view)| view.term)
}

/// E2.
fn is_due(published: &Published, leader: &Replica<'_>, view: &NodeView) -> bool {
    if view.term != published.term {
        return view.term > published.term;
    }
    // A term has one leader; a slice that says otherwise was not written by an operator.
    let is_moved = published.ip != Some(leader.ip) || published.kind != Kind::Leader;
    view.node_id == published.leader && is_moved && leader.has_spoken
}

/// Returns the break of the published replica; `None` while it is, or may be, alive.
fn find_break(replicas: &[Replica<'_>], published: &Published) -> Option<Break> {
    let replica = replicas
        .iter()
        .find(|replica| Some(replica.ip) == published.ip);
    let epoch = match replica.map(|replica| &replica.contact) {
        Some(Contact::Live(_) | Contact::Unknown) => return None,
        Some(Contact::Broken(epoch)) => Some(*epoch),
        None => None,
    };
    Some(Break {
        ip: published.ip,
        epoch,
    })
}

/// E3: the most caught-up replica has the newest term, then the longest log. A terminating pod is the last resort. A
/// node that belongs to no group yet is excluded, because it has no leader to forward to.
///
/// A leader gets here only if its term is older than the published one, and then serves requests itself. A follower's
/// log position is up to half a second old, so all followers that have caught up count as equal, and the one with the
/// smallest id is chosen: with equal logs it stands for election first, and clients that are connected to it need not
/// move.
fn stand_in<'a, 'b>(replicas: &'b [Replica<'a>]) -> Option<&'b Replica<'a>> {
    let able = replicas.iter().filter_map(|replica| match replica.contact {
        Contact::Live(view) if view.initialized => Some((replica, view)),
        _ => None,
    });
    let rank = |(replica, view): &(&Replica<'_>, &NodeView)| {
        let leads = view.role == Role::Leader;
        let may_have_all = view.ready && view.role == Role::Follower;
        let log = if may_have_all {
            u64::MAX
        } else {
            view.last_index
        };
        let id = Reverse(view.node_id);
        (!replica.terminating, view.term, leads, log, id)
    };
    able.max_by_key(rank).map(|(replica, _)| replica)
}

#[cfg(test)]
#[path = "decide_tests.rs"]
mod tests;
