//! Refuses `--broker` for what the broker names of a catalog share. The change would reach the others too.

use std::collections::BTreeSet;

use crate::{brokers::BrokerArgs, context::Context, error::CliError};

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

    /// Fails if `--broker` leaves out a broker name that would get a change of `what` all the same.
    pub(crate) async fn check_all_meant(
        &mut self,
        wanted: &BrokerArgs,
        what: &str,
    ) -> Result<(), CliError> {
        match self.left_out(wanted).await? {
            others if others.is_empty() => Ok(()),
            others => Err(refusal(what, &others)),
        }
    }
}

pub(crate) fn refusal(what: &str, others: &BTreeSet<String>) -> CliError {
    let others = Vec::from_iter(others.iter().map(String::as_str)).join(", ");
    CliError::Usage(format!(
        "nothing was changed: {what} are the same under all broker names, so this would also change {others}; \
         leave out --broker"
    ))
}
