//! Consumer groups in the catalog, and whether they pop or pull.

use std::collections::BTreeSet;

use raftmq_groups::modes::{MODES, mode_key};
use raftmq_node::error::Error;
use raftmq_remoting::body::SubscriptionGroupConfig;
use raftmq_state::{Command, State, catalog::Kind};
use serde::{Deserialize, Serialize};

use super::{
    lanes::rules::Find,
    records::{self, DeletionOrder, DeletionOrders, Draft, Reach},
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GroupRecord {
    pub config: Option<SubscriptionGroupConfig>,
    /// The broker names under which it was deleted since its last change.
    absent: BTreeSet<String>,
    pub deletions: DeletionOrders,
}

impl GroupRecord {
    pub(super) fn is_at(&self, name: &str) -> bool {
        self.config.is_some() && !self.absent.contains(name)
    }
}

fn store(draft: &mut Draft<'_>, group: &str, record: &GroupRecord) {
    match *record == GroupRecord::default() {
        true => draft.remove(Kind::Group, group),
        false => draft.set(Kind::Group, group, record),
    }
}

/// Returns the settings that a group has in the catalog, or else here.
fn present(
    draft: &Draft<'_>,
    group: &str,
    record: &GroupRecord,
) -> Option<SubscriptionGroupConfig> {
    let order = records::due(
        draft.state,
        draft.own,
        (Kind::Group, group),
        &record.deletions,
    );
    let local = draft.state.group(group).filter(|_| order.is_none());
    record
        .config
        .clone()
        .or(local.map(|config| (**config).clone()))
}

pub(super) fn find(draft: &Draft<'_>, group: &str) -> Option<SubscriptionGroupConfig> {
    present(
        draft,
        group,
        &draft.get(Kind::Group, group).unwrap_or_default(),
    )
}

/// Stores the groups that `edit` returns.
pub(super) fn edit(
    draft: &mut Draft<'_>,
    edit: impl FnOnce(Find<'_>) -> Result<Vec<SubscriptionGroupConfig>, Error>,
) -> Result<(), Error> {
    for config in edit(&|group| find(draft, group))? {
        let group = config.group_name.clone();
        let mut record: GroupRecord = draft.get(Kind::Group, &group).unwrap_or_default();
        record.config = Some(config);
        record.absent.clear();
        store(draft, &group, &record);
    }
    Ok(())
}

/// Records a group as it is here, unless the catalog has it.
pub(super) fn publish(draft: &mut Draft<'_>, group: &str) {
    let mut record: GroupRecord = draft.get(Kind::Group, group).unwrap_or_default();
    record.config = present(draft, group, &record);
    store(draft, group, &record);
}

pub(super) fn delete(draft: &mut Draft<'_>, group: &str, order: DeletionOrder, reach: Reach) {
    let mut record: GroupRecord = draft.get(Kind::Group, group).unwrap_or_default();
    if record
        .deletions
        .get(draft.own)
        .is_some_and(|own| own.id == order.id)
    {
        return;
    }
    record.absent.insert(draft.own.to_owned());
    record.deletions.extend(draft.address(order, reach));
    let mut members = draft.members().iter();
    let is_gone = members.all(|(name, member)| member.is_draining || record.absent.contains(name));
    if is_gone || reach == Reach::Everywhere {
        record.config = None;
        record.absent.clear();
        let (modes, suffix) = (draft.state.catalog.all(Kind::Mode), mode_key("", group));
        for mode in modes.filter(|mode| mode.name.ends_with(&suffix)) {
            draft.remove(Kind::Mode, &mode.name);
        }
    }
    store(draft, group, &record);
}

/// Drops the orders that were carried out.
pub(super) fn drop_orders(
    draft: &mut Draft<'_>,
    group: &str,
    is_done: impl Fn(&str, &DeletionOrder) -> bool,
) {
    if let Some(mut record) = draft.get::<GroupRecord>(Kind::Group, group) {
        record.deletions.retain(|name, order| !is_done(name, order));
        store(draft, group, &record);
    }
}

pub(super) fn remove_modes_of_topic(draft: &mut Draft<'_>, topic: &str) {
    let prefix = mode_key(topic, "");
    for mode in draft.state.catalog.with_prefix(Kind::Mode, &prefix) {
        draft.remove(Kind::Mode, &mode.name);
    }
}

/// Returns the command that makes this name's group what the catalog says, if it is not.
pub(super) fn command(state: &State, own: &str, group: &str) -> Option<Command> {
    let record: GroupRecord = records::read(state, Kind::Group, group)?;
    let config = record.config.filter(|_| !record.absent.contains(own))?;
    let differs = state.group(group).is_none_or(|present| **present != config);
    differs.then_some(Command::PutGroup {
        config,
        only_if_absent: false,
    })
}

/// Likewise for a mode.
pub(super) fn mode_command(state: &State, key: &str) -> Option<Command> {
    let wanted = state.catalog.value(Kind::Mode, key);
    if wanted == state.key_values.get(MODES, key) {
        return None;
    }
    let (namespace, key) = (MODES.to_owned(), key.to_owned());
    Some(match wanted.map(str::to_owned) {
        Some(value) => Command::PutKv {
            namespace,
            key,
            value,
        },
        None => Command::DeleteKv { namespace, key },
    })
}
