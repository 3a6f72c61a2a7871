//! The commands of `raftmq` that know RaftMQ's own admin service, configuration files and data folders.
//!
//! | Works on | Commands |
//! |---|---|
//! | a running group, through its admin service | `status`, `admin`, `hand-over` |
//! | the data folder of a stopped broker | `log`, `recover`, `end-guard` |
//! | the archive in object storage | `backup`, `restore` |
//! | the data folders of RocketMQ | `import` |
//! | a machine and its configuration | `doctor`, `config`, `tls`, `local` |
//!
//! The commands that need only RocketMQ's protocol, and so work on its clusters too, are in [`raftmq_cli`].

mod admin;
mod admin_client;
mod archive_args;
mod backup;
mod certificates;
mod config;
mod config_args;
mod doctor;
mod end_guard;
mod form;
mod hand_over;
mod import;
mod init;
pub mod local;
mod log;
mod progress;
mod promote;
mod recover;
mod recover_archive;
mod restore;
mod shutdown;
mod sign_in;
mod status;
mod take_in;
mod terminal;

use std::error::Error;

use clap::Subcommand;
use futures::future::LocalBoxFuture;

use self::{
    admin::AdminCommand, backup::BackupCommand, certificates::TlsCommand, config::ConfigCommand,
    doctor::DoctorArgs, end_guard::EndGuardArgs, hand_over::HandOverArgs, import::ImportArgs,
    init::InitArgs, log::LogCommand, recover::RecoverArgs, restore::RestoreArgs,
    status::StatusArgs,
};
pub use self::{
    config_args::ConfigArgs, doctor::temporary_folder, import::check_first_start,
    recover::Survivors, shutdown::shutdown_signal, terminal::print,
};

/// Commands for groups, machines and data folders.
#[derive(Debug, Subcommand)]
pub enum ToolCommand {
    /// Make another broker the leader if this one leads; for scripts that stop a machine or a pod.
    HandOver(HandOverArgs),
    /// Show what a broker knows about its group.
    Status(StatusArgs),
    /// Show a group of brokers and change its members.
    #[command(subcommand)]
    Admin(AdminCommand),
    /// Let a broker that lost the end of its log vote again. Acknowledged messages may be lost.
    EndGuard(EndGuardArgs),
    /// Make a broker the only member of its group after most disks of the group are lost for good.
    Recover(RecoverArgs),
    /// List, create, verify and delete the backups in an archive.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a broker from an archive, keep a standby, or send the messages of a topic again.
    Restore(Box<RestoreArgs>),
    /// Copy the messages, offsets and pending work of RocketMQ brokers into an empty data folder.
    Import(Box<ImportArgs>),
    /// Check the machine, the configuration and the group of a broker, and say what to change.
    Doctor(DoctorArgs),
    /// Read the log of a stopped broker, or give up a lost part of it.
    #[command(subcommand)]
    Log(LogCommand),
    /// Convert properties files of RocketMQ.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Make a certificate authority and certificates.
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Write the files, certificates and first user of a secured cluster for a list of machines.
    Init(InitArgs),
}

/// Runs a command.
///
/// # Errors
/// When the command fails. The text of the error is meant for the user.
pub async fn run(command: &ToolCommand, survivors: &impl Survivors) -> Result<(), Box<dyn Error>> {
    match command {
        ToolCommand::Recover(args) => Ok(recover::run(args, survivors).await?),
        other => boxed(other).await,
    }
}

/// An async function is compiled in each crate that awaits it, with that crate's optimisation. Boxed, it stays here.
fn boxed(command: &ToolCommand) -> LocalBoxFuture<'_, Result<(), Box<dyn Error>>> {
    Box::pin(dispatch(command))
}

async fn dispatch(command: &ToolCommand) -> Result<(), Box<dyn Error>> {
    match command {
        ToolCommand::HandOver(args) => hand_over::run(args).await?,
        ToolCommand::Status(args) => status::run(args).await?,
        ToolCommand::Admin(command) => admin::run(command).await?,
        ToolCommand::EndGuard(args) => end_guard::run(args)?,
        ToolCommand::Recover(_) => unreachable!("`run` recovers, because that is generic"),
        ToolCommand::Backup(command) => backup::run(command).await?,
        ToolCommand::Restore(args) => Box::pin(restore::run(args)).await?,
        ToolCommand::Import(args) => Box::pin(import::run(args)).await?,
        ToolCommand::Doctor(args) => doctor::run(args).await?,
        ToolCommand::Log(command) => log::run(command)?,
        ToolCommand::Config(command) => config::run(command)?,
        ToolCommand::Tls(command) => certificates::run(command)?,
        ToolCommand::Init(args) => init::run(args)?,
    }
    Ok(())
}
