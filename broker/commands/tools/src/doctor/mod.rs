//! `raftmq doctor`: checks the machine, the configuration and the group of a broker, and says what to change.

mod backlogs;
mod disk;
mod finding;
mod group;
mod machine;
mod peer_tls;
mod ports;
mod security;

use std::{io, path::PathBuf};

use clap::Args;
use raftmq_client::ClientError;
use raftmq_config::ConfigError;
use raftmq_store::RealDisk;

pub use self::disk::temporary_folder;
use self::{
    finding::{Finding, Level},
    group::Subject,
};
use crate::{admin_client::AdminClientError, form::Form, sign_in::SignInArgs, terminal::print};

/// `raftmq doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Properties file of the broker, which need not run. Later files override the keys of earlier ones. Without a
    /// file, the running broker is asked.
    #[arg(
        short,
        long = "configFile",
        visible_alias = "config",
        value_name = "FILE"
    )]
    config: Vec<PathBuf>,
    /// One key of the configuration, which overrides the files. May be given several times.
    #[arg(long = "set", value_name = "KEY=VALUE", requires = "config")]
    set: Vec<String>,
    /// HTTP port of the broker, if that is not the one in the file, or 127.0.0.1:5557.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// `json`: a list of objects with check, level, finding and change.
    #[arg(long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    sign_in: SignInArgs,
}

/// Why the check failed or found problems.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DoctorError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0}; give its configuration with -c if it is not running")]
    Client(#[from] AdminClientError),
    #[error(transparent)]
    SignIn(AdminClientError),
    #[error(
        "the broker runs as another user, and its file has no httpPort; give --address HOST:PORT"
    )]
    UnknownPort,
    #[error("ask the broker for its configuration: {0}")]
    Silent(ClientError),
    #[error("the broker has no HTTP port; give its configuration with -c")]
    NoAddress,
    #[error("write to standard output: {0}")]
    Output(#[from] io::Error),
    #[error("problems: {0}")]
    Problems(usize),
}

pub(crate) async fn run(args: &DoctorArgs) -> Result<(), DoctorError> {
    let subject = Box::pin(Subject::find(args)).await?;
    let mut findings = vec![subject.judge()];
    findings.extend(subject.problems());
    findings.extend(look_at_machine(&subject).await);
    let keys = subject.keys_in_force().await?;
    findings.extend(security::look(&subject.config, &keys, subject.is_remote()));
    findings.extend(subject.look_around().await);
    match args.output {
        Form::Json => {
            let list = serde_json::to_string_pretty(&findings).map_err(io::Error::other)?;
            print(list)?;
        }
        Form::Text => {
            for finding in &findings {
                print(finding)?;
            }
        }
    }
    let problems = findings
        .iter()
        .filter(|finding| finding.level == Level::Problem);
    match problems.count() {
        0 => Ok(()),
        count => Err(DoctorError::Problems(count)),
    }
}

/// Checks this machine, if the broker runs here.
async fn look_at_machine(subject: &Subject) -> Vec<Finding> {
    let config = &subject.config;
    let is_running = subject.is_running();
    if subject.is_remote() {
        let finding = "the broker runs on another machine; run this there to check its disk, memory and limits";
        return vec![Finding::ok("machine", finding)];
    }
    let mut findings = Vec::new();
    let holder = is_running.then(|| machine::holder_of(config.addresses.listen_port));
    if let Some(None) = holder {
        let finding = "the broker runs as another user; run this as root to check its limits";
        findings.push(Finding::ok("process", finding));
    } else {
        let pid = holder.flatten().map(|holder| holder.pid);
        findings.push(machine::open_files(pid));
        findings.push(machine::memory(pid, config));
    }
    // May block: nothing else runs on this thread.
    findings.extend(disk::look(&RealDisk, config));
    if !is_running {
        findings.extend(ports::look(config).await);
    }
    findings
}
