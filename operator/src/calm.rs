//! Tracks how long leaders have been stable, and how long pods have been away. A new leader is left in place for a
//! while. The more often the operator has moved the leader of a group, the longer it waits, so that it does not fight
//! something else that keeps moving the leader back. How long a pod has been away decides whether its member may be
//! replaced.

use std::{
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    endpoints::{BrokerState, GroupView},
    names::GroupId,
    observe::{PodFacts, World},
    validate::ValidCluster,
};

/// How long a leader must have been stable before the operator moves it, doubled with each move. After this time a roll
/// is over and clients have settled.
const TENURE_MIN: Duration = Duration::from_mins(1);
/// Upper bound of that time. A leader that stays this long resets the number of moves.
const TENURE_MAX: Duration = Duration::from_hours(24);

/// The leader of a group, and its pods.
#[derive(Debug)]
struct LeaderTenure {
    term: u64,
    since: Instant,
    moves: u32,
    /// The pods of the group, by uid.
    pods: HashMap<String, Away>,
}

impl LeaderTenure {
    /// Records which pods are away, and corrects times that rest on another machine's clock alone.
    fn judge(&mut self, pods: &mut BTreeMap<String, PodFacts>, now: Instant) {
        let before = std::mem::take(&mut self.pods);
        for pod in pods.values_mut() {
            let away = Away::of(pod, before.get(&pod.uid), now);
            away.correct(pod, now);
            self.pods.insert(pod.uid.clone(), away);
        }
    }

    /// Whether the leader has been stable for long enough, given that the group is now in `term`.
    fn is_long(&mut self, term: u64, now: Instant) -> bool {
        if self.term != term {
            if now.duration_since(self.since) >= TENURE_MAX {
                self.moves = 0;
            }
            (self.term, self.since) = (term, now);
        }
        let doubled = 2_u32.saturating_pow(self.moves);
        now.duration_since(self.since) >= TENURE_MIN.saturating_mul(doubled).min(TENURE_MAX)
    }

    /// Whether the group has been in its term for a while, regardless of how often the operator has moved its leader.
    fn is_settled(&self, now: Instant) -> bool {
        now.duration_since(self.since) >= TENURE_MIN
    }
}

/// When this process first saw that a pod is away. Timestamps in a pod come from other clocks: with one that is an hour
/// ahead, every restarting pod would seem to have been lost for an hour.
#[derive(Debug, Clone, Copy)]
struct Away {
    unready: Option<Instant>,
    terminating: Option<Instant>,
    stranded: Option<Instant>,
}

impl Away {
    fn of(pod: &PodFacts, before: Option<&Self>, now: Instant) -> Self {
        let since = |is_so: bool, before: Option<Instant>| is_so.then(|| before.unwrap_or(now));
        Self {
            unready: since(!pod.ready, before.and_then(|before| before.unready)),
            terminating: since(
                pod.terminating,
                before.and_then(|before| before.terminating),
            ),
            stranded: since(pod.is_stranded, before.and_then(|before| before.stranded)),
        }
    }

    /// Limits the times in `pod` to what this process has observed itself.
    fn correct(self, pod: &mut PodFacts, now: Instant) {
        let time = |since: Option<Instant>| {
            since.map_or(Duration::ZERO, |since| now.duration_since(since))
        };
        pod.unready_for = pod.unready_for.min(time(self.unready));
        if pod.is_stranded {
            // Before that, it may have waited for a node that still had its volume.
            pod.unready_for = pod.unready_for.min(time(self.stranded));
        }
        if pod.terminating {
            let overdue = time(self.terminating).checked_sub(pod.grace);
            pod.is_overdue &= overdue.is_some();
            pod.unready_for = pod.unready_for.min(overdue.unwrap_or_default());
        }
    }
}

/// Leader stability of all groups, as seen by this process.
#[derive(Debug, Default)]
pub(crate) struct LeaderTenures(Mutex<HashMap<GroupId, LeaderTenure>>);

impl LeaderTenures {
    fn lock(&self) -> MutexGuard<'_, HashMap<GroupId, LeaderTenure>> {
        self.0.lock()
    }

    /// Adds to the world of a cluster which leaders may be moved, which groups have settled in a term, and for how long
    /// pods have been away.
    pub(crate) fn note(&self, cluster: &ValidCluster, world: &mut World) {
        let (mut stays, now) = (self.lock(), Instant::now());
        for group in &cluster.groups {
            let Some(seen) = world.groups.get_mut(&group.group) else {
                continue;
            };
            let term = term(&seen.view);
            let stay = stays.entry(group.clone()).or_insert(LeaderTenure {
                term,
                since: now,
                moves: 0,
                pods: HashMap::new(),
            });
            stay.judge(&mut seen.pods, now);
            if stay.is_long(term, now) {
                world.calm.insert(group.group.clone());
            }
            if stay.is_settled(now) {
                world.settled.insert(group.group.clone());
            }
        }
    }

    /// Records that the operator has moved the leader of a group.
    pub(crate) fn moved(&self, group: &GroupId) {
        if let Some(stay) = self.lock().get_mut(group) {
            stay.moves = stay.moves.saturating_add(1);
        }
    }

    /// Drops the state of all clusters.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    /// Drops the state of a deleted cluster.
    pub(crate) fn forget(&self, namespace: &str, cluster: &str) {
        self.lock()
            .retain(|group, _| (&*group.namespace, &*group.cluster) != (namespace, cluster));
    }
}

/// Returns the newest term that any broker of the group knows.
fn term(group: &GroupView) -> u64 {
    let terms = group.brokers.values().map(|broker| match &broker.state {
        BrokerState::Live(view) => view.term,
        BrokerState::Connecting | BrokerState::Unreachable(_) => 0,
    });
    terms.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::observe::pod_facts;

    #[test]
    fn nobody_is_lost_only_by_a_clock_that_is_ahead() {
        // As it appears to such a clock when the pod has just been deleted.
        let long_ago = "2020-01-01T00:00:00Z";
        let pod = json!({
            "metadata": {
                "name": "p",
                "uid": "u",
                "deletionTimestamp": long_ago,
                "deletionGracePeriodSeconds": 45
            },
            "status": {
                "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": long_ago}]
            }
        });
        let deleted = pod_facts(&serde_json::from_value(pod).unwrap(), None).unwrap();
        assert!(deleted.is_overdue && deleted.unready_for > Duration::from_hours(24));
        let begun = Instant::now();
        let mut stay = LeaderTenure {
            term: 1,
            since: begun,
            moves: 0,
            pods: HashMap::new(),
        };
        let mut seen = |facts: &PodFacts, seconds: u64| {
            let mut pods = BTreeMap::from([("p".to_owned(), facts.clone())]);
            stay.judge(&mut pods, begun + Duration::from_secs(seconds));
            let pod = pods.remove("p").unwrap();
            (pod.is_overdue, pod.unready_for.as_secs())
        };
        assert_eq!(seen(&deleted, 0), (false, 0));
        assert_eq!(seen(&deleted, 44), (false, 0));
        assert_eq!(seen(&deleted, 105), (true, 60));
        // The next pod of that name starts from zero, and so does one that was ready in between.
        let next = PodFacts {
            uid: "v".to_owned(),
            terminating: false,
            is_overdue: false,
            ..deleted
        };
        let ready = PodFacts {
            ready: true,
            ..next.clone()
        };
        assert_eq!(seen(&next, 110), (false, 0));
        assert_eq!(seen(&next, 170), (false, 60));
        seen(&ready, 180);
        assert_eq!(seen(&next, 190), (false, 0));
        let stranded = PodFacts {
            is_stranded: true,
            ..next
        };
        assert_eq!(seen(&stranded, 300), (false, 0));
        assert_eq!(seen(&stranded, 310), (false, 10));
    }

    #[test]
    fn a_leader_that_is_moved_again_and_again_is_left_alone_for_longer() {
        let begun = Instant::now();
        let mut stay = LeaderTenure {
            term: 1,
            since: begun,
            moves: 0,
            pods: HashMap::new(),
        };
        let at = |minutes: u64| begun + Duration::from_mins(minutes);
        assert!(!stay.is_long(1, begun) && stay.is_long(1, at(1)));
        stay.moves = 2;
        assert!(!stay.is_long(2, at(2)), "it has just come");
        assert!(!stay.is_long(2, at(5)) && stay.is_long(2, at(6)));
        assert!(!stay.is_settled(at(2)) && stay.is_settled(at(3)));
        stay.moves = u32::MAX;
        assert!(!stay.is_long(2, at(60)) && stay.is_long(2, at(2 + 24 * 60)));
        // After a day without a change, the number of moves is reset.
        stay.is_long(3, at(3 + 24 * 60));
        assert_eq!(stay.moves, 0);
    }
}
