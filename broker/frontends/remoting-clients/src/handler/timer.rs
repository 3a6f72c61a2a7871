//! 370 RECALL_MESSAGE.

use raftmq_peers::broker::Broker;
use raftmq_produce::timers::RecallMessage;

use super::{Handled, Request, success};

pub(super) async fn recall(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let recall = RecallMessage {
        topic: fields.text("topic"),
        handle: fields.text("recallHandle"),
    };
    let key = broker
        .services
        .timers
        .recall(request.authorize(recall)?)
        .await?;
    Ok(success(request).with_ext("msgId", key))
}
