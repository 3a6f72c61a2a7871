//! The command line: `raftmq-operator run`, `crd` and `kubectl`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::kubectl::KubectlArgs;

/// Runs RocketMQ-compatible brokers, replicated by Raft, on Kubernetes.
#[derive(Debug, Parser)]
#[command(version, about)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs the operator: manages RaftClusters, their topics and consumer groups.
    Run(RunArgs),
    /// Checks whether installed operators can work: their definitions, permissions and lease. `helm test` runs it.
    Check(InstallationArgs),
    /// Prints the custom resource definitions of RaftCluster, RaftTopic, RaftGroup, RaftUser and RaftBackup as YAML.
    Crd {
        /// Write each one to a file in this folder instead.
        #[arg(long)]
        folder: Option<PathBuf>,
    },
    /// Shows the state of RaftClusters and manages them; also runs as `kubectl raft`, if this program is installed as
    /// kubectl-raft.
    Kubectl(KubectlArgs),
}

/// What tells an installation from others. Each can be given as an environment variable too.
#[derive(Debug, Clone, Args)]
pub struct InstallationArgs {
    /// Namespaces to watch, separated by commas; all when absent.
    #[arg(long, env = "RAFTMQ_NAMESPACES", value_delimiter = ',')]
    pub(crate) namespaces: Vec<String>,

    /// Namespace of the lease that lets one operator reconcile at a time. Defaults to the namespace of the pod, or of
    /// the kubeconfig.
    #[arg(long, env = "RAFTMQ_LEASE_NAMESPACE")]
    pub(crate) lease_namespace: Option<String>,

    /// Name of that lease.
    #[arg(long, env = "RAFTMQ_LEASE_NAME", default_value = "raftmq-operator")]
    pub(crate) lease_name: String,
}

/// Settings of `run`. Each can be given as an environment variable too.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    /// The installation that it belongs to.
    #[command(flatten)]
    pub(crate) installation: InstallationArgs,

    /// Default image of brokers, for RaftClusters that name none.
    #[arg(long, env = "RAFTMQ_BROKER_IMAGE", default_value = concat!("raftmq:", env!("CARGO_PKG_VERSION")))]
    pub(crate) broker_image: String,

    /// Leave the user ids of broker pods to the platform, as OpenShift requires.
    #[arg(long, env = "RAFTMQ_ASSIGNED_USERS")]
    pub(crate) assigned_users: bool,

    /// How often to compare each topic and consumer group with the brokers, plus or minus a quarter. Unit: seconds.
    #[arg(long, env = "RAFTMQ_RESYNC_SECONDS", default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) resync_seconds: u64,

    /// Address on which to serve /metrics, /livez and /readyz. The default takes IPv4 too, also without IPv6.
    #[arg(long, env = "RAFTMQ_LISTEN", default_value = "[::]:8080")]
    pub(crate) listen: SocketAddr,

    /// Name of this operator in the lease and in Events; must be unique. Defaults to its host name and process id.
    #[arg(long, env = "POD_NAME")]
    pub(crate) identity: Option<String>,

    /// Log filter, such as `info` or `raftmq_operator=debug`.
    #[arg(long, env = "RAFTMQ_LOG", default_value = "info")]
    pub log: String,

    /// Log format.
    #[arg(long, env = "RAFTMQ_LOG_FORMAT", value_enum, default_value = "text")]
    pub log_format: LogFormat,
}

/// Log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Lines of text.
    Text,
    /// A JSON object per line.
    Json,
}
