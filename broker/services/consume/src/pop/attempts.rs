//! Counts the deliveries of a popped message, and decides when an ordered one becomes a dead letter.
//!
//! A message that is not ordered has its count in its record, and becomes a dead letter when it is due again
//! (`redelivery.rs`). An ordered message stays in its queue, and the state counts its deliveries. It is judged here, after
//! the pop. Only gRPC asks for that: a remoting client counts for itself, and sends the message back.

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    body::{SubscriptionGroupConfig, TopicConfig},
    message::{patch_reconsume_times, views},
};
use raftmq_state::lite::GroupSettings;

use super::PoppedQueue;

/// Group attribute: with `true`, the group's gRPC consumers get the messages of FIFO topics in any order.
pub const IGNORES_FIFO: &str = "fifo.ignore";
/// Most retries that a remoting pop shows. From 16 on, Java's push consumer by default acknowledges a message that fails,
/// which then becomes no dead letter.
pub(super) const SHOWN_RETRIES_MAX: i32 = 15;

/// Whether a group that is not set to consume in order gets the messages of a topic in order all the same.
pub fn is_ordered_by_topic(group: &SubscriptionGroupConfig, topic: &TopicConfig) -> bool {
    let opts_out = (group.attributes.get(IGNORES_FIFO)).is_some_and(|value| value == "true");
    topic.is_fifo() && !opts_out
}

/// Returns the records with no more than `most` retries each.
pub(super) fn with_retries_up_to(records: Bytes, most: i32) -> Bytes {
    let (mut patched, mut at) = (None, 0);
    for view in views(&records).flatten() {
        if view.reconsume_times() > most {
            let patched = patched.get_or_insert_with(|| BytesMut::from(&records[..]));
            patch_reconsume_times(&mut patched[at..], most);
        }
        at += view.record().len();
    }
    patched.map_or(records, BytesMut::freeze)
}

/// How a consumer group repeats a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempts {
    /// How often the group gets a message at most: once, and then each retry.
    pub max: i32,
    /// Whether the group consumes in order. One that reads lite topics always does.
    pub is_ordered: bool,
}

/// What becomes of a popped message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// The consumer gets it. The first delivery has the number 1.
    Number(i32),
    /// It has used up its attempts, and becomes a dead letter.
    Exhausted,
}

impl Attempts {
    pub fn of(group: &SubscriptionGroupConfig) -> Self {
        Self {
            max: group.retry_max_times.max(0).saturating_add(1),
            is_ordered: group.consume_message_orderly || GroupSettings(group).parent().is_some(),
        }
    }

    /// Judges the message at an offset, whose record says that it was retried `reconsume_times` times.
    pub fn judge(self, queue: &PoppedQueue, queue_offset: u64, reconsume_times: i32) -> Attempt {
        let mut counted = queue.earlier_deliveries.iter();
        let counted = counted.find(|(offset, _)| *offset == queue_offset);
        let earlier = counted.map_or(reconsume_times, |(_, times)| times.cast_signed());
        match earlier.saturating_add(1) {
            number if self.is_ordered && number > self.max => Attempt::Exhausted,
            number => Attempt::Number(number),
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::pop::PopSource;

    use super::*;

    fn attempts(retry_max_times: i32, consume_message_orderly: bool) -> Attempts {
        Attempts::of(&SubscriptionGroupConfig {
            retry_max_times,
            consume_message_orderly,
            ..SubscriptionGroupConfig::default()
        })
    }

    fn queue(earlier_deliveries: &[(u64, u32)]) -> PoppedQueue {
        PoppedQueue {
            source: PopSource::Topic,
            queue_id: 0,
            begin: 0,
            offsets: Vec::new(),
            earlier_deliveries: earlier_deliveries.to_vec(),
            records: Bytes::new(),
        }
    }

    #[test]
    fn an_ordered_message_is_exhausted_after_its_last_retry() {
        let (attempts, queue) = (attempts(2, true), queue(&[(7, 2), (8, 3)]));
        assert_eq!(attempts.judge(&queue, 6, 0), Attempt::Number(1));
        assert_eq!(attempts.judge(&queue, 7, 0), Attempt::Number(3));
        assert_eq!(attempts.judge(&queue, 8, 0), Attempt::Exhausted);
    }

    #[test]
    fn another_message_is_counted_by_its_record_and_never_withheld() {
        let (attempts, queue) = (attempts(2, false), queue(&[]));
        assert_eq!(attempts.judge(&queue, 0, 5), Attempt::Number(6));
        assert_eq!(
            attempts.judge(&queue, 0, i32::MAX),
            Attempt::Number(i32::MAX)
        );
    }

    #[test]
    fn every_group_gets_a_message_once() {
        let most = [-1, 0, 16, i32::MAX].map(|retries| attempts(retries, true).max);
        assert_eq!(most, [1, 1, 17, i32::MAX]);
    }

    #[test]
    fn a_group_of_lite_topics_consumes_in_order() {
        let mut group = SubscriptionGroupConfig::default();
        assert!(!Attempts::of(&group).is_ordered);
        let parent = ("lite.bind.topic".to_owned(), "Parent".to_owned());
        group.attributes.extend([parent]);
        assert!(Attempts::of(&group).is_ordered);
    }
}
