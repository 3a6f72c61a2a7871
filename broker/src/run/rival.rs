//! Ends the start of a restored or recovered broker if its `dLegerPeers` can serve another log. Both would
//! lead a group of their own, and clients that still know its address would store messages there.
//!
//! A broker looks after it has begun to answer, and before it lets clients in. So of two that start together, at least one
//! finds the other. It then stays down, even when the other one is away: that may have acknowledged messages since.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_config::{BrokerConfig, GroupFormation};
use raftmq_host::{net::Net, process::blocking};
use raftmq_peers::peer::discovery::look_at;
use raftmq_replica::{
    branch::messages_since_branch,
    machine::Machine,
    raft::{Consensus, descends_from, is_recovered},
};
use raftmq_store::{Disk, StoreError, note_rival, noted_rival};
use tokio::time::timeout;

use super::RunError;

/// How long a broker that has found such a peer waits to lead its own group. One that is alone does so at once.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

fn refusal(finding: &str, file: &Path) -> RunError {
    RunError::Raft(io::Error::other(format!(
        "{finding}. Keep the log that has the newer messages, and move the data folders of the others away, so that they \
         start empty. If it is this one, stop the others first, or take them off dLegerPeers for a drill, and delete {}",
        file.display()
    )))
}

/// Returns how many messages this broker has stored since its restore, if that can be told.
async fn stored(machine: &Arc<Machine>) -> Option<u64> {
    let machine = Arc::clone(machine);
    blocking(move || messages_since_branch(&machine))
        .await
        .ok()?
        .ok()?
}

fn describe(peer: &str, stored: Option<u64>) -> String {
    let since = match stored {
        Some(0) => "has stored no message since".to_owned(),
        Some(count) => format!("has stored {count} messages since, which the peer lacks"),
        None => "may have stored messages since, which the peer lacks".to_owned(),
    };
    format!(
        "this broker was restored or recovered, and peer {peer} has another log of the same group. This one {since}"
    )
}

async fn in_folder<T: Send + 'static>(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk, &Path) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, RunError> {
    let (disk, root, path) = (
        Arc::clone(disk),
        config.store_root.clone(),
        config.store_root.clone(),
    );
    let done = blocking(move || work(&*disk, &root))
        .await
        .map_err(io::Error::other)?;
    done.map_err(|source| RunError::Store { path, source })
}

/// Fails if an earlier start has found a rival. No port may be open yet, or the rival would give way in turn.
pub(super) async fn recall(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> Result<(), RunError> {
    let file = in_folder(config, disk, noted_rival).await?;
    file.map_or(Ok(()), |(file, finding)| Err(refusal(&finding, &file)))
}

/// Fails, and stops Raft, if there is a rival.
pub(super) async fn check(
    config: &BrokerConfig,
    (disk, net): (&Arc<dyn Disk>, &Arc<dyn Net>),
    (consensus, machine): (&Consensus, &Arc<Machine>),
) -> Result<(), RunError> {
    let is_listed =
        config.enable_dledger_commit_log && config.raft.formation == GroupFormation::Peers;
    let Some(own) = consensus
        .formation()
        .filter(|own| is_listed && is_recovered(own))
    else {
        return Ok(());
    };
    let Some((peer, is_replaced)) = find(config, net, &own).await else {
        return Ok(());
    };
    // Its members are certain only once it leads.
    let mut role = consensus.role();
    let _ = timeout(ELECTION_TIMEOUT, role.wait_for(|role| role.leading)).await;
    if !matches!(&consensus.members().0[..], [only] if only.id == config.raft.self_id) {
        return Ok(());
    }
    let stored = stored(machine).await;
    // The former members have come back with their old disks, after this broker has taken their place.
    if is_replaced && stored != Some(0) {
        return Ok(());
    }
    let finding = describe(peer, stored);
    let text = finding.clone();
    let noted = in_folder(config, disk, move |disk, root| {
        note_rival(disk, root, &own, &text)
    })
    .await;
    consensus.stop().await;
    Err(refusal(&finding, &noted?))
}

/// Returns the name of a peer with another log that can be served: it went on from a single broker too, or most peers have it.
/// The flag says whether `own` went on from that log.
async fn find<'a>(
    config: &'a BrokerConfig,
    net: &Arc<dyn Net>,
    own: &str,
) -> Option<(&'a str, bool)> {
    let others = config
        .raft
        .peers
        .iter()
        .filter(|peer| peer.id != config.raft.self_id);
    let looks = others.map(|peer| async move {
        let seen = look_at(config, net, &peer.address).await.ok()?;
        let other = seen
            .formation
            .filter(|other| seen.refusal.is_none() && other != own)?;
        Some((peer.name.as_str(), other))
    });
    let found = Vec::from_iter(join_all(looks).await.into_iter().flatten());
    let is_rival = |other: &String| {
        let holders = found.iter().filter(|(_, same)| same == other).count();
        is_recovered(other) && !descends_from(own, other) || 2 * holders > config.raft.peers.len()
    };
    found
        .iter()
        .find(|(_, other)| is_rival(other))
        .map(|(name, other)| (*name, descends_from(own, other)))
}
