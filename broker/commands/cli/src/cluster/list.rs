//! The brokers of a cluster and their runtime information.

use std::collections::BTreeMap;

use raftmq_remoting::body::KvTable;
use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_telemetry::health::{Contact, NameSurvey, judge, node_name};
use serde::Serialize;

use super::{ListArgs, StatusArgs, one_address};
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::health::in_short;
use crate::output::{Output, Report, Table, note, or_nothing};

/// A replica of a broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerRow {
    cluster: String,
    broker: String,
    /// `brokerId`; 0 is the leader.
    id: i64,
    /// Its name within its group, such as `n0`; null if it has not told one.
    member: Option<String>,
    address: String,
    /// Protocol release, such as `V5_5_0`; null when the broker does not answer.
    version: Option<String>,
    /// Messages sent to the broker, averaged over the last ten seconds.
    put_per_second: f64,
    /// Messages consumed from the broker.
    get_per_second: f64,
    /// Used fraction of the disk, from 0 to 1.
    disk_used: Option<f64>,
    /// Why the broker does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl BrokerRow {
    /// Returns `None` for a broker that the name servers do not list.
    fn of(name: &NameSurvey, contact: &Contact) -> Option<Self> {
        let vitals = contact.vitals.clone().unwrap_or_default();
        Some(Self {
            cluster: name.cluster.clone(),
            broker: name.name.clone(),
            id: contact.broker_id?,
            member: (vitals.node_id > 0).then(|| node_name(vitals.node_id)),
            address: contact.address.clone(),
            version: vitals.load.protocol,
            put_per_second: vitals.load.put_per_second,
            get_per_second: vitals.load.get_per_second,
            disk_used: vitals.disk_used_percent.map(|used| f64::from(used) / 100.0),
            error: contact.vitals.is_none().then(|| contact.error.clone()),
        })
    }
}

/// The brokers that the name servers list.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct Brokers {
    rows: Vec<BrokerRow>,
    /// What is wrong with the cluster, which includes the brokers that are missing from the rows.
    #[serde(skip)]
    troubles: Option<String>,
}

impl Report for Brokers {
    fn table(&self) -> Table {
        let row = |row: &BrokerRow| {
            let disk = row.disk_used.map(|used| format!("{:.0}%", used * 100.0));
            [
                row.cluster.clone(),
                row.broker.clone(),
                row.id.to_string(),
                row.address.clone(),
                or_nothing(row.version.as_ref()),
                format!("{:.1}", row.put_per_second),
                format!("{:.1}", row.get_per_second),
                or_nothing(disk),
                or_nothing(row.member.as_ref()),
            ]
        };
        let heading = [
            "CLUSTER", "BROKER", "ID", "ADDRESS", "VERSION", "IN/S", "OUT/S", "DISK", "MEMBER",
        ];
        let mut table = Table::of(heading, self.rows.iter().map(row));
        for line in self
            .rows
            .iter()
            .flat_map(|row| &row.error)
            .chain(&self.troubles)
        {
            table.line(line);
        }
        table
    }
}

pub(super) async fn list(args: &ListArgs) -> Result<(), CliError> {
    let listed = async |context: &mut Context| {
        let survey = context.survey_with_refusals(&BrokerArgs::all()).await?;
        one_address::warn_of_any(context).await;
        let rows = survey.names.iter().flat_map(|name| {
            name.contacts
                .iter()
                .filter_map(|contact| BrokerRow::of(name, contact))
        });
        let troubles = in_short(&judge(&survey));
        if let Some(troubles) = troubles
            .as_ref()
            .filter(|_| context.output != Output::Table)
        {
            note(troubles);
        }
        Ok(Brokers {
            rows: rows.collect(),
            troubles,
        })
    };
    args.listing.print(listed).await
}

/// Runtime information of a broker: values by RocketMQ's names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct Status(BTreeMap<String, String>);

impl Report for Status {
    fn table(&self) -> Table {
        let rows = self.0.iter();
        Table::pairs(rows.map(|(name, value)| (name.as_str(), value.clone())))
    }
}

pub(super) async fn status(args: &StatusArgs) -> Result<(), CliError> {
    let shown = async |context: &mut Context| {
        let address = address_of(context, &args.broker).await?;
        status_of(context, &address).await
    };
    args.listing.print(shown).await
}

/// Returns the address of the leader of `broker`, or `broker` itself if it is an address.
pub(super) async fn address_of(context: &mut Context, broker: &str) -> Result<String, CliError> {
    if broker.contains(':') {
        return Ok(broker.to_owned());
    }
    let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
    Ok(context.cluster.ask_leader(broker, &request).await?.address)
}

/// Asks the broker at an address for its runtime information.
pub(crate) async fn status_of(context: &mut Context, address: &str) -> Result<Status, CliError> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
    let answered = context.cluster.ask(address, &request).await?.success()?;
    let table: KvTable = answered.body()?;
    Ok(Status(table.table))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        let row = BrokerRow {
            error: Some(String::new()),
            ..BrokerRow::default()
        };
        assert_documented("`cluster list`", &row);
    }
}
