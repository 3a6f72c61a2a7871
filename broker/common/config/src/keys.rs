//! The one table of configuration keys: every key of RocketMQ 5.5.0's broker and name server, those of other releases
//! (`older_keys`), and those of this project. A key is honoured (its row names the field), refused (a user must not
//! overlook that the feature is missing) or without effect (a warning says why).

mod no_effect;

use raftmq_text::escape_property;
use strsim::levenshtein;

use self::no_effect::{BROKER_NO_EFFECT, NAMESRV_NO_EFFECT, NETWORK_NO_EFFECT};
use super::{
    BrokerConfig, NamesrvConfig, Properties,
    field::Field,
    older_keys::{BROKER_OLDER, NAMESRV_OLDER},
};

/// An honoured key, and the field it sets.
pub(super) struct Row<C> {
    name: &'static str,
    pub(super) field: fn(&mut C) -> &mut dyn Field,
    /// Copies the value of the second configuration into the first.
    take: fn(&mut C, &C),
    /// Whether it may change while the process runs.
    pub(super) is_live: bool,
}

/// A value with which the process refuses to start.
struct Refused {
    name: &'static str,
    value: &'static str,
    why: &'static str,
}

/// Keys, separated by white space, that are accepted and have no effect.
pub(super) struct NoEffect {
    pub(super) why: &'static str,
    pub(super) names: &'static str,
}

/// All keys of one kind of file.
pub(super) struct Table<C: 'static> {
    honoured: &'static [Row<C>],
    refused: &'static [Refused],
    no_effect: &'static [&'static [NoEffect]],
}

impl<C> Table<C> {
    pub(super) fn honoured(&self, key: &str) -> Option<&'static Row<C>> {
        self.honoured.iter().find(|row| row.name == key)
    }

    /// Returns the keys that would get another value but are read only at the start of the process.
    pub(super) fn fixed(&self, present: &mut C, wanted: &Properties) -> Vec<String> {
        let entries = wanted.entries.iter();
        let fixed = entries.filter(|entry| {
            let row = self.honoured(&entry.key).filter(|row| !row.is_live);
            row.is_some_and(|row| (row.field)(present).show() != entry.value)
        });
        fixed.map(|entry| entry.key.clone()).collect()
    }

    /// Copies all values of `other` that may change while the process runs into `config`.
    pub(super) fn take_live(&self, config: &mut C, other: &C) {
        for row in self.honoured.iter().filter(|row| row.is_live) {
            (row.take)(config, other);
        }
    }

    /// Returns the row of a key, or an error text for an unknown key.
    pub(super) fn row(&self, key: &str) -> Result<&'static Row<C>, String> {
        self.honoured(key).ok_or_else(|| {
            let hint = self.nearest(key);
            let hint = hint.map(|name| format!(" (did you mean '{name}'?)"));
            format!("unknown key '{key}'{}", hint.unwrap_or_default())
        })
    }

    /// Returns why `key=value` is refused, if it is.
    pub(super) fn refusal(&self, key: &str, value: &str) -> Option<&'static str> {
        let fits = |row: &&Refused| row.name == key && row.value.eq_ignore_ascii_case(value);
        self.refused.iter().find(fits).map(|row| row.why)
    }

    /// Returns why `key` has no effect, if it has none.
    pub(super) fn no_effect(&self, key: &str) -> Option<&'static str> {
        if self.refused.iter().any(|row| row.name == key) {
            return Some("this version does not have the feature, and the value turns it off");
        }
        let mut groups = self.no_effect.iter().copied().flatten();
        groups
            .find(|group| group.names.split_whitespace().any(|name| name == key))
            .map(|group| group.why)
    }

    /// Returns the name and value of every honoured key, in table order.
    pub(super) fn show(&self, config: &mut C) -> Vec<(&'static str, String)> {
        self.honoured
            .iter()
            .map(|row| (row.name, (row.field)(config).show()))
            .collect()
    }

    /// Returns the known key that was most likely meant by `key`.
    pub(super) fn nearest(&self, key: &str) -> Option<&'static str> {
        let wanted = key.to_ascii_lowercase();
        let (length, most) = (wanted.chars().count(), (key.len() / 4).max(1));
        let distance = |name: &&'static str| levenshtein(&wanted, &name.to_ascii_lowercase());
        self.names()
            // Each additional or missing character adds one to the distance.
            .filter(|name| name.len().abs_diff(length) <= most)
            .map(|name| (distance(&name), name))
            .filter(|(far, _)| *far <= most)
            .min()
            .map(|(_, name)| name)
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        let honoured = self.honoured.iter().map(|row| row.name);
        let refused = self.refused.iter().map(|row| row.name);
        let groups = self.no_effect.iter().copied().flatten();
        honoured
            .chain(refused)
            .chain(groups.flat_map(|group| group.names.split_whitespace()))
    }
}

/// Keys that RocketMQ's files list without a value when they are not set.
const UNSET_IF_EMPTY: [&str; 4] = [
    "haMasterAddress",
    "brokerIP2",
    "remotingAccessAddr",
    "rocketmq.zone",
];

/// Returns whether an entry leaves its key unset.
pub(super) fn is_unset(key: &str, value: &str) -> bool {
    value.is_empty() && UNSET_IF_EMPTY.contains(&key)
}

/// The keys whose empty value differs from their default.
const MAY_BE_EMPTY: [&str; 2] = ["configBlackList", "trustedNetworks"];

/// Formats entries as lines of a properties file. An empty value means that the key is not set.
pub(super) fn text_of(entries: &[(&'static str, String)]) -> String {
    let set = entries
        .iter()
        .filter(|(key, value)| !value.is_empty() || MAY_BE_EMPTY.contains(key));
    set.map(|(key, value)| format!("{key}={}\n", escape_property(value)))
        .collect()
}

/// A row of the tables below.
macro_rules! row_of {
    ($name:literal, $is_live:literal, $($field:ident).+) => {
        Row {
            name: $name,
            field: |config| &mut config.$($field).+,
            take: |config, other| config.$($field).+.clone_from(&other.$($field).+),
            is_live: $is_live,
        }
    };
}

/// A row for a key that is read only at the start of the process.
macro_rules! row {
    ($name:literal, $($field:ident).+) => {
        row_of!($name, false, $($field).+)
    };
}

/// A row for a key that may change while the process runs.
macro_rules! live {
    ($name:literal, $($field:ident).+) => {
        row_of!($name, true, $($field).+)
    };
}

/// `broker.conf`.
pub(super) static BROKER: Table<BrokerConfig> = Table {
    honoured: &[
        row!("brokerClusterName", cluster_name),
        row!("brokerName", broker_name),
        row!("brokerId", ha.broker_id),
        row!("listenPort", addresses.listen_port),
        row!("bindAddress", addresses.bind_address),
        row!("brokerIP1", addresses.broker_ip1),
        row!("leaderServiceAddress", addresses.leader_service_address),
        row!("leaderPort", addresses.leader_port.number),
        row!("portKeeper", addresses.leader_port.keeper),
        row!("listenPortKeeper", listen_port_keeper),
        live!("proxyProtocolFrom", proxy_protocol_from),
        live!("dedupKeysMax", dedup_keys_max),
        live!("drainWaitsForDeadLetters", drain_waits_for_dead_letters),
        row!("sendThroughFollowers", send_through_followers),
        row!("sendThroughFollowersTopics", send_through_followers_topics),
        live!("externalListeners", addresses.external_listeners),
        live!("remotingListenPort", proxy.port),
        live!("remotingAccessAddr", proxy.address),
        row!("rocketmq.zone", zone),
        live!("tls.server.mode", tls.mode),
        row!("tls.config.file", tls.config_file),
        row!("tls.test.mode.enable", tls.test_mode),
        row!("tls.server.certPath", tls.server.cert_path),
        row!("tls.server.keyPath", tls.server.key_path),
        row!("tls.server.keyPassword", tls.server.key_password),
        row!("tls.server.trustCertPath", tls.server.trust_path),
        row!("tls.server.authClient", tls.server.verify),
        row!("tls.server.need.client.auth", tls.client_auth),
        row!("tls.protocols", tls.protocols),
        row!("tls.ciphers", tls.ciphers),
        live!("useTLS", tls.use_tls),
        live!("tls.enable", tls.enable),
        row!("tls.client.certPath", tls.client.cert_path),
        row!("tls.client.keyPath", tls.client.key_path),
        row!("tls.client.keyPassword", tls.client.key_password),
        row!("tls.client.trustCertPath", tls.client.trust_path),
        row!("tls.client.authServer", tls.client.verify),
        row!("tls.client.serverName", tls.server_names),
        live!("namesrvAddr", namesrv_addrs),
        row!("extraNamesrvAddr", extra_namesrv.addresses),
        row!("extraNamesrvClusterName", extra_namesrv.cluster_name),
        row!("extraNamesrvListener", extra_namesrv.listener),
        row!("storePathRootDir", store_root),
        row!("storePathCommitLog", store_commitlog),
        row!("enableDLegerCommitLog", enable_dledger_commit_log),
        row!("dLegerGroup", raft.group),
        row!("dLegerPeers", raft.peers),
        row!("dLegerSelfId", raft.self_name),
        live!("preferredLeaderId", preferred_leaders),
        row!("raftPort", raft_port),
        row!("raftFormGroup", raft.formation),
        row!("raftOnlySurvivor", only_survivor),
        live!("raftFeatureLevelMax", raft.feature_level_max),
        row!("raftBindAddress", raft.bind_address),
        live!("raftTlsMode", raft_tls.mode),
        row!("raftTlsCertPath", raft_tls.cert_path),
        row!("raftTlsKeyPath", raft_tls.key_path),
        row!("raftTlsTrustCertPath", raft_tls.trust_cert_path),
        row!("raftHeartbeatIntervalMs", raft.heartbeat_ms),
        row!("raftElectionTimeoutMinMs", raft.election_min_ms),
        row!("raftElectionTimeoutMaxMs", raft.election_max_ms),
        row!("brokerRole", ha.role),
        row!("flushDiskType", log.flush),
        row!("flushIntervalCommitLog", log.flush_interval_ms),
        row!("mappedFileSizeCommitLog", log.segment_bytes),
        row!("commitLogPreallocateBytes", log.preallocate_bytes),
        row!("commitLogTailBytes", log.tail_bytes),
        live!("deleteWhen", retention.delete_when_hours),
        live!("fileReservedTime", retention.file_reserved_hours),
        live!("diskMaxUsedSpaceRatio", retention.max_used_ratio),
        live!("diskSpaceWarningLevelRatio", retention.warning_ratio),
        live!(
            "diskSpaceCleanForciblyRatio",
            retention.clean_forcibly_ratio
        ),
        live!("cleanFileForciblyEnable", retention.clean_forcibly),
        live!("unreadRetention", retention.unread),
        row!("archiveUrl", archive.location.url),
        row!("archiveCredentialsPath", archive.location.credentials_path),
        row!("archiveEncryptionKeyPath", archive.location.key_path),
        row!("archiveAllowUnencrypted", archive.allows_unencrypted),
        row!("archiveRetentionHours", archive.retention),
        row!("archiveIntervalMillis", archive.interval_ms),
        row!("archiveCompressionEnable", archive_compression_enable),
        row!("archiveLabel", archive.label),
        row!("restoreUrl", restore.location.url),
        row!("restoreCredentialsPath", restore.location.credentials_path),
        row!("restoreEncryptionKeyPath", restore.location.key_path),
        row!("restoreClusterName", restore.cluster_name),
        row!("restoreBrokerName", restore.broker_name),
        row!("restoreTimeline", restore.timeline),
        row!("restoreTime", restore.time),
        row!("restoreBackup", restore.backup),
        row!("restoreFromImport", restore.from_import),
        row!("restoreInto", restore.into),
        live!("autoCreateTopicEnable", auto_create_topic),
        live!("autoCreateSubscriptionGroup", auto_create_group),
        live!("defaultTopicQueueNums", default_topic_queue_nums),
        live!("clusterTopicEnable", cluster_topic_enable),
        live!("brokerTopicEnable", broker_topic_enable),
        live!("clearRetryTopicWhenDeleteTopic", clear_retry_topics),
        live!("brokerPermission", broker_permission),
        live!("maxMessageSize", max_message_size),
        live!("storeReplyMessageEnable", store_replies),
        live!("longPollingEnable", long_polling_enable),
        live!("shortPollingTimeMills", short_polling_time_mills),
        live!("litePullMessageEnable", lite_pull_enable),
        row!("messageDelayLevel", message_delay_levels),
        live!("transactionTimeOut", transactions.timeout_ms),
        live!("transactionCheckMax", transactions.check_max),
        live!("transactionCheckInterval", transactions.check_interval_ms),
        live!("rejectTransactionMessage", transactions.reject),
        live!("timerWheelEnable", timers.enable),
        live!("timerMaxDelaySec", timers.max_delay_sec),
        live!("timerRollWindowSlot", timers.roll_window_sec),
        live!("recallMessageEnable", timers.recall_enable),
        live!(
            "allowRecallWhenBrokerNotWriteable",
            timers.recall_when_read_only
        ),
        live!("enableRetryTopicV2", pops.retry_topic_v2),
        live!("popFromRetryProbability", pops.from_retry_probability),
        live!(
            "popFromRetryProbabilityForPriority",
            pops.priority_retry_probability
        ),
        live!("priorityOrderAsc", pops.priority_ascending),
        live!("popPollingSize", pops.polling_size),
        live!("maxPopPollingSize", pops.polling_size_all),
        live!("enableLmqQuota", lite.has_quota),
        live!("maxLmqConsumeQueueNum", lite.topics_max),
        live!("maxLiteSubscriptionCount", lite.subscriptions_max),
        live!(
            "liteSubscriptionCheckTimeoutMills",
            lite.subscription_timeout_ms
        ),
        live!("minLiteTTl", lite.lifetime_min_ms),
        live!("liteTtlCheckInterval", lite.check_interval_ms),
        live!("serverLoadBalancerEnable", server_load_balancer),
        live!("defaultMessageRequestMode", pops.default_mode),
        live!("defaultPopShareQueueNum", pops.default_share),
        live!("useServerSideResetOffset", server_side_reset),
        live!("enablePropertyFilter", property_filter),
        row!("messageIndexEnable", message_index),
        live!("maxMsgsNumBatch", query_messages_max),
        live!("defaultQueryMaxNum", query_unique_max),
        live!("regionId", region_id),
        live!("traceOn", trace_on),
        row!("traceTopicEnable", trace_topic_enable),
        row!("msgTraceTopicName", trace_topic_name),
        live!("slaveReadEnable", slave_read_enable),
        live!("accessMessageInMemoryMaxRatio", ha.in_memory_ratio),
        row!("haListenPort", ha.listen_port),
        row!("haMasterAddress", ha.master_address),
        row!("brokerIP2", ha.broker_ip2),
        live!("inSyncReplicas", ha.in_sync_replicas),
        live!("minInSyncReplicas", ha.min_in_sync_replicas),
        live!("enableAutoInSyncReplicas", ha.auto_in_sync_replicas),
        live!("slaveTimeout", ha.slave_timeout_ms),
        live!("haMaxGapNotInSync", ha.max_gap_not_in_sync),
        row!("registerNameServerPeriod", register_name_server_period_ms),
        live!(
            "maxTransferCountOnMessageInMemory",
            max_transfer_count_on_message_in_memory
        ),
        live!(
            "maxTransferBytesOnMessageInMemory",
            max_transfer_bytes_on_message_in_memory
        ),
        live!(
            "notifyConsumerIdsChangedEnable",
            notify_consumer_ids_changed_enable
        ),
        row!("authenticationEnabled", auth.authentication),
        live!("authAuditOnly", auth.audit_only),
        row!("initAuthenticationUser", auth.initial_user),
        row!("innerClientAuthenticationCredentials", auth.inner_user),
        row!("innerClientCredentialsPath", auth.inner_user_path),
        row!("aclEnable", auth.plain_acl),
        row!("plainAclPath", auth.plain_acl_path),
        row!("migrateAuthFromV1Enabled", auth.migrate_plain_acl),
        row!("authorizationEnabled", auth.authorization),
        row!("authenticationWhitelist", auth.authentication_whitelist),
        row!("authorizationWhitelist", auth.authorization_whitelist),
        row!("metricsAuthenticationEnabled", auth.protect_metrics),
        row!("trustedNetworks", auth.nearness.trusted_networks),
        row!("portsPublished", auth.nearness.ports_published),
        live!("quotaConnectionsPerAddress", quotas.connections_per_address),
        live!("quotaConnectionsPerUser", quotas.connections_per_user),
        live!("quotaSendMessagesPerUser", quotas.send.messages_per_user),
        live!("quotaSendBytesPerUser", quotas.send.bytes_per_user),
        live!("quotaSendMessagesPerTopic", quotas.send.messages_per_topic),
        live!("quotaSendBytesPerTopic", quotas.send.bytes_per_topic),
        live!(
            "quotaReceiveMessagesPerUser",
            quotas.receive.messages_per_user
        ),
        live!("quotaReceiveBytesPerUser", quotas.receive.bytes_per_user),
        live!(
            "quotaReceiveMessagesPerTopic",
            quotas.receive.messages_per_topic
        ),
        live!("quotaReceiveBytesPerTopic", quotas.receive.bytes_per_topic),
        row!("configBlackList", config_black_list),
        row!("grpcServerPort", grpc_port),
        row!("defaultInvisibleTimeMills", grpc_invisible_ms),
        row!("maxDelayTimeMills", grpc_delay_ms_max),
        row!("enableTopicMessageTypeCheck", proxy.checks_message_types),
        row!("httpPort", http_port),
        row!("httpBindAddress", http_bind_address),
        live!("metricsNamesMax", metrics_names_max),
        live!("healthLagSeconds", health_lag_seconds),
        live!("groupExpiry", group_expiry),
        row!("metricsExporterType", metrics_exporter_type),
        row!("metricsLabel", metrics_label),
        row!("metricsPromExporterHost", auth.nearness.metrics_host),
        row!("consoleEnable", console_enable),
        row!("consoleWriteEnable", console_write_enable),
        live!("consoleHosts", console_hosts),
        row!("embeddedNamesrvPort", namesrv_port),
        row!("memoryBudgetBytes", memory_budget_bytes),
    ],
    refused: &[
        Refused {
            name: "enableControllerMode",
            value: "true",
            why: "the Raft group elects its leader itself; use enableDLegerCommitLog",
        },
        Refused {
            name: "enableSlaveActingMaster",
            value: "true",
            why: "a Raft group elects a new leader instead",
        },
    ],
    no_effect: &[BROKER_NO_EFFECT, NETWORK_NO_EFFECT, BROKER_OLDER],
};

/// `namesrv.conf`.
pub(super) static NAMESRV: Table<NamesrvConfig> = Table {
    honoured: &[
        row!("listenPort", listen_port),
        row!("bindAddress", bind_address),
        live!("tls.server.mode", tls.mode),
        row!("tls.config.file", tls.config_file),
        row!("tls.test.mode.enable", tls.test_mode),
        row!("tls.server.certPath", tls.server.cert_path),
        row!("tls.server.keyPath", tls.server.key_path),
        row!("tls.server.keyPassword", tls.server.key_password),
        row!("tls.server.trustCertPath", tls.server.trust_path),
        row!("tls.server.authClient", tls.server.verify),
        row!("tls.server.need.client.auth", tls.client_auth),
        row!("tls.protocols", tls.protocols),
        row!("tls.ciphers", tls.ciphers),
        row!("kvConfigPath", kv_config_path),
        live!(
            "scanNotActiveBrokerInterval",
            scan_not_active_broker_interval_ms
        ),
        live!("orderMessageEnable", order_message_enable),
        live!(
            "returnOrderTopicConfigToBroker",
            return_order_topic_config_to_broker
        ),
        live!("enableAllTopicList", enable_all_topic_list),
        live!("enableTopicList", enable_topic_list),
        live!(
            "deleteTopicWithBrokerRegistration",
            delete_topic_with_broker_registration
        ),
        live!("needWaitForService", need_wait_for_service),
        live!("waitSecondsForService", wait_seconds_for_service),
        live!("serverChannelMaxIdleTimeSeconds", channel_max_idle_seconds),
        row!("authenticationEnabled", auth.authentication),
        row!("authorizationEnabled", auth.authorization),
        live!("authAuditOnly", auth.audit_only),
        row!("initAuthenticationUser", auth.initial_user),
        row!("innerClientAuthenticationCredentials", auth.inner_user),
        row!("innerClientCredentialsPath", auth.inner_user_path),
        row!("aclEnable", auth.plain_acl),
        row!("plainAclPath", auth.plain_acl_path),
        row!("trustedNetworks", auth.nearness.trusted_networks),
        live!("configBlackList", config_black_list),
        row!("memoryBudgetBytes", memory_budget_bytes),
    ],
    refused: &[
        Refused {
            name: "enableControllerInNamesrv",
            value: "true",
            why: "brokers elect their leader themselves",
        },
        Refused {
            name: "supportActingMaster",
            value: "true",
            why: "a Raft group elects a new leader instead",
        },
    ],
    no_effect: &[NAMESRV_NO_EFFECT, NETWORK_NO_EFFECT, NAMESRV_OLDER],
};

#[cfg(test)]
#[path = "keys_test.rs"]
mod tests;

#[cfg(test)]
#[path = "page_test.rs"]
mod page;
