//! What a broker name knows of the life of messages: the answer to `RAFTMQ_TRACE_MESSAGE`.

use serde::{Deserialize, Serialize};

/// The messages with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Traces {
    /// Oldest first.
    pub messages: Vec<MessageTrace>,
    /// What may be missing, and why.
    pub notes: Vec<String>,
}

impl Traces {
    /// Returns the broker name and the unique key of the message, if `key` is an id. Other names know only the unique key.
    #[must_use]
    pub fn found_by_id(&self, key: &str) -> Option<(&str, &str)> {
        let [one] = &self.messages[..] else {
            return None;
        };
        let is_id = one.unique_key != key && one.keys.split_whitespace().all(|word| word != key);
        (is_id && !one.unique_key.is_empty()).then_some((&one.broker, &one.unique_key))
    }

    /// Adds what other broker names have found by the unique key of [`Self::found_by_id`], as far as it is that message.
    pub fn continue_with(&mut self, mut others: Self) {
        let has_original = self.messages.iter().any(MessageTrace::has_original);
        others
            .messages
            .retain(|one| !(has_original && one.has_original()));
        self.messages.extend(others.messages);
        self.notes.extend(others.notes);
    }

    /// Joins the answers of several broker names. A client may send a retry or a dead letter to any of them.
    pub fn join(&mut self) {
        self.notes.sort();
        self.notes.dedup();
        let mut parts = std::mem::take(&mut self.messages);
        let first_ms = |one: &MessageTrace| one.events.first().map(|first| first.time_ms);
        // The clocks of two names may differ.
        parts.sort_by_key(|one| (!one.has_original(), first_ms(one)));
        for part in parts {
            let mut earlier = self.messages.iter_mut().filter(|one| {
                !part.has_original()
                    && !part.unique_key.is_empty()
                    && one.unique_key == part.unique_key
                    && one.broker != part.broker
            });
            match earlier.next_back() {
                Some(whole) => whole.absorb(part),
                None => self.messages.push(part),
            }
        }
        self.messages.sort_by_key(first_ms);
    }
}

/// One message that a producer has sent, with all its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageTrace {
    pub broker: String,
    pub message_id: String,
    pub unique_key: String,
    pub keys: String,
    pub tag: String,
    /// Where it is now: one for each group, or a single one without a group.
    pub outcomes: Vec<TraceOutcome>,
    /// Oldest first.
    pub events: Vec<TraceEvent>,
}

impl MessageTrace {
    /// Whether it begins at its producer, not with a retry or a dead letter.
    fn has_original(&self) -> bool {
        self.events.iter().any(|event| event.group.is_empty())
    }

    /// Returns when the newest retry or dead letter of a group was stored.
    fn returned_ms(&self, group: &str) -> Option<u64> {
        let is_return = |kind: &str| matches!(kind, "retried" | "redriven" | "dead");
        let events = self
            .events
            .iter()
            .filter(|one| one.group == group && is_return(&one.kind));
        events.map(|one| one.time_ms).max()
    }

    /// Adds retries and dead letters that another broker name has. The newest copy decides the outcome.
    fn absorb(&mut self, part: Self) {
        for outcome in &part.outcomes {
            if part.returned_ms(&outcome.group) > self.returned_ms(&outcome.group) {
                self.outcomes.retain(|one| one.group != outcome.group);
                self.outcomes.push(outcome.clone());
            }
        }
        self.outcomes
            .sort_by(|one, other| one.group.cmp(&other.group));
        self.events
            .extend(part.events.into_iter().map(|event| TraceEvent {
                text: format!("{} (broker {})", event.text, part.broker),
                copy: None,
                ..event
            }));
        self.events.sort_by_key(|event| event.time_ms);
    }
}

/// Whether a message has arrived, or why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TraceState {
    NotDue,
    Recalled,
    TransactionOpen,
    TransactionGivenUp,
    RolledBack,
    NoConsumer,
    Forbidden,
    Filtered,
    /// Earlier messages of its queue come first.
    Behind,
    /// It is the next of its queue.
    Next,
    /// A consumer has it, and has not finished it.
    Delivered,
    Acknowledged,
    /// The group's offset has passed it. That is all that a broker learns from a consumer that pulls.
    Passed,
    /// The consumers keep their offsets to themselves.
    Broadcast,
    Retrying,
    Dead,
    /// Also any state of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl TraceState {
    /// Returns the state in a few words.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::NotDue => "not due",
            Self::Recalled => "recalled",
            Self::TransactionOpen => "transaction open",
            Self::TransactionGivenUp => "transaction given up",
            Self::RolledBack => "rolled back",
            Self::NoConsumer => "no consumer",
            Self::Forbidden => "consuming is off",
            Self::Filtered => "filtered",
            Self::Behind => "behind another message",
            Self::Next => "next in its queue",
            Self::Delivered => "delivered",
            Self::Acknowledged => "acknowledged",
            Self::Passed => "offset passed",
            Self::Broadcast => "broadcast",
            Self::Retrying => "retrying",
            Self::Dead => "dead letter",
            Self::Unknown => "unknown",
        }
    }
}

/// Where a message is for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TraceOutcome {
    /// Empty if it holds for all groups.
    pub group: String,
    pub state: TraceState,
    /// Whole sentences.
    pub text: String,
    /// When this state ends by itself. Unit: ms since 1970.
    pub until_ms: Option<u64>,
    /// The consumer that has the message, or the one in front of it.
    pub holder: Option<String>,
    /// Id of the message in front of it.
    pub behind: Option<String>,
}

impl TraceOutcome {
    #[must_use]
    pub fn new(state: TraceState, text: impl Into<String>) -> Self {
        Self {
            state,
            text: text.into(),
            ..Self::default()
        }
    }
}

/// A step in the life of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TraceEvent {
    /// Unit: ms since 1970.
    pub time_ms: u64,
    /// `stored`, `waiting`, `delivered`, `extended`, `acknowledged`, `filtered`, `passed`, `retried`, `redriven` or `dead`.
    pub kind: String,
    /// The subject of `text`, if that is a group.
    pub group: String,
    pub text: String,
    /// The producer or consumer, if it is known.
    pub client: String,
    /// Physical offset of the copy that was stored.
    pub copy: Option<u64>,
}

impl TraceEvent {
    #[must_use]
    pub fn new(time_ms: u64, kind: &str, text: impl Into<String>) -> Self {
        Self {
            time_ms,
            kind: kind.to_owned(),
            text: text.into(),
            ..Self::default()
        }
    }
}
