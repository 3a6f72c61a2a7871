//! What an operation asks to be allowed.

use std::{fmt, iter::once, str::FromStr};

use raftmq_remoting::name::group_of_retry_topic;
use serde::{Deserialize, Serialize};

use crate::Invalid;

/// What an operation does. Apart from the last, these are the actions of RocketMQ's access control.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Action {
    /// Only in policies: each of the following, except the last.
    All,
    Publish,
    Subscribe,
    Create,
    Update,
    Delete,
    Get,
    List,
    /// What only the members of a group ask of each other. No policy grants it.
    Replicate,
}

impl Action {
    /// Returns RocketMQ's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "All",
            Self::Publish => "Pub",
            Self::Subscribe => "Sub",
            Self::Create => "Create",
            Self::Update => "Update",
            Self::Delete => "Delete",
            Self::Get => "Get",
            Self::List => "List",
            Self::Replicate => "Replicate",
        }
    }

    /// Whether it is an administrative change.
    pub fn is_change(self) -> bool {
        matches!(self, Self::Create | Self::Update | Self::Delete)
    }
}

impl FromStr for Action {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        use Action::{All, Create, Delete, Get, List, Publish, Subscribe, Update};
        [All, Publish, Subscribe, Create, Update, Delete, Get, List]
            .into_iter()
            .find(|action| action.name().eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| {
                Invalid::word(
                    "an action",
                    text,
                    "All, Pub, Sub, Create, Update, Delete, Get or List",
                )
            })
    }
}

/// What an operation acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
}

/// An action on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission<'a> {
    pub action: Action,
    pub resource: Resource<'a>,
    /// Actions of which any one does instead.
    pub(crate) alternatives: &'static [Action],
}

impl<'a> Permission<'a> {
    pub fn new(action: Action, resource: Resource<'a>) -> Self {
        Self {
            action,
            resource,
            alternatives: &[],
        }
    }

    pub fn cluster(action: Action) -> Self {
        Self::new(action, Resource::Cluster)
    }

    /// A retry topic belongs to its group, whose consumers also write to it.
    pub fn topic(action: Action, topic: &'a str) -> Self {
        // No group has a `+` in its name: the retries of pops can have it between group and topic.
        let group = group_of_retry_topic(topic).and_then(|name| name.split('+').next());
        match (group, action) {
            (Some(group), Action::Publish) => Self::group(Action::Subscribe, group),
            (Some(group), _) => Self::group(action, group),
            (None, _) => Self::new(action, Resource::Topic(topic)),
        }
    }

    pub fn group(action: Action, group: &'a str) -> Self {
        Self::new(action, Resource::Group(group))
    }

    /// What it takes to see the messages of a topic. `Get` on a group shows its statistics, but not its retries.
    pub fn to_read(topic: &'a str) -> Self {
        let permission = Self::topic(Action::Subscribe, topic);
        match permission.resource {
            Resource::Topic(_) => permission.or(&[Action::Get]),
            _ => permission,
        }
    }

    /// What it takes to consume `topic` as a member of `group`.
    pub fn to_consume(group: &'a str, topic: &'a str) -> [Self; 2] {
        [
            Self::group(Action::Subscribe, group),
            Self::topic(Action::Subscribe, topic),
        ]
    }

    #[must_use]
    pub fn or(self, alternatives: &'static [Action]) -> Self {
        Self {
            alternatives,
            ..self
        }
    }

    pub(crate) fn actions(&self) -> impl Iterator<Item = Action> {
        once(self.action).chain(self.alternatives.iter().copied())
    }
}

/// In the words of a policy, such as `Sub or Get on Topic:orders`. A name longer than any real one is cut.
impl fmt::Display for Permission<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actions = self
            .actions()
            .map(Action::name)
            .collect::<Vec<_>>()
            .join(" or ");
        match self.resource {
            Resource::Cluster => write!(formatter, "{actions} on Cluster"),
            Resource::Topic(name) => write!(formatter, "{actions} on Topic:{name:.255}"),
            Resource::Group(name) => write!(formatter, "{actions} on Group:{name:.255}"),
        }
    }
}
