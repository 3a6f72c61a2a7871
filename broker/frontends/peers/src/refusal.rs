//! Reasons for refusing a request, as the client sees them.

use std::borrow::Cow;

use raftmq_host::budget::NoRoom;
use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_remoting::{
    HeaderError, LanguageCode, RemotingCommand, RequestCode, ResponseCode, body::BodyError,
    code::version,
};
use raftmq_replica::proposer::SubmitError;

const LEADER_GONE: &str =
    "the leader went away, outcome unknown: the request may or may not have been carried out";

/// A refusal: response code and remark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub code: ResponseCode,
    /// Text that clients log.
    pub remark: String,
}

impl Refusal {
    pub fn new(code: ResponseCode, remark: impl Into<String>) -> Self {
        Self {
            code,
            remark: remark.into(),
        }
    }

    /// Builds the response to `request`.
    pub fn response(self, request: &RemotingCommand) -> RemotingCommand {
        RemotingCommand::response_to(request, self.code).with_remark(self.remark)
    }
}

/// Builds the response to a request for which no leader was found.
pub fn no_leader(node: &Node, request: &RemotingCommand) -> RemotingCommand {
    Refusal::from(node.why_no_leader()).response(request)
}

/// Builds the response to a request that a leader has received but not answered.
pub fn leader_gone(request: &RemotingCommand) -> RemotingCommand {
    Refusal::new(ResponseCode::SYSTEM_ERROR, LEADER_GONE).response(request)
}

/// Whether Raft has refused a request's proposal. It does so at a serving leader too, while the followers stall.
pub fn is_refused_by_raft(response: &RemotingCommand) -> bool {
    response.remark.as_deref() == Some(&Error::from(SubmitError::NotLeader).text)
}

/// Corrects the response to a request that was repeated because a leader did not answer it. Codes 2 and 14 promise
/// that nothing was done, and so does every refusal of a send, which is true only of the last attempt.
pub fn after_unknown_outcome(
    request: RequestCode,
    mut response: RemotingCommand,
) -> RemotingCommand {
    let failures = [
        ResponseCode::SYSTEM_ERROR,
        ResponseCode::SYSTEM_BUSY,
        ResponseCode::SERVICE_NOT_AVAILABLE,
    ];
    let code = ResponseCode(response.code);
    let is_stored = [
        ResponseCode::SUCCESS,
        ResponseCode::FLUSH_SLAVE_TIMEOUT,
        ResponseCode::SLAVE_NOT_AVAILABLE,
    ]
    .contains(&code);
    if !failures.contains(&code) && (is_stored || !request.is_send()) {
        return response;
    }
    response.code = ResponseCode::SYSTEM_ERROR.0;
    let reason = response.remark.as_deref().unwrap_or_default();
    let remark = format!("{LEADER_GONE}; repeating it failed: {reason}");
    response.with_remark(remark)
}

/// Returns the response as this client can handle it, or `None` to send no response, so that the client
/// retries after its timeout. Some clients misread a refusal, and would skip messages or give up their
/// queues.
pub fn understood<'a>(
    request: &RemotingCommand,
    response: &'a RemotingCommand,
) -> Option<Cow<'a, RemotingCommand>> {
    let code = ResponseCode(response.code);
    if code == ResponseCode::SUCCESS {
        return Some(Cow::Borrowed(response));
    }
    match RequestCode(request.code) {
        // Java clients before 5.0 read a refusal as "the group has no offset", and start at the end of the
        // queue or from the beginning. They treat a success without an offset as an error. Clients since
        // 4.9.1 would close the connection if there were no response.
        RequestCode::QUERY_CONSUMER_OFFSET
            if request.language == LanguageCode::JAVA
                && request.version < version::V5_0_0
                && code != ResponseCode::QUERY_NOT_FOUND =>
        {
            let mut without_offset = response.clone();
            without_offset.code = ResponseCode::SUCCESS.0;
            Some(Cow::Owned(without_offset))
        }
        // Go clients read these as "the message will be redelivered" and as "the group has no members", which
        // makes them give up their queues.
        RequestCode::CONSUMER_SEND_MSG_BACK | RequestCode::GET_CONSUMER_LIST_BY_GROUP
            if request.language == LanguageCode::GO =>
        {
            None
        }
        _ => Some(Cow::Borrowed(response)),
    }
}

/// Whether a consumer may send this request only because it was refused the offset of its group. C++ and Go
/// clients take that refusal for "no offset", even if they get no response, and then ask for the end of the
/// queue. Such a request must not wait for a leader, which would answer it. If it is refused too, the client
/// asks for the offset again.
pub fn may_follow_a_refusal(request: &RemotingCommand) -> bool {
    let misreads = [LanguageCode::CPP, LanguageCode::GO].contains(&request.language);
    let code = RequestCode(request.code);
    misreads
        && [
            RequestCode::GET_MAX_OFFSET,
            RequestCode::SEARCH_OFFSET_BY_TIMESTAMP,
        ]
        .contains(&code)
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let code = match error.cause {
            Cause::NotLeader => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::MasterAway => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::ShuttingDown => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::DiskFull => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::NoRoomForMessages => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::ReadOnly => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::Overloaded => ResponseCode::SYSTEM_BUSY,
            Cause::Throttled => ResponseCode::FLOW_CONTROL,
            Cause::HandingOver => ResponseCode::SYSTEM_BUSY,
            Cause::ChangeInProgress => ResponseCode::SYSTEM_BUSY,
            Cause::Consensus => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::OutcomeUnknown => ResponseCode::SYSTEM_ERROR,
            Cause::NotEnoughReplicas => ResponseCode::SYSTEM_ERROR,
            Cause::ReplyNotAccepted => ResponseCode::SYSTEM_ERROR,
            Cause::Storage => ResponseCode::SYSTEM_ERROR,
            Cause::LimitReached => ResponseCode::SYSTEM_ERROR,
            Cause::InvalidLiteTopic => ResponseCode::MESSAGE_ILLEGAL,
            Cause::TooManyLiteTopics => ResponseCode::LMQ_QUOTA_EXCEEDED,
            Cause::TooManyLiteSubscriptions => ResponseCode::LITE_SUBSCRIPTION_QUOTA_EXCEEDED,
            Cause::FeatureDisabled => ResponseCode::SYSTEM_ERROR,
            Cause::Conflict => ResponseCode::SYSTEM_ERROR,
            Cause::TooLate => ResponseCode::ILLEGAL_OPERATION,
            Cause::Internal => ResponseCode::SYSTEM_ERROR,
            Cause::Unauthenticated => ResponseCode::NO_PERMISSION,
            Cause::NotReady => ResponseCode::SERVICE_NOT_AVAILABLE,
            Cause::UserNotFound => ResponseCode::NO_PERMISSION,
            Cause::PermissionDenied => ResponseCode::NO_PERMISSION,
            Cause::Forbidden => ResponseCode::NO_PERMISSION,
            Cause::InvalidArgument => ResponseCode::INVALID_PARAMETER,
            Cause::OffsetOutOfRange => ResponseCode::SYSTEM_ERROR,
            Cause::InvalidMessage => ResponseCode::MESSAGE_ILLEGAL,
            Cause::InvalidRecallHandle => ResponseCode::ILLEGAL_OPERATION,
            Cause::InvalidReceipt => ResponseCode::SYSTEM_ERROR,
            Cause::InvalidFilter => ResponseCode::SUBSCRIPTION_PARSE_FAILED,
            Cause::InvalidSubscription => ResponseCode::FILTER_DATA_NOT_EXIST,
            Cause::SubscriptionNotFound => ResponseCode::SUBSCRIPTION_NOT_EXIST,
            Cause::SubscriptionOutdated => ResponseCode::SUBSCRIPTION_NOT_LATEST,
            Cause::TopicNotFound => ResponseCode::TOPIC_NOT_EXIST,
            Cause::QueueNotFound => ResponseCode::INVALID_PARAMETER,
            Cause::GroupNotFound => ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            Cause::MessageNotFound => ResponseCode::SYSTEM_ERROR,
            Cause::NotInFlight => ResponseCode::NO_MESSAGE,
            Cause::ClientNotFound => ResponseCode::SYSTEM_ERROR,
            Cause::ClientTooOld => ResponseCode::SYSTEM_ERROR,
            Cause::ClientTimeout => ResponseCode::CONSUME_MSG_TIMEOUT,
        };
        Self::new(code, error.text)
    }
}

impl From<NoRoom> for Refusal {
    fn from(reason: NoRoom) -> Self {
        Error::from(reason).into()
    }
}

impl From<HeaderError> for Refusal {
    fn from(error: HeaderError) -> Self {
        Self::new(ResponseCode::SYSTEM_ERROR, error.to_string())
    }
}

impl From<BodyError> for Refusal {
    fn from(error: BodyError) -> Self {
        Self::new(ResponseCode::SYSTEM_ERROR, error.to_string())
    }
}

impl From<raftmq_auth::Invalid> for Refusal {
    fn from(raftmq_auth::Invalid(text): raftmq_auth::Invalid) -> Self {
        Self::new(ResponseCode::NO_PERMISSION, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_request_that_fails_has_an_unknown_outcome_and_other_answers_stay() {
        let request = RemotingCommand::request(RequestCode::END_TRANSACTION);
        let repeated = |code| {
            let response = RemotingCommand::response_to(&request, code).with_remark("why");
            let told = after_unknown_outcome(RequestCode(request.code), response);
            (ResponseCode(told.code), told.remark.unwrap())
        };
        for code in [
            ResponseCode::SYSTEM_ERROR,
            ResponseCode::SYSTEM_BUSY,
            ResponseCode::SERVICE_NOT_AVAILABLE,
        ] {
            let remark = format!("{LEADER_GONE}; repeating it failed: why");
            assert_eq!(repeated(code), (ResponseCode::SYSTEM_ERROR, remark));
        }
        for code in [ResponseCode::SUCCESS, ResponseCode::NO_PERMISSION] {
            assert_eq!(repeated(code), (code, "why".to_owned()));
        }
    }

    #[test]
    fn clients_get_no_refusal_that_they_take_for_something_else() {
        let told = |code, (language, version), answer| {
            let mut request = RemotingCommand::request(code);
            (request.language, request.version) = (language, version);
            let response = RemotingCommand::response_to(&request, answer);
            understood(&request, &response).map(|told| ResponseCode(told.code))
        };
        let (old, new) = (version::V4_9_8, version::V5_0_0);
        let (java, go) = (LanguageCode::JAVA, LanguageCode::GO);
        let offset = RequestCode::QUERY_CONSUMER_OFFSET;
        for refused in [
            ResponseCode::SYSTEM_ERROR,
            ResponseCode::SYSTEM_BUSY,
            ResponseCode::SERVICE_NOT_AVAILABLE,
        ] {
            let success = ResponseCode::SUCCESS;
            assert_eq!(told(offset, (java, old), refused), Some(success));
            assert_eq!(told(offset, (java, new), refused), Some(refused));
            for code in [
                RequestCode::CONSUMER_SEND_MSG_BACK,
                RequestCode::GET_CONSUMER_LIST_BY_GROUP,
            ] {
                assert_eq!(told(code, (go, old), refused), None, "{code}");
                assert_eq!(told(code, (java, old), refused), Some(refused), "{code}");
            }
            let send = RequestCode::SEND_MESSAGE_V2;
            assert_eq!(told(send, (go, old), refused), Some(refused));
        }
        for meant in [ResponseCode::SUCCESS, ResponseCode::QUERY_NOT_FOUND] {
            assert_eq!(told(offset, (java, old), meant), Some(meant));
        }
    }

    #[test]
    fn who_was_refused_an_offset_is_not_told_a_moment_later_where_the_queue_ends() {
        let follows = |code, language| {
            let mut request = RemotingCommand::request(code);
            request.language = language;
            may_follow_a_refusal(&request)
        };
        assert!(follows(RequestCode::GET_MAX_OFFSET, LanguageCode::CPP));
        assert!(follows(RequestCode::GET_MAX_OFFSET, LanguageCode::GO));
        assert!(!follows(RequestCode::GET_MAX_OFFSET, LanguageCode::JAVA));
        let offset = RequestCode::QUERY_CONSUMER_OFFSET;
        assert!(!follows(offset, LanguageCode::CPP));
    }
}
