//! The entries of a policy, and which of them decides.

use std::{cmp::Reverse, fmt, net::IpAddr, str::FromStr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Action, Invalid, Permission, Resource};

/// Longest name in a pattern: that of a retry topic. Unit: bytes.
const PATTERN_BYTES_MAX: usize = 255;

/// Allows or denies some actions on the resources that fit a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub policy: PolicyType,
    pub resource: Pattern,
    pub actions: Vec<Action>,
    /// The entry applies to clients in these networks; without any, to all.
    pub sources: Vec<Network>,
    pub decision: Decision,
}

impl Entry {
    fn applies(&self, permission: Permission<'_>, cluster: &str, address: IpAddr) -> bool {
        let has = |action| self.actions.contains(&action);
        self.resource.matches(permission.resource, cluster)
            && (has(Action::All) || permission.actions().any(has))
            && (self.sources.is_empty()
                || self.sources.iter().any(|network| network.contains(address)))
    }
}

/// The most specific entry decides, and of two equally specific ones that which denies. Without one, the answer is no.
pub(crate) fn allows(
    entries: &[Entry],
    permission: Permission<'_>,
    cluster: &str,
    address: IpAddr,
) -> bool {
    let applying = entries
        .iter()
        .filter(|entry| entry.applies(permission, cluster, address));
    let deciding =
        applying.min_by_key(|entry| (entry.policy, entry.resource.breadth(), entry.decision));
    deciding.is_some_and(|entry| entry.decision == Decision::Allow)
}

/// Default entries count only where no custom one applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyType {
    #[default]
    Custom,
    Default,
}

impl PolicyType {
    pub fn name(self) -> &'static str {
        match self {
            Self::Custom => "Custom",
            Self::Default => "Default",
        }
    }
}

impl FromStr for PolicyType {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.to_ascii_lowercase().trim() {
            "" | "custom" => Ok(Self::Custom),
            "default" => Ok(Self::Default),
            _ => Err(Invalid::word("a policy type", text, "Custom or Default")),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Decision {
    Deny,
    Allow,
}

impl Decision {
    pub fn name(self) -> &'static str {
        match self {
            Self::Deny => "Deny",
            Self::Allow => "Allow",
        }
    }
}

impl FromStr for Decision {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.to_ascii_lowercase().trim() {
            "allow" => Ok(Self::Allow),
            "deny" => Ok(Self::Deny),
            _ => Err(Invalid::word("a decision", text, "Allow or Deny")),
        }
    }
}

/// Some resources: `*`, `Topic:*`, `Topic:orders-*` or `Topic:orders`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    /// `None` for resources of every kind.
    kind: Option<Kind>,
    name: String,
    is_prefix: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Cluster,
    /// RocketMQ stores such entries, but no request asks for one.
    Namespace,
    Topic,
    Group,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Namespace => "Namespace",
            Self::Topic => "Topic",
            Self::Group => "Group",
        }
    }
}

impl Pattern {
    fn matches(&self, resource: Resource<'_>, cluster: &str) -> bool {
        let (kind, name) = match resource {
            Resource::Cluster => (Kind::Cluster, cluster),
            Resource::Topic(name) => (Kind::Topic, name),
            Resource::Group(name) => (Kind::Group, name),
        };
        self.kind.is_none_or(|own| own == kind)
            && (name == self.name || self.is_prefix && name.starts_with(&self.name))
    }

    /// Sorts narrow patterns first.
    fn breadth(&self) -> (bool, bool, Reverse<usize>) {
        (
            self.kind.is_none(),
            self.is_prefix,
            Reverse(self.name.len()),
        )
    }

    /// Whether it matches any name.
    pub(crate) fn is_wildcard(&self) -> bool {
        self.name.is_empty()
    }

    /// Whether it can match a topic.
    pub(crate) fn covers_topics(&self) -> bool {
        self.kind.is_none_or(|kind| kind == Kind::Topic)
    }

    /// Whether it is the name of exactly this topic.
    pub(crate) fn names(&self, topic: &str) -> bool {
        self.covers_topics() && !self.is_prefix && self.name == topic
    }
}

impl FromStr for Pattern {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.trim() == "*" {
            return Ok(Self {
                kind: None,
                name: String::new(),
                is_prefix: true,
            });
        }
        let expected = "*, or Topic:, Group: or Cluster: and a name that may end with *";
        let invalid = || Invalid::word("a resource", text, expected);
        let (kind, name) = text.split_once(':').ok_or_else(invalid)?;
        let mut kinds = [Kind::Cluster, Kind::Namespace, Kind::Topic, Kind::Group].into_iter();
        let kind = kinds
            .find(|known| known.name().eq_ignore_ascii_case(kind.trim()))
            .ok_or_else(invalid)?;
        let name = name.trim();
        let stem = name.strip_suffix('*').unwrap_or(name);
        // Such a pattern matches nothing, which would go unnoticed in an entry that denies.
        if name.is_empty()
            || stem.len() > PATTERN_BYTES_MAX
            || stem.contains(|c: char| c == '*' || c.is_control())
        {
            return Err(invalid());
        }
        Ok(Self {
            kind: Some(kind),
            name: stem.to_owned(),
            is_prefix: stem != name,
        })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(kind) = self.kind {
            write!(formatter, "{}:{}", kind.name(), self.name)?;
        }
        formatter.write_str(if self.is_prefix { "*" } else { "" })
    }
}

/// An IP address, or a block of them in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// A port that listens on both protocols sees IPv4 clients at mapped IPv6 addresses.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let single = text.trim().parse::<IpAddr>().map(IpNet::from);
        let network = single.or_else(|_| text.trim().parse()).ok();
        // Clients are compared by their IPv4 address, so a mapped one would match nobody.
        let network = network.filter(|network| network.addr() == network.addr().to_canonical());
        let expected = "an IPv4 or IPv6 address, or a block such as 10.0.0.0/8";
        network
            .map(Self)
            .ok_or_else(|| Invalid::word("a source", text, expected))
    }
}

impl fmt::Display for Network {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.prefix_len() == self.0.max_prefix_len() {
            true => self.0.addr().fmt(formatter),
            false => self.0.fmt(formatter),
        }
    }
}

macro_rules! stored_as_text {
    ($($name:ty),*) => {$(
        impl TryFrom<String> for $name {
            type Error = Invalid;

            fn try_from(text: String) -> Result<Self, Invalid> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}

stored_as_text!(Pattern, Network);

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Reads `POLICY DECISION ACTION RESOURCE SOURCE...`.
    pub(crate) fn entry(line: &str) -> Entry {
        let words: Vec<_> = line.split(' ').collect();
        Entry {
            policy: words[0].parse().unwrap(),
            decision: words[1].parse().unwrap(),
            actions: vec![words[2].parse().unwrap()],
            resource: words[3].parse().unwrap(),
            sources: words[4..]
                .iter()
                .map(|word| word.parse().unwrap())
                .collect(),
        }
    }

    fn may_send(entries: &[Entry], address: &str) -> bool {
        allows(
            entries,
            Permission::topic(Action::Publish, "orders"),
            "C",
            address.parse().unwrap(),
        )
    }

    #[test]
    fn each_entry_overrules_all_later_ones_in_any_order() {
        let mut ranked = Vec::new();
        for policy in ["Custom", "Default"] {
            for resource in ["Topic:orders", "Topic:orders*", "topic:or*", "Topic:*", "*"] {
                ranked.extend(
                    ["Deny Pub", "Allow All"]
                        .map(|rule| entry(&format!("{policy} {rule} {resource}"))),
                );
            }
        }
        for first in 0..ranked.len() {
            let mut entries = ranked[first..].to_vec();
            for _ in 0..2 {
                assert_eq!(
                    may_send(&entries, "::1"),
                    ranked[first].decision == Decision::Allow,
                    "{first}"
                );
                entries.reverse();
            }
        }
    }

    #[test]
    fn an_entry_for_something_else_allows_nothing() {
        for other in [
            "Sub Topic:orders",
            "Pub Topic:order",
            "Pub Topic:Orders",
            "All Group:*",
            "All Cluster:*",
        ] {
            assert!(
                !may_send(&[entry(&format!("Custom Allow {other}"))], "::1"),
                "{other}"
            );
        }
    }

    #[test]
    fn sources_limit_an_entry() {
        let entries = [entry("Custom Allow Pub * 10.1.0.0/16 fd00::7")];
        let allowed = [
            "10.1.2.3",
            "::ffff:10.1.2.3",
            "fd00::7",
            "10.2.0.1",
            "fd00::8",
        ]
        .map(|ip| may_send(&entries, ip));
        assert_eq!(allowed, [true, true, true, false, false]);
    }

    #[test]
    fn patterns_that_could_match_nothing_are_refused() {
        for text in [
            "",
            "orders",
            "Topic:",
            "Topics:a",
            "Topic:*-eu",
            "Topic:a**",
            "Topic:a\nb",
        ] {
            assert!(text.parse::<Pattern>().is_err(), "{text}");
        }
    }
}
