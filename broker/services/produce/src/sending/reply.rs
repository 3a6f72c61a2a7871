//! Replies of the request-reply pattern. A reply is pushed to the client waiting for it and by default also stored,
//! as in RocketMQ.
//!
//! Producers send heartbeats to the leader they know and stay there for a while after a leader change. A leader that
//! does not know the requester therefore asks the other members to push the reply.

use std::{fmt::Debug, net::SocketAddr, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    channel::{Attributes, ReplyMessage},
    error::{Cause, Error},
};
use raftmq_remoting::{
    name,
    properties::{PROPERTY_PUSH_REPLY_TIME, PROPERTY_REPLY_TO_CLIENT, Properties},
};
use tokio::time::Instant;

use super::{ProduceService, SendMessage, Sent};

/// Timeout for the requester to accept the reply. The replying client itself gives up after 3 s.
const PUSH_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The other members, to which a requester may be connected.
pub trait ReplyPeers: Debug + Send + Sync {
    /// Asks `member` for [`ProduceService::push_reply`]. Also returns `None` if the member does not answer.
    fn push_reply<'a>(
        &'a self,
        member: u64,
        reply: &'a ReplyMessage,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<bool>>;
}

/// Answers the request of another client.
#[derive(Debug)]
pub struct SendReply<'a> {
    pub message: SendMessage<'a>,
    /// See [`ReplyMessage::attributes`].
    pub attributes: Attributes,
}

impl Operation for SendReply<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.message.permissions()
    }
}

/// The leader asks to push a reply to a client of this member.
#[derive(Debug)]
pub struct PushReply {
    pub reply: ReplyMessage,
}

impl Operation for PushReply {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

impl ProduceService {
    /// Pushes a reply to its requester and stores it. Returns `None` if it was not stored, which is no error, because
    /// the requester has it.
    pub async fn reply(
        &self,
        request: Authorized<'_, SendReply<'_>>,
    ) -> Result<Option<Sent>, Error> {
        let peer = request.caller().address;
        // The named topic only decides where the reply is stored. It reaches any client, so the right on a topic that
        // the sender has chosen is not enough.
        let reply_topic = name::reply_topic(&self.node.config().cluster_name);
        request
            .caller()
            .require(Permission::topic(Action::Publish, &reply_topic))?;
        // Clients with a namespace have their own reply topic.
        let prepared = self
            .prepare_with_topics(&request.message, request.caller())
            .await?;
        let pushed = self.push(request.into_inner(), peer).await;
        if !self.node.config().store_replies {
            return pushed.map(|()| None);
        }
        let outcome = self.node.proposer.propose_entry(prepared.command).await;
        let sent = self.complete(prepared.summary, outcome).ok();
        if sent.is_none() {
            tracing::debug!(%peer, "a reply was not stored");
        }
        pushed.map(|()| sent)
    }

    /// Returns whether the requester has accepted the reply; `None` if it is not connected here or does not respond.
    pub async fn push_reply(&self, request: Authorized<'_, PushReply>) -> Option<bool> {
        let reply = &request.reply;
        let properties = Properties::parse(&reply.properties);
        let client_id = properties.get(PROPERTY_REPLY_TO_CLIENT)?;
        let requester = self.sessions.producer(client_id)?;
        requester.connection.push_reply(reply, PUSH_TIMEOUT).await
    }

    /// Pushes the reply to the client waiting for it.
    async fn push(&self, request: SendReply<'_>, peer: SocketAddr) -> Result<(), Error> {
        let mut properties = Properties::parse(request.message.properties);
        let Some(client_id) = properties.get(PROPERTY_REPLY_TO_CLIENT).map(str::to_owned) else {
            let text = format!("reply message properties[{PROPERTY_REPLY_TO_CLIENT}] is null");
            return Err(Error::new(Cause::ClientNotFound, text));
        };
        let now_ms = self.node.clock.now_ms();
        properties.set(PROPERTY_PUSH_REPLY_TIME, &now_ms.to_string());
        let reply = ReplyMessage {
            attributes: request.attributes,
            properties: properties.as_str().to_owned(),
            body: request.message.body.clone(),
            born_host: peer,
            store_host: self.node.store_host,
            store_timestamp_ms: now_ms,
        };
        let is_accepted = match self.sessions.producer(&client_id) {
            Some(requester) => {
                requester.connection.push_reply(&reply, PUSH_TIMEOUT).await == Some(true)
            }
            None => self.push_elsewhere(&reply).await.ok_or_else(|| {
                let text = format!("push reply message fail, channel of <{client_id}> not found.");
                Error::new(Cause::ClientNotFound, text)
            })?,
        };
        if !is_accepted {
            let text = format!("push reply message to {client_id}fail.");
            return Err(Error::new(Cause::ReplyNotAccepted, text));
        }
        Ok(())
    }

    /// Asks the other members to push a reply. Returns the answer of the one the requester is connected to, if any.
    async fn push_elsewhere(&self, reply: &ReplyMessage) -> Option<bool> {
        let deadline = Instant::now() + PUSH_TIMEOUT;
        let ask = |member| self.peers.push_reply(member, reply, deadline);
        let asked = self.node.other_members().into_iter().map(ask);
        let mut answers: FuturesUnordered<_> = asked.collect();
        while let Some(answer) = answers.next().await {
            // Members that do not know the requester, or run an older release, return none.
            if answer.is_some() {
                return answer;
            }
        }
        None
    }
}
