//! What RaftMQ's tools ask of a cluster's catalog. RocketMQ has none of this.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The body of [`crate::RequestCode::RAFTMQ_CATALOG`]. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum CatalogRequest {
    Status,
    /// Asks how far an ordered topic is from the queues that it is to have.
    Resize {
        topic: String,
    },
    /// Makes the present queues of an ordered topic the wanted ones.
    CancelResize {
        topic: String,
    },
    PutTopic(TopicPatch),
    DeleteTopic {
        topic: String,
    },
    DeleteGroup {
        group: String,
        clean_offset: bool,
    },
    /// An empty value leaves the key to the brokers' files.
    SetQuota {
        key: String,
        value: String,
    },
    /// Brings all broker names into the catalog. The one that is asked owns it, unless there is one already.
    Enable {
        is_dry_run: bool,
        force: bool,
    },
    /// Makes the broker name that is asked the owner.
    TakeOver {
        force: bool,
    },
}

/// Whether a topic must be there already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Presence {
    #[default]
    Any,
    New,
    Existing,
}

/// A change of a topic under all broker names. What is not given stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicPatch {
    pub topic: String,
    pub presence: Presence,
    pub read_queues: Option<u32>,
    pub write_queues: Option<u32>,
    pub perm: Option<i32>,
    pub order: Option<bool>,
    /// One whose key begins with `-` is removed.
    pub attributes: BTreeMap<String, String>,
    /// Whether new broker names get it.
    pub spread: Option<bool>,
    /// The only broker names to which producers are to send.
    pub names: Option<BTreeSet<String>>,
    /// Whether the keys of an ordered topic move only once its consumers have caught up.
    pub in_order: bool,
}

/// Each request fills the fields that concern it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogAnswer {
    /// `None` without a catalog.
    pub owner: Option<String>,
    /// The broker names that have yet to get the change.
    pub missed: Vec<String>,
    pub names: Vec<CatalogName>,
    pub resizes: Vec<ResizeStatus>,
    pub quotas: BTreeMap<String, String>,
    /// Topics that some broker names lack and will not get by themselves.
    pub partial_topics: Vec<String>,
    pub differences: Vec<CatalogDifference>,
}

/// How a broker name stands to the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogName {
    pub name: String,
    /// `current`, `behind`, `joining`, `outside`, `drained` or `unreachable`.
    pub state: String,
    /// The number of the newest change that it has.
    pub revision: Option<u64>,
    pub problem: Option<String>,
}

/// The queues of an ordered topic, by broker name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResizeStatus {
    pub topic: String,
    /// `preparing`, `sealed`, `switched` or `done`.
    pub phase: String,
    pub queues: BTreeMap<String, u32>,
    pub wanted: BTreeMap<String, u32>,
    /// In words, without numbers that keep changing.
    pub waits_for: Vec<String>,
}

impl ResizeStatus {
    pub const DONE: &str = "done";
}

/// What would change under some broker name if all had one catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CatalogDifference {
    /// `user`, `group`, `mode`, `topic` or `broker`.
    pub kind: String,
    pub name: String,
    pub outcome: String,
    /// Whether it needs consent.
    pub is_conflict: bool,
}
