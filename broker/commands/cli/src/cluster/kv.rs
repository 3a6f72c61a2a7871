//! The key-value configuration of the name servers.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use raftmq_remoting::body::KvTable;
use raftmq_remoting::{ResponseCode, request};
use serde::Serialize;

use crate::context::ConnectArgs;
use crate::error::CliError;
use crate::output::{Report, Table, note};

/// `raftmq cluster kv`.
#[derive(Debug, Subcommand)]
pub enum KvCommand {
    /// Show the values of a namespace, such as ORDER_TOPIC_CONFIG.
    List(ListArgs),
    /// Show one value.
    Get(KeyArgs),
    /// Set a value on every name server.
    Put(PutArgs),
    /// Delete a value from every name server.
    Delete(DeleteArgs),
}

/// `raftmq cluster kv list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Namespace.
    namespace: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq cluster kv get`.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Namespace.
    namespace: String,
    /// Key.
    key: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq cluster kv put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Namespace.
    namespace: String,
    /// Key.
    key: String,
    /// Value.
    value: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq cluster kv delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Namespace.
    namespace: String,
    /// Key.
    key: String,
    /// Do it; without this option, the command only shows what it would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Values by key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct Values(BTreeMap<String, String>);

impl Report for Values {
    fn table(&self) -> Table {
        let rows = self.0.iter();
        Table::of(
            ["KEY", "VALUE"],
            rows.map(|(key, value)| [key.clone(), value.clone()]),
        )
    }
}

pub(super) async fn run(command: &KvCommand) -> Result<(), CliError> {
    match command {
        KvCommand::List(args) => {
            let context = args.connect.context()?;
            let request = request::values(&args.namespace);
            let answered = context.cluster.name_servers().ask(&request).await?;
            let table: KvTable = match answered.code() {
                ResponseCode::QUERY_NOT_FOUND => KvTable::default(),
                _ => answered.success()?.body()?,
            };
            context.print(&Values(table.table))
        }
        KvCommand::Get(args) => show(&args.connect, &args.namespace, &args.key).await,
        KvCommand::Put(args) => {
            let context = args.connect.context()?;
            let request = request::put_value(&args.namespace, &args.key, &args.value);
            context.cluster.name_servers().tell_all(&request).await?;
            show(&args.connect, &args.namespace, &args.key).await
        }
        KvCommand::Delete(args) => {
            // Fails if there is no such value.
            show(&args.connect, &args.namespace, &args.key).await?;
            if !args.yes {
                note("Nothing was deleted. Repeat the command with --yes to delete.");
                return Ok(());
            }
            let context = args.connect.context()?;
            let request = request::delete_value(&args.namespace, &args.key);
            context.cluster.name_servers().tell_all(&request).await?;
            Ok(())
        }
    }
}

async fn show(connect: &ConnectArgs, namespace: &str, key: &str) -> Result<(), CliError> {
    let context = connect.context()?;
    let request = request::value(namespace, key);
    let answered = context.cluster.name_servers().ask(&request).await?;
    if answered.code() == ResponseCode::QUERY_NOT_FOUND {
        let text = format!("namespace {namespace} has no key {key}");
        return Err(CliError::Failed(text));
    }
    let answered = answered.success()?;
    let value = answered.command.ext_fields.text("value").to_owned();
    context.print(&Values(BTreeMap::from([(key.to_owned(), value)])))
}
