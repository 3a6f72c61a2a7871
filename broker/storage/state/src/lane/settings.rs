//! The attributes of groups that describe lanes. A group name has no dot, so the keys cannot be confused.
//!
//! | On | Key | Value | Set by |
//! |---|---|---|---|
//! | the base | `lane.LANE` | `PROPERTY:VALUE` | whoever opens the lane; removing it closes the lane |
//! | the base | `lane.closed.LANE` | the same | the broker, until the lane ends |
//! | the lane | `lane.of.base` | the base | the broker; it stays after the end |
//! | the lane | `lane.is.removed` | `true` | the broker, from a removal until the lane is resumed or opened again |
//!
//! The value has a colon because `mqadmin` splits attributes at `=`.

use std::fmt;

use raftmq_remoting::body::SubscriptionGroupConfig;

pub const PREFIX: &str = "lane.";
const CLOSED_PREFIX: &str = "lane.closed.";
pub const BASE: &str = "lane.of.base";
pub const REMOVED: &str = "lane.is.removed";
/// Longest name, and longest value, of a mark. Unit: bytes.
const PART_BYTES_MAX: usize = 128;

/// The property, with its value, that sends a message to a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mark {
    pub property: String,
    pub value: String,
}

impl Mark {
    /// Completes the sentence "a mark is ...".
    pub const RULE: &str = "a property and its value, each of 1 to 128 bytes without spaces, commas and `=`, and the property without a colon";

    pub fn new(property: &str, value: &str) -> Option<Self> {
        let is_odd = |char: char| char.is_whitespace() || char.is_control() || ",=".contains(char);
        let is_legal =
            |part: &str| (1..=PART_BYTES_MAX).contains(&part.len()) && !part.contains(is_odd);
        (is_legal(property) && is_legal(value) && !property.contains(':')).then(|| Self {
            property: property.to_owned(),
            value: value.to_owned(),
        })
    }

    pub fn of_stored(text: &str) -> Option<Self> {
        let (property, value) = text.split_once(':')?;
        Self::new(property, value)
    }

    /// Returns it as the value of an attribute.
    pub fn stored(&self) -> String {
        format!("{}:{}", self.property, self.value)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}={}", self.property, self.value)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Open,
    Closed,
}

impl Phase {
    /// Returns the attribute of a base for a lane in this phase.
    pub fn key(self, lane: &str) -> String {
        match self {
            Self::Open => format!("{PREFIX}{lane}"),
            Self::Closed => format!("{CLOSED_PREFIX}{lane}"),
        }
    }

    /// The reverse of [`Self::key`].
    pub fn of_key(key: &str) -> Option<(&str, Self)> {
        match key.strip_prefix(CLOSED_PREFIX) {
            Some(lane) => Some((lane, Self::Closed)),
            None if key == BASE || key == REMOVED => None,
            None => Some((key.strip_prefix(PREFIX)?, Self::Open)),
        }
    }
}

/// Reads the attributes of one group.
#[derive(Debug, Clone, Copy)]
pub struct LaneSettings<'a>(pub &'a SubscriptionGroupConfig);

impl<'a> LaneSettings<'a> {
    /// The base of which the group is or was a lane.
    pub fn base(self) -> Option<&'a str> {
        self.0.attributes.get(BASE).map(String::as_str)
    }

    /// Whether the group is a lane whose messages go to its base.
    pub fn is_removed(self) -> bool {
        !self.0.consume_enable && self.0.attributes.contains_key(REMOVED)
    }

    /// The lanes of the group that have not ended.
    pub fn lanes(self) -> impl Iterator<Item = (&'a str, Phase, Mark)> {
        self.0.attributes.iter().filter_map(|(key, value)| {
            let (lane, phase) = Phase::of_key(key)?;
            Some((lane, phase, Mark::of_stored(value)?))
        })
    }

    pub fn lane(self, lane: &str) -> Option<(Phase, Mark)> {
        let found = self.lanes().find(|(name, ..)| *name == lane);
        found.map(|(_, phase, mark)| (phase, mark))
    }

    /// Whether the group has lanes, or is or was one.
    pub fn has_any(self) -> bool {
        self.base().is_some() || self.lanes().next().is_some()
    }
}
