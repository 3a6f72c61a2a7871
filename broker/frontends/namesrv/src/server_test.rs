//! The name server over an in-memory network.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use raftmq_config::{HostInfo, NamesrvConfig};
use raftmq_host::{
    framing::frame_io::{self, FrameClient},
    limits::{CONFIG_REQUEST_BYTES_MAX, CONNECT_TIMEOUT},
    net::{Listener, Net, PeerAdmission, PeerSecurity, Stream, memory::MemoryNet},
};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{ClusterInfo, TopicRouteData},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::sleep,
};

use super::{NameServer, Routes, register_body, serve};

/// Far above what a test needs; a test that reaches it has failed.
pub(super) const LONG: Duration = Duration::from_secs(60);
/// Far below every timeout of the registrar.
pub(super) const SOON: Duration = Duration::from_millis(500);

pub(super) struct Namesrv {
    net: MemoryNet,
    address: String,
    shutdown: watch::Sender<bool>,
    task: tokio::task::JoinHandle<()>,
}

pub(super) fn host_info(home: &Path) -> HostInfo {
    HostInfo {
        home: home.to_owned(),
        host_name: "b".to_owned(),
        local_ip: "10.0.0.1".to_owned(),
    }
}

impl Namesrv {
    pub(super) async fn start(net: &MemoryNet, port: u16, home: &Path) -> Self {
        Self::start_with(net, port, home, |_| ()).await
    }

    async fn start_with(
        net: &MemoryNet,
        port: u16,
        home: &Path,
        change: impl FnOnce(&mut NamesrvConfig),
    ) -> Self {
        let text = format!("listenPort={port}\nbindAddress=127.0.0.1\norderMessageEnable=true");
        let (mut config, _) = NamesrvConfig::parse_in(&text, "f", &host_info(home)).unwrap();
        change(&mut config);
        let (shutdown, watched) = watch::channel(false);
        let served = serve(config, Arc::new(net.clone()), watched);
        let task = tokio::spawn(async move { served.await.unwrap() });
        Self {
            net: net.clone(),
            address: format!("127.0.0.1:{port}"),
            shutdown,
            task,
        }
    }

    pub(super) async fn client(&self) -> FrameClient {
        client_of(&self.net, &self.address).await
    }

    pub(super) async fn stop(self) {
        self.shutdown.send_replace(true);
        self.task.await.unwrap();
    }
}

/// Connects, waiting until the listener is there.
async fn client_of(net: &MemoryNet, address: &str) -> FrameClient {
    let begun = Instant::now();
    loop {
        match FrameClient::connect(net, address).await {
            Ok(client) => return client,
            Err(error) => assert!(begun.elapsed() < LONG, "{address}: {error}"),
        }
        tokio::task::yield_now().await;
    }
}

pub(super) fn topics(text: &str) -> Bytes {
    let topic = format!(
        r#""{text}":{{"topicName":"{text}","readQueueNums":4,"writeQueueNums":4,"perm":6}}"#
    );
    Bytes::from(format!(
        r#"{{"topicConfigSerializeWrapper":{{"topicConfigTable":{{{topic}}},
            "dataVersion":{{"counter":1,"timestamp":1,"stateVersion":0}}}},"filterServerList":[]}}"#
    ))
}

fn register(address: &str, broker_id: u64) -> RemotingCommand {
    let body = topics("T");
    RemotingCommand::request(RequestCode::REGISTER_BROKER)
        .with_ext("brokerName", "b")
        .with_ext("brokerAddr", address)
        .with_ext("clusterName", "C")
        .with_ext("haServerAddr", "ha:1")
        .with_ext("brokerId", broker_id.to_string())
        .with_ext("bodyCrc32", register_body::checksum(&body).to_string())
        .with_body(body)
}

pub(super) fn route(topic: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic)
}

async fn code(client: &mut FrameClient, request: RemotingCommand) -> ResponseCode {
    ResponseCode(client.call(request, LONG).await.unwrap().code)
}

/// Repeats a request until `is_wanted` accepts the response. Waits by the machine's clock, because
/// that of a test may be paused.
pub(super) async fn ask_until(
    client: &mut FrameClient,
    request: &RemotingCommand,
    is_wanted: impl Fn(&RemotingCommand) -> bool,
) {
    let begun = Instant::now();
    loop {
        let response = client.call(request.clone(), LONG).await.unwrap();
        if is_wanted(&response) {
            return;
        }
        assert!(begun.elapsed() < LONG, "it still answers {response:?}");
        tokio::task::yield_now().await;
    }
}

/// Waits until the leader of broker `b` is at `address`; with `None`, until there is no broker `b`.
pub(super) async fn await_leader(client: &mut FrameClient, address: Option<&str>) {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
    let leads = |response: &RemotingCommand| {
        let info: ClusterInfo = serde_json::from_slice(&response.body).unwrap();
        let broker = info.broker_addr_table.get("b");
        let leader = broker.and_then(|broker| broker.broker_addrs.get(&0));
        leader.map(String::as_str) == address && (address.is_some() || broker.is_none())
    };
    ask_until(client, &request, leads).await;
}

#[tokio::test]
async fn a_registered_broker_is_in_the_route_until_its_connection_closes() {
    let home = tempfile::tempdir().unwrap();
    let namesrv = Namesrv::start(&MemoryNet::default(), 9876, home.path()).await;
    let mut broker = namesrv.client().await;
    let mut client = namesrv.client().await;
    assert_eq!(
        code(&mut client, route("T")).await,
        ResponseCode::TOPIC_NOT_EXIST
    );
    assert_eq!(
        code(&mut broker, register("a:1", 0)).await,
        ResponseCode::SUCCESS
    );

    let response = client.call(route("T"), LONG).await.unwrap();
    let data: TopicRouteData = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(data.broker_datas[0].broker_addrs[&0], "a:1");
    assert_eq!(data.queue_datas[0].write_queue_nums, 4);

    let follower = broker.call(register("b:1", 2), LONG).await.unwrap();
    assert_eq!(follower.ext_fields.get("masterAddr"), Some("a:1"));
    assert_eq!(follower.ext_fields.get("haServerAddr"), Some("ha:1"));

    drop(broker);
    await_leader(&mut client, None).await;
    namesrv.stop().await;
}

#[tokio::test]
async fn requests_that_cannot_be_served_are_answered_with_their_reason() {
    let home = tempfile::tempdir().unwrap();
    let namesrv = Namesrv::start(&MemoryNet::default(), 9876, home.path()).await;
    let mut client = namesrv.client().await;
    let cases = [
        (
            RemotingCommand::request(RequestCode(9_999)),
            3,
            "request type 9999 not supported",
        ),
        (
            RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC),
            17,
            "No topic route info in name server for the topic: ",
        ),
        (
            register("a:1", 0).with_ext("bodyCrc32", "1"),
            1,
            "register broker: bodyCrc32 does not match the body",
        ),
        (
            RemotingCommand::request(RequestCode::UPDATE_NAMESRV_CONFIG)
                .with_body(Bytes::from_static(b"kvConfigPath=/tmp/x")),
            16,
            "key 'kvConfigPath' may not be changed",
        ),
        (
            RemotingCommand::request(RequestCode::UPDATE_NAMESRV_CONFIG)
                .with_body(Bytes::from_static(b"listenPort=9999\nenableTopicList=true")),
            1,
            "listenPort cannot change while the name server runs: edit its configuration file and \
             restart it",
        ),
        (
            RemotingCommand::request(RequestCode::UPDATE_NAMESRV_CONFIG)
                .with_body(Bytes::from(vec![b'k'; CONFIG_REQUEST_BYTES_MAX + 1])),
            1,
            "the configuration is too long",
        ),
    ];
    for (request, code, remark) in cases {
        let response = client.call(request, LONG).await.unwrap();
        assert_eq!(
            (response.code, response.remark.as_deref()),
            (code, Some(remark))
        );
    }
    namesrv.stop().await;
}

#[tokio::test]
async fn configuration_is_changed_and_shown() {
    let home = tempfile::tempdir().unwrap();
    let namesrv = Namesrv::start(&MemoryNet::default(), 9876, home.path()).await;
    let mut client = namesrv.client().await;
    let update = RemotingCommand::request(RequestCode::UPDATE_NAMESRV_CONFIG)
        .with_body(Bytes::from_static(b"enableAllTopicList=false"));
    assert_eq!(code(&mut client, update).await, ResponseCode::SUCCESS);
    let list = RemotingCommand::request(RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER);
    assert_eq!(code(&mut client, list).await, ResponseCode::SYSTEM_ERROR);
    let shown = RemotingCommand::request(RequestCode::GET_NAMESRV_CONFIG);
    let shown = client.call(shown, LONG).await.unwrap();
    assert!(String::from_utf8_lossy(&shown.body).contains("enableAllTopicList=false\n"));
    namesrv.stop().await;
}

#[tokio::test]
async fn key_values_outlive_the_process_and_order_the_route() {
    let home = tempfile::tempdir().unwrap();
    let net = MemoryNet::default();
    let namesrv = Namesrv::start(&net, 9876, home.path()).await;
    let mut client = namesrv.client().await;
    let put = RemotingCommand::request(RequestCode::PUT_KV_CONFIG)
        .with_ext("namespace", "ORDER_TOPIC_CONFIG")
        .with_ext("key", "T")
        .with_ext("value", "b:4");
    assert_eq!(code(&mut client, put).await, ResponseCode::SUCCESS);
    namesrv.stop().await;

    let namesrv = Namesrv::start(&net, 9877, home.path()).await;
    let mut client = namesrv.client().await;
    let registered = client.call(register("a:1", 0), LONG).await.unwrap();
    assert_eq!(&registered.body[..], br#"{"table":{"T":"b:4"}}"#);
    let response = client.call(route("T"), LONG).await.unwrap();
    let data: TopicRouteData = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(data.order_topic_conf.as_deref(), Some("b:4"));
    namesrv.stop().await;
}

#[tokio::test]
async fn a_frame_above_the_limit_closes_the_connection() {
    let home = tempfile::tempdir().unwrap();
    let net = MemoryNet::default();
    let namesrv = Namesrv::start(&net, 9876, home.path()).await;
    drop(namesrv.client().await);
    let mut stream = net.connect("127.0.0.1:9876").await.unwrap();
    stream.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
    let mut rest = Vec::new();
    assert_eq!(stream.read_to_end(&mut rest).await.unwrap(), 0);
    namesrv.stop().await;
}

/// Returns what a client of that external listener learns of topic `T`.
async fn told_outside(server: &NameServer, listener: &str) -> (ResponseCode, Vec<String>) {
    let answer = server.answer(&route("T"), Some(listener)).await;
    let route = serde_json::from_slice::<TopicRouteData>(&answer.body).unwrap_or_default();
    let brokers = route.broker_datas.into_iter();
    let addresses = brokers.flat_map(|broker| broker.broker_addrs.into_values());
    (ResponseCode(answer.code), addresses.collect())
}

#[tokio::test]
async fn who_asks_by_an_external_listener_is_told_its_addresses() {
    let home = tempfile::tempdir().unwrap();
    let net = MemoryNet::default();
    let text = "listenPort=9876\nbindAddress=127.0.0.1";
    let (config, _) = NamesrvConfig::parse_in(text, "f", &host_info(home.path())).unwrap();
    let server = NameServer::new(config).unwrap();
    let (_shutdown, watched) = watch::channel(false);
    let (serving, bound) = (server.clone(), Arc::new(net.clone()));
    tokio::spawn(async move { serving.serve(bound, watched).await.unwrap() });
    let mut client = client_of(&net, "127.0.0.1:9876").await;
    for (address, broker_id, outside) in [("in:1", 0, "out=mq.example:31234"), ("in:2", 2, "")] {
        let request = register(address, broker_id).with_ext("externalAddrs", outside);
        assert_eq!(code(&mut client, request).await, ResponseCode::SUCCESS);
    }
    let outside = vec!["mq.example:31234".to_owned()];
    let expected = (ResponseCode::SUCCESS, outside);
    assert_eq!(told_outside(&server, "out").await, expected);
    let unknown = told_outside(&server, "other").await;
    assert_eq!(unknown, (ResponseCode::TOPIC_NOT_EXIST, Vec::new()));
    await_leader(&mut client, Some("in:1")).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_is_dropped_after_two_minutes_of_silence() {
    let home = tempfile::tempdir().unwrap();
    let namesrv = Namesrv::start(&MemoryNet::default(), 9876, home.path()).await;
    let mut broker = namesrv.client().await;
    broker.call(register("a:1", 0), LONG).await.unwrap();
    // Asked over the broker's own connection, which would otherwise be closed as idle and take the broker with it.
    for _ in 0..2 {
        sleep(Duration::from_secs(59)).await;
        assert_eq!(code(&mut broker, route("T")).await, ResponseCode::SUCCESS);
    }
    sleep(Duration::from_secs(8)).await;
    let answer = code(&mut broker, route("T")).await;
    assert_eq!(answer, ResponseCode::TOPIC_NOT_EXIST);
    namesrv.stop().await;
}

/// Clients that request much and read nothing compete with each other, and leave memory to the rest.
#[tokio::test(start_paused = true)]
async fn answers_that_nobody_reads_stay_within_the_budget() {
    let home = tempfile::tempdir().unwrap();
    let budget = |config: &mut NamesrvConfig| config.memory_budget_bytes = Some(1 << 20);
    let net = MemoryNet::default();
    let namesrv = Namesrv::start_with(&net, 9876, home.path(), budget).await;
    let mut client = namesrv.client().await;
    let value = "v".repeat(50 << 10);
    for key in ["1", "2", "3", "4"] {
        let put = RemotingCommand::request(RequestCode::PUT_KV_CONFIG)
            .with_ext("namespace", "N")
            .with_ext("key", key)
            .with_ext("value", &value);
        assert_eq!(code(&mut client, put).await, ResponseCode::SUCCESS);
    }
    let get = || {
        RemotingCommand::request(RequestCode::GET_KVLIST_BY_NAMESPACE).with_ext("namespace", "N")
    };
    assert_eq!(code(&mut client, get()).await, ResponseCode::SUCCESS);
    let read_nothing = async || {
        let mut silent = Vec::new();
        for _ in 0..20 {
            let (reader, mut writer) =
                frame_io::open(net.connect(&namesrv.address).await.unwrap(), LONG);
            writer.send(&get()).await.unwrap();
            silent.push((reader, writer));
            tokio::task::yield_now().await;
        }
        sleep(SOON).await;
        silent
    };
    let silent = read_nothing().await;
    assert_eq!(code(&mut client, get()).await, ResponseCode::SYSTEM_BUSY);
    assert_eq!(
        code(&mut client, route("T")).await,
        ResponseCode::TOPIC_NOT_EXIST
    );
    drop(silent);
    sleep(SOON).await;
    assert_eq!(code(&mut client, get()).await, ResponseCode::SUCCESS);
    // Nor do they keep the name server from stopping.
    let _silent = read_nothing().await;
    let begun = tokio::time::Instant::now();
    namesrv.stop().await;
    assert!(begun.elapsed() < LONG / 10, "{:?}", begun.elapsed());
}

/// Address of a name server whose machine is gone.
const GONE: &str = "10.0.0.9:9876";

/// A network in which connections to [`GONE`] get no answer.
#[derive(Debug)]
struct WithoutMachine(MemoryNet);

impl Net for WithoutMachine {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.0.bind(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        if address != GONE {
            return self.0.connect(address);
        }
        Box::pin(async {
            sleep(CONNECT_TIMEOUT).await;
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>> {
        None
    }

    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_server_whose_machine_is_gone_delays_a_route_once_and_says_nothing_of_it() {
    let home = tempfile::tempdir().unwrap();
    let net = MemoryNet::default();
    let namesrv = Namesrv::start(&net, 9876, home.path()).await;
    let mut broker = namesrv.client().await;
    assert_eq!(
        code(&mut broker, register("a:1", 0)).await,
        ResponseCode::SUCCESS
    );
    let net: Arc<dyn Net> = Arc::new(WithoutMachine(net));
    let both = vec![GONE.to_owned(), namesrv.address.clone()];
    let routes = Routes::new(Arc::clone(&net), both);
    for seconds in [1, 0] {
        let begun = tokio::time::Instant::now();
        assert_eq!(routes.queues("T").await.unwrap().len(), 1);
        assert_eq!(begun.elapsed().as_secs(), seconds);
        // The cached route is too old then.
        sleep(LONG / 2).await;
    }
    let unknown = routes.queues("U").await.unwrap();
    assert!(unknown.is_empty());
    let silent = Routes::new(net, vec![GONE.to_owned()]);
    assert_eq!(silent.queues("T").await, None);
    namesrv.stop().await;
}
