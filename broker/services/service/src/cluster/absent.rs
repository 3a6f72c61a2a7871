//! Broker names that the cluster remembers and that no name server lists: they are down, or were removed.

use std::collections::BTreeMap;

use raftmq_state::{State, catalog::Kind};

use super::{CatalogService, layout, members::no_name_server, records};
use crate::{
    access::{Authorized, ViewCluster},
    error::{Cause, Error},
    offsets::{ForgetName, starts::has_work_left},
};

/// What the absence of a broker name means for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Absence {
    /// It is a member of the catalog that was in service, or has not finished its drain.
    Awaited,
    /// It is a member that has handed over everything. Nothing waits for it, and it gets deletions if it returns.
    Drained,
    /// It is not in the catalog. Drains and commands wait for it for as long as its messages may exist.
    Outside,
}

/// What a leader knows about the catalog without asking anybody.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CatalogSummary {
    pub members: Vec<String>,
    /// Whether the own name is among them.
    pub has_joined: bool,
    /// Empty until a name server has answered.
    pub absent: BTreeMap<String, Absence>,
    pub quotas: BTreeMap<String, String>,
}

/// Returns what it would mean if this name were absent.
pub(super) fn absence(state: &State, name: &str) -> Absence {
    let has_keys = || {
        let mut layouts = state.catalog.all(Kind::Layout);
        layouts.any(|layout| layout::has_keys_to_move(state, name, &layout.name))
    };
    let is_owner = records::owner(state).is_some_and(|(_, owner)| owner.name == name);
    let is_needed = || is_owner || has_keys() || has_work_left(state, name);
    match records::members(state).get(name) {
        None => Absence::Outside,
        Some(member) if member.is_draining && !is_needed() => Absence::Drained,
        Some(_) => Absence::Awaited,
    }
}

impl CatalogService {
    /// Returns `None` unless this node leads and has a catalog. `met` are the other names that it has seen in service.
    pub fn summary(
        &self,
        _: Authorized<'_, ViewCluster>,
        met: &[String],
    ) -> Option<CatalogSummary> {
        if !self.node.is_serving() || !self.is_on() {
            return None;
        }
        let (members, listed) = (self.member_names(), self.last_listed());
        let is_absent = |name: &&String| {
            **name != self.name && listed.as_ref().is_some_and(|all| !all.contains_key(*name))
        };
        let state = self.node.machine.state();
        let absent = members.iter().chain(met).filter(is_absent);
        let quotas = state.catalog.all(Kind::Quota);
        Some(CatalogSummary {
            absent: absent
                .map(|name| (name.clone(), absence(&state, name)))
                .collect(),
            quotas: quotas
                .map(|record| (record.name.clone(), record.value.clone()))
                .collect(),
            has_joined: members.contains(&self.name),
            members,
        })
    }

    /// Fails if the name that is to be forgotten runs, or if `only_if_drained` and the cluster waits for it.
    pub async fn check_absent(
        &self,
        asked: &Authorized<'_, ForgetName<'_>>,
        only_if_drained: bool,
    ) -> Result<(), Error> {
        let (name, listed) = (asked.0, self.list_names().await.ok_or_else(no_name_server)?);
        let why = if name == self.name || listed.contains_key(name) {
            "is running"
        } else if only_if_drained && absence(&self.node.machine.state(), name) != Absence::Drained {
            "has not finished a drain"
        } else {
            return Ok(());
        };
        let text = format!("broker name {name:.127} {why}");
        Err(Error::new(Cause::Conflict, text))
    }
}
