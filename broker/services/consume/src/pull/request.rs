//! A pull and its result.

use std::time::Duration;

use bytes::Bytes;
use raftmq_node::access::{Operation, Permission};
use raftmq_remoting::body::SubscriptionData;

use super::{
    filter::ForwardedFilters,
    read::{Outcome, Status},
};

/// Reads messages of one queue from an offset.
#[derive(Clone, Copy, Debug)]
pub struct Pull<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: i32,
    pub offset: i64,
    /// Limits of the result. It has at least one message if there is one.
    pub messages_max: usize,
    pub bytes_max: usize,
    pub filter: FilterSource<'a>,
    /// How long the consumer waits for a message, if it does.
    pub wait: Option<Duration>,
    /// An offset to commit along the way.
    pub commit: Option<u64>,
    /// A forwarding member says that the consumer commits its offsets to the broker.
    pub commits_offsets: bool,
    /// Whether it comes from a lite pull consumer.
    pub is_lite: bool,
    /// The filters of the group that a forwarding member has sent along.
    pub forwarded_filters: Option<&'a ForwardedFilters>,
}

impl Operation for Pull<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.group, self.topic)
    }
}

/// Where the filter of a pull comes from.
#[derive(Clone, Copy, Debug)]
pub enum FilterSource<'a> {
    Expression {
        kind: Option<&'a str>,
        text: &'a str,
    },
    /// Tags or a selector, from a client that does not say which.
    Untyped { text: &'a str },
    /// The group's subscription, in this version or a later one.
    Subscription { version: i64 },
}

/// What this member has read for a pull.
#[derive(Debug)]
pub struct PullResult {
    pub outcome: Outcome,
    pub status: Status,
    /// Offset at which the consumer continues.
    pub next: u64,
    /// First and next offset of the queue.
    pub min: u64,
    pub max: u64,
    /// Id of the broker to pull from next.
    pub suggested_broker: i64,
    pub topic_sys_flag: i32,
    pub group_sys_flag: i32,
    /// The stored records, concatenated.
    pub records: Bytes,
}

/// The answer to a pull.
#[derive(Debug)]
pub enum Pulled<A> {
    Here(PullResult),
    AtLeader(A),
}

/// What the leader needs to know about a consumer that is connected to another member.
#[derive(Debug)]
pub struct Referral {
    pub subscription: Option<SubscriptionData>,
    pub commits_offsets: bool,
    pub filters: Option<ForwardedFilters>,
}

/// Lets the leader answer the current pull, without waiting for messages.
pub trait PullForwarder: Sync {
    /// The answer, in whatever form the front end passes on.
    type Answer: Send;

    /// Returns `None` if there is no leader.
    fn forward(&self, referral: Referral) -> impl Future<Output = Option<Self::Answer>> + Send;
}
