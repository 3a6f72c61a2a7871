//! `raftmq cluster`: brokers and name servers.

mod balance;
mod catalog;
mod config;
mod copy;
mod diff;
mod forget;
mod kv;
mod list;
mod one_address;
mod producers;
mod replicas;

use clap::{Args, Subcommand, ValueEnum};
use raftmq_client::Answered;
use raftmq_remoting::{RemotingCommand, RequestCode};

use self::balance::BalanceArgs;
use self::catalog::{CatalogArgs, QuotaArgs};
pub(crate) use self::config::properties_of;
use self::config::{ConfigArgs, NamesrvConfigArgs};
use self::copy::CopyArgs;
use self::forget::ForgetArgs;
use self::kv::KvCommand;
pub(crate) use self::list::status_of;
use crate::brokers::{BrokerArgs, names_for_producers};
use crate::completion;
use crate::context::ConnectArgs;
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::output::note;
use crate::user::ScopeArgs;

/// `raftmq cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// List the brokers with their versions, message rates and disk usage.
    List(ListArgs),
    /// Show everything that a broker reports about itself.
    Status(StatusArgs),
    /// Show how far each replica of a broker has copied the log.
    Replicas(ReplicaArgs),
    /// List the connected producers.
    Producers(ProducerArgs),
    /// Show the configuration of a broker, or change it.
    Config(ConfigArgs),
    /// Show the configuration of the name servers, or change it.
    NamesrvConfig(NamesrvConfigArgs),
    /// Take a broker out of the routes of producers, or back in.
    Writable(WritableArgs),
    /// Copy the topics and groups of a broker to another one, with their settings but without messages.
    Copy(CopyArgs),
    /// Delete the expired part of the log now instead of at the hour of `deleteWhen`.
    Clean(CleanArgs),
    /// The key-value configuration of the name servers.
    #[command(subcommand)]
    Kv(KvCommand),
    /// Show where the topics, groups, users and rules of broker names differ.
    Diff(ScopeArgs),
    /// Stop waiting for a broker name that is gone for good without a drain.
    Forget(ForgetArgs),
    /// Show whether all broker names have the catalog of topics, groups and users, or give them one.
    Catalog(CatalogArgs),
    /// Show the quotas of the whole cluster, or change them.
    Quota(QuotaArgs),
    /// Spread the leaders of the broker names over their hosts.
    Balance(BalanceArgs),
}

/// `raftmq cluster list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq cluster status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Broker name, for its leader, or the address of one replica.
    #[arg(value_name = "NAME|HOST:PORT", add = completion::brokers())]
    broker: String,
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq cluster replicas`.
#[derive(Debug, Args)]
pub struct ReplicaArgs {
    /// The broker name.
    #[arg(add = completion::brokers())]
    broker: String,
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq cluster producers`.
#[derive(Debug, Args)]
pub struct ProducerArgs {
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq cluster writable`.
#[derive(Debug, Args)]
pub struct WritableArgs {
    /// The broker name.
    #[arg(add = completion::brokers())]
    broker: String,
    /// Whether producers get routes to it.
    #[arg(value_enum)]
    switch: Switch,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq cluster clean`.
#[derive(Debug, Args)]
pub struct CleanArgs {
    /// Do it; without this option, the command only shows which brokers would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

pub(crate) async fn run(command: &ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::List(args) => list::list(args).await,
        ClusterCommand::Status(args) => list::status(args).await,
        ClusterCommand::Replicas(args) => replicas::run(args).await,
        ClusterCommand::Producers(args) => producers::run(args).await,
        ClusterCommand::Config(args) => config::of_brokers(args).await,
        ClusterCommand::NamesrvConfig(args) => config::of_name_servers(args).await,
        ClusterCommand::Writable(args) => writable(args).await,
        ClusterCommand::Copy(args) => copy::run(args).await,
        ClusterCommand::Clean(args) => clean(args).await,
        ClusterCommand::Kv(command) => kv::run(command).await,
        ClusterCommand::Diff(args) => diff::run(args).await,
        ClusterCommand::Forget(args) => forget::run(args).await,
        ClusterCommand::Catalog(args) => catalog::run(args).await,
        ClusterCommand::Quota(args) => catalog::quota(args).await,
        ClusterCommand::Balance(args) => balance::run(args).await,
    }
}

async fn writable(args: &WritableArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let broker = &args.broker;
    context.broker_names(&BrokerArgs::of(Some(broker))).await?;
    let (code, count) = match args.switch {
        Switch::On => (RequestCode::ADD_WRITE_PERM_OF_BROKER, "addTopicCount"),
        Switch::Off => (RequestCode::WIPE_WRITE_PERM_OF_BROKER, "wipeTopicCount"),
    };
    let names = names_for_producers(context.cluster.info().await?, broker);
    let mut done = Ok(());
    for name in &names {
        let request = RemotingCommand::request(code).with_ext("brokerName", name);
        let answers = match context.cluster.name_servers().tell_all(&request).await {
            Ok(answers) => answers,
            Err(error) => {
                // Go on: the name servers must still be told about the other names.
                done = Err(error.into());
                continue;
            }
        };
        for answered in answers {
            let topics = answered.number(count).unwrap_or(0);
            let address = &answered.address;
            note(&format!(
                "name server {address}: {topics} topics of {name} changed"
            ));
        }
    }
    done
}

async fn clean(args: &CleanArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let request = RemotingCommand::request(RequestCode::DELETE_EXPIRED_COMMITLOG);
    let mut errors = Vec::new();
    let brokers = context.broker_names(&args.brokers).await?;
    for broker in &brokers {
        if let Some(why) = one_address::describe(&mut context, broker).await? {
            if args.yes {
                return Err(one_address::refusal(&why));
            }
            one_address::warn(&why);
        }
    }
    for broker in brokers {
        let info = context.cluster.info().await?.broker_addr_table.get(&broker);
        // Each replica deletes for itself.
        let addresses: Vec<String> = info
            .map(|broker| broker.broker_addrs.values().cloned().collect())
            .unwrap_or_default();
        if !args.yes {
            for address in addresses {
                note(&format!(
                    "{broker} at {address} would delete what has expired"
                ));
            }
            continue;
        }
        let (answers, failed) = context.cluster.ask_each(&addresses, &request).await;
        for Answered { address, .. } in answers {
            note(&format!("{broker} at {address} deletes what has expired"));
        }
        errors.extend(failed);
    }
    if !args.yes {
        note("Nothing was deleted. Repeat the command with --yes to delete.");
    }
    CliError::of_all(errors)?;
    match args.yes {
        true => context.check_whole(&args.brokers),
        false => Ok(()),
    }
}
