//! Opens the data folders of stopped brokers whose group has lost its quorum for good, and makes one of them
//! continue alone.

use std::{io, path::Path, sync::Arc};

use futures::future::join_all;
use raftmq_config::BrokerConfig;
use raftmq_host::{
    net::Net,
    process::{self, random_id},
};
use raftmq_maintenance::membership::ha::{Relation, relation};
use raftmq_peers::peer::discovery::look_at;
use raftmq_replica::survivor::{Place, SurvivingLog, Survivor};
use raftmq_store::{Disk, FORMAT_VERSION, Identity, LogConfig, Recovery, StoreError};
use raftmq_tools::Survivors;

use super::{
    RunError, peer_tls,
    store::{adopt_folder_id, log_config},
};
use crate::host::Host;

/// Opens the data folder of the broker with this configuration. `config` takes the node id of the folder, as
/// at a start.
///
/// # Errors
/// When the folder is in use, belongs to another broker, or has no log or a damaged one.
pub(crate) async fn open_survivor(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
) -> Result<Survivor, RunError> {
    adopt_folder_id(config, disk).await?;
    let place = Place {
        root: config.store_root.clone(),
        log: log_config(config),
    };
    let survivor = open(place, disk).await?;
    let expected = Identity {
        cluster: config.cluster_name.clone(),
        group: config.raft.group.clone(),
        node_id: config.raft.self_id,
        incarnation: String::new(),
        format_version: FORMAT_VERSION,
    };
    let fits = survivor
        .remains()
        .identity
        .compare(&expected, &config.store_root);
    fits.map_err(in_folder(&config.store_root))?;
    Ok(survivor)
}

/// Opens the data folder of another broker of the same group, or a copy of it: its `storePathRootDir`, with
/// the log in `commitlog`.
///
/// # Errors
/// As [`open_survivor`].
async fn open_other_survivor(
    config: &BrokerConfig,
    root: &Path,
    disk: &Arc<dyn Disk>,
) -> Result<Survivor, RunError> {
    let place = Place {
        root: root.to_owned(),
        log: LogConfig {
            dir: root.join("commitlog"),
            ..log_config(config)
        },
    };
    open(place, disk).await
}

/// Gives `raftmq recover` the data folders and the network of this machine.
pub(crate) struct LocalSurvivors;

impl Survivors for LocalSurvivors {
    type Error = RunError;

    async fn open(&self, config: &mut BrokerConfig) -> Result<Survivor, RunError> {
        // Without a usable certificate, running members would look as if they were gone.
        member_net(config)?;
        open_survivor(config, &Host::of_this_machine().disk).await
    }

    async fn open_other(&self, config: &BrokerConfig, root: &Path) -> Result<Survivor, RunError> {
        open_other_survivor(config, root, &Host::of_this_machine().disk).await
    }

    async fn runs_without(&self, config: &BrokerConfig, remains: &SurvivingLog) -> bool {
        match member_net(config) {
            Ok(net) => runs_without(config, &net, remains).await,
            // The files have changed since `open`. In doubt, nothing is recovered.
            Err(_) => true,
        }
    }
}

/// Returns the network on which the broker with this configuration reaches other members.
fn member_net(config: &BrokerConfig) -> Result<Arc<dyn Net>, RunError> {
    let mut net = Host::of_this_machine().net;
    peer_tls::install(config, &mut net, &Arc::default())?;
    Ok(net)
}

/// Does the same as `raftmq recover --only-survivor` during a start, if `raftOnlySurvivor` names this data
/// folder. The folder then gets a new incarnation, so that later starts do not repeat it. An interrupted
/// recovery is completed.
///
/// # Errors
/// When the folder cannot be read, its log is damaged, or a write fails.
pub(super) async fn recover_if_configured(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    net: &Arc<dyn Net>,
) -> Result<(), RunError> {
    let Some(named) = config.only_survivor.clone() else {
        return Ok(());
    };
    let (root, reader) = (config.store_root.clone(), Arc::clone(disk));
    let read = process::blocking(move || {
        let is_begun = Recovery::read(&*reader, &root)?.is_some();
        let identity = Identity::read(&*reader, &root)?;
        let is_named = identity.is_some_and(|identity| identity.incarnation == named);
        Ok::<_, StoreError>(is_begun || is_named)
    });
    let read = read.await.map_err(io::Error::other)?;
    if !read.map_err(in_folder(&config.store_root))? {
        return Ok(());
    }
    let survivor = open_survivor(config, disk).await?;
    let remains = survivor.remains();
    if !survivor.is_interrupted() && has_quorum(config, net, remains).await {
        tracing::error!(
            "raftOnlySurvivor is ignored: enough voters of the group are running to elect a leader"
        );
        return Ok(());
    }
    tracing::warn!(
        log_end = remains.end.physical,
        "this broker becomes the only member of its group, as raftOnlySurvivor says; messages that only the others had \
         are missing"
    );
    continue_alone(config, survivor).await
}

/// Whether enough voters with this log run to elect a leader.
async fn has_quorum(config: &BrokerConfig, net: &Arc<dyn Net>, remains: &SurvivingLog) -> bool {
    let (own, voters) = (config.raft.self_id, &remains.voters);
    let votes = voters.iter().any(|voter| voter.id == own);
    usize::from(votes) + others_with_log(config, net, remains).await > voters.len() / 2
}

/// Whether the group of a stopped broker needs no survivor: enough other voters run to elect a leader, or
/// this is a slave and its master runs. They would lose what they have acknowledged since.
pub(super) async fn runs_without(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    remains: &SurvivingLog,
) -> bool {
    others_with_log(config, net, remains).await > remains.voters.len() / 2
}

/// Returns how many other voters run with the same log.
async fn others_with_log(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    remains: &SurvivingLog,
) -> usize {
    let (own, voters) = (config.raft.self_id, &remains.voters);
    let is_configured = |address: &String| {
        config
            .raft
            .peers
            .iter()
            .any(|peer| peer.address == *address)
    };
    if config.enable_dledger_commit_log && !voters.iter().any(|voter| is_configured(&voter.address))
    {
        // The whole group was copied or moved. Brokers at the old addresses belong to the original.
        return 0;
    }
    let others = voters.iter().filter(|voter| voter.id != own);
    let looks = others.map(|voter| look_at(config, net, &voter.address));
    let seen = join_all(looks).await;
    let with_log = seen.iter().flatten().filter(|seen| {
        let (ours, theirs) = (remains.formation.as_deref(), seen.formation.as_deref());
        // A broker with an empty data folder does not count.
        theirs.is_some() && relation(ours, theirs) == Relation::Same
    });
    with_log.count()
}

/// Rewrites the data folder so that its broker is the only member of its group.
///
/// # Errors
/// When a write fails. It can be repeated then, and after a crash.
pub(super) async fn continue_alone(
    config: &BrokerConfig,
    survivor: Survivor,
) -> Result<(), RunError> {
    let address = config.ha_address();
    let done = process::blocking(move || survivor.continue_alone(&address, random_id)).await;
    let kept = done.map_err(io::Error::other)?;
    let kept = kept.map_err(in_folder(&config.store_root))?;
    tracing::info!(kept = %kept.display(), "kept copies of the changed files");
    Ok(())
}

async fn open(place: Place, disk: &Arc<dyn Disk>) -> Result<Survivor, RunError> {
    let (root, disk) = (place.root.clone(), Arc::clone(disk));
    let opened = process::blocking(move || Survivor::open(disk, place)).await;
    opened.map_err(io::Error::other)?.map_err(in_folder(&root))
}

fn in_folder(root: &Path) -> impl Fn(StoreError) -> RunError {
    move |source| RunError::Store {
        path: root.to_owned(),
        source,
    }
}
