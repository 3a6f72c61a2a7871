//! The call by which a session makes itself known to a leader, and fetches that leader's commands for its client.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prost::Message as _;
use raftmq_consume::pop::ReturnMessages;
use raftmq_groups::clients::Heartbeat;
use raftmq_node::{
    access::Authorized,
    error::{Cause, Error},
    leadership::router::Repeat,
};
use raftmq_proto::v2::{Code, TelemetryCommand};
use raftmq_remoting::code::version;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    channel::{Channel, Mailbox},
    keeper::LEADER_TIMEOUT,
    lock,
    profile::Profile,
    settings::GroupPolicy,
};
use crate::{call::Call, gateway::Gateway, lite, relay::LeaderCall, status::Failure};

/// Longest wait for commands, and so the time within which a client learns of a change to its group.
pub(super) const POLL_TIME: Duration = Duration::from_secs(20);
/// How long a client stays in its groups between two calls.
const GRACE: Duration = Duration::from_secs(2);
/// Most sessions that are linked to one leader.
const LINKED_MAX: usize = 50_000;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Link {
    /// A random number, which no client learns.
    #[prost(fixed64, tag = "1")]
    pub(super) session: u64,
    #[prost(enumeration = "Step", tag = "2")]
    pub(super) step: i32,
    #[prost(message, required, tag = "3")]
    pub(super) profile: Profile,
    /// The client's answer to a command.
    #[prost(message, optional, boxed, tag = "4")]
    pub(super) reply: Option<Box<TelemetryCommand>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Step {
    Join = 0,
    /// Join, and wait for commands.
    Wait = 1,
    Leave = 2,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Told {
    #[prost(message, optional, tag = "1")]
    pub(super) policy: Option<GroupPolicy>,
    #[prost(message, repeated, tag = "2")]
    pub(super) commands: Vec<TelemetryCommand>,
}

impl LeaderCall for Link {
    type Response = Told;
    const METHOD: &'static str = "Telemetry";
    const REPEAT: Repeat = Repeat::Always;
    const WAITS: bool = true;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Told, Failure> {
        // Boxed, so that thousands of waiting links do not carry their size.
        if self.step() == Step::Leave {
            return Box::pin(self.leave(gateway, call)).await;
        }
        let visit = Box::pin(self.join(gateway, call)).await?;
        if let Some(reply) = &self.reply {
            visit.mailbox.answer(reply);
        }
        let (node, mut commands) = (&gateway.broker.node, Vec::new());
        if self.step() == Step::Wait {
            let mut role = node.consensus.role();
            tokio::select! {
                biased;
                () = async { drop(role.wait_for(|role| !role.serving).await) } => {
                    return Err(Error::new(Cause::NotLeader, "this broker no longer leads").into());
                }
                () = visit.mailbox.outbox.until_filled() => commands = visit.mailbox.outbox.take_all(),
                () = sleep_until((call.deadline - LEADER_TIMEOUT).min(Instant::now() + POLL_TIME)) => {}
            }
        }
        let policy = GroupPolicy::of(node, &self.profile);
        Ok(Told { policy, commands })
    }
}

impl Link {
    async fn join(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Visit, Failure> {
        let broker = &gateway.broker;
        let data = self
            .profile
            .heartbeat(&call.metadata.client_id, broker.node.clock.now_ms());
        let heartbeat = call.caller.authorize(Heartbeat {
            data: &data,
            encoded_bytes: self.profile.encoded_len(),
            language: self.profile.language().0,
            version: version::V5_0_0,
        })?;
        broker.services.clients.group_to_join(&heartbeat).await?;
        self.visit(gateway, &heartbeat)
    }

    /// Finds the channel of the session, and replaces it if its profile is outdated.
    fn visit(
        &self,
        gateway: &Arc<Gateway>,
        heartbeat: &Authorized<'_, Heartbeat<'_>>,
    ) -> Result<Visit, Failure> {
        let (broker, mut table) = (&gateway.broker, lock(&gateway.linked.0));
        let known = table
            .get(&self.session)
            .map(|entry| Arc::clone(&entry.channel));
        let channel = match known {
            Some(channel) if channel.profile.revision >= self.profile.revision => channel,
            None if table.len() >= LINKED_MAX => {
                broker.metrics.limit_reached("connections_max");
                return Err(Failure::new(
                    Code::TooManyRequests,
                    "this broker name has too many gRPC clients",
                ));
            }
            old => {
                let new = || Arc::new(Mailbox::new(broker.budget.account()));
                let channel = Arc::new(Channel {
                    id: broker.connection_id(),
                    broker_name: gateway.name.clone(),
                    caller: heartbeat.caller().for_any_request(),
                    profile: self.profile.clone(),
                    data: heartbeat.data.clone(),
                    mailbox: old
                        .as_ref()
                        .map_or_else(new, |old| Arc::clone(&old.mailbox)),
                });
                broker
                    .services
                    .clients
                    .join(heartbeat, Arc::clone(&channel) as _)?;
                if let Some(old) = old {
                    broker.services.clients.leave(&old.data, old.id);
                }
                channel
            }
        };
        let mailbox = Arc::clone(&channel.mailbox);
        let visits = table.get(&self.session).map_or(0, |entry| entry.visits) + 1;
        table.insert(self.session, Entry { channel, visits });
        Ok(Visit {
            gateway: Arc::clone(gateway),
            session: self.session,
            mailbox,
        })
    }

    async fn leave(&self, gateway: &Gateway, call: &Call) -> Result<Told, Failure> {
        let services = &gateway.broker.services;
        // The entry stays, so that a call that was overtaken does not join again.
        if let Some(Entry { channel, .. }) = lock(&gateway.linked.0).get(&self.session) {
            services.clients.leave(&channel.data, channel.id);
        }
        let (client_id, group) = (&call.metadata.client_id, &self.profile.group);
        if !group.is_empty() {
            let returning = call.caller.authorize(ReturnMessages { client_id, group })?;
            services.pop.end_waits(group, call.caller.address);
            services.pop.return_messages(returning).await;
            lite::leave(gateway, call, group).await?;
        }
        Ok(Told::default())
    }
}

/// The sessions that are linked to this node, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct Linked(Mutex<BTreeMap<u64, Entry>>);

#[derive(Debug)]
struct Entry {
    channel: Arc<Channel>,
    visits: usize,
}

/// Keeps a client in its groups until [`GRACE`] after it is dropped.
struct Visit {
    gateway: Arc<Gateway>,
    session: u64,
    mailbox: Arc<Mailbox>,
}

impl Drop for Visit {
    fn drop(&mut self) {
        let (gateway, session) = (Arc::clone(&self.gateway), self.session);
        // There is none while the process ends.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        runtime.spawn(async move {
            sleep(GRACE).await;
            let mut table = lock(&gateway.linked.0);
            if let Some(entry) = table.get_mut(&session) {
                entry.visits -= 1;
                if entry.visits == 0 {
                    gateway
                        .broker
                        .services
                        .clients
                        .leave(&entry.channel.data, entry.channel.id);
                    table.remove(&session);
                }
            }
        });
    }
}
