//! SyncLiteSubscription. Every broker name of the parent gets all subscriptions, so that they hold wherever a lite
//! topic is stored, now or after its queues have changed.

use std::sync::Arc;

use futures::future::join_all;
use raftmq_consume::pop::lite::{OffsetOption, SyncAction, SyncSubscription};
use raftmq_node::{access::Permission, leadership::router::Repeat};
use raftmq_proto::v2::{
    self, Code, LiteSubscriptionAction as Action, SyncLiteSubscriptionRequest,
    SyncLiteSubscriptionResponse,
    offset_option::{OffsetType, Policy},
};
use raftmq_state::lite::{GroupSettings, SubscriberId};

use crate::{
    call::Call,
    gateway::Gateway,
    relay::LeaderCall,
    status::{self, Failure},
    validation,
};

pub(crate) async fn sync(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: SyncLiteSubscriptionRequest,
) -> Result<SyncLiteSubscriptionResponse, Failure> {
    let asked = check(call, &request)?;
    let route = gateway.route(asked.parent).await;
    if route.is_err() {
        // No owner will check this, and strangers must not learn which topics exist.
        for needed in Permission::to_consume(asked.group, asked.parent) {
            call.caller.require(needed)?;
        }
    }
    let route = route?;
    let mut calls = Vec::new();
    for queues in &route {
        calls.push(gateway.at_leader(&queues.broker_name, call, &request));
    }
    for result in join_all(calls).await {
        result?;
    }
    Ok(SyncLiteSubscriptionResponse {
        status: Some(status::ok()),
    })
}

impl LeaderCall for SyncLiteSubscriptionRequest {
    type Response = ();
    const METHOD: &'static str = "SyncLiteSubscription";
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<(), Failure> {
        let sync = call.caller.authorize(check(call, self)?)?;
        Ok(gateway.broker.services.pop.sync_lite(sync).await?)
    }
}

/// Ends the subscriptions of a client that has terminated, at an owner.
pub(crate) async fn leave(gateway: &Gateway, call: &Call, group: &str) -> Result<(), Failure> {
    let (node, client_id) = (&gateway.broker.node, &call.metadata.client_id);
    let config = node.group(group);
    let Some(parent) = config
        .as_ref()
        .and_then(|config| GroupSettings(config).parent())
    else {
        return Ok(());
    };
    let id = SubscriberId {
        group: group.to_owned(),
        parent: parent.to_owned(),
        client_id: client_id.clone(),
    };
    if !node.has_lite_subscription(&id) {
        return Ok(());
    }
    let sync = call.caller.authorize(SyncSubscription {
        group,
        parent,
        client_id,
        action: SyncAction::Replace,
        lite_topics: &[],
    })?;
    Ok(gateway.broker.services.pop.sync_lite(sync).await?)
}

fn check<'a>(
    call: &'a Call,
    request: &'a SyncLiteSubscriptionRequest,
) -> Result<SyncSubscription<'a>, Failure> {
    let (parent, group) = (
        validation::topic(&request.topic)?,
        validation::group(&request.group)?,
    );
    let names = request.lite_topic_set.as_slice();
    let (action, lite_topics) = match Action::try_from(request.action) {
        Ok(Action::PartialAdd) => (
            SyncAction::Add(offset_option(request.offset_option)?),
            names,
        ),
        Ok(Action::PartialRemove) => (SyncAction::Remove, names),
        Ok(Action::CompleteAdd) => (SyncAction::Replace, names),
        Ok(Action::CompleteRemove) => (SyncAction::Replace, &[][..]),
        Err(_) => return Err(Failure::new(Code::BadRequest, "the action is unknown")),
    };
    Ok(SyncSubscription {
        group,
        parent,
        client_id: &call.metadata.client_id,
        action,
        lite_topics,
    })
}

fn offset_option(option: Option<v2::OffsetOption>) -> Result<OffsetOption, Failure> {
    let known = match option.and_then(|option| option.offset_type) {
        None => Some(OffsetOption::Keep),
        Some(OffsetType::Policy(policy)) => {
            Policy::try_from(policy).ok().map(|policy| match policy {
                Policy::Last => OffsetOption::Keep,
                Policy::Min => OffsetOption::At(0),
                Policy::Max => OffsetOption::At(u64::MAX),
            })
        }
        Some(OffsetType::Offset(offset)) => u64::try_from(offset).ok().map(OffsetOption::At),
        Some(OffsetType::TailN(count)) => u64::try_from(count).ok().map(OffsetOption::Back),
        Some(OffsetType::Timestamp(time_ms)) => {
            (time_ms >= 0).then_some(OffsetOption::Since(time_ms))
        }
    };
    known.ok_or_else(|| {
        Failure::new(
            Code::IllegalOffset,
            "the offset option is negative or unknown",
        )
    })
}
