//! A master and its slaves in simulated time: what slaves serve, what a promotion loses, and what happens to the old
//! master. Each test is short and has one change made by an operator; `simulation.rs` has long runs with faults.

use std::{sync::Arc, time::Duration};

use raftmq_config::BrokerRole;
use raftmq_http::{Admin, AdminError};
use raftmq_telemetry::status::RaftRole;
use raftmq_tests::sim::{
    client::{Client, Pulled},
    cluster::Cluster,
    history::Outcome,
    image::Crash,
    master_slave::{Scenario, is_complete, master},
    net::Way,
    node::{End, NodeSettings},
    trial::play,
};

/// Time limit for a master to start and connect to its slaves. Unit: ms.
const READY_MS: u64 = 30_000;
/// Time limit for promoting a slave whose master does not answer. Unit: ms.
const ALONE_MS: u64 = 60_000;
/// How long an old master may continue that can reach its successor: less than the interval of its regular checks.
/// Unit: ms.
const GIVES_WAY_MS: u64 = 3_000;
/// How long a promoted slave is away. Unit: ms.
const DAYS_MS: i64 = 3 * 24 * 3_600_000;
/// A link on which nothing passes.
const CUT: Way = Way {
    cut: true,
    latency_ms: (2, 3),
    loses_one_in: 0,
};

fn nothing_is_wrong(scenario: Scenario, master: BrokerRole, seed: u64) {
    let report = play(scenario, master, seed);
    assert_eq!(report.problems, Vec::<String>::new(), "{scenario:?}");
    assert!(report.acknowledged > 0, "{report:?}");
    assert!(
        report.faults.contains_key(&format!("{scenario:?}")),
        "{report:?}"
    );
}

#[test]
fn a_slave_takes_the_place_of_a_dead_master_which_comes_back_and_acknowledges_nothing() {
    nothing_is_wrong(Scenario::DeadMaster, BrokerRole::AsyncMaster, 1);
}

#[test]
fn what_a_sync_master_has_acknowledged_outlives_it_when_it_is_cut_off() {
    nothing_is_wrong(Scenario::LostMaster, BrokerRole::SyncMaster, 2);
}

#[test]
fn a_slave_becomes_the_master_by_its_file() {
    nothing_is_wrong(Scenario::ByFile, BrokerRole::SyncMaster, 3);
}

#[test]
fn a_master_and_its_slaves_become_a_group_that_elects_and_back() {
    nothing_is_wrong(Scenario::Group, BrokerRole::AsyncMaster, 4);
}

/// A master with two slaves, and a topic with one queue.
struct Trio {
    cluster: Cluster,
}

impl Trio {
    fn start(seed: u64) -> Self {
        let settings = NodeSettings {
            master: Some(BrokerRole::AsyncMaster),
            ..NodeSettings::SMALL
        };
        let mut cluster = Cluster::new(settings, seed);
        assert!(cluster.step_until(READY_MS, |cluster| is_complete(cluster)));
        let (net, broker) = (
            Arc::clone(&cluster.clients_net),
            cluster.nodes[0].client_address(),
        );
        let create = async move { Client::new(net).create_topic(&broker, 1).await };
        assert_eq!(cluster.await_client(READY_MS, create), Some(true));
        Self { cluster }
    }

    /// Sends a message to the master; returns `None` when there is no answer in time.
    fn send(&mut self, id: u64, most_ms: u64) -> Option<Outcome<u64>> {
        self.send_to(0, id, most_ms)
    }

    /// Like [`Self::send`], to any broker.
    fn send_to(&mut self, at: usize, id: u64, most_ms: u64) -> Option<Outcome<u64>> {
        let net = Arc::clone(&self.cluster.clients_net);
        let broker = self.cluster.nodes[at].client_address();
        let send = async move { Client::new(net).send(&broker, 0, id).await };
        self.cluster.await_client(most_ms, send)
    }

    /// Returns the messages that a broker serves.
    fn shown(&mut self, at: usize) -> Vec<u64> {
        let net = Arc::clone(&self.cluster.clients_net);
        let broker = self.cluster.nodes[at].client_address();
        let pull = async move { Client::new(net).pull(&broker, (0, 0), 0, false).await };
        match self.cluster.await_client(READY_MS, pull) {
            Some(Pulled::Found(found)) => found.iter().map(|message| message.id).collect(),
            _ => Vec::new(),
        }
    }

    /// Changes the links between the master and its first `slaves` slaves. Clients can still reach the master.
    fn set_ways(&self, slaves: usize, way: Way) {
        let master = &self.cluster.nodes[0];
        for slave in &self.cluster.nodes[1..=slaves] {
            self.cluster.network.set_way(master.id, slave.id, way);
            self.cluster.network.set_way(slave.id, master.id, way);
        }
    }

    /// Promotes the first slave without its master.
    fn promote(&mut self) -> Option<Result<bool, AdminError>> {
        let promote = |admin: Arc<Admin>| async move { admin.promote(true).await };
        self.cluster.ask(1, ALONE_MS, promote)
    }

    /// Waits until every slave serves exactly these messages.
    fn all_show(&mut self, wanted: &[u64]) {
        for at in 1..3 {
            let seen = (0..100).any(|_| {
                self.cluster.step_until(100, |_| false);
                self.shown(at) == wanted
            });
            assert!(seen, "{:?} and not {wanted:?}", self.shown(at));
        }
    }
}

#[test]
fn a_slave_shows_nothing_that_its_master_may_still_lose() {
    let mut trio = Trio::start(5);
    assert_eq!(trio.send(10, 3_000), Some(Outcome::Done(0)));
    trio.all_show(&[10]);
    let last = |trio: &Trio, at: usize| trio.cluster.nodes[at].status().unwrap().last_index;
    // Let the master finish what else it writes after a start.
    trio.cluster.step_until(500, |_| false);
    let before = last(&trio, 1);
    // The slaves persist the message long before the master does.
    trio.cluster.nodes[0].slow = Duration::from_secs(3);
    assert_eq!(trio.send(11, 1_000), None);
    assert!(
        last(&trio, 1) > before && last(&trio, 2) > before,
        "it is there"
    );
    assert_eq!((trio.shown(1), trio.shown(2)), (vec![10], vec![10]));
    trio.cluster.nodes[0].kill(End::PowerCut(Crash::Lost));
    trio.cluster.nodes[0].slow = Duration::ZERO;
    trio.cluster.restart_later(0);
    let is_back = |cluster: &mut Cluster| is_complete(cluster) && master(cluster) == Some(0);
    assert!(trio.cluster.step_until(READY_MS, is_back));
    assert_eq!(trio.send(12, 3_000), Some(Outcome::Done(1)));
    trio.all_show(&[10, 12]);
    assert_eq!(trio.cluster.ends, [], "no slave has more than its master");
}

#[test]
fn a_master_that_was_replaced_gives_way_as_soon_as_it_reaches_a_slave() {
    let mut trio = Trio::start(6);
    trio.cluster.step_until(500, |_| false);
    trio.set_ways(2, CUT);
    // The slaves must notice that the master is gone.
    trio.cluster.step_until(4_000, |_| false);
    let promoted = trio.promote();
    assert!(matches!(promoted, Some(Ok(true))), "{promoted:?}");
    let leads = |cluster: &mut Cluster| master(cluster) == Some(1);
    assert!(trio.cluster.step_until(ALONE_MS, leads));
    assert_eq!(
        trio.send(20, 3_000),
        Some(Outcome::Done(0)),
        "it cannot know"
    );
    trio.set_ways(2, Way::default());
    let gives_way = |cluster: &mut Cluster| {
        let status = cluster.nodes[0].status();
        status.is_none_or(|status| status.role != RaftRole::Leader)
    };
    assert!(trio.cluster.step_until(GIVES_WAY_MS, gives_way));
}

#[test]
fn no_slave_takes_the_place_of_a_master_that_another_slave_hears() {
    let mut trio = Trio::start(7);
    // All have the same log, and no more is written.
    trio.cluster.step_until(500, |_| false);
    trio.set_ways(1, CUT);
    trio.cluster.step_until(4_000, |_| false);
    let refused = trio.promote();
    assert!(
        matches!(&refused, Some(Err(AdminError::Precondition(reason))) if reason.contains("hears from it")),
        "{refused:?}"
    );
    // The other slave notices within seconds that the master is gone.
    trio.cluster.nodes[0].kill(End::Killed);
    let promoted = trio.promote();
    assert!(matches!(promoted, Some(Ok(true))), "{promoted:?}");
}

#[test]
fn a_promoted_master_that_was_away_for_days_does_not_replace_the_one_that_leads_since() {
    let mut trio = Trio::start(8);
    assert_eq!(trio.send(40, 3_000), Some(Outcome::Done(0)));
    trio.all_show(&[40]);
    // The other slave does not learn of the promotion, and stays with the old master.
    let (first, second) = (trio.cluster.nodes[1].id, trio.cluster.nodes[2].id);
    let set_ways = |trio: &Trio, way: Way| {
        trio.cluster.network.set_way(first, second, way);
        trio.cluster.network.set_way(second, first, way);
    };
    set_ways(&trio, CUT);
    trio.cluster.nodes[0].kill(End::Killed);
    trio.cluster.step_until(4_000, |_| false);
    let promoted = trio.promote();
    assert!(matches!(promoted, Some(Ok(true))), "{promoted:?}");
    let leads = |cluster: &mut Cluster, at| master(cluster) == Some(at);
    assert!(
        trio.cluster
            .step_until(ALONE_MS, |cluster| leads(cluster, 1))
    );
    assert_eq!(trio.send_to(1, 41, 3_000), Some(Outcome::Done(1)));
    trio.cluster.nodes[1].kill(End::Killed);
    for node in &trio.cluster.nodes {
        node.set_clock(DAYS_MS);
    }
    trio.cluster.restart_later(0);
    assert!(
        trio.cluster
            .step_until(READY_MS, |cluster| leads(cluster, 0))
    );
    assert_eq!(trio.send(42, 3_000), Some(Outcome::Done(1)));
    set_ways(&trio, Way::default());
    trio.cluster.restart_later(1);
    let is_refused = |cluster: &mut Cluster| {
        let mut ends = cluster.ends.iter();
        ends.any(|(_, _, reason)| reason.contains("has two logs"))
    };
    let refused = trio.cluster.step_until(READY_MS, is_refused);
    assert!(refused, "last ends: {:?}", trio.cluster.ends);
    // It is restarted repeatedly, also while the new master is away.
    trio.cluster.nodes[0].kill(End::Killed);
    trio.cluster.step_until(15_000, |_| false);
    assert_eq!(master(&trio.cluster), None);
    trio.cluster.restart_later(0);
    assert!(
        trio.cluster
            .step_until(READY_MS, |cluster| leads(cluster, 0))
    );
    assert_eq!(trio.shown(0), [40, 42]);
}
