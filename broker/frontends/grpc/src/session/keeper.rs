//! One session, at the member to which its client is connected. Its task keeps it linked to the leaders.

use std::{
    collections::BTreeSet,
    future::pending,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use raftmq_groups::clients::session::CLIENT_EXPIRY;
use raftmq_host::{
    budget::{Holder, NoRoom, Permit},
    process::random_number,
};
use raftmq_node::error::Error;
use raftmq_proto::v2::{self, ClientType, Code};
use raftmq_remoting::name;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    link::{Link, POLL_TIME, Step, Told},
    lock,
    outbox::Outbox,
    profile::Profile,
    renewal::Deliveries,
    settings::GroupPolicy,
};
use crate::{call::Call, gateway::Gateway, status::Failure};

/// Memory of a session with its links, and of each byte of its profile. Unit: bytes.
const SESSION_BYTES: usize = 6 << 10;
const PROFILE_COST: usize = 16;
/// Timeout for a leader. The SDKs wait 3 s for their answer.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause of a link after a failure, and after a refusal.
const FAILED_PAUSE: Duration = Duration::from_millis(500);
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// Interval at which a session looks for new broker names, and whether its client is silent.
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Session {
    pub(super) gateway: Arc<Gateway>,
    /// Its first call, with whose signature it speaks for the client.
    call: Call,
    id: u64,
    /// Whether its connection has broken.
    pub(super) connection_broken: Arc<AtomicBool>,
    /// Whether its client has said that it terminates.
    pub(crate) termination: Arc<AtomicBool>,
    pub(super) state: watch::Sender<State>,
    heard: Mutex<Instant>,
    pub(super) outbox: Outbox,
    pub(super) deliveries: Mutex<Deliveries>,
}

pub(super) struct State {
    pub(super) profile: Arc<Profile>,
    /// As the first of its broker names has last reported it.
    pub(super) policy: Option<GroupPolicy>,
    pub(super) has_ended: bool,
    /// How long a simple consumer waits for messages, by its settings. Unit: ms.
    pub(super) await_ms: Option<i64>,
    /// Whether it is a push consumer whose settings name its topics and filters.
    pub(super) declares_filters: bool,
    memory: Permit,
}

impl Session {
    pub(super) fn new(
        gateway: Arc<Gateway>,
        call: &Call,
        connection_broken: Arc<AtomicBool>,
    ) -> Result<Arc<Self>, Failure> {
        let mut profile = Profile::default();
        profile.set_sdk(&call.metadata.language, &call.metadata.version);
        let memory = memory_for(call, &profile)?;
        Ok(Arc::new(Self {
            gateway,
            call: call.clone(),
            id: random_number(),
            connection_broken,
            termination: Arc::default(),
            state: watch::Sender::new(State {
                profile: Arc::new(profile),
                policy: None,
                has_ended: false,
                await_ms: None,
                declares_filters: false,
                memory,
            }),
            heard: Mutex::new(Instant::now()),
            outbox: Outbox::new(Arc::clone(&call.account)),
            deliveries: Mutex::default(),
        }))
    }

    pub(super) fn call(&self, limit: Duration) -> Call {
        Call {
            deadline: Instant::now() + limit,
            ..self.call.clone()
        }
    }

    pub(super) fn profile(&self) -> Arc<Profile> {
        Arc::clone(&self.state.borrow().profile)
    }

    /// Changes the profile. Fails only if it grows, and there is no memory for that.
    pub(super) fn change(&self, change: impl FnOnce(&mut Profile)) -> Result<(), Failure> {
        let mut result = Ok(());
        self.state.send_if_modified(|state| {
            let mut profile = Profile::clone(&state.profile);
            change(&mut profile);
            if profile.encoded_len() > state.profile.encoded_len() {
                result = memory_for(&self.call, &profile).map(|memory| state.memory = memory);
            }
            let is_changed = result.is_ok() && profile != *state.profile;
            if is_changed {
                profile.revision += 1;
                profile.topics.shrink_to_fit();
                state.profile = Arc::new(profile);
            }
            is_changed
        });
        result
    }

    pub(super) fn set_policy(&self, policy: Option<GroupPolicy>) {
        if policy.is_some() && self.state.borrow().policy != policy {
            self.state.send_modify(|state| state.policy = policy);
        }
    }

    pub(crate) fn await_ms(&self) -> Option<i64> {
        self.state.borrow().await_ms
    }

    pub(super) fn declares_filters(&self) -> bool {
        self.state.borrow().declares_filters
    }

    /// Returns the filter in a push consumer's settings, if a receive has another one. After `subscribe` with a new
    /// filter, the SDKs keep the old one in the receives of the queues that they already read. The settings may be the
    /// older of the two as well, so neither replaces the other.
    pub(crate) fn other_filter(
        &self,
        request: &v2::ReceiveMessageRequest,
    ) -> Option<v2::FilterExpression> {
        if !request.auto_renew {
            return None;
        }
        let name = &request.message_queue.as_ref()?.topic.as_ref()?.name;
        let state = self.state.borrow();
        let topic = state
            .profile
            .topic(name)
            .filter(|_| state.declares_filters)?;
        let is_other = !topic.has_filter(request.filter_expression.as_ref());
        is_other.then(|| topic.filter.clone().unwrap_or_default())
    }

    pub(super) fn hear(&self) {
        *lock(&self.heard) = Instant::now();
    }

    pub(super) fn heard(&self) -> Instant {
        *lock(&self.heard)
    }

    pub(super) fn end(&self) {
        self.state.send_modify(|state| state.has_ended = true);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.borrow().has_ended
    }

    /// Returns when the session has ended: its client has left, is silent, or has lost a permission.
    pub(super) async fn run(&self) {
        let mut state = self.state.subscribe();
        while !self.has_ended() {
            let profile = self.profile();
            let permissions = profile.permissions();
            let counted = (profile.kind() != ClientType::Unspecified).then(|| {
                let labels = [profile.kind().as_str_name(), profile.language().name()];
                self.gateway
                    .broker
                    .metrics
                    .grpc
                    .clients
                    .with_label_values(&labels)
            });
            counted.iter().for_each(|gauge| gauge.inc());
            let changed = async {
                drop(
                    state
                        .wait_for(|state| {
                            state.has_ended || state.profile.revision != profile.revision
                        })
                        .await,
                );
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = self.call.caller.until_revoked(&permissions) => self.end(),
                () = self.keep_links(&profile) => {}
            }
            counted.iter().for_each(|gauge| gauge.dec());
        }
    }

    /// Returns when there is another broker name to link to, or the client is silent.
    async fn keep_links(&self, profile: &Profile) {
        let names = Box::pin(self.broker_names(profile)).await;
        let links = async {
            join_all(
                names
                    .iter()
                    .map(|name| self.keep_link(name, names.first() == Some(name))),
            )
            .await;
            pending().await
        };
        let outdated = async {
            loop {
                sleep(REVIEW_INTERVAL).await;
                if profile.streams == 0 && self.heard().elapsed() > CLIENT_EXPIRY {
                    return self.end();
                }
                if Box::pin(self.broker_names(profile)).await != names {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = links => {}
            () = outdated => {}
        }
    }

    async fn keep_link(&self, broker_name: &str, is_first: bool) {
        loop {
            let (call, link) = (self.call(POLL_TIME + LEADER_TIMEOUT), self.link(Step::Wait));
            let pause = match self.gateway.at_leader(broker_name, &call, &link).await {
                Ok(told) => {
                    if is_first {
                        self.set_policy(told.policy);
                    }
                    told.commands
                        .into_iter()
                        .for_each(|command| self.outbox.push(command));
                    continue;
                }
                Err(failure) if failure.code < Code::InternalError => REFUSED_PAUSE,
                Err(_) => FAILED_PAUSE,
            };
            sleep(pause).await;
        }
    }

    pub(super) fn link(&self, step: Step) -> Link {
        Link {
            session: self.id,
            step: step.into(),
            profile: Profile::clone(&self.profile()),
            reply: None,
        }
    }

    pub(super) async fn tell(&self, broker_name: &str, link: Link) -> Result<Told, Failure> {
        self.gateway
            .at_leader(broker_name, &self.call(LEADER_TIMEOUT), &link)
            .await
    }

    /// Returns the answers in the order of the broker names.
    pub(super) async fn tell_leaders(&self, step: Step) -> Vec<Result<Told, Failure>> {
        let names = self.broker_names(&self.profile()).await;
        join_all(names.iter().map(|name| self.tell(name, self.link(step)))).await
    }

    /// Returns the broker names of the client's topics, or else those that know its group.
    async fn broker_names(&self, profile: &Profile) -> BTreeSet<String> {
        let mut topics = Vec::from_iter(profile.topics.iter().map(|topic| topic.name.clone()));
        if topics.is_empty() && !profile.group.is_empty() {
            topics.push(name::retry_topic(&profile.group));
        }
        let mut names = BTreeSet::new();
        let found = async {
            let (directory, own) = (&self.gateway.directory, &self.gateway.name);
            if topics.is_empty() || directory.is_only_name(own).await {
                return;
            }
            for topic in &topics {
                if let Ok(route) = self.gateway.route(topic).await {
                    names.extend(route.iter().map(|queues| queues.broker_name.clone()));
                }
            }
        };
        // The next review finds the others.
        timeout(LEADER_TIMEOUT, found).await.unwrap_or_default();
        if names.is_empty() && !topics.is_empty() {
            names.insert(self.gateway.name.clone());
        }
        names
    }
}

fn memory_for(call: &Call, profile: &Profile) -> Result<Permit, Failure> {
    let bytes = SESSION_BYTES + PROFILE_COST * profile.encoded_len();
    Ok(call
        .account
        .try_take(Holder::Sessions, bytes)
        .ok_or_else(|| Error::from(NoRoom::Busy))?)
}
