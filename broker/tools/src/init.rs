//! `raftmq init`: writes all files of a secured cluster into a new folder.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder},
    io,
    net::IpAddr,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, value_parser};
use raftmq_auth::Secret;
use raftmq_config::BrokerConfig;
use raftmq_tls::{
    issue::{self, IssueError, Issued, Subject},
    peer::GroupName,
};
use serde_json::json;

use crate::{
    certificates::{CertificateError, create, parse_name},
    terminal::print,
};

const DAY: Duration = Duration::from_hours(24);
const CA_DAYS: u32 = 3_650;
const NAME_SERVER_PORT: u16 = 9876;
const RAFT_PORT: u16 = 40911;
const HTTP_PORT: u16 = 5557;
const FIRST_USER: &str = "admin";
const HOSTS_MAX: usize = 9;
/// Modes of files with and without a secret.
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// `raftmq init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Names or IPv4 addresses of the machines, at which clients and the other machines reach them. Three make a group
    /// that survives the loss of one. To try it on this machine, give 127.0.0.1 127.0.0.2 127.0.0.3.
    #[arg(value_name = "HOST", required = true, value_delimiter = ',')]
    hosts: Vec<String>,
    /// Folder to create, with a folder for each machine.
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    to: PathBuf,
    /// `brokerClusterName`.
    #[arg(long, value_name = "NAME", default_value = "DefaultCluster", value_parser = parse_name)]
    cluster: String,
    /// `brokerName`.
    #[arg(long, value_name = "NAME", default_value = "broker-a", value_parser = parse_name)]
    broker_name: String,
    /// How long the certificates of the machines are valid.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..i64::from(CA_DAYS)))]
    days: u32,
}

/// Why nothing was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error("{0}")]
    Hosts(String),
    #[error("{} exists and is never overwritten; choose another folder with --to", .0.display())]
    Exists(PathBuf),
    #[error("{}: {}", .0.display(), .1)]
    Folder(PathBuf, io::Error),
    #[error("the system gives no random numbers")]
    Random,
    #[error(transparent)]
    Config(#[from] raftmq_config::ConfigError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    File(#[from] CertificateError),
}

/// A path below the folder, its content and its mode.
type File = (PathBuf, String, u32);

pub(crate) fn run(args: &InitArgs) -> Result<(), InitError> {
    args.check_hosts()?;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => InitError::Exists(args.to.clone()),
        _ => InitError::Folder(args.to.clone(), error),
    };
    let folder = std::path::absolute(&args.to).map_err(failed)?;
    let files = args.files(&folder)?;
    DirBuilder::new()
        .mode(0o700)
        .create(&folder)
        .map_err(failed)?;
    let written = files.iter().try_for_each(|(path, text, mode)| {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&folder)).map_err(failed)?;
        Ok(create(&path, text, *mode)?)
    });
    written.inspect_err(|_: &InitError| drop(fs::remove_dir_all(&folder)))?;
    // The files are there even if the output cannot be written.
    let _ = print(args.next_steps());
    Ok(())
}

fn is_loopback(host: &str) -> bool {
    host.parse()
        .is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Quotes a word for a shell.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    match text
        .chars()
        .all(|char| char.is_alphanumeric() || "/._-".contains(char))
    {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Escapes a value for a properties file.
fn escaped(path: &Path) -> String {
    path.display()
        .to_string()
        .replace('\\', r"\\")
        .replace('\n', r"\n")
}

impl InitArgs {
    fn is_local(&self) -> bool {
        self.hosts.iter().all(|host| is_loopback(host))
    }

    fn check_hosts(&self) -> Result<(), InitError> {
        let (mut seen, refuse) = (BTreeSet::new(), |text| Err(InitError::Hosts(text)));
        if self.hosts.len() > HOSTS_MAX {
            return refuse(format!("a group has at most {HOSTS_MAX} machines"));
        }
        for host in &self.hosts {
            let is_plain = |char: char| char.is_ascii_alphanumeric() || ".-".contains(char);
            if !host.chars().all(is_plain)
                || !host.starts_with(char::is_alphanumeric)
                || host == "0.0.0.0"
            {
                return refuse(format!(
                    "'{}' is not a host name or an IPv4 address, without a port",
                    host.escape_debug()
                ));
            }
            if !seen.insert(host.to_ascii_lowercase()) {
                return refuse(format!(
                    "{host} is given twice; each broker needs an address of its own"
                ));
            }
            if is_loopback(host) && !self.is_local() || host.eq_ignore_ascii_case("localhost") {
                return refuse(format!(
                    "other machines cannot reach {host}; for this machine alone, give 127.0.0.1 127.0.0.2 127.0.0.3"
                ));
            }
        }
        Ok(())
    }

    fn name_servers(&self) -> String {
        Vec::from_iter(
            self.hosts
                .iter()
                .map(|host| format!("{host}:{NAME_SERVER_PORT}")),
        )
        .join(";")
    }

    fn files(&self, folder: &Path) -> Result<Vec<File>, InitError> {
        let (inner, first) = Secret::random()
            .zip(Secret::random())
            .ok_or(InitError::Random)?;
        let inner = json!({"accessKey": "inner", "secretKey": inner.expose()});
        let first_user = json!({"username": FIRST_USER, "password": first.expose()});
        let ca = issue::authority(DAY * CA_DAYS)?;
        let environment = format!(
            "export RAFTMQ_NAMESRV='{}'\nexport RAFTMQ_TLS_CA_FILE={}\nexport RAFTMQ_ACCESS_KEY={FIRST_USER}\nexport RAFTMQ_SECRET_KEY={}\n",
            self.name_servers(),
            quoted(&folder.join("tls/ca.crt")),
            first.expose()
        );
        let mut files = vec![
            ("admin.env".into(), environment, PRIVATE),
            ("tls/ca.crt".into(), ca.certificate.clone(), PUBLIC),
            ("tls/ca.key".into(), ca.key.clone(), PRIVATE),
        ];
        for (number, host) in (0..).zip(&self.hosts) {
            let properties = self.properties(number, host, folder, &first_user.to_string());
            BrokerConfig::parse(&properties, "broker.conf")?;
            let issued = self.certificate(&ca, number, host)?;
            let own = [
                ("broker.conf", properties, PRIVATE),
                ("inner.json", format!("{inner}\n"), PRIVATE),
                ("ca.crt", ca.certificate.clone(), PUBLIC),
                ("server.crt", issued.certificate, PUBLIC),
                ("server.key", issued.key, PRIVATE),
            ];
            files.extend(own.map(|(name, text, mode)| (Path::new(host).join(name), text, mode)));
        }
        Ok(files)
    }

    fn certificate(&self, ca: &Issued, number: u64, host: &str) -> Result<Issued, IssueError> {
        // A port keeper relays clients to another member, and routes may have an address instead of the name.
        let mut hosts = vec![host.to_owned()];
        hosts.extend(self.hosts.iter().filter(|other| *other != host).cloned());
        let subject = Subject {
            common_name: &format!("n{number}"),
            hosts: &hosts,
            uri: Some(GroupName::new(&self.cluster, &self.broker_name).uri(Some(number + 1))),
        };
        issue::certificate(ca, subject, DAY * self.days)
    }

    fn properties(&self, number: u64, host: &str, folder: &Path, first_user: &str) -> String {
        let (mut etc, mut data, mut bound) = (
            "/etc/raftmq".to_owned(),
            "/var/lib/raftmq".to_owned(),
            String::new(),
        );
        if self.is_local() {
            etc = escaped(&folder.join(host));
            data = format!("{etc}/data");
            bound = format!("bindAddress={host}\nraftBindAddress={host}\nhttpBindAddress={host}\n");
        }
        let peers = (0..)
            .zip(&self.hosts)
            .map(|(number, host): (u64, _)| format!("n{number}-{host}:{RAFT_PORT}"));
        let (peers, name_servers) = (Vec::from_iter(peers).join(";"), self.name_servers());
        let Self {
            cluster,
            broker_name,
            ..
        } = self;
        format!(
            "brokerClusterName={cluster}\nbrokerName={broker_name}\nbrokerIP1={host}\n{bound}\
             namesrvAddr={name_servers}\nembeddedNamesrvPort={NAME_SERVER_PORT}\n\
             enableDLegerCommitLog=true\ndLegerPeers={peers}\ndLegerSelfId=n{number}\n\
             storePathRootDir={data}\nhttpPort={HTTP_PORT}\n\n\
             # Users. The first one is created only while no super user is stored.\n\
             authenticationEnabled=true\nauthorizationEnabled=true\ninnerClientCredentialsPath={etc}/inner.json\n\
             initAuthenticationUser={first_user}\nconsoleWriteEnable=true\n\n\
             # TLS for clients, and between brokers.\n\
             tls.server.mode=enforcing\ntls.server.certPath={etc}/server.crt\ntls.server.keyPath={etc}/server.key\n\
             tls.client.trustCertPath={etc}/ca.crt\n\
             raftTlsMode=enforcing\nraftTlsCertPath={etc}/server.crt\nraftTlsKeyPath={etc}/server.key\n\
             raftTlsTrustCertPath={etc}/ca.crt\n"
        )
    }

    fn next_steps(&self) -> String {
        let (at, first) = (|name: &str| quoted(&self.to.join(name)), &self.hosts[0]);
        let start = match self.is_local() {
            true => {
                let each = self.hosts.iter().map(|host| {
                    format!(
                        "\n     raftmq broker -c {}",
                        at(&format!("{host}/broker.conf"))
                    )
                });
                format!(
                    "Start the brokers, each in a terminal of its own:{}",
                    String::from_iter(each)
                )
            }
            false => format!(
                "Copy the files of each machine, such as those in {}, to its /etc/raftmq. Then run there, as root:\n     \
                 chown -R raftmq: /etc/raftmq && systemctl enable --now raftmq-broker",
                at(first)
            ),
        };
        let warning = match self.hosts.len() {
            ..3 => "\n\nWith fewer than three machines, the cluster stops when one of them does.",
            _ => "",
        };
        format!(
            "wrote the files of a cluster with users and TLS to {}\n\n1. {start}\n\
             2. Use the cluster as the super user {FIRST_USER}, whose secret is in this file and in those of the brokers:\n     . {}\n     raftmq cluster list\n\
             3. The console is at https://{first}:{HTTP_PORT}/. Browsers and clients must trust {}.\n\n\
             Keep {} away from the machines. You need it to renew their certificates within {} days.{warning}",
            quoted(&self.to),
            quoted(&Path::new(".").join(&self.to).join("admin.env")),
            at("tls/ca.crt"),
            at("tls/ca.key"),
            self.days,
        )
    }
}
