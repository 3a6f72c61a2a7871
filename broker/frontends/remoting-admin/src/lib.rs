//! The remoting requests of admin tools and of other members, one file per family. A handler decodes its request, has it
//! authorized, calls a service, and encodes the result.
//!
//! No message passes through this crate, so only packages optimise it. Its entry points return boxed futures, because an
//! async function would be compiled once more in the crate that awaits it. It may change
//! in any release.

mod answer;
mod client;
mod group;
mod ha;
mod lane;
mod lite;
mod member;
mod message;
mod names;
mod offset;
mod query;
mod refused;
mod reset;
mod retention;
mod runtime;
mod settings;
mod static_topic;
mod stats;
mod topic;
mod trace;
mod transaction;
mod user;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_peers::{
    broker::Broker,
    refusal::Refusal,
    request::{ANSWER_BYTES_FEW, Handled, Request, apart, success},
};
use raftmq_remoting::RequestCode;

pub use self::{
    answer::{ANSWER_BYTES_MAX, too_long},
    member::answer_member,
};

/// Handles a request that neither producers nor consumers send, or refuses it.
pub fn handle<'a>(broker: &'a Arc<Broker>, request: &'a Request) -> BoxFuture<'a, Handled> {
    apart(route(broker, request))
}

/// Routes the requests about topics and consumer groups, and passes on the others.
async fn route(broker: &Arc<Broker>, request: &Request) -> Handled {
    let code = RequestCode(request.command.code);
    if !code.is_supported() {
        return Err(refused::refusal(code));
    }
    match code {
        RequestCode::UPDATE_AND_CREATE_TOPIC => apart(topic::update(broker, request)).await,
        RequestCode::UPDATE_AND_CREATE_TOPIC_LIST => {
            apart(topic::update_list(broker, request)).await
        }
        RequestCode::UPDATE_AND_CREATE_STATIC_TOPIC => {
            apart(static_topic::create(broker, request)).await
        }
        RequestCode::DELETE_TOPIC_IN_BROKER => apart(topic::delete(broker, request)).await,
        RequestCode::DELETE_TOPIC_IN_BROKER_LIST => {
            apart(topic::delete_list(broker, request)).await
        }
        RequestCode::RAFTMQ_TOPIC_USAGE => apart(retention::usage(broker, request)).await,
        RequestCode::RAFTMQ_PURGE_TOPIC => apart(retention::purge(broker, request)).await,
        RequestCode::GET_ALL_TOPIC_CONFIG => apart(topic::all(broker, request)).await,
        RequestCode::GET_TOPIC_CONFIG => topic::get(broker, request),
        RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => topic::system_topics(broker, request),
        RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            apart(group::update(broker, request)).await
        }
        RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            apart(group::update_list(broker, request)).await
        }
        RequestCode::DELETE_SUBSCRIPTIONGROUP => apart(group::delete(broker, request)).await,
        RequestCode::RAFTMQ_DELETE_OFFSETS => apart(group::delete_offsets(broker, request)).await,
        RequestCode::DELETE_SUBSCRIPTION_GROUP_LIST => {
            apart(group::delete_list(broker, request)).await
        }
        RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => apart(group::all(broker, request)).await,
        RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG | RequestCode::RAFTMQ_FIND_GROUP => {
            group::get(broker, request)
        }
        RequestCode::RAFTMQ_LIST_LANES => apart(lane::list(broker, request)).await,
        RequestCode::RAFTMQ_CHANGE_LANE => apart(lane::change(broker, request)).await,
        RequestCode::RAFTMQ_HAND_OVER_LANE => apart(lane::hand_over(broker, request)).await,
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
        RequestCode::CLONE_GROUP_OFFSET => apart(offset::clone(broker, request)).await,
        RequestCode::VIEW_BROKER_STATS_DATA => stats::view(broker, request),
        code => apart(route_other(code, broker, request)).await,
    }
}

async fn route_other(code: RequestCode, broker: &Arc<Broker>, request: &Request) -> Handled {
    match code {
        RequestCode::GET_BROKER_CONFIG => settings::config(broker, request),
        RequestCode::UPDATE_BROKER_CONFIG => apart(settings::update_config(broker, request)).await,
        RequestCode::GET_ALL_DELAY_OFFSET => runtime::delay_offsets(broker, request),
        RequestCode::GET_CONSUMER_RUNNING_INFO => {
            apart(client::running_info(broker, request)).await
        }
        RequestCode::CONSUME_MESSAGE_DIRECTLY => {
            apart(client::consume_directly(broker, request)).await
        }
        RequestCode::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            apart(client::consumer_status(broker, request)).await
        }
        RequestCode::GET_BROKER_HA_STATUS => ha::status(broker, request),
        RequestCode::EXCHANGE_BROKER_HA_INFO => ha::exchange(broker, request),
        RequestCode::GET_BROKER_LITE_INFO => lite::overview(broker, request),
        RequestCode::GET_PARENT_TOPIC_INFO => lite::parent(broker, request),
        RequestCode::GET_LITE_TOPIC_INFO => apart(lite::topic(broker, request)).await,
        RequestCode::GET_LITE_CLIENT_INFO => lite::client(broker, request),
        RequestCode::GET_LITE_GROUP_INFO => apart(lite::group(broker, request)).await,
        RequestCode::TRIGGER_LITE_DISPATCH => lite::dispatch(broker, request),
        RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE
        | RequestCode::CLEAN_UNUSED_TOPIC
        | RequestCode::DELETE_EXPIRED_COMMITLOG => settings::clean(broker, request),
        RequestCode::GET_CONSUMER_CONNECTION_LIST => {
            apart(client::consumer_connections(broker, request)).await
        }
        RequestCode::GET_PRODUCER_CONNECTION_LIST => client::producer_connections(broker, request),
        RequestCode::GET_ALL_PRODUCER_INFO => client::all_producers(broker, request),
        RequestCode::GET_ALL_CONSUMER_OFFSET => apart(offset::all(broker, request)).await,
        RequestCode::RAFTMQ_LIST_STARTS => offset::list_starts(broker, request),
        RequestCode::RAFTMQ_LIST_NAMES => names::list(broker, request),
        RequestCode::RAFTMQ_FORGET_NAME => apart(names::forget(broker, request)).await,
        RequestCode::RAFTMQ_EXCHANGE_CATALOG => apart(names::exchange(broker, request)).await,
        RequestCode::RAFTMQ_CATALOG => apart(names::catalog(broker, request)).await,
        RequestCode::RAFTMQ_TRANSFER_LEADER => apart(names::transfer(broker, request)).await,
        RequestCode::INVOKE_BROKER_TO_RESET_OFFSET => apart(reset::reset(broker, request)).await,
        RequestCode::RAFTMQ_DESCRIBE_FILTERS => reset::describe_filters(broker, request),
        RequestCode::RAFTMQ_REPLAY_SKIPPED => apart(reset::replay_skipped(broker, request)).await,
        RequestCode::RAFTMQ_LIST_TRANSACTIONS => apart(transaction::list(broker, request)).await,
        RequestCode::RAFTMQ_DECIDE_TRANSACTION => apart(transaction::decide(broker, request)).await,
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
        code => Err(refused::refusal(code)),
    }
}
