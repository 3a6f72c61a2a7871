//! Tests that pages and requests show and change only what their caller is allowed to.

use std::sync::Arc;

use raftmq_node::access::{Action, Authorizer, Caller, Listener, Permission, Resource};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, message_id};
use tokio::sync::watch;

use super::console::{PATIENCE, Served, sending};

/// Restricts browsers, and nobody else.
#[derive(Debug)]
struct Browsers(fn(Permission<'_>) -> bool);

impl Authorizer for Browsers {
    fn admits(&self, caller: &Caller) -> bool {
        caller.listener != Listener::Console || caller.address.ip().is_loopback()
    }

    fn allows(&self, caller: &Caller, permission: Permission<'_>) -> bool {
        caller.listener != Listener::Console || self.0(permission)
    }

    fn record_change(&self, _: &Caller, _operation: &str, _detail: &str) {}

    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_page_is_served_without_permission_on_the_cluster() {
    let rules = Browsers(|asked| asked.resource != Resource::Cluster);
    let served = Served::start_authorized("", Arc::new(rules)).await;
    for path in ["/", "/topics", "/monitoring", "/live", "/missing"] {
        assert_eq!(served.get(path).await.0, 403, "{path}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_reads_only_permitted_topics_and_changes_nothing() {
    let rules = Browsers(|asked| {
        matches!(asked.action, Action::Get | Action::Subscribe)
            && asked.resource != Resource::Topic("wages")
    });
    let mut served = Served::start_authorized("consoleWriteEnable=true\n", Arc::new(rules)).await;
    for (topic, code) in [("orders", 200), ("wages", 403)] {
        let create = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
            .with_ext("topic", topic)
            .with_ext("defaultTopic", "TBW102")
            .with_ext("readQueueNums", 1)
            .with_ext("writeQueueNums", 1)
            .with_ext("perm", 6)
            .with_ext("topicFilterType", "SINGLE_TAG")
            .with_ext("order", false);
        served.call(create).await;
        let delayed = sending(topic, &[("KEYS", "k"), ("DELAY", "18")]);
        let sent = served.call(delayed.with_body(format!("of-{topic}"))).await;
        let (_, at) = message_id::decode(sent.ext_fields.text("msgId")).unwrap();
        for path in [
            format!("/messages?topic={topic}"),
            format!("/messages?topic={topic}&find=k"),
            format!("/message?at={at}"),
            format!("/message/body?at={at}"),
        ] {
            assert_eq!(served.get(&path).await.0, code, "{path}");
        }
    }
    for search in ["", "&find=k"] {
        let path = format!("/messages?topic=SCHEDULE_TOPIC_XXXX{search}");
        let (_, page) = served.get(&path).await;
        assert!(page.contains("of-orders"), "{page}");
        assert!(!page.contains("of-wages"), "{page}");
    }
    for (path, form) in [
        ("/name-servers/put", "namespace=n&key=k&value=v"),
        ("/members/look", &format!("address={}", served.raft)),
    ] {
        let (_, page) = served.post(path, form).await;
        assert!(page.contains("Access denied"), "{page}");
    }
    served.stop().await;
}

/// Keeps out the clients of the remoting protocol.
#[derive(Debug)]
struct NoClients;

impl Authorizer for NoClients {
    fn admits(&self, caller: &Caller) -> bool {
        caller.listener != Listener::Remoting
    }

    fn allows(&self, caller: &Caller, _: Permission<'_>) -> bool {
        self.admits(caller)
    }

    fn record_change(&self, _: &Caller, _operation: &str, _detail: &str) {}

    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// Returns a request with every field that some handler requires.
fn well_formed(code: RequestCode) -> RemotingCommand {
    const NAMES: &str = "topic b group groupName consumerGroup producerGroup clientId key statsName statsKey username \
        brokerName lane";
    const NUMBERS: &str = "queueId queueOffset offset commitOffset maxMsgNums maxNum sysFlag flag e f g h timestamp \
        bornTimestamp beginTimestamp endTimestamp delayLevel tranStateTableOffset commitLogOffset commitOrRollback \
        readQueueNums writeQueueNums perm invisibleTime pollTime bornTime initMode brokerId";
    let body = r#"{"topic":"T","groupName":"T","consumerGroup":"T","topicConfigList":[],"groupConfigList":[],
        "topicList":["T"],"groupNameList":["T"],"mode":"POP","acks":[{"c":"T","t":"T"}]}"#;
    let mut request = RemotingCommand::request(code)
        .with_ext("topicFilterType", "SINGLE_TAG")
        .with_ext("subject", "User:T")
        .with_ext("decision", "commit")
        .with_ext("extraInfo", "0 1 1 0 0 tested 0 0")
        .with_ext("msgId", message_id::encode(([127, 0, 0, 1], 1).into(), 0));
    for (fields, value) in [(NAMES, "T"), (NUMBERS, "0")] {
        for field in fields.split(' ') {
            request.ext_fields.insert(field, value);
        }
    }
    // Older clients are told of some refusals in other ways.
    request.version = raftmq_remoting::version::V5_0_0;
    request.with_body(match code {
        RequestCode::RAFTMQ_CATALOG => r#""status""#,
        RequestCode::RAFTMQ_CHANGE_LANE => r#"{"close":{"lane":"T"}}"#,
        _ => body,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_passes_the_authorization_point() {
    let mut served = Served::start_authorized("", Arc::new(NoClients)).await;
    let (mut denied, mut others) = (0, Vec::new());
    for code in (0..300_000)
        .map(RequestCode)
        .filter(|code| code.is_supported())
    {
        let answer = served
            .clients
            .call(well_formed(code), PATIENCE)
            .await
            .unwrap();
        match (ResponseCode(answer.code), answer.remark.as_deref()) {
            (ResponseCode::NO_PERMISSION, Some("access denied")) => denied += 1,
            // It is a request to name servers or to clients.
            (ResponseCode::REQUEST_CODE_NOT_SUPPORTED, _) => {}
            other => others.push(format!("{code:?}: {other:?}")),
        }
    }
    assert!(others.is_empty() && denied > 70, "{denied}: {others:#?}");
    served.stop().await;
}
