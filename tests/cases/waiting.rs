//! Delayed messages and waiting pops in simulated time.

use std::sync::Arc;
use std::time::Duration;

use raftmq_tests::sim::client::Client;
use raftmq_tests::sim::cluster::Cluster;
use raftmq_tests::sim::faults::{Operation, Rule};
use raftmq_tests::sim::history::Outcome;
use raftmq_tests::sim::node::NodeSettings;
use tokio::time::sleep;

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 15_000;
const HOUR_MS: i64 = 3_600_000;
/// Pause of a client between retries.
const PAUSE: Duration = Duration::from_millis(50);

/// Three nodes with a topic.
struct Bed {
    cluster: Cluster,
    sent: u64,
}

impl Bed {
    fn new(seed: u64) -> Self {
        let mut bed = Self {
            cluster: Cluster::new(NodeSettings::SMALL, seed),
            sent: 0,
        };
        let (mut client, broker) = bed.client();
        let create = async move {
            while !client.create_topic(&broker, 1).await {
                sleep(PAUSE).await;
            }
        };
        assert!(bed.cluster.await_client(SOON_MS, create).is_some());
        bed
    }

    fn client(&self) -> (Client, String) {
        let net = Arc::clone(&self.cluster.clients_net);
        (Client::new(net), self.cluster.nodes[0].client_address())
    }

    /// Sends a message with these properties, retrying until it is accepted.
    fn send(&mut self, properties: &str) {
        self.sent += 1;
        let (id, properties) = (self.sent, properties.to_owned());
        let (mut client, broker) = self.client();
        let send = async move {
            while !matches!(
                client.send_as(&broker, 0, id, &properties).await,
                Outcome::Done(_)
            ) {
                sleep(PAUSE).await;
            }
        };
        let sent = self.cluster.await_client(SOON_MS, send);
        assert!(sent.is_some(), "a message that is taken");
    }

    /// Whether the queue soon has this many messages.
    fn come(&mut self, count: u64) -> bool {
        let (mut client, broker) = self.client();
        let come = async move {
            while client.end(&broker, 0).await.is_none_or(|end| end < count) {
                sleep(PAUSE).await;
            }
        };
        self.cluster.await_client(SOON_MS, come).is_some()
    }

    /// Sets all clocks to this offset from the correct time.
    fn set_clocks(&self, offset_ms: i64) {
        for node in &self.cluster.nodes {
            node.set_clock(offset_ms);
        }
    }
}

#[test]
fn timer_messages_come_also_when_the_clock_was_ahead_before() {
    let mut bed = Bed::new(1);
    bed.send(&format!("TIMER_DELAY_MS\u{1}{}\u{2}", HOUR_MS / 2));
    bed.set_clocks(HOUR_MS);
    assert!(bed.come(1), "it is due by the clock");
    bed.set_clocks(0);
    // A jump counts once the members have compared their clocks.
    bed.cluster.step_until(1_500, |_| false);
    for delay_ms in [4_000, 1_000] {
        bed.send(&format!("TIMER_DELAY_MS\u{1}{delay_ms}\u{2}"));
    }
    assert!(bed.come(3));
}

#[test]
fn delay_levels_go_on_when_a_message_was_stored_by_a_clock_that_was_ahead() {
    let mut bed = Bed::new(2);
    // Level 3: 10 s.
    let delayed = "DELAY\u{1}3\u{2}";
    bed.set_clocks(HOUR_MS);
    bed.send(delayed);
    bed.set_clocks(0);
    bed.send(delayed);
    assert!(bed.come(2));
}

/// A task that never waits would keep simulated time from advancing, and this test from ending.
#[test]
fn a_waiting_pop_does_not_spin_when_raft_has_ended() {
    let mut bed = Bed::new(3);
    // The group is at the feature level of pops once it accepts a timer message.
    bed.send("TIMER_DELAY_SEC\u{1}600\u{2}");
    let (mut client, broker) = bed.client();
    let pop = async move { client.pop(&broker, 1, 60_000).await };
    assert!(bed.cluster.await_client(500, pop).is_none(), "it waits");
    for node in &bed.cluster.nodes {
        node.disk().fail(Rule::next(Operation::Sync));
    }
    let (mut client, broker) = bed.client();
    let send = async move { client.send(&broker, 0, 0).await };
    bed.cluster.await_client(100, send);
    assert!(!bed.cluster.ends.is_empty(), "a failed sync ends a broker");
}
