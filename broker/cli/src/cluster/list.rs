//! The brokers of a cluster and their runtime information.

use std::collections::BTreeMap;

use raftmq_remoting::body::KvTable;
use raftmq_remoting::{RemotingCommand, RequestCode};
use serde::Serialize;

use super::{ListArgs, StatusArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table, or_nothing};

/// A replica of a broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerRow {
    cluster: String,
    broker: String,
    /// `brokerId`; 0 is the leader.
    id: i64,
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
    /// Copies the values that are shown from the broker's status.
    fn fill(&mut self, status: &Status) {
        self.version = status.0.get("brokerVersionDesc").cloned();
        self.put_per_second = status.put_per_second();
        self.get_per_second = status.get_per_second();
        self.disk_used = status.disk_used();
    }
}

impl Report for Vec<BrokerRow> {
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
            ]
        };
        let heading = [
            "CLUSTER", "BROKER", "ID", "ADDRESS", "VERSION", "IN/S", "OUT/S", "DISK",
        ];
        let mut table = Table::of(heading, self.iter().map(row));
        for row in self {
            if let Some(error) = &row.error {
                table.line(error);
            }
        }
        table
    }
}

pub(super) async fn list(args: &ListArgs) -> Result<(), CliError> {
    let listed = async |context: &mut Context| rows(context).await;
    args.listing.print(listed).await
}

async fn rows(context: &mut Context) -> Result<Vec<BrokerRow>, CliError> {
    let mut brokers = context.cluster.info().await?.broker_addr_table.clone();
    brokers.retain(|_, broker| !broker.is_send_only());
    let mut rows = Vec::new();
    for (name, broker) in brokers {
        for (id, address) in broker.broker_addrs {
            let mut row = BrokerRow {
                cluster: broker.cluster.clone(),
                broker: name.clone(),
                id,
                address,
                ..BrokerRow::default()
            };
            match status_of(context, &row.address).await {
                Ok(status) => row.fill(&status),
                Err(error) => row.error = Some(error.to_string()),
            }
            rows.push(row);
        }
    }
    rows.sort_by(|one, two| {
        let key = |row: &BrokerRow| (row.cluster.clone(), row.broker.clone(), row.id);
        key(one).cmp(&key(two))
    });
    Ok(rows)
}

/// Runtime information of a broker: values by RocketMQ's names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct Status(BTreeMap<String, String>);

impl Status {
    /// Returns a numeric value; the first one if the text holds several.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        let text = self.0.get(name)?;
        text.split(' ').next()?.parse().ok()
    }

    /// Messages sent to the broker, averaged over the last ten seconds: the first of three rates.
    pub(crate) fn put_per_second(&self) -> f64 {
        self.number("putTps").unwrap_or(0.0)
    }

    /// Messages consumed from the broker.
    pub(crate) fn get_per_second(&self) -> f64 {
        let found = self.number("getTransferredTps");
        // Brokers before 5.0 use another spelling.
        let found = found.or_else(|| self.number("getTransferedTps"));
        found.unwrap_or(0.0)
    }

    /// Used fraction of the disk, from 0 to 1.
    pub(crate) fn disk_used(&self) -> Option<f64> {
        self.number("commitLogDiskRatio")
    }

    /// Returns a boolean value.
    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        self.0.get(name)?.parse().ok()
    }
}

#[cfg(test)]
impl<const N: usize> From<[(&str, &str); N]> for Status {
    fn from(rows: [(&str, &str); N]) -> Self {
        let rows = rows.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self(BTreeMap::from(rows))
    }
}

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
    fn the_first_of_three_rates_is_shown() {
        let status = Status::from([
            ("brokerVersionDesc", "V4_9_8"),
            ("putTps", "12.50 3.0 1.0"),
            ("getTransferedTps", "7.0 1.0 1.0"),
            ("commitLogDiskRatio", "0.42"),
        ]);
        let mut row = BrokerRow::default();
        row.fill(&status);
        assert_eq!((row.put_per_second, row.get_per_second), (12.5, 7.0));
        assert_eq!(row.disk_used, Some(0.42));
        assert_eq!(row.version.as_deref(), Some("V4_9_8"));
        row.error = Some(String::new());
        assert_documented("`cluster list`", &row);
    }
}
