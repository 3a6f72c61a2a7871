//! Configurations of topics and consumer groups in which any field may be unset, with operations to compare and merge
//! them. Pure.

use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::brokers::topics::{SubscriptionGroupConfig, TopicConfig};

/// A configuration, or a part of one: any field may be unset.
pub(crate) trait Settings: Clone + Debug + Default + PartialEq {
    /// Returns the fields that are set here and missing or different in `present`; the default value if there are none.
    #[must_use]
    fn unlike(&self, present: &Self) -> Self;

    /// Fills unset fields from `model`.
    #[must_use]
    fn or(self, model: Self) -> Self;

    /// Returns the unset numbers that must be the same at every broker name, since each broker would use its own
    /// defaults; `None` if all are set.
    fn left_to_others(&self) -> Option<&'static str>;

    /// Returns the fields that are set, by their RocketMQ names.
    fn named(&self) -> Vec<(String, String)>;
}

impl Settings for TopicConfig {
    fn unlike(&self, present: &Self) -> Self {
        Self {
            read_queue_nums: unlike(&self.read_queue_nums, &present.read_queue_nums),
            write_queue_nums: unlike(&self.write_queue_nums, &present.write_queue_nums),
            perm: unlike(&self.perm, &present.perm),
            order: unlike(&self.order, &present.order),
            attributes: unlike_attributes(&self.attributes, &present.attributes),
        }
    }

    fn or(self, model: Self) -> Self {
        let mut attributes = model.attributes;
        attributes.extend(self.attributes);
        Self {
            read_queue_nums: self.read_queue_nums.or(model.read_queue_nums),
            write_queue_nums: self.write_queue_nums.or(model.write_queue_nums),
            perm: self.perm.or(model.perm),
            order: self.order.or(model.order),
            attributes,
        }
    }

    fn left_to_others(&self) -> Option<&'static str> {
        let is_open = self.read_queue_nums.is_none() || self.write_queue_nums.is_none();
        is_open.then_some("readQueueNums and writeQueueNums")
    }

    fn named(&self) -> Vec<(String, String)> {
        let fields = [
            named("readQueueNums", &self.read_queue_nums),
            named("writeQueueNums", &self.write_queue_nums),
            named("perm", &self.perm),
            named("order", &self.order),
        ];
        let attributes = self.attributes.clone();
        fields.into_iter().flatten().chain(attributes).collect()
    }
}

impl Settings for SubscriptionGroupConfig {
    fn unlike(&self, present: &Self) -> Self {
        let orderly = &present.consume_message_orderly;
        let broadcast = &present.consume_broadcast_enable;
        Self {
            consume_enable: unlike(&self.consume_enable, &present.consume_enable),
            consume_broadcast_enable: unlike(&self.consume_broadcast_enable, broadcast),
            consume_message_orderly: unlike(&self.consume_message_orderly, orderly),
            retry_queue_nums: unlike(&self.retry_queue_nums, &present.retry_queue_nums),
            retry_max_times: unlike(&self.retry_max_times, &present.retry_max_times),
            group_retry_policy: unlike(&self.group_retry_policy, &present.group_retry_policy),
            attributes: unlike_attributes(&self.attributes, &present.attributes),
        }
    }

    fn or(self, model: Self) -> Self {
        let broadcast = self.consume_broadcast_enable;
        let mut attributes = model.attributes;
        attributes.extend(self.attributes);
        Self {
            consume_enable: self.consume_enable.or(model.consume_enable),
            consume_broadcast_enable: broadcast.or(model.consume_broadcast_enable),
            consume_message_orderly: self
                .consume_message_orderly
                .or(model.consume_message_orderly),
            retry_queue_nums: self.retry_queue_nums.or(model.retry_queue_nums),
            retry_max_times: self.retry_max_times.or(model.retry_max_times),
            group_retry_policy: self.group_retry_policy.or(model.group_retry_policy),
            attributes,
        }
    }

    fn left_to_others(&self) -> Option<&'static str> {
        self.retry_max_times.is_none().then_some("retryMaxTimes")
    }

    fn named(&self) -> Vec<(String, String)> {
        let policy = self.group_retry_policy.as_ref();
        let policy = policy.map(|policy| match &policy.exponential {
            Some(growing) => format!(
                "{} ms, then {} times as long each, up to {} ms",
                growing.initial, growing.multiplier, growing.max
            ),
            None => format!("{:?} ms", policy.customized),
        });
        let fields = [
            named("consumeEnable", &self.consume_enable),
            named("consumeBroadcastEnable", &self.consume_broadcast_enable),
            named("consumeMessageOrderly", &self.consume_message_orderly),
            named("retryQueueNums", &self.retry_queue_nums),
            named("retryMaxTimes", &self.retry_max_times),
            named("groupRetryPolicy", &policy),
        ];
        let attributes = self.attributes.clone();
        fields.into_iter().flatten().chain(attributes).collect()
    }
}

fn unlike<T: Clone + PartialEq>(wanted: &Option<T>, present: &Option<T>) -> Option<T> {
    wanted
        .clone()
        .filter(|wanted| Some(wanted) != present.as_ref())
}

fn unlike_attributes(
    wanted: &BTreeMap<String, String>,
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut unlike = wanted.clone();
    unlike.retain(|key, value| present.get(key) != Some(&*value));
    // Brokers do not store this consent, which only goes with other changes.
    if unlike.keys().all(|key| key == "accept.loss") {
        unlike.clear();
    }
    unlike
}

fn named<T: ToString>(name: &str, value: &Option<T>) -> Option<(String, String)> {
    let value = value.as_ref()?;
    Some((name.to_owned(), value.to_string()))
}
