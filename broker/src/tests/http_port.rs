//! Tests the probes and the admin service of a real single-node broker over its HTTP port.

use std::{sync::Arc, time::Duration};

use raftmq_api::admin::{self as api, admin_client::AdminClient};
use raftmq_host::net::{Net as _, TcpNet};
use raftmq_node::access::{Authorizer, Caller, Listener, Permission};
use tokio::{io::AsyncWriteExt as _, sync::watch, time::timeout};
use tonic::{Code, Streaming, transport::Channel};

use super::console::{PATIENCE, Served, exchange};

async fn client(served: &Served) -> AdminClient<Channel> {
    AdminClient::connect(format!("http://{}", served.http))
        .await
        .unwrap()
}

async fn status(client: &mut AdminClient<Channel>) -> api::NodeStatus {
    client
        .get_status(api::GetStatusRequest {})
        .await
        .unwrap()
        .into_inner()
}

/// Opens a stream that reports mere progress only after these tests have given up.
async fn watch(client: &mut AdminClient<Channel>) -> Streaming<api::NodeStatus> {
    let request = api::WatchStatusRequest {
        progress_interval_ms: 30_000,
    };
    client.watch_status(request).await.unwrap().into_inner()
}

async fn next(stream: &mut Streaming<api::NodeStatus>) -> api::NodeStatus {
    timeout(PATIENCE, stream.message())
        .await
        .unwrap()
        .unwrap()
        .unwrap()
}

fn put_topic(topic: &str) -> api::PutTopicRequest {
    let config = api::TopicConfig {
        perm: Some(4),
        ..api::TopicConfig::default()
    };
    api::PutTopicRequest {
        whole_cluster: false,
        topic: topic.to_owned(),
        config: Some(config),
    }
}

async fn topic(client: &mut AdminClient<Channel>, topic: &str) -> Option<api::TopicConfig> {
    let request = api::GetTopicRequest {
        topic: topic.to_owned(),
        with_stopped_groups: false,
    };
    client.get_topic(request).await.unwrap().into_inner().config
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_says_why_it_is_not_ready_and_tells_at_once_when_its_group_is_formed() {
    let served = Served::start_unformed().await;
    let mut client = client(&served).await;
    let (code, answer) = served.get("/readyz").await;
    assert!(
        code == 503 && answer.contains(&status(&mut client).await.not_ready_reason),
        "{answer}"
    );
    assert_eq!(served.get("/livez").await.0, 200);
    assert_eq!(served.get("/leader").await.0, 503);
    let elsewhere = client.put_topic(put_topic("early")).await.unwrap_err();
    assert_eq!(elsewhere.code(), Code::FailedPrecondition, "{elsewhere}");

    let mut stream = watch(&mut client).await;
    let first = next(&mut stream).await;
    let own = api::Member {
        id: 1,
        address: served.raft.to_string(),
        incarnation: first.incarnation.clone(),
    };
    let form = |incarnation: &str, members: &[api::Member]| api::FormGroupRequest {
        incarnation: incarnation.to_owned(),
        members: members.to_vec(),
    };
    let good = form(&own.incarnation, std::slice::from_ref(&own));
    for bad in [
        form(&own.incarnation, &[]),
        form(
            &own.incarnation,
            &[api::Member {
                id: 0,
                ..own.clone()
            }],
        ),
        form(
            &own.incarnation,
            &[api::Member {
                address: "n1".to_owned(),
                ..own.clone()
            }],
        ),
        form(&own.incarnation, &[own.clone(), own.clone()]),
        form("a b", &good.members),
    ] {
        let refused = client.form_group(bad).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    }
    let other_disk = client
        .form_group(form("other", &good.members))
        .await
        .unwrap_err();
    assert_eq!(other_disk.code(), Code::FailedPrecondition, "{other_disk}");
    assert!(other_disk.metadata().get("raftmq-leader-id").is_none());
    for was_formed in [false, true] {
        let formed = client.form_group(good.clone()).await.unwrap().into_inner();
        assert_eq!(formed.already_formed, was_formed);
    }
    while !next(&mut stream).await.ready {}
    assert_eq!(served.get("/readyz").await.0, 200);

    served.stop().await;
    let end = loop {
        match stream.message().await {
            Ok(message) => assert!(message.is_some(), "it ends with an error"),
            Err(end) => break end,
        }
    };
    assert_eq!(end.code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_streams_are_bounded_and_progress_alone_waits_for_its_interval() {
    let served = Served::start_with("").await;
    let mut client = client(&served).await;
    let mut streams = Vec::new();
    for _ in 0..64 {
        streams.push(watch(&mut client).await);
    }
    let refused = client
        .watch_status(api::WatchStatusRequest::default())
        .await;
    assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
    let before = next(&mut streams[63]).await.last_index;
    client.put_topic(put_topic("progress")).await.unwrap();
    while status(&mut client).await.last_index == before {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(
        timeout(Duration::from_millis(100), streams[63].message())
            .await
            .is_err()
    );
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_and_idle_connections_keep_no_probe_out() {
    let served = Served::start_with("").await;
    for request in [
        "GET /metrics HTTP/1.1\r\nX: ",
        "GET /livez HTTP/1.1\r\nHost: raftmq\r\n\r\n",
    ] {
        let mut crowd = Vec::new();
        for _ in 0..300 {
            let mut stream = TcpNet.connect(&served.http.to_string()).await.unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            crowd.push(stream);
        }
        assert_eq!(served.get("/livez").await.0, 200);
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_both_forms_of_the_status_agree() {
    let served = Served::start_with("").await;
    let status = status(&mut client(&served).await).await;
    assert_eq!(
        (status.role(), status.group.as_str()),
        (api::Role::Leader, "tested")
    );
    let (_, metrics) = served.get("/metrics").await;
    assert!(
        metrics.contains("content-type: text/plain; version=0.0.4"),
        "{metrics}"
    );
    assert!(
        metrics.contains(&format!("\nraftmq_raft_term {}\n", status.term)),
        "{metrics}"
    );
    let (_, answer) = served.get("/status").await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("content-type: application/json"), "{head}");
    let json: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(json["term"], status.term);
    assert_eq!(json["leader"], status.node_id);
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(json["diskFull"], false);
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_cannot_make_an_admin_call() {
    let served = Served::start_with("").await;
    let mut client = client(&served).await;
    client.put_topic(put_topic("T")).await.unwrap();
    // DeleteTopic of T, as a frame of gRPC.
    let message = "\0\0\0\0\x03\x0a\x01T";
    for (headers, expected) in [
        // A content type that fetch() sends to any site without a preflight request.
        (
            "Content-Type: text/plain\r\nOrigin: http://a.example\r\n",
            415,
        ),
        ("", 415),
        // A page whose own host name leads to this port.
        (
            "Content-Type: application/grpc\r\nOrigin: http://a.example\r\n",
            403,
        ),
        (
            "Content-Type: application/grpc\r\nSec-Fetch-Site: same-origin\r\n",
            403,
        ),
        ("Content-Type: application/grpc+proto\r\n", 200),
    ] {
        let request = format!(
            "POST /raftmq.admin.v1.Admin/DeleteTopic HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n{headers}\
             Content-Length: {}\r\n\r\n{message}",
            message.len()
        );
        let (code, answer) = exchange(served.http, &request).await.unwrap();
        assert_eq!(code, expected, "{headers}: {answer}");
        assert_eq!(topic(&mut client, "T").await.is_none(), code == 200);
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_and_groups_are_changed_and_a_group_takes_its_topics_along() {
    let served = Served::start_with("").await;
    let mut client = client(&served).await;
    assert_eq!(topic(&mut client, "new").await, None);
    let group = || "g".to_owned();
    let put = api::PutSubscriptionGroupRequest {
        group: group(),
        config: None,
    };
    client.put_subscription_group(put).await.unwrap();
    for name in ["new", "%RETRY%g", "%DLQ%g"] {
        client.put_topic(put_topic(name)).await.unwrap();
        assert_eq!(topic(&mut client, name).await.unwrap().perm, Some(4));
    }
    assert_eq!(
        topic(&mut client, "new").await.unwrap().read_queue_nums,
        Some(8)
    );
    let delete = |topic: &str| api::DeleteTopicRequest {
        topic: topic.to_owned(),
    };
    let refused = client.delete_topic(delete("a\nb")).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    client.delete_topic(delete("new")).await.unwrap();
    let delete = api::DeleteSubscriptionGroupRequest { group: group() };
    client.delete_subscription_group(delete).await.unwrap();
    for name in ["new", "%RETRY%g", "%DLQ%g"] {
        assert_eq!(topic(&mut client, name).await, None, "{name}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_follows_a_drain_and_a_group_cannot_lose_all_voters() {
    let served = Served::start_with("").await;
    let mut client = client(&served).await;
    for drain in [true, false] {
        let request = api::SetDrainRequest {
            drain,
            notice_ms: u32::MAX,
        };
        client.set_drain(request).await.unwrap();
        let is_shown = async {
            while status(&mut client).await.drain.map(|one| one.drained) != drain.then_some(false) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, is_shown).await.unwrap();
    }
    let refused = client
        .change_membership(api::ChangeMembershipRequest::default())
        .await;
    assert_eq!(refused.unwrap_err().code(), Code::InvalidArgument);
    served.stop().await;
}

/// Keeps out the callers of the admin service.
#[derive(Debug)]
struct NoAdministrators;

impl Authorizer for NoAdministrators {
    fn admits(&self, caller: &Caller) -> bool {
        caller.listener != Listener::Admin
    }

    fn allows(&self, caller: &Caller, _: Permission<'_>) -> bool {
        self.admits(caller)
    }

    fn record_change(&self, _: &Caller, _: &str, _: &str) {}

    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_client_gets_only_the_probes() {
    let served = Served::start_authorized("", Arc::new(NoAdministrators)).await;
    for (path, code) in [
        ("/metrics", 403),
        ("/status", 403),
        ("/livez", 200),
        ("/readyz", 200),
    ] {
        assert_eq!(served.get(path).await.0, code, "{path}");
    }
    let mut client = client(&served).await;
    let status = client.get_status(api::GetStatusRequest {}).await;
    let stream = client
        .watch_status(api::WatchStatusRequest::default())
        .await;
    let moved = client
        .transfer_leader(api::TransferLeaderRequest::default())
        .await;
    for error in [status.err(), stream.err(), moved.err()] {
        assert_eq!(error.unwrap().code(), Code::PermissionDenied);
    }
    served.stop().await;
}
