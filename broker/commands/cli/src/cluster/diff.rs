//! `raftmq cluster diff`: where the topics, groups, users and rules of broker names differ.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::name;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::acl::rules_of;
use crate::context::Context;
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::output::{Report, Table, words};
use crate::topic::{is_of_users, made_by_brokers};
use crate::user::{ScopeArgs, users_of};

/// The settings of one broker name, by kind and name.
type Objects = BTreeMap<(&'static str, String), Map<String, Value>>;

/// One of the states in which a topic, group, user or rule is.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Variant {
    kind: &'static str,
    name: String,
    brokers: Vec<String>,
    /// Those that are not the same everywhere; `None` if these brokers lack it.
    settings: Option<Map<String, Value>>,
}

impl Report for Vec<Variant> {
    fn table(&self) -> Table {
        let row = |row: &Variant| {
            let state = match &row.settings {
                None => "missing".to_owned(),
                Some(settings) if settings.is_empty() => "exists".to_owned(),
                Some(settings) => {
                    Vec::from_iter(settings.iter().map(|(key, value)| format!("{key}={value}")))
                        .join(" ")
                }
            };
            [
                row.kind.to_owned(),
                row.name.clone(),
                words(&row.brokers),
                state,
            ]
        };
        Table::of(["KIND", "NAME", "BROKERS", "STATE"], self.iter().map(row))
    }
}

pub(super) async fn run(args: &ScopeArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let found = FanOut::ask(&mut context, &args.brokers, objects_of).await?;
    let variants = compare(&found.done);
    context.print(&variants)?;
    found.finish()?;
    match BTreeSet::from_iter(variants.iter().map(|one| (one.kind, &one.name))).len() {
        0 => Ok(()),
        count => Err(CliError::Failed(format!(
            "the broker names differ in {count} of their topics, groups, users and rules"
        ))),
    }
}

fn settings(object: &impl Serialize) -> Map<String, Value> {
    match serde_json::to_value(object) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    }
}

async fn objects_of(context: &mut Context, broker: &str) -> Result<Objects, CliError> {
    let (own, mut all) = (made_by_brokers(context).await?, Objects::new());
    for (topic, config) in context.table::<TopicConfig>(broker).await? {
        if is_of_users(&topic) && !own.contains(&topic) {
            all.insert(("topic", topic), settings(&config));
        }
    }
    for (group, config) in context.table::<SubscriptionGroupConfig>(broker).await? {
        if !name::is_system_group(&group) {
            all.insert(("group", group), settings(&config));
        }
    }
    if !context.has_authentication(broker).await? {
        return Ok(all);
    }
    for account in users_of(context, broker).await? {
        all.insert(("user", account.user.clone()), settings(&account));
    }
    for rule in rules_of(context, broker, None).await? {
        // A user may have several rules for one resource, so each is an object of its own.
        all.insert(("rule", rule.text()), Map::new());
    }
    Ok(all)
}

fn compare(all: &BTreeMap<String, Objects>) -> Vec<Variant> {
    let mut variants = Vec::new();
    for key in BTreeSet::from_iter(all.values().flat_map(Objects::keys)) {
        let present = Vec::from_iter(all.values().filter_map(|objects| objects.get(key)));
        let differs = |(field, value): &(&String, &Value)| {
            present.iter().any(|other| other.get(*field) != Some(value))
        };
        let mut own: Vec<Variant> = Vec::new();
        for (broker, objects) in all {
            let owned = |(field, value): (&String, &Value)| (field.clone(), value.clone());
            let settings = objects
                .get(key)
                .map(|fields| fields.iter().filter(differs).map(owned).collect());
            match own.iter_mut().find(|one| one.settings == settings) {
                Some(same) => same.brokers.push(broker.clone()),
                None => own.push(Variant {
                    kind: key.0,
                    name: key.1.clone(),
                    brokers: vec![broker.clone()],
                    settings,
                }),
            }
        }
        if own.len() > 1 {
            variants.append(&mut own);
        }
    }
    variants
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`cluster diff`", &Variant::default());
    }
}
