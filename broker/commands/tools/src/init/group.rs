//! The files of the machines of one broker name.

use std::path::{Path, PathBuf};

use raftmq_config::{BrokerConfig, Inherited, Properties};
use raftmq_tls::{
    issue::{self, IssueError, Issued, Subject},
    peer::GroupName,
};

use super::{DAY, File, HTTP_PORT, InitError, NAME_SERVER_PORT, PRIVATE, PUBLIC, is_loopback};

const RAFT_PORT: u16 = 40911;

/// A broker, by the number in its name, such as 2 for `n2`.
#[derive(Debug, Clone)]
pub(super) struct Machine {
    pub number: u64,
    pub host: String,
}

/// What the machines of a broker name have in common.
#[derive(Debug)]
pub(super) struct Group {
    pub cluster: String,
    pub broker_name: String,
    pub machines: Vec<Machine>,
    /// As in `namesrvAddr`. A machine that is among them runs one.
    pub name_servers: String,
    /// Whether the group runs already, so that new machines wait to be added.
    pub is_running: bool,
    /// The first user as JSON, for a new cluster.
    pub first_user: Option<String>,
    /// The file of a running broker, whose shared keys the new machines get.
    pub like: Option<Properties>,
    /// The content of `inner.json`.
    pub inner_user: String,
    pub authority: Issued,
    /// How long certificates are valid.
    pub days: u32,
}

/// Returns a path as the value of a property.
fn escaped(path: &Path) -> String {
    raftmq_text::escape_property(&path.to_string_lossy())
}

impl Group {
    /// Returns the files of a machine. `folder` is its own, an absolute path.
    pub(super) fn files(&self, machine: &Machine, folder: &Path) -> Result<[File; 5], InitError> {
        let inherited = self.inherited(machine, folder)?;
        let properties = inherited.map_or_else(|| self.properties(machine, folder), |one| one.text);
        let (config, _) = BrokerConfig::parse(&properties, "broker.conf")?;
        let issued = self.certificate(machine, &config.shared_hosts())?;
        let own = [
            ("broker.conf", properties, PRIVATE),
            ("inner.json", self.inner_user.clone(), PRIVATE),
            ("ca.crt", self.authority.certificate.clone(), PUBLIC),
            ("server.crt", issued.certificate, PUBLIC),
            ("server.key", issued.key, PRIVATE),
        ];
        Ok(own.map(|(name, text, mode)| (PathBuf::from(folder).join(name), text, mode)))
    }

    /// Returns the properties of a machine with the keys of a running broker, if one was given.
    pub(super) fn inherited(
        &self,
        machine: &Machine,
        folder: &Path,
    ) -> Result<Option<Inherited>, InitError> {
        let inherit = |like| Inherited::new(&self.properties(machine, folder), like);
        Ok(self.like.as_ref().map(inherit).transpose()?)
    }

    pub(super) fn runs_name_server(&self, host: &str) -> bool {
        let own = format!("{host}:{NAME_SERVER_PORT}");
        self.name_servers.split(';').any(|address| address == own)
    }

    fn certificate(
        &self,
        Machine { number, host }: &Machine,
        shared: &[String],
    ) -> Result<Issued, IssueError> {
        // A port keeper relays clients to another member, and routes may have an address instead of the name.
        let others = self
            .machines
            .iter()
            .map(|other| &other.host)
            .filter(|other| *other != host);
        let mut hosts = Vec::from_iter([host].into_iter().chain(others).cloned());
        let shared = Vec::from_iter(shared.iter().filter(|one| !hosts.contains(one)).cloned());
        hosts.extend(shared);
        let subject = Subject {
            common_name: &format!("n{number}"),
            hosts: &hosts,
            uri: Some(GroupName::new(&self.cluster, &self.broker_name).uri(Some(number + 1))),
        };
        issue::certificate(&self.authority, subject, DAY * self.days)
    }

    fn properties(&self, Machine { number, host }: &Machine, folder: &Path) -> String {
        let (mut etc, mut data) = ("/etc/raftmq".to_owned(), "/var/lib/raftmq".to_owned());
        let line_if = |holds: bool, line: String| if holds { line } else { String::new() };
        if is_loopback(host) {
            etc = escaped(folder);
            data = format!("{etc}/data");
        }
        let bound = line_if(
            is_loopback(host),
            format!("bindAddress={host}\nraftBindAddress={host}\nhttpBindAddress={host}\n"),
        );
        let embedded = line_if(
            self.runs_name_server(host),
            format!("embeddedNamesrvPort={NAME_SERVER_PORT}\n"),
        );
        let waits = line_if(self.is_running, "raftFormGroup=admin\n".to_owned());
        let (users, first_user) = match &self.first_user {
            Some(user) => (
                "The first one is created only while no super user is stored.",
                format!("initAuthenticationUser={user}\n"),
            ),
            None => ("They come from the running cluster.", String::new()),
        };
        let peers = self
            .machines
            .iter()
            .map(|one| format!("n{}-{}:{RAFT_PORT}", one.number, one.host));
        let peers = Vec::from_iter(peers).join(";");
        let Self {
            cluster,
            broker_name,
            name_servers,
            ..
        } = self;
        format!(
            "brokerClusterName={cluster}\nbrokerName={broker_name}\nbrokerIP1={host}\n{bound}\
             namesrvAddr={name_servers}\n{embedded}\
             enableDLegerCommitLog=true\ndLegerPeers={peers}\ndLegerSelfId=n{number}\n{waits}\
             storePathRootDir={data}\nhttpPort={HTTP_PORT}\n\n\
             # Users. {users}\n\
             authenticationEnabled=true\nauthorizationEnabled=true\ninnerClientCredentialsPath={etc}/inner.json\n\
             {first_user}metricsAuthenticationEnabled=true\nconsoleWriteEnable=true\n\n\
             # TLS for clients, and between brokers.\n\
             tls.server.mode=enforcing\ntls.server.certPath={etc}/server.crt\ntls.server.keyPath={etc}/server.key\n\
             tls.client.trustCertPath={etc}/ca.crt\n\
             raftTlsMode=enforcing\nraftTlsCertPath={etc}/server.crt\nraftTlsKeyPath={etc}/server.key\n\
             raftTlsTrustCertPath={etc}/ca.crt\n"
        )
    }
}
