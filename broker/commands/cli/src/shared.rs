//! `--broker` for what the broker names of a catalog share. Such a change reaches the other names too, so it is made with a
//! warning, and refused if it would delete something or end an order there.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_client::{MASTER_ID, listed_brokers, survey};
use raftmq_telemetry::health::Contact;

use crate::{brokers::BrokerArgs, context::Context, error::CliError, output::note};

impl Context {
    /// Returns the broker names that `--broker` leaves out, and that share a catalog with one that it selects. Those that
    /// were drained and stopped do not count.
    pub(crate) async fn left_out(
        &mut self,
        wanted: &BrokerArgs,
    ) -> Result<BTreeSet<String>, CliError> {
        if !wanted.names_brokers() {
            return Ok(BTreeSet::new());
        }
        let selected = self.broker_names(wanted).await?;
        self.find_down(&selected, true).await?;
        let listed = &self.cluster.info().await?.broker_addr_table;
        let members = selected
            .iter()
            .filter_map(|name| self.down.catalogs.get(name));
        let is_left_out = |name: &&String| {
            let counts = listed.contains_key(*name) || self.down.names().contains(*name);
            counts && !selected.contains(name)
        };
        Ok(members.flatten().filter(is_left_out).cloned().collect())
    }

    /// Returns those of these broker names whose leader answers. One that is down or hangs must not hold up a change that is
    /// made under another name.
    pub(crate) async fn answering_among(
        &mut self,
        names: &BTreeSet<String>,
    ) -> Result<Vec<String>, CliError> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut listed = listed_brokers([self.cluster.info().await?.clone()]);
        listed.retain(|one| names.contains(&one.name));
        survey(&self.connector, &mut listed).await;
        let leads = |one: &Contact| {
            one.broker_id == Some(MASTER_ID) && (one.vitals.is_some() || one.is_refused)
        };
        listed.retain(|one| one.contacts.iter().any(leads));
        Ok(listed.into_iter().map(|one| one.name).collect())
    }
}

/// Warns that a change of `what` also reaches the names that `--broker` leaves out, if there are any.
pub(crate) fn warn(what: &str, others: &BTreeSet<String>) {
    if !others.is_empty() {
        note(&format!(
            "warning: this change applies to all broker names, also to {}, because they share {what}",
            listed(others)
        ));
    }
}

/// Returns the error for a change that would do `harm` under the names that `--broker` leaves out.
pub(crate) fn refusal(harm: &str, others: &BTreeSet<String>) -> CliError {
    CliError::Usage(format!(
        "nothing was changed: this would also change {}; it {harm} there. Leave out --broker if you mean all broker names",
        listed(others)
    ))
}

pub(crate) fn listed(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

/// Returns the values of an attribute before and after `changes`, whose keys may have the sign `+` or `-`.
pub(crate) fn before_and_after<'a>(
    present: &'a BTreeMap<String, String>,
    changes: &'a BTreeMap<String, String>,
    key: &str,
) -> [Option<&'a str>; 2] {
    let (before, signed) = (present.get(key), |sign| {
        changes.get(&format!("{sign}{key}"))
    });
    let kept = before.filter(|_| signed("-").is_none());
    let after = signed("").or_else(|| signed("+")).or(kept);
    [before, after].map(|value| value.map(String::as_str))
}
