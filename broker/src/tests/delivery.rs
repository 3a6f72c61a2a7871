//! Messages on their way from producer to consumer, at a real single-node broker.

use std::net::SocketAddr;

use raftmq_host::{
    framing::frame_io,
    net::{Net as _, TcpNet},
};
use raftmq_remoting::{
    LanguageCode, RemotingCommand, RequestCode, ResponseCode,
    body::{self, SubscriptionGroupConfig},
    message::views,
    message_id,
    properties::Properties,
    version,
};
use raftmq_store::{Disk as _, RealDisk};
use tokio::time::{Duration, sleep, timeout};

use super::console::{PATIENCE, Served};

async fn started() -> Served {
    Served::start_with("").await
}

async fn put_topic(served: &mut Served, topic: &str, queues: u32) {
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
        .with_ext("topic", topic)
        .with_ext("defaultTopic", "TBW102")
        .with_ext("readQueueNums", queues)
        .with_ext("writeQueueNums", queues)
        .with_ext("perm", 6)
        .with_ext("topicFilterType", "SINGLE_TAG")
        .with_ext("order", false);
    served.call(request).await;
}

async fn put_group(served: &mut Served, group: &str) {
    let group = SubscriptionGroupConfig::new(group);
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    served.call(request.with_body(body::encode(&group))).await;
}

/// Builds a send to queue `queue_id`.
fn sending(topic: &str, queue_id: u32, body: &str, pairs: &[(&str, &str)]) -> RemotingCommand {
    let properties = Properties::from_iter(pairs.iter().copied());
    RemotingCommand::request(RequestCode::SEND_MESSAGE)
        .with_ext("producerGroup", "tests")
        .with_ext("topic", topic)
        .with_ext("queueId", queue_id)
        .with_ext("sysFlag", 0)
        .with_ext("bornTimestamp", 0)
        .with_ext("flag", 0)
        .with_ext("properties", properties.as_str())
        .with_body(body.to_owned())
}

fn pulling(group: &str, topic: &str, queue_id: u32, offset: u64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::PULL_MESSAGE)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", queue_id)
        .with_ext("queueOffset", offset)
        .with_ext("maxMsgNums", 32)
        .with_ext("sysFlag", 4)
        .with_ext("subscription", "*")
}

fn popping(group: &str, topic: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::POP_MESSAGE)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", -1)
        .with_ext("maxMsgNums", 32)
        .with_ext("invisibleTime", 60_000)
        .with_ext("pollTime", 0)
}

/// Retries until the request succeeds: the broker's feature level is raised shortly after its start.
async fn call_until_done(served: &mut Served, request: RemotingCommand) -> RemotingCommand {
    let done = async {
        loop {
            let answer = served.clients.call(request.clone(), PATIENCE).await;
            let answer = answer.unwrap();
            if answer.code == 0 {
                return answer;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, done).await.unwrap()
}

/// Returns the bodies of the messages in a response.
fn bodies(answer: &RemotingCommand) -> Vec<String> {
    let all = views(&answer.body).map(|view| view.unwrap().body().to_vec());
    all.map(|body| String::from_utf8(body).unwrap()).collect()
}

/// `%RETRY%order_pay` is the retry topic of group `order_pay`, and of group `order` for topic `pay`.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_cannot_send_to_another_through_a_retry_topic_that_they_share() {
    let mut served = started().await;
    put_topic(&mut served, "pay", 1).await;
    put_group(&mut served, "order_pay").await;
    let shared = "%RETRY%order_pay";
    let sent_back = [("RETRY_TOPIC", "bills")];
    served.call(sending(shared, 0, "pulled", &sent_back)).await;
    let forged = [("ORIGIN_GROUP", "order"), ("1ST_POP_TIME", "1")];
    served.call(sending(shared, 0, "forged", &forged)).await;
    served.call(sending("pay", 0, "popped", &[])).await;
    let pulled = served.call(pulling("order_pay", shared, 0, 0)).await;
    assert_eq!(bodies(&pulled), ["pulled", "forged"]);
    assert_eq!(pulled.ext_fields.get("nextBeginOffset"), Some("2"));
    let popped = call_until_done(&mut served, popping("order", "pay")).await;
    assert_eq!(bodies(&popped), ["popped"]);
    served.stop().await;
}

/// Pulls a queue from its beginning until it has `count` messages.
async fn await_messages(
    served: &mut Served,
    topic: &str,
    queue_id: u32,
    count: usize,
) -> Vec<String> {
    let came = async {
        loop {
            let pulled = served
                .clients
                .call(pulling("g", topic, queue_id, 0), PATIENCE);
            let found = bodies(&pulled.await.unwrap());
            if found.len() >= count {
                return found;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, came).await.unwrap()
}

/// Builds the request that commits a half message, from the response to its send.
fn committing(sent: &RemotingCommand) -> RemotingCommand {
    let field = |name| sent.ext_fields.get(name).unwrap();
    let (_, address) = message_id::decode(field("msgId")).unwrap();
    RemotingCommand::request(RequestCode::END_TRANSACTION)
        .with_ext("producerGroup", "tests")
        .with_ext("tranStateTableOffset", field("queueOffset"))
        .with_ext("commitLogOffset", address)
        .with_ext("commitOrRollback", 8)
        .with_ext("msgId", field("transactionId"))
}

#[tokio::test(flavor = "multi_thread")]
async fn what_waits_reaches_consumers_although_its_queue_is_hidden_meanwhile() {
    let mut served = started().await;
    put_topic(&mut served, "T", 4).await;
    let half = [("TRAN_MSG", "true"), ("PGROUP", "tests")];
    let half = call_until_done(&mut served, sending("T", 3, "half", &half)).await;
    let delayed = [("DELAY", "1")];
    served.call(sending("T", 3, "delayed", &delayed)).await;
    let timer = [("TIMER_DELAY_MS", "1500")];
    served.call(sending("T", 3, "timer", &timer)).await;
    put_topic(&mut served, "T", 2).await;
    served.call(committing(&half)).await;
    let mut found = await_messages(&mut served, "T", 1, 3).await;
    found.sort_unstable();
    assert_eq!(found, ["delayed", "half", "timer"]);
    served.stop().await;
}

/// Returns where a group starts in queue 0 of a topic.
async fn place_in(served: &mut Served, group: &str, topic: &str) -> String {
    let request = RemotingCommand::request(RequestCode::QUERY_CONSUMER_OFFSET)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", 0);
    let answer = served.call(request).await;
    answer.ext_fields.get("offset").unwrap().to_owned()
}

/// Makes the client a member of group `g`.
async fn join(served: &mut Served) {
    let member = r#"{"clientID":"c","producerDataSet":[],"consumerDataSet":[{"groupName":"g",
        "messageModel":"CLUSTERING","consumeType":"CONSUME_PASSIVELY","subscriptionDataSet":[]}]}"#;
    let beat = RemotingCommand::request(RequestCode::HEART_BEAT).with_body(member);
    served.call(beat).await;
}

async fn delete_topic(served: &mut Served, topic: &str) {
    let request = RemotingCommand::request(RequestCode::DELETE_TOPIC_IN_BROKER);
    served.call(request.with_ext("topic", topic)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_made_again_is_consumed_from_its_first_message() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    for body in ["a", "b", "c"] {
        served.call(sending("T", 0, body, &[])).await;
    }
    join(&mut served).await;
    // The offset sent along with it waits to be committed together with others.
    let pull = pulling("g", "T", 0, 2).with_ext("sysFlag", 5);
    served.call(pull.with_ext("commitOffset", 2)).await;
    delete_topic(&mut served, "T").await;
    put_topic(&mut served, "T", 1).await;
    served.call(sending("T", 0, "new", &[])).await;
    assert_eq!(place_in(&mut served, "g", "T").await, "0");
    // The consumer continues at its old offset.
    let pull = served.clients.call(pulling("g", "T", 0, 3), PATIENCE);
    let told = pull.await.unwrap();
    let next = told.ext_fields.get("nextBeginOffset");
    assert_eq!((told.code, next), (21, Some("0")));
    served.stop().await;
}

/// The leader does not know the consumer: after a failover, for example, the whole group may be connected elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_another_replica_begins_a_topic_that_is_made_again_with_its_first_message() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    served.call(sending("T", 0, "new", &[])).await;
    // With this field a replica forwards its client's request.
    for (field, expected) in [("commitsOffsets", "0"), ("none", "1")] {
        let pull = pulling("g", "T", 0, 3).with_ext(field, true);
        let told = served.clients.call(pull, PATIENCE).await.unwrap();
        let next = told.ext_fields.get("nextBeginOffset");
        assert_eq!((told.code, next), (21, Some(expected)), "{field}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_was_not_told_its_offset_goes_on_where_its_group_is() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    for body in ["a", "b", "c"] {
        served.call(sending("T", 0, body, &[])).await;
    }
    join(&mut served).await;
    let commit = RemotingCommand::request(RequestCode::UPDATE_CONSUMER_OFFSET)
        .with_ext("consumerGroup", "g")
        .with_ext("topic", "T")
        .with_ext("queueId", 0)
        .with_ext("commitOffset", 2);
    served.call(commit).await;
    let pull = pulling("g", "T", 0, 0).with_ext("queueOffset", -1);
    let told = served.clients.call(pull, PATIENCE).await.unwrap();
    let next = told.ext_fields.get("nextBeginOffset");
    assert_eq!((told.code, next), (21, Some("2")));
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_does_not_wait_for_a_topic_that_was_deleted() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    let mut consumer = served.connect().await;
    let pull = pulling("g", "T", 0, 0).with_ext("sysFlag", 6);
    let pull = pull.with_ext("suspendTimeoutMillis", 15_000);
    let waits = tokio::spawn(async move { consumer.call(pull, PATIENCE).await.unwrap() });
    sleep(Duration::from_millis(200)).await;
    delete_topic(&mut served, "T").await;
    // Sooner than its next look.
    let told = timeout(Duration::from_secs(4), waits).await.unwrap();
    assert_ne!(told.unwrap().code, 0);
    served.stop().await;
}

/// Otherwise the group would ask where the queue ends, and miss a message that arrives in between.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_begins_an_empty_queue_at_its_first_message() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    assert_eq!(place_in(&mut served, "g", "T").await, "0");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_level_may_be_longer_than_the_log_keeps_messages() {
    let settings = "messageDelayLevel=1m 3h 7d\nfileReservedTime=48\n";
    let mut served = Served::start_with(settings).await;
    put_topic(&mut served, "T", 1).await;
    let timer = [("TIMER_DELAY_SEC", "600")];
    call_until_done(&mut served, sending("T", 0, "timer", &timer)).await;
    for level in ["2", "3"] {
        let delayed = sending("T", 0, level, &[("DELAY", level)]);
        served.call(delayed).await;
    }
    let pull = pulling("TOOLS_CONSUMER", "rmq_sys_wheel_timer", 0, 0);
    let waiting = served.call(pull).await;
    // Timer messages are rewritten before the log deletes them.
    assert_eq!(bodies(&waiting), ["timer", "3"]);
    served.stop().await;
}

/// With a namespace, the reply topic does not exist yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_reply_reaches_whoever_waits_for_it_also_by_a_new_topic() {
    let mut served = started().await;
    let stream = TcpNet.connect(&served.address).await.unwrap();
    let (mut reader, mut writer) = frame_io::open(stream, PATIENCE);
    let asker =
        r#"{"clientID":"asker","producerDataSet":[{"groupName":"p"}],"consumerDataSet":[]}"#;
    let beat = RemotingCommand::request(RequestCode::HEART_BEAT).with_body(asker);
    writer.send(&beat).await.unwrap();
    assert_eq!(reader.next().await.unwrap().unwrap().code, 0);
    let waits = tokio::spawn(async move {
        let pushed = reader.next().await.unwrap().unwrap();
        let taken = RemotingCommand::response_to(&pushed, ResponseCode::SUCCESS);
        writer.send(&taken).await.unwrap();
        pushed
    });
    let to_asker = [("REPLY_TO_CLIENT", "asker"), ("CORRELATION_ID", "1")];
    let reply = sending("ns%DefaultCluster_REPLY_TOPIC", 0, "yes", &to_asker);
    let reply = reply.with_ext("defaultTopic", "TBW102");
    let mut reply = reply.with_ext("defaultTopicQueueNums", 4);
    reply.code = RequestCode::SEND_REPLY_MESSAGE.0;
    call_until_done(&mut served, reply).await;
    let pushed = timeout(PATIENCE, waits).await.unwrap().unwrap();
    let code = RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT.0;
    assert_eq!((pushed.code, &pushed.body[..]), (code, &b"yes"[..]));
    for host in ["bornHost", "storeHost"] {
        let host = pushed.ext_fields.text(host);
        assert!(host.parse::<SocketAddr>().is_ok(), "{host}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_reaches_a_limit_of_groups_is_told_what_to_do() {
    let served = started().await;
    let mut group = SubscriptionGroupConfig::new("g");
    // The catalog takes it, but it is longer than a command may be. Filling the table itself would take longer.
    let long = "x".repeat(raftmq_state::limits::ATTRIBUTES_BYTES_MAX - 10);
    group.attributes.insert("+note".to_owned(), long);
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    let request = request.with_body(body::encode(&group));
    let mut client = served.connect().await;
    let told = client.call(request, PATIENCE).await.unwrap();
    assert_eq!(told.code, ResponseCode::SYSTEM_ERROR.0);
    assert!(told.remark.unwrap().contains("delete unused ones"));
    served.stop().await;
}

/// Without its topic, the request is refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_takes_every_refusal_for_no_offset_gets_a_success_without_one() {
    let served = started().await;
    let mut client = served.connect().await;
    let mut question = RemotingCommand::request(RequestCode::QUERY_CONSUMER_OFFSET);
    let told = client.call(question.clone(), PATIENCE).await;
    assert_eq!(told.unwrap().code, 1);
    (question.language, question.version) = (LanguageCode::JAVA, version::V4_9_8);
    let told = client.call(question, PATIENCE).await.unwrap();
    assert_eq!((told.code, told.ext_fields.get("offset")), (0, None));
    served.stop().await;
}

/// Other members would repair the message, but this broker is alone.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_message_does_not_hide_the_others_of_its_topic_from_a_search() {
    let log = tempfile::tempdir().unwrap();
    let settings = format!(
        "messageIndexEnable=false\ncommitLogTailBytes=1048576\nstorePathCommitLog={}\n",
        log.path().display()
    );
    let mut served = Served::start_with(&settings).await;
    put_topic(&mut served, "T", 1).await;
    for (key, body) in [("a", "whole"), ("b", "to be damaged")] {
        served.call(sending("T", 0, body, &[("KEYS", key)])).await;
    }
    // These push it out of memory.
    for _ in 0..3 {
        let body = "x".repeat(500_000);
        served.call(sending("T", 0, &body, &[])).await;
    }
    let segment = log.path().join(format!("{:020}", 0));
    let bytes = std::fs::read(&segment).unwrap();
    let wanted = b"to be damaged";
    let at = bytes.windows(wanted.len()).position(|part| part == wanted);
    let file = RealDisk.open(&segment).unwrap();
    file.write_all_at(b"T", at.unwrap() as u64).unwrap();
    let asking = |key: &str| {
        RemotingCommand::request(RequestCode::QUERY_MESSAGE)
            .with_ext("topic", "T")
            .with_ext("key", key)
            .with_ext("maxNum", 32)
            .with_ext("beginTimestamp", 0)
            .with_ext("endTimestamp", i64::MAX)
    };
    assert_eq!(bodies(&served.call(asking("a")).await), ["whole"]);
    let damaged = served.clients.call(asking("b"), PATIENCE).await.unwrap();
    assert_eq!(damaged.code, ResponseCode::QUERY_NOT_FOUND.0);
    assert!(damaged.remark.unwrap().contains("damaged"));
    served.stop().await;
}

/// Both have read a message that their expression does not select, before they began to wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_pull_or_pop_that_waits_does_not_hold_up_the_other_requests_of_its_connection() {
    let mut served = Served::start_with("enablePropertyFilter=true\n").await;
    put_topic(&mut served, "T", 1).await;
    // Until the feature level allows pops.
    served.call(sending("T", 0, "other", &[("a", "2")])).await;
    call_until_done(&mut served, popping("first", "T")).await;
    let pull = pulling("g", "T", 0, 0)
        .with_ext("sysFlag", 6)
        .with_ext("suspendTimeoutMillis", 60_000)
        .with_ext("expressionType", "SQL92")
        .with_ext("subscription", "a = 1");
    let pop = popping("p", "T")
        .with_ext("pollTime", 60_000)
        .with_ext("expType", "SQL92")
        .with_ext("exp", "a = 1");
    let stream = TcpNet.connect(&served.address).await.unwrap();
    let (mut reader, mut writer) = frame_io::open(stream, PATIENCE);
    for (parked, waiting) in [(1, pull), (2, pop)] {
        writer.send(&waiting).await.unwrap();
        let line = format!("parked_pulls {parked}\n");
        let is_parked = async {
            while !served.get("/metrics").await.1.contains(&line) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, is_parked).await.unwrap();
        // It needs all the memory that the responses of a connection may take.
        let mut topics = RemotingCommand::request(RequestCode::GET_ALL_TOPIC_CONFIG);
        topics.opaque = 77;
        writer.send(&topics).await.unwrap();
        let answer = timeout(PATIENCE, reader.next()).await.unwrap();
        let answer = answer.unwrap().unwrap();
        assert_eq!((answer.opaque, answer.code), (77, 0));
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_system_group_has_a_limit_too() {
    let mut served = started().await;
    put_topic(&mut served, "T", 1).await;
    served.call(sending("T", 0, "one", &[])).await;
    served.call(pulling("CID_ONSAPI_short", "T", 0, 0)).await;
    let long = pulling(&format!("CID_ONSAPI_{}", "x".repeat(10_000)), "T", 0, 0);
    let refused = served.clients.call(long, PATIENCE).await.unwrap();
    assert_eq!(refused.code, ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST.0);
    served.stop().await;
}
