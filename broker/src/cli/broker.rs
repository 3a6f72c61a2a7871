//! `raftmq broker`: reads the properties files and runs the broker until it is told to stop.

use std::{env, io, os::unix::process::CommandExt as _, path::PathBuf, process::Command};

use clap::Args;
use raftmq_config::{BrokerConfig, ConfigError, HTTP_PORT_DEFAULT};
use raftmq_host::log_output;
use raftmq_tools::{ConfigArgs, check_first_start, print, shutdown_signal, temporary_folder};

use super::{environment, private_files, proxy::ProxyArgs};
use crate::RunError;

/// Environment variable for the name servers, the same as for RocketMQ's brokers.
const NAMESRV_VARIABLE: &str = "NAMESRV_ADDR";

/// `raftmq broker`.
#[derive(Debug, Args)]
pub(crate) struct BrokerArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Name servers, separated by `;`. Overrides namesrvAddr in the file.
    #[arg(
        short,
        long = "namesrvAddr",
        visible_alias = "namesrv",
        value_name = "HOST:PORT;..."
    )]
    namesrv: Option<String>,
    /// Watch the files, and apply changed keys that can change while the broker runs. Use this only for files
    /// that are replaced as a whole, such as those that Kubernetes mounts into a pod. Implies --strict.
    #[arg(long, env = "RAFTMQ_FOLLOW_FILES")]
    follow_files: bool,
    /// Print the configuration with its defaults and stop.
    #[arg(
        short,
        long = "printConfigItem",
        short_alias = 'm',
        alias = "printImportantConfig"
    )]
    print_config: bool,
    #[command(flatten)]
    proxy: ProxyArgs,
    /// Guides append these to the command line of mqbroker, which ignores them.
    #[arg(hide = true, value_name = "KEY=VALUE", value_parser = ignored_key)]
    ignored: Vec<String>,
}

/// Returns the key of an argument that can be ignored without harm.
fn ignored_key(argument: &str) -> Result<String, &'static str> {
    match argument.split_once('=') {
        None => Err("name a configuration file with -c"),
        Some((key, _)) if raftmq_config::is_critical(key) => Err("put --set in front of it"),
        Some((key, _)) => Ok(key.to_owned()),
    }
}

/// Why a server command ended with an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("listen for signals: {0}")]
    Signal(#[from] io::Error),
    #[error("write to standard output: {0}")]
    Output(io::Error),
    #[error("{0}; start this broker again: {1}")]
    Restart(String, io::Error),
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Applies the option `-n`, and the variable.
fn choose_name_servers(config: &mut BrokerConfig, argument: Option<String>) {
    let variable = env::var(NAMESRV_VARIABLE).ok();
    let is_argument = !name_servers(argument.clone(), Vec::new(), None).is_empty();
    let addresses = name_servers(argument, config.namesrv_addrs.clone(), variable);
    config.set_name_servers(addresses);
    if is_argument {
        // Like `--set`, it also overrides later changes.
        let setting = format!("namesrvAddr={}", config.namesrv_addrs.join(";"));
        config.source.arguments.push(setting);
    }
}

pub(crate) async fn run(mut args: BrokerArgs) -> Result<(), ServerError> {
    let of_proxy = args.proxy.settings(args.config.files())?;
    args.config.add_settings(of_proxy);
    let (mut config, warnings) = match args.follow_files {
        true => args.config.load_and_follow()?,
        false => args.config.load()?,
    };
    let followed = config.source.followed.as_ref();
    if let Some(problem) = followed.and_then(|followed| followed.problem.as_ref()) {
        tracing::error!(
            problem,
            "the files have errors: the broker starts with the previous values, or without the invalid ones"
        );
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    for warning in environment::warnings(|name| env::var(name).ok()) {
        tracing::warn!("{warning}");
    }
    args.proxy.open_ports(&mut config);
    for key in &args.ignored {
        let text =
            format!("the argument {key} has no effect, as in RocketMQ; put --set in front of it");
        if args.config.strict || args.follow_files {
            return Err(ConfigError {
                problems: vec![text],
            }
            .into());
        }
        tracing::warn!("{text}");
    }
    choose_name_servers(&mut config, args.namesrv);
    if args.print_config {
        config.http_port.get_or_insert(HTTP_PORT_DEFAULT);
        return print(config.summary()).map_err(ServerError::Output);
    }
    if let Some(problem) = hidden(&config) {
        tracing::warn!("{problem}: set namesrvAddr, {NAMESRV_VARIABLE} or -n");
    }
    if let Some(folder) = temporary_folder(&config) {
        tracing::warn!(
            "{} is in a temporary directory, where cleaners delete files; keep real messages elsewhere",
            folder.display()
        );
    }
    let checked = check_first_start(&config).await;
    checked.map_err(|error| RunError::Import(error.to_string()))?;
    private_files::close_to_others(&config);
    let shutdown = shutdown_signal()?;
    match crate::run_broker(
        crate::host::Host::of_this_machine(),
        config,
        shutdown.clone(),
    )
    .await
    {
        Err(RunError::Restart(reason)) if !*shutdown.borrow() => {
            tracing::warn!("start again: {reason}");
            Err(ServerError::Restart(reason, start_again()))
        }
        // It was also told to stop.
        Err(RunError::Restart(_)) => Ok(()),
        ended => Ok(ended?),
    }
}

/// Replaces the process with a new instance of this program. It keeps its process id, by which
/// supervisors know it, and nothing else. Returns only on failure, with the reason.
fn start_again() -> io::Error {
    log_output::flush();
    let mut arguments = env::args_os();
    let called = arguments.next().map(PathBuf::from);
    // After an upgrade the running executable no longer exists; the new one has the name this process was called by.
    let own = env::current_exe().ok().filter(|path| path.exists());
    match own.or(called) {
        Some(program) => Command::new(program).args(arguments).exec(),
        None => io::ErrorKind::NotFound.into(),
    }
}

/// Returns why clients cannot find this broker, or the others of its group, although it works.
fn hidden(config: &BrokerConfig) -> Option<&'static str> {
    match (config.namesrv_port, config.raft.peers.len()) {
        _ if !config.namesrv_addrs.is_empty() => None,
        (None, _) => {
            Some("no name server is configured, and clients cannot find the broker without one")
        }
        (Some(_), 2..) => Some(
            "this broker registers only with its own name server, where clients find no other broker of the group",
        ),
        (Some(_), _) => None,
    }
}

/// Selects the name servers in RocketMQ's order: command line, file, environment.
fn name_servers(
    argument: Option<String>,
    file: Vec<String>,
    variable: Option<String>,
) -> Vec<String> {
    let list = |text: String| {
        let parts = text.split(';').map(str::trim);
        let parts = parts.filter(|part| !part.is_empty());
        parts.map(str::to_owned).collect::<Vec<_>>()
    };
    match argument.map(list) {
        Some(addresses) if !addresses.is_empty() => addresses,
        Some(_) | None if file.is_empty() => variable.map(list).unwrap_or_default(),
        Some(_) | None => file,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_come_from_the_command_line_then_the_file_then_the_environment() {
        let from = |argument: Option<&str>, file: &[&str], variable: Option<&str>| {
            let file = file.iter().map(|&address| address.to_owned()).collect();
            name_servers(
                argument.map(str::to_owned),
                file,
                variable.map(str::to_owned),
            )
            .join(",")
        };
        assert_eq!(from(Some("a:1; b:2;"), &["c:3"], Some("d:4")), "a:1,b:2");
        assert_eq!(from(None, &["c:3"], Some("d:4")), "c:3");
        assert_eq!(from(Some(" "), &["c:3"], None), "c:3");
        assert_eq!(from(None, &[], Some("d:4;e:5")), "d:4,e:5");
        assert_eq!(from(None, &[], None), "");
    }

    #[test]
    fn a_broker_that_clients_do_not_find_says_so() {
        let is_hidden = |text: &str| hidden(&BrokerConfig::parse(text, "f").unwrap().0).is_some();
        let group = "enableDLegerCommitLog=true\ndLegerSelfId=n0\ndLegerPeers=n0-a:1;n1-b:1\n";
        assert!(is_hidden(""));
        assert!(!is_hidden("namesrvAddr=a:1"));
        assert!(!is_hidden("embeddedNamesrvPort=9876"));
        assert!(is_hidden(&format!("{group}embeddedNamesrvPort=9876")));
        assert!(!is_hidden(&format!(
            "{group}embeddedNamesrvPort=9876\nnamesrvAddr=a:1"
        )));
    }
}
