//! Lists all broker names of the cluster, with data from their leaders.

use std::collections::BTreeMap;

use futures::future::join_all;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, BrokerData, KvTable},
};

use super::Console;
use crate::text::Rate;

/// Broker id under which a leader is registered.
pub(super) const LEADER_BROKER_ID: i64 = 0;
/// Most broker names queried. A RaftCluster has no more.
const ASKED_MAX: usize = 32;

/// A broker name with its leader's address.
pub(super) struct Broker {
    pub name: String,
    pub leader: String,
    /// Its runtime info; `None` if it does not respond.
    pub told: Option<Told>,
}

/// Runtime info of a broker.
#[derive(Debug, PartialEq)]
pub(super) struct Told {
    /// The RocketMQ release whose protocol it speaks.
    pub version: String,
    pub sent: Rate,
    pub delivered: Rate,
    /// Used part of its disk. Unit: percent.
    pub disk_percent: Option<u64>,
    /// URL of its console, if it has one.
    pub console: Option<String>,
}

/// Returns each broker name with the address of its leader.
pub(super) fn leaders(brokers: impl IntoIterator<Item = BrokerData>) -> Vec<(String, String)> {
    // A follower registered under its own name has the same messages as its leader.
    let names = brokers.into_iter();
    let names = names.filter(|broker| !broker.is_send_only());
    let leaders = names.filter_map(|mut broker| {
        let leader = broker.broker_addrs.remove(&LEADER_BROKER_ID)?;
        Some((broker.broker_name, leader))
    });
    leaders.collect()
}

/// Queries the leaders of all names concurrently.
pub(super) async fn ask(console: &Console, leaders: Vec<(String, String)>) -> Vec<Broker> {
    let access = console.access();
    let asked = leaders
        .into_iter()
        .take(ASKED_MAX)
        .map(|(name, leader)| async move {
            let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
            let answer = access.ask_broker(leader.clone(), request).await;
            let table = answer.and_then(|answer| body::decode::<KvTable>(&answer.body).ok());
            Broker {
                name,
                leader,
                told: table.map(|table| told(&table.table)),
            }
        });
    join_all(asked).await
}

fn told(table: &BTreeMap<String, String>) -> Told {
    // Each text has several rates, the first one over the last ten seconds.
    let number = |name: &str| -> Option<f64> {
        let text = table.get(name)?;
        text.split(' ').next()?.parse().ok()
    };
    // Brokers before 5.0 spell it differently.
    let delivered = number("getTransferredTps").or_else(|| number("getTransferedTps"));
    let console = table
        .get("httpAddress")
        .filter(|address| !address.is_empty());
    Told {
        version: table.get("brokerVersionDesc").cloned().unwrap_or_default(),
        sent: Rate(number("putTps").unwrap_or(0.0)),
        delivered: Rate(delivered.unwrap_or(0.0)),
        disk_percent: number("commitLogDiskRatio").map(|used| (used * 100.0).round() as u64),
        console: console.map(|address| format!("http://{address}/")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_of_any_release_are_understood() {
        let table = |rows: &[(&str, &str)]| {
            let rows = rows.iter();
            let rows = rows.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            rows.collect::<BTreeMap<_, _>>()
        };
        let java = told(&table(&[
            ("brokerVersionDesc", "V4_9_8"),
            ("putTps", "12.50 3.0 1.0"),
            ("getTransferedTps", "7.0 1.0 1.0"),
            ("commitLogDiskRatio", "0.42"),
        ]));
        let expected = Told {
            version: "V4_9_8".to_owned(),
            sent: Rate(12.5),
            delivered: Rate(7.0),
            disk_percent: Some(42),
            console: None,
        };
        assert_eq!(java, expected);
        let ours = told(&table(&[("httpAddress", "10.0.0.7:5557"), ("putTps", "?")]));
        assert_eq!(ours.console.as_deref(), Some("http://10.0.0.7:5557/"));
        assert_eq!((ours.sent, ours.disk_percent), (Rate(0.0), None));
    }

    #[test]
    fn followers_under_names_of_their_own_are_left_out() {
        let broker = |name: &str, cluster: &str, id| BrokerData {
            broker_name: name.to_owned(),
            cluster: cluster.to_owned(),
            broker_addrs: [(id, format!("{name}:1"))].into(),
            ..BrokerData::default()
        };
        let brokers = [
            broker("a", "c", 0),
            broker("a@2", "c@followers", 0),
            broker("b", "c", 2),
        ];
        assert_eq!(leaders(brokers), [("a".to_owned(), "a:1".to_owned())]);
    }
}
