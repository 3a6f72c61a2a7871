//! The cluster that a command talks to, and the arguments for it that all commands share.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use raftmq_client::{
    Access, Cluster, Connector, NameServers, Producer, Router, Target, address_list,
};
use raftmq_host::clock::{Clock, SystemClock};
use raftmq_host::net::{Net, TcpNet};

use crate::contexts::{Contexts, Place};
use crate::down::Down;
use crate::error::CliError;
use crate::output::{Output, Report, note};
use crate::security::{self, Layers, SecurityArgs, Settings};

/// Environment variables with the name servers: the first is for these commands only, the second is read by RocketMQ's
/// tools and clients too.
const NAMESRV_VARIABLES: [&str; 2] = ["RAFTMQ_NAMESRV", "NAMESRV_ADDR"];

/// Name server of `raftmq local` and of RocketMQ's quick start.
const NAMESRV_DEFAULT: &str = "127.0.0.1:9876";

/// Producer group of the messages that these commands send.
const PRODUCER_GROUP: &str = "raftmq_cli";

/// Arguments of every command for a running cluster.
#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// Name servers, separated by `;` [default: $RAFTMQ_NAMESRV, $NAMESRV_ADDR, the context in use,
    /// 127.0.0.1:9876].
    #[arg(short, long, value_name = "HOST:PORT;...")]
    namesrv: Option<String>,
    /// Name servers, cluster, credentials and TLS settings of this context; see `raftmq context`.
    #[arg(long = "context", value_name = "NAME", conflicts_with = "namesrv")]
    saved: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// How long to retry a request while a broker has no leader.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    pub(crate) security: Box<SecurityArgs>,
}

/// A connection to a cluster, and the output format.
#[derive(Debug)]
pub(crate) struct Context {
    net: Arc<dyn Net>,
    pub(crate) connector: Connector,
    pub(crate) cluster: Cluster,
    /// Cluster that a command applies to if it accepts a cluster and none is named; `None` means all.
    pub(crate) cluster_name: Option<String>,
    pub(crate) output: Output,
    pub(crate) patience: Duration,
    pub(crate) down: Down,
}

impl ConnectArgs {
    /// Creates the arguments from the name servers, the saved context and the timeout alone.
    pub(crate) fn of(namesrv: Option<String>, saved: Option<String>, timeout: Duration) -> Self {
        Self {
            namesrv,
            saved,
            output: Output::Table,
            timeout,
            security: Box::default(),
        }
    }

    /// Creates a client of the cluster, for commands of other crates.
    ///
    /// # Errors
    /// When the arguments, the saved context or the certificates cannot be used.
    pub fn cluster(&self) -> Result<Cluster, CliError> {
        Ok(self.context()?.cluster)
    }

    /// Whether the arguments say which cluster is meant.
    #[must_use]
    pub fn names_cluster(&self) -> bool {
        self.namesrv.is_some() || self.saved.is_some()
    }

    /// Like [`Self::cluster_at`], with a broker's credentials and TLS. They count at these name servers where nothing else is
    /// given, as far as their files can be used on this machine.
    ///
    /// # Errors
    /// The same.
    pub fn cluster_at(
        &self,
        known: &[String],
        credentials: Option<raftmq_auth::Credentials>,
        tls: Option<raftmq_tls::ClientOptions>,
    ) -> Result<Cluster, CliError> {
        let is_set = |name: &&str| std::env::var(name).is_ok_and(|text| !text.trim().is_empty());
        if known.is_empty() || self.names_cluster() || NAMESRV_VARIABLES.iter().any(is_set) {
            return self.cluster();
        }
        let in_use = self.place([None, None], Contexts::load)?;
        let is_same = address_list(&in_use.namesrv)
            .iter()
            .any(|address| known.contains(address));
        let place = if is_same {
            in_use
        } else {
            let given = Layers(vec![self.security.settings(), Settings::of_environment()?]);
            Place {
                security: security::borrowed(credentials, tls, &given),
                ..Place::of(&known.join(";"))
            }
        };
        Ok(self.context_at(place, self.timeout)?.cluster)
    }

    /// Prints a result in the format that was asked for; `text` is the form for people.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn print(&self, result: &impl serde::Serialize, text: &str) -> Result<(), CliError> {
        self.output
            .print_next(|| result, || format!("{text}\n").into_bytes())
    }

    /// Creates the context; connections are opened on first use.
    pub(crate) fn context(&self) -> Result<Context, CliError> {
        self.context_with(self.timeout)
    }

    /// Like [`Self::context`], with another limit for retries.
    pub(crate) fn context_with(&self, patience: Duration) -> Result<Context, CliError> {
        let variables = NAMESRV_VARIABLES.map(|name| std::env::var(name).ok());
        self.context_at(self.place(variables, Contexts::load)?, patience)
    }

    fn context_at(&self, place: Place, patience: Duration) -> Result<Context, CliError> {
        let net: Arc<dyn Net> = Arc::new(TcpNet);
        let addresses = name_servers(&place.namesrv)?;
        let (options, environment) = (self.security.settings(), Settings::of_environment()?);
        // The same order as for name servers. Those that override the context bring no settings.
        let layers = match self.saved {
            Some(_) => vec![options, place.security, environment],
            None => vec![options, environment, place.security],
        };
        let connector = security::connector(&Layers(layers), &addresses)?;
        let name_servers = NameServers::new(connector.clone(), addresses);
        Ok(Context {
            cluster: Cluster::new(net.clone(), name_servers, patience).via(connector.clone()),
            connector,
            cluster_name: place.cluster,
            net,
            output: self.output,
            patience,
            down: Down::default(),
        })
    }

    /// Arguments take precedence over variables, and variables over the context in use. The file of contexts is read
    /// only when needed: naming the name servers works without one.
    fn place(
        &self,
        variables: [Option<String>; 2],
        contexts: impl FnOnce() -> Result<Contexts, CliError>,
    ) -> Result<Place, CliError> {
        if let Some(namesrv) = &self.namesrv {
            return Ok(Place::of(namesrv));
        }
        if let Some(name) = &self.saved {
            return contexts()?.place(name).cloned();
        }
        let mut variables = variables.iter().flatten();
        if let Some(namesrv) = variables.find(|text| !text.trim().is_empty()) {
            return Ok(Place::of(namesrv));
        }
        let contexts = contexts()?;
        if let Some(name) = contexts.missing() {
            note(&format!(
                "warning: the context in use, {name:?}, does not exist; using {NAMESRV_DEFAULT}"
            ));
        }
        let in_use = contexts.in_use().cloned();
        Ok(in_use.unwrap_or_else(|| Place::of(NAMESRV_DEFAULT)))
    }
}

/// Parses a list of name server addresses.
pub(crate) fn name_servers(text: &str) -> Result<Vec<String>, CliError> {
    let addresses = address_list(text);
    let is_address = |address: &String| {
        let port = address.rsplit_once(':').map(|(_, port)| port);
        port.is_some_and(|port| port.parse::<u16>().is_ok())
    };
    if addresses.is_empty() || !addresses.iter().all(is_address) {
        return Err(CliError::Usage(format!(
            "'{text}' is not a list of name servers; expected HOST:PORT, separated by ';' if there are several"
        )));
    }
    Ok(addresses)
}

impl Context {
    /// Prints the result.
    pub(crate) fn print(&self, report: &impl Report) -> Result<(), CliError> {
        self.output.print(report)
    }

    /// Creates a router to the leaders that have a topic.
    pub(crate) fn router(&self, topic: &str, access: Access) -> Router {
        let target = Target::NameServers(self.cluster.name_servers().clone());
        Router::new(self.net.clone(), target, topic, access, 0).via(self.connector.clone())
    }

    /// Creates a producer for a topic.
    pub(crate) fn producer(&self, topic: &str) -> Producer {
        let router = self.router(topic, Access::Write);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let host = (self.net.clone(), clock);
        Producer::new(host, router, (topic, PRODUCER_GROUP), self.patience)
            .via(self.connector.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(line: [Option<&str>; 2], variables: [Option<&str>; 2]) -> Option<(String, bool)> {
        let [namesrv, saved] = line.map(|text| text.map(str::to_owned));
        let args = ConnectArgs::of(namesrv, saved, Duration::ZERO);
        let mut is_read = false;
        let contexts = || {
            is_read = true;
            let mut contexts = Contexts::default();
            contexts.set("first", Some("in-use:1"), None).unwrap();
            contexts.set("other", Some("other:1"), None).unwrap();
            Ok(contexts)
        };
        let variables = variables.map(|text| text.map(str::to_owned));
        let place = args.place(variables, contexts).ok()?;
        Some((place.namesrv, is_read))
    }

    #[test]
    fn arguments_win_over_variables_and_these_over_the_context_in_use() {
        let is = |namesrv: &str, is_read| Some((namesrv.to_owned(), is_read));
        let set = [Some("a:1"), Some("b:1")];
        assert_eq!(found([Some("n:1"), None], set), is("n:1", false));
        assert_eq!(found([None, Some("other")], set), is("other:1", true));
        assert_eq!(found([None, Some("lost")], set), None);
        assert_eq!(found([None, None], set), is("a:1", false));
        assert_eq!(
            found([None, None], [Some(" "), Some("b:1")]),
            is("b:1", false)
        );
        assert_eq!(found([None, None], [None, None]), is("in-use:1", true));
    }

    #[test]
    fn name_servers_are_addresses() {
        let list = |text| name_servers(text).ok();
        let two = ["a:1", "b:2"].map(str::to_owned).to_vec();
        assert_eq!(list("a:1;b:2"), Some(two));
        assert_eq!(list("host"), None);
        assert_eq!(list(";"), None);
    }
}
