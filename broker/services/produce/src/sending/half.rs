//! Recognizes the half messages of transactions, and builds their records.

use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_remoting::{
    message::MessageRecord,
    name::TRANSACTION_HALF_TOPIC,
    properties::{
        PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC,
        PROPERTY_TAGS, PROPERTY_TRANSACTION_ID, PROPERTY_TRANSACTION_PREPARED, Properties,
    },
    tags::tags_code,
};
use raftmq_state::EncodedCommand;

use super::{
    checks::illegal,
    prepared::{Prepared, prepared},
};
use crate::timers::delay;

/// Whether a message with these properties is a half message. A delayed retry is not, whatever its properties say.
pub(super) fn is_half(properties: &Properties, reconsume_times: i32) -> bool {
    says_half(properties) && !(reconsume_times > 0 && delay::has_level(properties))
}

/// Whether the properties mark a message as a half message.
pub(super) fn says_half(properties: &Properties) -> bool {
    let says_so = properties.get(PROPERTY_TRANSACTION_PREPARED);
    says_so.is_some_and(|text| text.eq_ignore_ascii_case("true"))
}

/// Encodes a half message; `record` is the message as its topic would store it.
pub(super) fn prepare(
    node: &Node,
    mut record: MessageRecord,
    unique_key: String,
) -> Result<Prepared, Error> {
    check_is_enabled(node)?;
    let queue_id = record.queue_id;
    let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
    let immunity_ms = immunity_ms(&record.properties).unwrap_or(0);
    let properties = &mut record.properties;
    properties.set(PROPERTY_REAL_TOPIC, &record.topic);
    properties.set(PROPERTY_REAL_QUEUE_ID, &queue_id.to_string());
    properties.set(PROPERTY_TRANSACTION_ID, &unique_key);
    record.topic = TRANSACTION_HALF_TOPIC.to_owned();
    record.queue_id = 0;
    let command = EncodedCommand::prepare(tags_code, immunity_ms, &record).map_err(illegal)?;
    let sent_to = (record.topic.clone(), queue_id);
    Ok(prepared(command, &record, sent_to, Some(unique_key)))
}

pub(crate) fn check_is_enabled(node: &Node) -> Result<(), Error> {
    if node.config().transactions.reject {
        let text = format!(
            "the broker[{}] sending transaction message is forbidden",
            node.config().addresses.broker_ip1
        );
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(())
}

/// Returns how long the producer wants no check. At least 1, since 0 stands for the broker's default. Unit: ms.
pub(crate) fn immunity_ms(properties: &Properties) -> Option<u64> {
    let seconds = properties.get(PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS)?;
    let seconds: u64 = seconds.parse().ok()?;
    Some(seconds.saturating_mul(1_000).max(1))
}
