//! The topics as this broker registers them with the name servers.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_node::{Node, autocreate::PERM_READ_WRITE, names::layout};
use raftmq_remoting::body::{PERM_WRITE, TopicConfig};
use raftmq_state::State;

use super::{
    MetadataService,
    table::{Table, data_version},
    topics::all_topics,
};

impl MetadataService {
    /// Returns all topics to register. Changes made while they are read may or may not be included; the version is
    /// that of the beginning.
    pub fn registered_topics(&self) -> Table<TopicConfig> {
        let node = &self.node;
        let (mut version, allowed) = {
            let state = node.machine.state();
            let version = data_version(state.topics.version());
            (version, allowed_perm(node, &state))
        };
        // Name servers accept the topics only if the version has changed.
        version.timestamp += i64::from(PERM_READ_WRITE - allowed);
        let rows = all_topics(node, |state, config| registered_config(node, state, config));
        let rows = BTreeMap::from_iter(rows);
        Table {
            version,
            total: rows.len(),
            rows,
        }
    }

    /// Returns these topics to register; `None` if one of them does not exist.
    pub fn registered_configs(&self, names: &BTreeSet<String>) -> Option<Vec<TopicConfig>> {
        let state = self.node.machine.state();
        let configs = names.iter().map(|name| {
            let topic = state.topic(name)?;
            Some(registered_config(&self.node, &state, &topic.config))
        });
        configs.collect()
    }

    /// Returns the permission bits to which registered topics are limited.
    pub fn registered_perm(&self) -> i32 {
        allowed_perm(&self.node, &self.node.machine.state())
    }
}

/// Returns the most that clients may do here: `brokerPermission`, without writing while the broker name is drained.
fn allowed_perm(node: &Node, state: &State) -> i32 {
    let allowed = node.broker_perm();
    match state.drain() {
        Some(_) => allowed & !PERM_WRITE,
        None => allowed,
    }
}

/// Returns the configuration to register, with permissions limited to those of this broker.
fn registered_config(node: &Node, state: &State, config: &TopicConfig) -> TopicConfig {
    let allowed = allowed_perm(node, state);
    let (undrained, mut config) = (config.perm & node.broker_perm(), config.clone());
    if allowed & PERM_READ_WRITE != PERM_READ_WRITE {
        config.perm &= allowed;
    }
    layout::register(state, &node.config().broker_name, &mut config, undrained);
    config
}
