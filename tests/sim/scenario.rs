//! Faults that a group tolerates only one at a time. Each starts in a healthy cluster, which must soon be healthy again
//! afterwards.

mod links;
pub mod mishaps;

use std::{sync::Arc, time::Duration};

use raftmq_telemetry::status::{RaftRole, RaftStatus};

use super::{
    classes::{Class, Classes},
    client::Client,
    cluster::{Cluster, STEP_MS},
    damage,
    image::Crash,
    membership::Membership,
    net::Way,
    node::{End, Node},
    random::Random,
    workload::Workload,
};

/// Time limit for a returning node to catch up with the others. Machines start within 3.2 s. Unit: ms.
const CATCH_UP_MS: u64 = 30_000;
/// Time limit until damage is repaired: the scrub reads the whole log in that time. Unit: ms.
const MEND_MS: u64 = 60_000;
/// Interval of the checks for it. Unit: ms.
const LOOK_MS: u64 = 500;
/// Time limit for deletions. Unit: ms.
const DELETE_MS: u64 = 120_000;
/// Number of clients that query one node continuously.
const ASKERS: u32 = 12;
/// A leadership transfer to a healthy node takes less. Unit: steps.
const HAND_OVER_STEPS: u64 = 30;

/// A fault to play; see the module documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A disk reports unsynced data as synced for a while, then the power fails.
    LyingSync,
    /// One node loses power while sends are not synced.
    SinglePowerCut,
    /// A node continues with an older copy of its disk.
    OlderDisk,
    /// A node was down while the others deleted segments.
    LongDown,
    /// The same, and its copy of the deleted segments is damaged.
    LongDownDamaged,
    /// A checkpoint is damaged, and the node restarts.
    DamagedCheckpoint,
    /// A checkpoint of the leader is damaged, and a new node replaces another one.
    DamagedSnapshot,
    /// The same position of the log is damaged on two nodes.
    SamePlace,
    /// A leadership transfer is cancelled by its caller.
    DroppedTransfer,
    /// The target of a leadership transfer dies.
    FailedTransfer,
    /// A replaced leader is elected again at once.
    Relapse,
    /// Large requests and answers pass each other between a follower and the leader.
    FullLink,
    /// The leader is silent, and no other node can replace it.
    SilentLeader,
    /// The leadership moves while connections to name servers have small buffers.
    NarrowRegistration,
    /// A member is wiped while another one lacks what it has acknowledged.
    Wiped,
    /// Copies of all disks run beside a group that has no leader.
    Cloned,
    /// A node that alone has deleted old messages leads.
    UnevenPurge,
}

/// Returns the scenarios that a group of three may face in this run.
pub(super) fn possible(classes: Classes, deletes: bool, damages: bool) -> Vec<Scenario> {
    let rows = [
        (Class::Lies, Scenario::LyingSync, true),
        (Class::Async, Scenario::SinglePowerCut, true),
        (Class::OlderDisk, Scenario::OlderDisk, true),
        (Class::LongDown, Scenario::LongDown, deletes),
        (Class::LongDown, Scenario::LongDownDamaged, deletes),
        (Class::Checkpoints, Scenario::DamagedCheckpoint, true),
        (
            Class::Checkpoints,
            Scenario::DamagedSnapshot,
            deletes && !damages,
        ),
        (Class::SamePlace, Scenario::SamePlace, true),
        (Class::Drops, Scenario::DroppedTransfer, true),
        (Class::FailedTransfer, Scenario::FailedTransfer, true),
        (Class::Relapse, Scenario::Relapse, true),
        (Class::Links, Scenario::FullLink, true),
        (Class::Links, Scenario::SilentLeader, true),
        (Class::Links, Scenario::NarrowRegistration, true),
        (Class::Wiped, Scenario::Wiped, !damages),
        (Class::Cloned, Scenario::Cloned, true),
        (
            Class::UnevenPurge,
            Scenario::UnevenPurge,
            !deletes && !damages,
        ),
    ];
    let meant = rows.iter().filter(|row| classes.has(row.0) && row.2);
    meant.map(|row| row.1).collect()
}

/// Returns the status of the newest leader.
fn leader(cluster: &Cluster) -> Option<Arc<RaftStatus>> {
    let statuses = cluster.nodes.iter().filter_map(Node::status);
    let leaders = statuses.filter(|status| status.role == RaftRole::Leader);
    leaders.max_by_key(|status| status.term)
}

/// Waits until every node has applied everything that is in the leader's log now.
///
/// # Errors
/// When that takes too long.
pub(super) fn catch_up(cluster: &mut Cluster) -> Result<(), String> {
    let mut goal = None;
    let done = cluster.step_until(CATCH_UP_MS, |cluster| {
        let Some(leader) = leader(cluster) else {
            return false;
        };
        let goal = *goal.get_or_insert(leader.last_index);
        let has_all = |node: &Node| {
            let status = node.status();
            status.is_some_and(|status| status.applied_index >= goal) && !node.is_guarded()
        };
        Membership::is_complete(cluster) && cluster.nodes.iter().all(has_all)
    });
    if done {
        return Ok(());
    }
    let states: Vec<String> = cluster.nodes.iter().map(state).collect();
    Err(format!(
        "not all nodes have entry {goal:?} after {CATCH_UP_MS} ms: {}",
        states.join("; ")
    ))
}

fn state(node: &Node) -> String {
    let Some(status) = node.status() else {
        return format!("n{} serves nothing (up: {})", node.id, node.is_up());
    };
    format!(
        "n{} {:?} term {} last {:?} applied {:?}{}",
        node.id,
        status.role,
        status.term,
        status.last_index,
        status.applied_index,
        if node.is_guarded() { " guarded" } else { "" },
    )
}

/// What a scenario works with.
pub(super) struct Stage<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) workload: &'a Arc<Workload>,
    pub(super) random: &'a mut Random,
    /// Whether logs are damaged in this run: then only the first node may lose the end of its log.
    pub(super) damages: bool,
}

impl Stage<'_> {
    /// Plays a scenario; returns false when it is not applicable now.
    ///
    /// # Errors
    /// The condition that did not hold.
    pub(super) fn play(&mut self, scenario: Scenario) -> Result<bool, String> {
        tracing::info!(?scenario, "begins");
        let all = self.cluster.nodes.len() as u64;
        let at = if self.damages {
            0
        } else {
            self.random.below(all) as usize
        };
        match scenario {
            Scenario::LyingSync => {
                self.cluster.nodes[at].disk().lie("commitlog/0");
                self.run_for(100, 3_000);
                self.restart(at, End::PowerCut(Crash::Lost));
            }
            Scenario::SinglePowerCut => self.restart(at, End::PowerCut(Crash::Lost)),
            Scenario::OlderDisk => return self.older_disk(at),
            Scenario::LongDown => return Ok(self.long_down(false)),
            Scenario::LongDownDamaged => return Ok(self.long_down(true)),
            Scenario::DamagedCheckpoint => {
                if !damage::checkpoint(self.random, self.cluster, at) {
                    return Ok(false);
                }
                self.restart(at, End::Killed);
            }
            Scenario::DamagedSnapshot => return Ok(self.damaged_snapshot()),
            Scenario::SamePlace => return self.same_place(),
            Scenario::DroppedTransfer => return Ok(self.dropped_transfer()),
            Scenario::FailedTransfer => return self.failed_transfer(),
            Scenario::Relapse => return Ok(self.relapse()),
            Scenario::FullLink => return self.full_link(),
            Scenario::SilentLeader => return self.silent_leader(),
            Scenario::NarrowRegistration => return self.narrow_registration(),
            Scenario::Wiped => return self.wiped(),
            Scenario::Cloned => return self.cloned(),
            Scenario::UnevenPurge => return self.uneven_purge(),
        }
        Ok(true)
    }

    fn run_for(&mut self, least_ms: u64, most_ms: u64) {
        let ms = least_ms + self.random.below(most_ms - least_ms);
        self.cluster.step_until(ms, |_| false);
    }

    fn restart(&mut self, at: usize, end: End) {
        if self.cluster.nodes[at].is_up() {
            self.cluster.nodes[at].kill(end);
        }
        self.cluster.restart_later(at);
    }

    /// Returns the positions of the leader and of a random follower.
    fn leader_and_follower(&mut self) -> Option<(usize, usize)> {
        let id = leader(self.cluster)?.node_id;
        let nodes = self.cluster.nodes.iter();
        let leader = nodes.clone().position(|node| node.raft_id() == id)?;
        let others: Vec<usize> = (0..nodes.count()).filter(|at| *at != leader).collect();
        let chosen = self.random.below(others.len() as u64) as usize;
        Some((leader, others[chosen]))
    }

    fn older_disk(&mut self, at: usize) -> Result<bool, String> {
        self.cluster.nodes[at].kill(End::Killed);
        let older = self.cluster.nodes[at].disk().files();
        self.cluster.restart_later(at);
        catch_up(self.cluster)?;
        self.run_for(500, 20_000);
        self.cluster.nodes[at].kill(End::Killed);
        self.cluster.nodes[at].restore(older);
        self.cluster.restart_later(at);
        Ok(true)
    }

    /// Stops a node until the others have deleted all segments before its newest one. With `damaged`, only until
    /// they have deleted its oldest segment, of which its own copy is then damaged.
    fn long_down(&mut self, damaged: bool) -> bool {
        let Some((_, at)) = self.leader_and_follower() else {
            return false;
        };
        self.cluster.nodes[at].kill(End::Killed);
        let own = damage::segments(&self.cluster.nodes[at]);
        let Some(goal) = (if damaged { own.get(1) } else { own.last() }) else {
            self.cluster.restart_later(at);
            return false;
        };
        let goal = goal.0;
        let others: Vec<usize> = (0..self.cluster.nodes.len())
            .filter(|other| *other != at)
            .collect();
        let reached = |cluster: &Cluster, at: usize| {
            let first = damage::segments(&cluster.nodes[at]);
            first.first().is_some_and(|(base, ..)| *base >= goal)
        };
        for _ in 0..DELETE_MS / 5_000 {
            for other in &others {
                let net = Arc::clone(&self.cluster.clients_net);
                let target = self.cluster.nodes[*other].client_address();
                self.cluster.await_client(3_000, async move {
                    Client::new(net).delete_expired(&target).await;
                });
            }
            self.cluster.step_until(2_000, |_| false);
            // One of the others is enough if the second one is not heard at first.
            if (others.iter().take(if damaged { 1 } else { 2 }))
                .all(|other| reached(self.cluster, *other))
            {
                break;
            }
        }
        let done = reached(self.cluster, others[0]);
        if done && damaged {
            damage::first_header(self.random, self.cluster, at);
            self.cut(at, others[1]);
            self.cluster.restart_at(at, self.cluster.now_ms + 200);
            self.cluster.step_until(8_000, |_| false);
            self.cluster.free_ways();
        } else {
            self.cluster.restart_later(at);
        }
        done
    }

    fn cut(&self, one: usize, other: usize) {
        let (one, other) = (self.cluster.nodes[one].id, self.cluster.nodes[other].id);
        for (from, to) in [(one, other), (other, one)] {
            let way = Way {
                cut: true,
                ..Way::default()
            };
            self.cluster.network.set_way(from, to, way);
        }
    }

    fn damaged_snapshot(&mut self) -> bool {
        let Some((leader, other)) = self.leader_and_follower() else {
            return false;
        };
        if !damage::checkpoint(self.random, self.cluster, leader) {
            return false;
        }
        self.cluster.replace(other)
    }

    /// Damages the same block on two nodes, while the third keeps an intact copy. All must have it again in the end.
    fn same_place(&mut self) -> Result<bool, String> {
        let Some((path, offset)) = damage::same_place(self.random, self.cluster) else {
            return Ok(false);
        };
        // Nodes scrub their logs once a day, and soon after a start.
        for at in 0..2 {
            self.restart(at, End::Killed);
        }
        let mended = (0..MEND_MS / LOOK_MS).any(|_| {
            self.cluster.step_until(LOOK_MS, |_| false);
            damage::is_equal(self.cluster, &path, offset)
        });
        if mended {
            return Ok(true);
        }
        Err(format!(
            "{} is not mended at {offset} after {MEND_MS} ms",
            path.display()
        ))
    }

    fn dropped_transfer(&mut self) -> bool {
        let Some((leader, other)) = self.leader_and_follower() else {
            return false;
        };
        let to = Some(self.cluster.nodes[other].raft_id());
        let after = Duration::from_millis(100 + self.random.below(800));
        self.cluster.nodes[leader].administrate_for(after, move |admin| async move {
            // The caller does not wait for the answer.
            let _ = admin.transfer_leader(to).await;
        });
        // By then the target may have announced that it takes over.
        let pause = STEP_MS * self.random.below(HAND_OVER_STEPS);
        self.cluster.step_until(pause, |_| false);
        self.cluster.pause(other, 1_500);
        self.cluster.step_until(3_000, |_| false);
        true
    }

    /// Two of three nodes are left: they must work, whatever the result of the transfer to the third.
    fn failed_transfer(&mut self) -> Result<bool, String> {
        let Some((leader, other)) = self.leader_and_follower() else {
            return Ok(false);
        };
        self.ask(leader, 20_000);
        let to = Some(self.cluster.nodes[other].raft_id());
        self.cluster.nodes[leader].administrate(|admin| async move {
            let _ = admin.transfer_leader(to).await;
        });
        let after = STEP_MS * self.random.below(HAND_OVER_STEPS);
        self.cluster.step_until(after, |_| false);
        self.cluster.nodes[other].kill(End::PowerCut(Crash::Kept));
        let target = self.cluster.nodes[leader].client_address();
        let works = self.works_through(&target, 15_000);
        self.cluster.restart_later(other);
        works.then_some(true).ok_or_else(|| {
            format!(
                "nothing can be sent through {target} 15 s after the target of a hand-over died"
            )
        })
    }

    /// Whether a message is accepted within this time.
    fn works_through(&mut self, target: &str, ms: u64) -> bool {
        let end = self.cluster.now_ms + ms;
        while self.cluster.now_ms < end {
            let (net, target) = (Arc::clone(&self.cluster.clients_net), target.to_owned());
            let work = Arc::clone(self.workload);
            let left = end - self.cluster.now_ms;
            let sent = async move { work.probe(net, &target).await };
            if self.cluster.await_client(left, sent) == Some(true) {
                return true;
            }
        }
        false
    }

    /// Lets clients query one node continuously for what only a leader knows.
    fn ask(&mut self, at: usize, ms: u64) {
        let target = self.cluster.nodes[at].client_address();
        for number in 0..ASKERS {
            let (net, target) = (Arc::clone(&self.cluster.clients_net), target.clone());
            let work = Arc::clone(self.workload);
            let asking = async move { work.ask_at(net, &target, number, ms).await };
            self.cluster.with_clients(|| tokio::spawn(asking));
        }
    }

    /// Cuts off the leader until another one acknowledges messages, and reconnects it; then the new leader dies, and
    /// the old one leads again.
    fn relapse(&mut self) -> bool {
        let Some((old, other)) = self.leader_and_follower() else {
            return false;
        };
        let third = 3 - old - other;
        let term = leader(self.cluster).map_or(0, |leader| leader.term);
        self.cut(old, other);
        self.cut(old, third);
        let led = |cluster: &Cluster| leader(cluster).filter(|leader| leader.term > term);
        if !self
            .cluster
            .step_until(6_000, |cluster| led(cluster).is_some())
        {
            return false;
        }
        let new = led(self.cluster).map_or(0, |leader| leader.node_id);
        let mut nodes = self.cluster.nodes.iter();
        let Some(new) = nodes.position(|node| node.raft_id() == new) else {
            return false;
        };
        let target = self.cluster.nodes[new].client_address();
        self.works_through(&target, 3_000);
        let own = self.cluster.nodes[old].client_address();
        tracing::info!(old = own, new = target, "the replaced leader is asked");
        self.ask(old, 2_000);
        self.run_for(STEP_MS, 500);
        let rest = 3 - old - new;
        self.cluster.nodes[rest].slow = Duration::from_millis(self.random.below(80));
        self.cluster.free_ways();
        let last = leader(self.cluster).and_then(|leader| leader.last_index);
        let has_all = |cluster: &mut Cluster| {
            let status = cluster.nodes[old].status();
            status.is_some_and(|status| status.last_index >= last && status.term > term)
        };
        self.cluster.step_until(2_000, has_all);
        let after = STEP_MS * self.random.below(20);
        self.cluster.step_until(after, |_| false);
        self.restart(new, End::Killed);
        self.cluster.step_until(3_000, |_| false);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{node::NodeSettings, workload::Load},
        *,
    };

    const SETTINGS: NodeSettings = NodeSettings {
        formed: true,
        ..NodeSettings::SMALL
    };

    #[test]
    fn a_healthy_group_bears_full_silent_and_narrow_links() {
        let mut cluster = Cluster::new(SETTINGS, 11);
        assert_eq!(catch_up(&mut cluster), Ok(()));
        let net = Arc::clone(&cluster.clients_net);
        let broker = cluster.nodes[0].client_address();
        let created = async move { Client::new(net).create_topic(&broker, 1).await };
        assert_eq!(cluster.await_client(5_000, created), Some(true));
        let load = Load {
            producers: 0,
            pullers: 0,
            pause_ms: 50,
            deletes: false,
            drops: false,
            deferrers: 0,
            poppers: 0,
        };
        let (brokers, leaders) = (Arc::clone(&cluster.brokers), Arc::clone(&cluster.leaders));
        let workload = Workload::new(brokers, leaders, load);
        for (scenario, misses) in [
            (Scenario::FullLink, false),
            (Scenario::SilentLeader, false),
            (Scenario::SilentLeader, true),
            (Scenario::NarrowRegistration, true),
        ] {
            cluster.misses = misses;
            let mut stage = Stage {
                cluster: &mut cluster,
                workload: &workload,
                random: &mut Random::new(11),
                damages: false,
            };
            assert_eq!(stage.play(scenario), Ok(true), "{scenario:?}");
            assert_eq!(catch_up(&mut cluster), Ok(()), "after {scenario:?}");
        }
    }

    #[test]
    fn a_node_that_does_not_catch_up_is_found() {
        let mut cluster = Cluster::new(SETTINGS, 7);
        assert_eq!(catch_up(&mut cluster), Ok(()));
        cluster.nodes[1].kill(End::Killed);
        let problem = catch_up(&mut cluster).unwrap_err();
        assert!(
            problem.contains("n2 serves nothing (up: false)"),
            "{problem}"
        );
        cluster.heal();
        assert_eq!(catch_up(&mut cluster), Ok(()));
    }
}
