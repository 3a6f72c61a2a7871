//! RaftMQ's own requests about the messages that a topic keeps.

use std::collections::BTreeMap;

use raftmq_maintenance::retention::{GetUsage, PurgeTopic, Removal};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{ResponseCode, body};

use super::{Handled, Refusal, Request, success};

/// A body has changes of attributes, whose effect is forecast. The fields `deletion` and `readQueues` name other changes.
pub(super) async fn usage(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let changes = match request.command.body.is_empty() {
        true => BTreeMap::new(),
        false => request.body()?,
    };
    let mut asked = GetUsage::new(fields.required_str("topic")?, changes);
    let read_queues = fields.optional_i64("readQueues")?;
    asked.removal = match fields.optional_bool("deletion")? {
        Some(true) => Some(Removal::Deletion),
        _ => read_queues.map(|count| Removal::ReadQueues(u32::try_from(count).unwrap_or(0))),
    };
    let usage = broker
        .services
        .storage
        .usage(request.authorize(asked)?)
        .await?;
    Ok(success(request).with_body(body::encode(&usage)))
}

pub(super) async fn purge(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let before_ms = fields
        .optional_i64("before")?
        .map(u64::try_from)
        .transpose();
    let before_ms = before_ms.map_err(|_| {
        Refusal::new(
            ResponseCode::INVALID_PARAMETER,
            "before must not be negative",
        )
    })?;
    let is_dry_run = fields.optional_bool("dryRun")?.unwrap_or(false);
    let asked = request.authorize(PurgeTopic::new(
        fields.required_str("topic")?,
        before_ms,
        is_dry_run,
    ))?;
    let purged = broker.services.storage.purge_topic(asked).await?;
    Ok(success(request)
        .with_ext("messages", purged.messages)
        .with_ext("silentMembers", purged.silent_members)
        .with_body(body::encode(&purged.losses)))
}
