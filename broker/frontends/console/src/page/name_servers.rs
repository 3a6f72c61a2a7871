//! What the name servers tell clients, and whether it is correct.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_client::MASTER_ID;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, ClusterInfo},
};
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    key_values::{self, KeyRow, ORDERED_TOPICS},
    render,
};
use crate::{
    read::{Found, page_of},
    text::encoded,
};

/// Selects the part of the key-value configuration to show.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    namespace: String,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "name_servers.html")]
struct NameServersPage {
    frame: Frame,
    servers: Vec<Server>,
    namespace: String,
    keys: Found<KeyRow>,
}

impl NameServersPage {
    fn query(&self) -> String {
        format!("namespace={}", encoded(&self.namespace))
    }
}

struct Server {
    address: String,
    /// Its broker names; `None` if it does not respond.
    brokers: Option<Vec<BrokerRow>>,
}

/// A broker name as registered with a name server.
#[derive(Debug, PartialEq, Eq)]
struct BrokerRow {
    cluster: String,
    name: String,
    /// Address to which clients send; `None` if no leader is registered.
    leader: Option<String>,
    /// Other replicas with their broker ids.
    others: Vec<(i64, String)>,
    /// Whether it is a follower registered under its own name (`sendThroughFollowers`), which
    /// forwards sends to the leader.
    is_follower: bool,
    /// What is wrong, as far as this broker can tell.
    problem: Option<&'static str>,
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let namespace = match options.namespace.trim() {
        "" => ORDERED_TOPICS.to_owned(),
        namespace => namespace.to_owned(),
    };
    let overview = console.overview_with_view().await;
    let settings = console.access().settings();
    let leader = overview.leader().and_then(|member| member.report.as_ref());
    let leader = leader.map(|report| report.broker_address.clone());
    let expected = settings.leader_service.clone().or(leader);
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
    let routes = console.access().ask_name_servers(request);
    let (answers, keys) = tokio::join!(routes, key_values::keys(&console, &namespace));
    let told = answers.into_iter().map(|(address, answer)| {
        let told = answer.and_then(|answer| body::decode::<ClusterInfo>(&answer.body).ok());
        (address, told)
    });
    let told: Vec<(String, Option<ClusterInfo>)> = told.collect();
    let servers = told.into_iter().map(|(address, told)| {
        let own = (settings.broker.as_str(), expected.as_deref());
        Server {
            address,
            brokers: told.map(|told| rows(told, own)),
        }
    });
    let tab = ("/name-servers", "Name servers");
    let frame = Frame::new(&console, &headers, &overview, tab);
    let page = NameServersPage {
        servers: servers.collect(),
        namespace,
        keys: page_of(keys, options.page),
        frame: frame.with_notice(options.done.as_deref()),
    };
    render(&page.frame, &page)
}

/// Returns the rows of a name server. `own` is the name of this group and the address of its leader.
fn rows(told: ClusterInfo, (own, expected): (&str, Option<&str>)) -> Vec<BrokerRow> {
    let brokers = told.broker_addr_table.into_values().map(|mut broker| {
        let leader = broker.broker_addrs.remove(&MASTER_ID);
        let is_wrong =
            broker.broker_name == own && expected.is_some() && leader.as_deref() != expected;
        BrokerRow {
            problem: match &leader {
                None => Some("Producers find no leader."),
                Some(_) if is_wrong => Some("Another member leads now."),
                Some(_) => None,
            },
            leader,
            is_follower: broker.is_send_only(),
            cluster: broker.cluster,
            name: broker.broker_name,
            others: broker.broker_addrs.into_iter().collect(),
        }
    });
    brokers.collect()
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::BrokerData;

    use super::*;

    #[test]
    fn a_route_that_leads_nowhere_is_named() {
        let problem = |own: &str, addresses: &[(i64, &str)], expected| {
            let broker = BrokerData {
                broker_name: "a".to_owned(),
                broker_addrs: addresses
                    .iter()
                    .map(|(id, at)| (*id, (*at).to_owned()))
                    .collect(),
                ..BrokerData::default()
            };
            let told = ClusterInfo {
                broker_addr_table: [("a".to_owned(), broker)].into(),
                ..ClusterInfo::default()
            };
            rows(told, (own, expected))[0].problem
        };
        let both = [(0, "n1:1"), (2, "n2:1")];
        assert_eq!(problem("a", &both, Some("n1:1")), None);
        assert_eq!(
            problem("a", &both, Some("n2:1")),
            Some("Another member leads now.")
        );
        // This broker does not know the leaders of other groups.
        assert_eq!(problem("b", &both, Some("n2:1")), None);
        assert_eq!(problem("a", &both, None), None);
        assert_eq!(
            problem("a", &both[1..], None),
            Some("Producers find no leader.")
        );
    }
}
