//! The layout of a local cluster: its ports, folders and properties files, and `local.json`, which
//! describes it to scripts.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fmt, fs,
    io::{self, Write as _},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use raftmq_config::{GRPC_PORT_DEFAULT, SOCKET_PATH_BYTES_MAX};
use raftmq_host::net::{Net, is_taken_by_connection};
use raftmq_text::Text;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::LocalError;

/// Ports of the first block. Those of the name server and the brokers are the same as in RocketMQ's DLedger example.
const NAMESRV_PORT: u16 = 9876;
const BROKER_PORT: u16 = 30_911;
const RAFT_PORT: u16 = 40_911;
const HTTP_PORT: u16 = 5_557;

/// Distance of the brokers' ports: 30911, 30922, 30933.
const BROKER_PORT_STEP: u16 = 11;

/// Ports above that of a broker which it may take for Raft. The next one is the VIP port of the next broker.
const SPARE_RAFT_PORTS: u16 = BROKER_PORT_STEP - 3;

/// Environment variable that chooses [`RaftPorts::Low`] if it is not empty.
const LOW_PORTS_VARIABLE: &str = "RAFTMQ_LOCAL_LOW_PORTS";

/// Ports that a node tries for gRPC, and their distance: 8081, 8091, and so on. Other programs often use these.
const GRPC_PORT_TRIES: u16 = 5;
const GRPC_PORT_STEP: u16 = 10;

/// Distance between two blocks of ports; more than the nodes of a block need.
const BLOCK_STEP: u16 = 100;

/// Most blocks tried. The last one starts at Raft port 42811.
const BLOCKS_MAX: u16 = 20;

/// How long to wait for the ports of an existing cluster: processes of its last run may still be ending.
const PORTS_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two attempts.
const PORTS_PAUSE: Duration = Duration::from_millis(100);

/// Most nodes of a local cluster; more would not fit into [`BLOCK_STEP`].
pub(super) const NODES_MAX: u16 = 9;

const _: () = assert!(NODES_MAX * BROKER_PORT_STEP < BLOCK_STEP);

/// Environment variables in which `raftmq topic` and similar commands look for name servers; the
/// first one has priority.
const NAMESRV_VARIABLES: [&str; 2] = ["RAFTMQ_NAMESRV", "NAMESRV_ADDR"];

/// Name of the file that describes a local cluster.
const DESCRIPTION: &str = "local.json";

/// Name of the file with the keys of a node that the user's files may override.
pub(super) const DEFAULTS: &str = "defaults.conf";

const CLUSTER_NAME: &str = "RaftCluster";

fn broker_name(number: usize) -> String {
    format!("RaftNode{number:02}")
}

fn first_broker_name() -> String {
    broker_name(0)
}

/// Which Raft ports a new node tries. The usual ones are in Linux's ephemeral range, where any outgoing connection
/// may have one. The spare ones follow the node's port for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RaftPorts {
    /// Its usual port, then the spare ones.
    Usual,
    /// Only the spare ones.
    Low,
}

impl RaftPorts {
    pub(super) fn of_environment() -> Self {
        match std::env::var_os(LOW_PORTS_VARIABLE) {
            Some(value) if !value.is_empty() => Self::Low,
            _ => Self::Usual,
        }
    }
}

/// An address that cannot be bound.
#[derive(Debug)]
pub(super) struct Taken {
    address: String,
    error: io::Error,
}

impl Taken {
    /// Returns why the cluster in `data_dir` does not start.
    fn into_error(self, data_dir: &Path) -> LocalError {
        if is_taken_by_connection(&self.error) {
            return LocalError::Start {
                name: format!("the cluster in {}", data_dir.display()),
                source: io::Error::new(self.error.kind(), self.to_string()),
            };
        }
        LocalError::PortTaken {
            address: self.address,
            path: data_dir.to_owned(),
        }
    }
}

impl fmt::Display for Taken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, error } = self;
        if is_taken_by_connection(error) {
            write!(formatter, "listen on {address}: {error}")
        } else {
            write!(formatter, "{address} is in use by another process")
        }
    }
}

/// Contents of `local.json`: the processes and their addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Description {
    /// `host:port` of the name server.
    pub(super) name_server: String,
    /// Process id of the name server while it runs.
    pub(super) name_server_pid: Option<u32>,
    /// `host:port` at which `raftmq local` accepts commands while it runs.
    pub(super) control: Option<String>,
    /// Process id of `raftmq local` while it runs.
    pub(super) pid: Option<u32>,
    pub(super) nodes: Vec<NodeDescription>,
    /// Highest number of any node so far, including removed ones. Numbers are not reused: the group
    /// identifies the disk of each member by them.
    #[serde(default)]
    pub(super) last_number: u16,
}

/// One broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeDescription {
    /// `n1`, `n2`, ...: the `dLegerSelfId`.
    pub(super) name: String,
    #[serde(default = "first_broker_name")]
    pub(super) broker_name: String,
    /// `host:port` for clients.
    pub(super) address: String,
    /// `host:port` for the other brokers.
    pub(super) raft_address: String,
    /// `host:port` for metrics, probes and the admin service.
    pub(super) http_address: String,
    /// `host:port` for gRPC clients; `None` if no port was free.
    pub(super) grpc_address: Option<String>,
    /// Process id while the broker runs.
    pub(super) pid: Option<u32>,
    /// Folder of the node: `broker.conf`, `raftmq.log`, `store/`.
    pub(super) data_dir: PathBuf,
    /// Whether the node was started by `raftmq local add`, and joins the group only when it is added by hand.
    #[serde(default)]
    pub(super) is_added: bool,
}

impl Description {
    /// Describes a cluster of `nodes` brokers in a block of ports.
    fn of_block(block: u16, nodes: u16, data_dir: &Path) -> Self {
        Self {
            name_server: address(block, NAMESRV_PORT),
            name_server_pid: None,
            control: None,
            pid: None,
            nodes: (0..nodes)
                .map(|index| NodeDescription::of_block(block, index, data_dir))
                .collect(),
            last_number: nodes,
        }
    }

    /// Describes another node, which does not belong to a group yet; `None` when all ports of the
    /// block have been used.
    pub(super) fn next_node(&self, data_dir: &Path) -> Option<NodeDescription> {
        let name_server = port_of(&self.name_server).parse::<u16>().ok()?;
        let block = name_server.checked_sub(NAMESRV_PORT)? / BLOCK_STEP;
        let index = self.highest_number();
        (index < NODES_MAX).then(|| NodeDescription {
            is_added: true,
            ..NodeDescription::of_block(block, index, data_dir)
        })
    }

    /// Returns the broker names, sorted.
    pub(super) fn broker_names(&self) -> Vec<String> {
        BTreeSet::from_iter(self.nodes.iter().map(|node| node.broker_name.clone()))
            .into_iter()
            .collect()
    }

    /// Returns how many nodes the first broker name has.
    pub(super) fn group_size(&self) -> usize {
        let first = self.broker_names().into_iter().next();
        self.nodes
            .iter()
            .filter(|node| Some(&node.broker_name) == first.as_ref())
            .count()
    }

    /// Makes broker names of `size` nodes each out of the nodes of a new cluster.
    pub(super) fn divide(&mut self, size: u16) {
        for (place, node) in self.nodes.iter_mut().enumerate() {
            node.broker_name = broker_name(place / usize::from(size));
        }
    }

    /// Adds broker names of `size` nodes each, until there are `count`.
    pub(super) async fn grow(
        &mut self,
        net: &dyn Net,
        (count, size): (u16, usize),
        data_dir: &Path,
    ) -> Result<(), LocalError> {
        while self.broker_names().len() < usize::from(count) {
            let (present, mut names) = (self.broker_names(), (0..).map(broker_name));
            let name = names
                .find(|name| present.last() < Some(name))
                .unwrap_or_default();
            for _ in 0..size {
                let mut node = self
                    .next_node(data_dir)
                    .ok_or_else(|| too_many_nodes(data_dir))?;
                let chosen = node.choose_ports(net, RaftPorts::of_environment()).await;
                chosen.map_err(|taken| taken.into_error(data_dir))?;
                (node.broker_name, node.is_added) = (name.clone(), false);
                self.add_node(node);
            }
        }
        Ok(())
    }

    /// Returns [`Self::last_number`]. Files of earlier releases lack it, but there no node was ever removed.
    fn highest_number(&self) -> u16 {
        let count = u16::try_from(self.nodes.len()).unwrap_or(NODES_MAX);
        self.last_number.max(count)
    }

    /// Adds a node made by [`Self::next_node`].
    pub(super) fn add_node(&mut self, node: NodeDescription) {
        let number = node.name.trim_start_matches('n').parse();
        self.last_number = number.unwrap_or(NODES_MAX);
        self.nodes.push(node);
    }

    /// Removes a node.
    pub(super) fn remove_node(&mut self, place: usize) -> NodeDescription {
        self.last_number = self.highest_number();
        self.nodes.remove(place)
    }

    /// Chooses the first block that has free ports for all. A folder that was used before keeps its ports: the addresses
    /// of the group's members are in its log, and at others no leader would be elected.
    pub(super) async fn choose(
        net: &dyn Net,
        nodes: u16,
        data_dir: &Path,
    ) -> Result<Self, LocalError> {
        let mut old = match Self::read(data_dir) {
            Ok(old) => old,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Self::of_free_block(net, nodes, data_dir).await;
            }
            Err(source) => {
                let path = data_dir.join(DESCRIPTION);
                return Err(LocalError::Folder { path, source });
            }
        };
        let begin = Instant::now();
        while let Some(taken) = old.taken(net).await {
            if begin.elapsed() > PORTS_TIMEOUT {
                return Err(taken.into_error(data_dir));
            }
            sleep(PORTS_PAUSE).await;
        }
        old.clear_pids();
        Ok(old)
    }

    async fn of_free_block(net: &dyn Net, nodes: u16, data_dir: &Path) -> Result<Self, LocalError> {
        let raft_ports = RaftPorts::of_environment();
        for block in 0..BLOCKS_MAX {
            let mut candidate = Self::of_block(block, nodes, data_dir);
            for node in &mut candidate.nodes {
                node.choose_raft_port(net, raft_ports).await;
            }
            if candidate.taken(net).await.is_none() {
                return Ok(candidate);
            }
        }
        Err(LocalError::NoPorts)
    }

    /// Reads `local.json` from a folder.
    pub(super) fn read(data_dir: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(data_dir.join(DESCRIPTION))?;
        serde_json::from_str(&text).map_err(io::Error::from)
    }

    /// Replaces `local.json` atomically, so that scripts never read a partial file.
    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(self)?;
        text.push('\n');
        let new = data_dir.join("local.json.new");
        fs::write(&new, text)?;
        fs::rename(&new, data_dir.join(DESCRIPTION))
    }

    /// Returns the endpoints as the gRPC SDKs take them.
    pub(super) fn grpc_endpoints(&self) -> String {
        Vec::from_iter(
            self.nodes
                .iter()
                .filter_map(|node| node.grpc_address.as_deref()),
        )
        .join(";")
    }

    /// Clears everything that only a running cluster has.
    pub(super) fn clear_pids(&mut self) {
        (self.pid, self.name_server_pid, self.control) = (None, None, None);
        for node in &mut self.nodes {
            node.pid = None;
        }
    }

    /// Creates the folders and writes the properties files. Returns the path of the name server's.
    pub(super) fn write_configs(&self, data_dir: &Path) -> io::Result<PathBuf> {
        let folder = data_dir.join("namesrv");
        fs::create_dir_all(&folder)?;
        let path = folder.join("namesrv.conf");
        fs::write(&path, self.namesrv_config(&folder))?;
        for node in &self.nodes {
            self.write_config(node)?;
        }
        Ok(path)
    }

    /// Creates the folder of a node and writes its properties file.
    pub(super) fn write_config(&self, node: &NodeDescription) -> io::Result<()> {
        fs::create_dir_all(&node.data_dir)?;
        fs::write(node.data_dir.join(DEFAULTS), defaults(&node.data_dir))?;
        fs::write(node.config_path(), self.broker_config(node))
    }

    fn namesrv_config(&self, folder: &Path) -> String {
        format!(
            "listenPort={}\nbindAddress={}\nkvConfigPath={}\n",
            port_of(&self.name_server),
            Ipv4Addr::LOCALHOST,
            escape(&folder.join("kvConfig.json")),
        )
    }

    /// Returns the properties of a node, with the keys of RocketMQ's DLedger example.
    fn broker_config(&self, node: &NodeDescription) -> String {
        let peer = |node: &NodeDescription| format!("{}-{}", node.name, node.raft_address);
        // The initial members of the group, and the node itself.
        let first = self
            .nodes
            .iter()
            .filter(|peer| !peer.is_added && peer.broker_name == node.broker_name);
        let own = Some(node).filter(|node| node.is_added);
        let peers: Vec<String> = first.chain(own).map(peer).collect();
        let store = node.data_dir.join("store");
        let host = Ipv4Addr::LOCALHOST.to_string();
        let settings = [
            ("brokerClusterName", CLUSTER_NAME.to_owned()),
            ("brokerName", node.broker_name.clone()),
            ("brokerIP1", host.clone()),
            ("bindAddress", host),
            ("listenPort", port_of(&node.address).to_owned()),
            ("namesrvAddr", self.name_server.clone()),
            ("storePathRootDir", escape(&store)),
            ("storePathCommitLog", escape(&store.join("commitlog"))),
            ("enableDLegerCommitLog", "true".to_owned()),
            ("dLegerGroup", node.broker_name.clone()),
            ("dLegerPeers", peers.join(";")),
            ("dLegerSelfId", node.name.clone()),
            ("httpPort", port_of(&node.http_address).to_owned()),
            // The port is reachable only from this machine.
            ("consoleWriteEnable", "true".to_owned()),
            // A developer's disk is often fuller than 85 %, where a server would delete messages.
            ("diskMaxUsedSpaceRatio", "95".to_owned()),
            ("diskSpaceCleanForciblyRatio", "97".to_owned()),
            ("diskSpaceWarningLevelRatio", "98".to_owned()),
        ];
        let line = |(key, value): &(&str, String)| format!("{key}={value}\n");
        let mut text: String = settings.iter().map(line).collect();
        // Any other broker without the key may take the default port, which must not keep this one from starting.
        let grpc_port = node.grpc_address.as_deref().map_or("0", port_of);
        if grpc_port.parse() != Ok(GRPC_PORT_DEFAULT) {
            text.push_str(&line(&("grpcServerPort", grpc_port.to_owned())));
        }
        if node.is_added {
            text.push_str("raftFormGroup=admin\n");
        }
        text
    }

    /// Returns the first address that is in use.
    async fn taken(&self, net: &dyn Net) -> Option<Taken> {
        let brokers = self.nodes.iter().flat_map(NodeDescription::addresses);
        first_taken(net, std::iter::once(&self.name_server).chain(brokers)).await
    }
}

pub(super) fn refused(path: &Path, why: String) -> LocalError {
    LocalError::Folder {
        path: path.to_owned(),
        source: io::Error::new(io::ErrorKind::InvalidInput, why),
    }
}

pub(super) fn too_many_nodes(path: &Path) -> LocalError {
    refused(
        path,
        format!("a local cluster can have at most {NODES_MAX} brokers under all its names"),
    )
}

/// Returns the defaults of the node in a folder: a port keeper, so that producers do not notice the death of a broker.
fn defaults(folder: &Path) -> String {
    let socket = folder.join("keeper");
    if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        super::print(format!(
            "the path {} is too long for a socket: if this node dies, its clients wait for a new route",
            socket.display()
        ));
        return String::new();
    }
    format!("listenPortKeeper={}\n", escape(&socket))
}

impl NodeDescription {
    /// Describes node `index` of a block of ports, counted from 0.
    fn of_block(block: u16, index: u16, data_dir: &Path) -> Self {
        let name = format!("n{}", index + 1);
        Self {
            data_dir: data_dir.join(&name),
            name,
            broker_name: first_broker_name(),
            address: address(block, BROKER_PORT + index * BROKER_PORT_STEP),
            raft_address: address(block, RAFT_PORT + index),
            http_address: address(block, HTTP_PORT + index),
            grpc_address: None,
            pid: None,
            is_added: false,
        }
    }

    fn addresses(&self) -> [&String; 3] {
        [&self.address, &self.raft_address, &self.http_address]
    }

    /// Chooses the Raft port of a new node, and checks that all its ports are free.
    pub(super) async fn choose_ports(
        &mut self,
        net: &dyn Net,
        raft_ports: RaftPorts,
    ) -> Result<(), Taken> {
        self.choose_raft_port(net, raft_ports).await;
        first_taken(net, self.addresses()).await.map_or(Ok(()), Err)
    }

    /// Returns the first of its addresses that an outgoing connection has. A listener there may be the node's port keeper.
    pub(super) async fn taken_by_connection(&self, net: &dyn Net) -> Option<Taken> {
        for address in self.addresses() {
            let taken = first_taken(net, [address]).await;
            if let Some(taken) = taken.filter(|taken| is_taken_by_connection(&taken.error)) {
                return Some(taken);
            }
        }
        None
    }

    /// Gives a new node the first Raft port that is free. If none is, it keeps the usual one.
    async fn choose_raft_port(&mut self, net: &dyn Net, raft_ports: RaftPorts) {
        let usual = (raft_ports == RaftPorts::Usual).then(|| self.raft_address.clone());
        for candidate in usual.into_iter().chain(self.spare_raft_addresses()) {
            if first_taken(net, [&candidate]).await.is_none() {
                self.raft_address = candidate;
                return;
            }
        }
    }

    fn spare_raft_addresses(&self) -> Vec<String> {
        let own = port_of(&self.address).parse().unwrap_or(BROKER_PORT);
        Vec::from_iter((1..=SPARE_RAFT_PORTS).map(|distance| address(0, own + distance)))
    }

    /// Chooses a free port for gRPC. Unlike the other ports, it may differ from one start to the next.
    pub(super) async fn choose_grpc_port(&mut self, net: &dyn Net) {
        self.grpc_address = None;
        let offset = port_of(&self.http_address)
            .parse()
            .unwrap_or(HTTP_PORT)
            .saturating_sub(HTTP_PORT);
        for attempt in 0..GRPC_PORT_TRIES {
            let candidate = address(
                0,
                offset.saturating_add(GRPC_PORT_DEFAULT + attempt * GRPC_PORT_STEP),
            );
            if first_taken(net, [&candidate]).await.is_none() {
                self.grpc_address = Some(candidate);
                return;
            }
        }
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.data_dir.join("broker.conf")
    }
}

/// Puts the keys of `source` before those of the properties file `target`, which win. They may include secrets.
pub(super) fn prepend(source: &Path, target: &Path) -> io::Result<()> {
    let read = |path| Text::read(path).map(Text::into_string_lossy);
    let text = [read(source)?, read(target)?].join("\n\n");
    fs::remove_file(target)?;
    fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(target)?
        .write_all(text.as_bytes())
}

/// Returns the address in `block` that corresponds to a port of the first block.
fn address(block: u16, port: u16) -> String {
    format!("{}:{}", Ipv4Addr::LOCALHOST, port + block * BLOCK_STEP)
}

async fn first_taken<'a>(
    net: &dyn Net,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Option<Taken> {
    for address in addresses {
        let error = match address.parse::<SocketAddr>() {
            Ok(address) => net.bind(address).await.err(),
            Err(error) => Some(io::Error::other(error)),
        };
        if let Some(error) = error {
            let address = address.clone();
            return Some(Taken { address, error });
        }
    }
    None
}

/// Returns the line that tells how `raftmq topic` and similar commands find this cluster; empty if they do so by
/// default. Without it, a user following `first-hour.md` could create and delete topics in another cluster.
pub(super) fn for_commands(
    name_server: &str,
    variable: impl Fn(&'static str) -> Option<OsString>,
) -> String {
    let mut variables = NAMESRV_VARIABLES.into_iter().filter_map(variable);
    let is_usual = name_server == address(0, NAMESRV_PORT);
    if is_usual && variables.all(|value| value.is_empty()) {
        return String::new();
    }
    format!(
        "  commands      export {}={name_server}\n",
        NAMESRV_VARIABLES[0]
    )
}

/// Returns the port of a `host:port`.
fn port_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

/// Returns a path as the value of a property.
fn escape(path: &Path) -> String {
    raftmq_text::escape_property(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::memory::MemoryNet;

    use super::*;

    #[test]
    fn commands_that_would_go_to_another_cluster_are_told_of_this_one() {
        let none = |_: &str| None;
        assert_eq!(for_commands("127.0.0.1:9876", none), "");
        assert_eq!(
            for_commands("127.0.0.1:9876", |_| Some(OsString::new())),
            ""
        );
        let line = "  commands      export RAFTMQ_NAMESRV=127.0.0.1:9976\n";
        assert_eq!(for_commands("127.0.0.1:9976", none), line);
        let production = |name: &str| (name == "NAMESRV_ADDR").then(|| "mq:9876".into());
        assert!(for_commands("127.0.0.1:9876", production).contains("=127.0.0.1:9876\n"));
    }

    #[test]
    fn the_first_block_has_the_documented_ports() {
        let description = Description::of_block(0, 3, Path::new("/d"));
        let of = |field: fn(&NodeDescription) -> &String| {
            description
                .nodes
                .iter()
                .map(field)
                .cloned()
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(description.name_server, "127.0.0.1:9876");
        assert_eq!(of(|node| &node.name), "n1 n2 n3");
        assert_eq!(
            of(|node| &node.address),
            "127.0.0.1:30911 127.0.0.1:30922 127.0.0.1:30933"
        );
        assert_eq!(
            of(|node| &node.raft_address),
            "127.0.0.1:40911 127.0.0.1:40912 127.0.0.1:40913"
        );
        assert_eq!(
            of(|node| &node.http_address),
            "127.0.0.1:5557 127.0.0.1:5558 127.0.0.1:5559"
        );
    }

    #[test]
    fn no_two_ports_of_all_blocks_are_the_same() {
        let mut ports = Vec::new();
        for block in 0..BLOCKS_MAX {
            let description = Description::of_block(block, NODES_MAX, Path::new("/d"));
            ports.push(description.name_server);
            for node in description.nodes {
                let vip = port_of(&node.address).parse::<u16>().unwrap() - 2;
                ports.push(address(0, vip));
                ports.extend(node.spare_raft_addresses());
                ports.extend([node.address, node.raft_address, node.http_address]);
            }
        }
        let count = ports.len();
        ports.sort();
        ports.dedup();
        assert_eq!(ports.len(), count);
    }

    #[test]
    fn a_node_that_comes_later_has_a_new_number_and_waits_for_its_group() {
        let mut description = Description::of_block(1, 3, Path::new("/d"));
        let fourth = description.next_node(Path::new("/d")).unwrap();
        let place = (fourth.name.as_str(), fourth.http_address.as_str());
        assert_eq!(place, ("n4", "127.0.0.1:5660"));
        let text = description.broker_config(&fourth);
        let peers = "dLegerPeers=n1-127.0.0.1:41011;n2-127.0.0.1:41012;n3-127.0.0.1:41013;n4-127.0.0.1:41014";
        for line in [peers, "dLegerSelfId=n4", "raftFormGroup=admin"] {
            assert!(text.lines().any(|each| each == line), "{line} in\n{text}");
        }
        description.add_node(fourth);
        assert_eq!(description.remove_node(3).name, "n4");
        let fifth = description.next_node(Path::new("/d")).unwrap();
        assert_eq!(fifth.name, "n5");
        assert!(
            !description
                .broker_config(&description.nodes[0])
                .contains("n4-")
        );
        description.last_number = NODES_MAX;
        assert_eq!(description.next_node(Path::new("/d")), None);
        // As read from a file of an earlier release.
        let mut old = Description::of_block(0, 3, Path::new("/d"));
        old.last_number = 0;
        old.remove_node(1);
        assert_eq!(old.next_node(Path::new("/d")).unwrap().name, "n4");
    }

    #[test]
    fn a_description_reads_back_as_it_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let mut description = Description::of_block(1, 3, folder.path());
        description.nodes[1].pid = Some(42);
        description.control = Some("127.0.0.1:1".to_owned());
        description.write(folder.path()).unwrap();
        assert_eq!(Description::read(folder.path()).unwrap(), description);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_exists_never_moves_to_other_ports() {
        let folder = tempfile::tempdir().unwrap();
        let net = MemoryNet::default();
        let first = Description::choose(&net, 1, folder.path()).await;
        let mut first = first.unwrap();
        // Another program listens on one of its ports.
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let other = net.bind(address).await.unwrap();
        first.nodes[0].raft_address = other.local_addr().unwrap().to_string();
        first.write(folder.path()).unwrap();
        let again = Description::choose(&net, 1, folder.path()).await;
        let refused = again.unwrap_err().to_string();
        let taken = format!("{} is in use", first.nodes[0].raft_address);
        assert!(refused.starts_with(&taken), "{refused}");
        drop(other);
        let again = Description::choose(&net, 1, folder.path()).await;
        assert_eq!(again.unwrap(), first);
    }

    #[tokio::test]
    async fn a_new_node_takes_the_first_raft_port_that_is_free() {
        let net = MemoryNet::default();
        let new = || NodeDescription::of_block(0, 3, Path::new("/d"));
        let mut node = new();
        node.choose_ports(&net, RaftPorts::Low).await.unwrap();
        assert_eq!(node.raft_address, "127.0.0.1:30945");
        let mut others = Vec::new();
        for port in std::iter::once(40_914).chain(30_945..=30_952) {
            let mut node = new();
            node.choose_ports(&net, RaftPorts::Usual).await.unwrap();
            assert_eq!(node.raft_address, address(0, port));
            others.push(net.bind((Ipv4Addr::LOCALHOST, port).into()).await.unwrap());
        }
        let refused = new().choose_ports(&net, RaftPorts::Usual).await;
        assert_eq!(
            refused.unwrap_err().to_string(),
            "127.0.0.1:40914 is in use by another process"
        );
    }

    #[tokio::test]
    async fn a_busy_grpc_port_moves_only_its_own_node() {
        let net = MemoryNet::default();
        let _other = net
            .bind((Ipv4Addr::LOCALHOST, GRPC_PORT_DEFAULT).into())
            .await
            .unwrap();
        let mut description = Description::of_block(0, 2, Path::new("/d"));
        for node in &mut description.nodes {
            node.choose_grpc_port(&net).await;
        }
        assert_eq!(
            description.grpc_endpoints(),
            "127.0.0.1:8091;127.0.0.1:8082"
        );
        assert!(
            description
                .broker_config(&description.nodes[0])
                .contains("grpcServerPort=8091\n")
        );
    }

    #[test]
    fn a_broker_is_configured_as_in_the_dledger_example() {
        let description = Description::of_block(0, 3, Path::new("/d"));
        let text = description.broker_config(&description.nodes[1]);
        for line in [
            "brokerName=RaftNode00",
            "listenPort=30922",
            "namesrvAddr=127.0.0.1:9876",
            "storePathCommitLog=/d/n2/store/commitlog",
            "enableDLegerCommitLog=true",
            "dLegerPeers=n1-127.0.0.1:40911;n2-127.0.0.1:40912;n3-127.0.0.1:40913",
            "dLegerSelfId=n2",
            "httpPort=5558",
        ] {
            assert!(text.lines().any(|each| each == line), "{line} in\n{text}");
        }
    }
}
