//! Handles requests of clients and admin tools, one file per family. A handler decodes its request, has it
//! authorized, calls a service, and encodes the result.

mod answer;
mod client;
mod group;
mod ha;
mod lite;
mod lock;
mod message;
mod names;
mod offset;
mod pop;
mod pull;
mod query;
mod refused;
mod reply;
pub(crate) mod report;
mod reset;
mod retention;
mod runtime;
pub(crate) mod send;
mod send_back;
mod settings;
mod static_topic;
mod stats;
mod timer;
pub(crate) mod topic;
mod trace;
mod transaction;
mod user;

pub(crate) use offset::update_one_way;
pub(crate) use pop::receipt::submit_ack;
pub(crate) use transaction::prepare_end;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use raftmq_service::{
    access::{Authorized, Caller, Operation},
    context::Context,
};
use serde::de::DeserializeOwned;

use self::answer::ANSWER_BYTES_MAX;
use crate::broker::Broker;
pub(crate) use crate::refusal::Refusal;

/// Longest body of a response that is sent whatever the memory budget says. Unit: bytes.
const ANSWER_BYTES_FEW: usize = 32 << 10;
/// Longest JSON body of a request, enough for about ten thousand topics. Decoded, it takes several
/// times as much memory. Unit: bytes.
const JSON_BYTES_MAX: usize = 4 << 20;
/// Minimum average length of the objects and lists in a JSON body with more than
/// [`JSON_VALUES_FEW`] of them. Those of clients have at least forty bytes; an empty one has two,
/// but may take a hundred times that once decoded. Unit: bytes.
const JSON_BYTES_EACH_MIN: usize = 16;
const JSON_VALUES_FEW: usize = 4096;

/// A request being handled.
#[derive(Debug)]
pub(crate) struct Request {
    pub command: RemotingCommand,
    pub caller: Caller,
    pub context: Context,
}

impl Request {
    /// Passes the authorization point.
    pub(crate) fn authorize<O: Operation>(
        &self,
        operation: O,
    ) -> Result<Authorized<'_, O>, Refusal> {
        Ok(self.caller.authorize(operation)?)
    }

    /// Decodes the JSON body.
    fn body<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        let text = &self.command.body;
        if text.len() > JSON_BYTES_MAX {
            let remark = format!(
                "the body has {} bytes, more than the limit of {JSON_BYTES_MAX}: send several smaller requests",
                text.len()
            );
            return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
        }
        let values = text.iter().filter(|byte| matches!(byte, b'{' | b'['));
        let values = values.count();
        if values > JSON_VALUES_FEW.max(text.len() / JSON_BYTES_EACH_MIN) {
            let remark = "the body has too many objects and lists for its length";
            return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
        }
        Ok(body::decode(text)?)
    }
}

/// The result of a handler: a response, or the reason for refusing.
pub(crate) type Handled = Result<RemotingCommand, Refusal>;

/// A response with code 0.
pub(crate) fn success(request: &Request) -> RemotingCommand {
    RemotingCommand::response_to(&request.command, ResponseCode::SUCCESS)
}

/// Handles a request on this node, except sends, which the dispatcher handles itself.
pub(crate) async fn handle(broker: &Arc<Broker>, request: &Request) -> RemotingCommand {
    let handled = match report::is_report(RequestCode(request.command.code)) {
        true => apart(handle_report(broker, request)).await,
        false => route(broker, request).await,
    };
    let response = handled.and_then(|response| check_frame_size(request, response));
    let response = response.and_then(|response| check_budget(broker, request, response));
    response.unwrap_or_else(|refusal| refusal.response(&request.command))
}

async fn handle_report(broker: &Arc<Broker>, request: &Request) -> Handled {
    broker.reports.pass().await?;
    if let Some(bytes) = report::answer_bytes_max(RequestCode(request.command.code)) {
        request.context.reserve(&broker.metrics, bytes).await?;
    }
    route(broker, request).await
}

/// Refuses a large response for which nothing was reserved, if the budget has no memory for it. Only requests that
/// change nothing have such responses, so clients can repeat them.
fn check_budget(broker: &Broker, request: &Request, response: RemotingCommand) -> Handled {
    let bytes = response.body.len();
    if bytes > ANSWER_BYTES_FEW {
        request.context.charge(&broker.metrics, bytes)?;
    }
    Ok(response)
}

/// Refuses a response too long for clients.
fn check_frame_size(request: &Request, response: RemotingCommand) -> Handled {
    match response.body.len() <= ANSWER_BYTES_MAX {
        true => Ok(response),
        false => Err(answer::too_long(RequestCode(request.command.code))),
    }
}

/// Boxes the future of one handler. Otherwise the compiler merges all of them into one state machine, which takes
/// minutes to compile, and every request needs the memory of the largest handler.
fn apart<'a>(handling: impl Future<Output = Handled> + Send + 'a) -> BoxFuture<'a, Handled> {
    Box::pin(handling)
}

async fn route(broker: &Arc<Broker>, request: &Request) -> Handled {
    match RequestCode(request.command.code) {
        RequestCode::PULL_MESSAGE | RequestCode::LITE_PULL_MESSAGE => {
            apart(pull::pull(broker, request)).await
        }
        RequestCode::POP_MESSAGE => apart(pop::pop(broker, request)).await,
        RequestCode::NOTIFICATION => apart(pop::notification(broker, request)).await,
        RequestCode::ACK_MESSAGE => apart(pop::receipt::ack(broker, request)).await,
        RequestCode::BATCH_ACK_MESSAGE => apart(pop::receipt::ack_batch(broker, request)).await,
        RequestCode::CHANGE_MESSAGE_INVISIBLETIME => {
            apart(pop::receipt::change_invisible_time(broker, request)).await
        }
        RequestCode::QUERY_ASSIGNMENT => apart(pop::assignment::query(broker, request)).await,
        RequestCode::CONSUMER_SEND_MSG_BACK => apart(send_back::send_back(broker, request)).await,
        RequestCode::END_TRANSACTION => apart(transaction::end(broker, request)).await,
        RequestCode::SEND_REPLY_MESSAGE | RequestCode::SEND_REPLY_MESSAGE_V2 => {
            apart(reply::reply(broker, request)).await
        }
        RequestCode::HEART_BEAT => apart(client::heartbeat(broker, request)).await,
        RequestCode::UNREGISTER_CLIENT => client::unregister(broker, request),
        RequestCode::CHECK_CLIENT_CONFIG => client::check_config(broker, request),
        RequestCode::GET_CONSUMER_LIST_BY_GROUP => {
            apart(client::consumer_list(broker, request)).await
        }
        RequestCode::GET_CONSUMER_CONNECTION_LIST => client::consumer_connections(broker, request),
        RequestCode::GET_PRODUCER_CONNECTION_LIST => client::producer_connections(broker, request),
        RequestCode::GET_ALL_PRODUCER_INFO => client::all_producers(broker, request),
        RequestCode::LOCK_BATCH_MQ => apart(lock::lock(broker, request)).await,
        RequestCode::UNLOCK_BATCH_MQ => apart(lock::unlock(broker, request)).await,
        RequestCode::QUERY_CONSUMER_OFFSET => apart(offset::query(broker, request)).await,
        RequestCode::UPDATE_CONSUMER_OFFSET => apart(offset::update(broker, request)).await,
        RequestCode::SEARCH_OFFSET_BY_TIMESTAMP => apart(offset::search(broker, request)).await,
        RequestCode::GET_MAX_OFFSET => apart(offset::max(broker, request)).await,
        RequestCode::GET_MIN_OFFSET => apart(offset::min(broker, request)).await,
        RequestCode::GET_EARLIEST_MSG_STORETIME => apart(offset::earliest(broker, request)).await,
        RequestCode::GET_ALL_CONSUMER_OFFSET => apart(offset::all(broker, request)).await,
        RequestCode::RAFTMQ_LIST_STARTS => offset::list_starts(broker, request),
        RequestCode::RAFTMQ_LIST_NAMES => names::list(broker, request),
        RequestCode::RAFTMQ_FORGET_NAME => apart(names::forget(broker, request)).await,
        RequestCode::RAFTMQ_EXCHANGE_CATALOG => apart(names::exchange(broker, request)).await,
        RequestCode::RAFTMQ_CATALOG => apart(names::catalog(broker, request)).await,
        RequestCode::RAFTMQ_TRANSFER_LEADER => apart(names::transfer(broker, request)).await,
        RequestCode::INVOKE_BROKER_TO_RESET_OFFSET => apart(reset::reset(broker, request)).await,
        RequestCode::RAFTMQ_TRACE_MESSAGE
        | RequestCode::RAFTMQ_LIST_MESSAGES
        | RequestCode::RAFTMQ_LIST_GROUP_TOTALS
        | RequestCode::RAFTMQ_LIST_TOPIC_TOTALS
        | RequestCode::RAFTMQ_GET_VITALS
        | RequestCode::RAFTMQ_REDRIVE => apart(trace::handle(broker, request)).await,
        RequestCode::GET_BROKER_RUNTIME_INFO => apart(runtime::runtime_info(broker, request)).await,
        RequestCode::QUERY_MESSAGE => apart(query::query(broker, request)).await,
        RequestCode::VIEW_MESSAGE_BY_ID => apart(message::view(broker, request)).await,
        RequestCode::QUERY_CONSUME_QUEUE => {
            apart(message::query_consume_queue(broker, request)).await
        }
        RequestCode::AUTH_CREATE_USER
        | RequestCode::AUTH_UPDATE_USER
        | RequestCode::AUTH_DELETE_USER
        | RequestCode::AUTH_GET_USER
        | RequestCode::AUTH_LIST_USER
        | RequestCode::AUTH_CREATE_ACL
        | RequestCode::AUTH_UPDATE_ACL
        | RequestCode::AUTH_DELETE_ACL
        | RequestCode::AUTH_GET_ACL
        | RequestCode::AUTH_LIST_ACL => apart(user::handle(broker, request)).await,
        code => apart(admin_route(code, broker, request)).await,
    }
}

/// Routes requests of admin tools.
async fn admin_route(code: RequestCode, broker: &Arc<Broker>, request: &Request) -> Handled {
    if !code.is_supported() {
        return Err(refused::refusal(code));
    }
    match code {
        RequestCode::UPDATE_AND_CREATE_TOPIC => topic::update(broker, request).await,
        RequestCode::UPDATE_AND_CREATE_TOPIC_LIST => topic::update_list(broker, request).await,
        RequestCode::UPDATE_AND_CREATE_STATIC_TOPIC => static_topic::create(broker, request).await,
        RequestCode::DELETE_TOPIC_IN_BROKER => topic::delete(broker, request).await,
        RequestCode::DELETE_TOPIC_IN_BROKER_LIST => topic::delete_list(broker, request).await,
        RequestCode::RAFTMQ_TOPIC_USAGE => apart(retention::usage(broker, request)).await,
        RequestCode::RAFTMQ_PURGE_TOPIC => apart(retention::purge(broker, request)).await,
        RequestCode::GET_ALL_TOPIC_CONFIG => topic::all(broker, request).await,
        RequestCode::GET_TOPIC_CONFIG => topic::get(broker, request),
        RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => topic::system_topics(broker, request),
        RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => group::update(broker, request).await,
        RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            group::update_list(broker, request).await
        }
        RequestCode::DELETE_SUBSCRIPTIONGROUP => group::delete(broker, request).await,
        RequestCode::RAFTMQ_DELETE_OFFSETS => group::delete_offsets(broker, request).await,
        RequestCode::DELETE_SUBSCRIPTION_GROUP_LIST => group::delete_list(broker, request).await,
        RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => group::all(broker, request).await,
        RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG | RequestCode::RAFTMQ_FIND_GROUP => {
            group::get(broker, request)
        }
        RequestCode::GET_TOPIC_STATS_INFO => apart(stats::topic_stats(broker, request)).await,
        RequestCode::GET_CONSUME_STATS => apart(stats::consume_stats(broker, request)).await,
        RequestCode::QUERY_TOPIC_CONSUME_BY_WHO => stats::consumed_by(broker, request),
        RequestCode::QUERY_TOPICS_BY_CONSUMER => stats::topics_of_group(broker, request),
        RequestCode::QUERY_SUBSCRIPTION_BY_CONSUMER => stats::subscription(broker, request),
        RequestCode::QUERY_CONSUME_TIME_SPAN => {
            apart(stats::lists::time_span(broker, request)).await
        }
        RequestCode::GET_BROKER_CONSUME_STATS => {
            apart(stats::lists::of_all_groups(broker, request)).await
        }
        RequestCode::CLONE_GROUP_OFFSET => offset::clone(broker, request).await,
        RequestCode::VIEW_BROKER_STATS_DATA => stats::view(broker, request),
        RequestCode::GET_BROKER_CONFIG => settings::config(broker, request),
        RequestCode::UPDATE_BROKER_CONFIG => settings::update_config(broker, request).await,
        RequestCode::GET_ALL_DELAY_OFFSET => runtime::delay_offsets(broker, request),
        RequestCode::GET_CONSUMER_RUNNING_INFO => client::running_info(broker, request).await,
        RequestCode::CONSUME_MESSAGE_DIRECTLY => client::consume_directly(broker, request).await,
        RequestCode::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            client::consumer_status(broker, request).await
        }
        RequestCode::GET_BROKER_HA_STATUS => ha::status(broker, request),
        RequestCode::EXCHANGE_BROKER_HA_INFO => ha::exchange(broker, request),
        RequestCode::SET_MESSAGE_REQUEST_MODE => pop::assignment::set_mode(broker, request).await,
        RequestCode::GET_ALL_MESSAGE_REQUEST_MODE => pop::assignment::modes(broker, request),
        RequestCode::PEEK_MESSAGE => pop::peek(broker, request).await,
        RequestCode::POLLING_INFO => pop::polling_info(broker, request),
        RequestCode::POP_ROLLBACK => pop::roll_back(broker, request),
        RequestCode::GET_BROKER_LITE_INFO => lite::overview(broker, request),
        RequestCode::GET_PARENT_TOPIC_INFO => lite::parent(broker, request),
        RequestCode::GET_LITE_TOPIC_INFO => apart(lite::topic(broker, request)).await,
        RequestCode::GET_LITE_CLIENT_INFO => lite::client(broker, request),
        RequestCode::GET_LITE_GROUP_INFO => apart(lite::group(broker, request)).await,
        RequestCode::TRIGGER_LITE_DISPATCH => lite::dispatch(broker, request),
        RequestCode::RECALL_MESSAGE => timer::recall(broker, request).await,
        RequestCode::RESUME_CHECK_HALF_MESSAGE => transaction::resume_check(broker, request).await,
        RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE
        | RequestCode::CLEAN_UNUSED_TOPIC
        | RequestCode::DELETE_EXPIRED_COMMITLOG => settings::clean(broker, request),
        code => Err(refused::refusal(code)),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::{
        body::{BatchAckRequest, LockBatchRequest},
        frame::FRAME_BYTES_MAX,
    };

    use super::*;

    fn request(code: RequestCode, body: String) -> Request {
        use raftmq_service::access::{Identity, Listener, OpenAccess};
        let connection = Arc::new(crate::server::Connection::without_client(1));
        Request {
            command: RemotingCommand::request(code).with_body(body),
            caller: Caller::new(
                Arc::new(OpenAccess),
                Identity::Anonymous,
                connection.peer,
                Listener::Remoting,
            ),
            context: Context::of_channel(connection),
        }
    }

    #[test]
    fn a_body_that_would_take_many_times_its_length_is_refused() {
        let queue = r#"{"brokerName":"b","queueId":0,"topic":"T"}"#;
        let locks = |count: usize| {
            let text = format!(r#"{{"mqSet":[{}]}}"#, vec![queue; count].join(","));
            request(RequestCode::LOCK_BATCH_MQ, text).body::<LockBatchRequest>()
        };
        assert_eq!(locks(50_000).unwrap().mq_set.len(), 50_000);
        assert!(locks(100_000).unwrap_err().remark.contains("several"));
        let acks = |count: usize| {
            let text = format!(r#"{{"acks":[{}]}}"#, vec!["{}"; count].join(","));
            request(RequestCode::BATCH_ACK_MESSAGE, text).body::<BatchAckRequest>()
        };
        assert_eq!(acks(1_000).unwrap().acks.len(), 1_000);
        assert!(acks(1_000_000).unwrap_err().remark.contains("too many"));
    }

    #[test]
    fn an_answer_that_no_client_can_read_is_refused_with_the_way_out() {
        let request = request(RequestCode::GET_ALL_TOPIC_CONFIG, String::new());
        let answer =
            |bytes| check_frame_size(&request, success(&request).with_body(vec![b' '; bytes]));
        let largest = answer(ANSWER_BYTES_MAX).unwrap();
        let mut written = bytes::BytesMut::new();
        raftmq_remoting::frame::encode(&largest, &mut written);
        assert!(written.len() <= FRAME_BYTES_MAX);
        let refusal = answer(ANSWER_BYTES_MAX + 1).unwrap_err();
        assert!(refusal.remark.ends_with("with topicSeq"), "{refusal:?}");
    }
}
