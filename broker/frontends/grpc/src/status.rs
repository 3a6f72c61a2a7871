//! The protocol's own status, which travels in the response. To gRPC, a refused call is a success.

use raftmq_node::error::{Cause, Error};
use raftmq_proto::v2::{Code, Status};

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub code: Code,
    pub text: String,
    pub outcome: Outcome,
}

/// What has become of a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Outcome {
    /// Nothing was done, and the next leader would say the same.
    Refused = 0,
    /// No leader has taken the call, so it can be repeated.
    NoLeader = 1,
    /// It may have been carried out.
    Unknown = 2,
}

impl Failure {
    pub(crate) fn new(code: Code, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            outcome: Outcome::Refused,
        }
    }

    pub(crate) fn no_leader(text: impl Into<String>) -> Self {
        Error::new(Cause::NotLeader, text).into()
    }

    pub(crate) fn leader_gone() -> Self {
        let text =
            "the leader went away, outcome unknown: the call may or may not have been carried out";
        Error::new(Cause::OutcomeUnknown, text).into()
    }

    pub(crate) fn status(&self) -> Status {
        Status {
            code: self.code.into(),
            message: self.text.clone(),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let outcome = match error.cause {
            Cause::NotLeader | Cause::MasterAway | Cause::ShuttingDown | Cause::HandingOver => {
                Outcome::NoLeader
            }
            Cause::OutcomeUnknown => Outcome::Unknown,
            _ => Outcome::Refused,
        };
        Self {
            code: code_of(error.cause),
            text: error.text,
            outcome,
        }
    }
}

/// The SDKs report most other codes as "unsupported", so a missing leader is an internal error too.
fn code_of(cause: Cause) -> Code {
    match cause {
        Cause::Overloaded | Cause::Throttled => Code::TooManyRequests,
        // As RocketMQ, which keeps FORBIDDEN for the settings of topics.
        Cause::Unauthenticated | Cause::PermissionDenied => Code::Unauthorized,
        Cause::Forbidden | Cause::ReadOnly => Code::Forbidden,
        Cause::InvalidArgument
        | Cause::InvalidMessage
        | Cause::InvalidRecallHandle
        | Cause::QueueNotFound
        | Cause::Conflict
        | Cause::TooLate => Code::BadRequest,
        Cause::InvalidReceipt | Cause::NotInFlight => Code::InvalidReceiptHandle,
        Cause::InvalidFilter | Cause::InvalidSubscription => Code::IllegalFilterExpression,
        Cause::InvalidLiteTopic => Code::IllegalLiteTopic,
        Cause::TooManyLiteTopics => Code::LiteTopicQuotaExceeded,
        Cause::TooManyLiteSubscriptions => Code::LiteSubscriptionQuotaExceeded,
        Cause::TopicNotFound => Code::TopicNotFound,
        Cause::GroupNotFound => Code::ConsumerGroupNotFound,
        Cause::MessageNotFound => Code::NotFound,
        Cause::FeatureDisabled => Code::Unsupported,
        Cause::NotEnoughReplicas => Code::HaNotAvailable,
        _ => Code::InternalServerError,
    }
}

pub(crate) fn ok() -> Status {
    Status {
        code: Code::Ok.into(),
        message: "OK".to_owned(),
    }
}

/// Returns the status of a call whose entries have a status each. Its text is the name of the code.
pub(crate) fn common<'a>(entries: impl Iterator<Item = &'a Option<Status>>) -> Status {
    let codes = entries.flatten().map(Status::code);
    let code = codes.reduce(|one, other| {
        if one == other {
            one
        } else {
            Code::MultipleResults
        }
    });
    let code = code.unwrap_or(Code::Ok);
    Status {
        code: code.into(),
        message: code.as_str_name().to_owned(),
    }
}
