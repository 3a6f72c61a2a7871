//! The flags of `raftmq bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum, builder::TypedValueParser as _};
use http::uri::Authority;
use raftmq_cli::{CliError, SecurityArgs, name_servers_of};
use raftmq_cli::{duration_in, size_in};
use raftmq_client::{Connector, NameServers, Target, address_list};
use raftmq_remoting::SerializeType;
use raftmq_remoting::limits::BATCH_MESSAGES_MAX;

use super::topics::Topics;
use super::window::SLOTS_MAX;

/// Maximum connections of one run; each holds about 100 KB of buffers.
const CONNECTIONS_MAX: i64 = 10_000;

/// Largest body that a broker accepts with its default settings. Source: RocketMQ's
/// `maxMessageSize`, 4 MiB.
const SIZE_MAX: i64 = 4 * 1024 * 1024;

/// Duration of a run when neither `--seconds` nor `--messages` is given.
const SECONDS_DEFAULT: u64 = 10;

/// Requests in flight per connection of an open-loop run when `--in-flight` is not given: enough
/// that the schedule, not the window, decides when a message leaves.
const OPEN_LOOP_IN_FLIGHT: u32 = 1024;

/// Load generator on RocketMQ's protocols; drives any RocketMQ broker.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Send messages and measure throughput and latency.
    Produce(ProduceArgs),
    /// Pull messages and measure throughput and end-to-end latency.
    Consume(ConsumeArgs),
    /// Pop messages, acknowledge each, and measure throughput.
    Pop(PopArgs),
}

/// The servers to load.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct TargetArgs {
    /// Name servers, separated by `;`; the leader is found through them.
    #[arg(short = 'n', long, value_name = "HOST:PORT;...")]
    namesrv: Option<String>,
    /// Address of a broker; give all replicas of a broker name to find the new leader after a failover.
    #[arg(short = 'b', long, value_name = "HOST:PORT")]
    broker: Vec<String>,
    /// Name servers, credentials and TLS settings of this context; see `raftmq context`.
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl TargetArgs {
    /// Returns the servers, and how to reach them.
    pub(crate) fn resolve(&self, security: &SecurityArgs) -> Result<(Target, Connector), CliError> {
        let addresses = match &self.context {
            Some(context) => name_servers_of(context)?,
            None => self
                .namesrv
                .iter()
                .chain(&self.broker)
                .flat_map(|text| address_list(text))
                .collect(),
        };
        let connector = security.connector(self.context.as_deref(), &addresses)?;
        let target = match self.broker.is_empty() {
            true => Target::NameServers(NameServers::new(connector.clone(), addresses)),
            false => Target::Brokers(addresses),
        };
        Ok((target, connector))
    }
}

/// Arguments that every kind of run has.
#[derive(Debug, Args)]
pub struct CommonArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Topic; created when it does not exist.
    #[arg(short, long, default_value = "BenchmarkTest")]
    pub topic: String,
    /// Number of topics. More than one are named TOPIC-0, TOPIC-1 and so on, and divided among the connections.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    topics: u32,
    /// Queues that the topic is created with, per broker name. An existing topic keeps its own, and the default topic has
    /// 1024.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub queues: u32,
    /// Connections. Each uses one broker name, unless it sends over gRPC, so take a multiple of their number. Consumers
    /// open at least one for each.
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX))]
    pub connections: u32,
    /// Stop after this many seconds, or after a duration such as 5m [default: 10, unless --messages is given].
    #[arg(short, long, value_parser = duration_in(Duration::from_secs(1), 0..=u64::MAX))]
    seconds: Option<u64>,
    /// Stop after this many messages.
    #[arg(short, long, value_parser = clap::value_parser!(u64).range(1..))]
    pub messages: Option<u64>,
    /// Warm-up at the start that is not measured. Unit: seconds.
    #[arg(long, default_value_t = 0)]
    warmup: u64,
    /// Threads of the generator; connections are spread over them.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) threads: u32,
    /// Header format of the requests.
    #[arg(long, value_enum, default_value_t = HeaderFormat::Json)]
    header: HeaderFormat,
    /// Format of the result on standard output.
    #[arg(long, value_enum, default_value_t = OutputFormat::Text)]
    pub format: OutputFormat,
    /// Seconds between two progress lines on standard error; 0 for none.
    #[arg(long, default_value_t = 2)]
    pub interval: u64,
    /// Also report processor time and memory of this process, as PID or NAME=PID; repeatable.
    #[arg(long, value_name = "[NAME=]PID", value_parser = parse_process)]
    pub pid: Vec<WatchedProcess>,
    #[command(flatten)]
    pub security: SecurityArgs,
}

impl CommonArgs {
    /// Returns the duration of the run, warm-up included, if time ends it.
    pub(crate) fn duration(&self) -> Option<Duration> {
        let seconds = match (self.seconds, self.messages) {
            (None, Some(_)) => return None,
            (seconds, _) => seconds.unwrap_or(SECONDS_DEFAULT),
        };
        Some(Duration::from_secs(seconds) + self.warmup())
    }

    pub(crate) fn topics(&self) -> Topics {
        Topics::new(&self.topic, self.topics)
    }

    pub(crate) fn warmup(&self) -> Duration {
        Duration::from_secs(self.warmup)
    }

    pub(crate) fn serialize(&self) -> SerializeType {
        match self.header {
            HeaderFormat::Json => SerializeType::Json,
            HeaderFormat::Rocketmq => SerializeType::RocketMq,
        }
    }
}

/// `raftmq bench produce`.
#[derive(Debug, Args)]
pub struct ProduceArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// Messages in flight per connection; 1 is a synchronous sender [default: 1, open loop 1024].
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..=i64::from(SLOTS_MAX)))]
    in_flight: Option<u32>,
    /// Size of a message body. Unit: bytes, unless it has one, as in 4KiB.
    #[arg(long, default_value_t = 128, value_parser = size_in(1, 1..=SIZE_MAX.unsigned_abs()).try_map(u32::try_from))]
    pub size: u32,
    /// Send the lines of this file in turn, as bodies.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["size", "batch"])]
    pub(crate) bodies: Option<PathBuf>,
    /// Messages per request; more than one are sent as a batch. --in-flight and failures then count batches, and
    /// --messages is rounded up to whole ones.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=BATCH_MESSAGES_MAX as i64))]
    #[arg(conflicts_with_all = ["transactions", "grpc"])]
    pub batch: u32,
    /// Begin each body with the time at which it was due, from which `consume` and `pop` measure latency to the microsecond.
    #[arg(long, conflicts_with = "grpc")]
    pub(crate) stamp: bool,
    /// Keys of each message besides its unique key, separated by spaces; brokers index them.
    #[arg(long, default_value = "")]
    pub keys: String,
    /// Property of each message; repeatable. With TIMER_DELAY_MS=1000, it is delivered a second later. Except with --grpc,
    /// {key} in a value stands for the message's unique key, as in `DEDUP_KEY={key}`.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_property)]
    pub property: Vec<(String, String)>,
    /// Send each message in a transaction and commit it. It counts when the commit is answered.
    #[arg(long)]
    pub transactions: bool,
    /// Open loop: messages per second over all connections, whatever the broker does; latency
    /// counts from the moment a message was due.
    #[arg(short, long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// Give up waiting for an answer after this time. Unit: ms.
    #[arg(long, default_value_t = 3000, value_parser = duration_in(Duration::from_millis(1), 1..=600_000))]
    timeout_ms: u64,
    /// Write a line `UNIQ_KEY QUEUE_ID QUEUE_OFFSET` for every acknowledged message to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) ack_log: Option<PathBuf>,
    /// Send with gRPC to these endpoints. The name servers or brokers then serve only to create the topic.
    #[arg(long, value_name = "HOST:PORT;...", value_delimiter = ';', value_parser = parse_endpoint)]
    #[arg(conflicts_with_all = ["transactions", "rate", "ack_log", "header"])]
    pub grpc: Vec<Authority>,
}

impl ProduceArgs {
    pub(crate) fn in_flight(&self) -> u32 {
        let default = if self.rate.is_some() {
            OPEN_LOOP_IN_FLIGHT
        } else {
            1
        };
        self.in_flight.unwrap_or(default)
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// `raftmq bench consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// Consumer group.
    #[arg(short, long, default_value = "raftmq_bench")]
    pub group: String,
    /// Where to start in each queue.
    #[arg(long, value_enum, default_value_t = StartFrom::First)]
    pub from: StartFrom,
    /// Messages that one pull asks for.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub batch: u32,
    /// Stop once every queue has been read to its end.
    #[arg(long)]
    pub(crate) until_empty: bool,
    /// Do not commit offsets.
    #[arg(long)]
    pub(crate) no_commit: bool,
    /// Stay behind: pull from a queue again only when the message that was read last is this old. Unit: ms.
    #[arg(long, default_value_t = 0, value_parser = duration_in(Duration::from_millis(1), 0..=86_400_000))]
    pub(crate) lag_ms: u64,
    /// Write a line `UNIQ_KEY QUEUE_ID QUEUE_OFFSET` for every received message to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) message_log: Option<PathBuf>,
}

/// `raftmq bench pop`.
#[derive(Debug, Args)]
pub struct PopArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// Consumer group; a new one begins at the oldest messages.
    #[arg(short, long, default_value = "raftmq_bench_pop")]
    pub group: String,
    /// SQL92 expression that selects messages [default: all of them].
    #[arg(long, value_name = "EXPRESSION")]
    pub sql: Option<String>,
    /// Messages that one pop asks for.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=32))]
    pub batch: u32,
    /// Stop when no message has arrived for a second.
    #[arg(long)]
    pub(crate) until_empty: bool,
    /// Write a line `UNIQ_KEY QUEUE_ID QUEUE_OFFSET` for every received message to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) message_log: Option<PathBuf>,
    /// Receive with gRPC from these endpoints. There, a new group may begin at the newest messages.
    #[arg(long, value_name = "HOST:PORT;...", value_delimiter = ';', value_parser = parse_endpoint)]
    pub grpc: Vec<Authority>,
}

/// Where a consumer starts reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum StartFrom {
    /// The oldest message.
    First,
    /// Only new messages.
    Last,
    /// The committed offset of the group, else the oldest message.
    Committed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum HeaderFormat {
    /// JSON, the default of RocketMQ's clients.
    Json,
    /// RocketMQ's binary header.
    Rocketmq,
}

/// How the result is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// A table for people to read.
    Text,
    /// One JSON object.
    Json,
}

/// A process whose resource usage is reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedProcess {
    pub name: String,
    pub pid: u32,
}

fn parse_process(text: &str) -> Result<WatchedProcess, String> {
    let (name, pid) = text.split_once('=').unwrap_or((text, text));
    match pid.parse() {
        Ok(pid) => Ok(WatchedProcess {
            name: name.to_owned(),
            pid,
        }),
        Err(_) => Err(format!("'{pid}' is not a process id")),
    }
}

fn parse_property(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn parse_endpoint(text: &str) -> Result<Authority, String> {
    match text.parse::<Authority>() {
        Ok(endpoint) if endpoint.port_u16().is_some() => Ok(endpoint),
        _ => Err("expected HOST:PORT".to_owned()),
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 && rate <= 1e8 => Ok(rate),
        _ => Err("expected a number above 0, in messages per second".to_owned()),
    }
}
