//! The sessions of gRPC clients.
//!
//! ```text
//! client ── connection ──► any member              leader of each broker name that the client uses
//!           telemetry      Session ── Link ──────► Channel, a member of its groups like any other client
//!                                  ◄─ commands ──
//! ```
//!
//! A link is a long poll, so the relay takes it to the next leader. A session learns of its client from settings,
//! heartbeats, receives and half messages: after a failover, the SDKs for Python and Rust go on without a stream.
//!
//! A proxy may open a connection for each call. Such calls belong to the session that has the client's stream, if that
//! is at this member.

mod channel;
mod keeper;
mod link;
mod outbox;
mod profile;
mod renewal;
mod settings;
mod telemetry;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::budget::NoRoom;
use raftmq_node::{
    access::{Action, Permission},
    error::Error,
};
use raftmq_proto::v2::{self, ClientType};
use raftmq_remoting::LanguageCode;

pub(crate) use self::{
    keeper::Session,
    link::{Link, Linked},
    renewal::Lease,
    telemetry::Telemetry,
};
use self::{link::Step, profile::Topic};
use crate::{call::Call, gateway::Gateway, status::Failure, validation};

/// Client id and user. Anyone can claim an id. Boxed, because a table has room for eleven.
type Key = Box<(String, Option<String>)>;

fn key_of(call: &Call) -> Key {
    let user = call.caller.user().map(str::to_owned);
    Box::new((call.metadata.client_id.clone(), user))
}

/// The sessions of all connections that have opened a telemetry stream, the newest of each client.
#[derive(Debug, Default)]
pub(crate) struct Streaming(Mutex<BTreeMap<Key, Weak<Session>>>);

impl Streaming {
    fn get(&self, key: &Key) -> Option<Arc<Session>> {
        let session = lock(&self.0).get(key)?.upgrade()?;
        (!session.has_ended() && session.profile().streams > 0).then_some(session)
    }

    fn remove(&self, key: &Key, session: &Arc<Session>) {
        let mut table = lock(&self.0);
        if table
            .get(key)
            .is_some_and(|known| known.as_ptr() == Arc::as_ptr(session))
        {
            table.remove(key);
        }
    }
}

/// The sessions of one connection: usually one, and many behind a proxy. The memory budget bounds them.
pub(crate) struct Sessions {
    pub(crate) gateway: Arc<Gateway>,
    table: Mutex<BTreeMap<Key, Arc<Session>>>,
    /// Whether the connection has ended, other than by an orderly close from its other end.
    is_broken: Arc<AtomicBool>,
}

impl Sessions {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Arc<Self> {
        Arc::new(Self {
            gateway,
            table: Mutex::default(),
            is_broken: Arc::default(),
        })
    }

    /// Ends all sessions. The account of the connection must be closed, so that none begins later.
    pub(crate) fn close(&self, is_orderly: bool) {
        self.is_broken.store(!is_orderly, Ordering::Relaxed);
        self.table().values().for_each(|session| session.end());
    }

    /// Returns whether this connection has broken, unless it has the stream of this session. Only then is the client
    /// sure to call on it again.
    pub(crate) fn unconfirming(&self, session: &Arc<Session>) -> Option<Arc<AtomicBool>> {
        let is_own = Arc::ptr_eq(&session.connection_broken, &self.is_broken);
        (!is_own || session.profile().streams == 0).then(|| Arc::clone(&self.is_broken))
    }

    /// Whether the client is a push consumer of Go's SDK, which repeats a nack until it succeeds. After a lost answer,
    /// the handle is invalid for good.
    pub(crate) fn repeats_nacks(&self, call: &Call) -> bool {
        let profile = self.find(&key_of(call)).map(|session| session.profile());
        profile.is_some_and(|profile| profile.is_push() && profile.language() == LanguageCode::GO)
    }

    pub(crate) fn heartbeat(
        self: &Arc<Self>,
        call: &Call,
        request: &v2::HeartbeatRequest,
    ) -> Result<(), Failure> {
        self.of_group(call, request.client_type(), &request.group)
            .map(drop)
    }

    /// Removes the client from its groups, and gives back the messages that were renewed for it.
    pub(crate) async fn terminate(
        self: &Arc<Self>,
        call: &Call,
        request: &v2::NotifyClientTerminationRequest,
    ) -> Result<(), Failure> {
        let session = self.of_group(call, ClientType::Unspecified, &request.group)?;
        session.termination.store(true, Ordering::Relaxed);
        session.lease_all().await;
        session.end();
        // A leader that is not reached notices the end of the link.
        session.tell_leaders(Step::Leave).await;
        Ok(())
    }

    /// Notes the subscription of a receive. Returns `None` for one that is going to be refused.
    pub(crate) fn note_receive(
        self: &Arc<Self>,
        call: &Call,
        request: &v2::ReceiveMessageRequest,
    ) -> Option<Arc<Session>> {
        let group = validation::group(&request.group).ok()?;
        let topic = validation::topic(&request.message_queue.as_ref()?.topic).ok()?;
        if !Permission::to_consume(group, topic)
            .into_iter()
            .all(|needed| call.caller.may(needed))
        {
            return None;
        }
        let session = self.of(call).ok()?;
        let known = session.profile();
        let filter = request.filter_expression.as_ref();
        // A simple consumer's receives have a new filter at once, and its settings only minutes later.
        let is_current = |known: &Topic| known.has_filter(filter) || session.declares_filters();
        if known.group != group || !known.topic(topic).is_some_and(is_current) {
            let kind = if request.auto_renew {
                ClientType::PushConsumer
            } else {
                ClientType::SimpleConsumer
            };
            let changed = session.change(|profile| {
                profile.enter(kind, group);
                profile.put(Topic::new(topic, filter));
            });
            changed.ok()?;
        }
        Some(session)
    }

    /// Notes the topic of a half message, whose checks must reach a producer that has not declared it.
    pub(crate) fn note_send(self: &Arc<Self>, call: &Call, request: &v2::SendMessageRequest) {
        if let Some(message) = request.messages.first()
            && let Some(system) = &message.system_properties
            && system.message_type() == v2::MessageType::Transaction
            && let Ok(topic) = validation::topic(&message.topic)
            && call.caller.may(Permission::topic(Action::Publish, topic))
            && let Ok(session) = self.of(call)
            && let known = session.profile()
            && known.group.is_empty()
            && !known.has(topic)
        {
            // If this fails, the next send tries again.
            drop(session.change(|profile| {
                profile.enter(ClientType::Producer, "");
                profile.add(Topic::new(topic, None));
            }));
        }
    }

    /// Returns the session of a call that names a group if its client is a consumer.
    fn of_group(
        self: &Arc<Self>,
        call: &Call,
        kind: ClientType,
        group: &Option<v2::Resource>,
    ) -> Result<Arc<Session>, Failure> {
        let is_unnamed = group.as_ref().is_none_or(|group| group.name.is_empty());
        if kind == ClientType::Producer || kind == ClientType::Unspecified && is_unnamed {
            let session = self.of(call)?;
            if session.profile().group.is_empty() {
                session.change(|profile| profile.enter(ClientType::Producer, ""))?;
            }
            return Ok(session);
        }
        let group = validation::group(group)?;
        call.caller
            .require(Permission::group(Action::Subscribe, group))?;
        let session = self.of(call)?;
        session.change(|profile| profile.enter(kind, group))?;
        Ok(session)
    }

    /// Returns the client's session on this connection, or else the one with its stream.
    fn find(&self, key: &Key) -> Option<Arc<Session>> {
        let own = self
            .table()
            .get(key)
            .filter(|own| !own.has_ended())
            .cloned();
        // A call on another connection says nothing of whether that of the stream works.
        own.inspect(|own| own.hear())
            .or_else(|| self.gateway.streaming.get(key))
    }

    /// Returns the session of a call, which may begin with it.
    fn of(self: &Arc<Self>, call: &Call) -> Result<Arc<Session>, Failure> {
        let key = key_of(call);
        self.find(&key).map_or_else(|| self.own(key, call), Ok)
    }

    /// Returns the session of a call that opens a stream, and which ends with this connection.
    fn for_stream(self: &Arc<Self>, call: &Call) -> Result<Arc<Session>, Failure> {
        let session = self.own(key_of(call), call)?;
        lock(&self.gateway.streaming.0).insert(key_of(call), Arc::downgrade(&session));
        Ok(session)
    }

    fn own(self: &Arc<Self>, key: Key, call: &Call) -> Result<Arc<Session>, Failure> {
        let mut table = self.table();
        if let Some(session) = table.get(&key).filter(|session| !session.has_ended()) {
            session.hear();
            return Ok(Arc::clone(session));
        }
        if call.account.is_closed() {
            return Err(Error::from(NoRoom::Closed).into());
        }
        let session = Session::new(Arc::clone(&self.gateway), call, Arc::clone(&self.is_broken))?;
        table.insert(key.clone(), Arc::clone(&session));
        let (sessions, kept) = (Arc::clone(self), Arc::clone(&session));
        tokio::spawn(async move {
            kept.run().await;
            sessions.gateway.streaming.remove(&key, &kept);
            let mut table = sessions.table();
            if table
                .get(&key)
                .is_some_and(|present| Arc::ptr_eq(present, &kept))
            {
                table.remove(&key);
            }
        });
        Ok(session)
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Session>>> {
        lock(&self.table)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
