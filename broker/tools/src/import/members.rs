//! Which old members run. One that does not answer is unknown, and never counts as stopped by that alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    time::Duration,
};

use futures::future::join_all;
use raftmq_client::MASTER_ID;
use raftmq_host::net::{Net as _, TcpNet};
use tokio::time::timeout;

use super::{
    error::CommandError,
    output::say,
    rocketmq::{OldBrokers, OldConfig},
};

/// Timeout for a name server, or for connecting to a broker that should be gone. Sends pause meanwhile.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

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
        let mut others = master.ok_or_else(|| self.no_master())?.1.peers();
        for (_, config) in &running {
            others.remove(config.get("dLegerSelfId"));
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
