//! RaftMQ's own requests about the broker names of a cluster, and their catalog.

use raftmq_catalog::cluster::AskCatalog;
use raftmq_groups::offsets::{ForgetName, ListNames};
use raftmq_maintenance::membership::TransferLeader;
use raftmq_node::{access::Identity, names::registry::exchange::Exchange};
use raftmq_peers::{broker::Broker, peer::envelope};
use raftmq_remoting::{ResponseCode, body};

use super::{Handled, Refusal, Request, success};

pub(super) fn list(broker: &Broker, request: &Request) -> Handled {
    request.authorize(ListNames)?;
    let members = broker.services.catalog.member_names();
    let names = broker.services.monitoring.other_names();
    let ids = broker
        .node
        .member_ids()
        .into_iter()
        .map(|id| id.to_string());
    Ok(success(request)
        .with_ext("nodeId", broker.config().raft.self_id)
        .with_ext("memberIds", Vec::from_iter(ids).join(" "))
        .with_ext("brokerNames", names.join(" "))
        .with_ext("catalogNames", members.join(" ")))
}

pub(super) async fn forget(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("brokerName")?;
    let asked = request.authorize(ForgetName::new(name))?;
    let was_member = broker.services.catalog.forget_name(&asked).await?;
    let was_known = broker.services.offsets.forget_name(asked).await?;
    Ok(success(request).with_ext("known", was_known || was_member))
}

pub(super) async fn catalog(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(AskCatalog::new(request.body()?))?;
    let answer = broker.services.metadata.ask_catalog(asked).await?;
    Ok(success(request).with_body(body::encode(&answer)))
}

pub(super) async fn exchange(broker: &Broker, request: &Request) -> Handled {
    // Before the body is looked at, which may be large.
    request.authorize(Exchange::default())?;
    let secret = match &request.caller.identity {
        Identity::User(credentials) => credentials.secret_key.expose(),
        Identity::Anonymous | Identity::Member => "",
    };
    let call = &request.command.body;
    let asked: Exchange = envelope::open(secret, b"", call).ok_or_else(|| {
        let remark = "the call is damaged, or only one of the two broker names has access control";
        Refusal::new(ResponseCode::INVALID_PARAMETER, remark)
    })?;
    let answer = broker
        .services
        .catalog
        .exchange(request.authorize(asked)?)
        .await?;
    Ok(success(request).with_body(envelope::seal(
        secret,
        envelope::context_after(call),
        &answer,
    )))
}

/// Repeating it changes nothing once that member leads.
pub(super) async fn transfer(broker: &Broker, request: &Request) -> Handled {
    let id = u64::try_from(request.command.ext_fields.required_i64("brokerId")?).unwrap_or(0);
    let asked = request.authorize(TransferLeader { to: Some(id) })?;
    if id != broker.config().raft.self_id {
        broker.services.membership.transfer_leader(asked).await?;
    }
    Ok(success(request))
}
