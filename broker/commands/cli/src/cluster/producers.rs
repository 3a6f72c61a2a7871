//! The connected producers.

use std::collections::BTreeSet;

use raftmq_remoting::body::ProducerTableInfo;
use raftmq_remoting::code::version;
use raftmq_remoting::{RemotingCommand, RequestCode};
use serde::Serialize;

use super::ProducerArgs;
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table};

/// A connected producer, listed once even if it is connected to several brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Producer {
    group: String,
    client_id: String,
    address: String,
    language: String,
    /// Release of the client library.
    version: String,
}

impl Report for BTreeSet<Producer> {
    fn table(&self) -> Table {
        let row = |row: &Producer| {
            [
                row.group.clone(),
                row.client_id.clone(),
                row.address.clone(),
                row.language.clone(),
                row.version.clone(),
            ]
        };
        let heading = ["GROUP", "CLIENT", "ADDRESS", "LANGUAGE", "VERSION"];
        Table::of(heading, self.iter().map(row))
    }
}

pub(super) async fn run(args: &ProducerArgs) -> Result<(), CliError> {
    let listed = async |context: &mut Context| connected(context, &args.brokers).await;
    args.listing.print(listed).await
}

async fn connected(
    context: &mut Context,
    brokers: &BrokerArgs,
) -> Result<BTreeSet<Producer>, CliError> {
    let request = RemotingCommand::request(RequestCode::GET_ALL_PRODUCER_INFO);
    let mut producers = BTreeSet::new();
    for broker in context.answering_names(brokers).await? {
        let answered = context.cluster.ask_leader(&broker, &request).await?;
        let table: ProducerTableInfo = answered.success()?.body()?;
        for (group, clients) in table.data {
            producers.extend(clients.into_iter().map(|client| Producer {
                group: group.clone(),
                client_id: client.client_id,
                address: client.remote_ip.trim_start_matches('/').to_owned(),
                language: client.language,
                version: version::of_client(client.version, client.grpc_version.as_deref()),
            }));
        }
    }
    Ok(producers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`cluster producers`", &Producer::default());
    }
}
