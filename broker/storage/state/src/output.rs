//! The output of applying a payload: data only. The broker sends the replies and carries out the effects (consume queue
//! units, removed queues, registration).

/// Position of an entry in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPosition {
    /// Raft log index of the entry; larger than that of every entry applied before.
    pub index: u64,
    /// Physical offset of the first payload byte, which follows the entry's header. Unit: bytes.
    pub payload_physical_offset: u64,
}

/// Reply to one command. The replies of a payload are in the order of its commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The message is stored.
    Appended {
        /// Offset of the message in its queue.
        queue_offset: u64,
        /// Address of its record in the log. Unit: bytes.
        physical_offset: u64,
    },
    /// All messages of the batch are stored, at consecutive queue offsets.
    AppendedBatch {
        /// Queue offset of the first message.
        first_queue_offset: u64,
        /// Address of each record in the log. Unit: bytes.
        physical_offsets: Vec<u64>,
    },
    /// Popped messages were taken, or stored for redelivery.
    Popped {
        /// For each part of a pop, whether it was taken; for each message to redeliver, whether this command ended its
        /// pop.
        taken: Vec<bool>,
    },
    /// Those of the requested queues (topic, queue_id) that the client now holds.
    Locked(Vec<(String, u32)>),
    /// The command took effect, or its effect was already present.
    Done,
    /// The command changed nothing.
    Rejected { reason: Reject },
}

/// Why a command changed nothing. The request handler maps each reason to a RocketMQ response code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reject {
    /// The topic does not exist (any more).
    #[error("topic not exist")]
    TopicNotExist,
    /// The topic has no queue with that id.
    #[error("queue id is out of the topic's range")]
    QueueIdOutOfRange,
    /// The subscription group does not exist (any more).
    #[error("subscription group not exist")]
    GroupNotExist,
    /// The progress has changed since the delivery was composed: the messages were already delivered. For a send: its
    /// topic is sealed.
    #[error("scheduled delivery is stale")]
    StaleDelivery,
    /// A record is not a RocketMQ stored record, or a batch is empty or spans queues.
    #[error("message record is malformed")]
    MalformedRecord,
    /// A name or a queue count is outside its limits, or progress would not advance.
    #[error("command has a value outside its range")]
    InvalidCommand,
    /// The half message is not pending: it was resolved before, or never was one.
    #[error("half message is not pending")]
    NotPending,
    /// No message is popped under that receipt: it was acknowledged, got another deadline, or its time is over.
    #[error("message is not popped under this receipt")]
    NotPopped,
    /// The feature level of the group does not allow the command yet.
    #[error("feature level of the group is too low")]
    LevelTooLow,
    /// A limit of `limits` is reached.
    #[error("limit of the broker is reached")]
    LimitReached,
    /// The user, or a record of the catalog, is no longer as it was when the change was made.
    #[error("the user was changed meanwhile")]
    UserChanged,
}

/// A message that was stored in a queue: one unit of the consume queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Number of the queue, see `QueueState::number`.
    pub queue: u32,
    /// Offset in the queue. Dense from 0 (invariant Q1).
    pub queue_offset: u64,
    /// Address of the record in the log. Unit: bytes.
    pub physical_offset: u64,
    /// Length of the record. Unit: bytes.
    pub size: u32,
    /// Hash of the tag as RocketMQ computes it, or another value set by the proposer.
    pub tags_code: i64,
    /// Store time set by the leader. Unit: ms since 1970.
    pub store_timestamp_ms: u64,
}

/// Replies and effects of applied entries. `apply` only appends; the caller clears and reuses it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Output {
    /// One per command.
    pub replies: Vec<Reply>,
    /// New units of the consume queue, in the order of the log. Those of lite topics follow the other units of their
    /// command, and repeat their addresses.
    pub appended: Vec<Appended>,
    /// Numbers of queues whose topic was deleted.
    pub removed_queues: Vec<u32>,
    /// Numbers whose waiting requests must look again: those of queues in which a group was moved, and of subscribers
    /// that may have something to pop; see [`crate::lite::SubscriberId::signal`].
    pub signals: Vec<u32>,
    /// Whether topics or groups have changed.
    pub metadata_changed: bool,
    /// Each topic that was created, changed or deleted, with the counter of the topic table after that. The broker
    /// reports them to the name servers.
    pub topics_changed: Vec<(u64, String)>,
    /// Whether a timer message was stored or recalled, which may change the next one that is due.
    pub timers_changed: bool,
    /// Whether the earliest deadline of a popped message has changed.
    pub pops_changed: bool,
    /// Number of scheduled messages dropped at delivery because their topic or queue no longer exists.
    pub(crate) undeliverable: u32,
    /// Changes of floors and packs.
    pub kept: crate::kept::KeptOutput,
}

impl Output {
    /// Clears the output but keeps its memory.
    pub fn clear(&mut self) {
        self.replies.clear();
        self.appended.clear();
        self.removed_queues.clear();
        self.metadata_changed = false;
        self.topics_changed.clear();
        self.signals.clear();
        self.timers_changed = false;
        self.pops_changed = false;
        self.undeliverable = 0;
        self.kept.messages.clear();
        self.kept.queues.clear();
    }
}

/// The payload could not be applied. The process must stop: either the log is damaged, or a newer version wrote it, and
/// going on would let replicas diverge (invariant C1).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry was applied before.
    #[error("apply entry {index}: entry {applied_index} is applied already")]
    IndexNotAhead {
        /// Index of the entry.
        index: u64,
        /// Index of the last entry applied.
        applied_index: u64,
    },
    /// The address space of the log is exhausted, or the position belongs to another log.
    #[error("apply entry {index}: physical offset {payload_physical_offset} is beyond the log")]
    PhysicalOffsetOutOfRange {
        /// Index of the entry.
        index: u64,
        /// Address of the payload.
        payload_physical_offset: u64,
    },
    /// The payload cannot be decoded.
    #[error("apply entry {index}: {source}")]
    Payload {
        /// Index of the entry.
        index: u64,
        /// What is wrong with the payload.
        source: crate::DecodeError,
    },
}
