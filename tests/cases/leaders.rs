//! A leader can serve what its group has: all features from the start, the oldest messages, and free disk space.

use std::{sync::Arc, time::Duration};

use raftmq_client::{Queue, Start};
use raftmq_remoting::{RemotingCommand, RequestCode, SerializeType, request};
use raftmq_state::level::LEVEL_MAX;
use raftmq_telemetry::status::RaftRole;
use raftmq_tests::sim::{
    client::{Client, Pulled, TOPIC, group_name},
    cluster::Cluster,
    history::Outcome,
    net::Way,
    node::{End, Node, NodeSettings},
    scenario::mishaps::purge_alone,
};
use tokio::time::sleep;

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 15_000;
/// Longer than the invisible time of a pop and the first check of a transaction. Unit: ms.
const LATER_MS: u64 = 150_000;
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn leader(cluster: &Cluster) -> Option<usize> {
    let leads = |node: &Node| {
        node.status()
            .is_some_and(|status| status.role == RaftRole::Leader)
    };
    cluster.nodes.iter().position(leads)
}

/// Runs a client against the leader.
pub(crate) fn with_client<T: Send + 'static, F>(
    cluster: &mut Cluster,
    work: impl FnOnce(Client, String) -> F,
) -> T
where
    F: Future<Output = T> + Send + 'static,
{
    assert!(cluster.step_until(SOON_MS, |cluster| leader(cluster).is_some()));
    let broker = cluster.nodes[leader(cluster).expect("a leader")].client_address();
    let work = work(Client::new(Arc::clone(&cluster.clients_net)), broker);
    cluster
        .await_client(LATER_MS, work)
        .expect("a client that ends")
}

/// Three nodes with a topic that has message 0.
fn group(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(NodeSettings::SMALL, seed);
    with_client(&mut cluster, async |mut client, broker| {
        assert!(client.create_topic(&broker, 2).await);
        assert_eq!(client.send(&broker, 0, 0).await, Outcome::Done(0));
    });
    cluster
}

/// Makes the follower that would be the first choice by its id delete all messages so far, and returns its position.
fn shorten_one(cluster: &mut Cluster) -> usize {
    with_client(cluster, async |mut client, broker| {
        let padding = format!("padding\u{1}{}\u{2}", "x".repeat(8_000));
        for id in 100..130 {
            client.send_as(&broker, 1, id, &padding).await;
        }
    });
    let short = usize::from(leader(cluster) == Some(0));
    assert_eq!(purge_alone(cluster, short), Ok(true));
    short
}

fn let_short_log_lead(cluster: &mut Cluster) -> usize {
    let short = shorten_one(cluster);
    let (from, to) = (
        leader(cluster).expect("a leader"),
        cluster.nodes[short].raft_id(),
    );
    cluster.ask(from, SOON_MS, async move |admin| {
        admin.transfer_leader(Some(to)).await
    });
    assert!(cluster.step_until(SOON_MS, |cluster| leader(cluster) == Some(short)));
    short
}

#[test]
fn a_new_group_has_all_features_when_it_is_ready_even_without_one_member() {
    for is_whole in [true, false] {
        let mut cluster = Cluster::new(NodeSettings::SMALL, 1);
        if !is_whole {
            cluster.restart_at(2, u64::MAX);
        }
        assert!(cluster.step_until(SOON_MS, |cluster| {
            let statuses = cluster.nodes.iter().filter_map(Node::status);
            let ready: Vec<_> = statuses.filter(|status| status.ready).collect();
            assert!(ready.iter().all(|status| status.feature_level == LEVEL_MAX));
            ready.len() >= 2
        }));
    }
}

#[test]
fn nodes_that_cannot_reach_their_own_addresses_elect_a_leader() {
    let mut cluster = group(2);
    for at in 0..3 {
        let (id, cut) = (
            cluster.nodes[at].id,
            Way {
                cut: true,
                ..Way::default()
            },
        );
        cluster.network.set_way(id, id, cut);
        cluster.nodes[at].kill(End::Killed);
        cluster.restart_later(at);
    }
    let sent = with_client(&mut cluster, async |mut client, broker| {
        client.send(&broker, 0, 1).await
    });
    assert_eq!(sent, Outcome::Done(1));
}

#[test]
fn a_leader_that_stops_chooses_the_complete_log() {
    let mut cluster = group(3);
    let short = shorten_one(&mut cluster);
    cluster.step_until(2_000, |_| false);
    let old = leader(&cluster).expect("a leader");
    cluster.nodes[old].ask_to_stop();
    cluster.step_until(SOON_MS, |cluster| {
        leader(cluster).is_some_and(|new| new != old)
    });
    assert_eq!(leader(&cluster), Some(3 - old - short));
}

#[test]
fn a_leader_with_a_full_disk_makes_way_for_one_with_room() {
    let mut cluster = group(4);
    let old = leader(&cluster).expect("a leader");
    let disk = cluster.nodes[old].disk();
    disk.set_quota(Some(disk.used_bytes() + 10_000));
    assert!(cluster.step_until(SOON_MS, |cluster| {
        leader(cluster).is_some_and(|new| new != old)
    }));
    let sent = with_client(&mut cluster, async |mut client, broker| {
        client.send(&broker, 0, 1).await
    });
    assert_eq!(sent, Outcome::Done(1));
}

#[test]
fn a_popped_message_that_the_leader_has_purged_comes_again() {
    let mut cluster = group(5);
    let pop_first = async |mut client: Client, broker: String| {
        while !(client.pop(&broker, 32, 60_000).await.iter().flatten()).any(|popped| popped.id == 0)
        {
            sleep(PAUSE).await;
        }
    };
    with_client(&mut cluster, pop_first);
    let short = let_short_log_lead(&mut cluster);
    assert!(cluster.step_until(LATER_MS, |cluster| leader(cluster) != Some(short)));
    with_client(&mut cluster, pop_first);
}

#[test]
fn a_pull_passes_over_a_holder_that_is_too_full_to_lead() {
    for (stuck, able) in [(1, 2), (2, 1)] {
        let mut cluster = group(9);
        let short = let_short_log_lead(&mut cluster);
        let disk = cluster.nodes[(short + stuck) % 3].disk();
        disk.set_quota(Some(disk.used_bytes()));
        with_client(&mut cluster, async |mut client, broker| {
            // Enough to use up the preallocated space of its log as well.
            let padding = format!("padding\u{1}{}\u{2}", "x".repeat(8_000));
            for id in 200..600 {
                client.send_as(&broker, 1, id, &padding).await;
            }
            let pulled = client.pull(&broker, (0, 0), 0, false).await;
            assert_eq!(pulled, Pulled::Nothing);
        });
        let able = Some((short + able) % 3);
        assert!(cluster.step_until(SOON_MS, |cluster| leader(cluster) == able));
    }
}

#[test]
fn a_transaction_whose_half_message_the_leader_has_purged_can_be_committed() {
    let mut cluster = group(6);
    let sent = with_client(&mut cluster, async |mut client, broker| {
        client.send_half(&broker, 0, 1).await
    });
    let Outcome::Done(half) = sent else {
        unreachable!("{sent:?}");
    };
    let_short_log_lead(&mut cluster);
    let end = with_client(&mut cluster, async move |mut client, broker| {
        while client.end_transaction(&broker, half, 1, true).await != Outcome::Done(()) {
            sleep(PAUSE).await;
        }
        client.end(&broker, 0).await
    });
    assert_eq!(end, Some(2));
}

#[test]
fn a_search_and_a_reset_by_time_find_what_the_leader_has_purged() {
    let by_time = |code| {
        RemotingCommand::request(code)
            .with_ext("topic", TOPIC)
            .with_ext("group", group_name(0))
            .with_ext("queueId", 0)
            .with_ext("timestamp", 1)
    };
    let queue = Queue {
        group: &group_name(0),
        topic: TOPIC,
        queue_id: 0,
        serialize: SerializeType::Json,
    };
    for request in [
        by_time(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP),
        by_time(RequestCode::INVOKE_BROKER_TO_RESET_OFFSET),
        queue.bound_request(Start::First),
    ] {
        let (mut cluster, code) = (group(7), request.code);
        with_client(&mut cluster, async |mut client, broker| {
            client.pull(&broker, (0, 0), 0, false).await
        });
        let_short_log_lead(&mut cluster);
        let offset = with_client(&mut cluster, async move |mut client, broker| {
            let answer = loop {
                match client.call(&broker, request.clone()).await {
                    Ok(answer) if answer.code == 0 => break answer,
                    _ => sleep(PAUSE).await,
                }
            };
            match answer.ext_fields.get("offset") {
                Some(found) => Ok(found.parse().ok()),
                None => client.committed(&broker, (0, 0)).await,
            }
        });
        assert_eq!(offset, Ok(Some(0)), "{code:?}");
    }
}

#[test]
fn a_purge_counts_the_messages_that_only_other_members_have() {
    let mut cluster = group(8);
    let short = let_short_log_lead(&mut cluster);
    let preview = |cluster: &mut Cluster| {
        let answer = with_client(cluster, async |mut client, broker| {
            let preview = request::purge_topic(TOPIC, None, true);
            client.call(&broker, preview).await.unwrap()
        });
        ["messages", "silentMembers"].map(|field| answer.ext_fields.text(field).to_owned())
    };
    assert_eq!(preview(&mut cluster), ["31", "0"]);
    cluster.nodes[(short + 1) % 3].kill(End::Killed);
    assert_eq!(preview(&mut cluster), ["31", "1"]);
}

#[test]
fn a_purge_by_time_finds_what_the_leader_has_purged() {
    let mut cluster = group(9);
    cluster.step_until(SOON_MS, |_| false);
    let before_ms = with_client(&mut cluster, async |mut client, broker| {
        let earliest = RemotingCommand::request(RequestCode::GET_EARLIEST_MSG_STORETIME)
            .with_ext("topic", TOPIC)
            .with_ext("queueId", 0);
        let answer = client.call(&broker, earliest).await.unwrap();
        answer.ext_fields.text("timestamp").parse::<u64>().unwrap() + 1
    });
    let_short_log_lead(&mut cluster);
    let deleted = with_client(&mut cluster, async move |mut client, broker| {
        loop {
            let purge = request::purge_topic(TOPIC, Some(before_ms), false);
            match client.call(&broker, purge).await {
                Ok(answer) if answer.code == 0 => break answer,
                _ => sleep(PAUSE).await,
            }
        }
    });
    assert_eq!(deleted.ext_fields.text("messages"), "1");
}
