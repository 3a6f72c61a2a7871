//! Configuration: parsed and checked once, then passed around as plain structs.
//!
//! `properties` reads the text, `keys` is the one table of every key, `broker` and `namesrv` own
//! the structs with their defaults and cross checks. No code outside this crate reads a
//! configuration file or an environment variable that stands for a key.

use std::fmt::{self, Display};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use raftmq_host::net::{local_ipv4, local_ipv4_towards};
use raftmq_text::Text;
use sha2::{Digest, Sha256};

mod adapt;
mod archive;
mod auth;
mod broker;
mod change;
mod compare;
mod controller;
mod convert;
mod extra_namesrv;
mod families;
mod field;
mod follow;
pub mod fuzzing;
mod group_expiry;
mod ha;
mod keys;
mod lenient;
mod like;
mod lite;
mod log;
mod metrics;
mod namesrv;
mod nearness;
mod older_keys;
mod peers;
mod ports;
mod properties;
mod proxy;
mod quota;
mod raft_tls;
mod registration;
mod source;
mod tls;
mod tls_sources;
mod unread_retention;
mod waiting;

pub use archive::{ArchiveConfig, ArchiveLocation, Hours, RestoreConfig, url_problem};
pub use auth::{AuthConfig, AuthMode, RequestList};
pub use broker::{BrokerConfig, SOCKET_PATH_BYTES_MAX};
pub use change::ChangeError;
pub use compare::{Difference, differences};
pub use convert::{Conversion, Converted, Fate, FileKind};
pub use extra_namesrv::ExtraNamesrv;
pub use families::bind_address_for;
pub use follow::{Followed, load_and_follow, with_files, with_listeners_of_files};
pub use group_expiry::GroupExpiry;
pub use ha::{BrokerRole, HaConfig, InSyncRule, slave_node_id, slave_of_node};
pub use lenient::is_critical;
pub use like::Inherited;
pub use lite::LiteConfig;
pub use log::{CommitLogConfig, FlushDiskType, RetentionConfig};
pub use namesrv::NamesrvConfig;
pub use nearness::{Nearness, Port};
pub use peers::{GroupFormation, RaftConfig, RaftPeer, node_id};
pub use ports::{
    ClientAddresses, ClientPort, ExternalListener, GRPC_PORT_DEFAULT, HTTP_PORT_DEFAULT,
    HTTP_PORT_TRIES, LeaderPort,
};
pub use properties::{Entry, Properties};
pub use proxy::ProxyConfig;
pub use quota::{Quota, QuotaConfig, RateQuotas};
pub use raft_tls::RaftTlsConfig;
pub use registration::name_servers;
pub use source::Source;
pub use tls::{ClientAuth, TlsConfig, TlsMode, TlsSide};
pub use waiting::{ConsumeMode, PopConfig, TimerConfig, TransactionConfig};

/// A remark on a configuration file that does not keep the process from starting, such as a key
/// without effect or a repeated key. Displays as `file:line: text`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// File name as given on the command line.
    pub file: String,
    /// Line of the key, from 1; 0 when it is on the command line.
    pub line: usize,
    /// A sentence without a full stop.
    pub text: String,
}

impl Display for Warning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = properties::place(&self.file, self.line);
        write!(formatter, "{place}: {}", self.text)
    }
}

/// A configuration cannot be used. Lists every problem that was found, one per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.join("\n"))]
pub struct ConfigError {
    /// `file:line: text`, or `file: text` when a key is missing.
    pub problems: Vec<String>,
}

/// Properties of the machine that some defaults depend on. Passed to `parse`, so that tests do not
/// depend on the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostInfo {
    /// Home folder of the user; the base of `storePathRootDir` and `kvConfigPath`.
    pub home: PathBuf,
    /// Name of the machine; the default of `brokerName`.
    pub host_name: String,
    /// Address of the machine in its network; the default of `brokerIP1`.
    pub local_ip: String,
}

impl HostInfo {
    /// Asks the machine. Without a home folder uses the current folder, without a network 127.0.0.1.
    #[must_use]
    pub fn of_this_machine() -> Self {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let host_name = host_name.trim();
        let local_ip = local_ipv4().or_else(address_without_route);
        let local_ip = local_ip.map(|ip| ip.to_string());
        Self {
            home: home.map_or_else(|| PathBuf::from("."), PathBuf::from),
            host_name: if host_name.is_empty() {
                "localhost"
            } else {
                host_name
            }
            .to_owned(),
            local_ip: local_ip.unwrap_or_else(|| "127.0.0.1".to_owned()),
        }
    }

    /// Returns values that are the same on every machine.
    #[cfg(test)]
    fn of_test() -> Self {
        Self {
            home: PathBuf::from("/home/u"),
            host_name: "machine".to_owned(),
            local_ip: "10.0.0.7".to_owned(),
        }
    }
}

/// Returns the address of a machine without a default route, such as one that must not reach the internet.
fn address_without_route() -> Option<Ipv4Addr> {
    let routes = std::fs::read_to_string("/proc/net/route").ok()?;
    // A bridge leads only to containers.
    let is_bridge = |interface: &str| {
        Path::new("/sys/class/net")
            .join(interface)
            .join("bridge")
            .exists()
    };
    let networks = networks(&routes).into_iter();
    let mut outside = networks.filter(|(interface, _)| !is_bridge(interface));
    outside.find_map(|(_, neighbour)| local_ipv4_towards(neighbour))
}

/// Returns the networks that a machine is connected to, from the text of `/proc/net/route`: the
/// interface of each, and an address in it.
fn networks(routes: &str) -> Vec<(&str, Ipv4Addr)> {
    let rows = routes.lines().skip(1).filter_map(|row| {
        let mut fields = row.split_whitespace();
        let (interface, network, gateway) = (fields.next()?, fields.next()?, fields.next()?);
        let number = |text| u32::from_str_radix(text, 16).ok();
        // The file shows the bytes as a native integer; in memory they are in network order.
        let network = Ipv4Addr::from(number(network)?.to_ne_bytes());
        let is_connected = number(gateway)? == 0 && !network.is_unspecified();
        is_connected.then(|| (interface, Ipv4Addr::from_bits(network.to_bits() | 1)))
    });
    rows.collect()
}

/// A problem that keeps the process from starting, and its key.
#[derive(Debug)]
struct Problem {
    key: String,
    place: String,
    text: String,
}

/// Collects the problems of one file, so that a user sees all of them at once.
#[derive(Debug)]
struct Report<'a> {
    properties: &'a Properties,
    problems: Vec<Problem>,
    warnings: Vec<Warning>,
}

impl<'a> Report<'a> {
    fn new(properties: &'a Properties) -> Self {
        Self {
            properties,
            problems: Vec::new(),
            warnings: properties.warnings.clone(),
        }
    }

    /// Records a problem with `key`, at its line when the file sets it.
    fn problem(&mut self, key: &str, text: impl Display) {
        let place = self.properties.place_of(key);
        self.problems.push(Problem {
            key: key.to_owned(),
            place: place.unwrap_or_else(|| self.properties.file.clone()),
            text: text.to_string(),
        });
    }

    /// Records a warning about `key`.
    fn warn(&mut self, key: &str, text: String) {
        let entry = self.properties.entry(key);
        let (file, line) = entry.map_or((&self.properties.file, 0), |entry| {
            (&entry.file, entry.line)
        });
        self.warnings.push(Warning {
            file: file.clone(),
            line,
            text,
        });
    }

    /// Records a problem when `value` is outside `range`.
    fn check_range(&mut self, key: &str, value: u64, range: std::ops::RangeInclusive<u64>) {
        if !range.contains(&value) {
            let (low, high) = (range.start(), range.end());
            self.problem(
                key,
                format_args!("{key} must be {low} to {high}, not {value}"),
            );
        }
    }

    fn finish(self) -> Result<Vec<Warning>, ConfigError> {
        if self.problems.is_empty() {
            return Ok(self.warnings);
        }
        let problems = self.problems.iter();
        let problems = problems.map(|problem| format!("{}: {}", problem.place, problem.text));
        Err(ConfigError {
            problems: problems.collect(),
        })
    }
}

/// Sets every entry of `report.properties` in `config`, using the table for its kind of file.
fn apply<C>(config: &mut C, table: &keys::Table<C>, report: &mut Report<'_>) {
    let properties = report.properties;
    for Entry {
        key,
        value,
        file,
        line,
    } in &properties.entries
    {
        if let Some(row) = table.honoured(key) {
            if keys::is_unset(key, value) {
                continue;
            }
            if value.contains(char::REPLACEMENT_CHARACTER) {
                report.problem(key, format_args!("{key} {UNKNOWN_CHARACTERS}"));
            } else if let Err(expected) = (row.field)(config).set(value) {
                report.problem(key, format_args!("{key} must be {expected}, not '{value}'"));
            }
        } else if let Some(why) = table.refusal(key, value) {
            report.problem(key, format_args!("{key}={value} cannot be served: {why}"));
        } else if let Some(why) = table.no_effect(key) {
            report.warnings.push(Warning {
                file: file.clone(),
                line: *line,
                text: format!("key '{key}' has no effect here: {why}"),
            });
        } else {
            let unknown = table.row(key).err().unwrap_or_default();
            report.problem(key, unknown);
        }
    }
}

/// Saving the file as UTF-8 is not advised, because a path would then lead to another folder than before.
const UNKNOWN_CHARACTERS: &str = "has characters beyond ASCII, and its file is not UTF-8. Write each such byte as an escape, \
    E6 as \\u00e6: RocketMQ and releases before 0.7.0 read it so. Do not convert the file or delete its comments instead: \
    a path would lead to another, empty folder, and a password would change";

/// Reads a configuration file. Text beyond ASCII is usually in comments, so an unknown encoding is no error.
fn read(path: &Path) -> Result<String, ConfigError> {
    let text = Text::read(path).map_err(|error| ConfigError {
        problems: vec![format!("{}: read configuration: {error}", path.display())],
    })?;
    Ok(text.into_string_lossy())
}

/// Returns the first 8 bytes of the SHA-256 of `text`, as 16 hexadecimal digits.
fn hash_of(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

#[cfg(test)]
mod guides_test;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_a_gateway_has_an_address_in_its_network() {
        let row = |interface: &str, network: [u8; 4], gateway: [u8; 4]| {
            let [network, gateway] = [network, gateway].map(u32::from_ne_bytes);
            format!("{interface}\t{network:08X}\t{gateway:08X}\t0001\t0\t0\t0\t00FFFFFF\n")
        };
        let text = [
            "Iface\tDestination\tGateway\tFlags\n".to_owned(),
            row("eth0", [0; 4], [10, 0, 0, 254]),
            row("eth0", [10, 0, 0, 0], [0; 4]),
            row("eth1", [10, 7, 0, 0], [10, 0, 0, 253]),
            row("docker0", [172, 17, 0, 0], [0; 4]),
        ];
        let expected = [
            ("eth0", Ipv4Addr::new(10, 0, 0, 1)),
            ("docker0", Ipv4Addr::new(172, 17, 0, 1)),
        ];
        assert_eq!(networks(&text.concat()), expected);
        assert!(networks("").is_empty());
    }

    #[test]
    fn a_huge_file_is_refused_by_its_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 30).unwrap();
        let problems = read(file.path()).unwrap_err().problems;
        assert!(problems[0].ends_with("larger than 4 MiB"), "{problems:?}");
    }
}
