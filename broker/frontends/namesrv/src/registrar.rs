//! Keeps a broker registered with every name server, those of this project or RocketMQ's.
//!
//! There is one task per name server, so that an unresponsive one delays no other. A new role is
//! sent as soon as the current frame is written, without waiting for responses. Changed topics are
//! sent one by one (217) if the name server supports it, else in a registration with all topics.
//! That is also repeated each period, and a broker that stops unregisters.
//!
//! A RocketMQ name server handles the requests of one connection on several threads, so a role that
//! may have overtaken other requests is sent again when they are answered.

mod answers;

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use raftmq_remoting::body::TopicConfig;
use raftmq_remoting::{RemotingCommand, RequestCode};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::LEADER_BROKER_ID;
use super::announcement::{Announcement, RegisteredRole, RegistrarInput, topic_request};
use super::contact::{Connection, Event, Question};
use super::link::Link;
use super::register_body;
use super::told::Told;
use raftmq_config::{AuthConfig, BrokerConfig};
use raftmq_host::limits::{
    NAMESRV_ALL_TOPICS_PAUSE, NAMESRV_DEMOTION_PAUSE, NAMESRV_PAUSE_PER_TOPIC,
    NAMESRV_REGISTER_RETRY, NAMESRV_REGISTER_TIMEOUT, NAMESRV_TOPICS_IN_FLIGHT_MAX,
    NAMESRV_UNREGISTER_TIMEOUT,
};
use raftmq_host::net::Net;
use raftmq_telemetry::metrics::Metrics;

/// Status of the registration with one name server.
#[derive(Debug)]
pub struct NamesrvStatus {
    /// `host:port` as configured.
    pub address: String,
    /// Whether the last attempt succeeded and the connection is open.
    pub registered: AtomicBool,
    /// Successful registrations.
    pub successes: AtomicU64,
    /// Failed attempts.
    pub failures: AtomicU64,
}

/// The running registration tasks.
#[derive(Debug)]
pub struct Registrar {
    tasks: JoinSet<()>,
    /// Each name server, with what ends its task.
    servers: Vec<(Arc<NamesrvStatus>, watch::Sender<bool>)>,
    /// Makes all tasks register at once.
    renewal: watch::Sender<()>,
    identity: Identity,
    net: Arc<dyn Net>,
    input: watch::Receiver<Option<RegistrarInput>>,
    shutdown: watch::Receiver<bool>,
    told: Arc<Told>,
    metrics: Arc<Metrics>,
}

// Callers may rely on these. The fields that lack them are only cloned for new tasks.
impl std::panic::UnwindSafe for Registrar {}
impl std::panic::RefUnwindSafe for Registrar {}

/// Settings that do not change while the process runs.
#[derive(Debug, Clone)]
struct Identity {
    cluster_name: String,
    broker_name: String,
    zone: Option<String>,
    period: Duration,
    /// Has the current credentials, also after their file has changed.
    auth: AuthConfig,
}

impl Registrar {
    /// Starts one task per address in `addresses`. `input` is `None` until the broker knows its role, and never
    /// again. When `shutdown` becomes true the broker is unregistered, see [`Self::stopped`].
    #[must_use]
    pub fn start(
        config: &BrokerConfig,
        addresses: &[String],
        net: &Arc<dyn Net>,
        input: &watch::Receiver<Option<RegistrarInput>>,
        shutdown: &watch::Receiver<bool>,
        told: &Arc<Told>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        told.begin();
        let identity = Identity {
            cluster_name: config.cluster_name.clone(),
            broker_name: config.broker_name.clone(),
            zone: config.zone.clone(),
            period: Duration::from_millis(config.register_name_server_period_ms),
            auth: config.auth.clone(),
        };
        let mut registrar = Self {
            tasks: JoinSet::new(),
            servers: Vec::new(),
            renewal: watch::Sender::default(),
            identity,
            net: Arc::clone(net),
            input: input.clone(),
            shutdown: shutdown.clone(),
            told: Arc::clone(told),
            metrics: Arc::clone(metrics),
        };
        for address in addresses {
            registrar.add(address);
        }
        registrar
    }

    fn add(&mut self, address: &str) {
        let status = Arc::new(NamesrvStatus {
            address: address.to_owned(),
            registered: AtomicBool::new(false),
            successes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        });
        let announcer = Announcer {
            identity: self.identity.clone(),
            net: Arc::clone(&self.net),
            status: Arc::clone(&status),
            metrics: Arc::clone(&self.metrics),
            told: (Arc::clone(&self.told), self.told.add(address)),
            connection: Connection::Waiting(Instant::now()),
            held_since: None,
            replaced: None,
            registered: BTreeMap::new(),
            said: None,
            demoted_due: None,
            to_tell: VecDeque::new(),
            takes_topics: true,
            is_denied: false,
            not_before: Instant::now(),
            period_due: Instant::now(),
            all_topics_due: Instant::now(),
        };
        let (removal, removed) = watch::channel(false);
        let (input, renewal) = (self.input.clone(), self.renewal.subscribe());
        self.tasks
            .spawn(announcer.run(input, renewal, self.shutdown.clone(), removed));
        self.servers.push((status, removal));
    }

    /// Registers with exactly these name servers from now on. Those that stay keep the broker in their routes.
    /// Returns when the broker has left the others. Cancel-safe.
    pub async fn move_to(&mut self, addresses: &[String]) {
        for address in addresses {
            if self
                .servers
                .iter()
                .all(|(known, _)| known.address != *address)
            {
                self.add(address);
            }
        }
        let left = self
            .servers
            .extract_if(.., |(known, _)| !addresses.contains(&known.address));
        let left = Vec::from_iter(left.map(|(_, removal)| removal));
        for removal in &left {
            removal.send_replace(true);
        }
        for removal in left {
            removal.closed().await;
            // One that stays may be the same server under another name, which has just dropped the broker.
            self.renewal.send_replace(());
        }
    }

    /// Returns the status of each name server, in the order of the addresses.
    #[must_use]
    pub fn status(&self) -> Arc<[Arc<NamesrvStatus>]> {
        self.servers
            .iter()
            .map(|(status, _)| Arc::clone(status))
            .collect()
    }

    /// Waits until the broker is unregistered from every name server that answers.
    pub async fn stopped(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

/// What was sent to the name server over the open connection.
#[derive(Debug)]
struct LastSent {
    role: RegisteredRole,
    /// Changes of topics up to this one were sent, or are in `to_tell`.
    version: u64,
    /// Whether the role must be sent again.
    again: bool,
}

/// Keeps this broker registered with one name server.
struct Announcer {
    identity: Identity,
    net: Arc<dyn Net>,
    status: Arc<NamesrvStatus>,
    metrics: Arc<Metrics>,
    /// Confirmed changes of all name servers, and the index of this one.
    told: (Arc<Told>, usize),
    connection: Connection,
    /// When the registration over the open connection succeeded.
    held_since: Option<Instant>,
    /// A registered connection that no longer answers. It stays open until another one is
    /// registered, because a name server drops a broker with its connection.
    replaced: Option<Link<Question>>,
    /// Broker id by address, for addresses that the name server may know and no other broker registers. An address is
    /// removed only when the name server has confirmed that it is unregistered.
    registered: BTreeMap<String, u64>,
    said: Option<LastSent>,
    /// Set when this broker stops leading: the next leader has until then to register first.
    demoted_due: Option<Instant>,
    /// Single topics to send, each with the number of its change.
    to_tell: VecDeque<(u64, Arc<TopicConfig>)>,
    /// Whether this name server accepts single topics; those before RocketMQ 5 do not.
    takes_topics: bool,
    /// Whether it has refused the credentials since the last registration.
    is_denied: bool,
    /// Set by a refusal: until then only a new role is sent.
    not_before: Instant,
    period_due: Instant,
    /// Earliest time at which a change may cause another registration with all topics.
    all_topics_due: Instant,
}

impl Announcer {
    async fn run(
        mut self,
        mut input: watch::Receiver<Option<RegistrarInput>>,
        mut renewal: watch::Receiver<()>,
        mut shutdown: watch::Receiver<bool>,
        mut removed: watch::Receiver<bool>,
    ) {
        // A dropped sender means the same as a stop.
        let stop = async {
            tokio::select! {
                biased;
                _ = shutdown.wait_for(|stop| *stop) => {}
                _ = removed.wait_for(|stop| *stop) => {}
            }
        };
        tokio::pin!(stop);
        loop {
            let wanted = input.borrow_and_update().clone();
            if let Some(wanted) = &wanted {
                self.note_demotion(&wanted.role);
            }
            let wake = wanted.as_ref().map(|wanted| self.advance(wanted));
            // Every branch can be dropped: requests in flight are kept in `self`.
            tokio::select! {
                biased;
                () = &mut stop => break,
                () = changed(&mut input) => {}
                Ok(()) = renewal.changed() => self.period_due = Instant::now(),
                event = self.connection.event(), if wanted.is_some() => self.take(event),
                () = until(wake.flatten()) => {}
            }
        }
        // No request must wait for a name server that the broker leaves.
        self.told.0.set(self.told.1, None);
        if timeout(NAMESRV_UNREGISTER_TIMEOUT, self.withdraw())
            .await
            .is_err()
        {
            // The name server drops the broker with its connection.
            tracing::debug!(name_server = %self.status.address, "not unregistered in time");
        }
        self.status.registered.store(false, Ordering::Relaxed);
    }

    /// Delays the registration of a former leader as a follower. If it came before that of the next leader, the group
    /// would have no master. No delay is needed if the leader had an address of its own, which stays registered.
    fn note_demotion(&mut self, wanted: &RegisteredRole) {
        if wanted.broker_id == LEADER_BROKER_ID {
            self.demoted_due = None;
            return;
        }
        let led = self.said.as_ref().is_some_and(|said| {
            said.role.broker_id == LEADER_BROKER_ID
                && said.role.broker_address == wanted.broker_address
        });
        if led && self.demoted_due.is_none() {
            self.demoted_due = Some(Instant::now() + NAMESRV_DEMOTION_PAUSE);
        }
    }

    /// Starts the next step. Returns when to check again if there is no event before.
    fn advance(&mut self, wanted: &RegistrarInput) -> Option<Instant> {
        match &self.connection {
            Connection::Waiting(due) if *due <= Instant::now() => {
                self.connect();
                None
            }
            Connection::Open(link) if link.can_ask() => self.ask_next(wanted),
            _ => None,
        }
    }

    fn connect(&mut self) {
        let (net, address) = (Arc::clone(&self.net), self.status.address.clone());
        let connecting = async move { net.connect(&address).await };
        self.connection = Connection::Connecting(Box::pin(connecting));
        self.said = None;
        self.to_tell.clear();
    }

    /// Sends the most urgent request. While a response is awaited, only a new role is sent, or
    /// single topics, which are independent of each other.
    fn ask_next(&mut self, wanted: &RegistrarInput) -> Option<Instant> {
        let now = Instant::now();
        let said = self.said.as_ref();
        let said = said.filter(|said| said.role == wanted.role);
        let Some((again, version)) = said.map(|said| (said.again, said.version)) else {
            return match self.demoted_due {
                Some(due) if due > now => Some(due),
                _ => self.register(wanted),
            };
        };
        if self.not_before > now {
            return Some(self.not_before);
        }
        let Connection::Open(link) = &self.connection else {
            return None;
        };
        let awaited = link.awaited().count();
        let only_topics = link
            .awaited()
            .all(|asked| matches!(asked, Question::Topic(_)));
        if awaited > 0 && !(only_topics && awaited < NAMESRV_TOPICS_IN_FLIGHT_MAX) {
            return None;
        }
        if let Some((number, config)) = self.to_tell.pop_front() {
            let request = topic_request(&self.identity.broker_name, &config);
            self.ask(request, Question::Topic(number), NAMESRV_REGISTER_TIMEOUT);
            return None;
        }
        if awaited > 0 {
            return None;
        }
        if again || self.period_due <= now {
            return self.register(wanted);
        }
        let current = &wanted.role.broker_address;
        let mut others = self
            .registered
            .iter()
            .filter(|(other, _)| *other != current);
        if let Some((address, broker_id)) = others.next() {
            let (address, broker_id) = (address.clone(), *broker_id);
            self.unregister(address, broker_id);
            return None;
        }
        // The topics of a broker name are those of its leader; a follower sends its own only each period.
        if wanted.role.broker_id == LEADER_BROKER_ID && wanted.topics.version > version {
            return self.tell_topics(wanted, version);
        }
        Some(self.period_due)
    }

    fn tell_topics(&mut self, wanted: &RegistrarInput, version: u64) -> Option<Instant> {
        let changed = wanted.topics.changed_after(version);
        let Some(changed) = changed.filter(|_| self.takes_topics) else {
            if self.all_topics_due > Instant::now() {
                return Some(self.all_topics_due.min(self.period_due));
            }
            return self.register(wanted);
        };
        self.to_tell.extend(changed);
        if let Some(said) = &mut self.said {
            said.version = wanted.topics.version;
        }
        self.ask_next(wanted)
    }

    fn register(&mut self, wanted: &RegistrarInput) -> Option<Instant> {
        let Connection::Open(link) = &self.connection else {
            return None;
        };
        // Requests in flight may be carried out after this one, so both are sent again. The topics
        // follow the role, because a registration with an equal version changes none of them.
        let again = link.awaited().next().is_some();
        let topics = link.awaited().filter_map(|asked| match asked {
            Question::Topic(number) => Some(number.saturating_sub(1)),
            Question::Register | Question::Unregister { .. } => None,
        });
        let before = self.said.as_ref().filter(|said| said.again);
        let overtaken = topics.chain(before.map(|said| said.version)).min();
        let (request, version, topics) = match register_request(&self.identity, wanted) {
            Ok(encoded) => encoded,
            Err(error) => {
                self.note_failure(&error);
                self.not_before = Instant::now() + NAMESRV_REGISTER_RETRY;
                return Some(self.not_before);
            }
        };
        let role = wanted.role.clone();
        if !role.address_is_shared {
            self.registered
                .insert(role.broker_address.clone(), role.broker_id);
        }
        self.said = Some(LastSent {
            role,
            version: overtaken.map_or(version, |overtaken| overtaken.min(version)),
            again,
        });
        self.to_tell.clear();
        self.demoted_due = None;
        let now = Instant::now();
        self.period_due = now + self.identity.period;
        let topics = u32::try_from(topics).unwrap_or(u32::MAX);
        self.all_topics_due =
            now + NAMESRV_ALL_TOPICS_PAUSE + NAMESRV_PAUSE_PER_TOPIC.saturating_mul(topics);
        self.ask(request, Question::Register, NAMESRV_REGISTER_TIMEOUT);
        None
    }

    fn unregister(&mut self, address: String, broker_id: u64) {
        let request = RemotingCommand::request(RequestCode::UNREGISTER_BROKER)
            .with_ext("brokerName", self.identity.broker_name.as_str())
            .with_ext("brokerAddr", address.as_str())
            .with_ext("clusterName", self.identity.cluster_name.as_str())
            .with_ext("brokerId", broker_id.to_string());
        let question = Question::Unregister { address };
        self.ask(request, question, NAMESRV_UNREGISTER_TIMEOUT);
    }

    fn ask(&mut self, mut request: RemotingCommand, question: Question, timeout: Duration) {
        if let Some(credentials) = self.identity.auth.credentials() {
            credentials.sign(&mut request);
        }
        if let Connection::Open(link) = &mut self.connection {
            link.ask(request, question, timeout);
        }
    }

    fn wait(&mut self, pause: Duration) {
        self.connection = Connection::Waiting(Instant::now() + pause);
    }

    /// Unregisters all addresses that may be registered, over the open connection or a new one.
    async fn withdraw(&mut self) {
        if let Some(due) = self.demoted_due {
            sleep_until(due).await;
        }
        if let Connection::Waiting(due) = &mut self.connection {
            *due = Instant::now();
        }
        while let Some((address, broker_id)) = self.registered.first_key_value() {
            let (address, broker_id) = (address.clone(), *broker_id);
            match &self.connection {
                Connection::Waiting(due) if *due <= Instant::now() => self.connect(),
                // Requests in flight come first, and a frame is not cut.
                Connection::Open(link) if link.can_ask() && link.awaited().next().is_none() => {
                    self.unregister(address, broker_id);
                }
                _ => {}
            }
            let event = self.connection.event().await;
            let is_gone = matches!(event, Event::Connected(Err(_)));
            self.take(event);
            if is_gone {
                // A name server that has stopped, or closed its connection, no longer knows the broker.
                return;
            }
            sleep_until(self.not_before).await;
        }
    }
}

/// Resolves at the next value of `input`, and never when its sender was dropped: the stop signal
/// follows.
async fn changed(input: &mut watch::Receiver<Option<RegistrarInput>>) {
    if input.changed().await.is_err() {
        pending::<()>().await;
    }
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// Returns the request, the newest change of topics in it, and the number of its topics.
fn register_request(
    identity: &Identity,
    input: &RegistrarInput,
) -> io::Result<(RemotingCommand, u64, usize)> {
    let topics: &Announcement = &input.topics;
    let body = topics.body()?;
    let RegisteredRole {
        broker_id,
        broker_address,
        external_addresses,
        ha_address,
        ..
    } = &input.role;
    let request = RemotingCommand::request(RequestCode::REGISTER_BROKER)
        .with_ext("brokerName", identity.broker_name.as_str())
        .with_ext("brokerAddr", broker_address.as_str())
        .with_ext("clusterName", identity.cluster_name.as_str())
        .with_ext("haServerAddr", ha_address.as_str())
        .with_ext("brokerId", broker_id.to_string())
        .with_ext("enableActingMaster", "false");
    let mut request = register_body::with_external_addresses(request, external_addresses);
    if input.role.address_is_shared {
        request = request.with_ext(register_body::SHARED_ADDRESS, "true");
    }
    let request = crate::zones::with_zone(request, identity.zone.as_deref());
    Ok((body.complete(request), body.version, body.topics))
}
