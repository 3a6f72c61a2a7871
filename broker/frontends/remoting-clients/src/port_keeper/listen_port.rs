//! The broker's side of `listenPortKeeper`: it starts the keeper, shares the sockets with it, and lists the client addresses of
//! the other voters in a file beside the keeper's socket. A broker without other voters needs no keeper.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::{OptionFuture, join_all};
use raftmq_config::BrokerConfig;
use raftmq_host::{
    net::{Listener, SocketLink, listener_of},
    process::blocking,
};
use raftmq_monitoring::{ReportPeers as _, report::Question};
use raftmq_peers::{broker::Broker, peer::PeerClient};
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// Timeout for the keeper to hand over its sockets or to start, and for a member's report.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const START_PAUSE: Duration = Duration::from_millis(10);
/// Interval at which the members are looked at. It begins short, as they start at about the same time.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a member's address is believed before it is asked again.
const ADDRESS_KEPT: Duration = Duration::from_secs(30);

/// The file in the data folder that names the socket of the last run.
const LAST_SOCKET: &str = "keeper-path";

fn members_path(socket: &Path) -> PathBuf {
    socket.with_added_extension("members")
}

/// Returns the [group](super::group_of) and the addresses of its members.
pub(super) fn read_members(socket: &Path) -> io::Result<(String, Vec<String>)> {
    let text = fs::read_to_string(members_path(socket))?;
    let mut lines = text.lines().map(str::to_owned);
    Ok((lines.next().unwrap_or_default(), lines.collect()))
}

/// Waits until no broker can find the keeper any more, and so could not get its port back.
pub(super) async fn until_removed(socket: &Path) {
    while socket.exists() {
        sleep(ANSWER_TIMEOUT).await;
    }
}

/// Neither file does harm if it stays.
pub(super) fn remove_files(socket: &Path) {
    let _ = (
        fs::remove_file(members_path(socket)),
        fs::remove_file(socket),
    );
}

/// The connection to the keeper, and the sockets that are to outlive this process.
#[derive(Debug)]
pub struct ListenPortKeeper {
    socket: PathBuf,
    link: Option<SocketLink>,
    /// What the keeper had, and what this broker listens on.
    kept: Vec<TcpListener>,
    shared: Vec<TcpListener>,
    /// Keeps other brokers from this keeper.
    _lock: fs::File,
}

impl ListenPortKeeper {
    /// Takes the sockets over from the keeper, if one runs. It relays again when the result is dropped.
    ///
    /// # Errors
    /// When another broker uses this path, or its folder cannot be written.
    pub async fn meet(socket: &Path) -> io::Result<Self> {
        let lock = fs::File::create(socket.with_added_extension("lock"))?;
        let taken = |_| io::Error::other("another broker has the same listenPortKeeper");
        lock.try_lock().map_err(taken)?;
        let (link, kept) = connect(socket).await.ok().unzip();
        Ok(Self {
            socket: socket.to_owned(),
            link,
            kept: kept.unwrap_or_default(),
            shared: Vec::new(),
            _lock: lock,
        })
    }

    /// Has the keeper of the last run close the ports, if the configuration no longer names it.
    pub async fn dismiss_former(config: &BrokerConfig, address: SocketAddr) {
        let former = fs::read_to_string(config.store_root.join(LAST_SOCKET)).map(PathBuf::from);
        if let Ok(former) = former
            && former.exists()
            && config.keeper_socket() != Some(&former)
            && let Ok(mut keeper) = Self::meet(&former).await
            && keeper.position(address).is_some()
        {
            keeper.give(false).await;
        }
    }

    fn position(&self, address: SocketAddr) -> Option<usize> {
        let is_at = |socket: &TcpListener| socket.local_addr().is_ok_and(|own| own == address);
        self.kept.iter().position(is_at)
    }

    /// Whether the keeper has this address. If not, it closes its ports, which may be in the way.
    pub async fn has_or_releases(&mut self, address: SocketAddr) -> bool {
        let has = self.position(address).is_some();
        if !has {
            self.kept.clear();
            self.give(false).await;
        }
        has
    }

    /// Returns the keeper's listener for an address.
    pub fn take(&mut self, address: SocketAddr) -> Option<Box<dyn Listener>> {
        listener_of(self.kept.swap_remove(self.position(address)?)).ok()
    }

    /// Has a listener kept.
    pub fn add(&mut self, listener: &dyn Listener) {
        self.shared.extend(listener.share().ok());
    }

    async fn give(&mut self, is_needed: bool) {
        let sockets = Vec::from_iter(self.shared.iter().filter(|_| is_needed));
        if let Some(link) = &self.link
            && link.give(&sockets).await.is_err()
        {
            self.link = None;
        }
    }

    /// Keeps a keeper running and informed, until clients are to leave this broker.
    pub async fn run(mut self, broker: Arc<Broker>, mut stopping: watch::Receiver<bool>) {
        self.kept.clear();
        let (path, socket) = (
            broker.config().store_root.join(LAST_SOCKET),
            self.socket.clone(),
        );
        // Without it, a start with another key only has to wait for the keeper's end.
        let _ = blocking(move || fs::write(path, socket.as_os_str().as_encoded_bytes())).await;
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => {}
            () = self.maintain(&broker) => {}
        }
    }

    async fn maintain(&mut self, broker: &Broker) {
        let (mut members, mut pause, mut is_reported) = (Members::default(), PAUSE_MIN, false);
        let mut told = None;
        loop {
            let addresses = members.addresses(broker).await;
            // Until the others have answered, those of the last run are the best guess.
            let is_known = !addresses.is_empty() || !members.has_others;
            let news = (super::group_of(broker), addresses);
            if is_known
                && (told.as_ref() != Some(&news) || (self.link.is_none() && members.has_others))
            {
                match self.tell(&news.0, &news.1).await {
                    Ok(()) => (told, is_reported) = (Some(news), false),
                    Err(error) if !std::mem::replace(&mut is_reported, true) => {
                        let socket = self.socket.display();
                        tracing::warn!(%socket, %error, "no port keeper: listenPort closes with this process");
                    }
                    Err(_) => {}
                }
            }
            // The keeper sends nothing unless asked, so this is its end.
            let ended = OptionFuture::from(self.link.as_ref().map(SocketLink::take));
            if let Ok(Some(_)) = timeout(pause, ended).await {
                self.link = None;
            }
            if self.link.is_none() {
                sleep(pause).await;
            }
            pause = PAUSE_MAX.min(pause + PAUSE_MIN);
        }
    }

    async fn tell(&mut self, group: &str, addresses: &[String]) -> io::Result<()> {
        if addresses.is_empty() {
            self.give(false).await;
            self.link = None;
            return Ok(());
        }
        if self.link.is_none() {
            self.link = Some(start(&self.socket).await?);
        }
        let (path, text) = (
            members_path(&self.socket),
            format!("{group}\n{}", addresses.join("\n")),
        );
        let write = move || {
            let new = path.with_added_extension("new");
            fs::write(&new, text)?;
            fs::rename(new, path)
        };
        blocking(write).await??;
        self.give(true).await;
        Ok(())
    }
}

async fn connect(socket: &Path) -> io::Result<(SocketLink, Vec<TcpListener>)> {
    let meet = async {
        let link = SocketLink::connect(socket).await?;
        let kept = link.take().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((link, kept))
    };
    timeout(ANSWER_TIMEOUT, meet).await?
}

/// Connects to the keeper, and starts it if none runs. It shares the log output, and the standard input by which
/// `raftmq local` ends its processes, but not the signals of a terminal.
async fn start(socket: &Path) -> io::Result<SocketLink> {
    if let Ok((link, _)) = connect(socket).await {
        return Ok(link);
    }
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["port-keeper", "--listen-port", "--socket"])
        .arg(socket);
    let mut keeper = command.process_group(0).spawn()?;
    loop {
        sleep(START_PAUSE).await;
        if let Ok((link, _)) = connect(socket).await {
            return Ok(link);
        }
        if let Some(status) = keeper.try_wait()? {
            return Err(io::Error::other(format!("it has ended with {status}")));
        }
    }
}

/// The client addresses of the other voters, and when each was told.
#[derive(Debug, Default)]
struct Members {
    known: BTreeMap<u64, (String, Instant)>,
    has_others: bool,
}

impl Members {
    async fn addresses(&mut self, broker: &Broker) -> Vec<String> {
        let status = Arc::clone(&broker.consensus().status().borrow());
        let mut others = Vec::from_iter(status.voters.iter().map(|member| member.id));
        // The master of a slave has a name of its own in the routes, and the log of a newcomer may name another group.
        let is_voter = others.contains(&status.node_id);
        others.retain(|id| *id != status.node_id && is_voter);
        self.has_others = !others.is_empty();
        self.known.retain(|id, _| others.contains(id));
        others.retain(|id| {
            self.known
                .get(id)
                .is_none_or(|(_, told)| told.elapsed() >= ADDRESS_KEPT)
        });
        let peers = PeerClient::new(Arc::clone(broker.consensus()), broker.node.store_host);
        let (question, deadline) = (Question::without_samples(), Instant::now() + ANSWER_TIMEOUT);
        let reports = join_all(
            others
                .iter()
                .map(|id| peers.report_of(*id, &question, deadline)),
        )
        .await;
        for (id, report) in others.into_iter().zip(reports) {
            if let Ok(Some(report)) = report {
                self.known
                    .insert(id, (report.broker_address, Instant::now()));
            }
        }
        self.known
            .values()
            .map(|(address, _)| address.clone())
            .collect()
    }
}
