//! Finds the other brokers of a broker name through the name servers, and asks them for their state, mostly at their
//! client ports. An empty registration is an answer; silent name servers are not.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use raftmq_config::{BrokerConfig, Properties};
use raftmq_host::net::{Net, resolve};
use raftmq_maintenance::membership::ha::{
    Candidate, TurnResponse,
    find::{Discovery, Master, Other, Silence},
};
use raftmq_namesrv::{LEADER_BROKER_ID, Routes};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo},
};
use raftmq_replica::raft::{Consensus, Seen, Visitor, see};
use tokio::time::timeout;

use super::{
    ha_status::{CUT_OFF_SLAVE, HaRuntimeInfo, NEWEST_MESSAGE},
    membership::{TURN, ask_at},
};

/// Timeout for resolving a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks over a network, on new connections each time.
#[derive(Debug)]
pub struct NetDiscovery {
    /// Reaches Raft ports.
    raft: Arc<dyn Net>,
    /// Reaches name servers and client ports.
    client: Arc<dyn Net>,
    /// Whether a Raft port was unreachable since the masters were last asked.
    is_cut_off: AtomicBool,
}

impl NetDiscovery {
    pub fn new(net: &Arc<dyn Net>) -> Self {
        Self {
            raft: Arc::clone(net),
            client: Arc::clone(net),
            is_cut_off: AtomicBool::new(false),
        }
    }

    /// Uses another network for name servers and client ports, which have their own TLS settings.
    #[must_use]
    pub fn with_client_net(self, client: Arc<dyn Net>) -> Self {
        Self { client, ..self }
    }
}

impl Discovery for NetDiscovery {
    fn others<'a>(
        &'a self,
        config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<Vec<Other>, Silence>> {
        Box::pin(others(config, &self.client))
    }

    fn masters<'a>(
        &'a self,
        config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<Vec<Master>, Silence>> {
        let is_cut_off = self.is_cut_off.swap(false, Ordering::Relaxed);
        Box::pin(masters(config, &self.client, is_cut_off))
    }

    fn look_at<'a>(
        &'a self,
        config: &'a BrokerConfig,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Seen>> {
        Box::pin(async move {
            let seen = look_at(config, &self.raft, address).await;
            self.is_cut_off.store(seen.is_err(), Ordering::Relaxed);
            seen
        })
    }

    fn turn_at<'a>(
        &'a self,
        consensus: &'a Consensus,
        address: &'a str,
        question: &'a Candidate,
        limit: Duration,
    ) -> BoxFuture<'a, Option<TurnResponse>> {
        // The request does not come from a client.
        let nobody = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let asked = ask_at(consensus, nobody, address, TURN, question, limit);
        Box::pin(async move { asked.await.ok().flatten() })
    }
}

/// Asks the node at a Raft address for the identity of its log.
pub async fn look_at(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    address: &str,
) -> Result<Seen, io::Error> {
    let visitor = Visitor {
        cluster: &config.cluster_name,
        group: &config.raft.group,
        node_id: config.raft.self_id,
    };
    see(net, visitor, address).await
}

fn servers(config: &BrokerConfig, net: &Arc<dyn Net>) -> Routes {
    Routes::of_broker(Arc::clone(net), config)
}

/// Returns broker id and address of the other brokers with this broker's name. With `leaderServiceAddress`,
/// the address of the master is that one, whichever broker it leads to.
async fn registered(
    config: &BrokerConfig,
    servers: &Routes,
) -> Result<BTreeSet<(i64, String)>, Silence> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
    let (mut tables, mut silent, mut is_told) = (Vec::new(), Vec::new(), false);
    let answers = servers.ask_all(&request).await.into_iter();
    // Concurrently: on Kubernetes there are names for nine name servers, most of which do not resolve.
    let answers = answers.map(|(server, answer)| async move {
        let is_inside = is_inside(config, &server).await;
        (server, answer, is_inside)
    });
    for (server, answer, is_inside) in join_all(answers).await {
        let answer = answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0);
        match answer.and_then(|answer| body::decode::<ClusterInfo>(&answer.body).ok()) {
            Some(table) => {
                tables.push(table);
                is_told |= !is_inside;
            }
            None if is_inside => {}
            None => silent.push(server),
        }
    }
    let brokers = tables.into_iter();
    let brokers = brokers.filter_map(|mut info| info.broker_addr_table.remove(&config.broker_name));
    let of_cluster = brokers.filter(|brokers| brokers.cluster == config.cluster_name);
    let own = config.addresses.broker();
    let others = of_cluster
        .flat_map(|brokers| brokers.broker_addrs)
        .filter(|(_, address)| *address != own);
    let others: BTreeSet<_> = others.collect();
    // The service address may lead to this very broker.
    let service = config.addresses.leader();
    let is_told = is_told || others.iter().any(|(_, address)| *address != service);
    match !is_told && !silent.is_empty() {
        true => Err(Silence(silent)),
        false => Ok(others),
    }
}

/// Whether a name server is the embedded one. It starts with the broker, and then knows no other broker yet.
async fn is_inside(config: &BrokerConfig, server: &str) -> bool {
    let port = server
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none() || port != config.namesrv_port {
        return false;
    }
    let Ok(Ok(found)) = timeout(RESOLVE_TIMEOUT, resolve(server)).await else {
        return false;
    };
    let own = timeout(RESOLVE_TIMEOUT, resolve(&config.addresses.broker())).await;
    let own = own.ok().and_then(Result::ok).map(|own| own.ip());
    let (ip, bound) = (found.ip(), config.addresses.bind_address);
    ip.is_loopback() || ip == bound || own == Some(ip)
}

/// Returns the other brokers with this broker's name.
///
/// # Errors
/// When no name server answers.
async fn others(config: &BrokerConfig, net: &Arc<dyn Net>) -> Result<Vec<Other>, Silence> {
    let servers = &servers(config, net);
    let mut registered = registered(config, servers).await?;
    let service = config.addresses.leader();
    registered.retain(|(_, address)| *address != service);
    let asked = registered.into_iter().map(|(id, address)| async move {
        if !has_name(config, servers, &address).await.unwrap_or(true) {
            return None;
        }
        let request = RemotingCommand::request(RequestCode::GET_BROKER_HA_STATUS);
        let Some(answer) = servers.ask_at(&address, request).await else {
            return Some(Other {
                address,
                is_silent: true,
                ..Other::default()
            });
        };
        if answer.code != ResponseCode::SUCCESS.0 {
            // Only its id tells its role.
            let refusal = refusal(&address, &answer);
            return Some(Other {
                address,
                is_silent: refusal.is_some(),
                refusal,
                is_master: is_master(id),
                ..Other::default()
            });
        }
        let told: HaRuntimeInfo = body::decode(&answer.body).ok()?;
        let as_slave = told.ha_client_runtime_info.max_offset;
        Some(Other {
            address,
            is_master: told.master,
            log_end: told.master_commit_log_max_offset.max(as_slave),
            hears_master: told.ha_client_runtime_info.activated,
            is_silent: false,
            refusal: None,
        })
    });
    Ok(join_all(asked).await.into_iter().flatten().collect())
}

/// Returns why a broker does not tell its state. One that does not know the request is a RocketMQ broker before 5.0,
/// which has none of this log. After any other error, it may have all of it.
fn refusal(address: &str, answer: &RemotingCommand) -> Option<String> {
    let advice = match ResponseCode(answer.code) {
        ResponseCode::SUCCESS | ResponseCode::REQUEST_CODE_NOT_SUPPORTED => return None,
        ResponseCode::NO_PERMISSION => {
            "; give all brokers the same innerClientAuthenticationCredentials"
        }
        _ => "",
    };
    let (code, remark) = (answer.code, answer.remark.as_deref().unwrap_or_default());
    Some(format!(
        "the broker at {address} refuses this one with code {code}, {remark:?}{advice}"
    ))
}

fn is_master(id: i64) -> bool {
    u64::try_from(id) == Ok(LEADER_BROKER_ID)
}

/// Whether the broker at an address has the same name as this one, or `None` if it does not answer. Name
/// servers remember a lost broker for minutes, and another one may have its address by now.
async fn has_name(config: &BrokerConfig, servers: &Routes, address: &str) -> Option<bool> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
    let answer = servers.ask_at(address, request).await?;
    let told = Properties::parse(&String::from_utf8_lossy(&answer.body), address);
    Some(told.is_ok_and(|told| {
        let name = told.get("brokerName");
        name.is_none_or(|name| name == config.broker_name)
    }))
}

/// Returns the other masters of this broker's name that the name servers know. A slave that `is_cut_off` says so, since
/// nobody else knows of it before it has joined.
///
/// # Errors
/// When no name server answers.
async fn masters(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    is_cut_off: bool,
) -> Result<Vec<Master>, Silence> {
    let servers = &servers(config, net);
    let registered = registered(config, servers).await?;
    let masters = registered.into_iter().filter(|(id, _)| is_master(*id));
    let asked = masters.map(|(_, address)| async move {
        let mut request = RemotingCommand::request(RequestCode::EXCHANGE_BROKER_HA_INFO);
        if is_cut_off && config.is_slave() {
            request
                .ext_fields
                .insert(CUT_OFF_SLAVE, config.ha.broker_id);
        }
        let answer = servers.ask_at(&address, request).await;
        let told = |key: &str| {
            let value = answer.as_ref()?.ext_fields.get(key)?;
            Some(value.to_owned())
        };
        let newest = told(NEWEST_MESSAGE).and_then(|ms| ms.parse().ok());
        Master {
            refusal: answer.as_ref().and_then(|answer| refusal(&address, answer)),
            address,
            replicates: told("masterHaAddress"),
            newest_message_ms: newest.unwrap_or(0),
        }
    });
    Ok(join_all(asked).await)
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::memory::MemoryNet;

    use super::*;

    #[tokio::test]
    async fn silent_name_servers_are_not_taken_for_an_answer() {
        let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
        let found = |text: &str| {
            let text = format!("brokerIP1=127.0.0.1\n{text}");
            let config = BrokerConfig::parse(&text, "broker.conf").unwrap().0;
            let net = Arc::clone(&net);
            async move { others(&config, &net).await }
        };
        let silence = Silence(vec!["127.0.0.1:2".to_owned()]);
        assert_eq!(
            found("namesrvAddr=127.0.0.1:2\n").await,
            Err(silence.clone())
        );
        assert_eq!(silence.to_string(), "no name server answers at 127.0.0.1:2");
        // There is no name server to ask, or only the embedded one, which starts with this broker.
        let nobody = [
            "",
            "embeddedNamesrvPort=9876\n",
            "embeddedNamesrvPort=9876\nnamesrvAddr=127.0.0.1:9876\n",
        ];
        for text in nobody {
            assert_eq!(found(text).await, Ok(Vec::new()), "{text}");
        }
        let both = "embeddedNamesrvPort=9876\nnamesrvAddr=127.0.0.1:9876;127.0.0.1:2\n";
        assert_eq!(found(both).await, Err(silence));
    }
}
