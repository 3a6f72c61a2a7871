//! The folder `config`: topics, groups, and how far consumers and the broker's own deliveries have come.

use std::{collections::BTreeMap, path::Path};

use raftmq_remoting::body::{
    self, ConsumerOffsetSerializeWrapper, MessageRequestMode, MessageRequestModes,
    SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper,
};
use serde::{Deserialize, de::DeserializeOwned};

use super::{entries, number, read_saved};
use crate::error::ImportError;

/// Folders that exist only if RocksDB has what the files beside them would have.
const IN_ROCKSDB: [(&str, &str); 4] = [
    ("config/topics", "topics, groups and offsets"),
    ("config/metadata", "topics, groups and offsets"),
    ("config/rdb", "topics, groups and offsets"),
    ("kvStore", "popped messages"),
];

/// The tables of a member, as it saved them last.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) topics: BTreeMap<String, TopicConfig>,
    pub(crate) groups: SubscriptionGroupWrapper,
    /// By `topic@group` and queue id.
    pub(crate) offsets: BTreeMap<String, BTreeMap<u32, i64>>,
    pub(crate) modes: Vec<MessageRequestMode>,
    pub(crate) static_topics: Vec<String>,
    /// The first offset that was not delivered, by delay level.
    pub(crate) delays: BTreeMap<u32, i64>,
    /// The timers before this queue offset that were due before this time have been delivered.
    pub(crate) timer_offset: u64,
    pub(crate) timer_ms: u64,
    /// Whether ACL 2.0 has kept users here.
    pub(crate) has_users: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Delays {
    offset_table: BTreeMap<u32, i64>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Mappings {
    topic_queue_mapping_info_map: BTreeMap<String, serde_json::Value>,
}

fn json<T: DeserializeOwned + Default>(root: &Path, name: &str) -> Result<T, ImportError> {
    let parse = |bytes: &[u8]| body::decode(bytes).map_err(|error| error.to_string());
    Ok(read_saved(&root.join("config").join(name), parse)?.unwrap_or_default())
}

impl Tables {
    pub(crate) fn read(root: &Path) -> Result<Self, ImportError> {
        for (folder, what) in IN_ROCKSDB.map(|(folder, what)| (root.join(folder), what)) {
            if !entries(&folder)?.is_empty() {
                let text = format!(
                    "this broker keeps its {what} in RocksDB, which cannot be imported; drain it instead"
                );
                return Err(ImportError::file(&folder, text));
            }
        }
        let modes =
            json::<MessageRequestModes>(root, "messageRequestMode.json")?.message_request_mode_map;
        let mappings =
            json::<Mappings>(root, "topicQueueMapping.json")?.topic_queue_mapping_info_map;
        let timers = read_saved(&root.join("config/timercheck"), |bytes| Ok(bytes.to_vec()))?
            .unwrap_or_default();
        Ok(Self {
            topics: json::<TopicConfigSerializeWrapper>(root, "topics.json")?.topic_config_table,
            groups: json(root, "subscriptionGroup.json")?,
            offsets: json::<ConsumerOffsetSerializeWrapper>(root, "consumerOffset.json")?
                .offset_table,
            modes: modes
                .into_values()
                .flat_map(BTreeMap::into_values)
                .collect(),
            static_topics: mappings.into_keys().collect(),
            delays: json::<Delays>(root, "delayOffset.json")?.offset_table,
            timer_ms: number::<8>(&timers, 0),
            timer_offset: number::<8>(&timers, 16).min(number::<8>(&timers, 24)),
            has_users: root.join("config/users").exists(),
        })
    }

    /// Returns the offset that a group has committed.
    pub(crate) fn offset(&self, topic: &str, group: &str, queue_id: u32) -> Option<u64> {
        let offset = self
            .offsets
            .get(&format!("{topic}@{group}"))?
            .get(&queue_id)?;
        u64::try_from(*offset).ok()
    }
}
