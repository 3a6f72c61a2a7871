//! `raftmq import`: fills an empty data folder from those of RocketMQ, and takes over from its brokers.

mod cut_over;
mod error;
mod feed;
mod job;
mod locks;
mod output;
mod rocketmq;
mod takeover;

use std::{io, path::PathBuf, time::Duration};

use clap::Args;
use raftmq_config::BrokerConfig;
use raftmq_host::terminal::harmless_json;
use raftmq_import::{Options, Report};

pub use self::takeover::check_first_start;
use self::{
    error::CommandError,
    job::Job,
    output::{Told, say, shown},
};
use crate::{
    admin_client::duration, config_args::ConfigArgs, form::Form, sign_in::SignInArgs,
    terminal::print,
};

/// `raftmq import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// storePathRootDir of a RocketMQ master, or of most members of a DLedger group, or copies of them. They are only read.
    #[arg(value_name = "DIR", required_unless_present = "go_back")]
    folders: Vec<PathBuf>,
    #[command(flatten)]
    config: ConfigArgs,
    /// Say what would be imported, and write nothing. The brokers may be running.
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Keep copying from the first folder while RocketMQ runs, until another run of this command finishes the import.
    #[arg(long, group = "mode")]
    follow: bool,
    /// Catch up with the running brokers, make them refuse sends, wait until they are stopped, and finish the import.
    #[arg(long, group = "mode")]
    cut_over: bool,
    /// Undo a cut-over whose new broker has not started: make the old brokers accept sends again.
    #[arg(long, group = "mode")]
    go_back: bool,
    /// Shell command with which --cut-over stops all old brokers. Without it, you are asked to stop them.
    #[arg(long, value_name = "COMMAND", requires = "cut_over", conflicts_with_all = ["dry_run", "follow", "go_back"])]
    stop: Option<String>,
    /// How long to wait for the old brokers to stop or to start, and for the broker of --to.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    timeout: Duration,
    /// Send the data to the httpPort of a broker that waits for it, such as a pod. The local data folder holds a copy.
    #[arg(long, value_name = "HOST:PORT")]
    to: Option<String>,
    /// Number of members of the DLedger group.
    #[arg(long, value_name = "N", default_value_t = 3)]
    group_size: usize,
    /// Leave this topic out. May be given several times.
    #[arg(long, value_name = "TOPIC")]
    without: Vec<String>,
    /// Import a log whose end is damaged or missing, up to there.
    #[arg(long)]
    accept_loss: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    sign_in: SignInArgs,
}

pub(crate) async fn run(args: &ImportArgs) -> Result<(), CommandError> {
    let (config, warnings) = args.config.load()?;
    for warning in warnings {
        say(format_args!("raftmq: {warning}"));
    }
    let options = Options {
        folders: args.folders.clone(),
        group_size: args.group_size,
        without: args.without.clone(),
        delays_ms: config.message_delay_levels.clone(),
        accepts_loss: args.accept_loss,
    };
    if args.dry_run {
        return Ok(show(args.output, Some(&options.examine(&mut shown())?))?);
    }
    if !args.config.has_file() {
        return Err(CommandError::NoConfig);
    }
    if args.go_back {
        return cut_over::go_back(&config, args.timeout).await;
    }
    let report = Box::pin(import(args, &config, options)).await?;
    // The import is done even if nobody reads this.
    let _ = show(args.output, report.as_ref());
    say(match &args.to {
        Some(address) => format!(
            "done: {address} has the verified log, and starts. Keep the old brokers from starting again. The copy in {} \
             is no longer needed",
            config.store_root.display()
        ),
        None => "done: each queue is verified. Keep the old brokers from starting again, and start this one".to_owned(),
    });
    Ok(())
}

/// Returns `None` if another process has done the work.
async fn import(
    args: &ImportArgs,
    config: &BrokerConfig,
    options: Options,
) -> Result<Option<Report>, CommandError> {
    let Some(mut job) = Job::prepare(args, config, options).await? else {
        return Ok(None);
    };
    if args.follow {
        job.follow().await.map(Some)
    } else if args.cut_over {
        cut_over::run(&mut job, args).await
    } else {
        job.finish().await
    }
}

fn show(form: Form, report: Option<&Report>) -> io::Result<()> {
    match (form, report) {
        (Form::Json, _) => print(harmless_json(serde_json::to_string_pretty(&report)?)),
        (Form::Text, Some(report)) => print(Told(report)),
        (Form::Text, None) => {
            print("another run of this command has finished the import, and has said what it took")
        }
    }
}
