//! The role of a broker without `dLegerPeers`: master or slave. Compares the configuration file with the data
//! folder and with the other brokers of the same name, before the log is opened.
//!
//! ```text
//!   brokerRole   data folder       result
//!   SLAVE        empty             gets a node id of its own, and joins its master
//!                has a log         joins with that log; if the master's log went on without this broker, it
//!                                  starts over, and the old data is kept aside
//!   *_MASTER     empty             begins a log, unless another broker of the name has one; waits for a name
//!                                  server that can tell
//!                a master's log    leads; becomes a slave if a slave was promoted in its place; waits while no
//!                                  broker can tell; see also `rivals`
//!                a slave's log     is promoted to the only member of a new group, with all the data it has,
//!                                  unless its master runs, or another slave hears the master or has more data
//! ```
//! The table applies to a new or changed file. If `brokerRole` and `brokerId` are the same as at the last
//! start, the log determines the master, see [`RoleKeeper`].
//!
//! There are no elections in this mode, so two masters are always an administrator's mistake. Each refusal says
//! what to do.

mod rivals;
mod votes;

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use raftmq_config::{BrokerConfig, BrokerRole, slave_node_id, slave_of_node};
use raftmq_host::{
    net::Net,
    process::{blocking, random_number},
};
use raftmq_maintenance::membership::{
    MembershipService,
    ha::{
        HaRole, Reasons, Relation, RoleKeeper,
        claim::{Claim, check_only, check_promotion, second_master},
        find::{self, Discovery, Other},
        master::{self, Place},
        relation,
    },
};
use raftmq_peers::peer::discovery::NetDiscovery;
use raftmq_replica::raft::{Consensus, Location};
use raftmq_store::{
    Disk, Identity, SavedRole, StoreError, check_log_present, discard_log, is_setting_aside,
    read_formation, set_aside,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

pub(super) use self::rivals::begin;
use self::votes::{check_port, check_vote};
use super::{
    RunError, open_survivor,
    store::adopt_folder_id,
    survivor::{continue_alone, recover_if_configured},
    waiting::Waiting,
};

/// How long a master with a `leaderServiceAddress` waits for brokers that could know of a successor. On
/// Kubernetes no administrator can start it with another file, and the slave that could answer may be gone
/// with its node. After the same time, name servers forget a master that is gone.
const KEPT_ADDRESS_WAIT: Duration = Duration::from_secs(120);

/// Determines the role and node id of this broker, started at `now_ms`, and prepares its data folder.
/// Cancellation-safe.
///
/// # Errors
/// When the folder cannot be read, or the role is not available.
async fn settle(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    net: &Arc<dyn Net>,
    client_net: Arc<dyn Net>,
    now_ms: u64,
) -> Result<RoleKeeper, RunError> {
    let configured = config.raft.self_id;
    let discovery = Arc::new(NetDiscovery::new(net).with_client_net(client_net));
    // Before anything in the folder is changed to suit a new log.
    on_disk(config, disk, |disk, root, log| {
        check_log_present(disk, &root, &log)
    })
    .await?;
    if on_disk(config, disk, |disk, root, log| {
        discard_log(disk, &root, &log)
    })
    .await?
    {
        tracing::warn!(
            "discarded a log that differed from the group's; copying it from the leader"
        );
    }
    adopt_folder_id(config, disk).await?;
    if config.enable_dledger_commit_log {
        recover_if_configured(config, disk, net).await?;
        return Ok(RoleKeeper::new(config, disk, discovery, None));
    }
    let mut found = Found::in_folder(config, disk, now_ms).await?;
    let keeper = RoleKeeper::new(config, disk, discovery, found.note.as_ref());
    if let Some(noted) = keeper.noted() {
        config.set_role(noted.role, noted.broker_id);
    }
    if found.is_leaving {
        put_aside(config, disk).await?;
        config.raft.adopt_id(configured);
        found = Found::in_folder(config, disk, now_ms).await?;
    }
    if let Some(wanted) = keeper.wanted() {
        match promote(config, disk, &*keeper.discovery, &found, true).await {
            Ok(()) => {
                config.set_role(wanted.role, wanted.broker_id);
                return Ok(keeper);
            }
            // No administrator is there to correct a file, so it stays a slave.
            Err(RunError::Role(reason)) => {
                tracing::error!(reason, "this broker stays a slave");
                // Save it now, as this start may fail early: the next one may briefly find no master.
                if let Err(error) = keeper.note(HaRole::of(config), None).await {
                    tracing::warn!(%error, "failed to save the role of this broker");
                }
            }
            Err(error) => return Err(error),
        }
    }
    if keeper.noted().is_some() && found.has_log {
        // Its log, and whether its master was replaced, are checked once Raft runs.
        return Ok(keeper);
    }
    match config.is_slave() {
        true => settle_slave(config, &keeper, disk, &found).await?,
        false => settle_master(config, disk, &*keeper.discovery, &found).await?,
    }
    Ok(keeper)
}

/// Contents of a data folder.
struct Found {
    has_log: bool,
    has_identity: bool,
    /// Formation id of the log.
    formation: Option<String>,
    /// Moving the old data aside was interrupted.
    is_leaving: bool,
    /// Saved role of the broker.
    note: Option<SavedRole>,
}

impl Found {
    async fn in_folder(
        config: &BrokerConfig,
        disk: &Arc<dyn Disk>,
        now_ms: u64,
    ) -> Result<Self, RunError> {
        on_disk(config, disk, move |disk, root, log| {
            Ok(Self {
                has_log: raftmq_store::has_log(disk, &log)?,
                has_identity: Identity::read(disk, &root)?.is_some(),
                formation: read_formation(disk, &root)?,
                is_leaving: is_setting_aside(disk, &root)?,
                note: HaRole::read_note(disk, &root, now_ms)?,
            })
        })
        .await
    }

    /// Whether the broker with this folder, node `id`, was a slave.
    fn is_of_slave(&self, id: u64) -> bool {
        let noted = self.note.as_ref().and_then(HaRole::of_note);
        noted.map_or_else(
            || slave_of_node(id).is_some(),
            |part| part.role == BrokerRole::Slave,
        )
    }
}

/// Runs `work` on the data folder and the log folder, on a blocking thread.
async fn on_disk<T: Send + 'static>(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    work: impl FnOnce(&dyn Disk, PathBuf, PathBuf) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, RunError> {
    let (root, log) = (config.store_root.clone(), config.store_commitlog.clone());
    let disk = Arc::clone(disk);
    let done = blocking(move || work(&*disk, root, log)).await;
    done.map_err(io::Error::other)?
        .map_err(|source| RunError::Store {
            path: config.store_root.clone(),
            source,
        })
}

async fn settle_slave(
    config: &mut BrokerConfig,
    keeper: &RoleKeeper,
    disk: &Arc<dyn Disk>,
    found: &Found,
) -> Result<(), RunError> {
    if found.has_log && !is_left_behind(config, &*keeper.discovery, found).await {
        return Ok(());
    }
    // Without its log the rest of the folder is of no use either.
    if found.has_log || found.has_identity {
        put_aside(config, disk).await?;
    }
    let id = slave_node_id(keeper.configured().broker_id, random_number());
    config.raft.adopt_id(id);
    Ok(())
}

async fn put_aside(config: &BrokerConfig, disk: &Arc<dyn Disk>) -> Result<(), RunError> {
    let kept = on_disk(config, disk, |disk, root, log| set_aside(disk, &root, &log)).await?;
    tracing::warn!(
        kept = %kept.display(),
        "moved the old data aside to copy the log of another master; delete it when it is no longer needed"
    );
    Ok(())
}

/// Whether a master continued from a copy of this log that lacks its end.
async fn is_left_behind(config: &BrokerConfig, discovery: &dyn Discovery, found: &Found) -> bool {
    let masters = find::where_masters_replicate(config, discovery).await;
    for address in masters.into_iter().flatten() {
        let Ok(seen) = discovery.look_at(config, &address).await else {
            continue;
        };
        let (own, theirs) = (found.formation.as_deref(), seen.formation.as_deref());
        if relation(own, theirs) == Relation::Successor {
            return true;
        }
    }
    false
}

async fn settle_master(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    discovery: &dyn Discovery,
    found: &Found,
) -> Result<(), RunError> {
    if !found.has_log {
        return check_free(config, discovery).await;
    }
    if found.is_of_slave(config.raft.self_id) {
        promote(config, disk, discovery, found, false).await?;
    }
    Ok(())
}

/// Refuses to begin a log while another broker has one. Waits for name servers that do not answer: a master
/// that has lost its disk looks like a new one, and clients find neither without name servers. Also waits for
/// registered brokers that do not answer, as they may just be slow. Name servers forget one that is gone
/// after two minutes.
async fn check_free(config: &BrokerConfig, discovery: &dyn Discovery) -> Result<(), RunError> {
    let name = &config.broker_name;
    let mut reasons = Reasons::default();
    let why = format!(
        "the data folder of this master is empty, and only a name server knows whether another broker has the log of \
         {name}. It waits for one to answer. To begin a log without asking, start it once with an empty namesrvAddr"
    );
    loop {
        let others = find::await_others(config, discovery, &why).await;
        check_begun(name, &others)?;
        let Some(silent) = others.iter().find(|other| other.is_silent) else {
            return Ok(());
        };
        let address = &silent.address;
        if let Some(refusal) = &silent.refusal {
            if reasons.is_due(refusal) {
                tracing::warn!(
                    "the data folder of this master is empty, and it waits to learn whether another broker has the \
                     log of {name}: {refusal}"
                );
            }
        } else if reasons.is_due(address) {
            tracing::warn!(
                "the data folder of this master is empty, and the broker at {address}, which may have the log of \
                 {name}, does not answer. This master waits until it does, or until the name servers have forgotten it"
            );
        }
        sleep(find::ASK_PAUSE).await;
    }
}

/// Refuses to begin a log if one of these brokers has one.
fn check_begun(name: &str, others: &[Other]) -> Result<(), RunError> {
    check_only(name, others)?;
    let longest = others.iter().max_by_key(|other| other.log_end);
    match longest.filter(|other| other.log_end > 0) {
        None => Ok(()),
        Some(slave) => Err(RunError::Role(format!(
            "the data folder of this master is empty, and its slave at {} has the log of {name}. To continue with that \
             log, make the slave the master: brokerRole=ASYNC_MASTER, brokerId=0. To begin a new one, stop the slave \
             and empty its data folder first",
            slave.address
        ))),
    }
}

/// Makes a slave the only member of its group, unless it is a voter already. `was_asked`: an administrator
/// asked for it while the slave ran, when it already asked the other slaves. Otherwise the configuration file
/// says so.
async fn promote(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    discovery: &dyn Discovery,
    found: &Found,
    was_asked: bool,
) -> Result<(), RunError> {
    let survivor = match open_survivor(config, disk).await {
        Ok(survivor) => survivor,
        // This slave has never had a master, so its log is empty.
        Err(_) if found.formation.is_none() => return check_free(config, discovery).await,
        // A damaged log is repaired first, and the next start promotes it. Any other error prevents the log
        // from opening too.
        Err(error) => {
            tracing::warn!(%error, "failed to read from the log whether this broker is a slave");
            return Ok(());
        }
    };
    let (id, remains) = (config.raft.self_id, survivor.remains());
    let is_begun = survivor.is_interrupted();
    if !is_begun && remains.voters.iter().any(|voter| voter.id == id) {
        return Ok(());
    }
    if !is_begun {
        let claim = Claim {
            voters: remains.voters.clone(),
            formation: remains.formation.clone(),
            end: remains.end.physical,
        };
        let others = match was_asked {
            true => find::others_if_known(config, discovery).await,
            false => rivals::await_others(config, discovery).await?,
        };
        check_promotion(config, discovery, &claim, &others).await?;
    }
    tracing::warn!(
        node = id,
        log_end = remains.end.physical,
        "this slave becomes the master with its copy of the log, which lacks messages that only the former master has"
    );
    continue_alone(config, survivor).await
}

/// Applies the role that the log gives this broker, or refuses the one in its file. Runs before the broker
/// serves. Returns false if the process was asked to stop.
///
/// # Errors
/// When a master has no vote in its group or is not the only master, when a slave is its own master, or when
/// this broker has to restart as a slave.
pub(super) async fn check(
    config: &mut BrokerConfig,
    keeper: &RoleKeeper,
    consensus: &Consensus,
    waiting: &Waiting,
) -> Result<bool, RunError> {
    if config.enable_dledger_commit_log {
        return Ok(true);
    }
    let work = Box::pin(check_part(config, keeper, consensus));
    let checked = waiting.unless_stopped(work).await;
    if !matches!(checked, Some(Ok(()))) {
        consensus.stop().await;
        return checked.unwrap_or(Ok(())).map(|()| false);
    }
    if keeper
        .wanted()
        .is_some_and(|wanted| wanted != HaRole::of(config))
    {
        tracing::error!("the requested promotion was not carried out; request it again");
    }
    if let Err(error) = keeper.note(HaRole::of(config), None).await {
        // The disk may be full, which does not prevent a start.
        tracing::warn!(%error, "failed to save the role of this broker");
    }
    Ok(true)
}

async fn check_part(
    config: &mut BrokerConfig,
    keeper: &RoleKeeper,
    consensus: &Consensus,
) -> Result<(), RunError> {
    if let Location::Duplicate(address) = consensus.location().await {
        return Err(RunError::Role(format!(
            "this data folder is a copy of the broker that runs at {address}, and so is its address. Give the copy its \
             own brokerIP1, brokerIP2 and name servers"
        )));
    }
    let (voters, _) = consensus.members();
    let votes = voters.iter().any(|voter| voter.id == config.raft.self_id);
    // One of several voters keeps the role that it had.
    if let Some(first) = voters.first().filter(|_| voters.len() == 1 || !votes)
        && keeper.noted().is_some()
    {
        let part = keeper.role_under(config, first.id);
        config.set_role(part.role, part.broker_id);
    }
    check_vote(config, &voters)?;
    match voters.len() {
        1 if !config.is_slave() => {}
        // The leader is elected by a quorum.
        2.. => return check_port(config, &voters),
        _ => return Ok(()),
    }
    let replaced = await_place(config, keeper, consensus).await?;
    let mut others = find::others_if_known(config, &*keeper.discovery).await;
    others.retain(|other| !replaced.contains(&other.address));
    Ok(check_only(&config.broker_name, &others)?)
}

/// Waits until it is certain that no slave was promoted while this master was away. Otherwise it would
/// acknowledge messages that are lost when the two meet. With a `leaderServiceAddress` the wait is bounded.
/// Returns the addresses of masters that this broker has replaced.
async fn await_place(
    config: &BrokerConfig,
    keeper: &RoleKeeper,
    consensus: &Consensus,
) -> Result<Vec<String>, RunError> {
    let (mut reasons, begun) = (Reasons::default(), Instant::now());
    let end = match config.addresses.leader_service_address {
        Some(_) => "for at most two minutes",
        None => {
            "however long that takes. If no slave was promoted, start this master once with an empty namesrvAddr"
        }
    };
    loop {
        match master::place(config, consensus, &*keeper.discovery, false).await {
            Place::Own(replaced) => return Ok(replaced),
            Place::Taken(node) => return Err(master::step_down(config, keeper, node).await.into()),
            Place::Shared(other) => return Err(second_master(&config.broker_name, &other).into()),
            Place::Unknown(reason) if is_over(config, begun) => {
                tracing::warn!("{reason}: this master has waited long enough, and starts");
                return Ok(Vec::new());
            }
            Place::Unknown(reason) => {
                if reasons.is_due(&reason) {
                    tracing::warn!(
                        "{reason}: a slave may have been made master of {} while this master was away. It accepts no \
                         messages until one of them answers, {end}",
                        config.broker_name
                    );
                }
            }
        }
        sleep(find::ASK_PAUSE).await;
    }
}

/// Whether a master that has waited since `begun` stops waiting.
fn is_over(config: &BrokerConfig, begun: Instant) -> bool {
    config.addresses.leader_service_address.is_some() && begun.elapsed() >= KEPT_ADDRESS_WAIT
}

/// Starts the tasks that maintain the roles of master and slave, and the one that compares logs. If one of them ends,
/// so does the broker.
pub(super) fn keep(
    servers: &mut JoinSet<Result<(), RunError>>,
    membership: &Arc<MembershipService>,
    disk: &Arc<dyn Disk>,
) {
    let comparison = membership.compare_logs(Arc::clone(disk));
    for task in membership.role_tasks().into_iter().chain([comparison]) {
        servers.spawn(async move { Ok(task.await?) });
    }
}

#[cfg(test)]
#[path = "role_test.rs"]
mod tests;
