//! `raftmq local`: a name server and several brokers as child processes on this machine.

mod children;
mod control;
mod layout;
mod nodes;
mod probe;
mod watch;

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
    io::{self, IsTerminal, Write as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use futures::future::{LocalBoxFuture, join_all};
use raftmq_host::net::TcpNet;
use raftmq_telemetry::{advice::shell_word, human};
use tokio::sync::mpsc;

use self::{
    children::{Server, lock, stop},
    control::{Command, Order},
    layout::{Description, NODES_MAX},
    probe::NodeStatus,
    watch::{Observation, Watch},
};
use crate::shutdown::shutdown_signal;

/// Interval at which the processes are checked. Short, because the notice about a new leader
/// includes how long the election took.
const ROUND: Duration = Duration::from_millis(100);

/// Interval at which the nodes are queried while every process runs and one node leads: an idle
/// cluster should cost next to nothing. The end of a process is still noticed within a [`ROUND`].
const SETTLED_ROUND: Duration = Duration::from_secs(1);

/// Number of brokers in a new cluster.
const NODES_DEFAULT: u16 = 3;

/// How long the cluster may take to start. A broker with much data on a slow disk recovers within
/// seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// `raftmq local`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct LocalArgs {
    #[command(subcommand)]
    command: Option<LocalCommand>,
    /// Broker names to run. A data folder that has fewer gets more [default: 1, or as many as it has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    names: Option<u16>,
    /// Brokers of each name [default: 3, or as many as the data folder has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Folder for data, logs and local.json [default: ~/.raftmq/local].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Properties file with more keys for every broker, such as those of access control and TLS. It cannot change
    /// names, ports and folders. May be given several times.
    #[arg(
        short,
        long = "configFile",
        visible_alias = "config",
        value_name = "FILE"
    )]
    config: Vec<PathBuf>,
    /// Properties file with more keys for the name server.
    #[arg(long, value_name = "FILE")]
    namesrv_config: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum LocalCommand {
    /// Start a node again that was killed; raftmq local must still be running.
    Restart {
        /// n1, n2, ...
        node: String,
        /// Folder that raftmq local runs with [default: ~/.raftmq/local].
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Start one more node. It waits until `raftmq admin add` or the console adds it to the first broker name.
    Add {
        /// Folder that raftmq local runs with [default: ~/.raftmq/local].
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Kill a node and delete its data, as if its machine were lost.
    Remove {
        /// n1, n2, ...
        node: String,
        /// Folder that raftmq local runs with [default: ~/.raftmq/local].
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
}

/// Why a local cluster could not start or continue.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("{}: {source}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error("{} is in use by another raftmq local", .0.display())]
    InUse(PathBuf),
    #[error("{} holds a cluster of {old} nodes; use --nodes {old} or another --data-dir", path.display())]
    OtherCount { path: PathBuf, old: usize },
    #[error("no free block of ports on 127.0.0.1")]
    NoPorts,
    #[error(
        "{address} is in use by another process, and the cluster in {} cannot move to another port: \
         end that process, or use another --data-dir", path.display()
    )]
    PortTaken { address: String, path: PathBuf },
    #[error("start {name}: {source}")]
    Start { name: String, source: io::Error },
    #[error("{name} ended while the cluster was starting: {reason}\n{log}")]
    EndedEarly {
        name: String,
        reason: String,
        log: String,
    },
    #[error("not ready after {} s: {waiting}", START_TIMEOUT.as_secs())]
    NotReady { waiting: String },
    #[error("raftmq local does not run with {}", .0.display())]
    NotRunning(PathBuf),
    #[error("{command}: {source}")]
    Refused { command: String, source: io::Error },
    #[error("listen for signals: {0}")]
    Signal(io::Error),
}

/// Runs a cluster until it is told to stop, or sends a command to one that is running.
pub async fn run(args: LocalArgs) -> Result<(), LocalError> {
    boxed(args).await
}

/// Keeps the code in this crate, like [`crate::boxed`].
fn boxed(args: LocalArgs) -> LocalBoxFuture<'static, Result<(), LocalError>> {
    Box::pin(dispatch(args))
}

async fn dispatch(args: LocalArgs) -> Result<(), LocalError> {
    let (command, data_dir) = match args.command {
        None => return run_cluster(&args, &data_folder(args.data_dir.clone())).await,
        Some(LocalCommand::Restart { node, data_dir }) => (Command::Restart(node), data_dir),
        Some(LocalCommand::Add { data_dir }) => (Command::Add, data_dir),
        Some(LocalCommand::Remove { node, data_dir }) => (Command::Remove(node), data_dir),
    };
    print(tell(&command, &data_folder(data_dir)).await?);
    Ok(())
}

fn data_folder(argument: Option<PathBuf>) -> PathBuf {
    let folder = argument.unwrap_or_else(|| {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        let home = home.map_or_else(|| PathBuf::from("."), PathBuf::from);
        home.join(".raftmq").join("local")
    });
    // Child processes and scripts run in other folders.
    std::path::absolute(&folder).unwrap_or(folder)
}

async fn tell(command: &Command, data_dir: &Path) -> Result<String, LocalError> {
    let not_running = || LocalError::NotRunning(data_dir.to_owned());
    let description = Description::read(data_dir).map_err(|_| not_running())?;
    let control = description.control.ok_or_else(not_running)?;
    let told = control::tell(&TcpNet, &control, command).await;
    told.map_err(|source| {
        if source.kind() == io::ErrorKind::ConnectionRefused {
            return not_running();
        }
        LocalError::Refused {
            command: command.to_string(),
            source,
        }
    })
}

/// Returns the cluster that a folder has, or is to get.
async fn describe(args: &LocalArgs, data_dir: &Path) -> Result<Description, LocalError> {
    let (names, nodes) = (args.names.unwrap_or(1), args.nodes.unwrap_or(NODES_DEFAULT));
    let Ok(old) = Description::read(data_dir) else {
        if names * nodes > NODES_MAX {
            return Err(layout::too_many_nodes(data_dir));
        }
        let mut new = Description::choose(&TcpNet, names * nodes, data_dir).await?;
        new.divide(nodes);
        return Ok(new);
    };
    let (count, size) = (old.broker_names().len(), old.group_size());
    if args.nodes.is_some() && size != usize::from(nodes) {
        return Err(LocalError::OtherCount {
            path: data_dir.to_owned(),
            old: size,
        });
    }
    if args.names.is_some() && usize::from(names) < count {
        return Err(layout::refused(
            data_dir,
            format!("it holds {count} broker names; use another --data-dir for fewer"),
        ));
    }
    let mut description = Description::choose(&TcpNet, nodes, data_dir).await?;
    description.grow(&TcpNet, (names, size), data_dir).await?;
    Ok(description)
}

async fn run_cluster(args: &LocalArgs, data_dir: &Path) -> Result<(), LocalError> {
    let folder_error = |source| LocalError::Folder {
        path: data_dir.to_owned(),
        source,
    };
    let _lock = lock(data_dir).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => LocalError::InUse(data_dir.to_owned()),
        _ => folder_error(error),
    })?;
    let mut shutdown = shutdown_signal().map_err(LocalError::Signal)?;
    let mut description = describe(args, data_dir).await?;
    for node in &mut description.nodes {
        node.choose_grpc_port(&TcpNet).await;
    }
    let namesrv_config = description.write_configs(data_dir).map_err(folder_error)?;
    if let Some(path) = &args.namesrv_config {
        layout::prepend(path, &namesrv_config).map_err(|source| LocalError::Folder {
            path: path.clone(),
            source,
        })?;
    }
    let (control, commands) = control::listen(&TcpNet).await.map_err(folder_error)?;
    description.control = Some(control.to_string());
    description.pid = Some(std::process::id());
    let program = std::env::current_exe().map_err(folder_error)?;
    let mut servers = vec![Server::new("namesrv", "namesrv", &program, namesrv_config)];
    for node in &description.nodes {
        let server = Server::new(&node.name, "broker", &program, node.config_path());
        servers.push(server.with_files(&args.config));
    }
    let mut cluster = Cluster {
        data_dir: data_dir.to_owned(),
        program,
        files: args.config.clone(),
        description,
        described: None,
        servers,
        watches: BTreeMap::new(),
        started: Instant::now(),
        serving: false,
    };
    let result = tokio::select! { biased;
        _ = shutdown.wait_for(|stop| *stop) => Ok(()),
        result = cluster.start_and_watch(commands) => result,
    };
    print("stopping");
    stop(&mut cluster.servers).await;
    cluster.description.clear_pids();
    cluster.description.write(data_dir).map_err(folder_error)?;
    result
}

/// A running cluster.
struct Cluster {
    data_dir: PathBuf,
    /// Executable of the child processes.
    program: PathBuf,
    /// The user's properties files for every broker.
    files: Vec<PathBuf>,
    description: Description,
    /// Contents of `local.json`; `None` if it could not be written.
    described: Option<Description>,
    /// The name server, then the brokers in the order of `description`.
    servers: Vec<Server>,
    /// By broker name.
    watches: BTreeMap<String, Watch>,
    started: Instant,
    /// Whether the cluster is ready and its table was printed.
    serving: bool,
}

impl Cluster {
    async fn start_and_watch(
        &mut self,
        mut commands: mpsc::Receiver<Order>,
    ) -> Result<(), LocalError> {
        for place in 0..self.servers.len() {
            self.start_server(place)?;
        }
        self.describe()?;
        self.until_ready(&mut commands).await?;
        let mut running = self.running();
        let mut settled_until = Instant::now();
        loop {
            self.pause(&mut commands).await;
            if self.running() == running && Instant::now() < settled_until {
                continue;
            }
            running = self.running();
            let statuses = self.look().await;
            if waiting_for(&self.description, &statuses).is_none() {
                settled_until = Instant::now() + SETTLED_ROUND;
            }
        }
    }

    /// Returns which processes are running, according to the operating system.
    fn running(&mut self) -> Vec<bool> {
        let servers = self.servers.iter_mut();
        servers.map(|server| server.ended().is_none()).collect()
    }

    /// Waits for a [`ROUND`], or carries out a command that arrives meanwhile.
    async fn pause(&mut self, commands: &mut mpsc::Receiver<Order>) {
        tokio::select! { biased;
            Some(order) = commands.recv() => {
                let done = self.execute(&order.command).await;
                // The client may have disconnected; the command is done anyway.
                let _ = order.answer.send(done);
            }
            () = tokio::time::sleep(ROUND) => {}
        }
    }

    fn start_server(&mut self, place: usize) -> Result<(), LocalError> {
        let server = &mut self.servers[place];
        server.start().map_err(|source| LocalError::Start {
            name: server.name.clone(),
            source,
        })
    }

    /// Waits until every broker is ready, and shows the progress.
    async fn until_ready(
        &mut self,
        commands: &mut mpsc::Receiver<Order>,
    ) -> Result<(), LocalError> {
        let mut line = ProgressLine::default();
        loop {
            let statuses = self.look().await;
            for server in &mut self.servers {
                if let Some(reason) = server.ended() {
                    line.end();
                    return Err(LocalError::EndedEarly {
                        name: server.name.clone(),
                        reason,
                        log: server.log_tail(),
                    });
                }
            }
            let waiting = waiting_for(&self.description, &statuses);
            let Some(mut waiting) = waiting else {
                line.end();
                print(self.table(&statuses));
                self.serving = true;
                return Ok(());
            };
            if let Some(refusal) = self
                .servers
                .iter()
                .find_map(|server| server.probe.refusal.as_ref())
            {
                waiting = format!(
                    "{waiting} (with the credentials and TLS keys of its files, {refusal})"
                );
            }
            if self.started.elapsed() > START_TIMEOUT {
                line.end();
                return Err(LocalError::NotReady { waiting });
            }
            line.show(&format!("starting: {waiting}"));
            self.pause(commands).await;
        }
    }

    /// Queries every process and node once, prints what has changed and updates `local.json`.
    async fn look(&mut self) -> Vec<Option<NodeStatus>> {
        let nodes = self.description.nodes.iter().zip(&mut self.servers[1..]);
        let statuses =
            join_all(nodes.map(|(node, server)| server.status(&node.http_address))).await;
        let mut sights = BTreeMap::<&str, Vec<Observation>>::new();
        for ((server, status), node) in self.servers[1..]
            .iter_mut()
            .zip(&statuses)
            .zip(&self.description.nodes)
        {
            sights
                .entry(&node.broker_name)
                .or_default()
                .push(Observation {
                    name: server.name.clone(),
                    ended: server.ended(),
                    pid: server.pid(),
                    status: status.clone(),
                });
        }
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut notices = Vec::new();
        for (name, own) in &sights {
            let prefix = if sights.len() > 1 {
                format!("{name}: ")
            } else {
                String::new()
            };
            let told = self
                .watches
                .entry((*name).to_owned())
                .or_default()
                .observe(now_ms, own);
            notices.extend(told.into_iter().map(|notice| format!("{prefix}{notice}")));
        }
        let namesrv_ran = self.description.name_server_pid.is_some();
        if let Some(reason) = self.servers[0].ended()
            && namesrv_ran
        {
            notices.push(format!("namesrv ended: {reason}"));
        }
        // During startup, the progress line and the table say enough.
        for notice in notices.iter().filter(|_| self.serving) {
            self.notice(notice);
        }
        let was_described = self.described.is_some();
        if let Err(error) = self.describe()
            && was_described
        {
            // For example because the disk is full, which does not stop the brokers.
            self.notice(&format!("local.json is out of date: {error}"));
        }
        statuses
    }

    /// Writes `local.json` if a process has started or ended.
    fn describe(&mut self) -> Result<(), LocalError> {
        self.description.name_server_pid = self.servers[0].pid();
        for (node, server) in self.description.nodes.iter_mut().zip(&self.servers[1..]) {
            node.pid = server.pid();
        }
        if self.described.as_ref() == Some(&self.description) {
            return Ok(());
        }
        self.described = None;
        let written = self.description.write(&self.data_dir);
        written.map_err(|source| LocalError::Folder {
            path: self.data_dir.clone(),
            source,
        })?;
        self.described = Some(self.description.clone());
        Ok(())
    }

    fn table(&self, statuses: &[Option<NodeStatus>]) -> String {
        let description = &self.description;
        let mut text = format!(
            "ready after {:.1} s, data in {}\n\n",
            self.started.elapsed().as_secs_f64(),
            self.data_dir.display()
        );
        let mut rows = Vec::new();
        let mut row = |cells: [&str; 6]| rows.push(cells.map(str::to_owned));
        row(["NODE", "ROLE", "REMOTING", "RAFT", "HTTP", "PID"]);
        let pid = |pid: Option<u32>| pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
        let namesrv_pid = pid(description.name_server_pid);
        row([
            "namesrv",
            "-",
            &description.name_server,
            "-",
            "-",
            &namesrv_pid,
        ]);
        let nodes = description.nodes.iter().zip(&self.servers[1..]);
        for ((node, server), status) in nodes.zip(statuses) {
            let role = status
                .as_ref()
                .map_or("-".to_owned(), |status| status.role.to_ascii_lowercase());
            let http = format!("{}://{}", server.probe.scheme(), node.http_address);
            row([
                &node.name,
                &role,
                &node.address,
                &node.raft_address,
                &http,
                &pid(node.pid),
            ]);
        }
        text.extend(
            human::columns(&rows, |_| false)
                .iter()
                .map(|line| format!("  {line}\n")),
        );
        let names = description.broker_names();
        for name in names.iter().filter(|_| names.len() > 1) {
            let own = description
                .nodes
                .iter()
                .filter(|node| node.broker_name == *name);
            let _ = write!(
                text,
                "\n  {name:<13} {}",
                Vec::from_iter(own.map(|node| &*node.name)).join(" ")
            );
        }
        let victim = self
            .watches
            .values()
            .find_map(Watch::leader)
            .unwrap_or("n1");
        let _ = write!(
            text,
            "\n  clients       namesrvAddr={}\n  gRPC clients  endpoints={}\n{}  kill a node   kill -9 PID\n  \
             bring it back raftmq local restart {victim} --data-dir {}\n  stop all      Ctrl-C\n",
            description.name_server,
            description.grpc_endpoints(),
            layout::for_commands(&description.name_server, std::env::var_os),
            shell_word(self.data_dir.display())
        );
        text
    }
}

/// Prints a line. The cluster keeps running even if standard output is closed.
fn print(line: impl Display) {
    let _ = super::print(line);
}

/// Returns what the startup still waits for; `None` when every broker is ready and each broker name has a leader.
fn waiting_for(description: &Description, statuses: &[Option<NodeStatus>]) -> Option<String> {
    let mut waiting = Vec::new();
    for (node, status) in description.nodes.iter().zip(statuses) {
        match status {
            None => waiting.push(format!("{} starts", node.name)),
            // It may not belong to a group yet.
            Some(_) if node.is_added => {}
            Some(status) if !status.ready => {
                let reason = status.not_ready_reason.as_deref().unwrap_or("is not ready");
                waiting.push(format!("{}: {reason}", node.name));
            }
            Some(_) => {}
        }
    }
    let led = description.broker_names().iter().all(|name| {
        let own = description
            .nodes
            .iter()
            .zip(statuses)
            .filter(|(node, _)| node.broker_name == *name);
        own.filter_map(|(_, status)| status.as_ref())
            .any(NodeStatus::is_leader)
    });
    if waiting.is_empty() && !led {
        waiting.push("no leader yet".to_owned());
    }
    (!waiting.is_empty()).then(|| waiting.join(", "))
}

/// A progress line that is overwritten on a terminal. Elsewhere it is printed whenever it changes.
#[derive(Debug, Default)]
struct ProgressLine {
    shown: String,
}

impl ProgressLine {
    fn show(&mut self, line: &str) {
        if line == self.shown {
            return;
        }
        if io::stdout().is_terminal() {
            // Return to the start of the line and clear it.
            let _ = write!(io::stdout(), "\r\u{1b}[2K{line}");
            let _ = io::stdout().flush();
        } else {
            print(line);
        }
        line.clone_into(&mut self.shown);
    }

    fn end(&mut self) {
        if !self.shown.is_empty() && io::stdout().is_terminal() {
            let _ = write!(io::stdout(), "\r\u{1b}[2K");
        }
        self.shown.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cluster_goes_on_when_its_description_cannot_be_written() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = folder.path().join("gone");
        let server = |name| Server::new(name, "broker", Path::new("/bin/false"), data_dir.clone());
        let mut cluster = Cluster {
            description: Description::choose(&TcpNet, 1, &data_dir).await.unwrap(),
            described: None,
            servers: vec![server("namesrv"), server("n1")],
            program: PathBuf::new(),
            files: Vec::new(),
            watches: BTreeMap::new(),
            started: Instant::now(),
            serving: true,
            data_dir,
        };
        assert!(cluster.look().await.iter().all(Option::is_none));
        std::fs::create_dir(&cluster.data_dir).unwrap();
        cluster.look().await;
        assert!(Description::read(&cluster.data_dir).is_ok());
    }
}
