//! Clocks that are days ahead or behind, while retention runs.

use std::{sync::Arc, time::Duration};

use raftmq_telemetry::status::RaftRole;
use raftmq_tests::sim::{
    client::Client,
    cluster::Cluster,
    history::Outcome,
    node::{End, Node, NodeSettings},
    random::Random,
};
use tokio::time::sleep;

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 15_000;
/// Longer than the interval of retention. Unit: ms.
const CLEANED_MS: u64 = 12_000;
/// Longer than a broker without witnesses doubts its clock. Unit: ms.
const DOUBTED_MS: u64 = 301_000;
const DAY_MS: i64 = 86_400_000;
/// More messages than a segment holds.
const SEGMENT: u64 = 120;
const PAUSE: Duration = Duration::from_millis(50);

/// Brokers that delete at any hour what is three days old.
struct Bed {
    cluster: Cluster,
    sent: u64,
}

impl Bed {
    fn new(nodes: u8, seed: u64, clock_ms: i64, line: &str) -> Self {
        let settings = NodeSettings {
            nodes,
            segment_bytes: 32 << 10,
            ..NodeSettings::SMALL
        };
        let mut cluster = Cluster::new(settings, seed);
        let hours: Vec<String> = (0..24).map(|hour| format!("{hour:02}")).collect();
        for node in &mut cluster.nodes {
            node.set_clock(clock_ms);
            let hours = format!("deleteWhen={}", hours.join(";"));
            node.lines = vec!["fileReservedTime=72".to_owned(), hours, line.to_owned()];
        }
        let mut bed = Self { cluster, sent: 0 };
        bed.at_leader(|mut client, broker| async move {
            while !client.create_topic(&broker, 2).await {
                sleep(PAUSE).await;
            }
        });
        bed
    }

    fn leader(&mut self) -> usize {
        let leads = |node: &Node| {
            node.status()
                .is_some_and(|status| status.role == RaftRole::Leader)
        };
        assert!(
            self.cluster
                .step_until(SOON_MS, |cluster| cluster.nodes.iter().any(leads))
        );
        self.cluster.nodes.iter().position(leads).unwrap()
    }

    fn at_leader<T: Send + 'static, F>(&mut self, work: impl FnOnce(Client, String) -> F) -> T
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (leader, net) = (self.leader(), Arc::clone(&self.cluster.clients_net));
        let work = work(
            Client::new(net),
            self.cluster.nodes[leader].client_address(),
        );
        self.cluster.await_client(SOON_MS, work).unwrap()
    }

    fn send_as(&mut self, queue: u32, count: u64, properties: String) {
        let ids = self.sent..self.sent + count;
        self.sent += count;
        self.at_leader(|mut client, broker| async move {
            for id in ids {
                while !matches!(
                    client.send_as(&broker, queue, id, &properties).await,
                    Outcome::Done(_)
                ) {
                    sleep(PAUSE).await;
                }
            }
        });
    }

    fn send(&mut self, count: u64) {
        self.send_as(0, count, String::new());
    }

    /// Sends a message to queue 1 that is due after this time.
    fn send_later(&mut self, delay_ms: i64) {
        self.send_as(1, 1, format!("TIMER_DELAY_MS\u{1}{delay_ms}\u{2}"));
    }

    fn delivered(&mut self) -> u64 {
        self.at_leader(|mut client, broker| async move { client.end(&broker, 1).await.unwrap() })
    }

    fn wait(&mut self, ms: u64) {
        self.cluster.step_until(ms, |_| false);
    }

    /// Restarts these nodes with their clocks at this offset.
    fn restart(&mut self, nodes: impl IntoIterator<Item = usize>, clock_ms: i64) {
        for at in nodes {
            self.cluster.nodes[at].kill(End::Killed);
            self.cluster.nodes[at].set_clock(clock_ms);
            self.cluster.restart_at(at, 0);
        }
        let is_ready = |node: &Node| node.status().is_some_and(|status| status.ready);
        assert!(
            self.cluster
                .step_until(SOON_MS, |cluster| cluster.nodes.iter().all(is_ready))
        );
    }

    fn make_leader(&mut self, at: usize) {
        let (leader, id) = (self.leader(), self.cluster.nodes[at].raft_id());
        if leader != at {
            // A node with a wrong clock may have handed over again before this returns.
            self.cluster.ask(leader, SOON_MS, |admin| async move {
                admin.transfer_leader(Some(id)).await
            });
        }
    }

    /// Returns the first offset of queue 0 at each node.
    fn beginnings(&mut self) -> Vec<u64> {
        let brokers: Vec<String> = self
            .cluster
            .nodes
            .iter()
            .map(Node::client_address)
            .collect();
        self.at_leader(|mut client, _| async move {
            let mut offsets = Vec::new();
            for broker in brokers {
                offsets.push(client.begin_of_own(&broker, 0).await.unwrap());
            }
            offsets
        })
    }

    /// Asks every node, which spares the hour for which a broker without witnesses waits.
    fn delete_expired(&mut self) {
        let brokers: Vec<String> = self
            .cluster
            .nodes
            .iter()
            .map(Node::client_address)
            .collect();
        self.at_leader(|mut client, _| async move {
            for broker in brokers {
                client.delete_expired(&broker).await;
            }
        });
        self.wait(CLEANED_MS);
    }

    /// Returns the right time, if the clock of the first node is off by this much.
    fn now_ms(&mut self, clock_ms: i64) -> u64 {
        self.wait(1_000);
        let now_ms = self.cluster.nodes[0].wall_clock_ms();
        self.wait(1_000);
        now_ms.strict_add_signed(-clock_ms)
    }

    /// Resets a group to a time, and returns its offset in queue 0; `None` if the reset is refused.
    fn reset(&mut self, time_ms: u64) -> Option<u64> {
        self.at_leader(|mut client, broker| async move {
            // Creates the group.
            client.end_of_own(&broker, (0, 0)).await.unwrap();
            let is_reset = client.reset(&broker, 0, time_ms).await;
            let offset = client.committed(&broker, (0, 0)).await.unwrap();
            is_reset.then(|| offset.unwrap())
        })
    }

    fn has_purged(&self) -> bool {
        let purged = |node: &Node| node.status().unwrap().purged_index.is_some();
        self.cluster.nodes.iter().any(purged)
    }

    fn skewed(&mut self) -> Vec<usize> {
        let nodes = 0..self.cluster.nodes.len();
        let is_skewed = |at: &usize| {
            let problems = self
                .cluster
                .ask(*at, SOON_MS, |admin| async move { admin.problems() });
            problems
                .unwrap()
                .iter()
                .any(|problem| problem.reason == "ClockSkew")
        };
        nodes.filter(is_skewed).collect()
    }
}

#[test]
fn one_wrong_clock_at_a_time_deletes_nothing_and_moves_no_timer() {
    let (mut bed, mut random) = (Bed::new(3, 1, 0, ""), Random::new(1));
    bed.send_later(2 * DAY_MS);
    for round in 1..=6 {
        let wrong = random.below(3) as usize;
        let days = (4 + random.below(400) as i64) * if round % 2 == 0 { 1 } else { -1 };
        match round % 3 {
            0 => bed.restart([wrong], days * DAY_MS),
            _ => bed.cluster.nodes[wrong].set_clock(days * DAY_MS),
        }
        bed.make_leader(wrong);
        bed.send_later(5_000);
        bed.send(SEGMENT);
        bed.wait(CLEANED_MS);
        assert!(!bed.has_purged(), "round {round}");
        assert_eq!(bed.delivered(), round, "only the short timers");
        assert_eq!(bed.skewed(), [wrong]);
        bed.cluster.nodes[wrong].set_clock(0);
        bed.wait(3_000);
        assert_eq!(bed.skewed(), [0; 0]);
    }
}

#[test]
fn a_leader_whose_clock_is_overruled_hands_over() {
    let mut bed = Bed::new(3, 2, 0, "");
    bed.send(1);
    let first = bed.leader();
    bed.cluster.nodes[first].set_clock(60_000);
    bed.wait(3_000);
    assert_ne!(bed.leader(), first);
}

/// Below level 7 a leader that starts with a wrong clock stamps by it, as every earlier release did.
#[test]
fn times_that_go_back_in_the_log_delete_no_earlier_message() {
    let mut bed = Bed::new(3, 3, 0, "");
    bed.send(10);
    bed.restart([0], -5 * DAY_MS);
    // At first it stamps by its newest message.
    bed.wait(DOUBTED_MS);
    bed.make_leader(0);
    bed.send(2 * SEGMENT);
    bed.restart([0], 0);
    bed.send(10);
    // Only the consume queue on the disk now tells of the first ten.
    bed.restart(0..3, 0);
    bed.delete_expired();
    assert!(!bed.has_purged());
}

#[test]
fn a_group_deletes_what_is_old_by_all_of_its_clocks_and_no_more() {
    let mut bed = Bed::new(3, 4, -5 * DAY_MS, "");
    bed.send(2 * SEGMENT);
    bed.restart(0..3, 0);
    bed.send(2 * SEGMENT);
    bed.wait(CLEANED_MS);
    assert!(!bed.has_purged(), "the clocks have only just come forward");
    bed.restart(0..3, 0);
    bed.wait(CLEANED_MS);
    let beginnings = bed.beginnings();
    let is_right = |first: &u64| (SEGMENT..=2 * SEGMENT).contains(first);
    assert!(beginnings.iter().all(is_right), "{beginnings:?}");
}

#[test]
fn a_single_broker_does_not_believe_a_jump_at_once() {
    let mut bed = Bed::new(1, 5, 0, "");
    bed.send_later(2 * DAY_MS);
    for days in [-5, 5] {
        bed.cluster.nodes[0].set_clock(days * DAY_MS);
        bed.send_later(5_000);
        bed.send(SEGMENT);
        bed.wait(CLEANED_MS);
        assert_eq!(bed.skewed(), [0]);
    }
    assert_eq!(bed.delivered(), 2);
    // The second time, its newest message agrees with the wrong clock.
    for _ in 0..2 {
        bed.restart([0], 5 * DAY_MS);
        bed.send(1);
        bed.wait(CLEANED_MS);
        assert!(!bed.has_purged());
    }
    bed.delete_expired();
    assert!(!bed.has_purged());
}

#[test]
fn a_single_broker_remembers_that_its_downtime_may_have_been_a_step() {
    let mut bed = Bed::new(1, 6, -5 * DAY_MS, "");
    bed.send(2 * SEGMENT);
    for days in [0, 0, 2, 4, 9] {
        bed.restart([0], days * DAY_MS);
        bed.send(1);
        bed.delete_expired();
        assert!(!bed.has_purged());
    }
}

#[test]
fn a_reset_finds_what_was_stamped_while_all_clocks_were_behind() {
    for nodes in [1, 3] {
        let mut bed = Bed::new(nodes, 7, -5 * DAY_MS, "");
        bed.send(10);
        let during_ms = bed.now_ms(-5 * DAY_MS);
        bed.send(20);
        bed.cluster.nodes.iter().for_each(|node| node.set_clock(0));
        bed.wait(3_000);
        bed.send(5);
        assert_eq!(bed.reset(during_ms), Some(10), "of {nodes}");
        bed.wait(DOUBTED_MS + 3_000);
        let after_ms = bed.now_ms(0);
        bed.send(5);
        bed.restart(0..usize::from(nodes), DAY_MS);
        bed.send(5);
        assert_eq!(bed.reset(during_ms), Some(10), "of {nodes}");
        assert_eq!(bed.reset(after_ms), Some(35), "of {nodes}");
        assert_eq!(bed.reset(after_ms + 3_600_000), Some(40), "in the downtime");
    }
}

#[test]
fn a_member_that_was_down_hears_of_a_correction() {
    let mut bed = Bed::new(3, 9, -DAY_MS, "");
    bed.send(10);
    let during_ms = bed.now_ms(-DAY_MS);
    bed.send(20);
    bed.cluster.nodes[2].kill(End::Killed);
    bed.cluster.nodes.iter().for_each(|node| node.set_clock(0));
    bed.wait(5_000);
    bed.cluster.restart_at(2, 0);
    bed.wait(5_000);
    bed.make_leader(2);
    assert_eq!(bed.reset(during_ms), Some(10));
    assert_eq!(bed.leader(), 2);
}

#[test]
fn a_reset_finds_what_a_single_broker_stamped_after_its_clock_went_back() {
    let mut bed = Bed::new(1, 8, 0, "");
    bed.send(10);
    bed.cluster.nodes[0].set_clock(-DAY_MS);
    bed.wait(DOUBTED_MS + 3_000);
    let during_ms = bed.now_ms(-DAY_MS);
    bed.send(20);
    assert_eq!(bed.reset(during_ms), Some(0));
    for clock_ms in [-DAY_MS, 0] {
        bed.restart([0], clock_ms);
        assert_eq!(bed.reset(during_ms), Some(0), "after a restart");
    }
}
