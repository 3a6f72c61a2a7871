//! A send and its result.

use bytes::Bytes;
use raftmq_node::access::{Action, Operation, Permission};

/// Stores a message, or a batch of messages for one queue.
#[derive(Debug)]
pub struct SendMessage<'a> {
    pub topic: &'a str,
    /// `None` lets the broker choose.
    pub queue_id: Option<u32>,
    /// The topic whose settings a missing topic is created with.
    pub default_topic: &'a str,
    /// Most queues that a missing topic is created with.
    pub default_topic_queue_nums: i32,
    /// Whether a missing topic is created as the topic of a unit.
    pub unit_mode: bool,
    /// The system flag of the stored record.
    pub sys_flag: i32,
    /// The application's own flag.
    pub flag: i32,
    /// Unit: ms since 1970.
    pub born_timestamp_ms: i64,
    /// The encoded properties.
    pub properties: &'a str,
    pub body: &'a Bytes,
    /// Whether the body holds several messages, see [`raftmq_remoting::batch`].
    pub is_batch: bool,
    /// Whether the sender gets no result, and so would not learn of a refusal.
    pub is_one_way: bool,
    pub reconsume_times: i32,
    /// For a message to a retry topic; `None` for the limit of the group.
    pub max_reconsume_times: Option<i32>,
}

impl Operation for SendMessage<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Publish, self.topic)]
    }
}

/// A committed send.
#[derive(Debug)]
pub struct Sent {
    pub queue_id: u32,
    pub stored: Stored,
    /// `UNIQ_KEY` of the message, which is also the id of its transaction. A batch may have none.
    pub unique_key: Option<String>,
    /// Handle for recalling the message while it waits for its delivery time.
    pub recall_handle: Option<String>,
    /// Whether too few slaves have confirmed the message in time. It is stored all the same.
    pub slaves_timed_out: bool,
    /// Whether the message is stored without a slave, because none is in sync.
    pub lacks_slave: bool,
}

/// Where the messages of a send are.
#[derive(Debug)]
pub enum Stored {
    Message {
        queue_offset: u64,
        physical_offset: u64,
    },
    Batch {
        first_queue_offset: u64,
        physical_offsets: Vec<u64>,
    },
    /// The message has cancelled a timer.
    Nothing,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_may_send_to_the_retry_topic_of_their_group() {
        let needed = |topic| Permission::topic(Action::Publish, topic);
        assert_eq!(needed("T"), Permission::topic(Action::Publish, "T"));
        assert_eq!(
            needed("%RETRY%g"),
            Permission::group(Action::Subscribe, "g")
        );
    }
}
