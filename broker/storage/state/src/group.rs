//! Subscription groups: their configurations and the version of the table.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use raftmq_remoting::body::SubscriptionGroupConfig;

use crate::attributes::changed_attributes;
use crate::invariant::{InvariantId, Violation};
use crate::limits::GROUPS_MAX;
use crate::output::{Output, Reject};
use crate::topic::{DataVersion, name_is_legal};

/// All subscription groups.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GroupTable {
    /// In an `Arc`, because every pull reads one.
    pub(crate) groups: BTreeMap<String, Arc<SubscriptionGroupConfig>>,
    pub(crate) version: DataVersion,
}

impl GroupTable {
    /// The subscription group with this name.
    pub fn get(&self, group: &str) -> Option<&Arc<SubscriptionGroupConfig>> {
        self.groups.get(group)
    }

    /// All subscription groups, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &SubscriptionGroupConfig> {
        self.groups.values().map(Arc::as_ref)
    }

    /// Subscription groups after this name, sorted by name. The empty name comes before all of them.
    pub fn after(&self, group: &str) -> impl Iterator<Item = &SubscriptionGroupConfig> {
        let behind = (Bound::Excluded(group), Bound::Unbounded);
        let groups = self.groups.range::<str, _>(behind);
        groups.map(|(_, group)| Arc::as_ref(group))
    }

    /// Version of the table.
    pub fn version(&self) -> DataVersion {
        self.version
    }

    /// Creates or reconfigures a group.
    pub(crate) fn put(
        &mut self,
        config: SubscriptionGroupConfig,
        only_if_absent: bool,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        if !name_is_legal(&config.group_name) {
            return Err(Reject::InvalidCommand);
        }
        let present = self.groups.get(&config.group_name);
        if present.is_some_and(|group| only_if_absent || **group == config) {
            return Ok(());
        }
        if present.is_none() && self.groups.len() >= GROUPS_MAX {
            return Err(Reject::LimitReached);
        }
        self.groups
            .insert(config.group_name.clone(), Arc::new(config));
        self.changed(now_ms, out);
        Ok(())
    }

    /// Like [`Self::put`], but the attributes of `config` are changes to the present ones.
    pub(crate) fn change(
        &mut self,
        mut config: SubscriptionGroupConfig,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let present = self.groups.get(&config.group_name);
        let present = present.map(|group| &group.attributes);
        config.attributes = changed_attributes(present, config.attributes)?;
        self.put(config, false, now_ms, out)
    }

    /// Removes a group.
    pub(crate) fn delete(&mut self, group: &str, now_ms: u64, out: &mut Output) {
        if self.groups.remove(group).is_some() {
            self.changed(now_ms, out);
        }
    }

    /// Records a change of a group.
    fn changed(&mut self, now_ms: u64, out: &mut Output) {
        self.version.advance(now_ms);
        out.metadata_changed = true;
    }

    pub(crate) fn check(&self) -> Result<(), Violation> {
        for (name, config) in &self.groups {
            if *name != config.group_name {
                return Err(Violation::new(InvariantId::N1, format!("group {name}")));
            }
            if !name_is_legal(name) {
                return Err(Violation::new(InvariantId::Q4, format!("group {name}")));
            }
        }
        if self.groups.len() > GROUPS_MAX {
            return Err(Violation::new(InvariantId::Q4, "the group table"));
        }
        Ok(())
    }
}
