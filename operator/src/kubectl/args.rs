//! The command line of `kubectl raft`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

/// Default number of log lines.
const TAIL_DEFAULT: i64 = 200;

/// Shows the state of RaftClusters and manages them.
#[derive(Debug, Parser)]
#[command(name = "kubectl-raft", bin_name = "kubectl raft", version, about)]
pub struct PluginCli {
    /// What to do, and where.
    #[command(flatten)]
    pub arguments: KubectlArgs,
}

/// What to do, and where.
#[derive(Debug, Args)]
pub struct KubectlArgs {
    #[command(flatten)]
    pub(super) place: PlaceArgs,
    #[command(subcommand)]
    pub(super) command: KubectlCommand,
}

/// Which Kubernetes cluster and namespace, by the flags of `kubectl`.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct PlaceArgs {
    /// Namespace. Defaults to that of the context.
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(super) namespace: Option<String>,
    /// Context of the kubeconfig. Defaults to the current one.
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) context: Option<String>,
    /// Path of the kubeconfig. Defaults to $KUBECONFIG or ~/.kube/config.
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) kubeconfig: Option<PathBuf>,
    /// User to impersonate.
    #[arg(long = "as", global = true, value_name = "USER")]
    pub(super) user: Option<String>,
}

impl PlaceArgs {
    /// Returns the flags that make `kubectl` work in a namespace of the same cluster.
    pub(super) fn flags(&self, namespace: &str) -> Vec<String> {
        let kubeconfig = self.kubeconfig.as_ref();
        let kubeconfig = kubeconfig.map(|path| path.display().to_string());
        let given = [
            ("--namespace", Some(namespace.to_owned())),
            ("--context", self.context.clone()),
            ("--kubeconfig", kubeconfig),
            ("--as", self.user.clone()),
        ];
        let given = given.into_iter();
        let given = given.filter_map(|(flag, value)| Some([flag.to_owned(), value?]));
        given.flatten().collect()
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum KubectlCommand {
    /// Show the state of a cluster, what the operator is doing, and what to do next.
    Status(StatusArgs),
    /// Make another broker the leader of a group.
    Transfer(TransferArgs),
    /// Restart the brokers of a cluster or group one after the other, or a single one.
    Restart(RestartArgs),
    /// Delete the data of a broker, and replace it with a new member.
    Replace(ReplaceArgs),
    /// Stop the operator from changing a cluster; it still publishes leaders.
    Pause(PauseArgs),
    /// Let the operator change a cluster again.
    Resume(PauseArgs),
    /// Print the logs of the leaders, or of other brokers.
    Logs(LogsArgs),
    /// Send messages: `raftmq produce` in a pod of the cluster.
    Produce(ToolArgs),
    /// Print messages: `raftmq consume` in a pod of the cluster.
    Consume(ToolArgs),
    /// Benchmark a cluster: `raftmq bench` in one of its pods.
    Bench(ToolArgs),
}

/// `kubectl raft status`.
#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// The RaftCluster; all in the namespace when absent.
    pub(super) name: Option<String>,
    /// Show the RaftClusters of all namespaces.
    #[arg(short = 'A', long, conflicts_with = "name")]
    pub(super) all_namespaces: bool,
    /// Refresh every 2 s, until Ctrl-C.
    #[arg(short, long)]
    pub(super) watch: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    pub(super) output: Output,
}

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// A page of text.
    Text,
    /// A JSON object for a NAME, otherwise a list.
    Json,
}

/// Whether and how long to wait.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct WaitArgs {
    /// Wait until it is done, and print what it is waiting for.
    #[arg(long)]
    pub(super) wait: bool,
    /// Longest time to wait, such as 90s or 10m; no limit when absent.
    #[arg(long, requires = "wait", value_name = "DURATION", value_parser = duration)]
    pub(super) timeout: Option<Duration>,
}

/// How a change is made that costs something.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct ChangeArgs {
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Only print what would be done.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
}

/// `kubectl raft transfer`.
#[derive(Debug, Args)]
pub(super) struct TransferArgs {
    /// The group, or its RaftCluster if that has only one group.
    pub(super) name: String,
    /// The group, if the first name is that of its RaftCluster.
    #[arg(value_name = "GROUP")]
    pub(super) part: Option<String>,
    /// Pod of the new leader. Defaults to the one with the most complete log.
    #[arg(long, value_name = "POD")]
    pub(super) to: Option<String>,
    /// Only print what would be done.
    #[arg(long)]
    pub(super) dry_run: bool,
}

/// `kubectl raft restart`.
#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    /// Name of the RaftCluster.
    pub(super) name: String,
    /// One of its groups or pods; all brokers when absent.
    #[arg(value_name = "GROUP|POD")]
    pub(super) part: Option<String>,
    #[command(flatten)]
    pub(super) change: ChangeArgs,
}

/// `kubectl raft replace`.
#[derive(Debug, Args)]
pub(super) struct ReplaceArgs {
    /// Pod of the broker.
    pub(super) pod: String,
    #[command(flatten)]
    pub(super) change: ChangeArgs,
}

/// `kubectl raft pause` and `resume`.
#[derive(Debug, Args)]
pub(super) struct PauseArgs {
    /// The RaftCluster; may be left out when there is only one.
    pub(super) name: Option<String>,
    /// Only print what would be done.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
}

/// `kubectl raft logs`.
#[derive(Debug, Args)]
pub(super) struct LogsArgs {
    /// A RaftCluster, a group or a pod; may be left out when there is only one RaftCluster.
    pub(super) name: Option<String>,
    /// One of its groups or pods, if the first name is that of a RaftCluster.
    #[arg(value_name = "GROUP|POD")]
    pub(super) part: Option<String>,
    /// Print the logs of all brokers, not only of the leaders.
    #[arg(short, long)]
    pub(super) all: bool,
    /// Keep printing new lines.
    #[arg(short, long)]
    pub(super) follow: bool,
    /// Print the log of the container before the last restart.
    #[arg(short, long, conflicts_with = "follow")]
    pub(super) previous: bool,
    /// Lines from the end of each log; -1 for all.
    #[arg(long, default_value_t = TAIL_DEFAULT, allow_negative_numbers = true)]
    pub(super) tail: i64,
    /// Only print lines newer than this, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(super) since: Option<Duration>,
}

/// A command of `raftmq` that runs in a pod.
#[derive(Debug, Args)]
pub(super) struct ToolArgs {
    /// The RaftCluster; may be left out when there is only one.
    pub(super) name: Option<String>,
    /// Arguments for `raftmq`; the name server is already set. `-- --help` lists them.
    #[arg(last = true)]
    pub(super) arguments: Vec<String>,
}

/// Parses a duration with a unit, as `kubectl` accepts it.
fn duration(text: &str) -> Result<Duration, String> {
    let parsed = humantime::parse_duration(text).ok();
    let parsed = parsed.filter(|duration| !duration.is_zero());
    parsed.ok_or_else(|| "must be a duration such as 30s or 10m".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<KubectlArgs, clap::Error> {
        PluginCli::try_parse_from(line.split(' ')).map(|cli| cli.arguments)
    }

    #[test]
    fn the_definition_of_the_commands_is_consistent() {
        PluginCli::command().debug_assert();
    }

    #[test]
    fn the_documented_commands_are_accepted() {
        for line in [
            "kubectl-raft status",
            "kubectl-raft status orders -n mq --context prod --watch",
            "kubectl-raft -n mq status orders -o json",
            "kubectl-raft status -A --kubeconfig admin.conf --as jane",
            "kubectl-raft transfer broker-a --to orders-broker-a-1",
            "kubectl-raft transfer orders broker-a --dry-run",
            "kubectl-raft restart orders --wait --timeout 10m",
            "kubectl-raft restart orders broker-a --yes",
            "kubectl-raft replace orders-broker-a-1 --dry-run",
            "kubectl-raft pause",
            "kubectl-raft resume orders --wait",
            "kubectl-raft logs -f --all --tail -1",
            "kubectl-raft logs orders broker-a --since 10m --previous",
            "kubectl-raft produce -- paid --body hello",
            "kubectl-raft consume orders -- paid --follow",
            "kubectl-raft bench -- produce --seconds 5 -c 64",
        ] {
            assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
        }
    }

    #[test]
    fn contradictions_are_refused() {
        // An unknown name is reported as unknown even if it also contradicts another one.
        let contradicts = |error: clap::Error| {
            let unknown = [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand];
            !unknown.contains(&error.kind())
        };
        for line in [
            "kubectl-raft",
            "kubectl-raft status orders -A",
            "kubectl-raft restart",
            "kubectl-raft replace",
            "kubectl-raft logs --follow --previous",
            "kubectl-raft resume --wait --timeout 10",
        ] {
            assert!(parse(line).is_err_and(contradicts), "{line}");
        }
    }
}
