//! Applies the users and policies of a broker to its embedded name server.

use raftmq_config::Port;
use raftmq_namesrv::{Attempt, Gate, Requirement, describe_change};
use raftmq_node::{
    access::{Action, Identity, Listener, Operation, Permission},
    error::Error,
};
use raftmq_remoting::{RemotingCommand, RequestCode};

use crate::{broker::Broker, refusal::Refusal};

struct AskNameServer<'a>(Option<Permission<'a>>);

impl Operation for AskNameServer<'_> {
    const AUDITS_ITSELF: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.0
    }
}

impl Gate for Broker {
    fn is_enforcing(&self) -> bool {
        !self.config().auth.audit_only
    }

    fn refusal(&self, attempt: Attempt<'_>, requirement: Requirement) -> Option<RemotingCommand> {
        let error = check(self, attempt, requirement).err()?;
        Some(Refusal::from(error).response(attempt.command))
    }
}

fn check(broker: &Broker, attempt: Attempt<'_>, requirement: Requirement) -> Result<(), Error> {
    let Attempt {
        command,
        client,
        pass,
    } = attempt;
    let anonymous = broker.caller(Identity::Anonymous, client, Listener::NameServer);
    let caller = broker.authenticate(&anonymous, command)?;
    broker.services.auth.check_near(&caller, Port::NameServer)?;
    if let (Some(_), Some(pass)) = (caller.user(), pass) {
        pass.sign_in();
    }
    let permission = match requirement {
        Requirement::Cluster(action) => {
            let narrower =
                to_delete_topic(broker, command).filter(|permission| caller.may(*permission));
            narrower.or(Some(Permission::cluster(action)))
        }
        Requirement::Broker | Requirement::SuperUser => None,
    };
    let asked = caller.authorize(AskNameServer(permission))?;
    match requirement {
        Requirement::Cluster(_) => {}
        Requirement::Broker => asked.require_super_unless_auditing()?,
        Requirement::SuperUser => asked.require_super()?,
    }
    if requirement.is_change() {
        asked.record_change(&describe_change(command));
    }
    Ok(())
}

/// Whoever may delete a topic may also delete its route in this cluster: tools do both.
fn to_delete_topic<'a>(broker: &Broker, command: &'a RemotingCommand) -> Option<Permission<'a>> {
    let fields = &command.ext_fields;
    let is_own = RequestCode(command.code) == RequestCode::DELETE_TOPIC_IN_NAMESRV
        && fields.text("clusterName") == broker.config().cluster_name;
    is_own.then(|| Permission::topic(Action::Delete, fields.text("topic")))
}
