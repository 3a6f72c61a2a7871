//! Recalls timer messages before they are due, by a handle or by a message that names them.

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::PERM_WRITE,
    message::MessageRecord,
    name::{self, TIMER_TOPIC},
    properties::{
        PROPERTY_REAL_TOPIC, PROPERTY_TIMER_DEL_UNIQKEY, PROPERTY_TIMER_DELIVER_MS,
        PROPERTY_TIMER_OUT_MS, PROPERTY_UNIQ_KEY,
    },
};
use raftmq_state::{Command, Waiting};

use super::{TimerService, delay::check_is_enabled};

/// First word of a recall handle.
const HANDLE_VERSION: &str = "v1";

/// Cancels the delivery of a timer message.
#[derive(Debug)]
pub struct RecallMessage<'a> {
    pub topic: &'a str,
    /// The handle that the send of the message has returned.
    pub handle: &'a str,
}

impl Operation for RecallMessage<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Publish, self.topic)]
    }
}

impl TimerService {
    /// Returns the unique key of the recalled message. As in RocketMQ, this succeeds even if there is none.
    pub async fn recall(
        &self,
        request: Authorized<'_, RecallMessage<'_>>,
    ) -> Result<String, Error> {
        let node = &self.node;
        if !node.config().timers.recall_enable {
            let text = "recall failed, operation is forbidden";
            return Err(Error::new(Cause::Forbidden, text));
        }
        if node.broker_perm() & PERM_WRITE == 0 && !node.config().timers.recall_when_read_only {
            let text = "recall failed, broker service not available";
            return Err(Error::new(Cause::ReadOnly, text));
        }
        let RecallMessage { topic, handle } = *request;
        if node.machine.state().topic(topic).is_none() {
            return Err(Error::topic_not_found(topic));
        }
        check_is_enabled(node)?;
        let refuse = |text: &str| Error::new(Cause::InvalidRecallHandle, text);
        let handle = Handle::parse(handle).ok_or_else(|| refuse("recall handle is invalid"))?;
        if handle.topic != topic {
            return Err(refuse("recall failed, topic not match"));
        }
        if handle.broker_name != node.config().broker_name {
            return Err(refuse("recall failed, broker service not available"));
        }
        let now_ms = node.clock.now_ms();
        let max_ms = node.config().timers.max_delay_sec.saturating_mul(1_000);
        if handle.due_ms <= now_ms || handle.due_ms - now_ms > max_ms {
            return Err(Error::new(
                Cause::TooLate,
                "recall failed, timestamp invalid",
            ));
        }
        let key = handle.key.clone();
        let recall = Command::Waiting(Waiting::RecallTimer {
            due_ms: handle.due_ms,
            topic: handle.topic,
            key: handle.key,
        });
        node.propose(recall).await?;
        Ok(key)
    }
}

/// Returns the recall that a waiting message with `TIMER_DEL_UNIQKEY` stands for. Such a message is not stored.
pub(crate) fn cancellation(record: &MessageRecord) -> Option<Command> {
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
pub(crate) fn recall_handle(node: &Node, record: &MessageRecord) -> Option<String> {
    if record.topic != TIMER_TOPIC {
        return None;
    }
    let topic = record.properties.get(PROPERTY_REAL_TOPIC)?;
    if name::group_of_retry_topic(topic).is_some() {
        return None;
    }
    let due_ms: u64 = record.properties.get(PROPERTY_TIMER_OUT_MS)?.parse().ok()?;
    let key = record.properties.get(PROPERTY_UNIQ_KEY)?;
    let broker_name = &node.config().broker_name;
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

#[cfg(test)]
mod tests {
    use super::*;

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
