//! The broker that is checked, and what it and other brokers report about its group.

use std::time::Duration;

use futures::future::join_all;
use raftmq_api::admin::NodeStatus;
use raftmq_client::{Answered, ClientError, Connector};
use raftmq_config::{
    BrokerConfig, Difference, GroupFormation, HTTP_PORT_DEFAULT, HTTP_PORT_TRIES, Properties,
    differences, name_servers,
};
use raftmq_host::{
    clock::{Clock, SystemClock},
    net::{Net, TcpNet, resolve},
};
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{ClusterInfo, KvTable},
};
use raftmq_telemetry::health::node_name;

use super::{DoctorArgs, DoctorError, backlogs, finding::Finding, machine, peer_tls, security};
use crate::{
    admin_client::{self, ADDRESS_DEFAULT, AdminClientError, leads},
    config_args::load_copy,
    status,
};

/// Timeout for a response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Clock difference above which messages of the group may be out of order in time. Unit: ms.
const CLOCK_MS_MAX: u64 = 1_000;
/// Clock difference from which it is a problem. Unit: ms.
const CLOCK_MS_WRONG: u64 = 60_000;

/// A broker with its configuration, and its status if it is running.
#[derive(Debug)]
pub(super) struct Subject {
    pub(super) config: BrokerConfig,
    status: Option<NodeStatus>,
    /// Whether it runs with a certificate that has expired, and so cannot be asked.
    has_expired: bool,
    connector: Connector,
}

/// What a member reports on its client port.
#[derive(Debug)]
struct Told {
    address: String,
    /// Least amount by which its clock is ahead of this machine's; `None` if it does not report the time. Unit: ms.
    ahead_ms: Option<i64>,
    config: Properties,
}

impl Subject {
    /// Reads the configuration, or queries the running broker for it.
    pub(super) async fn find(args: &DoctorArgs) -> Result<Self, DoctorError> {
        let error = match read_all(args) {
            Ok((config, connector)) => return Self::ask(args, config, &connector).await,
            Err(error) if args.config.is_empty() || args.address.is_none() => return Err(error),
            Err(error) => error,
        };
        // The files that the configuration names are needed only on the broker's own machine.
        let (config, _) = load_copy(&args.set, |set| BrokerConfig::load(&args.config, set))?;
        let connector = args.sign_in.connector_of_copy(&config);
        let subject =
            Self::ask(args, Some(config), &connector.map_err(DoctorError::SignIn)?).await?;
        subject.is_remote().then_some(subject).ok_or(error)
    }

    async fn ask(
        args: &DoctorArgs,
        config: Option<BrokerConfig>,
        connector: &Connector,
    ) -> Result<Self, DoctorError> {
        let is_guess = args.address.is_none()
            && config
                .as_ref()
                .is_some_and(|config| config.http_port.is_none());
        let is_signed = connector.credentials().is_some();
        let addresses = match (&args.address, &config) {
            (Some(address), _) => vec![address.clone()],
            (None, Some(config)) if is_guess && is_signed => own_http_addresses(config)?,
            (None, Some(config)) => http_addresses(config),
            (None, None) => vec![ADDRESS_DEFAULT.to_owned()],
        };
        let mut found = Err(DoctorError::NoAddress);
        for address in addresses {
            found = ask_status(connector, &address).await;
            let is_meant = |status: &NodeStatus| {
                let config = config.as_ref();
                config.is_none_or(|config| is_of(status, config))
            };
            match &found {
                Ok(status) if is_meant(status) => break,
                // The status of another broker on this machine.
                Ok(_) => found = Err(DoctorError::NoAddress),
                Err(_) => {}
            }
        }
        match (config, found) {
            (Some(config), Err(DoctorError::Client(AdminClientError::Denied(_))))
                if security::has_expired(&config) =>
            {
                Ok(Self {
                    config,
                    status: None,
                    has_expired: true,
                    connector: connector.clone(),
                })
            }
            // The broker runs, so the checks for its next start would mislead.
            (_, Err(DoctorError::Client(denied @ AdminClientError::Denied(_))))
                if is_signed || !is_guess =>
            {
                Err(DoctorError::SignIn(denied))
            }
            (Some(config), found) => Ok(Self {
                config,
                status: found.ok(),
                has_expired: false,
                connector: connector.clone(),
            }),
            (None, Ok(status)) => {
                let address = status.addresses.clone().unwrap_or_default().broker;
                let text = ask_config(connector, &address)
                    .await
                    .map_err(DoctorError::Silent)?;
                let (config, _) = BrokerConfig::parse(&without_security(&text), &address)?;
                Ok(Self {
                    config,
                    status: Some(status),
                    has_expired: false,
                    connector: connector.clone(),
                })
            }
            (None, Err(error)) => Err(error),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.status.is_some() || self.has_expired
    }

    /// Whether it runs on another machine.
    pub(super) fn is_remote(&self) -> bool {
        self.is_running() && !machine::is_taken(self.config.addresses.listen_port)
    }

    /// Returns the keys that a running broker reports, which may have changed since its start; otherwise those of its file.
    pub(super) async fn keys_in_force(&self) -> Result<Properties, DoctorError> {
        let text = match self
            .status
            .as_ref()
            .and_then(|status| status.addresses.as_ref())
        {
            Some(addresses) => ask_config(&self.connector, &addresses.broker).await.ok(),
            None => None,
        };
        let text = text.unwrap_or_else(|| self.config.summary());
        Ok(Properties::parse(&text, "the configuration")?)
    }

    /// Judges the broker's status in its group.
    pub(super) fn judge(&self) -> Finding {
        if self.has_expired {
            let finding = "it runs, but cannot be asked with a certificate that has expired";
            return Finding::problem(
                "broker",
                finding,
                "renew the certificate, and run this again",
            );
        }
        judge_status(self.status.as_ref())
    }

    /// Returns the problems that the broker itself reports.
    pub(super) fn problems(&self) -> impl Iterator<Item = Finding> {
        let problems = self.status.iter().flat_map(|status| &status.problems);
        problems.map(|problem| {
            let (finding, change) = problem
                .message
                .split_once("; ")
                .unwrap_or((&problem.message, "see its log"));
            // The group may be as its administrator wants it, with a list of peers that is out of date.
            match problem.reason.as_str() {
                "VotersMissing" => Finding::warning("broker", finding, change),
                _ => Finding::problem("broker", finding, change),
            }
        })
    }

    /// Checks the other members and the name servers.
    pub(super) async fn look_around(&self) -> Vec<Finding> {
        let mut findings = self.peers().await;
        let (of_name_servers, members) = self.name_servers().await;
        findings.extend(of_name_servers);
        findings.extend(backlogs::look(&self.connector, &self.config, &members).await);
        let told = join_all(
            members
                .into_iter()
                .map(|member| ask_member(&self.connector, member)),
        )
        .await;
        let mut told: Vec<Told> = told.into_iter().flatten().collect();
        findings.extend(judge_clocks(&told));
        let own = Properties::parse(&self.config.summary(), "this configuration");
        if let (false, Ok(config)) = (self.is_running(), own) {
            told.push(Told {
                address: "this configuration".to_owned(),
                ahead_ms: None,
                config,
            });
        }
        if told.len() > 1 {
            let members: Vec<_> = told
                .into_iter()
                .map(|one| (one.address, one.config))
                .collect();
            findings.extend(judge_differences(members.len(), &differences(&members)));
        }
        findings
    }

    /// Checks whether the Raft ports of the other members respond.
    async fn peers(&self) -> Vec<Finding> {
        let members: Vec<(u64, String)> = match &self.status {
            Some(status) if !status.voters.is_empty() => {
                let members = status.voters.iter().chain(&status.learners);
                let others = members.filter(|member| member.id != status.node_id);
                others
                    .map(|member| (member.id, member.address.clone()))
                    .collect()
            }
            _ => {
                let raft = &self.config.raft;
                let others = raft.peers.iter().filter(|peer| peer.id != raft.self_id);
                others.map(|peer| (peer.id, peer.address.clone())).collect()
            }
        };
        let is_running = self.is_running();
        let loaded = peer_tls::load(
            &self.config,
            self.status.as_ref().map(|status| status.node_id),
        );
        let tls = loaded.as_ref().ok().and_then(Option::as_ref);
        let looks = members.into_iter().map(|(id, address)| async move {
            let what = format!("{id} at {address}", id = node_name(id));
            if let Err(error) = resolve(&address).await {
                return no_address(&what, &error);
            }
            if let Err(error) = TcpNet.connect(&address).await {
                return no_answer(&what, &error, is_running);
            }
            match tls {
                Some(tls) => peer_tls::probe(tls, self.config.raft_tls.mode, id, &address).await,
                None => Finding::ok("peer", format_args!("{what} answers")),
            }
        });
        let findings = join_all(looks).await;
        loaded.err().into_iter().chain(findings).collect()
    }

    /// Checks whether the name servers respond. Also returns the members' addresses according to them.
    async fn name_servers(&self) -> (Vec<Finding>, Vec<String>) {
        let servers = name_servers(&self.config);
        let is_embedded = self.config.namesrv_addrs.is_empty();
        if servers.is_empty() {
            return (vec![no_name_server()], Vec::new());
        }
        if is_embedded && !self.is_running() {
            return (Vec::new(), Vec::new());
        }
        let asked = servers
            .iter()
            .map(|server| ask_cluster(&self.connector, server));
        let answers = join_all(asked).await;
        // Its own one comes with its start.
        let will_embed = self.config.namesrv_port.is_some() && !self.is_running();
        let any = will_embed || answers.iter().any(Result::is_ok);
        let mut findings = Vec::new();
        let mut members = Vec::new();
        for (server, answer) in servers.iter().zip(answers) {
            match answer {
                Ok(cluster) => {
                    findings.push(Finding::ok("name server", format_args!("{server} answers")));
                    let group = cluster.broker_addr_table.get(&self.config.broker_name);
                    members.extend(
                        group
                            .into_iter()
                            .flat_map(|group| group.broker_addrs.values().cloned()),
                    );
                }
                Err(error) => findings.push(silent_name_server(server, &error.to_string(), any)),
            }
        }
        members.sort();
        members.dedup();
        (findings, members)
    }
}

/// Reads the configuration, if one is given, and the files with which its broker signs in.
fn read_all(args: &DoctorArgs) -> Result<(Option<BrokerConfig>, Connector), DoctorError> {
    let config = match args.config.is_empty() {
        true => None,
        false => Some(BrokerConfig::load(&args.config, &args.set)?.0),
    };
    let connector = match &config {
        Some(config) => {
            config.auth.reload()?;
            args.sign_in.connector_of(config)
        }
        None => args
            .sign_in
            .connector(args.address.as_deref().unwrap_or(ADDRESS_DEFAULT)),
    };
    Ok((config, connector.map_err(DoctorError::SignIn)?))
}

/// Removes from a broker's reported keys what cannot be loaded here: its secrets are masked, and its files elsewhere.
fn without_security(text: &str) -> String {
    const PREFIXES: [&str; 5] = [
        "auth",
        "aclEnable",
        "metricsAuthentication",
        "tls.",
        "raftTls",
    ];
    let is_kept = |line: &&str| !PREFIXES.iter().any(|prefix| line.starts_with(prefix));
    text.split_inclusive('\n').filter(is_kept).collect()
}

/// Returns the addresses where the broker's HTTP port may be.
fn http_addresses(config: &BrokerConfig) -> Vec<String> {
    let host = match config.http_bind_address {
        any if any.is_unspecified() => std::net::Ipv4Addr::LOCALHOST.into(),
        only => only,
    };
    let at = |port| std::net::SocketAddr::new(host, port).to_string();
    match config.http_port {
        Some(0) => Vec::new(),
        Some(port) => vec![at(port)],
        None => (HTTP_PORT_DEFAULT..)
            .take(HTTP_PORT_TRIES.into())
            .map(at)
            .collect(),
    }
}

/// Returns those of [`http_addresses`] where the broker's own process listens: no other program may get its secret.
fn own_http_addresses(config: &BrokerConfig) -> Result<Vec<String>, DoctorError> {
    if !machine::is_taken(config.addresses.listen_port) {
        return Ok(Vec::new());
    }
    let pid_at = |port| machine::holder_of(port).map(|holder| holder.pid);
    let broker = pid_at(config.addresses.listen_port).ok_or(DoctorError::UnknownPort)?;
    let mut addresses = http_addresses(config);
    addresses.retain(|address| {
        address
            .parse()
            .is_ok_and(|at: std::net::SocketAddr| pid_at(at.port()) == Some(broker))
    });
    Ok(addresses)
}

/// Whether a status belongs to the broker with this configuration.
fn is_of(status: &NodeStatus, config: &BrokerConfig) -> bool {
    let same_group = status.cluster == config.cluster_name && status.group == config.raft.group;
    if !config.enable_dledger_commit_log {
        // The node id comes from the data folder, and a master and its slave may run on one machine.
        let addresses = status.addresses.as_ref();
        return same_group && addresses.is_some_and(|own| own.broker == config.addresses.broker());
    }
    // The id in the data folder may then differ from the one in the file.
    let any_id = config.raft.formation == GroupFormation::Admin;
    same_group && (any_id || status.node_id == config.raft.self_id)
}

async fn ask_status(connector: &Connector, address: &str) -> Result<NodeStatus, DoctorError> {
    let mut client = admin_client::connect(connector, address).await?;
    Ok(admin_client::get_status(&mut client).await?)
}

/// Sends a request in the remoting protocol.
async fn ask(
    connector: &Connector,
    address: &str,
    code: RequestCode,
) -> Result<Answered, ClientError> {
    let request = RemotingCommand::request(code);
    let mut connection = connector.open(address).await?;
    connection.call(&request, ANSWER_TIMEOUT).await?.success()
}

async fn ask_cluster(connector: &Connector, name_server: &str) -> Result<ClusterInfo, ClientError> {
    let answer = ask(connector, name_server, RequestCode::GET_BROKER_CLUSTER_INFO).await?;
    answer.body()
}

async fn ask_config(connector: &Connector, broker: &str) -> Result<String, ClientError> {
    let answer = ask(connector, broker, RequestCode::GET_BROKER_CONFIG).await?;
    String::from_utf8(answer.command.body.to_vec())
        .map_err(|error| ClientError::bad_answer(broker, &error))
}

/// Queries a member; `None` if it does not respond, which the check of its Raft port reports.
async fn ask_member(connector: &Connector, address: String) -> Option<Told> {
    let config = ask_config(connector, &address).await.ok()?;
    let config = Properties::parse(&config, &address).ok()?;
    let before = SystemClock.now_ms();
    let answer = ask(connector, &address, RequestCode::GET_BROKER_RUNTIME_INFO)
        .await
        .ok()?;
    let after = SystemClock.now_ms();
    let table: KvTable = answer.body().ok()?;
    let there = table.table.get("currentTimestamp");
    let there = there.and_then(|time| time.parse().ok());
    Some(Told {
        address,
        ahead_ms: there.map(|there| ahead(there, (before, after))),
        config,
    })
}

/// Returns how far another clock is ahead, given a reading of it taken between two readings of ours. Unit: ms.
fn ahead(there: u64, (before, after): (u64, u64)) -> i64 {
    let difference = match there {
        early if early < before => i128::from(early) - i128::from(before),
        late => i128::from(late.saturating_sub(after)),
    };
    i64::try_from(difference).unwrap_or(i64::MAX)
}

fn judge_status(status: Option<&NodeStatus>) -> Finding {
    const CHECK: &str = "broker";
    let Some(status) = status else {
        return Finding::ok(
            CHECK,
            "it is not running; the other checks are for its next start",
        );
    };
    let line = status::line(status);
    if leads(status) && !status.has_quorum {
        return Finding::problem(
            CHECK,
            format_args!("{line}: it cannot reach a quorum, and no message is stored"),
            "start the other brokers of the group, or check the network between them",
        );
    }
    if !status.ready {
        return Finding::problem(
            CHECK,
            line,
            "see \"Why a broker is not ready\" in the manual",
        );
    }
    Finding::ok(CHECK, line)
}

fn no_address(what: &str, error: &std::io::Error) -> Finding {
    Finding::problem(
        "peer",
        format_args!("{what}: its name cannot be resolved: {error}"),
        "correct the name in dLegerPeers, or the DNS settings of this machine",
    )
}

fn no_answer(what: &str, error: &std::io::Error, is_running: bool) -> Finding {
    if !is_running {
        return Finding::warning(
            "peer",
            format_args!("{what} does not answer: {error}"),
            "start it too: a group needs more than half of its brokers",
        );
    }
    Finding::problem(
        "peer",
        format_args!("{what} does not answer: {error}; the group can lose fewer of the others"),
        "start its broker, or check the firewall for that port",
    )
}

fn no_name_server() -> Finding {
    Finding::warning(
        "name server",
        "none is configured, and clients cannot find the broker without one",
        "set namesrvAddr, unless the broker gets its name servers from -n or NAMESRV_ADDR",
    )
}

fn silent_name_server(server: &str, error: &str, any: bool) -> Finding {
    if any {
        return Finding::warning(
            "name server",
            format_args!("{server} does not answer: {error}; brokers and clients use the others"),
            "start it, or remove it from namesrvAddr",
        );
    }
    Finding::problem(
        "name server",
        format_args!("{server} does not answer: {error}; clients find no broker"),
        "start it, or correct namesrvAddr",
    )
}

fn judge_clocks(told: &[Told]) -> Vec<Finding> {
    const CHECK: &str = "clock";
    let known = told
        .iter()
        .filter_map(|one| Some((&one.address, one.ahead_ms?)));
    let far = known
        .clone()
        .filter(|(_, ahead)| ahead.unsigned_abs() > CLOCK_MS_MAX);
    let findings: Vec<Finding> = far
        .map(|(address, ahead)| {
            let way = if ahead > 0 { "ahead of" } else { "behind" };
            let ms = ahead.unsigned_abs();
            let finding = format!(
                "the clock of {address} is {ms} ms {way} this machine's: while it leads, delayed messages arrive \
                at the wrong time, and searches by time miss messages"
            );
            let change = "run NTP, such as chrony, on all machines";
            match ms >= CLOCK_MS_WRONG {
                true => Finding::problem(CHECK, finding, change),
                false => Finding::warning(CHECK, finding, change),
            }
        })
        .collect();
    let count = known.count();
    if findings.is_empty() && count > 0 {
        let finding =
            format!("the clocks of {count} members agree with this machine's within a second");
        return vec![Finding::ok(CHECK, finding)];
    }
    findings
}

fn judge_differences(members: usize, found: &[Difference]) -> Vec<Finding> {
    const CHECK: &str = "configuration";
    if found.is_empty() {
        let finding =
            format!("{members} members have the same values, except for keys of a single machine");
        return vec![Finding::ok(CHECK, finding)];
    }
    let findings = found.iter().map(|difference| {
        let values = difference
            .values
            .iter()
            .map(|(name, value)| match value.as_str() {
                "" => format!("not set at {name}"),
                value => format!("{value} at {name}"),
            });
        let values: Vec<String> = values.collect();
        let finding = format!("{} is {}", difference.key, values.join(", "));
        let change = "set the same value in the files of all brokers, then restart them one by one";
        match difference.is_wrong {
            true => Finding::problem(
                CHECK,
                finding + ": all members of a group need the same value",
                change,
            ),
            false => Finding::warning(
                CHECK,
                finding + ": the group changes with its leader",
                change,
            ),
        }
    });
    findings.collect()
}

#[cfg(test)]
#[path = "group_test.rs"]
mod tests;
