//! Starts Raft: its runtime, its configuration, its state machine.

use std::{io, sync::Arc, time::Duration};

use openraft::{Config, Raft, SnapshotPolicy};
use raftmq_store::{FlushPolicy, StoreError};
use tokio::{runtime::Handle, sync::oneshot};

use super::{
    ForwardHandler,
    election_pace::QUIET_LEASES,
    fence,
    log_store::{LogStore, SnapshotBoundary, storage_error},
    machine::{RaftMachine, RaftMachineParts, SnapshotTarget},
    peer::Local,
    pulse::{Patience, Pulse},
    server::RaftServer,
    transport::Transport,
    types::{self, TypeConfig},
};
use crate::{
    checkpoint::{CheckpointWriter, Checkpoints, MembershipRecord},
    config::{RaftConfig, RaftPeer},
    disk_guard::{RoomLimits, room},
    host::is_simulated,
    machine::Machine,
    metrics::Metrics,
    net::{Listener, Net},
    status::NodeAddresses,
};

/// Pause between two checks that Raft still answers.
const PULSE_PAUSE: Duration = Duration::from_secs(1);

/// Records in the data folder where its log began; durable on return.
pub type NoteFormation = Arc<dyn Fn(&str) -> Result<(), StoreError> + Send + Sync>;

/// Everything consensus needs to start.
pub struct ConsensusParts {
    /// `brokerClusterName`.
    pub cluster: String,
    /// Group, peers and timings.
    pub raft: RaftConfig,
    /// Incarnation of the data folder.
    pub incarnation: String,
    /// Formation id of the log, if it is known before it is applied.
    pub formation: Option<String>,
    /// Called when this node joins a recovered group.
    pub note_formation: NoteFormation,
    /// Addresses of this node, for its status.
    pub addresses: NodeAddresses,
    /// Network.
    pub net: Arc<dyn Net>,
    /// Listener on the Raft port.
    pub listener: Box<dyn Listener>,
    /// Replicated data, restored from the newest checkpoint.
    pub machine: Arc<Machine>,
    /// Checkpoints on disk.
    pub checkpoints: Arc<Checkpoints>,
    /// Log id at which the data was restored.
    pub applied: Option<raftmq_store::LogId>,
    /// Membership at that point.
    pub membership: MembershipRecord,
    /// Address up to which the checkpoint covers the log.
    pub checkpoint_physical: u64,
    /// Receives requests that other replicas forward to this node.
    pub forwards: Arc<dyn ForwardHandler>,
    /// Room that must be left in the log for each kind of write.
    pub room: RoomLimits,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
}

impl std::fmt::Debug for ConsensusParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConsensusParts")
            .field("raft", &self.raft)
            .finish_non_exhaustive()
    }
}

/// Starts a single-threaded runtime that lives until the returned sender is dropped. In a
/// simulation, one thread runs everything.
pub(super) fn start_runtime() -> Result<(Handle, oneshot::Sender<()>), io::Error> {
    if is_simulated() {
        return Ok((Handle::current(), oneshot::channel().0));
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel::<()>();
    std::thread::Builder::new()
        .name("raft".into())
        .spawn(move || {
            // Ends with an error when the sender is dropped, which is the signal.
            let _ = runtime.block_on(stopped);
        })?;
    Ok((handle, stop))
}

pub(super) fn raft_config(parts: &ConsensusParts) -> Result<Arc<Config>, io::Error> {
    let raft = &parts.raft;
    let config = Config {
        enable_elect: may_lead(parts) && !parts.machine.log().is_guarded(),
        cluster_name: format!("{}/{}", parts.cluster, raft.group),
        heartbeat_interval: raft.heartbeat_ms,
        election_timeout_min: raft.election_min_ms,
        election_timeout_max: raft.election_max_ms,
        enable_pre_vote: Some(true),
        // Only retention makes snapshots and purges the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 1024,
        broadcast_submitted_on_append: Some(true),
        // A leader that resumed its old term after a restart would count as serving before it has
        // applied everything it acknowledged: `Role::serving` relies on a new term's first entry.
        enable_leader_restore: Some(false),
        // The proposer keeps few batches in flight.
        api_channel_size: Some(1024),
        state_machine_channel_size: Some(1024),
        // A leader that hears only from a minority lets the others elect.
        quorum_loss_probe_interval: Some(u64::from(QUIET_LEASES) * raft.election_max_ms),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("raft timings: {error}"),
        )
    })
}

/// With `ASYNC_FLUSH`, a power cut may erase committed entries on most members of a group. They elect a leader
/// without these entries, which are then truncated here too, unless Raft counts them as committed. So at start
/// only entries in the newest checkpoint count as committed; the leader tells the rest.
fn doubt_committed(parts: &ConsensusParts) -> Result<(), StoreError> {
    let log = parts.machine.log();
    let is_async = matches!(log.config().flush, FlushPolicy::Async { .. });
    if is_async && parts.raft.peers.len() > 1 && log.committed().is_some() {
        // All members have the first entry.
        if let Some(certain) = parts.applied.or(log.entry_id(0)) {
            log.save_committed(certain)?;
        }
    }
    Ok(())
}

/// Creates Raft's state machine, and the index of the checkpoint that is Raft's snapshot.
pub(super) fn raft_machine(
    parts: &ConsensusParts,
    boundary: &SnapshotBoundary,
) -> Result<(RaftMachine, SnapshotTarget), io::Error> {
    let log = parts.machine.log();
    doubt_committed(parts).map_err(storage_error)?;
    let writer = CheckpointWriter::start(
        Arc::clone(&parts.checkpoints),
        Arc::clone(log),
        Arc::clone(parts.machine.index()),
    );
    let snapshot_target = SnapshotTarget::begin(log, &parts.checkpoints, parts.applied);
    let machine = RaftMachine::new(RaftMachineParts {
        id: parts.raft.self_id,
        machine: Arc::clone(&parts.machine),
        checkpoints: Arc::clone(&parts.checkpoints),
        writer,
        snapshot_target: snapshot_target.clone(),
        boundary: Arc::clone(boundary),
        applied: parts.applied.map(types::log_id),
        membership: parts.membership.clone(),
        checkpoint_physical: parts.checkpoint_physical,
        metrics: Arc::clone(&parts.metrics),
    })?;
    Ok((machine, snapshot_target))
}

/// Starts Raft's tasks. The members are known when it returns, so that peers can be accepted.
pub(super) async fn start_raft(
    runtime: &Handle,
    config: Arc<Config>,
    transport: &Transport,
    mut store: LogStore,
    machine: RaftMachine,
) -> Result<Raft<TypeConfig, RaftMachine>, io::Error> {
    let (id, network) = (transport.local.id, transport.clone());
    store.pace = transport.patience.pace.clone();
    transport.local.members.fence.close();
    let raft = runtime
        .spawn(Raft::new(id, config, network, store, machine))
        .await;
    let raft = raft.map_err(io::Error::other)?.map_err(io::Error::other)?;
    let membership = raft
        .with_raft_state(|state| Arc::clone(state.membership_state.effective()))
        .await
        .map_err(io::Error::other)?;
    transport.local.members.set(&membership);
    Ok(raft)
}

/// Compares the addresses in the membership with the configured ones, and with where this node really is.
pub(super) fn check_addresses(runtime: &Handle, transport: &Transport, config: &RaftConfig) {
    warn_of_moved(&transport.local, &config.peers);
    fence::start(runtime, &transport.net, &transport.local, config);
}

/// Warns of members that `dLegerPeers` has at another address than the group. Once a group exists, its
/// own list counts, and the new address is not used.
fn warn_of_moved(local: &Local, peers: &[RaftPeer]) {
    if let [own] = peers
        && own.id == local.id
    {
        // A broker without `dLegerPeers` reports its address to the group itself.
        return;
    }
    for (peer, known) in moved(peers, |id| local.members.address(id)) {
        tracing::warn!(
            peer = peer.name,
            configured = peer.address,
            used = known,
            "the address of a member in dLegerPeers is not used, because the group has a different one. If \
             that member has moved, run `raftmq admin add` for it"
        );
    }
}

/// Returns the peers that are members at another address.
fn moved(
    peers: &[RaftPeer],
    known: impl Fn(u64) -> Option<String>,
) -> impl Iterator<Item = (&RaftPeer, String)> {
    let peers = peers.iter();
    peers.filter_map(move |peer| {
        let known = known(peer.id)?;
        (known != peer.address).then_some((peer, known))
    })
}

/// Creates the transport to the peers.
pub(super) fn transport_of(parts: &ConsensusParts, patience: Patience) -> Transport {
    let local = Local::new(
        &parts.cluster,
        &parts.raft,
        &parts.incarnation,
        &parts.metrics,
        &*parts.net,
    );
    // `Members::set_formation` decides which of the two is kept.
    local.members.set_formation(parts.formation.as_deref());
    let state = parts.machine.state();
    local.members.set_formation(state.formation());
    drop(state);
    let lease = Duration::from_millis(parts.raft.election_max_ms);
    Transport::new(&parts.net, &local, patience, lease)
}

/// Returns whether the disk has room for the entries of a leader.
pub(super) fn may_lead(parts: &ConsensusParts) -> bool {
    room(parts.machine.log()) >= parts.room.election_room
}

/// Starts checking that Raft still answers, for the liveness probe.
pub(super) fn pulse_of(runtime: &Handle, raft: Raft<TypeConfig, RaftMachine>) -> Pulse {
    Pulse::start(runtime, PULSE_PAUSE, move || answers(raft.clone()))
}

/// Waits until Raft's core and the state machine have answered; returns false when they have stopped. The state machine
/// has no other turn while the group is idle, so it uses this one to replace a lost checkpoint.
async fn answers(raft: Raft<TypeConfig, RaftMachine>) -> bool {
    raft.with_raft_state(|_| ()).await.is_ok()
        && raft
            .with_state_machine(|machine| Box::pin(machine.replace_checkpoint()))
            .await
            .is_ok()
}

/// Starts accepting connections from peers.
pub(super) fn serve_peers(runtime: &Handle, server: RaftServer, listener: Box<dyn Listener>) {
    runtime.spawn(async move {
        let error = Arc::new(server).serve(listener).await;
        tracing::error!(%error, "the raft port no longer accepts connections");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_at_other_addresses_are_told_of() {
        let peer = |id: u64, address: &str| RaftPeer {
            id,
            name: format!("n{id}"),
            address: address.to_owned(),
        };
        let peers = [peer(1, "a:1"), peer(2, "new:1"), peer(3, "c:1")];
        let known = |id: u64| (id < 3).then(|| format!("{}:1", ["", "a", "b"][id as usize]));
        let moved: Vec<_> = moved(&peers, known)
            .map(|(peer, known)| (peer.id, known))
            .collect();
        assert_eq!(moved, [(2, "b:1".to_owned())]);
    }
}
