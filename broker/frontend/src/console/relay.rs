//! Authorizes the requests that pages send to name servers and other brokers. Those see this broker as their caller,
//! so the permissions of the browser are checked here.

use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_service::access::{Action, Caller, Operation, Permission};

use crate::refusal::Refusal;

struct Relay<'a>(&'a RemotingCommand);

impl Operation for Relay<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [match RequestCode(self.0.code) {
            RequestCode::QUERY_MESSAGE | RequestCode::GET_ROUTEINFO_BY_TOPIC => {
                Permission::topic(Action::Get, self.0.ext_fields.text("topic"))
            }
            RequestCode::GET_BROKER_CLUSTER_INFO
            | RequestCode::GET_BROKER_CONFIG
            | RequestCode::GET_BROKER_RUNTIME_INFO
            | RequestCode::GET_KVLIST_BY_NAMESPACE => Permission::cluster(Action::Get),
            _ => Permission::cluster(Action::Update),
        }]
    }
}

/// Returns the response to a request that must not be sent for this caller.
pub(super) fn refusal(caller: &Caller, request: &RemotingCommand) -> Option<RemotingCommand> {
    let error = caller.authorize(Relay(request)).err()?;
    Some(Refusal::from(error).response(request))
}
