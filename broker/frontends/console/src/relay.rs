//! Authorizes the requests that pages send to name servers and other brokers. Those see this broker as their caller,
//! so the permissions of the browser are checked here.

use std::time::Duration;

use raftmq_node::access::{Action, Caller, Identity, Operation, Permission};
use raftmq_peers::refusal::Refusal;
use raftmq_remoting::{RemotingCommand, RequestCode, name};

/// Timeout for what a server has in memory, so that a page does not wait for one that hangs.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for what waits for a disk: searches and changes.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

struct Relay<'a> {
    request: &'a RemotingCommand,
    dead_letters: String,
}

impl Operation for Relay<'_> {
    const AUDITS_ITSELF: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let field = |name| self.request.ext_fields.text(name);
        match RequestCode(self.request.code) {
            RequestCode::QUERY_MESSAGE
            | RequestCode::GET_ROUTEINFO_BY_TOPIC
            | RequestCode::RAFTMQ_TRACE_MESSAGE
            | RequestCode::RAFTMQ_LIST_MESSAGES => vec![Permission::to_read(field("topic"))],
            RequestCode::SEND_MESSAGE => vec![Permission::topic(Action::Publish, field("topic"))],
            RequestCode::RAFTMQ_REDRIVE => vec![
                Permission::to_read(&self.dead_letters),
                Permission::group(Action::Subscribe, field("group")),
            ],
            RequestCode::GET_TOPIC_STATS_INFO | RequestCode::SEARCH_OFFSET_BY_TIMESTAMP => {
                vec![Permission::topic(Action::Get, field("topic"))]
            }
            RequestCode::GET_ALL_PRODUCER_INFO => vec![Permission::cluster(Action::List)],
            RequestCode::RAFTMQ_TOPIC_USAGE => vec![Permission::topic(Action::Get, field("topic"))],
            RequestCode::GET_CONSUME_STATS
            | RequestCode::GET_CONSUMER_CONNECTION_LIST
            | RequestCode::GET_CONSUMER_RUNNING_INFO => {
                vec![Permission::group(Action::Get, field("consumerGroup"))]
            }
            RequestCode::RAFTMQ_DESCRIBE_FILTERS => {
                vec![Permission::group(Action::Get, field("group"))]
            }
            RequestCode::GET_TOPIC_CONFIG => {
                vec![Permission::topic(Action::Get, field("topic")).or(&[Action::Create])]
            }
            RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG => {
                vec![Permission::group(Action::Get, field("group")).or(&[Action::Create])]
            }
            RequestCode::UPDATE_AND_CREATE_TOPIC => {
                vec![Permission::topic(Action::Create, field("topic"))]
            }
            RequestCode::DELETE_TOPIC_IN_BROKER | RequestCode::RAFTMQ_PURGE_TOPIC => {
                vec![Permission::topic(Action::Delete, field("topic"))]
            }
            RequestCode::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
                vec![Permission::group(Action::Create, field("group"))]
            }
            RequestCode::DELETE_SUBSCRIPTIONGROUP => {
                vec![Permission::group(Action::Delete, field("groupName"))]
            }
            RequestCode::RAFTMQ_DELETE_OFFSETS | RequestCode::INVOKE_BROKER_TO_RESET_OFFSET => {
                vec![
                    Permission::group(Action::Update, field("group")),
                    Permission::topic(Action::Update, field("topic")),
                ]
            }
            RequestCode::RAFTMQ_DECIDE_TRANSACTION => {
                vec![Permission::topic(Action::Update, field("topic"))]
            }
            // Pages check what the answer names.
            RequestCode::VIEW_MESSAGE_BY_ID
            | RequestCode::RAFTMQ_LIST_TRANSACTIONS
            | RequestCode::RAFTMQ_LIST_GROUP_TOTALS
            | RequestCode::RAFTMQ_LIST_TOPIC_TOTALS => {
                vec![Permission::cluster(Action::Get)]
            }
            code if is_view(code) => vec![Permission::cluster(Action::Get)],
            _ => vec![Permission::cluster(Action::Update)],
        }
    }
}

/// Whether a request is about a server as a whole, and changes nothing.
fn is_view(code: RequestCode) -> bool {
    matches!(
        code,
        RequestCode::GET_BROKER_CLUSTER_INFO
            | RequestCode::GET_BROKER_CONFIG
            | RequestCode::GET_BROKER_RUNTIME_INFO
            | RequestCode::GET_KVLIST_BY_NAMESPACE
            | RequestCode::GET_ROUTEINFO_BY_TOPIC
            | RequestCode::GET_TOPICS_BY_CLUSTER
            | RequestCode::RAFTMQ_GET_VITALS
            | RequestCode::RAFTMQ_LIST_NAMES
    )
}

pub(crate) fn timeout_of(request: &RemotingCommand) -> Duration {
    match RequestCode(request.code) {
        // Pages that refresh themselves ask for it.
        RequestCode::RAFTMQ_LIST_GROUP_TOTALS
        | RequestCode::RAFTMQ_LIST_TOPIC_TOTALS
        | RequestCode::RAFTMQ_TOPIC_USAGE
        | RequestCode::RAFTMQ_DESCRIBE_FILTERS
        | RequestCode::RAFTMQ_LIST_TRANSACTIONS
        | RequestCode::GET_ALL_PRODUCER_INFO
        | RequestCode::GET_CONSUMER_CONNECTION_LIST => VIEW_TIMEOUT,
        code if is_view(code) => VIEW_TIMEOUT,
        _ => DISK_TIMEOUT,
    }
}

/// Returns the response to a request that must not be sent for this caller.
pub(crate) fn refusal(caller: &Caller, request: &RemotingCommand) -> Option<RemotingCommand> {
    let (code, fields) = (RequestCode(request.code), &request.ext_fields);
    let dead_letters = name::dlq_topic(fields.text("group"));
    let asked = match caller.authorize(Relay {
        request,
        dead_letters,
    }) {
        Ok(asked) => asked,
        Err(error) => return Some(Refusal::from(error).response(request)),
    };
    if asked
        .permissions()
        .into_iter()
        .any(|needed| needed.action.is_change())
    {
        asked.record_change(&format!(
            "{code} {} {}",
            fields.text("namespace"),
            fields.text("key")
        ));
    }
    None
}

/// Signs a request to a broker as the user, because each broker name may have policies of its own.
pub(crate) fn signed(caller: &Caller, mut request: RemotingCommand) -> RemotingCommand {
    if let Identity::User(credentials) = &caller.identity
        && !is_view(RequestCode(request.code))
    {
        credentials.sign(&mut request);
    }
    request
}
