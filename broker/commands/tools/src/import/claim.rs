//! Keeps the empty members of a new group from forming it without the one that an import has filled.
//!
//! They have nothing in common with that one but the name servers, so the import leaves its address there.

use std::time::Duration;

use raftmq_config::{BrokerConfig, GroupFormation};
use raftmq_remoting::request;
use raftmq_replica::layout::checkpoint_folder;
use raftmq_store::{RealDisk, has_data};
use tokio::time::{sleep, timeout};

use super::{
    members::{PROBE_TIMEOUT, Presence, presences},
    output::say,
    rocketmq::OldBrokers,
};

const NAMESPACE: &str = "RAFTMQ_IMPORT";
const POLL: Duration = Duration::from_millis(200);

/// Returns the Raft addresses of this broker and of the others, if it forms its group with them.
fn peers(config: &BrokerConfig) -> Option<(&String, Vec<&String>)> {
    let raft = &config.raft;
    let own = raft.peers.iter().find(|peer| peer.id == raft.self_id)?;
    let others = raft.peers.iter().filter(|peer| peer.id != own.id);
    let others = Vec::from_iter(others.map(|peer| &peer.address));
    let is_listed = config.enable_dledger_commit_log && raft.formation == GroupFormation::Peers;
    (is_listed && !others.is_empty() && !config.namesrv_addrs.is_empty())
        .then_some((&own.address, others))
}

/// Says that the log is imported into this broker.
pub(super) async fn announce(old: &OldBrokers, config: &BrokerConfig) {
    let Some((own, _)) = peers(config) else {
        return;
    };
    let request = request::put_value(NAMESPACE, &config.broker_name, own);
    let told = timeout(PROBE_TIMEOUT, old.name_servers.tell_all(&request)).await;
    if !matches!(told, Ok(Ok(_))) {
        say(
            "warning: not all name servers know of this import, so start the other new brokers only after this one",
        );
    }
}

pub(super) async fn withdraw(old: &OldBrokers, config: &BrokerConfig) {
    if peers(config).is_some() {
        let request = request::delete_value(NAMESPACE, &config.broker_name);
        // One that stays only makes a new group wait for this member.
        let _ = timeout(PROBE_TIMEOUT, old.name_servers.tell_all(&request)).await;
    }
}

/// Makes an empty broker wait until a peer runs, if the log is imported into one. Its start then finds that log.
pub(super) async fn await_importer(config: &BrokerConfig) {
    let (root, log) = (&config.store_root, &config.store_commitlog);
    let is_empty = matches!(
        has_data(&RealDisk, root, (log, &checkpoint_folder(root))),
        Ok(false)
    );
    let Some((_, others)) = peers(config).filter(|_| is_empty && !config.restore.from_import)
    else {
        return;
    };
    // The start reports what is wrong with the credentials.
    let Ok(old) = OldBrokers::of(config) else {
        return;
    };
    let request = request::value(NAMESPACE, &config.broker_name);
    let Ok(Ok(answer)) = timeout(PROBE_TIMEOUT, old.name_servers.ask(&request)).await else {
        return;
    };
    let importer = answer.command.ext_fields.text("value");
    let mut has_said = false;
    while others.iter().any(|address| *address == importer) {
        let found = presences(others.iter().copied()).await;
        if found
            .iter()
            .any(|(_, presence)| *presence == Presence::Listens)
        {
            return;
        }
        if !std::mem::replace(&mut has_said, true) {
            tracing::warn!(
                "waiting for the member at {importer}, into which the log of this broker name is imported"
            );
        }
        sleep(POLL).await;
    }
}
