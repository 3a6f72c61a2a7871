//! RecallMessage.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use raftmq_node::leadership::router::Repeat;
use raftmq_produce::timers::RecallMessage;
use raftmq_proto::v2::{Code, MessageType, RecallMessageRequest, RecallMessageResponse};

use crate::{
    call::Call,
    gateway::Gateway,
    message::accepted_types,
    relay::LeaderCall,
    send::check_type,
    status::{self, Failure},
    validation,
};

pub(crate) async fn recall(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, Failure> {
    validation::topic(&request.topic)?;
    let broker_name = broker_name(&request.recall_handle);
    let broker_name =
        broker_name.ok_or_else(|| Failure::new(Code::BadRequest, "recall handle is invalid"))?;
    gateway.at_leader(&broker_name, call, &request).await
}

/// A handle begins with its version, the topic and the broker name. The owner reads the rest.
fn broker_name(handle: &str) -> Option<String> {
    let text = String::from_utf8(URL_SAFE.decode(handle).ok()?).ok()?;
    text.split(' ').nth(2).map(str::to_owned)
}

impl LeaderCall for RecallMessageRequest {
    type Response = RecallMessageResponse;
    const METHOD: &'static str = "RecallMessage";
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Self::Response, Failure> {
        let topic = validation::topic(&self.topic)?;
        let recall = call.caller.authorize(RecallMessage {
            topic,
            handle: &self.recall_handle,
        })?;
        let node = &gateway.broker.node;
        if let Some(types) =
            node.topic(topic, |config| accepted_types(config, gateway.checks_types))
        {
            check_type(topic, types, MessageType::Delay)?;
        }
        let message_id = gateway.broker.services.timers.recall(recall).await?;
        Ok(RecallMessageResponse {
            status: Some(status::ok()),
            message_id,
        })
    }
}
