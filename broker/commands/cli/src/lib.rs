//! The commands of `raftmq` that talk to running clusters through RocketMQ's remoting protocol, ours and
//! RocketMQ's own.
//!
//! ```text
//!  topic, group, lane, message, transaction, cluster, user, acl, produce, consume, top, health     the commands
//!        │                     │
//!        │                  listing (once, or again and again)
//!        ▼                     ▼
//!  context (who is asked)   output (table, JSON, YAML)   moment (times)   error (exit codes)
//!        │       │
//!        │       └──► contexts (clusters that the person has saved), security (credentials and TLS)
//!        ▼
//!  raftmq_client
//! ```
//!
//! Completion of a line in a shell and the manual are made out of the definition of the commands.
//!
//! What a command prints as JSON or YAML is a type beside it, whose fields are documented in
//! `broker/docs/command-line.md`. Fields are added, never renamed or taken away.

mod acl;
mod brokers;
mod catalog;
mod cluster;
mod completion;
mod consume;
mod context;
mod contexts;
mod down;
mod error;
mod fan_out;
mod group;
mod health;
mod lane;
mod listing;
mod man;
mod message;
mod moment;
mod output;
mod produce;
mod replay;
mod security;
mod shared;
mod top;
mod topic;
mod transaction;
mod units;
mod user;

use std::process::ExitCode;

use clap::Subcommand;
use futures::future::LocalBoxFuture;

use self::acl::AclCommand;
use self::cluster::ClusterCommand;
use self::completion::CompletionArgs;
pub use self::completion::answer_shell;
use self::consume::ConsumeArgs;
pub use self::context::ConnectArgs;
use self::contexts::ContextCommand;
pub use self::contexts::name_servers_of;
pub use self::error::{CliError, refusal_advice};
use self::group::GroupCommand;
use self::health::HealthArgs;
use self::lane::LaneCommand;
use self::man::ManArgs;
use self::message::MessageCommand;
pub use self::moment::parse_past as parse_past_moment;
pub use self::moment::{Moment, parse as parse_moment};
use self::produce::ProduceArgs;
pub use self::security::usable_tls;
pub use self::security::{GRANT_ADVICE, SIGN_IN_ADVICE, SecurityArgs};
use self::top::TopArgs;
use self::topic::TopicCommand;
use self::transaction::TransactionCommand;
pub use self::units::{duration_in, size_in};
use self::user::UserCommand;

/// Commands for running clusters.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List, create, change and delete topics.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Show consumer groups, their lag and members; create, reset and delete them.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Find stored messages and show them.
    #[command(subcommand)]
    Message(MessageCommand),
    /// Show the brokers of a cluster, and change their settings.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, create, disable and delete users, and rotate their secrets.
    #[command(subcommand)]
    User(UserCommand),
    /// Show and change what users may do.
    #[command(subcommand)]
    Acl(AclCommand),
    /// Send a message, or each line of standard input.
    Produce(Box<ProduceArgs>),
    /// Print the messages of a topic.
    Consume(Box<ConsumeArgs>),
    /// Watch a cluster: its brokers, the busiest topics and the groups with the most lag.
    Top(TopArgs),
    /// Save the name servers of clusters under names, and choose the cluster that commands use.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print a shell script that completes these commands, and the names of topics, groups and brokers.
    Completion(CompletionArgs),
    /// Print the manual, or write it for `man`.
    Man(ManArgs),
    /// Say whether the cluster is healthy, what is wrong with it, and what to do.
    ///
    /// The exit code is 0 if it is healthy, 1 if degraded, 2 if critical, and 3 if that is unknown.
    Health(HealthArgs),
    /// List the transactions that their producers have not decided, and decide them.
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Try a new version of a consumer on marked messages only, and then promote it or roll it back.
    #[command(subcommand)]
    Lane(LaneCommand),
}

/// Runs a command and returns the exit code of the process: 0 = done, 1 = failed, 2 = wrong usage. `definition` is the
/// definition of the whole command line.
pub async fn run(command: &ClientCommand, definition: clap::Command) -> ExitCode {
    boxed(command, definition).await
}

/// An async function is compiled in each crate that awaits it, with that crate's optimisation. Boxed, it stays here.
fn boxed(command: &ClientCommand, definition: clap::Command) -> LocalBoxFuture<'_, ExitCode> {
    Box::pin(dispatch(command, definition))
}

async fn dispatch(command: &ClientCommand, definition: clap::Command) -> ExitCode {
    let done = match command {
        ClientCommand::Topic(command) => topic::run(command).await,
        ClientCommand::Group(command) => group::run(command).await,
        ClientCommand::Lane(command) => lane::run(command).await,
        ClientCommand::Message(command) => message::run(command).await,
        ClientCommand::Transaction(command) => transaction::run(command).await,
        ClientCommand::Cluster(command) => cluster::run(command).await,
        ClientCommand::User(command) => user::run(command).await,
        ClientCommand::Acl(command) => acl::run(command).await,
        ClientCommand::Produce(args) => produce::run(args).await,
        ClientCommand::Consume(args) => consume::run(args).await,
        ClientCommand::Top(args) => top::run(args).await,
        ClientCommand::Health(args) => return health::run(args).await,
        ClientCommand::Context(command) => contexts::run(command),
        ClientCommand::Completion(args) => completion::run(args),
        ClientCommand::Man(args) => man::run(args, definition),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&format!("raftmq: {error}"));
            error.exit_code()
        }
    }
}
