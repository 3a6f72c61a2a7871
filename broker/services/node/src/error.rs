//! Why an operation failed. Each front end maps the cause to a status of its protocol.

use raftmq_archive::ArchiveError;
use raftmq_auth::Invalid;
use raftmq_host::budget::NoRoom;
use raftmq_replica::{proposer::SubmitError, raft::ChangeError};
use raftmq_state::Reject;
use raftmq_store::StoreError;

/// The cause of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// This node does not lead. Nothing was done, and the leader can take the request.
    NotLeader,
    /// This is a slave, and its master does not answer. Nothing was done.
    MasterAway,
    /// The process is stopping. Nothing was done.
    ShuttingDown,
    /// Nothing was done.
    DiskFull,
    /// The disk is too full for messages, which are refused earlier than offsets and metadata. Nothing was done.
    NoRoomForMessages,
    /// The broker is configured to take no changes for now. Nothing was done.
    ReadOnly,
    /// Memory, a queue or a quota is used up. Nothing was done.
    Overloaded,
    /// The consumer receives faster than a quota allows. Its messages stay where they are.
    Throttled,
    /// A member that can answer better is taking over. Nothing was done.
    HandingOver,
    /// Another change of the members is in progress. Nothing was done.
    ChangeInProgress,
    /// Raft did not agree to a change of the group, and may do so later.
    Consensus,
    /// The operation may or may not have been carried out.
    OutcomeUnknown,
    /// Too few slaves are in sync. Nothing was done.
    NotEnoughReplicas,
    /// The client that waits for a reply has refused it, or has not confirmed it in time.
    ReplyNotAccepted,
    /// The disk failed, or did not answer in time.
    Storage,
    /// There would be too many topics, groups or the like.
    LimitReached,
    /// The configuration or the feature level does not offer this.
    FeatureDisabled,
    /// The request does not fit the replicated state.
    Conflict,
    /// The time in which this could be done is over.
    TooLate,
    /// A defect of the broker.
    Internal,
    /// The caller has no valid credentials.
    Unauthenticated,
    /// This broker cannot check users yet. Nothing was done.
    NotReady,
    /// This caller may not do it.
    PermissionDenied,
    /// The settings of the broker, the topic or the group let nobody do it.
    Forbidden,
    InvalidArgument,
    /// The queue has no such offset.
    OffsetOutOfRange,
    InvalidMessage,
    /// It is malformed, or of another topic or broker name.
    InvalidRecallHandle,
    /// The receipt of a popped message cannot be parsed.
    InvalidReceipt,
    /// The filter in the request cannot be parsed.
    InvalidFilter,
    /// The filter that the consumer has registered cannot be parsed.
    InvalidSubscription,
    SubscriptionNotFound,
    /// The consumer has a newer subscription than it has registered.
    SubscriptionOutdated,
    TopicNotFound,
    QueueNotFound,
    GroupNotFound,
    UserNotFound,
    MessageNotFound,
    /// The group does not hold this message, or no longer does.
    NotInFlight,
    /// No such client is connected.
    ClientNotFound,
    /// The release of a client cannot answer the question.
    ClientTooOld,
    /// A client did not answer in time.
    ClientTimeout,
    InvalidLiteTopic,
    TooManyLiteTopics,
    TooManyLiteSubscriptions,
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub cause: Cause,
    /// For people. It is RocketMQ's wording where there is one, because users search for it.
    pub text: String,
}

impl Error {
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { cause, text }
    }

    pub fn topic_not_found(topic: &str) -> Self {
        Self::new(
            Cause::TopicNotFound,
            format!("topic[{topic}] not exist, apply first please!"),
        )
    }

    pub fn group_not_found(group: &str) -> Self {
        Self::new(
            Cause::GroupNotFound,
            format!("subscription group [{group}] does not exist"),
        )
    }

    /// `why` says what the slave cannot do on its own.
    pub fn master_away(why: &str) -> Self {
        let text = format!("this broker is a slave and its master is away; {why}");
        Self::new(Cause::MasterAway, text)
    }

    /// The disk is too full even for offsets and metadata.
    pub fn disk_full() -> Self {
        Self::new(
            Cause::DiskFull,
            "the broker's disk is full, including the space reserved for offsets and metadata; free some space",
        )
    }

    /// The state machine has rejected a command for `topic`.
    pub fn rejected(reason: Reject, topic: &str) -> Self {
        match reason {
            Reject::TopicNotExist => Self::topic_not_found(topic),
            Reject::QueueIdOutOfRange => {
                Self::new(Cause::InvalidArgument, "request queueId is illegal")
            }
            Reject::GroupNotExist => {
                Self::new(Cause::GroupNotFound, "subscription group not exist")
            }
            Reject::LimitReached => Self::new(Cause::LimitReached, reason.to_string()),
            reason => Self::new(Cause::Conflict, reason.to_string()),
        }
    }
}

impl From<NoRoom> for Error {
    fn from(reason: NoRoom) -> Self {
        let text = match reason {
            NoRoom::Busy => "[OVERLOAD]the broker has no memory for more requests",
            NoRoom::Closed => "the connection is closed",
        };
        Self::new(Cause::Overloaded, text)
    }
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        let cause = match error {
            ChangeError::NotLeader => Cause::NotLeader,
            ChangeError::Invalid(_) => Cause::InvalidArgument,
            ChangeError::Precondition(_) => Cause::Conflict,
            ChangeError::Busy(_) => Cause::ChangeInProgress,
            ChangeError::Timeout(..) => Cause::OutcomeUnknown,
            ChangeError::Raft(reason) => return Self::new(Cause::Consensus, reason),
        };
        Self::new(cause, error.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::new(Cause::Storage, format!("read the log: {error}"))
    }
}

impl From<SubmitError> for Error {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Busy => Self::new(
                Cause::Overloaded,
                "[OVERLOAD]too many bytes wait to be replicated",
            ),
            SubmitError::NotLeader => Self::new(
                Cause::NotLeader,
                "this broker does not lead its group and no leader is known",
            ),
            SubmitError::Unknown => Self::new(
                Cause::OutcomeUnknown,
                "outcome unknown: no quorum confirmed the message, which may or may not be stored",
            ),
            SubmitError::Stopped => Self::new(Cause::ShuttingDown, "the broker is shutting down"),
        }
    }
}

impl From<ArchiveError> for Error {
    fn from(error: ArchiveError) -> Self {
        let cause = match error {
            ArchiveError::NotLeader => Cause::NotLeader,
            ArchiveError::Bucket { .. } | ArchiveError::Store(_) => Cause::Storage,
            _ => Cause::InvalidArgument,
        };
        Self::new(cause, error.to_string())
    }
}

impl From<Invalid> for Error {
    fn from(Invalid(text): Invalid) -> Self {
        Self::new(Cause::InvalidArgument, text)
    }
}

impl From<raftmq_config::ChangeError> for Error {
    fn from(error: raftmq_config::ChangeError) -> Self {
        use raftmq_config::ChangeError;
        let cause = match error {
            ChangeError::AtStart(_) | ChangeError::Argument(_) => Cause::Forbidden,
            ChangeError::Wrong(_) => Cause::InvalidArgument,
            ChangeError::NoFile => Cause::FeatureDisabled,
            ChangeError::File { .. } => Cause::Storage,
        };
        Self::new(cause, error.to_string())
    }
}
