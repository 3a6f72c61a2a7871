//! Drafts of changes to the records of the catalog, and deletions that are due.

use std::{cell::OnceCell, collections::BTreeMap};

use raftmq_node::names::records::roster::has_work_left;
pub(super) use raftmq_node::names::records::{
    DeletionOrder, DeletionOrders, Member, Members, Owner, has_ever_joined, members, owner, read,
};
use raftmq_remoting::message::body_crc;
use raftmq_state::{
    State,
    catalog::{Kind, Record},
};
use serde::{Serialize, de::DeserializeOwned};

use super::exchange::Names;

/// Which broker names a deletion is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Here,
    Everywhere,
}

pub(super) fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("records are plain data")
}

pub(super) fn formation(state: &State) -> &str {
    state.formation().unwrap_or_default()
}

/// Returns the deletion that this broker name has yet to deal with.
pub(super) fn due(
    state: &State,
    own: &str,
    (kind, name): (Kind, &str),
    orders: &DeletionOrders,
) -> Option<DeletionOrder> {
    let is_meant = |order: &&DeletionOrder| order.log == body_crc(formation(state).as_bytes());
    let order = orders.get(own).filter(is_meant)?;
    (!state.catalog.has_done(kind, name, order.id)).then_some(*order)
}

/// Changes to this name's copy that are not numbered yet. It reads what it has set.
#[derive(Debug)]
pub(super) struct Draft<'a> {
    pub state: &'a State,
    /// The own broker name.
    pub own: &'a str,
    values: BTreeMap<(Kind, String), String>,
    members: OnceCell<Members>,
    /// The other names that the name servers list, if they have answered.
    listed: Option<Names>,
    /// The time of the change, if the records may say it. Unit: ms since 1970.
    pub time_ms: Option<u64>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(state: &'a State, own: &'a str, listed: Option<Names>) -> Self {
        Self {
            state,
            own,
            time_ms: None,
            values: BTreeMap::new(),
            members: OnceCell::new(),
            listed,
        }
    }

    pub(super) fn members(&self) -> &Members {
        self.members.get_or_init(|| members(self.state))
    }

    /// Goes on as if a name were no member.
    pub(super) fn leave_out(&mut self, name: &str) {
        let mut others = self.members.take().unwrap_or_else(|| members(self.state));
        others.remove(name);
        self.members = others.into();
    }

    /// Whether a member has finished a drain and no longer runs.
    pub(super) fn is_retired(&self, name: &str) -> bool {
        let is_absent = |listed: &Names| name != self.own && !listed.contains_key(name);
        self.listed.as_ref().is_some_and(is_absent)
            && self.members().get(name).is_some_and(|one| one.is_draining)
            && !has_work_left(self.state, name)
    }

    pub(super) fn get<T: DeserializeOwned>(&self, kind: Kind, name: &str) -> Option<T> {
        match self.values.get(&(kind, name.to_owned())) {
            Some(value) => serde_json::from_str(value).ok(),
            None => read(self.state, kind, name),
        }
    }

    pub(super) fn set(&mut self, kind: Kind, name: &str, value: &impl Serialize) {
        self.set_text(kind, name, text(value));
    }

    /// An empty text leaves a tombstone, also where there was no record.
    pub(super) fn set_text(&mut self, kind: Kind, name: &str, value: String) {
        self.values.insert((kind, name.to_owned()), value);
    }

    pub(super) fn remove(&mut self, kind: Kind, name: &str) {
        match self.state.catalog.get(kind, name) {
            Some(_) => self.set_text(kind, name, String::new()),
            None => drop(self.values.remove(&(kind, name.to_owned()))),
        }
    }

    /// Returns this order for each broker name that it is to reach.
    pub(super) fn address(&self, order: DeletionOrder, reach: Reach) -> DeletionOrders {
        let others = self.members().iter();
        let others = others.filter(|_| reach == Reach::Everywhere);
        let logs = others.map(|(name, member)| (name.as_str(), member.formation.as_str()));
        let to = |(name, formation): (&str, &str)| {
            let log = body_crc(formation.as_bytes());
            (name.to_owned(), DeletionOrder { log, ..order })
        };
        logs.chain([(self.own, formation(self.state))])
            .map(to)
            .collect()
    }

    /// Returns the records that differ, each with the version that it replaces.
    pub(super) fn finish(self) -> Vec<Record> {
        let catalog = &self.state.catalog;
        let differs = |((kind, name), value): &((Kind, String), String)| {
            let present = catalog.get(*kind, name);
            // A record of a catalog that was given up counts only once it is written again.
            let is_foreign = *kind == Kind::Member && !has_ever_joined(self.state, name);
            is_foreign || present.is_none_or(|present| present.value != *value)
        };
        let changed = self.values.into_iter().filter(differs);
        changed
            .map(|((kind, name), value)| {
                Record::new(kind, &name, catalog.version(kind, &name), value)
            })
            .collect()
    }
}

#[cfg(test)]
#[path = "records_test.rs"]
mod tests;
