//! Leadership transfers and membership changes in simulated time, when callers give up, the target is down or must not
//! lead, or disks stall. The group must continue to accept messages.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use raftmq_http::Admin;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, ConsumerData, ConsumerListByGroup, HeartbeatData},
};
use raftmq_telemetry::status::{RaftRole, RaftStatus};
use raftmq_tests::sim::{
    client::{Client, Pulled, TOPIC, group_name},
    cluster::Cluster,
    history::Outcome,
    net::Way,
    node::{CLIENT_PORT, End, LEADER_PORT, NodeSettings},
};
use tokio::time::timeout;

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 10_000;
/// How long a paused node gets no processor time. Unit: ms.
const PAUSE_MS: u64 = 6_000;

/// Where the answer to a request for a hand-over arrives.
type Answer = Arc<Mutex<Option<Result<(), String>>>>;

/// Three nodes with a leader and a topic.
struct Bed {
    cluster: Cluster,
    sent: u64,
}

impl Bed {
    fn new(seed: u64) -> Self {
        Self::with(seed, &[])
    }

    /// Starts a cluster whose brokers have these additional lines in their configuration.
    fn with(seed: u64, lines: &[&str]) -> Self {
        let mut cluster = Cluster::new(NodeSettings::SMALL, seed);
        for node in &mut cluster.nodes {
            node.lines = lines.iter().map(|&line| line.to_owned()).collect();
        }
        let mut bed = Self { cluster, sent: 0 };
        let ready = |cluster: &mut Cluster| {
            let statuses = cluster.nodes.iter().map(|node| node.status());
            statuses
                .into_iter()
                .all(|status| status.is_some_and(|status| status.ready))
        };
        assert!(
            bed.cluster.step_until(SOON_MS, ready),
            "a group that is ready"
        );
        let (net, broker) = bed.client(0);
        let create = async move { Client::new(net).create_topic(&broker, 1).await };
        assert_eq!(bed.cluster.await_client(SOON_MS, create), Some(true));
        bed
    }

    fn client(&self, at: usize) -> (Arc<dyn raftmq_host::net::Net>, String) {
        let brokers = self.cluster.brokers.lock().unwrap();
        (Arc::clone(&self.cluster.clients_net), brokers[at].clone())
    }

    fn leader(&self) -> Option<usize> {
        leader_of(&self.cluster)
    }

    fn status(&self, at: usize) -> Option<Arc<RaftStatus>> {
        self.cluster.nodes[at].status()
    }

    /// Returns the positions of the leader and of the two others.
    fn places(&self) -> (usize, usize, usize) {
        let leader = self.leader().unwrap();
        (leader, (leader + 1) % 3, (leader + 2) % 3)
    }

    fn id(&self, at: usize) -> u64 {
        self.cluster.nodes[at].raft_id()
    }

    /// Whether a message is accepted within `most_ms`.
    fn accepts_message(&mut self, at: usize, most_ms: u64) -> bool {
        self.sent += 1;
        let (net, broker) = self.client(at);
        let first = self.sent << 32;
        let send = async move {
            let mut client = Client::new(net);
            for id in first.. {
                match client.send(&broker, 0, id).await {
                    Outcome::Done(_) => return,
                    _ => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        self.cluster.await_client(most_ms, send).is_some()
    }

    /// Starts a client that keeps sending to the node at `at`.
    fn send_for_ever(&mut self, at: usize) {
        self.sent += 1;
        let (net, broker) = self.client(at);
        let first = self.sent << 32;
        let send = async move {
            let mut client = Client::new(net);
            for id in first.. {
                if !matches!(client.send(&broker, 0, id).await, Outcome::Done(_)) {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        };
        // The client keeps running after this.
        assert!(self.cluster.await_client(1, send).is_none());
    }

    /// Asks the node at `at` for something; the caller gives up after `ms`.
    fn ask<T: Future<Output = ()> + Send + 'static>(
        &self,
        at: usize,
        ms: u64,
        work: impl FnOnce(Arc<Admin>) -> T,
    ) {
        self.cluster.nodes[at].administrate(|admin| {
            let work = work(admin);
            async move {
                let _ = timeout(Duration::from_millis(ms), work).await;
            }
        });
    }

    /// Asks the node at `at` to hand over and waits for its answer.
    fn hand_over(&mut self, at: usize, to: Option<u64>) -> Result<(), String> {
        let answer = self.begin_hand_over(at, to);
        self.end_hand_over(&answer)
    }

    fn begin_hand_over(&self, at: usize, to: Option<u64>) -> Answer {
        let answer = Answer::default();
        let slot = Arc::clone(&answer);
        self.ask(at, SOON_MS, |admin| async move {
            let result = admin.transfer_leader(to).await;
            *slot.lock().unwrap() = Some(result.map_err(|error| error.to_string()));
        });
        answer
    }

    fn end_hand_over(&mut self, answer: &Answer) -> Result<(), String> {
        let in_time = |_: &mut Cluster| answer.lock().unwrap().is_some();
        assert!(self.cluster.step_until(SOON_MS, in_time), "an answer");
        answer.lock().unwrap().take().unwrap()
    }

    /// Cuts a node off from the other two.
    fn cut_off(&self, at: usize) {
        let ids: Vec<_> = self.cluster.nodes.iter().map(|node| node.id).collect();
        for other in ids.iter().filter(|id| **id != ids[at]) {
            for (from, to) in [(ids[at], *other), (*other, ids[at])] {
                let way = self.cluster.network.way(from, to);
                self.cluster
                    .network
                    .set_way(from, to, Way { cut: true, ..way });
            }
        }
    }

    fn run(&mut self, ms: u64) {
        self.cluster.step_until(ms, |_| false);
    }
}

#[test]
fn a_hand_over_whose_caller_goes_away_does_not_stop_the_intake() {
    let mut bed = Bed::new(1);
    let (leader, target, _) = bed.places();
    bed.cluster.pause(target, PAUSE_MS);
    // Sent so that the target lags behind.
    assert!(bed.accepts_message(leader, 1_000));
    let to = Some(bed.id(target));
    bed.ask(leader, 500, move |admin| async move {
        let _ = admin.transfer_leader(to).await;
    });
    bed.run(600);
    assert!(
        bed.accepts_message(leader, 1_000),
        "while the target is paused"
    );
    bed.run(PAUSE_MS + 4_000);
    assert!(
        bed.accepts_message(leader, SOON_MS),
        "after it has returned"
    );
}

#[test]
fn a_hand_over_that_is_given_up_at_any_moment_holds_nothing_back() {
    let mut bed = Bed::new(10);
    // With a healthy target a transfer takes less time than this.
    for ms in (2..60).step_by(4) {
        let (leader, ..) = bed.places();
        bed.ask(leader, ms, |admin| async move {
            let _ = admin.transfer_leader(None).await;
        });
        bed.run(3_000);
        for at in 0..3 {
            assert!(bed.accepts_message(at, 1_000), "given up after {ms} ms");
        }
    }
}

#[test]
fn a_target_that_is_gone_costs_nothing_although_the_leader_is_asked_for_the_truth_all_the_time() {
    // The target is cut off before it agrees, after that, or after it was told to lead.
    for ms in (0..=20).step_by(2) {
        let mut bed = Bed::new(2);
        bed.run(3_000);
        let (leader, target, _) = bed.places();
        let to = Some(bed.id(target));
        bed.ask(leader, SOON_MS, move |admin| async move {
            let _ = admin.transfer_leader(to).await;
        });
        bed.run(ms);
        bed.cut_off(target);
        let (net, broker) = bed.client(leader);
        let asks = bed.cluster.with_clients(|| {
            tokio::spawn(async move {
                let mut client = Client::new(net);
                loop {
                    let _ = client.end(&broker, 0).await;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            })
        });
        bed.run(1_000);
        assert!(
            bed.accepts_message(leader, SOON_MS),
            "cut off after {ms} ms"
        );
        asks.abort();
    }
}

#[test]
fn a_target_whose_disk_stalls_holds_the_intake_up_for_a_moment_only() {
    let mut bed = Bed::new(9);
    let (leader, target, _) = bed.places();
    let to = Some(bed.id(target));
    // The target is up to date and may lead, but cannot persist its vote.
    bed.run(3_000);
    bed.cluster.nodes[target].slow = Duration::from_secs(10);
    let term = bed.status(leader).unwrap().term;
    bed.hand_over(leader, to).unwrap_err();
    assert_eq!(bed.leader(), Some(leader));
    assert_eq!(
        bed.status(leader).unwrap().term,
        term,
        "without an election"
    );
    assert!(bed.accepts_message(leader, 1_000));
}

#[test]
fn a_hand_over_is_no_success_when_another_node_than_the_target_is_elected() {
    let mut bed = Bed::new(9);
    let (leader, target, other) = bed.places();
    let (from, to) = (bed.cluster.nodes[leader].id, bed.cluster.nodes[target].id);
    let cut = Way {
        cut: true,
        ..Way::default()
    };
    bed.cluster.network.set_way(from, to, cut);
    // The target lacks this message, so only the third node can be elected.
    assert!(bed.accepts_message(leader, 1_000));
    let answer = bed.begin_hand_over(leader, Some(bed.id(target)));
    bed.run(10);
    bed.cluster.pause(leader, PAUSE_MS);
    let reason = bed.end_hand_over(&answer).unwrap_err();
    let expected = format!("n{} leads instead", bed.id(other) - 1);
    assert!(reason.ends_with(&expected), "{reason}");
}

#[test]
fn a_leader_without_a_quorum_and_with_a_disk_that_hangs_stops_in_time() {
    let mut bed = Bed::new(9);
    let (leader, ..) = bed.places();
    bed.send_for_ever(leader);
    bed.cut_off(leader);
    bed.cluster.nodes[leader].slow = Duration::from_secs(600);
    bed.run(50);
    bed.cluster.nodes[leader].ask_to_stop();
    let is_gone = |cluster: &mut Cluster| !cluster.nodes[leader].is_up();
    assert!(
        !bed.cluster.step_until(8_000, is_gone),
        "nothing held it up"
    );
    assert!(bed.cluster.step_until(1_100, is_gone));
}

#[test]
fn a_change_of_voters_whose_caller_goes_away_is_finished() {
    for ms in [2, 4, 6, 8, 12] {
        let mut bed = Bed::new(3);
        let (leader, other, gone) = bed.places();
        let voters = BTreeSet::from([bed.id(leader), bed.id(other)]);
        let wanted = voters.clone();
        bed.ask(leader, ms, move |admin| async move {
            let _ = admin.change_membership(voters, None, false).await;
        });
        let is_changed = |cluster: &mut Cluster| voters_of(cluster, leader) == Some(wanted.clone());
        let changed = bed.cluster.step_until(SOON_MS, is_changed);
        assert!(changed, "dropped after {ms} ms: node {gone} still votes");
    }
}

#[test]
fn the_next_leader_finishes_a_change_of_voters() {
    let mut bed = Bed::new(4);
    let (leader, other, _) = bed.places();
    let voters = BTreeSet::from([bed.id(leader), bed.id(other)]);
    let wanted = voters.clone();
    bed.ask(leader, SOON_MS, move |admin| async move {
        let _ = admin.change_membership(voters, None, false).await;
    });
    // The others have the first of the two entries.
    let begun = |cluster: &mut Cluster| {
        (0..3).all(|at| {
            at == leader
                || cluster.nodes[at]
                    .status()
                    .is_some_and(|status| status.joint)
        })
    };
    assert!(bed.cluster.step_until(SOON_MS, begun), "the first step");
    bed.cluster.nodes[leader].kill(End::Killed);
    bed.cluster.restart_at(leader, bed.cluster.now_ms + 3_000);
    let mut was_joint = false;
    let is_changed = |cluster: &mut Cluster| {
        was_joint |= cluster.ledger.lock().unwrap().is_joint();
        (0..3).any(|at| at != leader && voters_of(cluster, at) == Some(wanted.clone()))
    };
    assert!(bed.cluster.step_until(SOON_MS, is_changed));
    assert!(
        was_joint,
        "by its word the simulation finds changes that stay half done"
    );
}

/// Returns the position of the leader with the newest term.
fn leader_of(cluster: &Cluster) -> Option<usize> {
    let leads = |at: usize| {
        let status = cluster.nodes[at].status()?;
        (status.role == RaftRole::Leader).then_some((status.term, at))
    };
    let places = 0..cluster.nodes.len();
    places.filter_map(leads).max().map(|(_, at)| at)
}

/// Returns the voters that the node at `at` knows, unless a change is in progress.
fn voters_of(cluster: &Cluster, at: usize) -> Option<BTreeSet<u64>> {
    let status = cluster.nodes[at].status()?;
    (!status.joint).then(|| status.voters.iter().map(|member| member.id).collect())
}

#[test]
fn a_voter_that_does_not_say_that_it_may_lead_is_passed_over() {
    // Both followers are up to date, so the one with the larger id is tried first.
    for silent in [1, 2] {
        let mut bed = Bed::new(5);
        let (leader, ..) = bed.places();
        let silent = (leader + silent) % 3;
        let other = 3 - leader - silent;
        let before = bed.status(leader).unwrap().term;
        bed.cluster.pause(silent, PAUSE_MS);
        let refused = bed.hand_over(leader, Some(bed.id(silent)));
        assert!(refused.is_err(), "not the one that was asked for");
        assert_eq!(bed.leader(), Some(leader), "this node leads on");
        assert_eq!(bed.hand_over(leader, None), Ok(()));
        let moved = |cluster: &mut Cluster| leader_of(cluster) == Some(other);
        assert!(bed.cluster.step_until(500, moved));
        assert_eq!(bed.status(other).unwrap().term, before + 1);
    }
}

#[test]
fn a_node_whose_disk_is_full_is_not_made_leader() {
    let mut bed = Bed::new(5);
    let (leader, full, other) = bed.places();
    let disk = bed.cluster.nodes[full].disk().clone();
    disk.set_quota(Some(disk.used_bytes()));
    // Enough to use up the preallocated space of its log as well.
    for _ in 0..400 {
        assert!(bed.accepts_message(leader, SOON_MS));
    }
    bed.run(2_000);
    assert_eq!(bed.leader(), Some(leader));
    let refused = bed.hand_over(leader, Some(bed.id(full)));
    // Not only because it lags behind.
    let reason = refused.unwrap_err();
    assert!(reason.ends_with("is nearly full"), "{reason}");
    assert_eq!(bed.leader(), Some(leader), "and nothing has changed");
    assert_eq!(bed.hand_over(leader, None), Ok(()));
    let moved = |cluster: &mut Cluster| leader_of(cluster) == Some(other);
    assert!(bed.cluster.step_until(500, moved), "the one that may lead");
}

#[test]
fn a_commit_that_a_lost_leader_has_stored_is_not_refused_by_the_next_one() {
    let mut bed = Bed::new(5);
    let (leader, follower, other) = bed.places();
    let (net, broker) = bed.client(follower);
    let (mut client, at) = (Client::new(Arc::clone(&net)), broker.clone());
    let prepare = async move { (client.send_half(&at, 0, 1).await, client) };
    let Some((Outcome::Done(half), mut client)) = bed.cluster.await_client(SOON_MS, prepare) else {
        panic!("the half message was not stored");
    };
    // The next leader will refuse messages.
    let disk = bed.cluster.nodes[other].disk();
    disk.set_quota(Some(disk.used_bytes()));
    bed.run(2_000);
    let [from, to] = [leader, follower].map(|at| bed.cluster.nodes[at].id);
    let way = bed.cluster.network.way(from, to);
    let answers_lost = Way { cut: true, ..way };
    bed.cluster.network.set_way(from, to, answers_lost);
    let at = broker.clone();
    let commit = async move { client.end_transaction(&at, half, 1, true).await };
    let commit = bed.cluster.with_clients(|| tokio::spawn(commit));
    bed.run(100);
    bed.cluster.nodes[leader].kill(End::Killed);
    let outcome = bed.cluster.await_client(SOON_MS, commit).unwrap().unwrap();
    assert_eq!(bed.leader(), Some(other));
    let end = async move { Client::new(net).end(&broker, 0).await };
    assert_eq!(bed.cluster.await_client(SOON_MS, end), Some(Some(1)));
    assert_eq!(outcome, Outcome::Unknown);
}

#[test]
fn a_leader_that_is_cut_off_does_not_confirm_a_topic_that_it_already_has() {
    let mut bed = Bed::new(5);
    let (leader, ..) = bed.places();
    bed.cut_off(leader);
    let (net, broker) = bed.client(leader);
    let create = async move { Client::new(net).create_topic(&broker, 1).await };
    assert_eq!(bed.cluster.await_client(SOON_MS, create), Some(false));
}

#[test]
fn a_disk_that_all_brokers_share_does_not_send_the_leadership_round() {
    let mut bed = Bed::new(6);
    let (leader, ..) = bed.places();
    let before = bed.status(leader).unwrap().term;
    for _ in 0..4 {
        for node in &mut bed.cluster.nodes {
            node.slow = Duration::from_millis(900);
        }
        for _ in 0..3 {
            bed.accepts_message(leader, 3_000);
        }
        for node in &mut bed.cluster.nodes {
            node.slow = Duration::ZERO;
        }
        bed.run(1_000);
    }
    let now = bed.leader().unwrap();
    let after = bed.status(now).unwrap().term;
    assert_eq!((now, after), (leader, before), "nobody has a better disk");
}

#[test]
fn a_leader_whose_disk_alone_stalls_is_replaced_once() {
    let mut bed = Bed::new(7);
    let (leader, other, _) = bed.places();
    let before = bed.status(leader).unwrap().term;
    bed.cluster.nodes[leader].slow = Duration::from_secs(5);
    // An operation that waits for the disk.
    assert!(bed.accepts_message(other, SOON_MS));
    let moved = |cluster: &mut Cluster| leader_of(cluster).is_some_and(|now| now != leader);
    assert!(bed.cluster.step_until(3_000, moved), "another one leads");
    let now = bed.leader().unwrap();
    bed.cluster.nodes[leader].slow = Duration::ZERO;
    for _ in 0..20 {
        assert!(bed.accepts_message(other, SOON_MS));
        bed.run(500);
    }
    assert_eq!(bed.leader(), Some(now));
    assert_eq!(bed.status(now).unwrap().term, before + 1);
}

/// Returns a group that is led by its preferred leader, which is the first node.
fn bed_with_a_preferred_leader() -> Bed {
    let mut bed = Bed::with(7, &["preferredLeaderId=n1"]);
    bed.run(20_000);
    assert_eq!(bed.leader(), Some(0));
    bed
}

#[test]
fn a_preferred_leader_with_a_wrong_clock_hands_over_once_and_leads_again_when_that_is_right() {
    let mut bed = bed_with_a_preferred_leader();
    let before = bed.status(0).unwrap().term;
    bed.cluster.nodes[0].set_clock(600_000);
    bed.run(200_000);
    assert_ne!(bed.leader(), Some(0));
    assert_eq!(bed.status(0).unwrap().term, before + 1);
    bed.cluster.nodes[0].set_clock(0);
    bed.run(60_000);
    assert_eq!(bed.leader(), Some(0));
}

#[test]
fn a_preferred_leader_whose_disk_has_stalled_gets_the_lead_back_only_after_a_minute() {
    let mut bed = bed_with_a_preferred_leader();
    bed.cluster.nodes[0].slow = Duration::from_secs(5);
    assert!(bed.accepts_message(1, SOON_MS));
    let moved = |cluster: &mut Cluster| leader_of(cluster).is_some_and(|now| now != 0);
    assert!(bed.cluster.step_until(3_000, moved));
    bed.cluster.nodes[0].slow = Duration::ZERO;
    bed.run(SOON_MS);
    let is_back = |cluster: &mut Cluster| leader_of(cluster) == Some(0);
    assert!(!bed.cluster.step_until(50_000, is_back));
    assert!(bed.cluster.step_until(30_000, is_back));
}

#[test]
fn long_election_timeouts_also_bear_with_a_stalled_disk() {
    let calm = [
        "raftElectionTimeoutMinMs=1500",
        "raftElectionTimeoutMaxMs=2000",
    ];
    for (stall_ms, stays) in [(900, true), (5_000, false)] {
        let mut bed = Bed::with(7, &calm);
        let (leader, other, _) = bed.places();
        bed.cluster.nodes[leader].slow = Duration::from_millis(stall_ms);
        assert!(bed.accepts_message(other, SOON_MS));
        bed.run(SOON_MS);
        assert_eq!(bed.leader() == Some(leader), stays, "{stall_ms} ms");
    }
}

#[test]
fn a_group_that_starts_on_slow_disks_gets_a_leader_and_keeps_it() {
    // The winner's lease ends while its followers save their votes, or while it saves its own.
    for slow_ms in [300, 450] {
        start_on_slow_disks(Duration::from_millis(slow_ms));
    }
}

fn start_on_slow_disks(slow: Duration) {
    let mut bed = Bed::new(14);
    let start_ms = bed.cluster.now_ms + 1_000;
    for at in 0..3 {
        bed.cluster.nodes[at].kill(End::Killed);
        bed.cluster.nodes[at].slow = slow;
        bed.cluster.restart_at(at, start_ms);
    }
    let serve = |cluster: &mut Cluster| cluster.nodes.iter().all(|node| node.status().is_some());
    assert!(bed.cluster.step_until(60_000, serve), "all have started");
    let is_led = |cluster: &mut Cluster| leader_of(cluster).is_some();
    assert!(bed.cluster.step_until(SOON_MS, is_led), "somebody leads");
    assert!(bed.accepts_message(0, SOON_MS));
    let leader = bed.leader().unwrap();
    let term = bed.status(leader).unwrap().term;
    for _ in 0..10 {
        assert!(bed.accepts_message(leader, SOON_MS));
        bed.run(1_000);
    }
    assert_eq!(bed.leader(), Some(leader));
    assert_eq!(bed.status(leader).unwrap().term, term);
}

#[test]
fn on_healthy_disks_a_silent_leader_is_replaced_as_soon_as_raft_allows() {
    for under_load in [false, true] {
        let mut bed = Bed::new(16);
        for node in &mut bed.cluster.nodes {
            node.slow = Duration::from_millis(5);
        }
        if under_load {
            for at in 0..3 {
                bed.send_for_ever(at);
            }
        }
        for _ in 0..3 {
            bed.run(3_000);
            let (leader, ..) = bed.places();
            bed.cut_off(leader);
            let moved = |cluster: &mut Cluster| leader_of(cluster).is_some_and(|now| now != leader);
            // Lease and election timeout, and a second election in case both followers were candidates at once.
            let in_time = bed.cluster.step_until(1_500, moved);
            assert!(in_time, "under load: {under_load}");
            bed.cluster.free_ways();
        }
    }
}

#[test]
fn what_a_follower_has_shown_is_in_the_answers_of_a_slower_leader() {
    let mut bed = Bed::new(8);
    let (leader, follower, _) = bed.places();
    let ((net, at_leader), (_, at_follower)) = (bed.client(leader), bed.client(follower));
    bed.cluster.nodes[leader].slow = Duration::from_millis(300);
    let mut sender = Client::new(Arc::clone(&net));
    let broker = at_leader.clone();
    let send = async move {
        for id in 1..=600 {
            sender.send(&broker, 0, id).await;
        }
    };
    let look = async move {
        let mut client = Client::new(net);
        let mut looks = Vec::new();
        while looks.last().is_none_or(|(shown, _)| *shown < 600) {
            let shown = client.end_of_own(&at_follower, (0, 0)).await.unwrap();
            let answered = client.end(&at_leader, 0).await.unwrap();
            looks.push((shown, answered));
        }
        looks
    };
    let both = async move { tokio::join!(send, look).1 };
    let looks = bed.cluster.await_client(60_000, both).expect("in time");
    let older: Vec<_> = looks.iter().filter(|(shown, end)| end < shown).collect();
    assert!(older.is_empty(), "{older:?}");
    assert_eq!(bed.leader(), Some(leader));
}

#[test]
fn a_broker_that_still_looks_for_its_group_stops_when_it_is_asked_to() {
    let mut cluster = Cluster::new(NodeSettings::SMALL, 12);
    cluster.spoil_ways(Way {
        cut: true,
        ..Way::default()
    });
    cluster.step_until(1_000, |_| false);
    assert!(cluster.nodes[0].status().is_none(), "it serves already");
    cluster.nodes[0].ask_to_stop();
    let is_gone = |cluster: &mut Cluster| !cluster.nodes[0].is_up();
    assert!(cluster.step_until(1_000, is_gone));
    assert_eq!(cluster.problems, Vec::<String>::new());
}

/// Sends a heartbeat of a consumer of the first group to one broker; it counts while the connection is open.
async fn beat(client: &mut Client, broker: &str, client_id: &str) {
    let consumer = ConsumerData {
        group_name: group_name(0),
        ..ConsumerData::default()
    };
    let data = HeartbeatData {
        client_id: client_id.to_owned(),
        consumer_data_set: vec![consumer],
        ..HeartbeatData::default()
    };
    let beat = RemotingCommand::request(RequestCode::HEART_BEAT).with_body(body::encode(&data));
    assert_eq!(client.call(broker, beat).await.unwrap().code, 0);
}

/// Returns the consumers of the first group that a broker reports.
async fn consumers(client: &mut Client, broker: &str) -> Vec<String> {
    let ask = RemotingCommand::request(RequestCode::GET_CONSUMER_LIST_BY_GROUP)
        .with_ext("consumerGroup", group_name(0));
    let answer = client.call(broker, ask).await.unwrap();
    let list: ConsumerListByGroup = body::decode(&answer.body).unwrap();
    list.consumer_id_list
}

#[test]
fn consumers_share_out_the_queues_by_one_list_whichever_broker_a_moving_address_led_them_to() {
    let mut bed = Bed::with(11, &["leaderServiceAddress=10.0.0.99:10911"]);
    // Until then, brokers ask each other in any case.
    bed.run(50_000);
    let (net, _) = bed.client(0);
    let brokers = bed.cluster.brokers.lock().unwrap().clone();
    let lists = async move {
        let mut clients = Vec::new();
        for (at, broker) in brokers.iter().enumerate() {
            let mut client = Client::new(Arc::clone(&net));
            beat(&mut client, broker, &format!("consumer{at}")).await;
            clients.push(client);
        }
        let mut lists = Vec::new();
        for (client, broker) in clients.iter_mut().zip(&brokers) {
            lists.push(consumers(client, broker).await);
        }
        lists
    };
    let lists = bed.cluster.await_client(SOON_MS, lists).unwrap();
    for list in lists {
        assert_eq!(list, ["consumer0", "consumer1", "consumer2"]);
    }
}

#[test]
fn a_reset_reaches_a_consumer_that_pulls_from_a_broker_that_led_before() {
    let mut bed = Bed::with(12, &["leaderServiceAddress=10.0.0.99:10911"]);
    let (leader, other, _) = bed.places();
    for _ in 0..3 {
        assert!(bed.accepts_message(leader, SOON_MS));
    }
    let (net, new) = bed.client(leader);
    let (_, old) = bed.client(other);
    let consume = async move {
        let mut client = Client::new(net);
        let place = (0, 0);
        beat(&mut client, &old, "consumer").await;
        assert_eq!(client.commit(&old, place, 3).await, Outcome::Done(()));
        let reset = RemotingCommand::request(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET)
            .with_ext("group", group_name(0))
            .with_ext("topic", TOPIC)
            .with_ext("timestamp", 0)
            .with_ext("isForce", true);
        assert_eq!(client.call(&new, reset).await.unwrap().code, 0);
        // The consumer does not know of the reset yet, and commits its old offset.
        assert_eq!(client.commit(&old, place, 3).await, Outcome::Done(()));
        assert_eq!(client.committed(&old, place).await, Ok(Some(0)));
        let pulled = client.pull(&old, place, 3, false).await;
        assert!(matches!(pulled, Pulled::Moved(0)), "{pulled:?}");
        let pulled = client.pull(&old, place, 0, false).await;
        assert!(!matches!(pulled, Pulled::Moved(_)), "{pulled:?}");
        assert_eq!(client.commit(&old, place, 1).await, Outcome::Done(()));
        assert_eq!(client.committed(&old, place).await, Ok(Some(1)));
    };
    assert_eq!(bed.cluster.await_client(SOON_MS, consume), Some(()));
}

/// The old leader closes its connection shortly before the next heartbeat, which would go to the new leader. Until that
/// heartbeat arrives, no other consumer may take over its queues.
#[test]
fn a_consumer_that_looks_for_the_leader_does_not_stay_with_the_old_one() {
    let port = format!("leaderPort={LEADER_PORT}");
    let mut bed = Bed::with(12, &["leaderServiceAddress=10.0.0.99:10911", &port]);
    bed.run(50_000);
    let (old, new, _) = bed.places();
    let (net, first) = bed.client(old);
    let (_, second) = bed.client(new);
    let first = first.replace(&CLIENT_PORT.to_string(), &LEADER_PORT.to_string());
    let connect = async move {
        let mut clients = [Client::new(Arc::clone(&net)), Client::new(net)];
        beat(&mut clients[0], &first, "first").await;
        beat(&mut clients[1], &second, "second").await;
        clients
    };
    let _connected = bed.cluster.await_client(SOON_MS, connect).unwrap();
    let named = |bed: &mut Bed| {
        let (net, broker) = bed.client(new);
        let ask = async move { consumers(&mut Client::new(net), &broker).await };
        bed.cluster.await_client(SOON_MS, ask).unwrap()
    };
    assert_eq!(bed.hand_over(old, Some(bed.id(new))), Ok(()));
    bed.run(32_000);
    assert_eq!(named(&mut bed), ["first", "second"]);
    bed.run(20_000);
    assert_eq!(named(&mut bed), ["second"]);
}
