//! Messages with a priority go to the queue of that number. Pops of topics with
//! `message.type=PRIORITY` read the queues with the highest numbers first.

use raftmq_remoting::properties::{
    PROPERTY_DELAY_TIME_LEVEL, PROPERTY_PRIORITY, PROPERTY_SHARDING_KEY, PROPERTY_TIMER_DELAY_MS,
    PROPERTY_TIMER_DELAY_SEC, PROPERTY_TIMER_DELIVER_MS, PROPERTY_TRANSACTION_PREPARED, Properties,
};

/// Properties that override a priority. Source: RocketMQ 5.5.0.
const STRONGER: [&str; 6] = [
    PROPERTY_SHARDING_KEY,
    PROPERTY_DELAY_TIME_LEVEL,
    PROPERTY_TIMER_DELAY_SEC,
    PROPERTY_TIMER_DELAY_MS,
    PROPERTY_TIMER_DELIVER_MS,
    PROPERTY_TRANSACTION_PREPARED,
];

/// Returns the queue for a message's priority. Removes a priority that is invalid or overridden.
pub(super) fn take_queue(properties: &mut Properties, write_queues: u32) -> Option<u32> {
    let priority = properties.get(PROPERTY_PRIORITY)?.parse::<u32>().ok();
    let is_other = STRONGER.iter().any(|name| properties.get(name).is_some());
    let queue_id = priority
        .filter(|_| !is_other)
        .map(|priority| priority.min(write_queues.saturating_sub(1)));
    if queue_id.is_none() {
        properties.remove(PROPERTY_PRIORITY);
    }
    queue_id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_priority_is_a_queue_unless_something_else_decides() {
        let sent = |more: &[(&str, &str)]| {
            let pairs = [("TAGS", "a"), (PROPERTY_PRIORITY, "2")];
            Properties::from_iter(pairs.iter().chain(more).copied())
        };
        assert_eq!(take_queue(&mut sent(&[]), 4), Some(2));
        assert_eq!(take_queue(&mut sent(&[]), 2), Some(1));
        assert_eq!(take_queue(&mut sent(&[]), 0), Some(0));
        for stronger in STRONGER {
            let mut properties = sent(&[(stronger, "1")]);
            assert_eq!(take_queue(&mut properties, 4), None, "{stronger}");
            assert_eq!(properties.get(PROPERTY_PRIORITY), None, "{stronger}");
        }
        for bad in ["-1", "high", "4294967296"] {
            let mut properties = sent(&[(PROPERTY_PRIORITY, bad)]);
            assert_eq!(take_queue(&mut properties, 4), None, "{bad}");
            assert_eq!(properties.as_str(), "TAGS\u{1}a\u{2}");
        }
        assert_eq!(take_queue(&mut Properties::new(), 4), None);
    }
}
