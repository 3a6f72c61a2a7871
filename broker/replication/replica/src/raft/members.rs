//! The data folder that each member must have: compares the incarnations in the membership with those
//! that peers tell. A node that lost its disk has forgotten its vote and its log. Under its old id it
//! must neither vote nor receive the log, so voters, candidates and leaders refuse it. Once removed from
//! the group, it may be added again with its new disk. It may then lead a member that is behind and
//! still knows the old one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus::IntCounter;
use raftmq_state::level::LEVEL_MAX;
use raftmq_telemetry::health::node_name;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{
    alone::{descends_from, is_recovered},
    fence::Fence,
    levels::Levels,
    types::{PeerNode, StoredMembership},
};
use crate::status::Member;

/// Maximum number of refused disks that are remembered to log each once. Others are only counted.
const LOGGED_MAX: usize = 64;
/// Maximum number of nodes remembered from their hellos: more than a group has.
const MET_MAX: usize = 64;
/// How long a node with another log counts after it was last met. A running one retries each second.
const STRANGER_KEPT: Duration = Duration::from_secs(60);

/// The membership this node knows, as far as connections need it. Invariant raft:I1: votes pass only
/// between nodes whose incarnations match the memberships of both, and a leader sends only to nodes
/// that its own membership names. A follower takes entries from any leader.
#[derive(Debug)]
pub(crate) struct Members {
    current: watch::Sender<Arc<StoredMembership>>,
    /// Addresses that nodes told in their hellos.
    met: Mutex<BTreeMap<u64, String>>,
    /// Id and incarnation of refused nodes that were logged.
    logged: Mutex<BTreeSet<(u64, String)>>,
    /// Why a member refuses this node; `None` while none does.
    refused_by: watch::Sender<Option<String>>,
    refusals: IntCounter,
    /// Feature levels of the members.
    levels: Arc<Levels>,
    /// Formation id of this node's log, see [`raftmq_state::State::formation`]; empty = not applied yet,
    /// `None` = Raft has not started.
    formation: Mutex<Option<String>>,
    /// When a node whose log has another formation was last met, and why it is refused.
    stranger: Mutex<Option<(Instant, String)>>,
    /// Notified when a node is met whose log went on from a copy of this one.
    successor_met: Notify,
    /// Why this node, a slave, has not found its master yet.
    sought: Mutex<Option<String>>,
    /// Whether the leader of this node has lost entries that are committed here.
    lost_end: AtomicBool,
    /// What this node, which has come to an existing group with an empty log, waits for.
    rejoining: Mutex<Option<String>>,
    /// Whether this node may connect to the others.
    pub(super) fence: Fence,
}

impl Members {
    /// Creates an empty membership; refusals are counted in `refusals`.
    pub(crate) fn new(refusals: IntCounter) -> Self {
        Self {
            current: watch::Sender::new(Arc::new(StoredMembership::default())),
            met: Mutex::default(),
            logged: Mutex::default(),
            refused_by: watch::Sender::new(None),
            refusals,
            levels: Arc::default(),
            formation: Mutex::default(),
            stranger: Mutex::default(),
            successor_met: Notify::new(),
            sought: Mutex::default(),
            lost_end: AtomicBool::default(),
            rejoining: Mutex::default(),
            fence: Fence::default(),
        }
    }

    /// Records the formation id of this node's log; `None` = not applied yet. The id of a recovered group is
    /// kept: its log starts with the former id, and a new member that has applied only that much belongs to
    /// the recovered group all the same.
    pub(crate) fn set_formation(&self, formation: Option<&str>) {
        let mut current = locked(&self.formation);
        let current = current.get_or_insert_default();
        if let Some(formation) = formation.filter(|_| !is_recovered(current)) {
            formation.clone_into(current);
        }
    }

    /// Returns the formation id that a leader tells, if its group was recovered and this node is new to it.
    pub(crate) fn new_formation<'a>(&self, told: Option<&'a str>) -> Option<&'a str> {
        let is_new = self.formation().is_none_or(|own| own.is_empty());
        told.filter(|told| is_new && is_recovered(told))
    }

    /// Returns the formation id of this node's log, as told in hellos.
    pub(crate) fn formation(&self) -> Option<String> {
        locked(&self.formation).clone()
    }

    /// Returns why node `id`, whose log has the formation id `told`, cannot belong to this group despite
    /// its name. When most nodes return with empty disks, they form the group anew, and terms and indexes
    /// start over. Equal log ids then stand for different entries, so nothing may be replicated between the
    /// two logs, nor any vote be counted (raft:I4).
    pub(crate) fn other_formation(&self, id: u64, told: Option<&str>) -> Option<String> {
        let own = self.formation()?;
        let told = told?;
        if own.is_empty() || told.is_empty() || own == told {
            return None;
        }
        Some(self.note_stranger(id, told))
    }

    /// Returns why node `id`, which tells the formation id `told`, cannot lead this group or ask for its
    /// votes, if it tells none and this group was recovered: members of a recovered group know its id before
    /// they take the first entry. So the node belongs to the former group, whose log may have no id.
    pub(crate) fn former_member(&self, id: u64, told: Option<&str>) -> Option<String> {
        let is_recovered = self.formation().is_some_and(|own| is_recovered(&own));
        let tells_nothing = told.is_none_or(str::is_empty);
        (is_recovered && tells_nothing).then(|| self.note_stranger(id, ""))
    }

    /// Refuses node `id` because its log has another formation id, `told`. Returns the reason.
    pub(crate) fn note_stranger(&self, id: u64, told: &str) -> String {
        let reason = format!(
            "{id} has the log of another group with this name: the group was formed anew on empty \
             disks, or recovered from a single one. Keep one of the two logs: empty the data folders of the \
             nodes that have the other one",
            id = node_name(id)
        );
        self.refuse_log(id, told, &reason);
        let own = self.formation().filter(|own| !own.is_empty());
        if own.is_some_and(|own| descends_from(told, &own)) {
            self.successor_met.notify_one();
        }
        reason
    }

    /// Refuses node `id` because of its log, and remembers it as a possible reason for having no leader.
    pub(super) fn refuse_log(&self, id: u64, told: &str, reason: &str) {
        self.refuse(id, told, reason);
        *locked(&self.stranger) = Some((Instant::now(), reason.to_owned()));
    }

    /// Waits until a node is met whose log went on from a copy of this one. Returns at once if one was met
    /// before, even if it is gone by now.
    pub(crate) async fn meets_successor(&self) {
        self.successor_met.notified().await;
    }

    /// Returns why this node has no leader, if a node with another log was met lately.
    pub(crate) fn stranger(&self) -> Option<String> {
        let met = locked(&self.stranger).clone();
        met.filter(|(met, _)| met.elapsed() < STRANGER_KEPT)
            .map(|(_, reason)| reason)
    }

    /// Records why a slave has not found its master; `None` once it has.
    pub(crate) fn note_search(&self, reason: Option<String>) {
        *locked(&self.sought) = reason;
    }

    /// See [`Self::note_search`].
    pub(crate) fn search(&self) -> Option<String> {
        locked(&self.sought).clone()
    }

    /// Records what this node, which has come to an existing group with an empty log, waits for; `None` once it votes.
    pub(super) fn note_rejoining(&self, waits_for: Option<&str>) {
        *locked(&self.rejoining) =
            waits_for.map(|what| format!("started with an empty log: {what}"));
    }

    /// See [`Self::note_rejoining`].
    pub(super) fn rejoining(&self) -> Option<String> {
        locked(&self.rejoining).clone()
    }

    /// Records that the leader of this node has lost entries that are committed here.
    pub(crate) fn note_lost_end(&self) {
        if !self.lost_end.swap(true, Ordering::Relaxed) {
            tracing::error!("the leader has lost committed entries; refusing its log");
        }
    }

    /// See [`Self::note_lost_end`].
    pub(crate) fn lost_end(&self) -> bool {
        self.lost_end.load(Ordering::Relaxed)
    }

    /// Sets the membership in force: the newest in the log, committed or not, as in Raft. Nodes that have
    /// left are forgotten until they introduce themselves again.
    pub(crate) fn set(&self, membership: &Arc<StoredMembership>) {
        let mut left = BTreeSet::new();
        self.current.send_if_modified(|current| {
            let changed = !Arc::ptr_eq(current, membership) && **current != **membership;
            if changed {
                left.extend(current.nodes().map(|(id, _)| *id));
                *current = Arc::clone(membership);
            }
            changed
        });
        left.retain(|id| membership.get_node(id).is_none());
        locked(&self.met).retain(|id, _| !left.contains(id));
    }

    /// Returns the address of node `id` in the membership.
    pub(crate) fn address(&self, id: u64) -> Option<String> {
        let current = self.current.borrow();
        let node: Option<&PeerNode> = current.get_node(&id);
        node.map(|node| node.address.clone())
    }

    /// Returns the incarnation of node `id` in the membership; empty = none.
    pub(crate) fn named(&self, id: u64) -> String {
        let current = self.current.borrow();
        let node: Option<&PeerNode> = current.get_node(&id);
        node.map(|node| node.incarnation.clone())
            .unwrap_or_default()
    }

    /// Returns ids and addresses of the members.
    pub(crate) fn addresses(&self) -> Vec<(u64, String)> {
        let current = self.current.borrow();
        let nodes = current.nodes();
        nodes
            .map(|(id, node)| (*id, node.address.clone()))
            .collect()
    }

    /// Returns voters and learners, each ordered by id.
    pub(crate) fn parts(&self) -> (Vec<Member>, Vec<Member>) {
        let current = self.current.borrow();
        let voters: BTreeSet<u64> = current.voter_ids().collect();
        let members = current.nodes().map(|(id, node)| Member {
            id: *id,
            address: node.address.clone(),
            incarnation: node.incarnation.clone(),
        });
        members.partition(|member| voters.contains(&member.id))
    }

    /// Returns the feature levels that members told.
    pub(crate) fn levels(&self) -> &Arc<Levels> {
        &self.levels
    }

    /// Returns the highest feature level that this node, `id`, and all other members support; `None`
    /// while one of them is not connected.
    pub(crate) fn common_level(&self, id: u64) -> Option<u8> {
        let others = self.addresses().into_iter();
        let others = others.map(|(other, _)| other).filter(|other| *other != id);
        Some(self.levels.common(others)?.min(LEVEL_MAX))
    }

    /// Records the address that a node of this group told.
    pub(crate) fn meet(&self, id: u64, address: &str) {
        let mut met = locked(&self.met);
        if !address.is_empty() && (met.len() < MET_MAX || met.contains_key(&id)) {
            met.insert(id, address.to_owned());
        }
    }

    /// Returns the address that node `id` told itself: it may have moved since the membership known here.
    pub(crate) fn introduced(&self, id: u64) -> Option<String> {
        locked(&self.met).get(&id).cloned()
    }

    /// Returns the members, and other nodes that have introduced themselves: they may have joined
    /// after the membership known here.
    pub(crate) fn known(&self) -> BTreeMap<u64, String> {
        let met = locked(&self.met);
        let mut known = met.clone();
        drop(met);
        known.extend(self.addresses());
        known
    }

    /// Checks that a node with id `id` and data folder `incarnation` is the member.
    ///
    /// # Errors
    /// The reason why it is not.
    pub(crate) fn check(&self, id: u64, incarnation: &str) -> Result<(), String> {
        compare(id, &self.named(id), incarnation)
    }

    /// Counts a refused node and logs it the first time.
    pub(crate) fn refuse(&self, id: u64, incarnation: &str, reason: &str) {
        self.refusals.inc();
        let mut logged = locked(&self.logged);
        if logged.len() < LOGGED_MAX && logged.insert((id, incarnation.to_owned())) {
            tracing::warn!(node = id, "refusing connections: {reason}");
        }
    }

    /// Waits until the membership no longer names `id` with this incarnation, and returns the reason.
    pub(crate) async fn until_refused(&self, id: u64, incarnation: &str) -> String {
        let mut current = self.current.subscribe();
        loop {
            current.borrow_and_update();
            if let Err(reason) = self.check(id, incarnation) {
                return reason;
            }
            // The sender lives as long as `self`.
            if current.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records that a member refuses this node, which it takes for one that returned with another disk.
    pub(crate) fn refused(&self, reason: &str) {
        self.refused_by.send_if_modified(|current| {
            let news = current.as_deref() != Some(reason);
            if news {
                tracing::warn!("the group refuses this node: {reason}");
                *current = Some(reason.to_owned());
            }
            news
        });
    }

    /// Records that a member accepts this node.
    pub(crate) fn taken(&self) {
        self.refused_by
            .send_if_modified(|current| current.take().is_some());
    }

    /// Returns a receiver of why a member refuses this node; `None` while none does.
    pub(crate) fn refused_by(&self) -> watch::Receiver<Option<String>> {
        self.refused_by.subscribe()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> parking_lot::MutexGuard<'_, T> {
    mutex.lock()
}

/// Compares the incarnation of node `id` in the membership with the one that the node tells.
///
/// # Errors
/// The reason why they do not match.
pub(crate) fn compare(id: u64, named: &str, told: &str) -> Result<(), String> {
    if named.is_empty() || named == told {
        return Ok(());
    }
    let told = if told.is_empty() { "unknown" } else { told };
    Err(format!(
        "{id} returned with another disk: its incarnation is {told}, the membership names \
         {named}; remove {id} from the group and add the broker again with an empty data folder",
        id = node_name(id)
    ))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::raft::{
        alone::recovered_formation,
        types::{LogId, Membership},
    };

    fn members() -> Members {
        Members::new(IntCounter::new("refusals", "Refusals.").unwrap())
    }

    #[test]
    fn only_a_log_that_went_on_from_this_one_is_told_when_it_is_met() {
        let members = members();
        let is_told = || members.meets_successor().now_or_never().is_some();
        let later = recovered_formation("later", Some("first"));
        members.set_formation(Some("first"));
        for (told, expected) in [("second", false), (later.as_str(), true)] {
            assert!(members.other_formation(2, Some(told)).is_some());
            assert_eq!(is_told(), expected, "{told}");
        }
        assert!(!is_told(), "once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_with_another_log_that_was_met_long_ago_is_no_reason_to_empty_a_folder() {
        let members = members();
        members.set_formation(Some("first"));
        let reason = members.other_formation(2, Some("second"));
        assert_eq!(members.stranger(), reason);
        tokio::time::advance(STRANGER_KEPT).await;
        assert_eq!(members.stranger(), None);
    }

    #[test]
    fn who_introduces_itself_is_known_unless_the_membership_knows_better() {
        let members = members();
        members.meet(4, "d:4");
        members.meet(2, "old:2");
        members.meet(5, "");
        members.set(&membership(1, "disk-2"));
        let known: Vec<_> = members.known().into_iter().collect();
        assert_eq!(known, [(2, "b:2".to_owned()), (4, "d:4".to_owned())]);
        assert_eq!(members.introduced(2).as_deref(), Some("old:2"));
        for id in 10..1_000 {
            members.meet(id, "x:1");
        }
        assert!(members.known().len() <= MET_MAX + 1);
    }

    #[test]
    fn a_member_that_has_left_is_forgotten_and_one_that_comes_is_not() {
        let members = members();
        members.set(&membership(1, "disk-2"));
        members.meet(2, "b:2");
        members.meet(3, "b:3");
        members.set(&membership_of(4, 2, "disk-4"));
        let known: Vec<u64> = members.known().into_keys().collect();
        assert_eq!(known, [3, 4]);
    }

    fn membership(index: u64, incarnation: &str) -> Arc<StoredMembership> {
        membership_of(2, index, incarnation)
    }

    fn membership_of(id: u64, index: u64, incarnation: &str) -> Arc<StoredMembership> {
        let node = PeerNode {
            address: format!("b:{id}"),
            incarnation: incarnation.into(),
        };
        let nodes = BTreeMap::from([(id, node)]);
        let membership = Membership::new(vec![BTreeSet::from([id])], nodes).unwrap();
        Arc::new(StoredMembership::new(
            Some(LogId::new_term_index(1, index)),
            membership,
        ))
    }

    #[test]
    fn a_new_member_belongs_to_the_log_that_its_leader_has_not_to_the_one_that_went_before() {
        let members = members();
        members.set_formation(None);
        assert_eq!(members.new_formation(Some("first")), None);
        assert_eq!(
            members.new_formation(Some("recovered-2")),
            Some("recovered-2")
        );
        members.set_formation(Some("recovered-2"));
        for applied in [
            None,
            Some("first"),
            Some("recovered-1"),
            Some("recovered-2"),
        ] {
            members.set_formation(applied);
            assert_eq!(members.other_formation(1, Some("recovered-2")), None);
            assert_eq!(members.new_formation(Some("recovered-3")), None);
        }
        assert!(members.other_formation(2, Some("first")).is_some());
    }

    #[test]
    fn what_the_log_tells_counts_more_than_an_older_note_in_the_folder() {
        let members = members();
        members.set_formation(Some("noted"));
        members.set_formation(None);
        assert_eq!(members.formation().as_deref(), Some("noted"));
        members.set_formation(Some("applied"));
        assert_eq!(members.formation().as_deref(), Some("applied"));
    }

    #[test]
    fn only_a_named_incarnation_is_compared() {
        let members = members();
        assert_eq!(members.check(2, "x"), Ok(()), "no membership is known");
        members.set(&membership(1, ""));
        assert_eq!(members.check(2, "x"), Ok(()), "none is named");
        members.set(&membership(2, "x"));
        assert_eq!(members.check(2, "x"), Ok(()));
        assert_eq!(members.check(3, "y"), Ok(()), "node 3 is no member");
        for other in ["y", ""] {
            let reason = members.check(2, other).unwrap_err();
            assert!(
                reason.starts_with("n1 returned with another disk:"),
                "{reason}"
            );
        }
    }

    #[test]
    fn a_connection_is_refused_as_soon_as_the_membership_names_another_disk() {
        let members = members();
        let mut refused = Box::pin(members.until_refused(2, "y"));
        assert!(refused.as_mut().now_or_never().is_none());
        members.set(&membership(1, "y"));
        assert!(refused.as_mut().now_or_never().is_none());
        members.set(&membership(2, "x"));
        assert!(refused.now_or_never().unwrap().contains("names x"));
    }

    #[test]
    fn every_refusal_is_counted_and_each_disk_is_logged_once() {
        let members = members();
        for _ in 0..3 {
            members.refuse(2, "y", "reason");
        }
        members.refuse(2, "z", "reason");
        assert_eq!(members.refusals.get(), 4);
        assert_eq!(members.logged.lock().len(), 2);
    }
}
