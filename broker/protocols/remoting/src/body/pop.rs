//! Bodies of pop consumption: queue assignments and batch acknowledgements.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MessageQueue, names, null_as_default};

/// Request of a consumer for its assigned queues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryAssignmentRequest {
    #[serde(deserialize_with = "null_as_default")]
    pub client_id: String,
    #[serde(deserialize_with = "null_as_default")]
    pub consumer_group: String,
    /// `CLUSTERING` or `BROADCASTING`.
    #[serde(deserialize_with = "names::message_model")]
    pub message_model: String,
    /// How queues are divided: `AVG` or `AVG_BY_CIRCLE`.
    #[serde(deserialize_with = "null_as_default")]
    pub strategy_name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub topic: String,
}

/// A queue assigned to a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageQueueAssignment {
    /// The queue; queue id -1 stands for all queues of its broker.
    pub message_queue: MessageQueue,
    /// `PULL` or `POP`.
    #[serde(deserialize_with = "null_as_default")]
    pub mode: String,
}

/// Response to [`QueryAssignmentRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryAssignmentResponse {
    /// The assigned queues. With `None` the consumer keeps its current ones; an empty list revokes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<MessageQueueAssignment>>,
}

/// Whether a group pulls or pops the messages of a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageRequestMode {
    #[serde(deserialize_with = "null_as_default")]
    pub consumer_group: String,
    /// `PULL` or `POP`.
    #[serde(deserialize_with = "null_as_default")]
    pub mode: String,
    /// Number of other clients whose queues a client also pops from; 0 or less means all of them.
    pub pop_share_queue_num: i32,
    #[serde(deserialize_with = "null_as_default")]
    pub topic: String,
}

/// The request modes that have been set, for all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageRequestModes {
    /// Modes by topic and group.
    #[serde(deserialize_with = "null_as_default")]
    pub message_request_mode_map: BTreeMap<String, BTreeMap<String, MessageRequestMode>>,
}

/// Acknowledgements of messages that were popped together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchAck {
    #[serde(rename = "c", deserialize_with = "null_as_default")]
    pub consumer_group: String,
    /// Topic, never a retry topic.
    #[serde(rename = "t", deserialize_with = "null_as_default")]
    pub topic: String,
    /// Mark of the receipt handles, see [`crate::pop::PopSource`].
    #[serde(rename = "r", deserialize_with = "null_as_default")]
    pub retry: String,
    /// Queue offset at which the pop began.
    #[serde(rename = "so")]
    pub start_offset: i64,
    #[serde(rename = "q")]
    pub queue_id: i32,
    /// reviveQid of the receipt handles.
    #[serde(rename = "rq")]
    pub revive_queue_id: i32,
    /// Time of the pop. Unit: ms since 1970.
    #[serde(rename = "pt")]
    pub pop_time: i64,
    /// How long the messages stay invisible. Unit: ms.
    #[serde(rename = "it")]
    pub invisible_time: i64,
    /// Base64 of a bit set, lowest bit first: bit i stands for queue offset `start_offset` + i.
    #[serde(rename = "b", deserialize_with = "null_as_default")]
    pub bit_set: String,
}

/// Body of a batch acknowledgement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchAckRequest {
    #[serde(deserialize_with = "null_as_default")]
    pub broker_name: String,
    #[serde(deserialize_with = "null_as_default")]
    pub acks: Vec<BatchAck>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body;

    #[test]
    fn modes_are_told_as_slaves_and_tools_read_them() {
        let text = concat!(
            r#"{"messageRequestModeMap":{"T":{"g":{"consumerGroup":"g","mode":"POP","#,
            r#""popShareQueueNum":-1,"topic":"T"}}}}"#,
        );
        let modes: MessageRequestModes = body::decode(text.as_bytes()).unwrap();
        assert_eq!(modes.message_request_mode_map["T"]["g"].mode, "POP");
        assert_eq!(body::encode(&modes), text.as_bytes());
    }
}
