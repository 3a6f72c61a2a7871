//! Sends that are repeated while leaders die: none is stored twice, and none is dropped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_state::level::LEVEL_MAX;
use raftmq_telemetry::status::RaftRole;
use raftmq_tests::sim::{
    client::{Client, Pulled, TOPIC},
    cluster::Cluster,
    history::Outcome,
    node::{End, NodeSettings},
};
use tokio::time::sleep;

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 15_000;
const PAUSE: Duration = Duration::from_millis(10);
const PRODUCERS: u64 = 6;
const ROUNDS: u64 = 8;

/// Three nodes with a topic of one queue, which has a window.
struct Bed {
    cluster: Cluster,
    /// Queue offsets by message id.
    acknowledged: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl Bed {
    fn new(seed: u64) -> Self {
        let mut bed = Self {
            cluster: Cluster::new(NodeSettings::SMALL, seed),
            acknowledged: Arc::default(),
        };
        let leader = bed.leader();
        let (mut client, broker) = (bed.client(), bed.address(leader));
        let create = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
            .with_ext("topic", TOPIC)
            .with_ext("defaultTopic", "TBW102")
            .with_ext("readQueueNums", 1)
            .with_ext("writeQueueNums", 1)
            .with_ext("perm", 6)
            .with_ext("topicFilterType", "SINGLE_TAG")
            .with_ext("attributes", "+dedup.window=600");
        let answer = bed
            .cluster
            .await_client(SOON_MS, async move { client.call(&broker, create).await });
        assert_eq!(
            ResponseCode(answer.unwrap().unwrap().code),
            ResponseCode::SUCCESS
        );
        bed
    }

    fn client(&self) -> Client {
        Client::new(Arc::clone(&self.cluster.clients_net))
    }

    fn address(&self, at: usize) -> String {
        self.cluster.nodes[at].client_address()
    }

    /// Waits until all nodes are ready, and returns the one that leads.
    fn leader(&mut self) -> usize {
        let leader = |cluster: &Cluster| {
            let statuses: Option<Vec<_>> = cluster.nodes.iter().map(|node| node.status()).collect();
            let statuses = statuses.filter(|all| {
                all.iter()
                    .all(|one| one.ready && one.feature_level == LEVEL_MAX)
            })?;
            statuses
                .iter()
                .position(|status| status.role == RaftRole::Leader)
        };
        assert!(
            self.cluster
                .step_until(SOON_MS, |cluster| leader(cluster).is_some())
        );
        leader(&self.cluster).unwrap()
    }

    /// Kills these nodes while producers send, and starts them again a second later. Without keys a producer has one
    /// attempt, at the first broker; with keys it tries all in turn.
    fn kill_under_load(&mut self, round: u64, killed: &[usize], brokers: &[usize], has_keys: bool) {
        let is_over = Arc::new(AtomicBool::new(false));
        let brokers: Vec<String> = brokers.iter().map(|at| self.address(*at)).collect();
        let producers = Vec::from_iter((0..PRODUCERS).map(|producer| {
            let (mut client, brokers) = (self.client(), brokers.clone());
            let (is_over, acknowledged) = (Arc::clone(&is_over), Arc::clone(&self.acknowledged));
            let produce = async move {
                let mut brokers = brokers.iter().cycle().peekable();
                for id in ((round * PRODUCERS + producer) << 20..)
                    .take_while(|_| !is_over.load(Ordering::Relaxed))
                {
                    let key = if has_keys {
                        format!("DEDUP_KEY\u{1}{id}\u{2}")
                    } else {
                        String::new()
                    };
                    let place = loop {
                        match client.send_as(brokers.peek().unwrap(), 0, id, &key).await {
                            Outcome::Done(place) => break place,
                            failed => {
                                assert!(has_keys, "message {id} at a member that lives: {failed:?}")
                            }
                        }
                        brokers.next();
                        sleep(PAUSE).await;
                    };
                    acknowledged.lock().unwrap().insert(id, place.queue_offset);
                }
            };
            self.cluster.with_clients(|| tokio::spawn(produce))
        }));
        self.cluster.step_until(100 + round, |_| false);
        for at in killed {
            self.cluster.nodes[*at].kill(End::Killed);
            self.cluster.restart_at(*at, self.cluster.now_ms + 1_000);
        }
        is_over.store(true, Ordering::Relaxed);
        let ended = self
            .cluster
            .await_client(SOON_MS, futures::future::try_join_all(producers));
        ended.unwrap().unwrap();
    }

    /// Returns the ids of the stored messages by their offsets.
    fn stored(&mut self) -> BTreeMap<u64, u64> {
        let leader = self.leader();
        let (mut client, broker) = (self.client(), self.address(leader));
        let read = async move {
            let mut stored = BTreeMap::new();
            while let Pulled::Found(found) = client
                .pull(&broker, (0, 0), stored.len() as u64, false)
                .await
            {
                stored.extend(
                    found
                        .iter()
                        .map(|message| (message.place.queue_offset, message.id)),
                );
            }
            stored
        };
        self.cluster.await_client(SOON_MS, read).unwrap()
    }

    fn check_each_is_stored_once(&mut self) {
        let stored = self.stored();
        let acknowledged = self.acknowledged.lock().unwrap();
        assert!(acknowledged.len() as u64 > ROUNDS * PRODUCERS);
        assert_eq!(
            BTreeSet::from_iter(stored.values()).len(),
            stored.len(),
            "some are there twice"
        );
        assert_eq!(
            stored,
            acknowledged
                .iter()
                .map(|(id, offset)| (*offset, *id))
                .collect()
        );
    }
}

#[test]
fn a_member_that_loses_its_leader_repeats_forwarded_sends() {
    let mut bed = Bed::new(1);
    for round in 0..ROUNDS {
        let leader = bed.leader();
        bed.kill_under_load(round, &[leader], &[(leader + 1) % 3], false);
    }
    bed.check_each_is_stored_once();
}

#[test]
fn keys_hold_across_failovers_and_restarts_of_all_members() {
    let mut bed = Bed::new(2);
    for round in 0..ROUNDS {
        let leader = bed.leader();
        let all = [leader, (leader + 1) % 3, (leader + 2) % 3];
        bed.kill_under_load(
            round,
            &all[..if round % 2 == 0 { 1 } else { 3 }],
            &all,
            true,
        );
    }
    bed.check_each_is_stored_once();
}

#[test]
fn a_consumer_may_send_a_message_again_with_a_delay_at_any_leader() {
    let mut bed = Bed::new(3);
    for count in 1..=ROUNDS {
        let leader = bed.leader();
        let (mut client, broker) = (bed.client(), bed.address(leader));
        let send = async move {
            for _ in 0..2 {
                let sent = client
                    .send_as(
                        &broker,
                        0,
                        1,
                        "DEDUP_KEY\u{1}k\u{2}TIMER_DELAY_MS\u{1}500\u{2}",
                    )
                    .await;
                assert!(matches!(sent, Outcome::Done(_)));
            }
            while client.end(&broker, 0).await < Some(count) {
                sleep(PAUSE).await;
            }
        };
        assert!(
            bed.cluster.await_client(SOON_MS, send).is_some(),
            "message {count} was dropped"
        );
        if count % 2 == 0 {
            bed.cluster.nodes[leader].kill(End::Killed);
            bed.cluster.restart_at(leader, bed.cluster.now_ms + 1_000);
        }
    }
    assert_eq!(bed.stored().len() as u64, ROUNDS);
}
