//! Requests to a cluster's catalog, which any of its broker names takes.

use std::collections::BTreeSet;

use raftmq_remoting::body::{self, CatalogAnswer, CatalogRequest};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};

use crate::{brokers::BrokerArgs, context::Context, error::CliError};

pub(crate) const NO_CATALOG: &str =
    "this needs a catalog; `raftmq cluster catalog enable` gives the cluster one";

/// Where a change for all broker names has gone.
#[derive(Debug, Default)]
pub(crate) struct Carried {
    /// The names that have it or will get it by themselves.
    pub(crate) members: BTreeSet<String>,
    /// Those of them that do not have it yet.
    pub(crate) missed: BTreeSet<String>,
}

impl Context {
    pub(crate) async fn ask_catalog(
        &mut self,
        broker: &str,
        asked: &CatalogRequest,
    ) -> Result<CatalogAnswer, CliError> {
        self.ask_any_catalog(broker, asked).await?.ok_or_else(|| {
            CliError::Failed(format!(
                "{broker} runs RocketMQ or an earlier release, which has no catalog"
            ))
        })
    }

    /// Returns `None` only if the broker has answered that it does not know catalogs.
    pub(crate) async fn ask_any_catalog(
        &mut self,
        broker: &str,
        asked: &CatalogRequest,
    ) -> Result<Option<CatalogAnswer>, CliError> {
        let request =
            RemotingCommand::request(RequestCode::RAFTMQ_CATALOG).with_body(body::encode(asked));
        let answered = self.cluster.ask_leader(broker, &request).await?;
        if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
            return Ok(None);
        }
        Ok(Some(answered.success()?.body()?))
    }

    /// Makes a change in the catalog of each cluster among these names, unless the user has chosen some names.
    pub(crate) async fn change_catalogs(
        &mut self,
        (brokers, wanted): (&[String], &BrokerArgs),
        change: &CatalogRequest,
    ) -> Result<Carried, CliError> {
        let mut carried = Carried::default();
        for broker in brokers.iter().filter(|_| !wanted.names_brokers()) {
            let members = self.down.catalogs.get(broker).cloned();
            if let Some(members) = members.filter(|_| !carried.members.contains(broker)) {
                carried
                    .missed
                    .extend(self.ask_catalog(broker, change).await?.missed);
                carried.members.extend(members);
            }
        }
        self.down.note_carried(&carried);
        Ok(carried)
    }

    /// Returns the name to ask about the catalog: the first of the selected ones that has it, or else the first.
    pub(crate) async fn catalog_entry(&mut self, wanted: &BrokerArgs) -> Result<String, CliError> {
        let brokers = self.broker_names(wanted).await?;
        let info = &self.cluster.info().await?.broker_addr_table;
        let clusters = BTreeSet::from_iter(
            brokers
                .iter()
                .filter_map(|name| Some(&*info.get(name)?.cluster)),
        );
        if clusters.len() > 1 {
            let clusters = Vec::from_iter(clusters).join(", ");
            return Err(CliError::Usage(format!(
                "each cluster has its own catalog; choose one of {clusters} with --cluster"
            )));
        }
        let member = brokers
            .iter()
            .find(|name| self.down.catalogs.contains_key(*name));
        Ok(member.or(brokers.first()).cloned().unwrap_or_default())
    }
}
