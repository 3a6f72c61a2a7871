//! The one call between the leaders of broker names: it pushes records, has them numbered, and pulls them. A new field
//! needs a new feature level.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use futures::future::BoxFuture;
use raftmq_state::catalog::{Record, Version};
use serde::{Deserialize, Serialize};

use crate::{
    access::{Action, Operation, Permission},
    error::Error,
};

/// By kind and name, a checksum of what the catalog would make equal.
pub type Inventory = BTreeMap<String, BTreeMap<String, u32>>;

/// A process of another name, and a sequence number of its copy.
pub type Cursor = (u64, u64);

/// Reaches the other broker names of the cluster, and the name servers.
pub trait NamePeers: Debug + Send + Sync {
    /// A broker that does not know the call answers with the default.
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        asked: &'a Exchange,
    ) -> BoxFuture<'a, Result<Exchanged, Error>>;

    /// Returns what each name server, by its address, serves for a topic.
    fn served<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Vec<(String, Served)>>;
}

/// What a name server tells the producers of an ordered topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Served {
    /// It does not run.
    Nothing,
    Unknown,
    /// It knows no layouts, or serves an `orderTopicConf` of its own.
    Foreign,
    /// The number of the layout, which is 0 without one, and the names with writable queues.
    Layout(u64, BTreeSet<String>),
}

/// The parts of a call are carried out in the order of these fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Exchange {
    /// The cluster and the broker name that are meant.
    pub to: (String, String),
    pub from: String,
    /// The version of the owner, as the caller knows it.
    pub owner: Version,
    pub must_join: bool,
    pub records: Vec<Record>,
    /// For the owner, see [`raftmq_state::catalog::CatalogChange::Write`].
    pub writes: Vec<Record>,
    /// Whether the answer waits until topics, groups and users follow `records`.
    pub applies: bool,
    /// Asks which groups are behind in this topic.
    pub probe: Option<String>,
    pub wants_inventory: bool,
    pub wants_waits: bool,
    /// Asks about a base and its lane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lane: Option<(String, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry: Option<ExpiryStep>,
    /// Asks for the records after a cursor, unless the copy has this digest.
    pub pull: Option<(Cursor, u64)>,
}

impl Operation for Exchange {
    const IS_STRICT: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::List)]
    }
}

/// Whether a broker name has a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// RocketMQ, an earlier release, or a lower feature level.
    #[default]
    Unable,
    Off,
    Undecided,
    On,
}

/// The answer to an [`Exchange`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Exchanged {
    pub standing: Standing,
    /// Unit: ms since 1970.
    pub now_ms: u64,
    pub is_written: bool,
    pub backlog: Option<Backlog>,
    pub inventory: Inventory,
    pub waits: BTreeMap<String, Vec<String>>,
    pub records: Vec<Record>,
    pub cursor: Cursor,
    pub has_more: bool,
    pub digest: u64,
    pub number: u64,
    pub trouble: Option<String>,
    /// The feature level of the name. Releases that do not support level 16 leave it out.
    pub level: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lane: Option<LaneStanding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expired>,
}

/// What one broker name knows of a lane.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LaneStanding {
    /// Why it cannot be opened.
    pub obstacle: Option<String>,
    /// Whether its group has consumed without being a lane.
    pub is_ordinary: bool,
    /// Whether it is closed, and may end.
    pub is_finished: bool,
}

/// The steps by which the owner of the catalog deletes idle groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ExpiryStep {
    /// Asks for the groups that have been idle for their time.
    List,
    /// Asks which of these groups may go.
    Confirm(Vec<String>),
    /// Deletes those of these groups that may still go.
    Delete(Vec<String>),
}

/// The answer to an [`ExpiryStep`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Expired {
    pub groups: BTreeSet<String>,
    /// The topics of retries and dead letters that were deleted with them.
    pub topics: Vec<String>,
}

/// What the groups of a topic have yet to consume under one name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backlog {
    /// Groups with the age of the oldest message that they have not finished, the oldest first. Unit: ms.
    pub behind: Vec<(String, u64)>,
    /// Whether the topic has never had a message.
    pub is_unused: bool,
    /// Whether any producer is connected. They do not tell their topics.
    pub has_producers: bool,
}
