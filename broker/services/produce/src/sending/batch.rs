//! Builds the records of a batch: several messages for one queue in one send.

use raftmq_node::{
    Node,
    access::Caller,
    error::{Cause, Error},
    in_sync::Demand,
};
use raftmq_remoting::{
    batch::contents,
    message::{Content, MessageRecord},
    name,
    properties::{
        PROPERTY_DEDUP_KEY, PROPERTY_POP_CK, PROPERTY_TAGS, PROPERTY_UNIQ_KEY, Properties,
        is_reserved, retain_properties,
    },
    tags::tags_code,
};
use raftmq_state::EncodedCommand;

use super::{
    SendMessage,
    prepared::{Prepared, Summary},
    returned,
};
use crate::{dedup::mark_stored, timers::delay};

/// Encodes the messages of a batch. They are stored one by one even in topics with
/// `queue.type=BatchCQ`, where RocketMQ stores the batch as one: consumers see no difference.
pub(super) fn prepare(
    node: &Node,
    request: &SendMessage<'_>,
    queue_id: u32,
    caller: &Caller,
) -> Result<Prepared, Error> {
    let illegal = |text: String| Error::new(Cause::InvalidMessage, text);
    if name::group_of_retry_topic(request.topic).is_some() {
        return Err(illegal("batch request does not support retry group".into()));
    }
    let outer = Properties::parse(request.properties);
    if delay::has_level(&outer) || delay::asks(&outer) {
        return Err(illegal("a batch cannot be delayed".into()));
    }
    let unique_key = outer.get(PROPERTY_UNIQ_KEY).map(str::to_owned);
    let shared = MessageRecord {
        queue_id,
        sys_flag: request.sys_flag,
        born_timestamp_ms: request.born_timestamp_ms,
        born_host: caller.address,
        store_host: node.store_host,
        reconsume_times: request.reconsume_times,
        topic: request.topic.to_owned(),
        ..MessageRecord::default()
    };
    let cluster = &node.config().cluster_name;
    let sent: Result<Vec<_>, _> = contents(request.body).collect();
    let mut sent = sent.map_err(|error| illegal(format!("the batch is illegal: {error}")))?;
    // Send hooks, such as those of tracing agents, see only the batch as a whole.
    let is_shared = |(name, _): &(&str, &str)| {
        !is_reserved(name) && !name.starts_with("INNER_") && *name != PROPERTY_DEDUP_KEY
    };
    let hooked: Properties = outer.iter().filter(is_shared).collect();
    if hooked.as_str().len() * sent.len() > node.config().max_message_size as usize {
        return Err(illegal(
            "the properties of the batch are too long to be added to each message".into(),
        ));
    }
    if !hooked.is_empty() || returned::holds_returned(request.topic) {
        for one in &mut sent {
            let mut own = Properties::parse(&one.properties);
            for (name, value) in hooked.iter() {
                if own.get(name).is_none() {
                    own.set(name, value);
                }
            }
            if returned::holds_returned(request.topic) {
                returned::vet(node, caller, request.topic, &mut own)?;
            }
            one.properties = own.as_str().to_owned().into();
        }
    }
    let records: Vec<_> = sent.iter().map(|sent| stored_form(sent, cluster)).collect();
    if records.is_empty() {
        return Err(illegal("the batch has no message".into()));
    }
    let command = EncodedCommand::append_contents(&shared, &records)
        .map_err(|error| illegal(format!("a message of the batch is illegal: {error}")))?;
    let summary = Summary {
        queue_id,
        unique_key,
        messages: records.len(),
        bytes: records
            .iter()
            .map(|(_, content)| shared.encoded_bytes_with(content))
            .sum(),
        topic: shared.topic,
        recall_handle: None,
        detour: None,
        is_batch: true,
        demand: Demand::Nothing,
    };
    Ok(Prepared::new(command, summary))
}

/// Returns the tags code of a message and what is stored of it: like one that is sent alone, it loses its receipt.
fn stored_form<'a>(sent: &'a Content<'_>, cluster: &str) -> (i64, Content<'a>) {
    let (mut tag, mut has_key) = (None, false);
    let mut properties = retain_properties(&sent.properties, |name, value| {
        match name {
            PROPERTY_TAGS => tag = Some(value),
            PROPERTY_DEDUP_KEY => has_key = true,
            _ => {}
        }
        name != PROPERTY_POP_CK
    });
    if has_key {
        let mut marked = Properties::parse(&properties);
        mark_stored(&mut marked, cluster);
        properties = marked.as_str().to_owned().into();
    }
    (
        tags_code(tag),
        Content {
            flag: sent.flag,
            body: sent.body,
            properties,
        },
    )
}
