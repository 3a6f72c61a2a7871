//! Tests the pages of a real single-node broker over its HTTP port.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use raftmq_config::BrokerConfig;
use raftmq_host::{
    framing::frame_io::FrameClient,
    net::{Net as _, TcpNet},
};
use raftmq_http::Admin;
use raftmq_node::access::Authorizer;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body, properties::Properties};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{RunError, host::Host, run::run_authorized};

/// Timeout for anything in these tests.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// Text that pages must escape.
const HOSTILE: &str = "<script>alert(1)</script>\"'&";
/// The token in a form and in the browser's cookie.
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A running broker with a client. Tests of handlers use it too.
pub(crate) struct Served {
    pub(super) http: SocketAddr,
    pub(super) raft: SocketAddr,
    pub(crate) clients: FrameClient,
    /// Address for clients.
    pub(crate) address: String,
    /// The admin service, called directly rather than over its port.
    pub(crate) admin: watch::Receiver<Option<Arc<Admin>>>,
    stop: watch::Sender<bool>,
    broker: JoinHandle<Result<(), RunError>>,
    _folder: tempfile::TempDir,
}

/// Returns a free address that no other test gets. With port 0 the kernel may choose the same one twice.
async fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in 0..100 {
        // Processes begin at different places. A broker also listens on the port two below its own.
        let place = std::process::id() % 20 * 100 + NEXT.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(22_000 + place % 2_000 * 4).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if TcpNet.bind(address).await.is_ok() {
            return address;
        }
    }
    panic!("no free port")
}

impl Served {
    async fn start(may_write: bool) -> Self {
        Self::start_with(&format!("consoleWriteEnable={may_write}\n")).await
    }

    pub(crate) async fn start_with(settings: &str) -> Self {
        Self::launch(settings, None, "/readyz").await
    }

    /// Starts a broker that waits for an administrator to form its group.
    pub(super) async fn start_unformed() -> Self {
        let settings = "enableDLegerCommitLog=true\ndLegerGroup=tested\ndLegerSelfId=n0\ndLegerPeers=n0-RAFT\nraftFormGroup=admin\n";
        Self::launch(settings, None, "/status").await
    }

    pub(crate) async fn start_authorized(settings: &str, authorizer: Arc<dyn Authorizer>) -> Self {
        Self::launch(settings, Some(authorizer), "/readyz").await
    }

    /// Returns once the page `awaited` is served. `RAFT` in the settings stands for the Raft address.
    async fn launch(
        settings: &str,
        authorizer: Option<Arc<dyn Authorizer>>,
        awaited: &str,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (http, raft) = (free_address().await, free_address().await);
        let clients = free_address().await;
        let settings = settings.replace("RAFT", &raft.to_string());
        let text = format!(
            "bindAddress=127.0.0.1\nbrokerIP1=127.0.0.1\nbrokerName=tested\nlistenPort={}\nraftPort={}\n\
             httpPort={}\ngrpcServerPort=0\nstorePathRootDir={}\n{settings}\
             diskMaxUsedSpaceRatio=99\nmappedFileSizeCommitLog=4194304\n",
            clients.port(),
            raft.port(),
            http.port(),
            folder.path().display(),
        );
        let (config, _) = BrokerConfig::parse(&text, "broker.conf").unwrap();
        let (stop, stopping) = watch::channel(false);
        let host = Host::of_this_machine();
        let admin = host.admin.subscribe();
        let broker = tokio::spawn(run_authorized(host, authorizer, config, stopping));
        let is_ready = async {
            while get(http, awaited).await.is_none_or(|(code, _)| code != 200) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, is_ready).await.unwrap();
        let address = clients.to_string();
        Self {
            http,
            raft,
            clients: FrameClient::connect(&TcpNet, &address).await.unwrap(),
            address,
            admin,
            stop,
            broker,
            _folder: folder,
        }
    }

    /// Connects another client.
    pub(crate) async fn connect(&self) -> FrameClient {
        FrameClient::connect(&TcpNet, &self.address).await.unwrap()
    }

    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        get(self.http, path).await.unwrap()
    }

    /// Submits a form from the browser it was made for.
    pub(super) async fn post(&self, path: &str, form: &str) -> (u16, String) {
        self.post_as(path, form, &format!("Cookie: raftmq-console={TOKEN}\r\n"))
            .await
    }

    async fn post_as(&self, path: &str, form: &str, headers: &str) -> (u16, String) {
        let form = format!("token={TOKEN}&{form}");
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n{headers}Content-Type: \
             application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            self.http,
            form.len()
        );
        exchange(self.http, &request).await.unwrap()
    }

    /// Stores a message with hostile text in every field.
    async fn store(&mut self, topic: &str) {
        let properties = ["KEYS", "TAGS", HOSTILE].map(|name| (name, HOSTILE));
        self.call(sending(topic, &properties)).await;
    }

    pub(crate) async fn call(&mut self, request: RemotingCommand) -> RemotingCommand {
        let answer = self.clients.call(request, PATIENCE).await.unwrap();
        assert_eq!(answer.code, 0, "{answer:?}");
        answer
    }

    pub(crate) async fn stop(self) {
        self.stop.send_replace(true);
        timeout(PATIENCE, self.broker)
            .await
            .unwrap()
            .unwrap()
            .unwrap();
    }
}

/// Builds the request to store a hostile message with these properties.
pub(super) fn sending(topic: &str, pairs: &[(&str, &str)]) -> RemotingCommand {
    let mut properties = Properties::new();
    for (name, value) in pairs {
        properties.set(name, value);
    }
    RemotingCommand::request(RequestCode::SEND_MESSAGE)
        .with_ext("producerGroup", "tests")
        .with_ext("topic", topic)
        .with_ext("queueId", 0)
        .with_ext("sysFlag", 0)
        .with_ext("bornTimestamp", 0)
        .with_ext("flag", 0)
        .with_ext("properties", properties.as_str())
        .with_body(HOSTILE)
}

async fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    exchange(address, &request).await
}

/// Returns the status code and the text of a response, including its head.
pub(super) async fn exchange(address: SocketAddr, request: &str) -> Option<(u16, String)> {
    let mut stream = TcpNet.connect(&address.to_string()).await.ok()?;
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = String::new();
    let read = stream.read_to_string(&mut answer);
    timeout(PATIENCE, read).await.unwrap().ok()?;
    Some((answer.get(9..12)?.parse().ok()?, answer))
}

/// Returns the target of a redirect.
fn location(answer: &str) -> &str {
    let line = answer
        .lines()
        .find_map(|line| line.strip_prefix("location: "));
    line.unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn forms_do_what_they_say_and_pages_show_it_without_running_it() {
    let mut served = Served::start(true).await;
    let form = "name=orders&read_queues=2&write_queues=2&perm=6&message_type=NORMAL";
    let (code, answer) = served.post("/topic/put", form).await;
    assert_eq!(
        (code, location(&answer)),
        (303, "/topic?name=orders&done=topic-put")
    );
    served.store("orders").await;
    served
        .post(
            "/topic/send",
            "name=orders&keys=k1&tags=t&body=%7B%22a%22%3A1%7D",
        )
        .await;
    let group = body::SubscriptionGroupConfig::new("billing");
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    served.call(request.with_body(body::encode(&group))).await;
    let reset = "group=billing&topic=orders&to=earliest&time=";
    let (code, _) = served.post("/group/reset", reset).await;
    assert_eq!(code, 303);
    let (_, list) = served.get("/messages?topic=orders").await;
    let first = list.split("/message?at=").nth(2).unwrap();
    let at = first.split('"').next().unwrap();
    let paths = [
        ("/", "leads tested"),
        ("/members", "One member votes"),
        ("/topics?q=ORD", "orders"),
        ("/topic?name=orders", "billing"),
        ("/groups", "billing"),
        ("/group?name=billing", "Queues of orders"),
        (
            "/group/reset?group=billing&topic=orders&to=latest",
            "will never be consumed",
        ),
        ("/messages?topic=orders&find=k1", "&#34;a&#34;"),
        (&format!("/message?at={at}"), "&#60;script&#62;alert"),
        ("/dead-letters", "There are none"),
        ("/waiting", "No transaction is open or given up"),
        ("/name-servers", "namesrvAddr"),
        ("/monitoring", "raftmq_send_seconds"),
    ];
    for (path, text) in paths {
        let (code, page) = served.get(path).await;
        assert_eq!(code, 200, "{path}: {page}");
        assert!(page.contains(text), "{path} lacks {text}: {page}");
        assert!(
            page.contains("default-src 'none'; script-src 'self'"),
            "{path}"
        );
        assert!(
            !page.contains("<script>alert") && !page.contains("\"'&"),
            "{path}: {page}"
        );
    }
    let again = format!("at={at}&group=billing");
    assert_eq!(served.post("/message/resend", &again).await.0, 303);
    let (_, retry) = served.get("/messages?topic=%25RETRY%25billing").await;
    assert!(retry.contains("/message?at="), "{retry}");
    let (code, refused) = served
        .post("/topic/delete", "name=orders&typed=order")
        .await;
    assert!(
        code == 400 && refused.contains("type its name"),
        "{refused}"
    );
    served
        .post("/topic/delete", "name=orders&typed=orders")
        .await;
    assert_eq!(served.get("/topic?name=orders").await.0, 404);
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_is_saved_as_it_is_and_never_shown_as_a_page() {
    let mut served = Served::start(true).await;
    let form = "name=orders&read_queues=1&write_queues=1&perm=6";
    served.post("/topic/put", form).await;
    served.store("orders").await;
    let (_, list) = served.get("/messages?topic=orders").await;
    let at = list.split("/message?at=").nth(1).unwrap();
    let at = at.split('"').next().unwrap();
    let (code, saved) = served.get(&format!("/message/body?at={at}")).await;
    assert!(code == 200 && saved.ends_with(HOSTILE), "{saved}");
    for header in ["application/octet-stream", "attachment", "nosniff"] {
        assert!(saved.contains(header), "{saved}");
    }
    let (code, page) = served.get("/message/body?at=1").await;
    assert!(code != 200 && page.contains("text/html"), "{page}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configuration_is_found_by_any_part_of_a_key() {
    let served = Served::start_with("fileReservedTime=47\n").await;
    let (code, page) = served.get("/configuration?q=RESERVED").await;
    assert!(
        code == 200 && page.contains(">fileReservedTime</th>"),
        "{page}"
    );
    assert!(
        page.contains(">47<") && !page.contains("listenPort"),
        "{page}"
    );
    let (_, page) = served.get("/configuration?different=true").await;
    assert!(page.contains("have the same values"), "{page}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timer_messages_are_listed_with_their_times() {
    let mut served = Served::start(true).await;
    let form = "name=orders&read_queues=1&write_queues=1&perm=6";
    served.post("/topic/put", form).await;
    let request = sending("orders", &[("KEYS", "later"), ("TIMER_DELAY_SEC", "7000")]);
    // Accepted once the feature level of the group has been raised.
    let is_taken = async {
        let mut answer = served.clients.call(request.clone(), PATIENCE).await;
        while answer.unwrap().code != 0 {
            sleep(Duration::from_millis(5)).await;
            answer = served.clients.call(request.clone(), PATIENCE).await;
        }
    };
    timeout(PATIENCE, is_taken).await.unwrap();
    let listed = async {
        loop {
            let (_, page) = served.get("/waiting").await;
            if page.contains("later") {
                return page;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let page = timeout(PATIENCE, listed).await.unwrap();
    assert!(page.contains("in 116\u{202f}min"), "{page}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_leads_to_what_became_of_it() {
    /// Returns the first link in a page that starts with `begin`.
    fn link(page: &str, begin: &str) -> String {
        let rest = page.split(&format!("href=\"{begin}")).nth(1).unwrap();
        let rest = rest.split('"').next().unwrap().replace("&#38;", "&");
        format!("{begin}{rest}")
    }
    let served = Served::start(true).await;
    let form = "name=orders&read_queues=2&write_queues=2&perm=6";
    served.post("/topic/put", form).await;
    served.post("/topic/send", "name=orders&body=x").await;
    let (_, list) = served.get("/messages?topic=orders").await;
    let (_, message) = served.get(&link(&list, "/message?at=")).await;
    let (code, page) = served.get(&link(&message, "/trace?")).await;
    assert!(code == 200 && page.contains("Stored in orders"), "{page}");
    // No client has reported any trace, since the topic for it is missing.
    assert!(
        page.contains("There is no topic RMQ_SYS_TRACE_TOPIC"),
        "{page}"
    );
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_servers_do_what_the_console_says() {
    let name_server = free_address().await;
    let settings = format!(
        "consoleWriteEnable=true\nembeddedNamesrvPort={}\n",
        name_server.port()
    );
    let served = Served::start_with(&settings).await;
    let mut client = FrameClient::connect(&TcpNet, &name_server.to_string())
        .await
        .unwrap();
    let mut route = async || {
        let request = RemotingCommand::request(RequestCode::GET_ROUTEINFO_BY_TOPIC);
        let answer = client.call(request.with_ext("topic", "orders"), PATIENCE);
        answer.await.unwrap().code
    };
    let form = "name=orders&read_queues=2&write_queues=2&perm=6";
    assert_eq!(served.post("/topic/put", form).await.0, 303);
    let is_known = async {
        while route().await != 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, is_known).await.unwrap();
    let (_, answer) = served
        .post("/topic/delete", "name=orders&typed=orders")
        .await;
    assert_eq!(location(&answer), "/topics?done=topic-deleted");
    assert_eq!(ResponseCode(route().await), ResponseCode::TOPIC_NOT_EXIST);
    let key = "namespace=settings&key=colour";
    let (code, _) = served
        .post("/name-servers/put", &format!("{key}&value=green"))
        .await;
    let (_, page) = served.get("/name-servers?namespace=settings").await;
    assert!(code == 303 && page.contains("green"), "{page}");
    assert!(page.contains("Broker names"), "{page}");
    let (_, question) = served.get(&format!("/name-servers/delete?{key}")).await;
    assert!(
        question.contains("gone from all name servers"),
        "{question}"
    );
    assert_eq!(served.post("/name-servers/delete", key).await.0, 303);
    let (_, page) = served.get("/name-servers?namespace=settings").await;
    assert!(page.contains("settings has no keys"), "{page}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_does_what_its_fields_say_or_refuses() {
    let served = Served::start(true).await;
    let form = "name=orders&read_queues=2&write_queues=2&perm=6";
    served.post("/topic/put", form).await;
    let (code, page) = served
        .post("/topic/send", "name=orders&tags=a%09b&keys=k1")
        .await;
    assert!(code == 400 && page.contains("control character"), "{page}");
    assert_eq!(
        served.post("/topic/send", "name=orders&keys=k1").await.0,
        303
    );
    let find = "/messages?topic=orders&find=k1";
    for (narrowed, is_found) in [
        ("", true),
        ("&until=2000-01-01T00:00", false),
        ("&queue=7", false),
    ] {
        let (_, page) = served.get(&format!("{find}{narrowed}")).await;
        assert_eq!(
            page.contains("/message?at="),
            is_found,
            "{narrowed}: {page}"
        );
    }
    // Changing other settings of a closed topic does not open it.
    served
        .post("/topic/put", &form.replace("perm=6", "perm=0"))
        .await;
    let (_, page) = served.get("/topic?name=orders").await;
    assert!(page.contains("<option value=\"0\" selected>"), "{page}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_creates_what_is_there_does_not_change_it() {
    let served = Served::start(true).await;
    for (path, form, changed, list) in [
        (
            "/topic/put",
            "name=made&is_new=true&perm=6&read_queues=16&write_queues=16",
            "name=made&is_new=true&perm=6&read_queues=8&write_queues=8",
            "/topics",
        ),
        (
            "/group/put",
            "name=made&is_new=true&attempts=16",
            "name=made&is_new=true&attempts=8",
            "/groups",
        ),
    ] {
        let (_, page) = served.get(list).await;
        assert!(page.contains("name=\"is_new\" value=\"true\""), "{page}");
        assert_eq!(served.post(path, form).await.0, 303, "{path}");
        let (code, page) = served.post(path, changed).await;
        assert!(code == 409 && page.contains("made already"), "{page}");
        let (_, page) = served.get(&path.replace("/put", "?name=made")).await;
        assert!(page.contains("<dd>16</dd>"), "{page}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_keeps_what_its_form_does_not_show() {
    let mut served = Served::start(true).await;
    // Topics created on demand inherit from it.
    let model = body::TopicConfig::new("model", 2_000, 7);
    served.call(raftmq_client::put_topic(&model)).await;
    let (_, page) = served.get("/topic?name=model").await;
    // A browser does not submit a form with a number out of range.
    assert!(page.contains("max=\"16384\" value=\"2000\""), "{page}");
    let form = "name=model&read_queues=2000&write_queues=2000&perm=4";
    assert_eq!(served.post("/topic/put", form).await.0, 303);
    let request = RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG);
    let answer = served.call(request.with_ext("topic", "model")).await;
    let config: body::TopicConfig = body::decode(&answer.body).unwrap();
    assert_eq!(config.perm, 5);
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_has_more_topics_than_are_read_at_a_time() {
    let mut served = Served::start(true).await;
    let topics: Vec<_> = (0..1_100)
        .map(|number| body::TopicConfig::new(format!("many{number}"), 1, 6))
        .collect();
    let list = serde_json::json!({ "topicConfigList": topics });
    let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST);
    served.call(request.with_body(body::encode(&list))).await;
    let (_, page) = served.get("/topics?q=MANY&page=21").await;
    assert!(
        page.contains("1051–1100 of 1100") && page.contains(">many999<"),
        "{page}"
    );
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_looked_at_before_anything_is_changed() {
    let served = Served::start(true).await;
    let (code, page) = served.get("/members/change?step=leave&id=1").await;
    assert!(
        code == 200 && page.contains("n0 leads: make another"),
        "{page}"
    );
    for (form, code, text) in [
        ("step=leave&id=1&seen=1", 409, "n0 leads: make another"),
        ("step=leave&id=1&seen=1,2", 409, "The voters have changed"),
        ("step=leave&id=7&seen=1", 404, "no such member"),
    ] {
        let (found, page) = served.post("/members/change", form).await;
        assert!(found == code && page.contains(text), "{form}: {page}");
    }
    let visit = async |address: SocketAddr| {
        let form = format!("address={address}");
        served.post("/members/look", &form).await
    };
    let (code, page) = visit(served.raft).await;
    assert!(
        code == 200 && page.contains("n0 is a member already"),
        "{page}"
    );
    let (code, page) = visit(served.http).await;
    assert!(
        code == 409 && page.contains("No broker of this group was found"),
        "{page}"
    );
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_whose_name_leads_here_gets_no_page() {
    let served = Served::start_with("consoleHosts=mq.example.com\n").await;
    let ask = async |host: &str, path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        exchange(served.http, &request).await.unwrap()
    };
    for path in ["/", "/messages", "/assets/console.js", "/live"] {
        let (code, page) = ask("rebound.example:5557", path).await;
        assert!(
            code == 421 && page.contains("consoleHosts=rebound.example"),
            "{path}: {page}"
        );
    }
    assert_eq!(ask("mq.example.com", "/messages").await.0, 200);
    // Probes and Prometheus may use any host name.
    for path in ["/livez", "/readyz", "/metrics", "/status"] {
        assert_eq!(ask("rebound.example", path).await.0, 200, "{path}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_consoles_own_forms_change_anything_and_none_when_it_is_read_only() {
    let form = "name=orders&read_queues=2&write_queues=2&perm=6";
    let own = format!("Cookie: raftmq-console={TOKEN}\r\n");
    let served = Served::start(true).await;
    for headers in [
        String::new(),
        "Cookie: raftmq-console=ffffffffffffffffffffffffffffffff\r\n".to_owned(),
        format!("{own}Origin: https://example.com\r\n"),
        format!("{own}Sec-Fetch-Site: cross-site\r\n"),
    ] {
        let (code, page) = served.post_as("/topic/put", form, &headers).await;
        assert!(
            code == 403 && page.contains("Nothing was changed"),
            "{headers}: {page}"
        );
    }
    assert_eq!(served.get("/topic?name=orders").await.0, 404);
    let (code, _) = served
        .get(&format!("/topic?name={HOSTILE}").replace(['<', '>', '"', '\''], "%3C"))
        .await;
    assert_eq!(code, 404);
    served.stop().await;

    let served = Served::start(false).await;
    for path in [
        "/name-servers/put",
        "/name-servers/delete",
        "/members/change",
        "/members/look",
        "/members/add",
        "/topic/put",
        "/topic/attributes",
        "/topic/purge",
        "/topic/delete",
        "/topic/send",
        "/group/reset",
        "/group/put",
        "/group/delete",
        "/group/delete-offsets",
        "/message/resend",
        "/dead-letters/resend",
        "/dead-letters/redrive",
        "/users/change",
    ] {
        let (code, page) = served.post(path, form).await;
        assert!(code == 403 && page.contains("read-only"), "{path}: {page}");
    }
    let (_, page) = served.get("/topics").await;
    assert!(!page.contains("method=\"post\""), "{page}");
    served.stop().await;

    let served = Served::start_with("consoleEnable=false\n").await;
    let codes = [
        served.get("/").await.0,
        served.get("/messages").await.0,
        served.get("/metrics").await.0,
    ];
    assert_eq!(codes, [404, 404, 200]);
    served.stop().await;
}
