//! Conflicts between masters of one broker name that only an administrator can resolve: a master that this
//! broker had replaced leads again, or other slaves still hear their master.

use std::{sync::Arc, time::Duration};

use raftmq_config::BrokerConfig;
use raftmq_host::{clock::utc, net::Net};
use raftmq_maintenance::membership::ha::{
    HaRole, Relation, RoleKeeper,
    find::{self, Discovery, Master, Other, Silence},
    relation,
};
use raftmq_replica::raft::is_recovered;
use raftmq_store::{Disk, SavedRole, read_formation};
use tokio::time::{Instant, sleep};

use super::{on_disk, settle};
use crate::run::{RunError, open_survivor};

/// How much newer the newest message of the other master must be. Before that time, name servers know the
/// promoted master, and the old one finds it there. Unit: ms.
const AWAY_MS: u64 = 120_000;
/// Timeout for name servers. The network of a machine that has just started may not be up yet.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often slaves are asked whether they hear the master: one that has just died counts as heard for two
/// seconds.
const HEARD_TRIES: u32 = 4;

/// Like [`settle`]. In addition, refuses to start a promoted master that was away if the former master has
/// led since. The broker that gives way moves its messages aside, so an administrator must choose. This is
/// checked before the Raft port opens; otherwise the other broker would see this log and give way.
///
/// # Errors
/// As [`settle`], and when an administrator has to choose.
pub(crate) async fn begin(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    net: &Arc<dyn Net>,
    client_net: Arc<dyn Net>,
    now_ms: u64,
) -> Result<RoleKeeper, RunError> {
    let keeper = Box::pin(settle(config, disk, net, client_net, now_ms)).await?;
    // Clients do not reach the old master at that address until the new one's data was given up.
    let is_kept = config.addresses.leader_service_address.is_some();
    if config.enable_dledger_commit_log || is_kept {
        return Ok(keeper);
    }
    if !config.namesrv_addrs.is_empty() {
        Box::pin(check_return(config, &keeper, disk, now_ms)).await?;
        return Ok(keeper);
    }
    // It was started without name servers in order to ask none: an administrator has chosen its log.
    let note = on_disk(config, disk, |disk, root, _| SavedRole::read(disk, &root));
    if note.await?.is_some_and(|note| note.refusal.is_some()) {
        keeper.note(HaRole::of(config), None).await?;
    }
    Ok(keeper)
}

async fn check_return(
    config: &mut BrokerConfig,
    keeper: &RoleKeeper,
    disk: &Arc<dyn Disk>,
    now_ms: u64,
) -> Result<(), RunError> {
    let read = on_disk(config, disk, |disk, root, _| {
        Ok((read_formation(disk, &root)?, SavedRole::read(disk, &root)?))
    });
    let (formation, note) = read.await?;
    let note = note.unwrap_or_default();
    // A broker that died right after its promotion has not saved yet that it is the master.
    let may_lead = !config.is_slave() || note.wanted.is_some() || note.refusal.is_some();
    let is_new = note.wanted_until_ms > now_ms;
    let formation = formation.filter(|formation| may_lead && !is_new && is_recovered(formation));
    let Some(formation) = formation else {
        return Ok(());
    };
    let mut other = replaced_master(config, &*keeper.discovery, &formation).await;
    if matches!(other, Ok(None)) && note.refusal.is_none() {
        return Ok(());
    }
    let newest_ms = match open_survivor(config, disk).await {
        Ok(survivor) => {
            let (id, remains) = (config.raft.self_id, survivor.remains());
            if remains.voters.iter().any(|voter| voter.id != id) {
                return Ok(());
            }
            remains.last_message_ms
        }
        Err(error) => {
            tracing::warn!(%error, "failed to read the time of the newest message of this broker");
            0
        }
    };
    // A short restart must not take long.
    let was_away = now_ms.saturating_sub(newest_ms) > AWAY_MS;
    if let Err(silence) = &other
        && was_away
    {
        tracing::warn!(
            "{silence}: the master that this broker had replaced may be leading again. Waiting up to {} s for an \
             answer",
            PATIENCE.as_secs()
        );
    }
    let begun = Instant::now();
    while other.is_err() && was_away && begun.elapsed() < PATIENCE {
        sleep(find::ASK_PAUSE).await;
        other = replaced_master(config, &*keeper.discovery, &formation).await;
    }
    let other = other.ok().flatten();
    let newer = other.filter(|other| other.newest_message_ms > newest_ms + AWAY_MS);
    let reason = match (newer, note.refusal) {
        (Some(other), _) => two_logs(&config.broker_name, &other, newest_ms),
        // The other master may be away only for a moment, and must not lose its messages because of that.
        (None, Some(refusal)) => refusal,
        (None, None) => return Ok(()),
    };
    let note = SavedRole {
        configured: keeper.configured().to_string(),
        part: HaRole::of(config).to_string(),
        refusal: Some(reason.clone()),
        ..SavedRole::default()
    };
    on_disk(config, disk, move |disk, root, _| note.write(disk, &root)).await?;
    Err(RunError::Role(reason))
}

/// Returns a running master from whose log this one, with formation id `own`, was continued.
async fn replaced_master(
    config: &BrokerConfig,
    discovery: &dyn Discovery,
    own: &str,
) -> Result<Option<Master>, Silence> {
    for master in discovery.masters(config).await? {
        let Some(replicates) = &master.replicates else {
            continue;
        };
        let seen = discovery.look_at(config, replicates).await;
        let theirs = seen.ok().and_then(|seen| seen.formation);
        if relation(theirs.as_deref(), Some(own)) == Relation::Successor {
            return Ok(Some(master));
        }
    }
    Ok(None)
}

fn two_logs(name: &str, other: &Master, newest_ms: u64) -> String {
    format!(
        "{name} has two logs, and an administrator has to choose one: the newest message of the master at {} is from \
         {}; that of this broker, which had replaced it and then was away, is from {}. To continue with the log of the \
         master, move the data of this broker away and start it as a slave. To continue with the log of this broker, \
         stop the master, start this one once with an empty namesrvAddr, and then both as usual",
        other.address,
        utc(other.newest_message_ms),
        utc(newest_ms)
    )
}

/// Returns the other brokers of the name, for a slave that its configuration file promotes.
///
/// # Errors
/// When one of them hears the master, even if this broker cannot reach it.
pub(super) async fn await_others(
    config: &BrokerConfig,
    discovery: &dyn Discovery,
) -> Result<Vec<Other>, RunError> {
    let why = "only a name server can tell whether another broker is the master, or has more of the log than this \
               slave, which its configuration file makes the master. This broker waits for one to answer. To promote \
               it without asking, start it once with an empty namesrvAddr";
    let mut tries = 0;
    loop {
        let others = find::await_others(config, discovery, why).await;
        let Some(slave) = others.iter().find(|other| other.hears_master) else {
            return Ok(others);
        };
        tries += 1;
        if tries == HEARD_TRIES {
            return Err(RunError::Role(format!(
                "the master of {} is running: the slave at {} hears from it. Stop the master before you promote this \
                 slave",
                config.broker_name, slave.address
            )));
        }
        sleep(find::ASK_PAUSE).await;
    }
}
