//! Which old members run. One that does not answer is unknown, and never counts as stopped by that alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    time::Duration,
};

use futures::future::join_all;
use raftmq_client::MASTER_ID;
use raftmq_host::net::{Net as _, TcpNet};
use raftmq_remoting::{RemotingCommand, RequestCode, body};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::{
    error::CommandError,
    output::say,
    rocketmq::{OldBrokers, OldConfig},
};

/// Timeout for a name server, or for connecting to a broker that should be gone. Sends pause meanwhile.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const SUCCESSOR_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Listens,
    /// Its machine says that nothing listens there.
    Stopped,
    Silent,
}

pub(super) async fn presence(address: &str) -> Presence {
    match timeout(PROBE_TIMEOUT, TcpNet.connect(address)).await {
        Ok(Ok(_)) => Presence::Listens,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Presence::Stopped,
        _ => Presence::Silent,
    }
}

pub(super) async fn presences<'a>(
    addresses: impl IntoIterator<Item = &'a String>,
) -> Vec<(&'a String, Presence)> {
    let probe = async |address: &'a String| (address, presence(address).await);
    join_all(addresses.into_iter().map(probe)).await
}

fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReplicasByName {
    replicas_info_table: BTreeMap<String, Replicas>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Replicas {
    in_sync_replicas: Vec<Replica>,
    not_in_sync_replicas: Vec<Replica>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Replica {
    #[serde(alias = "address")]
    broker_address: String,
}

/// The members of a broker name before a cut-over.
#[derive(Debug)]
pub(super) struct Members {
    /// Address and configuration of those that run, the master first.
    pub(super) running: Vec<(String, OldConfig)>,
    /// The machines of all that are not gone.
    pub(super) hosts: BTreeSet<String>,
}

impl Members {
    pub(super) fn addresses(&self) -> Vec<String> {
        Vec::from_iter(self.running.iter().map(|(address, _)| address.clone()))
    }
}

impl OldBrokers {
    /// Finds the members. Fails unless each runs, is stopped, or is on one of the hosts that are `gone`.
    pub(super) async fn members(&self, gone: &[String]) -> Result<Members, CommandError> {
        let registered = self.registered().await?;
        let is_gone = |address: &str| {
            gone.iter()
                .any(|one| one == host_of(address) || one == address)
        };
        let unknown = |address: &str| {
            CommandError::Refused(format!(
                "the member of {} at {address} does not answer, and could take sends later. If it is gone for good, add \
                 --gone {}",
                self.broker_name,
                host_of(address)
            ))
        };
        let (mut running, mut hosts) = (Vec::new(), BTreeSet::new());
        for (address, presence) in presences(registered.values()).await {
            match presence {
                Presence::Listens => running.push((address.clone(), self.config(address).await?)),
                Presence::Silent if is_gone(address) => continue,
                Presence::Silent => return Err(unknown(address)),
                Presence::Stopped => {}
            }
            hosts.insert(host_of(address).to_owned());
        }
        let master = running.first();
        let master = master.filter(|(address, _)| Some(address) == registered.get(&MASTER_ID));
        let (_, master) = master.ok_or_else(|| self.no_master())?;
        let mut others = master.peers();
        others.extend(
            self.replicas(master)
                .await?
                .into_iter()
                .map(|one| (one.clone(), one)),
        );
        for (address, config) in &running {
            others.remove(config.get("dLegerSelfId"));
            others.remove(address);
        }
        for (address, presence) in presences(others.values()).await {
            match presence {
                Presence::Stopped => say(format_args!(
                    "warning: the member at {address} is stopped, so it is not made to refuse sends; never start it again"
                )),
                _ if is_gone(address) => continue,
                _ => return Err(unknown(address)),
            }
            hosts.insert(host_of(address).to_owned());
        }
        Ok(Members { running, hosts })
    }

    /// Returns the addresses of all members that a controller could elect.
    async fn replicas(&self, master: &OldConfig) -> Result<Vec<String>, CommandError> {
        let is_controlled = master.get("enableControllerMode") == "true";
        let controllers = master
            .get("controllerAddr")
            .split(';')
            .filter(|_| is_controlled);
        let request = RemotingCommand::request(RequestCode::CONTROLLER_GET_SYNC_STATE_DATA);
        let (request, mut failure) = (request.with_body(body::encode(&[&self.broker_name])), None);
        for controller in controllers {
            if presence(controller).await == Presence::Stopped {
                continue;
            }
            let answer = self.call(controller, request.clone()).await;
            match answer.and_then(|answer| answer.body::<ReplicasByName>()) {
                Ok(mut all) => {
                    let own = all
                        .replicas_info_table
                        .remove(&self.broker_name)
                        .unwrap_or_default();
                    let replicas = own
                        .in_sync_replicas
                        .into_iter()
                        .chain(own.not_in_sync_replicas);
                    return Ok(replicas.map(|one| one.broker_address).collect());
                }
                Err(error) => {
                    failure = Some(CommandError::Call(
                        "ask the controller for the old members",
                        error,
                    ))
                }
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    /// Whether members that were fenced have stopped. A silent one has once the name servers have dropped it, as a pod has.
    pub(super) async fn have_stopped(&self, addresses: &BTreeSet<String>) -> bool {
        let mut found = presences(addresses).await;
        found.retain(|(_, presence)| *presence != Presence::Stopped);
        if found
            .iter()
            .any(|(_, presence)| *presence == Presence::Listens)
        {
            return false;
        }
        let are_dropped = |registered: BTreeMap<i64, String>| {
            (registered.values()).all(|own| found.iter().all(|(address, _)| *address != own))
        };
        found.is_empty() || self.registered().await.is_ok_and(are_dropped)
    }

    /// Waits until the name servers have a master again, which is the new group's.
    pub(super) async fn await_successor(&self, limit: Duration) -> Result<(), CommandError> {
        let registered = async {
            loop {
                if let Ok(master) = self.master().await
                    && presence(&master).await != Presence::Stopped
                {
                    return;
                }
                sleep(SUCCESSOR_POLL).await;
            }
        };
        timeout(limit, registered).await.map_err(|_| {
            CommandError::Refused(format!(
                "the new brokers of {} have the verified log, but have not registered at the old name servers within \
                 {limit:?}; see their logs and their namesrvAddr, and then repeat this command",
                self.broker_name
            ))
        })
    }

    /// Refuses while a registered member other than `own` may serve. Its folder may not be given, or be given as a copy.
    pub(super) async fn check_unregistered(&self, own: Option<&str>) -> Result<(), CommandError> {
        if self.name_servers.addresses().is_empty() {
            return Ok(());
        }
        let Ok(Ok(registered)) = timeout(PROBE_TIMEOUT, self.registered()).await else {
            say(
                "warning: the name servers do not say whether an old member still serves; make sure that none does",
            );
            return Ok(());
        };
        let others = registered
            .values()
            .filter(|address| Some(address.as_str()) != own);
        let name = &self.broker_name;
        for (address, presence) in presences(others).await {
            match presence {
                Presence::Listens => {
                    return Err(CommandError::StillServes(name.clone(), address.clone()));
                }
                Presence::Silent => {
                    return Err(CommandError::Refused(format!(
                        "the name servers have a broker of {name} at {address}, which cannot be reached from here, and may \
                         still serve. They drop it within two minutes after it has stopped"
                    )));
                }
                Presence::Stopped => {}
            }
        }
        Ok(())
    }
}
