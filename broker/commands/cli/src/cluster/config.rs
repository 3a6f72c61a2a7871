//! The configuration of running brokers and name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use raftmq_client::Answered;
use raftmq_remoting::{RemotingCommand, RequestCode, config_text};
use raftmq_telemetry::health::node_names;
use serde::Serialize;

use super::one_address;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note};

/// How often, and at which interval, the name servers are asked for a member. Members register anew after an election.
const LOOKS: usize = 10;
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// `raftmq cluster config`.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Broker name, for all its replicas, or the address of one. '*' is every broker of the cluster.
    #[arg(value_name = "NAME|HOST:PORT", add = completion::brokers())]
    broker: String,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq cluster namesrv-config`.
#[derive(Debug, Args)]
pub struct NamesrvConfigArgs {
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
struct KeyArgs {
    /// Show only these keys.
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// Change a key while the server runs; may be given several times.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_change)]
    set: Vec<(String, String)>,
}

pub(super) fn parse_change(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Configuration of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServerConfig {
    address: String,
    /// Values by key.
    config: BTreeMap<String, String>,
}

impl Report for Vec<ServerConfig> {
    fn table(&self) -> Table {
        let rows = self.iter().flat_map(|server| {
            let pairs = server.config.iter();
            pairs.map(|(key, value)| [server.address.clone(), key.clone(), value.clone()])
        });
        Table::of(["ADDRESS", "KEY", "VALUE"], rows)
    }
}

/// Parses the properties text of a server into values by key.
pub(crate) fn properties_of(answered: &Answered) -> BTreeMap<String, String> {
    config_text::entries(&answered.command.body)
}

impl KeyArgs {
    /// Returns the changes as properties text.
    fn changes(&self) -> Option<Vec<u8>> {
        let line = |(key, value): &(String, String)| {
            let value = value.replace('\\', "\\\\");
            format!("{key}={value}\n")
        };
        let text: String = self.set.iter().map(line).collect();
        (!text.is_empty()).then(|| text.into_bytes())
    }

    /// Returns the part of a server's properties to show: the keys that were named or changed, or
    /// all of them.
    fn config(&self, answered: &Answered) -> ServerConfig {
        let named: Vec<&String> = self.set.iter().map(|(key, _)| key).collect();
        let named: Vec<&String> = self.keys.iter().chain(named).collect();
        ServerConfig {
            address: answered.address.clone(),
            config: properties_of(answered)
                .into_iter()
                .filter(|(key, _)| named.is_empty() || named.contains(&key))
                .collect(),
        }
    }

    /// Prints the configurations, unless a requested key is missing.
    fn print(&self, context: &Context, configs: Vec<ServerConfig>) -> Result<(), CliError> {
        let is_known = |key: &&String| {
            configs
                .iter()
                .any(|server| server.config.contains_key(*key))
        };
        if let Some(unknown) = self.keys.iter().find(|key| !is_known(key)) {
            return Err(CliError::Failed(format!("there is no key {unknown}")));
        }
        context.print(&configs)
    }
}

/// Returns the addresses of a broker name, and the node ids of the members that the name servers do not list. RocketMQ's
/// brokers and earlier releases do not tell those.
async fn members_of(
    context: &mut Context,
    broker: &str,
) -> Result<(Vec<String>, Vec<String>), CliError> {
    let (request, mut looks) = (RemotingCommand::request(RequestCode::RAFTMQ_LIST_NAMES), 1);
    loop {
        // A member with another namesrvAddr is known to some name servers only.
        let (tables, mut addresses) =
            (context.cluster.name_servers().clusters().await?, Vec::new());
        let known = tables
            .iter()
            .filter_map(|table| table.broker_addr_table.get(broker));
        for address in known.flat_map(|data| data.broker_addrs.values()) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        let (answers, _) = context.cluster.ask_each(&addresses, &request).await;
        let ids = |field: &str| {
            let texts = answers
                .iter()
                .map(|answered| answered.command.ext_fields.text(field));
            BTreeSet::from_iter(texts.flat_map(str::split_whitespace).map(str::to_owned))
        };
        let (members, reached) = (ids("memberIds"), ids("nodeId"));
        // One that is listed and does not tell gets an error of its own, or is of an earlier release.
        let is_whole = members.len() <= addresses.len();
        if is_whole || looks == LOOKS {
            let missing = members.difference(&reached).filter(|_| !is_whole);
            return Ok((addresses, missing.cloned().collect()));
        }
        looks += 1;
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Returns the broker names of the cluster, also those that are down.
async fn all_names(context: &mut Context) -> Result<BTreeSet<String>, CliError> {
    let survey = context.survey(&BrokerArgs::in_cluster(None)).await?;
    if survey
        .names
        .windows(2)
        .any(|pair| pair[0].cluster != pair[1].cluster)
    {
        let text = "the name servers list several clusters, so '*' could reach the wrong one; give each broker name";
        return Err(CliError::Failed(text.to_owned()));
    }
    Ok(survey.names.into_iter().map(|name| name.name).collect())
}

pub(super) async fn of_brokers(args: &ConfigArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let (mut addresses, mut missing) = (Vec::new(), Vec::new());
    let names = match args.broker.as_str() {
        "*" => all_names(&mut context).await?,
        address if address.contains(':') => {
            addresses.push(address.to_owned());
            BTreeSet::new()
        }
        name => BTreeSet::from([name.to_owned()]),
    };
    for name in names {
        let (listed, mut unlisted) = members_of(&mut context, &name).await?;
        if listed.len() == 1
            && !unlisted.is_empty()
            && let Some(why) = one_address::describe(&mut context, &name).await?
        {
            if args.keys.changes().is_some() {
                return Err(one_address::refusal(&why));
            }
            one_address::warn(&why);
            unlisted.clear();
        }
        let ids = node_names(unlisted.iter().filter_map(|id| id.parse::<u64>().ok()));
        if listed.is_empty() {
            missing.push(name);
        } else if !unlisted.is_empty() {
            missing.push(format!("{ids} of {name}"));
        }
        addresses.extend(listed);
    }
    if addresses.is_empty() {
        let text = format!(
            "there is no broker {}; `raftmq cluster list` shows the brokers",
            args.broker
        );
        return Err(CliError::Failed(text));
    }
    let mut errors = Vec::new();
    if let Some(changes) = args.keys.changes() {
        let request = RemotingCommand::request(RequestCode::UPDATE_BROKER_CONFIG);
        let request = request.with_body(changes);
        let (changed, failed) = context.cluster.ask_each(&addresses, &request).await;
        addresses = changed
            .into_iter()
            .map(|answered| answered.address)
            .collect();
        errors = failed;
    }
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
    let (answers, failed) = context.cluster.ask_each(&addresses, &request).await;
    errors.extend(failed);
    if !answers.is_empty() {
        let configs = answers.iter().map(|answered| args.keys.config(answered));
        args.keys.print(&context, configs.collect())?;
    }
    CliError::of_all(errors)?;
    if missing.is_empty() {
        return Ok(());
    }
    let text = format!(
        "the name servers do not list {}, so it was not reached; if it runs, give its HOST:PORT instead of the name",
        missing.join(" and ")
    );
    if args.keys.changes().is_some() {
        return Err(CliError::Failed(text));
    }
    note(&format!("warning: {text}"));
    Ok(())
}

pub(super) async fn of_name_servers(args: &NamesrvConfigArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    one_address::warn_of_any(&mut context).await;
    let name_servers = context.cluster.name_servers();
    if let Some(changes) = args.keys.changes() {
        let request = RemotingCommand::request(RequestCode::UPDATE_NAMESRV_CONFIG);
        name_servers.tell_all(&request.with_body(changes)).await?;
    }
    let request = RemotingCommand::request(RequestCode::GET_NAMESRV_CONFIG);
    let answers = name_servers.tell_all(&request).await?;
    let configs = answers.iter().map(|answered| args.keys.config(answered));
    args.keys.print(&context, configs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn changed_keys_are_shown_and_values_survive_java() {
        let keys = KeyArgs {
            keys: Vec::new(),
            set: vec![parse_change("path=C:\\x=y").unwrap()],
        };
        assert_eq!(keys.changes().unwrap(), b"path=C:\\\\x=y\n");
        let answered = Answered {
            address: "a:1".to_owned(),
            command: RemotingCommand::request(0).with_body("other=1\npath = C:\n"),
        };
        let result = "`cluster config`, `cluster namesrv-config`";
        assert_documented(result, &keys.config(&answered));
        let config: Vec<_> = keys.config(&answered).config.into_iter().collect();
        assert_eq!(config, [("path".to_owned(), "C:".to_owned())]);
        assert!(parse_change("path").is_err());
    }
}
