//! Handles requests of producers and consumers, one file per family. A handler decodes its request, has it
//! authorized, calls a service, and encodes the result.

mod client;
mod lock;
mod offset;
mod pop;
mod pull;
mod reply;
pub(crate) mod send;
mod send_back;
mod timer;
mod transaction;

pub(crate) use offset::update_one_way;
pub(crate) use pop::receipt::submit_ack;
pub(crate) use transaction::prepare_end;

use std::sync::Arc;

use raftmq_peers::{
    broker::Broker,
    refusal::Refusal,
    report,
    request::{ANSWER_BYTES_FEW, Handled, Request, apart, success},
};
use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_remoting_admin::{ANSWER_BYTES_MAX, too_long};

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
        false => Err(too_long(RequestCode(request.command.code))),
    }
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
        RequestCode::LOCK_BATCH_MQ => apart(lock::lock(broker, request)).await,
        RequestCode::UNLOCK_BATCH_MQ => apart(lock::unlock(broker, request)).await,
        RequestCode::QUERY_CONSUMER_OFFSET => apart(offset::query(broker, request)).await,
        RequestCode::UPDATE_CONSUMER_OFFSET => apart(offset::update(broker, request)).await,
        RequestCode::SEARCH_OFFSET_BY_TIMESTAMP => apart(offset::search(broker, request)).await,
        RequestCode::GET_MAX_OFFSET => apart(offset::max(broker, request)).await,
        RequestCode::GET_MIN_OFFSET => apart(offset::min(broker, request)).await,
        RequestCode::GET_EARLIEST_MSG_STORETIME => apart(offset::earliest(broker, request)).await,
        RequestCode::SET_MESSAGE_REQUEST_MODE => {
            apart(pop::assignment::set_mode(broker, request)).await
        }
        RequestCode::GET_ALL_MESSAGE_REQUEST_MODE => pop::assignment::modes(broker, request),
        RequestCode::PEEK_MESSAGE => apart(pop::peek(broker, request)).await,
        RequestCode::POLLING_INFO => pop::polling_info(broker, request),
        RequestCode::POP_ROLLBACK => pop::roll_back(broker, request),
        RequestCode::RECALL_MESSAGE => apart(timer::recall(broker, request)).await,
        RequestCode::RESUME_CHECK_HALF_MESSAGE => {
            apart(transaction::resume_check(broker, request)).await
        }
        _ => raftmq_remoting_admin::handle(broker, request).await,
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
        use raftmq_node::{
            access::{Caller, Identity, Listener, OpenAccess},
            context::Context,
        };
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
