//! How services reach a connected client. A remoting connection is such a channel, and a gRPC stream can be one.

use std::{fmt::Debug, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use raftmq_host::budget::Account;
use raftmq_remoting::body::MessageQueue;

use crate::access::{Caller, Permission};

/// A two-way channel to a client. A question returns `None` if the client does not answer within its `limit`.
pub trait ClientChannel: Debug + Send + Sync {
    /// Unique within the process. A later channel has a higher id.
    fn id(&self) -> u64;

    fn address(&self) -> SocketAddr;

    /// Returns the release of the client's SDK if it speaks gRPC.
    fn grpc_version(&self) -> Option<&str>;

    /// Whether the client has dialled another member, whose port keeper relays it.
    fn is_relayed(&self) -> bool;

    /// The memory that the client holds.
    fn account(&self) -> &Arc<Account>;

    fn close(&self);

    /// Returns the first user that has used the channel.
    fn user(&self) -> Option<String>;

    /// Whether the client has this permission, for what it is sent without asking.
    fn may(&self, permission: Permission<'_>) -> bool;

    /// Has the channel close when the caller of a heartbeat loses one of these permissions.
    fn keep_while(&self, caller: &Caller, permissions: &[Permission<'_>]);

    /// Whether the channel is closed or about to be.
    fn is_closed(&self) -> bool {
        self.account().is_closed()
    }

    /// Whether the client is to connect to another broker. Long polls are then answered at once.
    fn is_leaving(&self) -> bool;

    /// Waits until [`Self::is_leaving`].
    fn leaving(&self) -> BoxFuture<'_, ()>;

    /// Tells the client something. Never waits: a client that does not read is disconnected.
    fn notify(&self, notification: Notification<'_>);

    /// Asks a consumer for a report that an administrator wants.
    fn inspect(&self, inspection: Inspection<'_>, limit: Duration)
    -> BoxFuture<'_, Option<Report>>;

    /// Asks a consumer at which offsets of `topic` it continues.
    fn positions(
        &self,
        group: &str,
        topic: &str,
        limit: Duration,
    ) -> BoxFuture<'_, Option<QueueOffsets>>;

    /// Hands a reply to the producer that waits for it. Returns whether the producer has accepted it.
    fn push_reply(&self, reply: &ReplyMessage, limit: Duration) -> BoxFuture<'_, Option<bool>>;
}

/// An offset for each of some queues.
pub type QueueOffsets = Vec<(MessageQueue, i64)>;

/// Named values that one client sends to another. Services pass them on unread.
pub type Attributes = Vec<(String, String)>;

/// What a client is told without being asked for an answer.
#[derive(Clone, Debug)]
pub enum Notification<'a> {
    /// The members of a consumer group, or their subscriptions, have changed. They must divide the queues anew.
    MembersChanged {
        group: &'a str,
    },
    CheckTransaction(TransactionCheck<'a>),
    OffsetsReset(OffsetsReset<'a>),
    /// Another client of its exclusive group has subscribed to this lite topic.
    LiteTopicTaken {
        lite_topic: &'a str,
    },
}

/// Asks a producer to commit or roll back a half message.
#[derive(Clone, Debug)]
pub struct TransactionCheck<'a> {
    pub broker_name: &'a str,
    pub store_host: SocketAddr,
    /// Offset in the queue of half messages.
    pub half_offset: u64,
    pub physical_offset: u64,
    /// Unique key of the message, which is also the id of the transaction.
    pub unique_key: &'a str,
    /// The encoded record, with its real topic.
    pub message: Bytes,
}

/// Tells a consumer to drop what it has fetched and to continue at other offsets.
#[derive(Clone, Debug)]
pub struct OffsetsReset<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// The time that the group was reset to; `None` for the end of the queues. Unit: ms since 1970.
    pub timestamp_ms: Option<i64>,
    pub is_force: bool,
    pub offsets: &'a [(MessageQueue, i64)],
    /// Language code of the consumer's heartbeat.
    pub language: u8,
}

/// What an administrator asks of a consumer.
#[derive(Clone, Debug)]
pub enum Inspection<'a> {
    /// To describe its settings, queues and threads.
    RunningInfo {
        attributes: &'a Attributes,
        body: Bytes,
    },
    /// To consume this encoded record now.
    ConsumeDirectly {
        attributes: &'a Attributes,
        broker_name: &'a str,
        message: Bytes,
    },
}

/// A consumer's answer to an [`Inspection`]. Services pass it on unread.
#[derive(Clone, Debug)]
pub struct Report {
    /// The client's own number for what went wrong, if anything did.
    pub failure: Option<i32>,
    pub text: Option<String>,
    pub attributes: Attributes,
    pub body: Bytes,
    /// Language code and version ordinal of the client.
    pub language: u8,
    pub version: i32,
}

/// A reply of the request-reply pattern, on its way to the requester.
#[derive(Clone, Debug)]
pub struct ReplyMessage {
    /// How the replying client has described the message: its group, the topic, the flags and so on.
    pub attributes: Attributes,
    /// The encoded properties.
    pub properties: String,
    pub body: Bytes,
    pub born_host: SocketAddr,
    pub store_host: SocketAddr,
    /// Unit: ms since 1970.
    pub store_timestamp_ms: u64,
}
