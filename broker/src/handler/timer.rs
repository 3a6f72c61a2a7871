//! Timer messages: recognizing them among sends, and 370 RECALL_MESSAGE. [`raftmq_service::timers`] delivers them.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use raftmq_remoting::{
    ResponseCode,
    message::MessageRecord,
    name::{self, TIMER_TOPIC},
    properties::{
        PROPERTY_DELAY_TIME_LEVEL, PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC,
        PROPERTY_TIMER_DEL_UNIQKEY, PROPERTY_TIMER_DELAY_MS, PROPERTY_TIMER_DELAY_SEC,
        PROPERTY_TIMER_DELIVER_MS, PROPERTY_TIMER_OUT_MS, PROPERTY_UNIQ_KEY, Properties,
    },
};
use raftmq_service::timers::{self, half_kept_ms};
use raftmq_state::{Command, Waiting};

use super::{Handled, Refusal, Request, propose, success};
use crate::broker::Broker;

/// Feature level that timer messages need.
const LEVEL: u8 = 2;
/// First word of a recall handle.
const HANDLE_VERSION: &str = "v1";

/// The properties that request a delivery time, with the meaning of their values. The first one present wins.
const REQUESTS: [(&str, Meaning); 3] = [
    (PROPERTY_TIMER_DELAY_SEC, Meaning::AfterSeconds),
    (PROPERTY_TIMER_DELAY_MS, Meaning::AfterMs),
    (PROPERTY_TIMER_DELIVER_MS, Meaning::AtMs),
];

#[derive(Clone, Copy, Debug)]
enum Meaning {
    AfterSeconds,
    AfterMs,
    AtMs,
}

/// Whether a message requests a delivery time.
pub(super) fn asks(properties: &Properties) -> bool {
    REQUESTS
        .iter()
        .any(|(key, _)| properties.get(key).is_some())
}

/// Returns when a message stored now is due; `None` if it is not a timer message or due at once. A
/// delay level takes precedence over a delivery time.
pub(super) fn due_ms(broker: &Broker, record: &mut MessageRecord) -> Result<Option<u64>, Refusal> {
    let properties = &mut record.properties;
    if !asks(properties) {
        return Ok(None);
    }
    let level = properties.get(PROPERTY_DELAY_TIME_LEVEL);
    if level.is_some_and(|level| level.parse().is_ok_and(|level: i32| level > 0)) {
        drop_requests(properties);
        return Ok(None);
    }
    // The timer has already delivered it.
    if record.topic == TIMER_TOPIC || properties.get(PROPERTY_TIMER_OUT_MS).is_some() {
        return Ok(None);
    }
    check_is_taken(broker)?;
    let now_ms = broker.node.clock.now_ms();
    let due_ms = wanted_ms(properties, now_ms)
        .ok_or_else(|| illegal("the time of delivery is not a number".to_owned()))?;
    // Timers are exact to the millisecond, so a delay from now would match none.
    let names_time = wanted_ms(properties, 0) == Some(due_ms);
    if properties.get(PROPERTY_TIMER_DEL_UNIQKEY).is_some() && (!names_time || due_ms <= now_ms) {
        let remark =
            "TIMER_DEL_UNIQKEY needs the TIMER_DELIVER_MS of a message that is not due yet";
        return Err(illegal(remark.to_owned()));
    }
    if due_ms <= now_ms {
        return Ok(None);
    }
    let max_sec = broker.config().timers.max_delay_sec;
    if due_ms - now_ms > max_sec.saturating_mul(1_000) {
        let remark = format!("the delay time should not be bigger than the max delay {max_sec}s");
        return Err(illegal(remark));
    }
    Ok(Some(due_ms))
}

/// Whether messages of a delay this long wait in the timer topic instead of the schedule topic: the
/// log could delete them before they are due, but rewrites timer messages in time.
pub(super) fn takes_level(broker: &Broker, delay_ms: u64) -> bool {
    delay_ms > half_kept_ms(&broker.config()) && check_is_taken(broker).is_ok()
}

/// Removes the requested delivery time on the way to the dead letters, unless the timer has already
/// delivered the message.
pub(super) fn forget(properties: &mut Properties) {
    if properties.get(PROPERTY_TIMER_OUT_MS).is_none() {
        drop_requests(properties);
    }
}

fn drop_requests(properties: &mut Properties) {
    for (key, _) in REQUESTS {
        properties.remove(key);
    }
}

fn illegal(why: String) -> Refusal {
    let remark = format!("timer message illegal, {why}");
    Refusal::new(ResponseCode::MESSAGE_ILLEGAL, remark)
}

fn check_is_taken(broker: &Broker) -> Result<(), Refusal> {
    if !broker.config().timers.enable {
        let remark = "accurate timer message is not enabled, timerWheelEnable is false";
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    let level = broker.machine.level();
    if level < LEVEL {
        let remark = format!(
            "timer messages need feature level {LEVEL}, and the group is at {level}: every member \
             must run this release, and raftFeatureLevelMax must allow it"
        );
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    Ok(())
}

/// Returns the requested delivery time; `None` if it is not a number. Unit: ms since 1970.
fn wanted_ms(properties: &Properties, now_ms: u64) -> Option<u64> {
    let (text, meaning) = REQUESTS
        .iter()
        .find_map(|(key, meaning)| Some((properties.get(key)?, meaning)))?;
    // A time in the past may be negative.
    let number: i64 = text.parse().ok()?;
    let number = u64::try_from(number).unwrap_or(0);
    Some(match meaning {
        Meaning::AfterSeconds => now_ms.saturating_add(number.saturating_mul(1_000)),
        Meaning::AfterMs => now_ms.saturating_add(number),
        Meaning::AtMs => number,
    })
}

/// Converts a message to the form in which it waits until `due_ms`. Also returns the time of its first wake-up.
pub(super) fn waiting(
    broker: &Broker,
    mut record: MessageRecord,
    due_ms: u64,
) -> (MessageRecord, i64) {
    let properties = &mut record.properties;
    properties.set(PROPERTY_TIMER_OUT_MS, &due_ms.to_string());
    properties.set(PROPERTY_REAL_TOPIC, &record.topic);
    properties.set(PROPERTY_REAL_QUEUE_ID, &record.queue_id.to_string());
    record.topic = TIMER_TOPIC.to_owned();
    record.queue_id = 0;
    let until_ms = timers::waits_until(&broker.config(), broker.node.clock.now_ms(), due_ms);
    (record, until_ms)
}

/// Returns the recall that a waiting message with `TIMER_DEL_UNIQKEY` stands for. Such a message is not stored.
pub(super) fn cancellation(record: &MessageRecord) -> Option<Command> {
    let properties = &record.properties;
    let key = properties.get(PROPERTY_TIMER_DEL_UNIQKEY)?;
    Some(Command::Waiting(Waiting::RecallTimer {
        due_ms: properties.get(PROPERTY_TIMER_DELIVER_MS)?.parse().ok()?,
        topic: properties.get(PROPERTY_REAL_TOPIC)?.to_owned(),
        key: key.to_owned(),
    }))
}

/// Returns the handle with which a producer can recall this message; `None` if it is not a timer
/// message, or is a retry.
pub(super) fn recall_handle(broker: &Broker, record: &MessageRecord) -> Option<String> {
    if record.topic != TIMER_TOPIC {
        return None;
    }
    let topic = record.properties.get(PROPERTY_REAL_TOPIC)?;
    if name::group_of_retry_topic(topic).is_some() {
        return None;
    }
    let due_ms: u64 = record.properties.get(PROPERTY_TIMER_OUT_MS)?.parse().ok()?;
    let key = record.properties.get(PROPERTY_UNIQ_KEY)?;
    let broker_name = &broker.config().broker_name;
    let text = format!(
        "{HANDLE_VERSION} {topic} {broker_name} {} {key}",
        due_ms.saturating_add(1)
    );
    Some(URL_SAFE.encode(text))
}

/// Contents of a recall handle.
#[derive(Debug, PartialEq, Eq)]
struct Handle {
    topic: String,
    broker_name: String,
    due_ms: u64,
    key: String,
}

impl Handle {
    fn parse(handle: &str) -> Option<Self> {
        let bytes = URL_SAFE.decode(handle).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        let words: Vec<&str> = text.split(' ').collect();
        let [HANDLE_VERSION, topic, broker_name, time, key] = words[..] else {
            return None;
        };
        let time: u64 = time.parse().ok()?;
        Some(Self {
            topic: topic.to_owned(),
            broker_name: broker_name.to_owned(),
            due_ms: time.checked_sub(1)?,
            key: key.to_owned(),
        })
    }
}

/// Recalls a timer message. As in RocketMQ, this succeeds even if there is none.
pub(super) async fn recall(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    if !broker.config().timers.recall_enable {
        let remark = "recall failed, operation is forbidden";
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    let topic = fields.text("topic");
    let handle = fields.text("recallHandle");
    if broker.machine.state().topic(topic).is_none() {
        return Err(Refusal::topic_not_exist(topic));
    }
    check_is_taken(broker)?;
    let refuse = |remark: &str| Refusal::new(ResponseCode::ILLEGAL_OPERATION, remark);
    let handle = Handle::parse(handle).ok_or_else(|| refuse("recall handle is invalid"))?;
    if handle.topic != topic {
        return Err(refuse("recall failed, topic not match"));
    }
    if handle.broker_name != broker.config().broker_name {
        return Err(refuse("recall failed, broker service not available"));
    }
    let now_ms = broker.node.clock.now_ms();
    let max_ms = broker.config().timers.max_delay_sec.saturating_mul(1_000);
    if handle.due_ms <= now_ms || handle.due_ms - now_ms > max_ms {
        return Err(refuse("recall failed, timestamp invalid"));
    }
    let key = handle.key.clone();
    let recall = Command::Waiting(Waiting::RecallTimer {
        due_ms: handle.due_ms,
        topic: handle.topic,
        key: handle.key,
    });
    propose(&broker.node, recall).await?;
    Ok(success(request).with_ext("msgId", key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties(pairs: &[(&str, &str)]) -> Properties {
        let mut properties = Properties::new();
        for (key, value) in pairs {
            properties.set(key, value);
        }
        properties
    }

    #[test]
    fn the_first_property_that_asks_for_a_time_counts() {
        let wanted = |pairs: &[(&str, &str)]| wanted_ms(&properties(pairs), 1_000_000);
        assert_eq!(wanted(&[("TIMER_DELAY_SEC", "3")]), Some(1_003_000));
        assert_eq!(wanted(&[("TIMER_DELAY_MS", "3")]), Some(1_000_003));
        assert_eq!(wanted(&[("TIMER_DELIVER_MS", "3")]), Some(3));
        let all = [
            ("TIMER_DELIVER_MS", "7"),
            ("TIMER_DELAY_MS", "5"),
            ("TIMER_DELAY_SEC", "2"),
        ];
        assert_eq!(wanted(&all), Some(1_002_000));
        assert_eq!(wanted(&all[..2]), Some(1_000_005));
        assert_eq!(wanted(&[("TIMER_DELAY_MS", "-3")]), Some(1_000_000));
        for wrong in ["", "x", "3.5", "99999999999999999999"] {
            assert_eq!(wanted(&[("TIMER_DELAY_MS", wrong)]), None, "{wrong}");
        }
        assert_eq!(
            wanted(&[("TIMER_DELAY_SEC", "9223372036854775807")]),
            Some(u64::MAX)
        );
    }

    #[test]
    fn a_handle_says_what_it_was_made_of() {
        let handle = URL_SAFE.encode("v1 T broker-a 1001 KEY");
        let expected = Handle {
            topic: "T".to_owned(),
            broker_name: "broker-a".to_owned(),
            due_ms: 1_000,
            key: "KEY".to_owned(),
        };
        assert_eq!(Handle::parse(&handle), Some(expected));
        for wrong in [
            "v2 T b 1 K",
            "v1 T b 1",
            "v1 T b x K",
            "v1 T b 0 K",
            "v1 T b 1 K L",
            "",
        ] {
            assert_eq!(Handle::parse(&URL_SAFE.encode(wrong)), None, "{wrong}");
        }
        assert_eq!(Handle::parse("%%%"), None);
        assert_eq!(Handle::parse("_____w=="), None, "no text");
    }
}
