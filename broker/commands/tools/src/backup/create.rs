//! `raftmq backup create`, at one broker name or at all of a cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use raftmq_api::admin::{CreateBackupRequest, CreateBackupResponse};
use raftmq_cli::Moment;
use raftmq_client::{Cluster, NameServers, address_list};
use raftmq_host::net::TcpNet;
use raftmq_remoting::{RemotingCommand, RequestCode, config_text};
use serde::Serialize;

use super::{BackupError, CreateArgs, list::ListedBackup, print_json};
use crate::{
    admin::leader,
    admin_client::{Admin, refused},
    form::Form,
    terminal::print,
};

const DOWN: &str = "it is down; if it is gone for good, run `raftmq cluster forget`";
/// How long a broker name may be without a leader.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Serialize)]
struct Created {
    timeline: String,
    #[serde(flatten)]
    backup: ListedBackup,
}

impl Created {
    fn of(response: CreateBackupResponse) -> Self {
        let backup = response.backup.unwrap_or_default();
        Self {
            timeline: backup.timeline,
            backup: ListedBackup::new(
                backup.name,
                (backup.created_ms, backup.expires_ms),
                backup.log_end,
            ),
        }
    }
}

fn time_of(response: &CreateBackupResponse) -> Moment {
    Moment(
        response
            .backup
            .as_ref()
            .map_or(0, |backup| backup.created_ms),
    )
}

async fn create_at(
    mut leader: Admin,
    args: &CreateArgs,
) -> Result<CreateBackupResponse, BackupError> {
    let request = CreateBackupRequest {
        name: args.name.clone(),
        keep_ms: args.keep.unwrap_or(0),
    };
    let response = leader.create_backup(request).await;
    Ok(response
        .map_err(|status| refused("create the backup", &status))?
        .into_inner())
}

fn taken(name: &str, time: Moment) -> BackupError {
    BackupError::Refused(format!(
        "there is a backup {name} already, of {time}; choose another name, or delete it first"
    ))
}

pub(super) async fn run(args: &CreateArgs) -> Result<(), BackupError> {
    if let Some(namesrv) = &args.namesrv {
        return run_everywhere(args, address_list(namesrv)).await;
    }
    let response = create_at(args.group.leader().await?, args).await?;
    let (name, time) = (&args.name, time_of(&response));
    if !response.created {
        return Err(taken(name, time));
    }
    Ok(match args.output {
        Form::Text => print(format_args!(
            "backup {name} has the state of {time}, and is in the archive"
        )),
        Form::Json => print_json(&Created::of(response)),
    }?)
}

/// Returns the HTTP address of a broker name's leader, and the other names that it knows to be in service.
async fn ask(cluster: &mut Cluster, broker: &str) -> Result<(String, Vec<String>), BackupError> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
    let answered = cluster.ask_leader(broker, &request).await?.success()?;
    let config = config_text::entries(&answered.command.body);
    let (Some(host), Some(port)) = (config.get("brokerIP1"), config.get("httpPort")) else {
        return Err(BackupError::Refused("it has no HTTP port".to_owned()));
    };
    let address = match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };
    let request = RemotingCommand::request(RequestCode::GET_CONSUME_STATS)
        .with_ext("consumerGroup", "TOOLS_CONSUMER")
        .with_ext("allTopics", "true");
    let fields = cluster
        .ask_leader(broker, &request)
        .await?
        .command
        .ext_fields;
    let others = fields.text("otherBrokerNames").split_whitespace();
    Ok((address, others.map(str::to_owned).collect()))
}

/// Asks all leaders at once, so that their moments are close. A repeat completes a backup that some names lack.
async fn run_everywhere(args: &CreateArgs, name_servers: Vec<String>) -> Result<(), BackupError> {
    let connector = args
        .group
        .connector(name_servers.first().map_or("", String::as_str))?;
    let name_servers = NameServers::new(connector.clone(), name_servers);
    let mut cluster = Cluster::new(Arc::new(TcpNet), name_servers, PATIENCE).via(connector.clone());
    let listed = cluster.info().await?.broker_addr_table.clone();
    let (mut addresses, mut down) = (Vec::new(), BTreeSet::new());
    for (broker, data) in &listed {
        if args
            .cluster
            .as_ref()
            .is_none_or(|name| *name == data.cluster)
        {
            let asked = ask(&mut cluster, broker).await;
            let others = asked.iter().flat_map(|(_, others)| others);
            down.extend(others.filter(|other| !listed.contains_key(*other)).cloned());
            addresses.push((broker.clone(), asked.map(|(address, _)| address)));
        }
    }
    let connector = &connector;
    let calls = addresses.into_iter().map(|(broker, address)| async move {
        let create = async { create_at(leader(connector, &address?).await?.0, args).await };
        (broker, create.await)
    });
    let mut results = BTreeMap::from_iter(join_all(calls).await);
    let is_down = || Err(BackupError::Refused(DOWN.to_owned()));
    results.extend(down.into_iter().map(|broker| (broker, is_down())));
    report(args, results)
}

fn report(
    args: &CreateArgs,
    results: BTreeMap<String, Result<CreateBackupResponse, BackupError>>,
) -> Result<(), BackupError> {
    let (name, mut made, mut failed) = (&args.name, BTreeMap::new(), Vec::new());
    for (broker, result) in results {
        match result {
            Ok(response) => drop(made.insert(broker, response)),
            Err(error) => failed.push(format!("{}: {error}", broker.escape_debug())),
        }
    }
    if failed.is_empty() && made.values().all(|response| !response.created) {
        let none = || BackupError::Refused("the name servers list no such broker name".to_owned());
        return Err(made
            .values()
            .next()
            .map_or_else(none, |response| taken(name, time_of(response))));
    }
    for (broker, response) in &made {
        let (broker, time) = (broker.escape_debug(), time_of(response));
        if !response.created {
            writeln!(
                io::stderr(),
                "warning: {broker} had a backup {name} already, and keeps it"
            )?;
        }
        if args.output == Form::Text {
            print(format_args!(
                "backup {name} of {broker} has the state of {time}, and is in the archive"
            ))?;
        }
    }
    if args.output == Form::Json {
        print_json(&BTreeMap::from_iter(
            made.into_iter()
                .map(|(broker, one)| (broker, Created::of(one))),
        ))?;
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(BackupError::Refused(format!(
            "backup {name} is incomplete, and a repeat of the command adds what it lacks. {}",
            failed.join("; ")
        ))),
    }
}
