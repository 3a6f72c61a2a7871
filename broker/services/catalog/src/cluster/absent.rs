//! Broker names that the cluster remembers and that no name server lists: they are down, or were removed.

use std::collections::BTreeMap;

use raftmq_groups::offsets::ForgetName;
use raftmq_node::{
    access::{Authorized, ViewCluster},
    error::{Cause, Error},
    names::layout::{Absence, absence},
};
use raftmq_state::catalog::Kind;

use super::{CatalogService, members::no_name_server};

/// What a leader knows about the catalog without asking anybody.
#[derive(Clone, Debug, Default)]
pub struct CatalogSummary {
    pub members: Vec<String>,
    /// Whether the own name is among them.
    pub has_joined: bool,
    /// Empty until a name server has answered.
    pub absent: BTreeMap<String, Absence>,
    pub quotas: BTreeMap<String, String>,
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
