//! A simulated machine with its disk, and the broker process that may run on it.

mod kernel;

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    path::{Path, PathBuf},
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
    time::Duration,
};

use raftmq::{RunError, host::Host};
use raftmq_config::{BrokerConfig, BrokerRole, FlushDiskType, HostInfo};
use raftmq_host::{
    bucket::Bucket,
    clock::Clock,
    process::{Simulation, simulate},
};
use raftmq_http::Admin;
use raftmq_store::{Disk, synced_watermark};
use raftmq_telemetry::status::{ArchiveStatus, RaftStatus};
use tokio::{runtime::Runtime, sync::watch, task::JoinHandle, time::Instant};

pub use self::kernel::BEGIN_MS;
use self::kernel::{Kernel, WallClock};
use super::{
    archive::{Archiving, RETENTION_MS, promises::URL},
    client::BROKER_NAME,
    cost,
    disk::{Change, SimDisk},
    image::{Crash, Standing},
    ledger::Ledger,
    net::{HostId, Network, address},
    random::Random,
    replicas,
    vote_file::{Saved, VoteFile},
};

/// Port of the remoting protocol.
pub const CLIENT_PORT: u16 = 10_911;
/// Port on which clients find the leader, if brokers have `leaderServiceAddress`.
pub const LEADER_PORT: u16 = CLIENT_PORT - 1;
/// Port for connections between brokers.
pub const RAFT_PORT: u16 = 40_911;
/// Port of the broker's name server.
pub const NAMESRV_PORT: u16 = 9_876;
/// The data folder.
pub(super) const ROOT: &str = "/store";

/// Settings shared by all nodes of a cluster.
#[derive(Debug, Clone, Copy)]
pub struct NodeSettings {
    /// Number of nodes.
    pub nodes: HostId,
    /// Size of a segment. Unit: bytes.
    pub segment_bytes: u64,
    /// When a send is acknowledged.
    pub flush: FlushDiskType,
    /// Whether old segments are deleted, on request and when the disk is nearly full.
    pub deletes: bool,
    /// Size of the disk. Unit: bytes.
    pub disk_bytes: u64,
    /// Whether an administrator forms the group, instead of the first nodes themselves.
    pub formed: bool,
    /// Size of the parts of a snapshot, if not the default. Unit: bytes.
    pub part_bytes: Option<usize>,
    /// In master-slave mode, `brokerRole` of the first node; the others are its slaves. `None` for a group that elects
    /// its leader.
    pub master: Option<BrokerRole>,
}

impl NodeSettings {
    /// Three brokers that elect a leader, for tests of a single case.
    pub const SMALL: Self = Self {
        nodes: 3,
        segment_bytes: 64 << 10,
        flush: FlushDiskType::SyncFlush,
        deletes: false,
        disk_bytes: 64 << 20,
        formed: false,
        part_bytes: None,
        master: None,
    };
}

/// A simulated machine.
#[derive(Debug)]
pub struct Node {
    /// Id of the node and of its host.
    pub id: HostId,
    settings: NodeSettings,
    network: Network,
    disk: SimDisk,
    standing: Standing,
    last_change: Option<Change>,
    clock: Arc<WallClock>,
    process: Option<Process>,
    random: Random,
    /// Duration of every disk operation.
    pub slow: Duration,
    /// Speed of its clock, in ms per 1000 ms of simulated time.
    pub pace: u64,
    pace_rest: u64,
    /// Time that passed while the process was paused, which it will notice at once.
    pub missed_ms: u64,
    /// Since when its disk is full.
    pub full_since_ms: Option<u64>,
    ledger: SharedLedger,
    vote_file: VoteFile,
    /// Whether the node withholds its vote, according to its disk.
    guarded: bool,
    /// Whether it waits for an administrator to add it.
    pub waits: bool,
    /// Whether its log was ever damaged.
    pub log_damaged: bool,
    /// Whether one of its checkpoints was ever damaged.
    pub checkpoint_damaged: bool,
    /// Whether the process was asked to stop.
    asked_to_stop: bool,
    /// `brokerRole` and `brokerId` in its configuration file, in master-slave mode. The next start reads them.
    pub file: Option<(BrokerRole, u64)>,
    /// Additional lines of its configuration file.
    pub lines: Vec<String>,
    /// Its archive, if it has one.
    pub archiving: Option<Archiving>,
}

/// The ledger of the cluster.
pub type SharedLedger = Arc<Mutex<Ledger>>;

/// Locks the ledger.
pub(super) fn lock(ledger: &SharedLedger) -> MutexGuard<'_, Ledger> {
    ledger.lock().expect("a panic ends the simulation")
}

/// How a process exited by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnEnd {
    /// The reason that it gave.
    pub reason: String,
    /// Whether it was asked to stop, or had a reason such as a disk failure.
    pub explained: bool,
}

struct Process {
    runtime: Runtime,
    kernel: Rc<Kernel>,
    main: JoinHandle<Result<(), RunError>>,
    shutdown: watch::Sender<bool>,
    admin: watch::Receiver<Option<Arc<Admin>>>,
    /// Its clock, up to which it has run.
    now: Instant,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Process")
    }
}

/// How a process is ended from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// `kill -9`: written data is still there.
    Killed,
    /// The machine loses power; this decides what is left of unsynced data.
    PowerCut(Crash),
}

impl Node {
    /// Creates a stopped machine with an empty disk.
    pub fn new(
        id: HostId,
        settings: NodeSettings,
        (network, ledger): (&Network, &SharedLedger),
        seed: u64,
    ) -> Self {
        lock(ledger).forget(id);
        let file = settings.master.map(|master| match id {
            1 => (master, 0),
            slave => (BrokerRole::Slave, u64::from(slave) - 1),
        });
        let (disk, standing) = Standing::settled([]);
        disk.set_quota(Some(settings.disk_bytes));
        Self {
            id,
            settings,
            network: network.clone(),
            disk,
            standing,
            last_change: None,
            clock: Arc::default(),
            process: None,
            random: Random::new(seed),
            slow: Duration::ZERO,
            pace: 1_000,
            pace_rest: 0,
            missed_ms: 0,
            full_since_ms: None,
            ledger: Arc::clone(ledger),
            vote_file: VoteFile::default(),
            guarded: false,
            waits: settings.formed || id > settings.nodes,
            log_damaged: false,
            checkpoint_damaged: false,
            asked_to_stop: false,
            file,
            lines: Vec::new(),
            archiving: None,
        }
    }

    /// Creates a stopped machine with a copy of this one's disk, and its group's lines of the configuration. The
    /// ledger does not record what it does.
    pub fn clone_at(&mut self, host: HostId) -> Self {
        let shared = (&self.network, &SharedLedger::default());
        let mut clone = Self::new(host, self.settings, shared, self.random.number());
        clone.restore(self.disk.files());
        clone.lines = self.group_lines();
        clone.archiving.clone_from(&self.archiving);
        clone
    }

    /// Returns the address for clients.
    pub fn client_address(&self) -> String {
        SocketAddr::new(address(self.id), CLIENT_PORT).to_string()
    }

    /// Returns the address of its name server.
    pub fn name_server(&self) -> String {
        SocketAddr::new(address(self.id), NAMESRV_PORT).to_string()
    }

    /// Returns its disk as programs see it.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Returns the folder of the consume queue.
    pub fn consume_queue() -> PathBuf {
        Path::new(ROOT).join("consumequeue")
    }

    /// Returns the folder of the checkpoints.
    pub fn checkpoints() -> PathBuf {
        Path::new(ROOT).join("checkpoint")
    }

    /// Returns the size of a segment. Unit: bytes.
    pub fn segment_bytes(&self) -> u64 {
        self.settings.segment_bytes
    }

    /// Returns the folder of the segments.
    pub fn segments() -> PathBuf {
        Path::new(ROOT).join("commitlog")
    }

    /// Whether the node withholds its vote, according to its disk.
    pub fn is_guarded(&self) -> bool {
        self.guarded
    }

    /// Whether the process is running.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Sets the offset of the wall clock from the simulated time. Unit: ms.
    pub fn set_clock(&self, offset_ms: i64) {
        self.clock.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Returns the wall clock as of the last step in which the machine was running. Unit: ms since 1970.
    pub fn wall_clock_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Returns the configuration lines of a broker with `dLegerPeers`.
    fn group_lines(&self) -> Vec<String> {
        let peer = |id: HostId| format!("n{id}-{}", SocketAddr::new(address(id), RAFT_PORT));
        let first = 1..=self.settings.nodes;
        let formation = if self.waits { "admin" } else { "peers" };
        let own = (!first.contains(&self.id)).then_some(self.id);
        let peers: Vec<String> = first.chain(own).map(peer).collect();
        vec![
            "enableDLegerCommitLog=true".to_owned(),
            format!("dLegerGroup={BROKER_NAME}"),
            format!("dLegerPeers={}", peers.join(";")),
            format!("dLegerSelfId=n{}", self.id),
            format!("raftFormGroup={formation}"),
        ]
    }

    /// Returns the configuration lines of a master or a slave. They find each other through the name servers of all
    /// nodes.
    fn part_lines(&self, (role, broker_id): (BrokerRole, u64)) -> Vec<String> {
        let name_server = |id: HostId| SocketAddr::new(address(id), NAMESRV_PORT).to_string();
        let name_servers: Vec<String> = (1..=self.settings.nodes).map(name_server).collect();
        let mut lines = vec![
            format!("namesrvAddr={}", name_servers.join(";")),
            format!("haListenPort={RAFT_PORT}"),
            format!("brokerRole={}", role.name()),
            format!("brokerId={broker_id}"),
        ];
        if self.settings.master == Some(BrokerRole::SyncMaster) {
            lines.push("inSyncReplicas=2".to_owned());
        }
        lines
    }

    fn config(&self) -> BrokerConfig {
        let mut lines = match self.file {
            Some(part) => self.part_lines(part),
            None => self.group_lines(),
        };
        lines.extend([
            format!("brokerName={BROKER_NAME}"),
            format!("brokerIP1={}", address(self.id)),
            format!("listenPort={CLIENT_PORT}"),
            format!("embeddedNamesrvPort={NAMESRV_PORT}"),
            "httpPort=0".to_owned(),
            "grpcServerPort=0".to_owned(),
            // So that a producer can be away for longer than all checks within one life.
            "transactionTimeOut=1000".to_owned(),
            "transactionCheckInterval=2000".to_owned(),
            "transactionCheckMax=2".to_owned(),
            format!("storePathRootDir={ROOT}"),
            format!(
                "fileReservedTime={}",
                if self.settings.deletes { 0 } else { 720 }
            ),
            format!("cleanFileForciblyEnable={}", self.settings.deletes),
        ]);
        lines.extend(
            self.settings
                .deletes
                .then(|| "unreadRetention=0".to_owned()),
        );
        if let Some(archiving) = &self.archiving {
            lines.push(format!("archiveUrl={URL}"));
            lines.push(format!("archiveIntervalMillis={}", archiving.interval_ms));
        }
        lines.extend(self.lines.iter().cloned());
        let host_info = HostInfo {
            home: PathBuf::from("/"),
            host_name: format!("n{}", self.id),
            local_ip: address(self.id).to_string(),
        };
        let parsed = BrokerConfig::parse_in(&lines.join("\n"), "broker.conf", &host_info);
        let (mut config, _) = parsed.expect("a good configuration");
        // Smaller than the configuration file allows, to get many segments.
        config.log.segment_bytes = self.settings.segment_bytes;
        config.log.preallocate_bytes = self.settings.segment_bytes / 2;
        config.log.flush = self.settings.flush;
        if self.archiving.is_some() {
            config.archive.retention.ms = RETENTION_MS;
        }
        config
    }

    /// Starts the broker.
    pub fn start(&mut self) {
        self.start_program(raftmq::run_broker);
    }

    /// Starts a process, which gets what a broker gets.
    pub fn start_program<F>(
        &mut self,
        program: impl FnOnce(Host, BrokerConfig, watch::Receiver<bool>) -> F,
    ) where
        F: Future<Output = Result<(), RunError>> + Send + 'static,
    {
        assert!(self.process.is_none(), "a process runs");
        self.missed_ms = 0;
        let builder = &mut tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without drivers");
        let kernel = Rc::new(Kernel {
            random: RefCell::new(Random::new(self.random.number())),
            slow: Cell::new(self.slow),
            disk: self.disk.clone(),
            network: self.network.clone(),
            host: self.id,
            ledger: Arc::clone(&self.ledger),
            part_bytes: self.settings.part_bytes,
            bucket: (self.archiving.as_ref())
                .map(|archiving| Arc::new(archiving.bucket.seen_from(self.id)) as Arc<dyn Bucket>),
            ended: RefCell::new(None),
        });
        let host = Host {
            net: self.network.start(self.id),
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            disk: Arc::new(self.disk.clone()) as Arc<dyn Disk>,
            admin: watch::Sender::new(None),
        };
        let admin = host.admin.subscribe();
        let (shutdown, stopping) = watch::channel(false);
        let config = self.config();
        let (main, now) = simulate(Rc::clone(&kernel) as Rc<dyn Simulation>, || {
            let _entered = runtime.enter();
            let main = runtime.spawn(program(host, config, stopping));
            (main, Instant::now())
        });
        self.process = Some(Process {
            runtime,
            kernel,
            main,
            shutdown,
            admin,
            now,
        });
    }

    /// Ends all faults of the disk.
    pub fn clear_faults(&self) {
        self.disk.clear_faults();
        self.disk.set_quota(Some(self.settings.disk_bytes));
    }

    /// Returns the status of the process within its group, once it serves.
    pub fn status(&self) -> Option<Arc<RaftStatus>> {
        let admin = self.process.as_ref()?.admin.borrow();
        let status = admin.as_ref()?.status();
        let status = Arc::clone(&status.borrow());
        Some(status)
    }

    /// Returns the administrative interface of the process, once it serves.
    pub fn admin(&self) -> Option<Arc<Admin>> {
        self.process.as_ref()?.admin.borrow().clone()
    }

    /// Returns what the process knows about its archive, by its own clock.
    pub fn archive_status(&self) -> Option<ArchiveStatus> {
        let _entered = self.process.as_ref()?.runtime.enter();
        self.admin()?.archive()
    }

    /// Runs an administrative task on the process, ignoring the result.
    pub fn administrate<T: Future<Output = ()> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Admin>) -> T,
    ) {
        if let Some(process) = &self.process
            && let Some(admin) = process.admin.borrow().clone()
        {
            process.runtime.spawn(work(admin));
        }
    }

    /// Like [`Node::administrate`], but cancels the task after this time.
    pub fn administrate_for<T: Future<Output = ()> + Send + 'static>(
        &self,
        most: Duration,
        work: impl FnOnce(Arc<Admin>) -> T + Send + 'static,
    ) {
        self.administrate(move |admin| async move {
            // The result does not matter.
            let _ = tokio::time::timeout(most, work(admin)).await;
        });
    }

    /// Returns its node id in a Raft group: one more than in its name.
    pub fn raft_id(&self) -> u64 {
        u64::from(self.id) + 1
    }

    /// Returns the address for other nodes.
    pub fn raft_address(&self) -> String {
        SocketAddr::new(address(self.id), RAFT_PORT).to_string()
    }

    /// Asks the process to stop gracefully; [`Node::run`] gives it time to do so.
    pub fn ask_to_stop(&mut self) {
        if let Some(process) = &self.process {
            self.asked_to_stop = true;
            process.shutdown.send_replace(true);
        }
    }

    /// Runs the process for the next `ms`. Returns how it exited, if it did.
    pub fn run(&mut self, ms: u64) -> Option<OwnEnd> {
        // Simulated time: it also passes for a paused machine, and a new machine does not start at 0.
        let now_ms = lock(&self.ledger).now_ms;
        self.clock.passed_ms.store(now_ms, Ordering::Relaxed);
        let here = ms * self.pace + self.pace_rest;
        self.pace_rest = here % 1_000;
        let missed = Duration::from_millis(std::mem::take(&mut self.missed_ms));
        let process = self.process.as_mut()?;
        process.now += Duration::from_millis(here / 1_000) + missed;
        process.kernel.slow.set(self.slow);
        let until = process.now;
        let kernel = Rc::clone(&process.kernel) as Rc<dyn Simulation>;
        simulate(kernel, || {
            let _step = cost::step();
            process.runtime.block_on(cost::watched(async {
                if !missed.is_zero() {
                    tokio::time::advance(missed).await;
                }
                tokio::time::sleep_until(until).await;
            }));
        });
        let own = process.kernel.ended.borrow().clone();
        if let Some((reason, changes)) = own {
            return Some(self.end_of_its_own(reason, Some(changes)));
        }
        if process.main.is_finished() {
            let result = process.runtime.block_on(&mut process.main);
            let result = result.expect("a panic ends the simulation");
            let starts_again = matches!(result, Err(RunError::Restart(_)));
            let reason = result.map_or_else(|error| error.to_string(), |()| "stopped".to_owned());
            let mut end = self.end_of_its_own(reason, None);
            // `raftmq broker` would start a new process.
            end.explained |= starts_again;
            return Some(end);
        }
        self.settle();
        None
    }

    fn end_of_its_own(&mut self, reason: String, changes: Option<usize>) -> OwnEnd {
        let explained = is_explained(
            &reason,
            self.asked_to_stop,
            self.disk.failures(),
            self.log_damaged,
        );
        self.end(End::Killed, changes);
        OwnEnd { reason, explained }
    }

    /// Ends the process from outside.
    pub fn kill(&mut self, end: End) {
        self.end(end, None);
    }

    /// Removes the process and its memory. Only the first `changes` changes to its disk count.
    fn end(&mut self, end: End, changes: Option<usize>) {
        self.network.stop(self.id, end == End::Killed);
        if changes.is_none() {
            self.settle();
        }
        let ended = self.process.take();
        if let Some(changes) = changes {
            let all = self.disk.take_changes();
            self.take_in(all.into_iter().take(changes));
        }
        if let Some(process) = ended {
            let kernel = Rc::clone(&process.kernel) as Rc<dyn Simulation>;
            simulate(kernel, || drop(process));
        }
        (self.disk, self.standing) = match end {
            End::Killed => self.standing.resume(),
            End::PowerCut(crash) => {
                let nothing = Change::SyncDir(PathBuf::new());
                let last = self.last_change.as_ref().unwrap_or(&nothing);
                Standing::settled(self.standing.files_after(crash, last))
            }
        };
        self.disk.set_quota(Some(self.settings.disk_bytes));
        self.last_change = None;
        self.vote_file.restart();
        self.asked_to_stop = false;
    }

    /// Applies the recorded changes to the state from which crashes are computed.
    pub fn settle(&mut self) {
        let changes = self.disk.take_changes();
        self.take_in(changes.into_iter());
    }

    fn take_in(&mut self, changes: impl Iterator<Item = Change>) {
        let mut saved = Vec::new();
        for change in changes {
            saved.extend(self.vote_file.see(&change));
            self.standing.apply(&change);
            self.last_change = Some(change);
        }
        for saved in saved {
            match saved {
                Saved::Vote(vote) => lock(&self.ledger).voted(self.id, vote),
                Saved::Guarded(guarded) => {
                    if self.guarded && !guarded {
                        self.guard_ended();
                    }
                    self.guarded = guarded;
                }
                Saved::Nothing => {
                    self.guarded = false;
                    lock(&self.ledger).forget(self.id);
                }
            }
        }
    }

    /// Reports the current log to the ledger, when a guard has ended.
    fn guard_ended(&self) {
        // A log that has been damaged meanwhile is not checked.
        if let Ok((purged, terms)) = replicas::terms(self) {
            lock(&self.ledger).guard_ended(self.id, purged, &terms);
        }
    }

    /// Returns the address below which the log knows that it is synced, even if the power fails now.
    pub fn synced_watermark(&self) -> u64 {
        synced_watermark(&self.standing.durable(), &Self::segments()).unwrap_or(0)
    }

    /// Edits the files of a stopped machine; the result is durable.
    pub fn edit_files(&mut self, edit: impl FnOnce(&mut Vec<(PathBuf, Vec<u8>)>)) {
        assert!(self.process.is_none(), "a process runs");
        let mut files = self.disk.files();
        edit(&mut files);
        (self.disk, self.standing) = Standing::settled(files);
        self.disk.set_quota(Some(self.settings.disk_bytes));
    }

    /// Replaces the files of a stopped machine by older ones, so that it forgets what it has promised since.
    pub fn restore(&mut self, older: Vec<(PathBuf, Vec<u8>)>) {
        self.edit_files(|files| *files = older);
        self.guarded = false;
        lock(&self.ledger).forget(self.id);
    }
}

/// Whether this is an acceptable exit: the process was asked to stop, or its disk had failed. A damaged log may be
/// beyond repair while other nodes are away.
fn is_explained(reason: &str, asked: bool, failures: u64, log_damaged: bool) -> bool {
    asked && reason == "stopped" || failures > 0 || log_damaged
}

#[test]
fn a_process_that_ends_without_a_reason_is_found() {
    assert!(!is_explained("raft failed", false, 0, false));
    assert!(!is_explained("stopped", false, 0, false));
    assert!(!is_explained("raft failed", true, 0, false));
    assert!(is_explained("stopped", true, 0, false));
    assert!(is_explained("the log cannot be written", false, 1, false));
    assert!(is_explained("raft failed", false, 0, true));
}
