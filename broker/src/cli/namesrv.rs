//! `raftmq namesrv`: runs a name server until it is told to stop.

use std::path::PathBuf;

use clap::Args;
use raftmq_config::NamesrvConfig;
use raftmq_tools::{print, shutdown_signal};

use super::broker::ServerError;

/// `raftmq namesrv`.
#[derive(Debug, Args)]
pub(crate) struct NamesrvArgs {
    /// Properties file, as for RocketMQ's mqnamesrv. Without one, all keys have their defaults.
    #[arg(
        short,
        long = "configFile",
        visible_alias = "config",
        value_name = "FILE"
    )]
    config: Option<PathBuf>,
    /// Refuse unknown keys and unusable values in the file, instead of ignoring the harmless ones with a warning.
    #[arg(long)]
    strict: bool,
    /// Guides pass this to mqnamesrv, which ignores it.
    #[arg(short, long = "namesrvAddr", hide = true, conflicts_with = "strict")]
    namesrv: Option<String>,
    /// Print the configuration with its defaults and stop.
    #[arg(short, long = "printConfigItem")]
    print_config: bool,
}

pub(crate) async fn run(args: NamesrvArgs) -> Result<(), ServerError> {
    let (config, warnings) = match &args.config {
        Some(path) if args.strict => NamesrvConfig::load(path)?,
        Some(path) => NamesrvConfig::load_lenient(path)?,
        None => NamesrvConfig::load_defaults()?,
    };
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    if args.namesrv.is_some() {
        tracing::warn!(
            "-n has no effect, as in RocketMQ; set bindAddress and listenPort in a file"
        );
    }
    if args.print_config {
        return print(config.summary()).map_err(ServerError::Output);
    }
    Ok(crate::run_namesrv(config, shutdown_signal()?).await?)
}
