//! Tests the HTTP port over a free port of the loopback interface.

mod callers;
mod fake_raft;

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::Router;
use futures::FutureExt as _;
use raftmq_api::admin::{self as api, admin_client::AdminClient};
use raftmq_host::net::{Net as _, TcpNet};
use raftmq_telemetry::{metrics::Metrics, status::RaftRole};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{Semaphore, watch},
    task::JoinHandle,
};
use tonic::{Code, transport::Channel};

use self::fake_raft::FakeRaft;
use super::{
    AdminError, AdminOps, serve_on,
    service::{STREAMS_MAX, StatusFeed, check_address, check_voters, progress_interval},
};

/// Timeout for anything in these tests.
const PATIENCE: Duration = Duration::from_secs(20);

/// A served port and the fake broker behind it.
struct Served {
    address: SocketAddr,
    raft: Arc<FakeRaft>,
    stop: watch::Sender<bool>,
    server: JoinHandle<io::Result<()>>,
}

impl Served {
    async fn start() -> Self {
        let raft = FakeRaft::new();
        Self::start_with(Arc::clone(&raft), Some(raft)).await
    }

    async fn start_with(raft: Arc<FakeRaft>, admin: Option<Arc<FakeRaft>>) -> Self {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = TcpNet.bind(any_port).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopping) = watch::channel(false);
        let admin = admin.map(|admin| admin as Arc<dyn AdminOps>);
        let metrics = Arc::new(Metrics::new());
        let server = tokio::spawn(serve_on(listener, admin, Router::new(), metrics, stopping));
        Self {
            address,
            raft,
            stop,
            server,
        }
    }

    /// Sends an HTTP/1.1 GET, and returns head and body of the response.
    async fn get(&self, path: &str) -> (String, String) {
        let request = format!("GET {path} HTTP/1.1\r\nHost: raftmq\r\nConnection: close\r\n\r\n");
        let answer = self.exchange(request.as_bytes()).await;
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_ascii_lowercase(), body.to_owned())
    }

    async fn exchange(&self, request: &[u8]) -> Vec<u8> {
        let mut stream = TcpNet.connect(&self.address.to_string()).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        tokio::time::timeout(PATIENCE, read).await.unwrap().unwrap();
        answer
    }

    async fn client(&self) -> AdminClient<Channel> {
        AdminClient::connect(format!("http://{}", self.address))
            .await
            .unwrap()
    }

    /// Stops the port and waits until it has ended.
    async fn stop(self) {
        self.stop.send_replace(true);
        let ended = tokio::time::timeout(PATIENCE, self.server).await.unwrap();
        ended.unwrap().unwrap();
    }
}

#[tokio::test]
async fn probes_follow_the_raft_side_and_say_why() {
    let served = Served::start().await;
    let (head, body) = served.get("/readyz").await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert_eq!(body, "ok\n");

    served.raft.change(|status| {
        status.ready = false;
        status.not_ready_reason = Some("no leader is known".to_owned());
    });
    let (head, body) = served.get("/readyz").await;
    assert!(head.starts_with("http/1.1 503"), "{head}");
    assert_eq!(body, "no leader is known\n");
    let (head, _) = served.get("/livez").await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    *served.raft.stuck.lock().unwrap() = Some("raft does not answer".to_owned());
    let (head, body) = served.get("/livez").await;
    assert!(head.starts_with("http/1.1 503"), "{head}");
    assert_eq!(body, "raft does not answer\n");
    served.stop().await;
}

#[tokio::test]
async fn unfinished_requests_and_idle_connections_keep_no_probe_out() {
    let requests: [&[u8]; 2] = [
        b"GET /metrics HTTP/1.1\r\nX: ",
        b"GET /livez HTTP/1.1\r\nHost: raftmq\r\n\r\n",
    ];
    for request in requests {
        let served = Served::start().await;
        let mut crowd = Vec::new();
        for _ in 0..300 {
            let mut stream = TcpNet.connect(&served.address.to_string()).await.unwrap();
            stream.write_all(request).await.unwrap();
            crowd.push(stream);
        }
        assert_eq!(served.get("/livez").await.1, "ok\n");
        drop(crowd);
        served.stop().await;
    }
}

#[tokio::test]
async fn metrics_and_status_show_the_newest_status() {
    let served = Served::start().await;
    served.raft.change(|status| status.term = 8);
    let (head, body) = served.get("/metrics").await;
    assert!(head.starts_with("http/1.1 200"), "{head}");
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );
    assert!(body.contains("\nraftmq_raft_term 8\n"), "{body}");
    assert!(
        body.contains("\nraftmq_connections{listener=\"http\"} 1\n"),
        "{body}"
    );

    let (head, body) = served.get("/status").await;
    assert!(head.contains("content-type: application/json"), "{head}");
    let json: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(json["term"], 8);
    assert_eq!(json["leader"], 1);
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(json["diskUsedPercent"], 91);
    assert_eq!(json["diskFull"], false);
    let (head, _) = served.get("/unknown").await;
    assert!(head.starts_with("http/1.1 404"), "{head}");
    served.stop().await;
}

#[tokio::test]
async fn a_status_stream_tells_a_role_change_at_once_and_ends_with_the_node() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let request = api::WatchStatusRequest {
        progress_interval_ms: 30_000,
    };
    let mut stream = client.watch_status(request).await.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap();
    assert_eq!(first.role(), api::Role::Leader);
    assert_eq!(first.term, 7);
    assert_eq!(first.voters.len(), 3);
    assert_eq!(first.purged_index, None);
    assert_eq!(first.peers[0].lag_entries, 3);
    assert_eq!(first.addresses.unwrap().broker, "127.0.0.1:30911");

    served.raft.change(|status| {
        status.role = RaftRole::Follower;
        status.term = 8;
        status.leader_id = Some(2);
    });
    let next = tokio::time::timeout(PATIENCE, stream.message()).await;
    let next = next.unwrap().unwrap().unwrap();
    assert_eq!(next.role(), api::Role::Follower);
    assert_eq!((next.term, next.leader_id), (8, Some(2)));

    served.stop().await;
    let end = stream.message().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable);
}

#[tokio::test]
async fn operations_arrive_checked_and_failures_tell_the_reaction() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let status = client.get_status(api::GetStatusRequest {}).await.unwrap();
    let status = status.into_inner();
    assert_eq!(status.group, "broker-a");
    assert_eq!(status.config_hash, "c0ffee");
    let end = (status.last_term, status.log_end, status.newest_message_ms);
    assert_eq!(end, (6, 1_801_234, 5));
    assert!(!status.version.is_empty());

    client
        .transfer_leader(api::TransferLeaderRequest { to: 0 })
        .await
        .unwrap();
    let learner = api::AddLearnerRequest {
        id: 4,
        address: "n4.peers:40911".to_owned(),
        incarnation: "disk-4".to_owned(),
    };
    client.add_learner(learner).await.unwrap();
    let voters = api::ChangeMembershipRequest {
        voters: vec![4, 2, 1],
        expected_voters: vec![3, 2, 1],
        force: true,
    };
    client.change_membership(voters.clone()).await.unwrap();
    let learner = api::RemoveLearnerRequest { id: 3 };
    client.remove_learner(learner).await.unwrap();
    let nobody = api::ChangeMembershipRequest::default();
    let refused = client.change_membership(nobody).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(
        *served.raft.asked.lock().unwrap(),
        [
            "transfer_leader None",
            "add_learner 4 n4.peers:40911 disk-4",
            "change_membership {1, 2, 4} of Some({1, 2, 3}), force true",
            "remove_learner 3",
        ]
    );

    *served.raft.answer.lock().unwrap() = Err(AdminError::NotLeader { leader: Some(3) });
    let elsewhere = client.change_membership(voters).await.unwrap_err();
    assert_eq!(elsewhere.code(), Code::FailedPrecondition);
    let leader = elsewhere.metadata().get("raftmq-leader-id").unwrap();
    assert_eq!(leader.to_str().unwrap(), "3");
    served.stop().await;
}

#[tokio::test]
async fn a_web_page_cannot_change_the_group() {
    let served = Served::start().await;
    // ChangeMembership to voter 1 alone, as a frame of gRPC.
    let message = b"\0\0\0\0\x03\x0a\x01\x01";
    for (headers, status) in [
        // A content type that fetch() sends to any site without a preflight request.
        (
            "Content-Type: text/plain\r\nOrigin: http://a.example\r\n",
            "415",
        ),
        ("", "415"),
        // A page whose own host name leads to this port.
        (
            "Content-Type: application/grpc\r\nOrigin: http://a.example\r\n",
            "403",
        ),
        (
            "Content-Type: application/grpc\r\nSec-Fetch-Site: same-origin\r\n",
            "403",
        ),
        ("Content-Type: application/grpc+proto\r\n", "200"),
    ] {
        let head = format!(
            "POST /raftmq.admin.v1.Admin/ChangeMembership HTTP/1.1\r\nHost: a.example\r\n\
             Connection: close\r\n{headers}Content-Length: {}\r\n\r\n",
            message.len()
        );
        let answer = served.exchange(&[head.as_bytes(), message].concat()).await;
        let answer = String::from_utf8_lossy(&answer);
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{headers}: {answer}"
        );
        assert_eq!(
            served.raft.asked.lock().unwrap().len(),
            usize::from(status == "200")
        );
    }
    served.stop().await;
}

#[tokio::test]
async fn a_group_is_formed_of_well_formed_members_and_a_wrong_node_says_so() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let member = |id: u64, address: &str| api::Member {
        id,
        address: address.to_owned(),
        incarnation: format!("disk-{id}"),
    };
    let request = |members: &[api::Member]| api::FormGroupRequest {
        incarnation: "disk-1".to_owned(),
        members: members.to_vec(),
    };
    let good = request(&[member(1, "n1:1"), member(2, "n2:1")]);
    let formed = client.form_group(good.clone()).await.unwrap().into_inner();
    assert!(formed.already_formed);
    assert_eq!(
        *served.raft.asked.lock().unwrap(),
        ["form_group disk-1: 1 n1:1 disk-1, 2 n2:1 disk-2"]
    );
    for bad in [
        request(&[]),
        request(&[member(0, "n1:1")]),
        request(&[member(1, "n1")]),
        request(&[member(1, "n1:1"), member(1, "n2:1")]),
        api::FormGroupRequest {
            incarnation: "a b".to_owned(),
            ..good.clone()
        },
    ] {
        let refused = client.form_group(bad).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    }
    let reason = "this node's incarnation is disk-9, not disk-1".to_owned();
    *served.raft.answer.lock().unwrap() = Err(AdminError::Precondition(reason.clone()));
    let refused = client.form_group(good).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), reason);
    assert!(refused.metadata().get("raftmq-leader-id").is_none());
    served.stop().await;
}

#[tokio::test]
async fn a_broker_name_is_drained_after_a_notice_and_its_status_says_what_is_left() {
    let served = Served::start().await;
    let mut client = served.client().await;
    for (drain, notice_ms) in [(true, 0), (true, 1_000), (true, u32::MAX), (false, 0)] {
        let request = api::SetDrainRequest { drain, notice_ms };
        client.set_drain(request).await.unwrap();
    }
    assert_eq!(
        *served.raft.asked.lock().unwrap(),
        [
            "set_drain Some(40s)",
            "set_drain Some(1s)",
            "set_drain Some(600s)",
            "set_drain None"
        ]
    );
    let status = client.get_status(api::GetStatusRequest {}).await;
    let status = status.unwrap().into_inner();
    let drain = status.drain.unwrap();
    assert_eq!((drain.closed, drain.drained), (true, false));
    assert_eq!(drain.waits_for, ["delayed messages"]);
    assert_eq!(status.config_files, ["a", "b"]);
    assert_eq!(status.config_problem, "regionId must be a text");
    served.stop().await;
}

#[tokio::test]
async fn a_slave_is_asked_what_its_promotion_takes_before_it_is_promoted() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let looked = client.get_promotion(api::GetPromotionRequest {}).await;
    let looked = looked.unwrap().into_inner();
    assert_eq!((looked.log_end, looked.missing_entries), (700, 2));
    assert_eq!((looked.hands_over, looked.silence_ms), (false, 3_000));
    for without_master in [false, true] {
        let request = api::PromoteRequest { without_master };
        let promoted = client.promote(request).await.unwrap().into_inner();
        assert_eq!(promoted.restarts, without_master);
    }
    assert_eq!(
        *served.raft.asked.lock().unwrap(),
        ["promotion", "promote false", "promote true"]
    );
    let reason = "the master of a runs".to_owned();
    *served.raft.answer.lock().unwrap() = Err(AdminError::Precondition(reason.clone()));
    let refused = client.promote(api::PromoteRequest::default()).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), reason);
    served.stop().await;
}

#[tokio::test]
async fn topics_and_groups_are_changed_by_the_requests_of_tools() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let get = |topic: &str| api::GetTopicRequest {
        topic: topic.to_owned(),
    };
    let known = client.get_topic(get("known")).await.unwrap().into_inner();
    assert_eq!(known.config.unwrap().write_queue_nums, Some(4));
    let unknown = client.get_topic(get("unknown")).await.unwrap();
    assert_eq!(unknown.into_inner().config, None);

    let put = api::PutTopicRequest {
        whole_cluster: false,
        topic: "new".to_owned(),
        config: Some(api::TopicConfig {
            perm: Some(4),
            ..api::TopicConfig::default()
        }),
    };
    client.put_topic(put.clone()).await.unwrap();
    let delete = api::DeleteTopicRequest {
        topic: "old".to_owned(),
    };
    client.delete_topic(delete).await.unwrap();
    let delete = api::DeleteSubscriptionGroupRequest {
        group: "g".to_owned(),
    };
    client.delete_subscription_group(delete).await.unwrap();
    let put_group = api::PutSubscriptionGroupRequest {
        group: "g".to_owned(),
        config: None,
    };
    client.put_subscription_group(put_group).await.unwrap();
    let asked = std::mem::take(&mut *served.raft.asked.lock().unwrap());
    let (first, others) = asked.split_first().unwrap();
    for part in [
        "18 ",
        "\"topicName\":\"new\"",
        "\"perm\":4",
        "\"readQueueNums\":8",
    ] {
        assert!(first.contains(part), "{first} lacks {part}");
    }
    let (last, deletions) = others.split_last().unwrap();
    assert_eq!(
        *deletions,
        [
            "215 old",
            "forget old",
            "207 g",
            "215 %RETRY%g",
            "forget %RETRY%g",
            "215 %DLQ%g",
            "forget %DLQ%g",
        ]
    );
    assert!(last.starts_with("200 ") && last.contains("\"groupName\":\"g\""));

    let nameless = api::DeleteTopicRequest {
        topic: "a\nb".to_owned(),
    };
    let refused = client.delete_topic(nameless).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(served.raft.asked.lock().unwrap().is_empty());

    *served.raft.answer.lock().unwrap() = Err(AdminError::NotLeader { leader: Some(3) });
    let elsewhere = client.put_topic(put).await.unwrap_err();
    assert_eq!(elsewhere.code(), Code::FailedPrecondition);
    assert!(elsewhere.metadata().get("raftmq-leader-id").is_some());
    served.stop().await;
}

#[tokio::test]
async fn without_raft_there_are_metrics_and_probes_only() {
    let served = Served::start_with(FakeRaft::new(), None).await;
    for (path, code) in [
        ("/metrics", "200"),
        ("/livez", "200"),
        ("/readyz", "200"),
        ("/status", "404"),
    ] {
        let (head, _) = served.get(path).await;
        assert!(
            head.starts_with(&format!("http/1.1 {code}")),
            "{path}: {head}"
        );
    }
    served.stop().await;
}

#[tokio::test]
async fn status_streams_are_bounded() {
    let served = Served::start().await;
    let mut client = served.client().await;
    let request = api::WatchStatusRequest::default();
    let mut streams = Vec::new();
    for _ in 0..STREAMS_MAX {
        streams.push(client.watch_status(request).await.unwrap());
    }
    let refused = client.watch_status(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    served.stop().await;
}

#[tokio::test]
async fn progress_alone_waits_for_its_interval() {
    let raft = FakeRaft::new();
    let (_stop, stopping) = watch::channel(false);
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    let ops = Arc::clone(&raft) as Arc<dyn AdminOps>;
    let mut feed = StatusFeed::new(ops, stopping, PATIENCE, permit);
    feed.next().await.unwrap().unwrap();
    raft.change(|status| status.last_index = Some(121));
    assert!(feed.next().now_or_never().is_none());
    raft.change(|status| status.leader_id = None);
    let message = feed.next().now_or_never().unwrap().unwrap().unwrap();
    assert_eq!((message.last_index, message.leader_id), (Some(121), None));
}

#[test]
fn arguments_are_checked_for_form() {
    for good in ["n1:40911", "10.0.0.1:1", "[::1]:40911", "a.b.svc:65535"] {
        assert_eq!(check_address(good), Ok(()), "{good}");
    }
    for bad in [
        "",
        "n1",
        ":40911",
        "n1:",
        "n1:0",
        "n1:65536",
        "::1:40911",
        "n 1:40911",
    ] {
        assert!(check_address(bad).is_err(), "{bad}");
    }
    assert_eq!(check_voters(&[3, 1]), Ok(BTreeSet::from([1, 3])));
    for bad in [&[][..], &[0], &[1, 1], &[1; 32]] {
        assert!(check_voters(bad).is_err(), "{bad:?}");
    }
    assert_eq!(progress_interval(0), Duration::from_secs(1));
    assert_eq!(progress_interval(1), Duration::from_millis(100));
    assert_eq!(progress_interval(u32::MAX), Duration::from_secs(30));
}
