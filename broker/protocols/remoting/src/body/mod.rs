//! JSON bodies. Unknown fields are ignored and missing ones take RocketMQ's defaults; `null` fields
//! are left out when encoding. Maps keyed by objects, a fastjson extension, are in `object_keyed`.

mod admin;
mod catalog;
mod client;
mod fastjson;
mod filters;
mod lanes;
mod lenient;
mod listing;
mod names;
mod object_keyed;
mod pop;
mod replay;
mod retention;
mod route;
mod topic;
mod trace;
mod transactions;

pub use admin::{
    BrokerStatsData, BrokerStatsItem, ConnectionInfo, ConsumeMessageDirectlyResult,
    ConsumeQueueData, ConsumerConnection, GroupList, KvTable, ProducerConnection, ProducerInfo,
    ProducerTableInfo, QueryConsumeQueue, TopicList,
};
use bytes::Bytes;
pub use catalog::{
    CatalogAnswer, CatalogDifference, CatalogName, CatalogRequest, Presence, ResizeStatus,
    TopicPatch,
};
pub use client::{
    CheckClientConfig, ConsumerData, ConsumerListByGroup, HeartbeatData, LockBatchRequest,
    LockBatchResponse, MessageQueue, ProducerData, SubscriptionData,
};
use fastjson::{to_standard_json, with_bare_keys};
pub use filters::{
    GroupFilters, MemberFilters, ReplayedQueue, SkippedMessages, SkippedReplay, TopicFilter,
};
pub use lanes::{HandedOver, LaneChange, LaneList, LaneStatus};
use lenient::Lenient;
pub use listing::{
    GroupTotals, ListedMessage, MessageList, MessageSelection, QueueTotals, RedriveProgress,
    RedriveSelection, TopicSelection, TopicTotals, TrendPoint,
};
pub use object_keyed::{
    ConsumeStats, ConsumerStatusBody, OffsetWrapper, ResetOffsetBody, TopicOffset, TopicStatsTable,
};
pub use pop::{
    BatchAck, BatchAckRequest, MessageQueueAssignment, MessageRequestMode, MessageRequestModes,
    QueryAssignmentRequest, QueryAssignmentResponse,
};
pub use replay::ReplayLimits;
pub use retention::{ACCEPT_LOSS, GroupLoss, Holder, TopicUsage};
pub use route::{
    BrokerData, ClusterInfo, LAYOUT_ATTRIBUTE, LAYOUT_FIELD, QueueData, RegisterBrokerBody,
    SEND_ONLY_SUFFIX, TopicRouteData,
};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
pub use topic::{
    ConsumerOffsetSerializeWrapper, CustomizedRetryPolicy, DataVersion, ExponentialRetryPolicy,
    GroupRetryPolicy, PERM_INHERIT, PERM_READ, PERM_WRITE, SubscriptionGroupConfig,
    SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper, is_ordered,
};
pub use trace::{MessageTrace, TraceEvent, TraceOutcome, TraceState, Traces};
pub use transactions::{
    Decided, Decision, TransactionCursor, TransactionPage, TransactionSelection, TransactionState,
    Undecided,
};

use crate::{limits::MALFORMED_BYTES_MAX, utf8};

/// The body is not the JSON that its request code requires.
#[derive(Debug, thiserror::Error)]
#[error("the body is not the JSON that this request expects: {0}")]
pub struct BodyError(#[from] serde_json::Error);

/// Encodes a body as JSON.
#[must_use]
pub fn encode<T: Serialize>(body: &T) -> Bytes {
    // Maps have string or integer keys and no value fails to serialize.
    Bytes::from(serde_json::to_vec(body).expect("bodies are plain data"))
}

/// Like [`encode`], but writes integer keys of maps without quotes, as fastjson does. Some old
/// clients read no other form.
#[must_use]
pub fn encode_with_bare_keys<T: Serialize>(body: &T) -> Bytes {
    Bytes::from(with_bare_keys(&encode(body)))
}

/// Decodes a JSON body as leniently as RocketMQ's parser: values convert to the types of their
/// fields, and keys of maps may be unquoted numbers or objects.
///
/// # Errors
/// [`BodyError`] when the bytes are not JSON, or a value does not convert to the type of its field.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, BodyError> {
    let error = match serde_json::from_slice(body) {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    // A short body may have malformed UTF-8, like a header: a heartbeat repeats the names and tags of its client.
    let text = match body.len() <= MALFORMED_BYTES_MAX {
        true => Some(utf8::decode(body)),
        false => std::str::from_utf8(body).ok().map(Into::into),
    };
    let Some(standard) = text.and_then(|text| to_standard_json(&text).ok()) else {
        return Err(BodyError(error));
    };
    let value = serde_json::from_slice(&standard).map_err(|_| BodyError(error))?;
    Ok(T::deserialize(Lenient(value))?)
}

/// Reads `null` as the default.
fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::<T>::deserialize(deserializer).map(Option::unwrap_or_default)
}
