//! Keys of `spec.config` that take effect at runtime. They are in a file that may change under a running pod. All other
//! keys are read at startup, so changing one of them rolls the pods.

/// Sorted. Does not include keys that the operator sets itself.
const LIVE_KEYS: [&str; 80] = [
    "accessMessageInMemoryMaxRatio",
    "allowRecallWhenBrokerNotWriteable",
    "autoCreateSubscriptionGroup",
    "autoCreateTopicEnable",
    "brokerPermission",
    "brokerTopicEnable",
    "cleanFileForciblyEnable",
    "clearRetryTopicWhenDeleteTopic",
    "clusterTopicEnable",
    "consoleHosts",
    "dedupKeysMax",
    "defaultMessageRequestMode",
    "defaultPopShareQueueNum",
    "defaultQueryMaxNum",
    "defaultTopicQueueNums",
    "deleteWhen",
    "diskMaxUsedSpaceRatio",
    "diskSpaceCleanForciblyRatio",
    "diskSpaceWarningLevelRatio",
    "drainWaitsForDeadLetters",
    "enableAutoInSyncReplicas",
    "enableLmqQuota",
    "enablePropertyFilter",
    "enableRetryTopicV2",
    "fileReservedTime",
    "groupExpiry",
    "haMaxGapNotInSync",
    "healthLagSeconds",
    "inSyncReplicas",
    "litePullMessageEnable",
    "liteSubscriptionCheckTimeoutMills",
    "liteTtlCheckInterval",
    "longPollingEnable",
    "maxLiteSubscriptionCount",
    "maxLmqConsumeQueueNum",
    "maxMessageSize",
    "maxMsgsNumBatch",
    "maxPopPollingSize",
    "maxTransferBytesOnMessageInMemory",
    "maxTransferCountOnMessageInMemory",
    "metricsNamesMax",
    "minInSyncReplicas",
    "minLiteTTl",
    "notifyConsumerIdsChangedEnable",
    "popFromRetryProbability",
    "popFromRetryProbabilityForPriority",
    "popPollingSize",
    "preferredLeaderId",
    "priorityOrderAsc",
    "proxyProtocolFrom",
    "quotaConnectionsPerAddress",
    "quotaConnectionsPerUser",
    "quotaReceiveBytesPerTopic",
    "quotaReceiveBytesPerUser",
    "quotaReceiveMessagesPerTopic",
    "quotaReceiveMessagesPerUser",
    "quotaSendBytesPerTopic",
    "quotaSendBytesPerUser",
    "quotaSendMessagesPerTopic",
    "quotaSendMessagesPerUser",
    "raftFeatureLevelMax",
    "recallMessageEnable",
    "regionId",
    "rejectTransactionMessage",
    "remotingAccessAddr",
    "remotingListenPort",
    "serverLoadBalancerEnable",
    "shortPollingTimeMills",
    "slaveReadEnable",
    "slaveTimeout",
    "storeReplyMessageEnable",
    "timerMaxDelaySec",
    "timerRollWindowSlot",
    "timerWheelEnable",
    "traceOn",
    "transactionCheckInterval",
    "transactionCheckMax",
    "transactionTimeOut",
    "unreadRetention",
    "useServerSideResetOffset",
];

/// Whether a key takes effect at runtime.
#[must_use]
pub(crate) fn is_live_key(key: &str) -> bool {
    LIVE_KEYS.binary_search(&key).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::crd::rules::{AUTH_CONFIG_KEYS, OWNED_CONFIG_KEYS, TLS_CONFIG_KEYS};

    #[test]
    fn they_are_those_that_the_documents_of_the_broker_call_live() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../broker/docs/configuration.md"
        );
        let text = std::fs::read_to_string(path).unwrap();
        let (of_brokers, _) = text.split_once("\n## Name servers").unwrap();
        let live = of_brokers.lines().filter_map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let key = cells.get(1)?.trim_matches('`');
            (*cells.get(4)? == "yes").then_some(key)
        });
        let owned = [&OWNED_CONFIG_KEYS[..], &TLS_CONFIG_KEYS, &AUTH_CONFIG_KEYS].concat();
        let live = live.filter(|key| !owned.contains(key) && !key.contains('.'));
        let live: BTreeSet<&str> = live.collect();
        assert_eq!(live, BTreeSet::from(LIVE_KEYS));
        assert!(LIVE_KEYS.is_sorted());
    }
}
