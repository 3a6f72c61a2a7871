//! What consumers ask for when they pop.

use std::time::Duration;

use raftmq_node::access::{Action, Operation, Permission};

/// The queues that a group reads: some of a topic, and those with its retries.
#[derive(Clone, Copy, Debug)]
pub struct Queues<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// `None` for all queues of the topic.
    pub queue_id: Option<u32>,
}

/// Where a group begins in a queue in which it has no offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    Oldest,
    Newest,
    /// The consumer has no such setting: at the oldest message if its group is the first of the topic, else at the newest.
    Unchosen,
}

/// A filter as a consumer writes it.
#[derive(Clone, Copy, Debug)]
pub struct Expression<'a> {
    /// `TAG`, which is the default, or `SQL92`.
    pub kind: Option<&'a str>,
    pub text: &'a str,
}

/// Takes messages, and hides them from the rest of the group for a time.
#[derive(Clone, Copy, Debug)]
pub struct PopMessages<'a> {
    pub queues: Queues<'a>,
    pub messages_max: usize,
    /// Most messages from any one queue.
    pub per_queue_max: usize,
    pub invisible_ms: u64,
    /// How long to wait if there are no messages.
    pub wait: Duration,
    pub start: Start,
    /// The attempt id of an orderly pop.
    pub order: Option<&'a str>,
    pub filter: Option<Expression<'a>>,
    /// Whether the consumer may drop messages whose tag is not in its filter. It gets no such retry.
    pub drops_other_tags: bool,
}

impl Operation for PopMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.queues.group, self.queues.topic)
    }
}

/// Waits until the queues of this pop have messages, and takes none.
#[derive(Debug)]
pub struct AwaitMessages<'a>(pub PopMessages<'a>);

impl Operation for AwaitMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.0.permissions()
    }
}

/// Asks how many pops wait for exactly these queues.
#[derive(Debug)]
pub struct CountWaitingPops<'a>(pub Queues<'a>);

impl Operation for CountWaitingPops<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.0.group, self.0.topic).map(|needed| needed.or(&[Action::Get]))
    }
}

/// Prepares the popped messages for a downgrade.
#[derive(Debug)]
pub struct RollBackPops;

impl Operation for RollBackPops {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}
