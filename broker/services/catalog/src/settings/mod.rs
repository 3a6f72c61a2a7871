//! The configuration of this broker while it runs, and cleaning ahead of the configured hours.

mod equal_keys;
mod reload;

use std::{sync::Arc, time::Duration};

use raftmq_auth::Secret;
use raftmq_config::{BrokerConfig, Entry, Properties};
use raftmq_maintenance::retention::disk_space;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    local::{disk_queue::DiskQueue, live_config::ConfigVersion},
};
use raftmq_state::catalog::Kind;
use tokio::sync::Notify;

pub use self::equal_keys::{BrokerName, SettingsPeers};

/// Timeout for a change of the configuration file, with the wait for earlier ones.
const CONFIG_UPDATE_TIMEOUT: Duration = Duration::from_secs(30);

/// Only a super user may set keys that begin so.
const SECURITY_PREFIXES: [&str; 4] = ["auth", "tls", "raftTls", "useTLS"];

/// Reads the configuration.
#[derive(Debug)]
pub struct GetConfig;

impl Operation for GetConfig {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// The configuration in force.
#[derive(Debug)]
pub struct CurrentConfig {
    pub version: ConfigVersion,
    /// All keys, defaults included, in properties format.
    pub properties: String,
}

/// Changes configuration keys, also in the file, so that they survive a restart. Affects only this broker: each has
/// its own file.
#[derive(Debug)]
pub struct UpdateConfig {
    pub wanted: Properties,
}

impl Operation for UpdateConfig {
    const AUDITS_ITSELF: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Deletes what is no longer needed.
#[derive(Debug)]
pub enum Clean {
    /// Otherwise they are deleted in the hours of `deleteWhen`.
    ExpiredSegments,
    /// Consume queues that have expired or have no topic.
    UnusedQueues,
}

impl Operation for Clean {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Reads and changes the configuration, follows its files, and compares it with the leader's.
#[derive(Debug)]
pub struct SettingsService {
    node: Arc<Node>,
    peers: Arc<dyn SettingsPeers>,
    /// Changes that clients ask for. Each writes the file.
    updates: DiskQueue,
    /// Wakes retention.
    clean_asked: Arc<Notify>,
}

impl SettingsService {
    pub fn new(node: Arc<Node>, peers: Arc<dyn SettingsPeers>, clean_asked: Arc<Notify>) -> Self {
        Self {
            node,
            peers,
            updates: DiskQueue::new(1, CONFIG_UPDATE_TIMEOUT),
            clean_asked,
        }
    }

    /// Follows the files and compares keys with each new leader, for as long as the process runs.
    pub async fn run(self: Arc<Self>) {
        futures::future::join(
            reload::run(Arc::clone(&self.node)),
            self.compare_with_leaders(),
        )
        .await;
    }

    pub fn get_config(&self, _: Authorized<'_, GetConfig>) -> CurrentConfig {
        CurrentConfig {
            version: self.node.live_config.version(),
            properties: self.node.config().summary(),
        }
    }

    pub async fn update_config(&self, request: Authorized<'_, UpdateConfig>) -> Result<(), Error> {
        let keys: Vec<&str> = request
            .wanted
            .entries
            .iter()
            .map(|entry| &*entry.key)
            .collect();
        if needs_super_user(&self.node.config(), &request.wanted) {
            request.require_super()?;
        }
        request.record_change(&keys.join(", "));
        let UpdateConfig { mut wanted } = request.into_inner();
        // Tools write back what they were shown, which must not replace a secret in the file.
        wanted.entries.retain(|entry| entry.value != Secret::MASK);
        for Entry { key, value, .. } in &wanted.entries {
            let shared = self
                .node
                .machine
                .state()
                .catalog
                .value(Kind::Quota, key)
                .map(str::to_owned);
            if shared.is_some_and(|shared| shared != *value) {
                let text = format!(
                    "{key} is set for the whole cluster; `raftmq cluster quota` changes it"
                );
                return Err(Error::new(Cause::Forbidden, text));
            }
        }
        let node = Arc::clone(&self.node);
        let update = self.updates.run(move || {
            change_config(&node, &wanted)?;
            // The thresholds for refusing sends may have changed.
            disk_space::look(&node);
            Ok(())
        });
        update.await.map_err(|error| {
            let text =
                format!("{error}; getBrokerConfig shows whether the change has taken effect");
            Error::new(Cause::OutcomeUnknown, text)
        })?
    }

    /// Returns before anything is deleted, as RocketMQ does.
    pub fn clean(&self, request: Authorized<'_, Clean>) {
        match request.into_inner() {
            Clean::ExpiredSegments => self.clean_asked.notify_one(),
            // They are cleaned up automatically.
            Clean::UnusedQueues => {}
        }
    }
}

/// Name servers get requests that the inner user has signed, so only a super user may name other ones. Tools also write
/// back the ones that they were shown.
fn needs_super_user(present: &BrokerConfig, wanted: &Properties) -> bool {
    let keeps_name_servers = |text: &str| {
        let addresses = text.split(';').map(str::trim).filter(|one| !one.is_empty());
        addresses.eq(&present.namesrv_addrs)
    };
    wanted.entries.iter().any(|Entry { key, value, .. }| {
        let mut prefixes = SECURITY_PREFIXES.iter();
        prefixes.any(|prefix| key.starts_with(prefix))
            || key == "namesrvAddr" && !keeps_name_servers(value)
    })
}

fn change_config(node: &Node, wanted: &Properties) -> Result<(), Error> {
    node.live_config.change(|present| {
        let black_list = &present.config_black_list;
        if wanted
            .entries
            .iter()
            .any(|entry| black_list.contains(&entry.key))
        {
            let text = "Can not update config in black list.";
            return Err(Error::new(Cause::Forbidden, text));
        }
        let (changed, warnings) = present.changed(wanted)?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        // A value that is in force may be only a default, and the next release may have another one.
        present.source.keep(wanted)?;
        if changed == *present {
            return Ok(None);
        }
        for Entry { key, value, .. } in &wanted.entries {
            tracing::info!(key, value, "configuration changed");
        }
        Ok(Some(changed))
    })
}
