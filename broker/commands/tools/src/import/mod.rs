//! `raftmq import`: copies broker names of RocketMQ, from its running brokers or its folders, and takes over from them.

mod claim;
mod cluster;
mod cut_over;
mod error;
mod feed;
mod idle_groups;
mod job;
mod link;
mod locks;
mod members;
mod output;
mod rocketmq;
mod tables;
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
    #[arg(value_name = "DIR", required_unless_present_any = ["go_back", "from"])]
    folders: Vec<PathBuf>,
    /// Read all broker names of a running cluster over the network. These are its name servers, separated by `;`.
    #[arg(long, value_name = "HOST:PORT", requires = "mode", conflicts_with_all = ["folders", "group_size"])]
    from: Option<String>,
    /// With --from, only this broker name. May be given several times.
    #[arg(
        long,
        value_name = "NAME",
        requires = "from",
        conflicts_with = "folders"
    )]
    broker: Vec<String>,
    /// With --from, the folder for the progress, and for a verified copy of each log.
    #[arg(
        long,
        value_name = "DIR",
        default_value = "raftmq-import",
        conflicts_with = "folders"
    )]
    dir: PathBuf,
    /// With --from, how many MiB per second are read from each old master; 0 is no limit.
    #[arg(
        long,
        value_name = "MIB",
        default_value_t = 100,
        value_parser = raftmq_cli::size_in(1 << 20, 0..=u64::from(u32::MAX)),
        conflicts_with = "folders"
    )]
    rate: u64,
    /// An old member on this host does not answer, and will never run again. May be given several times.
    #[arg(long, value_name = "HOST")]
    gone: Vec<String>,
    #[command(flatten)]
    config: ConfigArgs,
    /// Say what would be imported, and write nothing. The brokers may be running.
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Finish a cut-over of --from that was interrupted, whose old brokers are stopped and have not served since.
    #[arg(long, requires_all = ["from", "cut_over"], conflicts_with = "folders")]
    unchanged: bool,
    /// Keep copying while RocketMQ runs, until another run of this command finishes the import.
    #[arg(long, group = "mode")]
    follow: bool,
    /// Catch up with the running brokers, make them refuse sends, wait until they are stopped, and finish the import.
    #[arg(long, group = "mode")]
    cut_over: bool,
    /// Undo a cut-over whose new broker has not started: make the old brokers accept sends again.
    #[arg(long, group = "mode")]
    go_back: bool,
    /// Shell command with which --cut-over stops the old brokers of $RAFTMQ_BROKER_NAME, which run on $RAFTMQ_OLD_HOSTS.
    /// Without it, you are asked to stop them.
    #[arg(long, value_name = "COMMAND", requires = "cut_over", conflicts_with_all = ["dry_run", "follow", "go_back"])]
    stop: Option<String>,
    /// How long to wait for the old brokers to stop or to start, and for the broker of --to.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    timeout: Duration,
    /// Send the data to the httpPort of the brokers that wait for it, separated by commas. A local folder holds a copy.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    to: Vec<String>,
    /// Number of members of the DLedger group.
    #[arg(long, value_name = "N", default_value_t = 3)]
    group_size: usize,
    /// Leave this topic out. May be given several times.
    #[arg(long, value_name = "TOPIC")]
    without: Vec<String>,
    /// Import a log whose end is damaged or missing, up to there. In a cut-over, do without what cannot be carried over.
    #[arg(long)]
    accept_loss: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    sign_in: SignInArgs,
}

impl ImportArgs {
    fn options(&self, config: &BrokerConfig) -> Options {
        Options {
            folders: self.folders.clone(),
            group_size: self.group_size,
            without: self.without.clone(),
            delays_ms: config.message_delay_levels.clone(),
            accepts_loss: self.accept_loss,
        }
    }

    fn bytes_per_second(&self) -> u64 {
        self.rate << 20
    }
}

pub(crate) async fn run(args: &ImportArgs) -> Result<(), CommandError> {
    let (config, warnings) = match args.to.is_empty() && !args.go_back {
        true => args.config.load()?,
        false => args.config.load_copy()?,
    };
    for warning in warnings {
        say(format_args!("raftmq: {warning}"));
    }
    if let Some(from) = &args.from {
        return Box::pin(cluster::run(args, config, from)).await;
    }
    if args.dry_run {
        let report = args.options(&config).examine(&mut shown())?;
        return Ok(show(args.output, Some(&report))?);
    }
    if !args.config.has_file() {
        return Err(CommandError::NoConfig);
    }
    if args.go_back {
        return cut_over::go_back(&config, args.timeout).await;
    }
    let report = Box::pin(import(args, &config)).await?;
    // The import is done even if nobody reads this.
    let _ = show(args.output, report.as_ref());
    say(match args.to.first() {
        Some(_) => format!(
            "done: {} has the verified log, and starts. Keep the old brokers from starting again. The copy in {} \
             is no longer needed",
            args.to.join(", "),
            config.store_root.display()
        ),
        None => "done: each queue is verified. Keep the old brokers from starting again, and start this one".to_owned(),
    });
    Ok(())
}

/// Returns `None` if another process has done the work.
async fn import(args: &ImportArgs, config: &BrokerConfig) -> Result<Option<Report>, CommandError> {
    let Some(mut job) = Job::prepare(args, config, &args.to).await? else {
        return Ok(None);
    };
    if args.follow {
        job.follow().await.map(Some)
    } else if args.cut_over {
        cut_over::run(&mut job).await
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
