//! The ignored keys of RocketMQ's proxy that applications can notice.

/// Keys, separated by white space, with what happens here and what to do.
const NOTICED: &[(&str, &str)] = &[
    (
        "namesrvAddr namesrvDomain namesrvDomainSubgroup",
        "clients reach only the brokers that this broker's name servers know; set namesrvAddr in the \
         broker's file",
    ),
    (
        "useEndpointPortFromRequest",
        "gRPC routes always repeat the port that the client has named; keep that port reachable",
    ),
    (
        "enableRemotingLocalProxyGrpc",
        "remotingListenPort always takes gRPC clients too; to keep strangers out, set \
         authenticationEnabled=true in the broker's file",
    ),
    (
        "tlsCertPath tlsKeyPath tlsKeyPassword",
        "clients are shown the broker's certificate, and may reject it; set tls.server.certPath, \
         tls.server.keyPath and tls.server.keyPassword in the broker's file",
    ),
    (
        "enableACL authenticationEnabled authorizationEnabled",
        "if the broker's file turns access control on, gRPC clients need credentials too",
    ),
    (
        "authenticationWhitelist authorizationWhitelist",
        "with access control, these calls are checked like all others; set this key in the broker's file",
    ),
    (
        "initAuthenticationUser innerClientAuthenticationCredentials migrateAuthFromV1Enabled",
        "users that only this key provides cannot sign in; set it in the broker's file",
    ),
    (
        "authConfigPath authenticationProvider authenticationMetadataProvider authenticationStrategy
         authorizationProvider authorizationMetadataProvider authorizationStrategy",
        "only the broker's users and rules apply, not those of another folder or a custom class; create \
         missing ones with raftmq user and raftmq acl",
    ),
    (
        "maxMessageSize",
        "only the broker's limit decides which messages are refused, by default those above 4 MiB; set \
         maxMessageSize in the broker's file",
    ),
    (
        "grpcMaxInboundMessageSize",
        "a gRPC send of more than 16 MiB fails; send smaller batches",
    ),
    (
        "enableMessageBodyEmptyCheck",
        "a gRPC send with an empty body fails; send at least one byte",
    ),
    (
        "maxUserPropertySize userPropertyMaxNum",
        "a gRPC send with more than 128 user properties, or more than 16 KiB of properties, keys and tag, \
         fails; move the rest into the body",
    ),
    (
        "maxMessageGroupSize",
        "a gRPC send with a message group of more than 63 bytes fails; shorten or hash longer ones",
    ),
    (
        "maxLiteTopicSize",
        "a lite topic with a name of more than 64 bytes is refused; shorten or hash longer names",
    ),
    (
        "maxTransactionRecoverySecond",
        "a gRPC send that puts off its transaction check by more than an hour fails; ask for an hour at \
         most",
    ),
    (
        "useDelayLevel messageDelayLevel",
        "delivery times of gRPC clients are not rounded to delay levels, and such sends fail with \
         timerWheelEnable=false; leave that key on in the broker's file",
    ),
    (
        "grpcClientProducerMaxAttempts grpcClientProducerBackoffInitialMillis
         grpcClientProducerBackoffMaxMillis grpcClientProducerBackoffMultiplier",
        "gRPC producers are told to make 3 attempts, with pauses from 10 ms to 1 s; for more, repeat \
         failed sends in the application",
    ),
    (
        "minInvisibleTimeMillsForRecv maxInvisibleTimeMills",
        "a gRPC receive with an invisible time below 10 s or above 12 h fails; keep simple consumers \
         within that range",
    ),
    (
        "enableProxyAutoRenew renewMaxTimeMillis",
        "a gRPC push consumer can keep a message for up to 3 h, and then it is delivered again; for \
         another limit, use a simple consumer",
    ),
    (
        "grpcClientConsumerMinLongPollingTimeoutMillis grpcClientConsumerMaxLongPollingTimeoutMillis
         grpcClientConsumerLongPollingBatchSize",
        "gRPC push consumers ask for 32 messages and wait for 20 s; a simple consumer can ask for fewer, \
         and wait for 1 to 60 s",
    ),
    (
        "metricCollectorMode metricCollectorAddress",
        "gRPC clients are told to export no metrics; scrape the broker's metrics at httpPort",
    ),
    (
        "metricsExporterType metricsLabel metricsPromExporterPort metricsPromExporterHost
         metricsGrpcExporterTarget",
        "there are no metrics of a proxy; scrape the broker's metrics at httpPort",
    ),
];

/// Returns the warning for an ignored key. It leaves out the value, which may be a secret.
pub(super) fn warning(key: &str) -> String {
    let mut rows = NOTICED.iter();
    match rows.find(|(names, _)| names.split_whitespace().any(|name| name == key)) {
        Some((_, advice)) => format!("{key} has no effect here: {advice}"),
        None => format!("{key} has no effect"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_applications_notice_gets_advice() {
        assert!(warning("userPropertyMaxNum").contains("more than 128 user properties"));
        assert_eq!(warning("grpcBossLoopNum"), "grpcBossLoopNum has no effect");
    }

    #[test]
    fn no_row_hides_a_key_of_a_later_one() {
        for &(names, advice) in NOTICED {
            for name in names.split_whitespace() {
                assert!(warning(name).ends_with(advice), "{name}");
            }
        }
    }
}
