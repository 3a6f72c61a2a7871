//! The configuration of a broker: RocketMQ's `broker.conf`, parsed and checked.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use raftmq_auth::Network;

use super::adapt::path_problem;
use super::field::Field;
use super::group_expiry::GroupExpiry;
use super::peers::{self, is_host_port};
use super::quota::QuotaConfig;
use super::{
    ArchiveConfig, AuthConfig, ClientAddresses, CommitLogConfig, ConfigError, ExtraNamesrv,
    HaConfig, HostInfo, LiteConfig, PopConfig, Properties, ProxyConfig, RaftConfig, RaftTlsConfig,
    Report, RestoreConfig, RetentionConfig, Source, TimerConfig, TlsConfig, TransactionConfig,
    Warning, hash_of, keys,
};
use raftmq_host::budget::{BUDGET_BYTES_MAX, BUDGET_BYTES_MIN};

/// All values of `broker.conf`, with defaults filled in. The comment of a field names its key where
/// the field's name does not; defaults are RocketMQ 5.5.0's unless noted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerConfig {
    /// `brokerClusterName`.
    pub cluster_name: String,
    /// `brokerName`; default the name of the machine.
    pub broker_name: String,
    pub addresses: ClientAddresses,
    pub auth: AuthConfig,
    /// `sendThroughFollowers` (own key): each follower also registers under a broker name of its own, to which
    /// producers may send, so that their retries need not wait for a new route after a failover.
    pub send_through_followers: bool,
    /// `sendThroughFollowersTopics` (own key): the topics that need no order, and so may have those names. An entry
    /// that ends with `*` is a prefix.
    pub send_through_followers_topics: Vec<String>,
    /// `namesrvAddr`: `host:port` each; empty when the file has none.
    pub namesrv_addrs: Vec<String>,
    pub extra_namesrv: ExtraNamesrv,
    /// `storePathRootDir`.
    pub store_root: PathBuf,
    /// `storePathCommitLog`; default `commitlog` in `store_root`.
    pub store_commitlog: PathBuf,
    /// `enableDLegerCommitLog`: a group of several brokers. Otherwise a group of one.
    pub enable_dledger_commit_log: bool,
    /// The Raft group.
    pub raft: RaftConfig,
    pub raft_tls: RaftTlsConfig,
    /// Master-slave mode.
    pub ha: HaConfig,
    pub log: CommitLogConfig,
    pub retention: RetentionConfig,
    pub tls: TlsConfig,
    /// `autoCreateTopicEnable`.
    pub auto_create_topic: bool,
    /// `autoCreateSubscriptionGroup`.
    pub auto_create_group: bool,
    /// `defaultTopicQueueNums`: most queues of an automatically created topic.
    pub default_topic_queue_nums: u32,
    /// `brokerPermission`: 2 write, 4 read, or their sum.
    pub broker_permission: u32,
    /// `maxMessageSize`. Unit: bytes.
    pub max_message_size: u32,
    /// `longPollingEnable`: a pull that finds nothing waits for its suspend time.
    pub long_polling_enable: bool,
    /// `shortPollingTimeMills`: the wait when long polling is off. Unit: ms.
    pub short_polling_time_mills: u64,
    /// `messageDelayLevel`: delay of level 1, 2, ... Unit: ms.
    pub message_delay_levels: Vec<u64>,
    pub transactions: TransactionConfig,
    /// Timer messages.
    pub timers: TimerConfig,
    /// Pop consumption.
    pub pops: PopConfig,
    /// Lite topics.
    pub lite: LiteConfig,
    /// `useServerSideResetOffset`: members learn of a reset with their next pull. Otherwise the
    /// broker sends them a request, which lite-pull consumers do not support.
    pub server_side_reset: bool,
    /// `enablePropertyFilter`: consumers may filter by SQL92 expressions.
    pub property_filter: bool,
    /// `messageIndexEnable`: messages of any age can be found by their keys.
    pub message_index: bool,
    /// `maxMsgsNumBatch`: most messages returned by a search by key.
    pub query_messages_max: u32,
    /// `defaultQueryMaxNum`: most messages returned by a search by unique key, whatever it asks for.
    pub query_unique_max: u32,
    /// `regionId`: stored with messages and returned to producers, for traces.
    pub region_id: String,
    /// `traceOn`: stored with messages and returned to producers; `false` switches their traces off.
    pub trace_on: bool,
    /// `traceTopicEnable`: the trace topic exists from the start.
    pub trace_topic_enable: bool,
    /// `msgTraceTopicName`.
    pub trace_topic_name: String,
    /// `slaveReadEnable`. Followers always answer pulls, from committed messages; the key only
    /// decides whether consumers are advised to ask one.
    pub slave_read_enable: bool,
    /// `registerNameServerPeriod`. Unit: ms.
    pub register_name_server_period_ms: u64,
    /// `maxTransferCountOnMessageInMemory`: most messages of one pull.
    pub max_transfer_count_on_message_in_memory: u32,
    /// `maxTransferBytesOnMessageInMemory`: most bytes of one pull.
    pub max_transfer_bytes_on_message_in_memory: u32,
    /// `notifyConsumerIdsChangedEnable`.
    pub notify_consumer_ids_changed_enable: bool,
    /// `clusterTopicEnable`: clients may use the topic that is named after the cluster.
    pub cluster_topic_enable: bool,
    /// `brokerTopicEnable`: clients may use the topic that is named after the broker.
    pub broker_topic_enable: bool,
    /// `clearRetryTopicWhenDeleteTopic`: the retry topics of pop consumers are deleted with their topic.
    pub clear_retry_topics: bool,
    /// `storeReplyMessageEnable`: a reply is stored, besides being pushed to its requester.
    pub store_replies: bool,
    /// `litePullMessageEnable`: serves lite pull consumers; only those of RocketMQ 5 can be told apart.
    pub lite_pull_enable: bool,
    /// `serverLoadBalancerEnable`: consumers that ask the broker for queues get a share; otherwise all.
    pub server_load_balancer: bool,
    /// `configBlackList`: keys that the admin protocol may not change.
    pub config_black_list: Vec<String>,
    /// `grpcServerPort`: RocketMQ 5's gRPC protocol. 0 = none. Not set: 8081, if that is free.
    pub grpc_port: Option<u16>,
    /// `defaultInvisibleTimeMills`: for how long a gRPC push consumer gets a message, and each renewal. Unit: ms.
    pub grpc_invisible_ms: u64,
    /// `maxDelayTimeMills`: how far ahead a gRPC client may set a delivery time. Unit: ms.
    pub grpc_delay_ms_max: u64,
    /// `httpPort` (own key): metrics, probes, status and the admin service. 0 = none. Not set: 5557,
    /// or the next port that is free.
    pub http_port: Option<u16>,
    /// `httpBindAddress` (own key); default `bindAddress`.
    pub http_bind_address: IpAddr,
    /// `metricsNamesMax` (own key): how many topics, how many groups, and how many groups in topics
    /// have metrics of their own; the rest are summed.
    pub metrics_names_max: u32,
    /// `healthLagSeconds` (own key): a consumer group is reported as a problem once a message has waited for it longer.
    /// 0 = never.
    pub health_lag_seconds: u32,
    /// `groupExpiry` (own key): the consumer groups that are deleted when nobody uses them.
    pub group_expiry: GroupExpiry,
    /// `archiveCompressionEnable` (own key): whether the archive compresses what it uploads.
    pub archive_compression_enable: bool,
    /// `metricsExporterType`: with `PROM`, the metrics at `httpPort` also have the names of RocketMQ 5.
    pub metrics_exporter_type: String,
    /// `metricsLabel`: more labels for the metrics with those names, as in `zone:east,team:shop`.
    pub metrics_label: String,
    /// `consoleEnable` (own key): the HTTP port has a console, which also shows messages.
    pub console_enable: bool,
    /// `consoleWriteEnable` (own key): any client of the HTTP port may change topics, groups, offsets, members and
    /// values of the name servers, and send messages with the console. Otherwise it is read-only.
    pub console_write_enable: bool,
    /// `consoleHosts` (own key): further host names under which browsers may open the console.
    pub console_hosts: Vec<String>,
    /// `embeddedNamesrvPort` (own key): a name server inside this process.
    pub namesrv_port: Option<u16>,
    /// `memoryBudgetBytes` (own key): memory that all clients together may hold; default a quarter
    /// of what the process may use. Unit: bytes.
    pub memory_budget_bytes: Option<u64>,
    /// Limits on connections and rates.
    pub quotas: QuotaConfig,
    /// `raftPort` (own key): Raft listener of a broker without `dLegerPeers`; default `haListenPort`.
    pub raft_port: Option<u16>,
    /// `raftOnlySurvivor` (own key): incarnation of the data folder that becomes the only member of its group at the
    /// next start.
    pub only_survivor: Option<String>,
    /// The archive in object storage.
    pub archive: ArchiveConfig,
    /// What a restore from an archive takes.
    pub restore: RestoreConfig,
    /// `listenPortKeeper` (own key): Unix socket of a port keeper for `listenPort`, which the broker starts; or `off`.
    pub listen_port_keeper: Option<PathBuf>,
    /// `proxyProtocolFrom` (own key): load balancers that may name their clients with the PROXY protocol.
    pub proxy_protocol_from: Vec<Network>,
    /// `dedupKeysMax` (own key): how many values of `DEDUP_KEY` are remembered, over all topics.
    pub dedup_keys_max: u32,
    /// `drainWaitsForDeadLetters` (own key): whether a drain ends only when no unread dead letter is left.
    pub drain_waits_for_dead_letters: bool,
    /// `preferredLeaderId`: the members that should lead, such as `n0`, the best first.
    pub preferred_leaders: Vec<String>,
    pub proxy: ProxyConfig,
    /// `rocketmq.zone`, or the variable `ROCKETMQ_ZONE`: clients of another zone may ask for routes without this broker.
    pub zone: Option<String>,
    pub source: Source,
}

/// Longest path of a Unix socket on all systems. Unit: bytes.
pub const SOCKET_PATH_BYTES_MAX: usize = 103;

/// Keys whose values always differ between the brokers of a group.
const KEYS_OF_ONE_BROKER: [&str; 12] = [
    "brokerIP1",
    "dLegerPeers",
    "dLegerSelfId",
    "externalListeners",
    "listenPortKeeper",
    "raftOnlySurvivor",
    "raftTlsCertPath",
    "raftTlsKeyPath",
    "remotingAccessAddr",
    "remotingListenPort",
    "restoreInto",
    "rocketmq.zone",
];

impl BrokerConfig {
    /// Reads and checks files, where later ones override earlier ones, and `KEY=VALUE` arguments,
    /// which override all files. The caller has to log the warnings.
    pub fn load(
        paths: &[PathBuf],
        arguments: &[String],
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let source = Source::new(paths, arguments);
        let properties = source.properties()?;
        let (mut config, warnings) = Self::of(&properties, &HostInfo::of_this_machine())?;
        config.source = source;
        Ok((config, warnings))
    }

    /// Parses and checks the text of a file called `file_name`.
    pub fn parse(text: &str, file_name: &str) -> Result<(Self, Vec<Warning>), ConfigError> {
        Self::parse_in(text, file_name, &HostInfo::of_this_machine())
    }

    /// Like [`Self::parse`], with defaults taken from `host_info`.
    pub fn parse_in(
        text: &str,
        file_name: &str,
        host_info: &HostInfo,
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        Self::of(&Properties::parse(text, file_name)?, host_info)
    }

    pub(super) fn of(
        properties: &Properties,
        host_info: &HostInfo,
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let mut report = Report::new(properties);
        let config = Self::examined(&mut report, host_info);
        report.finish().map(|warnings| (config, warnings))
    }

    /// Builds a configuration from the properties of a report, and adds any problems to the report.
    pub(super) fn examined(report: &mut Report<'_>, host_info: &HostInfo) -> Self {
        let mut config = Self::defaults(host_info);
        super::apply(&mut config, &keys::BROKER, report);
        config.adapt(report);
        config.resolve(report);
        config.check(report);
        config
    }

    /// Applies `properties` to this configuration and checks the result.
    pub(super) fn with(
        mut self,
        properties: &Properties,
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let mut report = Report::new(properties);
        super::apply(&mut self, &keys::BROKER, &mut report);
        self.adapt(&mut report);
        self.check(&mut report);
        report.finish().map(|warnings| (self, warnings))
    }

    /// Returns the socket of `listenPortKeeper`, unless that is off.
    #[must_use]
    pub fn keeper_socket(&self) -> Option<&Path> {
        self.listen_port_keeper
            .as_deref()
            .filter(|path| *path != Path::new("off"))
    }

    /// Returns every key with its value, defaults resolved, as `mqadmin getBrokerConfig` shows them.
    #[must_use]
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        keys::BROKER.show(&mut self.clone())
    }

    /// Returns [`Self::entries`] as `key=value` lines; printed once at start.
    #[must_use]
    pub fn summary(&self) -> String {
        keys::text_of(&self.entries())
    }

    /// Returns a hash that is equal on all brokers of a group that were started with the same
    /// configuration, whatever is specific to each. SHA-256 of the other keys with their values, as
    /// 16 hexadecimal digits.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let mut entries = self.entries();
        entries.retain(|(key, _)| !KEYS_OF_ONE_BROKER.contains(key));
        hash_of(&keys::text_of(&entries))
    }

    #[expect(clippy::too_many_lines, reason = "one line for each field")]
    pub(super) fn defaults(host_info: &HostInfo) -> Self {
        Self {
            cluster_name: "DefaultCluster".to_owned(),
            broker_name: host_info.host_name.clone(),
            addresses: ClientAddresses::on(&host_info.local_ip),
            auth: AuthConfig::default(),
            send_through_followers: false,
            send_through_followers_topics: Vec::new(),
            namesrv_addrs: Vec::new(),
            extra_namesrv: ExtraNamesrv::default(),
            store_root: host_info.home.join("store"),
            store_commitlog: PathBuf::new(),
            enable_dledger_commit_log: false,
            raft: RaftConfig::default(),
            raft_tls: RaftTlsConfig::default(),
            ha: HaConfig::default(),
            log: CommitLogConfig::default(),
            retention: RetentionConfig::default(),
            tls: TlsConfig::default(),
            auto_create_topic: true,
            auto_create_group: true,
            default_topic_queue_nums: 8,
            broker_permission: 6,
            max_message_size: 4 << 20,
            long_polling_enable: true,
            short_polling_time_mills: 1_000,
            message_delay_levels: default_delay_levels(),
            transactions: TransactionConfig::default(),
            timers: TimerConfig::default(),
            pops: PopConfig::default(),
            lite: LiteConfig::default(),
            server_side_reset: true,
            property_filter: false,
            message_index: true,
            query_messages_max: 64,
            query_unique_max: 32,
            region_id: "DefaultRegion".to_owned(),
            trace_on: true,
            trace_topic_enable: false,
            trace_topic_name: "RMQ_SYS_TRACE_TOPIC".to_owned(),
            slave_read_enable: false,
            register_name_server_period_ms: 30_000,
            max_transfer_count_on_message_in_memory: 32,
            max_transfer_bytes_on_message_in_memory: 256 << 10,
            notify_consumer_ids_changed_enable: true,
            cluster_topic_enable: true,
            broker_topic_enable: true,
            clear_retry_topics: true,
            store_replies: true,
            lite_pull_enable: true,
            server_load_balancer: true,
            config_black_list: vec!["configBlackList".to_owned(), "brokerConfigPath".to_owned()],
            grpc_port: None,
            grpc_invisible_ms: 60_000,
            grpc_delay_ms_max: 86_400_000,
            http_port: None,
            http_bind_address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            metrics_names_max: 2_000,
            health_lag_seconds: 600,
            group_expiry: GroupExpiry::default(),
            archive_compression_enable: true,
            metrics_exporter_type: "DISABLE".to_owned(),
            metrics_label: String::new(),
            console_enable: true,
            console_write_enable: false,
            console_hosts: Vec::new(),
            namesrv_port: None,
            memory_budget_bytes: None,
            quotas: QuotaConfig::default(),
            raft_port: None,
            only_survivor: None,
            archive: ArchiveConfig::default(),
            restore: RestoreConfig::default(),
            listen_port_keeper: None,
            proxy_protocol_from: Vec::new(),
            dedup_keys_max: 900_000,
            drain_waits_for_dead_letters: true,
            preferred_leaders: Vec::new(),
            proxy: ProxyConfig::default(),
            zone: None,
            source: Source::default(),
        }
    }

    fn resolve(&mut self, report: &mut Report<'_>) {
        let bind_address = self.addresses.bind_address;
        if report.properties.get("brokerIP1").is_none() && !bind_address.is_unspecified() {
            // The broker cannot be reached at any other address.
            self.addresses.broker_ip1 = bind_address.to_string();
        }
        if self.store_commitlog.as_os_str().is_empty() {
            self.store_commitlog = self.store_root.join("commitlog");
        }
        for (key, field) in [
            ("raftBindAddress", &mut self.raft.bind_address),
            ("httpBindAddress", &mut self.http_bind_address),
        ] {
            if report.properties.get(key).is_none() {
                *field = bind_address;
            }
        }
        let raft_port = self.raft_port;
        peers::resolve(self, raft_port, report);
        self.bind_advertised_families();
        self.resolve_nearness(report.properties);
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        self.archive.check(report);
        self.restore.check(&self.archive, report);
        self.auth.check(report);
        self.extra_namesrv.check(&self.namesrv_addrs, report);
        self.ha.check(report);
        self.raft_tls.check(report);
        for address in &self.namesrv_addrs {
            if !is_host_port(address) {
                let text = format!("namesrvAddr must be 'host:port;...', not '{address}'");
                report.problem("namesrvAddr", text);
            }
        }
        self.addresses.check(report);
        self.tls.check_server(report);
        self.tls.check_client(report);
        self.check_store(report);
        self.check_serving(report);
        self.check_ports(report);
        self.check_access_port(report);
        if self
            .keeper_socket()
            .is_some_and(|path| path.as_os_str().len() > SOCKET_PATH_BYTES_MAX)
        {
            let text = format!(
                "listenPortKeeper is the path of a socket, which has at most {SOCKET_PATH_BYTES_MAX} bytes"
            );
            report.problem("listenPortKeeper", text);
        }
    }

    fn check_store(&self, report: &mut Report<'_>) {
        for (key, path) in [
            ("storePathRootDir", &self.store_root),
            ("storePathCommitLog", &self.store_commitlog),
        ] {
            if report.properties.get(key).is_some()
                && let Some(problem) = path_problem(path)
            {
                report.problem(key, format_args!("{key}={}: {problem}", path.display()));
            }
        }
        self.log.check(report);
    }

    fn check_serving(&self, report: &mut Report<'_>) {
        report.check_range(
            "defaultInvisibleTimeMills",
            self.grpc_invisible_ms,
            5_000..=3_600_000,
        );
        if let Some(bytes) = self.memory_budget_bytes {
            let range = BUDGET_BYTES_MIN..=BUDGET_BYTES_MAX;
            report.check_range("memoryBudgetBytes", bytes, range);
        }
        if !matches!(self.broker_permission, 2 | 4 | 6) {
            let text = format!(
                "brokerPermission must be 2 (write), 4 (read) or 6 (both), not '{}'",
                self.broker_permission
            );
            report.problem("brokerPermission", text);
        }
    }
}

fn default_delay_levels() -> Vec<u64> {
    let mut levels = Vec::new();
    Field::set(
        &mut levels,
        "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h",
    )
    .expect("the default reads");
    levels
}

#[cfg(test)]
#[path = "broker_test.rs"]
mod tests;
