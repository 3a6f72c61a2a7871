//! Quotas in the catalog. They take the place of the keys with the same names in the files of every broker.

use std::sync::Arc;

use raftmq_config::{Entry, Properties};
use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_state::catalog::Kind;

const PREFIX: &str = "quota";

fn properties<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Properties {
    let entry = |(key, value): (&str, &str)| Entry {
        key: key.to_owned(),
        value: value.to_owned(),
        file: "the catalog".to_owned(),
        line: 0,
    };
    Properties {
        entries: pairs.map(entry).collect(),
        file: "the catalog".to_owned(),
        warnings: Vec::new(),
    }
}

pub(super) fn check(node: &Node, key: &str, value: &str) -> Result<(), Error> {
    let config = node.config();
    let keys = config.entries().into_iter().map(|(key, _)| key);
    let keys = Vec::from_iter(keys.filter(|key| key.starts_with(PREFIX)));
    if !keys.contains(&key) {
        let text = format!("{key:.80} is no quota; these are: {}", keys.join(", "));
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    if !value.is_empty() {
        config.with_quotas(&properties([(key, value)].into_iter()))?;
    }
    Ok(())
}

/// Puts the quotas in force at this member, for as long as the process runs.
pub(super) async fn follow(node: &Arc<Node>) {
    let (mut changes, mut in_force) = (
        node.machine.metadata_changes(),
        properties(std::iter::empty()),
    );
    loop {
        let wanted = {
            let state = node.machine.state();
            let all = state.catalog.all(Kind::Quota);
            properties(all.map(|record| (&*record.name, &*record.value)))
        };
        if wanted != in_force {
            in_force = wanted.clone();
            let node = Arc::clone(node);
            if let Ok(Err(error)) = blocking(move || node.live_config.share(wanted)).await {
                tracing::warn!(%error, "failed to apply the quotas of the catalog");
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
