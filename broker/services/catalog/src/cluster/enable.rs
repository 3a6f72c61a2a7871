//! Gives the catalog to broker names that have run without one, after a report of what that would change.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use raftmq_groups::modes::MODES;
use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::{Exchange, Inventory, Standing},
};
use raftmq_remoting::{body::CatalogDifference, message::body_crc, name::is_system_group};
use raftmq_state::catalog::Intent;

use super::{
    CatalogService,
    records::text,
    topics::{Settings, is_shared_topic},
};

fn difference(kind: &str, name: &str, outcome: String, is_conflict: bool) -> CatalogDifference {
    let mut difference = CatalogDifference::default();
    (difference.kind, difference.name) = (kind.to_owned(), name.to_owned());
    (difference.outcome, difference.is_conflict) = (outcome, is_conflict);
    difference
}

/// Compares the inventories of broker names. That of `first` counts where they differ.
fn compare(all: &BTreeMap<String, Inventory>, first: &str) -> Vec<CatalogDifference> {
    let objects = all.values().flatten();
    let objects = objects.flat_map(|(kind, sums)| sums.keys().map(move |name| (kind, name)));
    let compared = BTreeSet::from_iter(objects)
        .into_iter()
        .filter_map(|(kind, name)| {
            let (mut holders, mut lacking) = (BTreeMap::<u32, Vec<&str>>::new(), Vec::new());
            for (broker, inventory) in all {
                match inventory.get(kind).and_then(|sums| sums.get(name)) {
                    Some(sum) => holders.entry(*sum).or_default().push(broker),
                    None => lacking.push(broker.as_str()),
                }
            }
            if holders.len() > 1 {
                let has_first = holders.values().flatten().any(|holder| *holder == first);
                let winner = if has_first { first } else { "one of them" };
                let variants =
                    Vec::from_iter(holders.values().map(|names| names.join(","))).join(" and ");
                return Some(difference(
                    kind,
                    name,
                    format!("differs between {variants}; that of {winner} counts"),
                    true,
                ));
            }
            let lacking = Some(lacking.join(",")).filter(|lacking| !lacking.is_empty())?;
            Some(match kind.as_str() {
                "topic" => difference(kind, name, format!("stays away from {lacking}"), false),
                "user" => difference(
                    kind,
                    name,
                    format!("is added to {lacking}, where it may have been deleted"),
                    true,
                ),
                _ => difference(kind, name, format!("is added to {lacking}"), kind == "mode"),
            })
        });
    compared.collect()
}

impl CatalogService {
    pub(super) fn inventory(&self) -> Inventory {
        let (own_topics, state) = (self.tables.own_topics(), self.node.machine.state());
        let sum = |name: &str, bytes: &[u8]| (name.to_owned(), body_crc(bytes));
        let users = state
            .users
            .iter()
            .map(|(name, (_, record))| sum(name, &record.0));
        let groups = state
            .groups
            .iter()
            .filter(|group| !is_system_group(&group.group_name));
        let groups = groups.map(|group| sum(&group.group_name, text(group).as_bytes()));
        let modes = state
            .key_values
            .iter(MODES)
            .map(|(key, mode)| sum(key, mode.as_bytes()));
        let topics = state.topics.iter().map(|topic| &topic.config);
        let topics = topics.filter(|one| {
            is_shared_topic(&one.topic_name) && !own_topics.contains(&one.topic_name)
        });
        let topics = topics.map(|one| sum(&one.topic_name, text(&Settings::of(one)).as_bytes()));
        Inventory::from([
            ("user".to_owned(), users.collect()),
            ("group".to_owned(), groups.collect()),
            ("mode".to_owned(), modes.collect()),
            ("topic".to_owned(), topics.collect()),
        ])
    }

    /// Returns the differences. Unless this is a dry run or there are conflicts, all names that can are told to join.
    pub(super) async fn enable(
        &self,
        is_dry_run: bool,
        force: bool,
    ) -> Result<Vec<CatalogDifference>, Error> {
        let failed = |text: String| Error::new(Cause::Conflict, text);
        let names = self
            .list_names()
            .await
            .ok_or_else(|| failed("no name server answers".to_owned()))?;
        let names = Vec::from_iter(names.keys().chain([&self.name]));
        let survey = Exchange {
            wants_inventory: true,
            ..Exchange::default()
        };
        let answers = join_all(names.iter().map(|name| self.ask(name, survey.clone()))).await;
        let (mut inventories, mut differences, mut outside) =
            (BTreeMap::new(), Vec::new(), Vec::new());
        for (name, answer) in names.into_iter().zip(answers) {
            let answer = answer.map_err(|error| {
                failed(format!("broker name {name} cannot be compared: {error}"))
            })?;
            match answer.standing {
                Standing::Unable => differences.push(difference(
                    "broker",
                    name,
                    "runs RocketMQ or is below feature level 11, and stays outside".to_owned(),
                    true,
                )),
                Standing::On if !self.is_on() => {
                    return Err(failed(format!(
                        "{name} has a catalog already; repeat the command with it"
                    )));
                }
                standing => {
                    outside
                        .extend((standing != Standing::On && *name != self.name).then_some(name));
                    inventories.insert(name.clone(), answer.inventory);
                }
            }
        }
        differences.extend(compare(&inventories, &self.name));
        if is_dry_run || !force && differences.iter().any(|one| one.is_conflict) {
            return Ok(differences);
        }
        if !self.is_on() {
            self.intend(Intent::Join).await?;
            self.found().await?;
        }
        // Its own objects come first, so that they count.
        if self.member_names().contains(&self.name) {
            for name in outside {
                let join = Exchange {
                    must_join: true,
                    ..Exchange::default()
                };
                self.ask(name, join)
                    .await
                    .map_err(|error| failed(format!("{name} was not told to join: {error}")))?;
            }
        }
        Ok(differences)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_could_undo_a_decision_needs_consent() {
        let inventory = |rows: &[(&str, &str, u32)]| {
            let mut inventory = Inventory::new();
            for (kind, name, sum) in rows {
                inventory
                    .entry((*kind).to_owned())
                    .or_default()
                    .insert((*name).to_owned(), *sum);
            }
            inventory
        };
        let a = inventory(&[
            ("user", "same", 1),
            ("user", "rotated", 1),
            ("group", "g", 1),
            ("topic", "T", 1),
        ]);
        let b = inventory(&[
            ("user", "same", 1),
            ("user", "rotated", 2),
            ("user", "leaver", 1),
        ]);
        let found = compare(
            &BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]),
            "a",
        );
        let found = Vec::from_iter(found.iter().map(|one| (&*one.name, one.is_conflict)));
        assert_eq!(
            found,
            [
                ("g", false),
                ("T", false),
                ("leaver", true),
                ("rotated", true)
            ]
        );
    }
}
