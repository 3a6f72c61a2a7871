//! Turns what the broker names lack of a topic or consumer group into calls, and judges the result. Pure.
//!
//! The names of a catalog take one call together. They are compared with the catalog's wanted state, because the present
//! one lags behind it: during a resize it still has the old queues, so a reverted change would look as if nothing were
//! left to do.

use std::collections::{BTreeMap, BTreeSet};

use super::declared::{Found, Problem, Put, Why};
use super::settings::Settings;
use crate::brokers::topics::{SubscriptionGroupConfig, TopicConfig};

/// The consent to a retention that deletes messages. It counts only together with that retention.
const ACCEPT_LOSS: &str = "accept.loss";

/// A topic or consumer group at one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen<C> {
    pub(crate) present: Option<C>,
    /// What the catalog says that it is to be; `None` if the broker does not tell.
    pub(crate) wanted: Option<C>,
    /// What a resize waits for.
    pub(crate) resizing: Option<String>,
    /// How many queues of a topic must be readable for the groups to get all they are owed; `None` if it does not tell.
    pub(crate) read_queues_needed: Option<u32>,
}

/// What each broker name has, or why that is not known.
pub(crate) type Survey<C> = BTreeMap<String, Result<Seen<C>, Problem>>;

/// Returns what each broker name will have if nothing more is changed.
pub(crate) fn heading_for<C: Settings>(survey: &Survey<C>) -> Found<C> {
    let goal = |seen: Seen<C>| seen.wanted.or(seen.present);
    let all = survey.clone().into_iter();
    all.map(|(name, seen)| (name, seen.map(goal))).collect()
}

/// One call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Write<C> {
    /// The broker name whose leader gets it.
    pub(crate) at: String,
    pub(crate) config: C,
    /// Whether it creates what does not exist there.
    pub(crate) creates: bool,
    /// The changes that it stands for.
    pub(crate) puts: Vec<Put<C>>,
}

pub(crate) fn is_creation<C>(put: &Put<C>) -> bool {
    matches!(put.why, Why::Missing | Why::Deleted)
}

/// Returns one call for the changes at the `members` of the catalog, and one for each other change.
pub(crate) fn writes<C: Settings>(
    puts: Vec<Put<C>>,
    found: &Found<C>,
    members: &BTreeSet<String>,
) -> Vec<Write<C>> {
    let (shared, apart): (Vec<_>, Vec<_>) = puts
        .into_iter()
        .partition(|put| members.contains(&put.broker_name));
    let alone = |put: Put<C>| Write {
        at: put.broker_name.clone(),
        config: put.config.clone(),
        creates: is_creation(&put),
        puts: vec![put],
    };
    let changes = || shared.iter().filter(|put| !is_creation(put));
    let has_it = |name: &&String| matches!(found.get(*name), Some(Ok(Some(_))));
    // Only a name that has it can check a change against its messages, and knows the fields that are left open.
    let holder = changes().map(|put| &put.broker_name).chain(members);
    let holder = holder.clone().find(has_it);
    let together = shared.first().map(|first| Write {
        puts: shared.clone(),
        ..match holder {
            None => alone(first.clone()),
            Some(holder) => Write {
                at: holder.clone(),
                config: changes().fold(C::default(), |all, put| all.or(put.config.clone())),
                creates: false,
                puts: Vec::new(),
            },
        }
    });
    together
        .into_iter()
        .chain(apart.into_iter().map(alone))
        .collect()
}

impl<C: Divisible> Write<C> {
    /// Returns what to try one by one after the whole was refused, so that one bad field does not block the others. Nothing
    /// is created in parts: without its type or its retention, a topic could reorder or delete messages.
    pub(crate) fn parts(&self) -> Vec<C> {
        let mut parts = self.config.parts();
        parts.retain(|part| *part != C::default());
        // A change of nothing still brings it to the names that lack it.
        parts.extend(self.puts.iter().any(is_creation).then(C::default));
        if self.creates || parts.len() < 2 {
            parts.clear();
        }
        parts
    }
}

/// Returns whether a broker name is as specified. It is `resizing` if any name says so.
pub(crate) fn verdict<C: Settings>(
    wanted: &C,
    (broker_name, seen): (&str, &Seen<C>),
    resizing: Option<&str>,
) -> Result<(), Problem> {
    if let Some(waits) = resizing {
        return Err(Problem::resizing(waits));
    }
    let Some(present) = &seen.present else {
        return Err(Problem::pending(format!("{broker_name} does not have it")));
    };
    let goal = seen.wanted.as_ref().unwrap_or(present);
    let unlike = wanted.unlike(present).or(wanted.unlike(goal)).named();
    let unlike = Vec::from_iter(unlike.iter().map(|(name, value)| format!("{name}={value}")));
    if unlike.is_empty() {
        return Ok(());
    }
    let lacks = format!("{broker_name} does not have {}", unlike.join(", "));
    Err(Problem::pending(lacks))
}

/// A configuration whose fields brokers can take one at a time.
pub(crate) trait Divisible: Settings {
    /// Returns it in the smallest parts that are valid by themselves, some of which may be empty.
    fn parts(&self) -> Vec<Self>;
}

fn attribute_parts(all: &BTreeMap<String, String>) -> Vec<BTreeMap<String, String>> {
    let with_consent = |key: &String| {
        let mut part = all.clone();
        part.retain(|other, _| other == key || other == ACCEPT_LOSS);
        part
    };
    let keys = all.keys().filter(|key| *key != ACCEPT_LOSS);
    keys.map(with_consent).collect()
}

impl Divisible for TopicConfig {
    /// The queues come last, and repeat the fields that decide whether and how keys move in order. So they are refused if
    /// one of those is.
    fn parts(&self) -> Vec<Self> {
        let attributes = attribute_parts(&self.attributes).into_iter();
        let attributes = attributes.map(|attributes| Self {
            attributes,
            ..Self::default()
        });
        let mut fields: [Self; 3] = Default::default();
        fields[0].order = self.order;
        fields[1].perm = self.perm;
        fields[2].read_queue_nums = self.read_queue_nums;
        fields[2].write_queue_nums = self.write_queue_nums;
        if self.write_queue_nums.is_some() {
            let moves_keys = |key: &str| key == "message.type" || key.starts_with("resize.");
            fields[2].order = self.order;
            fields[2].attributes.clone_from(&self.attributes);
            fields[2].attributes.retain(|key, _| moves_keys(key));
        }
        attributes.chain(fields).collect()
    }
}

impl Divisible for SubscriptionGroupConfig {
    fn parts(&self) -> Vec<Self> {
        let attributes = attribute_parts(&self.attributes).into_iter();
        let attributes = attributes.map(|attributes| Self {
            attributes,
            ..Self::default()
        });
        // The resource's schema has checked these.
        let fields = Self {
            attributes: BTreeMap::new(),
            ..self.clone()
        };
        attributes.chain([fields]).collect()
    }
}

#[cfg(test)]
#[path = "writes_tests.rs"]
mod tests;
