//! What the records of the shared catalog say. Sends and pulls read them from the replicated state, and the catalog
//! service changes them. A new field needs a new feature level.
//!
//! They are not in that service, because it depends on the services that send and pull.

pub mod roster;
pub mod topic;

use std::collections::BTreeMap;

use raftmq_state::{
    State,
    catalog::{Kind, Version},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The broker name that numbers changes, for as long as it has this log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub name: String,
    pub formation: String,
}

/// A broker name that has joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub cluster: String,
    pub formation: String,
    pub is_draining: bool,
}

pub type Members = BTreeMap<String, Member>;

/// Tells one broker name to delete a topic or group. It is dropped once that is known to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletionOrder {
    pub id: u64,
    /// A checksum of the formation id that the name had. A log that was restored since is not meant.
    pub log: u32,
    /// A checksum of the broker name that has given it.
    pub by: u32,
    /// By the clock of that name. Unit: ms since 1970.
    pub time_ms: u64,
    pub clean_offset: bool,
}

/// By broker name.
pub type DeletionOrders = BTreeMap<String, DeletionOrder>;

pub fn read<T: DeserializeOwned>(state: &State, kind: Kind, name: &str) -> Option<T> {
    serde_json::from_str(state.catalog.value(kind, name)?).ok()
}

pub fn owner(state: &State) -> Option<(Version, Owner)> {
    let owner = read(state, Kind::Owner, "")?;
    Some((state.catalog.version(Kind::Owner, ""), owner))
}

pub fn members(state: &State) -> Members {
    let all = state.catalog.all(Kind::Member);
    let all = all.filter(|record| has_ever_joined(state, &record.name));
    all.filter_map(|record| {
        Some((
            record.name.clone(),
            serde_json::from_str(&record.value).ok()?,
        ))
    })
    .collect()
}

/// Whether a name has ever joined this catalog. Until then it keeps its topics as they are.
pub fn has_ever_joined(state: &State, name: &str) -> bool {
    let lineage = state.catalog.version(Kind::Owner, "").lineage;
    let record = state.catalog.get(Kind::Member, name);
    record.is_some_and(|record| record.version.lineage == lineage)
}
