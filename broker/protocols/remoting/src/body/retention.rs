//! What RaftMQ's tools learn of the space that a topic takes. RocketMQ has none of this.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Given as `true` with attributes of a topic, it allows a retention that deletes messages. It is not stored.
pub const ACCEPT_LOSS: &str = "accept.loss";

/// The answer to [`crate::RequestCode::RAFTMQ_TOPIC_USAGE`]. The bytes of more than a million messages are an estimate at first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicUsage {
    pub messages: u64,
    pub bytes: u64,
    /// Those with the most bytes first.
    pub holders: Vec<Holder>,
    /// How many messages would go if the attributes of the request were set.
    pub would_delete: u64,
    /// What consumer groups would lose by the change that the request describes; `None` from releases before 0.5.0.
    pub losses: Option<Vec<GroupLoss>>,
    /// How many queues must be readable for the groups to get all that they are owed.
    pub read_queues_needed: Option<u32>,
    /// For a deletion: the delayed messages, timers and undecided transactions that are meant for the topic.
    pub waiting: u64,
    /// Such messages of any topic that were not examined, because there are so many.
    pub waiting_unexamined: u64,
}

/// Messages that a consumer group has not consumed, and that a change deletes or hides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupLoss {
    /// Empty for all the groups that the caller may not see.
    pub group: String,
    pub messages: u64,
    /// Whether `messages` is only an upper bound, because the group shares the topic with a lane or a base.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub estimated: bool,
}

impl GroupLoss {
    /// Most groups that [`Self::list`] names.
    const LISTED_MAX: usize = 10;

    #[must_use]
    pub fn new(group: String, messages: u64) -> Self {
        Self {
            group,
            messages,
            estimated: false,
        }
    }

    /// Adds up the parts of each group. The largest loss comes first.
    pub fn summed(parts: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut sums = BTreeMap::<String, Self>::new();
        for part in parts {
            let sum = (sums.entry(part.group.clone())).or_insert_with(|| Self::new(part.group, 0));
            sum.messages = sum.messages.saturating_add(part.messages);
            sum.estimated |= part.estimated;
        }
        let mut all = Vec::from_iter(sums.into_values());
        all.sort_by_key(|loss| std::cmp::Reverse(loss.messages));
        all
    }

    /// Returns words such as `6 for group billing, 2 for group audit`.
    #[must_use]
    pub fn list(losses: &[Self]) -> String {
        let (named, others) = losses.split_at(losses.len().min(Self::LISTED_MAX));
        let mut parts = Vec::from_iter(named.iter().map(|loss| match loss.group.as_str() {
            "" => format!("{} for groups that you may not see", loss.messages),
            group if loss.estimated => format!("at most {} for group {group}", loss.messages),
            group => format!("{} for group {group}", loss.messages),
        }));
        if !others.is_empty() {
            let each = others.iter().map(|loss| loss.messages);
            let messages = each.fold(0, u64::saturating_add);
            parts.push(format!("{messages} for {} more groups", others.len()));
        }
        parts.join(", ")
    }
}

/// Somebody who needs the newest messages of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Holder {
    /// A consumer group or a setting, in words.
    pub name: String,
    pub messages: u64,
    pub bytes: u64,
}
