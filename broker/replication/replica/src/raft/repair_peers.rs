//! Exchanges ranges of the log with peers: sends them to a node whose own log is damaged there, and
//! fetches them for this one. Neither needs Raft: nodes that are all damaged repair one another.
//!
//! ```text
//!   range request: physical u64 | crc of the header before u32 | bytes of the entry to skip u32
//!   answer:        0 | bytes         1 = another log goes on there       2 = nothing intact there
//!                  3 = deleted: the log begins later       4 = behind: the log ends before
//! ```
//!
//! A peer that has deleted a range sends a later checkpoint instead (`repair_checkpoint.rs`).

mod ranges;
mod rounds;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use raftmq_store::{Damage, Mender, RangeAnswer, RangeRequest, RangeSource, StoreError, Taken};
use tokio::{
    sync::oneshot,
    task::{JoinHandle, JoinSet},
    time::{Instant, timeout},
};

pub(crate) use self::ranges::{
    decode_answer, decode_request, encode_answer, encode_request, serve_ranges,
};
pub use self::rounds::Rounds;
use super::{
    machine::stored_membership,
    peer::{self, Local, PeerConnection},
    wire::{self, Channel, Kind},
};
use crate::{
    checkpoint::{Checkpoints, MembershipRecord},
    config::RaftConfig,
    host,
    metrics::Metrics,
    net::{Listener, Net},
};

/// Outcome of asking all peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// The range is complete, with bytes from these peers.
    Proven(Vec<u64>),
    /// At least one peer has deleted it, and none has all of it.
    Purged {
        /// Whether no other member may have it: each has deleted it, or its log ends before it.
        by_all: bool,
    },
    /// No peer has all of it now.
    Incomplete,
}

/// Outcome of asking one peer.
enum Given {
    Taken(Taken),
    Purged,
    Behind,
}

/// What a node sends to peers.
#[derive(Clone, Debug)]
pub struct RepairSource {
    /// The files of its log.
    pub ranges: RangeSource,
    pub checkpoints: Arc<Checkpoints>,
}

/// Maximum bytes of one answer. Bounds the memory of both sides; a longer entry comes in parts.
const RANGE_BYTES_MAX: usize = 1 << 20;
/// Longest wait for one answer. A healthy peer reads it from a file.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long peers that are unreachable, or damaged too, keep a start from beginning the log after
/// what others have purged: a process that restarts is back by then. All that can be lost is this
/// node's copy of what a peer's retention has deleted.
const PURGED_WAIT: Duration = Duration::from_secs(10);
/// Pace at which peers are asked again when none of them had the range.
const ROUNDS: Rounds = Rounds::new(Duration::from_millis(200), Duration::from_secs(10));
/// Silence after which a connection for ranges is closed; peers close theirs after use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of connections served while Raft is not started: every peer repairs one range at a time.
const START_CONNECTIONS_MAX: usize = 32;

/// Why other channels are refused while the log is being repaired.
const REFUSAL: &str = "its log is damaged and being repaired from peers";

/// Reaches the peers for repairs.
#[derive(Clone, Debug)]
pub struct RepairPeers {
    pub(super) net: Arc<dyn Net>,
    pub(super) local: Local,
    configured: Vec<(u64, String)>,
    metrics: Arc<Metrics>,
}

impl RepairPeers {
    /// Creates the peers of a node whose Raft is not started: those of the configuration, those of the membership in
    /// the newest checkpoint, and nodes that connect meanwhile. A member that joined later has no leader to follow
    /// while this node is needed, so it connects to ask for votes. Peers are told the formation id of the damaged
    /// log, if `formation` is known: nodes with empty disks then wait for that log, and form no new group.
    ///
    /// # Errors
    /// When that membership cannot be read.
    pub fn before_raft(
        config: (&str, &RaftConfig),
        (incarnation, formation): (&str, Option<&str>),
        membership: &MembershipRecord,
        net: &Arc<dyn Net>,
        metrics: &Arc<Metrics>,
    ) -> Result<Self, io::Error> {
        let (cluster, raft) = config;
        let local = Local::new(cluster, raft, incarnation, metrics, &**net);
        let membership = stored_membership(membership)?;
        local.members.set(&Arc::new(membership));
        if formation.is_some() {
            // An empty id would say that this node has no log.
            local.members.set_formation(formation);
        }
        Ok(Self::new(local, raft, net, metrics))
    }

    pub(super) fn new(
        local: Local,
        raft: &RaftConfig,
        net: &Arc<dyn Net>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let peers = raft.peers.iter();
        Self {
            net: Arc::clone(net),
            local,
            configured: peers.map(|peer| (peer.id, peer.address.clone())).collect(),
            metrics: Arc::clone(metrics),
        }
    }

    /// Returns the other nodes of the group. Addresses in the membership take precedence.
    pub(super) fn others(&self) -> Vec<(u64, String)> {
        let known = self.configured.iter().cloned();
        let mut all: BTreeMap<u64, String> = known.collect();
        all.extend(self.local.members.known());
        all.remove(&self.local.id);
        all.into_iter().collect()
    }

    /// Returns whether `ids` has every other member, and every other node that has introduced itself. Nodes that only
    /// the configuration names do not count once the membership is known: they may have left.
    fn are_all_others(&self, ids: &BTreeSet<u64>) -> bool {
        let mut known = self.local.members.known();
        if self.local.members.addresses().is_empty() {
            known.extend(self.configured.iter().cloned());
        }
        known.remove(&self.local.id);
        known.keys().all(|id| ids.contains(id))
    }

    /// Returns whether no other node could have the log.
    pub fn is_alone(&self) -> bool {
        self.others().is_empty()
    }

    /// Asks all peers, again and again, until the range is complete, or no peer has it because it
    /// was deleted. While peers that may have it are unreachable, it goes on for [`PURGED_WAIT`].
    ///
    /// # Errors
    /// When this node's own disk fails.
    pub async fn fetch(&self, mut mender: Mender) -> Result<(Mender, Asked), StoreError> {
        let mut rounds = ROUNDS;
        let mut purged_since = None;
        loop {
            let (asked, outcome) = self.ask_all(mender, rounds.number()).await?;
            mender = asked;
            let left = match outcome {
                Asked::Proven(_) | Asked::Purged { by_all: true } => Duration::ZERO,
                Asked::Purged { by_all: false } => {
                    let since = purged_since.get_or_insert_with(Instant::now);
                    PURGED_WAIT.saturating_sub(since.elapsed())
                }
                Asked::Incomplete => Duration::MAX,
            };
            if left.is_zero() {
                return Ok((mender, outcome));
            }
            complain(&mender, rounds);
            rounds.wait_at_most(left).await;
        }
    }

    /// Asks every peer in turn, as long as one of them has more. Each round begins with another peer,
    /// since the first may have the wrong bytes.
    ///
    /// # Errors
    /// When this node's own disk fails.
    pub async fn ask_all(
        &self,
        mut mender: Mender,
        round: usize,
    ) -> Result<(Mender, Asked), StoreError> {
        let mut others = self.others();
        let first = round % others.len().max(1);
        others.rotate_left(first);
        mender.start_again();
        let mut connections = self.connect_all(&others).await;
        let (mut from, mut idle, mut wrong) = (Vec::new(), 0, 0);
        let (mut purged, mut without) = (BTreeSet::new(), BTreeSet::new());
        // Peers that are damaged too may each have only a part.
        for (id, address) in others.iter().cycle() {
            let before = mender.bytes();
            let connected = match connections.remove(id) {
                Some(connected) => connected,
                None => self.connect(*id, address).await,
            };
            let (asked, ended) = self.ask(connected, mender).await?;
            mender = asked;
            match ended {
                Ok(Given::Taken(Taken::Proven)) => {
                    from.push(*id);
                    from.sort_unstable();
                    from.dedup();
                    return Ok((mender, Asked::Proven(from)));
                }
                Ok(Given::Purged) => {
                    purged.insert(*id);
                    without.insert(*id);
                }
                Ok(Given::Behind) => {
                    without.insert(*id);
                }
                Ok(Given::Taken(Taken::Wrong)) => {
                    tracing::debug!(peer = id, "the log of a peer continues differently");
                    from.clear();
                    wrong += 1;
                }
                Ok(Given::Taken(Taken::More)) => {}
                Err(error) => tracing::debug!(peer = id, %error, "failed to fetch a log range"),
            }
            if mender.bytes() > before {
                from.push(*id);
                from.sort_unstable();
                from.dedup();
                idle = 0;
            } else {
                idle += 1;
            }
            if idle == others.len() || wrong == others.len() {
                break;
            }
        }
        let outcome = match purged.len() {
            0 => Asked::Incomplete,
            _ => Asked::Purged {
                by_all: self.are_all_others(&without),
            },
        };
        Ok((mender, outcome))
    }

    /// Counts and logs a range that is being repaired.
    pub fn note_damage(&self, damage: &Damage) {
        self.metrics.log.damages_total.inc();
        tracing::error!(
            physical = damage.from_physical(),
            until = damage.to_physical(),
            reason = damage.reason(),
            "a range of the log is damaged; fetching it from the peers"
        );
    }

    /// Counts and logs an end of the log that is given up.
    pub fn note_lost_end(&self, physical: u64, synced_physical: u64, reason: &str) {
        self.metrics.log.damages_total.inc();
        tracing::error!(
            physical,
            synced_physical,
            reason,
            "the end of the log is lost; truncating the log, and not voting until the leader has sent the \
             end again"
        );
    }

    /// Counts and logs a damaged range that is purged.
    pub fn note_purged(&self, physical: u64, begin_physical: u64) {
        self.metrics.log.damages_total.inc();
        tracing::error!(
            physical,
            begin_physical,
            "the peers have deleted a damaged range; starting the log at a later checkpoint"
        );
    }

    /// Counts and logs a range that was repaired with bytes of `from`.
    pub fn note_mended(&self, physical: u64, bytes: u64, from: &[u64]) {
        self.metrics.log.repaired_ranges_total.inc();
        self.metrics.log.repaired_bytes_total.inc_by(bytes);
        tracing::warn!(
            physical,
            bytes,
            peers = raftmq_telemetry::health::node_names(from),
            "repaired a damaged range of the log"
        );
    }

    /// Connects to all of them at once: unreachable ones may take two seconds each to fail.
    pub(super) async fn connect_all(
        &self,
        others: &[(u64, String)],
    ) -> BTreeMap<u64, Result<PeerConnection, io::Error>> {
        let all = others.iter().map(async |(id, address)| {
            let connected = self.connect(*id, address).await;
            (*id, connected)
        });
        join_all(all).await.into_iter().collect()
    }

    async fn connect(&self, id: u64, address: &str) -> Result<PeerConnection, io::Error> {
        peer::connect(&self.net, &self.local, id, address, Channel::Repair).await
    }

    /// Takes from one peer what it has. The result is proven, wrong, or that more is needed.
    async fn ask(
        &self,
        connected: Result<PeerConnection, io::Error>,
        mut mender: Mender,
    ) -> Result<(Mender, Result<Given, io::Error>), StoreError> {
        let mut connection = match connected {
            Ok(connection) => connection,
            Err(error) => return Ok((mender, Err(error))),
        };
        loop {
            let bytes = match request(&mut connection, mender.wanted()).await {
                Ok(RangeAnswer::Bytes(bytes)) => bytes,
                Ok(RangeAnswer::Missing | RangeAnswer::Different) => {
                    return Ok((mender, Ok(Given::Taken(Taken::More))));
                }
                Ok(RangeAnswer::Purged) => return Ok((mender, Ok(Given::Purged))),
                Ok(RangeAnswer::Behind) => return Ok((mender, Ok(Given::Behind))),
                Err(error) => return Ok((mender, Err(error))),
            };
            let (back, taken) = blocking(move || match mender.take(&bytes) {
                Ok(taken) => Ok((mender, taken)),
                Err(error) => {
                    // If this fails too, the next repair replaces the file.
                    let _ = mender.discard();
                    Err(error)
                }
            })
            .await?;
            mender = back;
            if taken != Taken::More {
                return Ok((mender, Ok(Given::Taken(taken))));
            }
        }
    }

    /// Serves ranges on the Raft port until it is stopped; other channels are refused.
    pub fn serve(&self, listener: Box<dyn Listener>, source: RepairSource) -> StartServer {
        StartServer::start(listener, &self.local, source, REFUSAL)
    }
}

/// Logs that no peer has a damaged range, if the current round is worth a log line.
pub fn complain(mender: &Mender, rounds: Rounds) {
    if !rounds.is_logged() {
        return;
    }
    let damage = mender.damage();
    tracing::error!(
        physical = damage.from_physical(),
        until = damage.to_physical(),
        reason = damage.reason(),
        "no peer has a damaged range of the log; trying again"
    );
}

/// Runs file work away from the runtime.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let done = host::blocking(work).await;
    done.unwrap_or_else(|error| Err(StoreError::Failed(error.to_string())))
}

/// Serves the Raft port of a node whose Raft is not started.
pub struct StartServer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<Box<dyn Listener>, io::Error>>,
}

impl std::fmt::Debug for StartServer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("StartServer")
            .finish_non_exhaustive()
    }
}

impl StartServer {
    /// Serves ranges and checkpoints to peers, and refuses all other channels with `refusal`.
    pub(super) fn start(
        listener: Box<dyn Listener>,
        local: &Local,
        source: RepairSource,
        refusal: &'static str,
    ) -> Self {
        let (stop, stopped) = oneshot::channel();
        let served = serve_until(listener, local.clone(), source, refusal, stopped);
        let task = tokio::spawn(served);
        Self { stop, task }
    }

    /// Stops serving and returns the listener.
    ///
    /// # Errors
    /// When the listener has failed.
    pub async fn stop(self) -> Result<Box<dyn Listener>, io::Error> {
        // If the receiver is gone, the task has ended by itself.
        let _ = self.stop.send(());
        self.task.await.map_err(io::Error::other)?
    }
}

async fn serve_until(
    mut listener: Box<dyn Listener>,
    local: Local,
    source: RepairSource,
    refusal: &'static str,
    mut stopped: oneshot::Receiver<()>,
) -> Result<Box<dyn Listener>, io::Error> {
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = &mut stopped => return Ok(listener),
            accepted = listener.accept() => accepted?,
        };
        while tasks.try_join_next().is_some() {}
        if tasks.len() >= START_CONNECTIONS_MAX {
            continue;
        }
        let (local, source) = (local.clone(), source.clone());
        tasks.spawn(async move {
            let refuse = |hello: &wire::Hello| {
                (hello.channel != Channel::Repair).then(|| refusal.to_owned())
            };
            let peer = accepted.peer;
            let served = match peer::admit(accepted, &local, refuse).await {
                Ok((mut connection, _)) => serve_ranges(&mut connection, &source).await.map(drop),
                Err(error) => Err(error),
            };
            if let Err(error) = served {
                tracing::debug!(%peer, %error, "peer connection closed");
            }
        });
    }
}

async fn request(
    connection: &mut PeerConnection,
    wanted: RangeRequest,
) -> Result<RangeAnswer, io::Error> {
    let frame = encode_request(wanted);
    let answer = connection.call(&frame, Kind::RangeResult);
    decode_answer(timeout(ANSWER_TIMEOUT, answer).await??)
}

#[cfg(test)]
#[path = "repair_peers_test.rs"]
mod tests;
