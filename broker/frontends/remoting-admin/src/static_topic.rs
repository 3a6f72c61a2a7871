//! 513 UPDATE_AND_CREATE_STATIC_TOPIC. A queue belongs to one broker name here, so only the first mapping of a static
//! topic is accepted, as an ordinary topic. RocketMQ Streams creates its shuffle topics this way.

use std::collections::BTreeMap;

use raftmq_peers::broker::Broker;
use raftmq_remoting::ResponseCode;
use serde::Deserialize;

use super::{Handled, Refusal, Request, topic};

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Mapping {
    /// For each logical queue, the real queues that it has been in.
    hosted_queues: BTreeMap<u32, Vec<Place>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Place {
    logic_offset: i64,
    start_offset: i64,
}

pub(super) async fn create(broker: &Broker, request: &Request) -> Handled {
    let mapping: Mapping = request.body()?;
    let is_first = |places: &Vec<Place>| match &places[..] {
        [only] => only.logic_offset == 0 && only.start_offset == 0,
        _ => false,
    };
    let fields = &request.command.ext_fields;
    let wanted = u32::try_from(fields.required_i32("readQueueNums")?).ok();
    let present = (broker.node).topic(fields.required_str("topic")?, |config| {
        config.read_queue_nums
    });
    if !mapping.hosted_queues.values().all(is_first) || present.is_some() && present != wanted {
        return Err(Refusal::new(
            ResponseCode::REQUEST_CODE_NOT_SUPPORTED,
            "static topics cannot be remapped or resized: a queue belongs to one broker name",
        ));
    }
    topic::update(broker, request).await
}
