//! Recognizes messages that ask for a later delivery, and converts them to the form in which they wait.

use raftmq_config::BrokerConfig;
use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_remoting::{
    message::MessageRecord,
    name::{SCHEDULE_TOPIC, TIMER_TOPIC},
    properties::{
        PROPERTY_DELAY_TIME_LEVEL, PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC,
        PROPERTY_TIMER_DEL_UNIQKEY, PROPERTY_TIMER_DELAY_MS, PROPERTY_TIMER_DELAY_SEC,
        PROPERTY_TIMER_DELIVER_MS, PROPERTY_TIMER_OUT_MS, PROPERTY_UNIQ_KEY, Properties,
    },
};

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

/// Redirects a delayed message to the schedule or timer topic, where its tags code is its due time.
pub(crate) fn detour(
    node: &Node,
    mut record: MessageRecord,
    tags_code: i64,
) -> Result<(MessageRecord, i64), Error> {
    if let Some(due_ms) = due_ms(node, &mut record)? {
        let id = record.properties.get(PROPERTY_UNIQ_KEY).unwrap_or_default();
        if node
            .machine
            .state()
            .timers
            .is_recalled(due_ms, &record.topic, id)
        {
            let text = "the message is illegal, one with its id and delivery time is recalled; give it a new id";
            return Err(Error::new(Cause::InvalidMessage, text));
        }
        return Ok(waiting(node, record, due_ms));
    }
    let level = record.properties.get(PROPERTY_DELAY_TIME_LEVEL);
    let level = level.and_then(|level| level.parse::<usize>().ok());
    let Some(level) = level.filter(|level| *level > 0) else {
        return Ok((record, tags_code));
    };
    let levels = &node.config().message_delay_levels;
    let level = level.min(levels.len());
    let Some(delay_ms) = level.checked_sub(1).and_then(|at| levels.get(at)) else {
        return Ok((record, tags_code));
    };
    let due_ms = node.clock.now_ms().saturating_add(*delay_ms);
    record
        .properties
        .set(PROPERTY_DELAY_TIME_LEVEL, &level.to_string());
    if takes_level(node, *delay_ms) {
        return Ok(waiting(node, record, due_ms));
    }
    let queue_id = record.queue_id.to_string();
    let topic = std::mem::replace(&mut record.topic, SCHEDULE_TOPIC.to_owned());
    record.properties.set(PROPERTY_REAL_TOPIC, &topic);
    record.properties.set(PROPERTY_REAL_QUEUE_ID, &queue_id);
    record.queue_id = u32::try_from(level - 1).unwrap_or(0);
    Ok((record, i64::try_from(due_ms).unwrap_or(i64::MAX)))
}

/// Whether a message has a delay level.
pub(crate) fn has_level(properties: &Properties) -> bool {
    let level = properties.get(PROPERTY_DELAY_TIME_LEVEL);
    level.is_some_and(|level| level.parse().is_ok_and(|level: i32| level > 0))
}

/// Whether a message requests a delivery time.
pub(crate) fn asks(properties: &Properties) -> bool {
    REQUESTS
        .iter()
        .any(|(key, _)| properties.get(key).is_some())
}

/// Returns when a message stored now is due; `None` if it is not a timer message or due at once. A
/// delay level takes precedence over a delivery time.
fn due_ms(node: &Node, record: &mut MessageRecord) -> Result<Option<u64>, Error> {
    let properties = &mut record.properties;
    if !asks(properties) {
        return Ok(None);
    }
    if has_level(properties) {
        drop_requests(properties);
        return Ok(None);
    }
    // The timer has already delivered it.
    if record.topic == TIMER_TOPIC || properties.get(PROPERTY_TIMER_OUT_MS).is_some() {
        return Ok(None);
    }
    check_is_enabled(node)?;
    let now_ms = node.clock.now_ms();
    let due_ms = wanted_ms(properties, now_ms)
        .ok_or_else(|| illegal("the time of delivery is not a number".to_owned()))?;
    // Timers are exact to the millisecond, so a delay from now would match none.
    let names_time = wanted_ms(properties, 0) == Some(due_ms);
    if properties.get(PROPERTY_TIMER_DEL_UNIQKEY).is_some() && (!names_time || due_ms <= now_ms) {
        let text = "TIMER_DEL_UNIQKEY needs the TIMER_DELIVER_MS of a message that is not due yet";
        return Err(illegal(text.to_owned()));
    }
    if due_ms <= now_ms {
        return Ok(None);
    }
    let max_sec = node.config().timers.max_delay_sec;
    if due_ms - now_ms > max_sec.saturating_mul(1_000) {
        let text = format!("the delay time should not be bigger than the max delay {max_sec}s");
        return Err(illegal(text));
    }
    Ok(Some(due_ms))
}

/// Whether messages of a delay this long wait in the timer topic instead of the schedule topic: the
/// log could delete them before they are due, but rewrites timer messages in time.
fn takes_level(node: &Node, delay_ms: u64) -> bool {
    delay_ms > half_kept_ms(&node.config()) && check_is_enabled(node).is_ok()
}

/// Removes the requested delivery time on the way to the dead letters, unless the timer has already
/// delivered the message.
pub(crate) fn forget(properties: &mut Properties) {
    if properties.get(PROPERTY_TIMER_OUT_MS).is_none() {
        drop_requests(properties);
    }
}

/// Lets a message that a producer has received from the timer, and sends again, ask for a new time.
pub(crate) fn begin_anew(properties: &mut Properties) {
    if properties.get(PROPERTY_TIMER_OUT_MS).is_some() && asks(properties) {
        properties.remove(PROPERTY_TIMER_OUT_MS);
    }
}

/// Removes the delay of a message that is due. If it is sent again, it then waits only if its producer says so.
pub(super) fn drop_delays(properties: &mut Properties) {
    properties.remove(PROPERTY_TIMER_DELAY_SEC);
    properties.remove(PROPERTY_TIMER_DELAY_MS);
}

fn drop_requests(properties: &mut Properties) {
    for (key, _) in REQUESTS {
        properties.remove(key);
    }
}

fn illegal(why: String) -> Error {
    let text = format!("timer message illegal, {why}");
    Error::new(Cause::InvalidMessage, text)
}

pub(super) fn check_is_enabled(node: &Node) -> Result<(), Error> {
    if !node.config().timers.enable {
        let text = "accurate timer message is not enabled, timerWheelEnable is false";
        return Err(Error::new(Cause::FeatureDisabled, text));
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
fn waiting(node: &Node, mut record: MessageRecord, due_ms: u64) -> (MessageRecord, i64) {
    let properties = &mut record.properties;
    properties.set(PROPERTY_TIMER_OUT_MS, &due_ms.to_string());
    properties.set(PROPERTY_REAL_TOPIC, &record.topic);
    properties.set(PROPERTY_REAL_QUEUE_ID, &record.queue_id.to_string());
    record.topic = TIMER_TOPIC.to_owned();
    record.queue_id = 0;
    let until_ms = waits_until(&node.config(), node.clock.now_ms(), due_ms);
    (record, until_ms)
}

/// Returns until when a message due at `due_ms` waits at first. Unit: ms since 1970.
pub(super) fn waits_until(config: &BrokerConfig, now_ms: u64, due_ms: u64) -> i64 {
    let until_ms = due_ms.min(now_ms.saturating_add(roll_window_ms(config)));
    i64::try_from(until_ms).unwrap_or(i64::MAX)
}

/// Returns after what time a waiting message is stored again: [`half_kept_ms`], but at most
/// `timerRollWindowSlot`.
fn roll_window_ms(config: &BrokerConfig) -> u64 {
    let window_ms = config.timers.roll_window_sec.saturating_mul(1_000);
    half_kept_ms(config).min(window_ms)
}

/// Returns half of the retention time, but at least an hour. A message that waits no longer than this is
/// certainly still in the log.
pub fn half_kept_ms(config: &BrokerConfig) -> u64 {
    let kept_ms = config.retention.reserved_ms();
    (kept_ms / 2).max(3_600_000)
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
}
