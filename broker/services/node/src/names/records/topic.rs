//! The record of a topic. Its settings are the same everywhere; its queues and permission belong to each broker name.

use std::collections::BTreeMap;

use raftmq_remoting::body::{self, PERM_WRITE, TopicConfig};
use raftmq_state::changed_attributes;
use serde::{Deserialize, Serialize};

use super::{DeletionOrders, Members};
use crate::error::Error;

/// The number of queues by broker name.
pub type Counts = BTreeMap<String, u32>;

/// A topic under one broker name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub read: u32,
    pub write: u32,
    pub perm: i32,
}

impl Place {
    pub fn of(config: &TopicConfig) -> Self {
        Self {
            read: config.read_queue_nums,
            write: config.write_queue_nums,
            perm: config.perm,
        }
    }
}

/// What all broker names share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    pub attributes: BTreeMap<String, String>,
    pub order: bool,
    pub is_multi_tag: bool,
    pub sys_flag: i32,
}

impl Settings {
    pub fn of(config: &TopicConfig) -> Self {
        Self {
            attributes: config.attributes.clone(),
            order: config.order,
            is_multi_tag: config.topic_filter_type == "MULTI_TAG",
            sys_flag: config.topic_sys_flag,
        }
    }

    pub fn into_config(self, topic: &str, place: Place) -> TopicConfig {
        let filter_type = match self.is_multi_tag {
            true => "MULTI_TAG",
            false => "SINGLE_TAG",
        };
        TopicConfig {
            attributes: self.attributes,
            order: self.order,
            perm: place.perm,
            read_queue_nums: place.read,
            topic_filter_type: filter_type.to_owned(),
            topic_name: topic.to_owned(),
            topic_sys_flag: self.sys_flag,
            write_queue_nums: place.write,
        }
    }

    pub fn is_ordered(&self) -> bool {
        body::is_ordered(self.order, &self.attributes)
    }

    pub fn change(&mut self, changes: &BTreeMap<String, String>) -> Result<(), Error> {
        let changed = changed_attributes(Some(&self.attributes), changes.clone());
        self.attributes = changed.map_err(|reason| Error::rejected(reason, ""))?;
        Ok(())
    }
}

/// The queues that are wanted. For an ordered topic, its layout follows them in its own time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRecord {
    pub settings: Settings,
    pub places: BTreeMap<String, Place>,
    /// The place of every other member, present or future.
    pub spread: Option<Place>,
    pub deletions: DeletionOrders,
}

impl TopicRecord {
    pub fn is_live(&self) -> bool {
        self.spread.is_some() || !self.places.is_empty()
    }

    pub fn place(&self, name: &str) -> Option<Place> {
        self.places.get(name).copied().or(self.spread)
    }

    /// Returns the queues over which keys are to be spread. Closing a topic under all its names changes nothing of that.
    pub fn wanted(&self, members: &Members) -> Counts {
        let open = self.with_perm(members, PERM_WRITE);
        if open.is_empty() {
            self.with_perm(members, 0)
        } else {
            open
        }
    }

    pub fn with_perm(&self, members: &Members, perm: i32) -> Counts {
        let names = self.places.keys().chain(members.keys());
        let in_service = names.filter(|name| members.get(*name).is_none_or(|one| !one.is_draining));
        let count = |name: &String| {
            let place = self.place(name)?;
            (place.write > 0 && place.perm & perm == perm).then(|| (name.clone(), place.write))
        };
        in_service.filter_map(count).collect()
    }

    /// Gives each member a place of its own.
    pub fn unspread(&mut self, members: &Members) {
        if let Some(place) = self.spread.take() {
            for name in members.keys() {
                self.places.entry(name.clone()).or_insert(place);
            }
        }
    }
}
