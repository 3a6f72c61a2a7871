//! The validation rules (CEL) that the API server checks, each with the message shown when it is violated. They replace
//! an admission webhook.

use std::collections::BTreeSet;

use kube::core::{Message, Rule};

use crate::names::{
    CLUSTER_NAME_LENGTH_MAX, LEADER_PORT_DISTANCE, PORT_HTTP, PORT_LEADER, PORT_NAMESRV, PORT_RAFT,
    PORT_REMOTING, PORT_REMOTING_VIP,
};

/// Keys of `broker.conf` that the operator derives from the resource. A user's value would break the identity, peers,
/// probes or addresses of a broker.
pub(crate) const OWNED_CONFIG_KEYS: [&str; 32] = [
    "bindAddress",
    "brokerClusterName",
    "brokerIP1",
    "brokerIP2",
    "brokerId",
    "brokerName",
    "brokerRole",
    "dLegerGroup",
    "dLegerPeers",
    "dLegerSelfId",
    "embeddedNamesrvPort",
    "enableDLegerCommitLog",
    "externalListeners",
    "haListenPort",
    "haMasterAddress",
    "httpBindAddress",
    "httpPort",
    "leaderPort",
    "leaderServiceAddress",
    "listenPort",
    "namesrvAddr",
    "portKeeper",
    "raftBindAddress",
    "raftElectionTimeoutMaxMs",
    "raftElectionTimeoutMinMs",
    "raftFormGroup",
    "raftHeartbeatIntervalMs",
    "raftOnlySurvivor",
    "raftPort",
    "restoreInto",
    "storePathCommitLog",
    "storePathRootDir",
];

/// Keys that `spec.tls` decides. Those with a dot are not allowed in `spec.config` at all.
pub(crate) const TLS_CONFIG_KEYS: [&str; 5] = [
    "raftTlsCertPath",
    "raftTlsKeyPath",
    "raftTlsMode",
    "raftTlsTrustCertPath",
    "useTLS",
];

/// Keys that `spec.auth` decides.
pub(crate) const AUTH_CONFIG_KEYS: [&str; 8] = [
    "aclEnable",
    "authAuditOnly",
    "authenticationEnabled",
    "authenticationWhitelist",
    "authorizationEnabled",
    "authorizationWhitelist",
    "innerClientAuthenticationCredentials",
    "innerClientCredentialsPath",
];

/// Keys that `spec.backup` decides.
pub(crate) const BACKUP_CONFIG_KEYS: [&str; 5] = [
    "archiveCredentialsPath",
    "archiveEncryptionKeyPath",
    "archiveLabel",
    "archiveRetentionHours",
    "archiveUrl",
];

/// Keys that `spec.restoreFrom` decides.
pub(crate) const RESTORE_CONFIG_KEYS: [&str; 10] = [
    "archiveLabel",
    "restoreBackup",
    "restoreBrokerName",
    "restoreClusterName",
    "restoreCredentialsPath",
    "restoreEncryptionKeyPath",
    "restoreFromImport",
    "restoreTime",
    "restoreTimeline",
    "restoreUrl",
];

pub(super) fn rule(expression: &str, message: &str) -> Rule {
    Rule::new(expression).message(message)
}

/// The name becomes part of Service names, which must begin with a letter. The longest child name is
/// `<cluster>-<group>-leader-ipv4`, and pods have a label with the StatefulSet's name and a hash.
pub(super) fn cluster_name() -> Rule {
    let expression = format!(
        "self.metadata.name.size() <= {CLUSTER_NAME_LENGTH_MAX} && \
         self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')"
    );
    let message = format!(
        "metadata.name must begin with a letter, have only lower case letters, digits and '-', \
         and at most {CLUSTER_NAME_LENGTH_MAX} characters: it becomes part of the names of pods \
         and Services"
    );
    rule(&expression, &message)
}

/// Checked at the root because it depends on the mode: a master may have any number of slaves.
pub(super) fn odd_replicas() -> Rule {
    rule(
        "self.spec.mode == 'MasterSlave' || self.spec.replicas % 2 == 1",
        "replicas must be odd (1, 3, 5, 7 or 9): an even number tolerates no more failures than \
         one broker less",
    )
    .field_path(".spec.replicas")
}

pub(super) fn mode_stays() -> Rule {
    rule(
        "self.spec.mode == oldSelf.spec.mode",
        "mode cannot be changed: create another RaftCluster, and delete this one once its groups \
         are drained",
    )
    .field_path(".spec.mode")
}

pub(super) fn only_masters_replicate() -> Rule {
    rule(
        "self.spec.mode == 'MasterSlave' || !has(self.spec.replication)",
        "replication is for mode MasterSlave: in a Raft group a majority always has a message before it \
         is acknowledged",
    )
    .field_path(".spec.replication")
}

pub(super) fn group_name() -> Rule {
    rule(
        "self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')",
        "a group name must begin with a letter and have only lower case letters, digits and '-'",
    )
}

pub(super) fn first_group_stays() -> Rule {
    rule(
        "self[0].name == oldSelf[0].name",
        "the first group must stay first: its pods are the name servers; append new groups",
    )
}

/// Checked at the root because it needs the status: only the operator knows when consumers have finished.
pub(super) fn groups_are_drained() -> Rule {
    rule(
        "oldSelf.spec.groups.all(old, self.spec.groups.exists(group, group.name == old.name) || \
         (has(old.drain) && old.drain && has(self.status) && has(self.status.groups) && \
         self.status.groups.exists(one, one.name == old.name && has(one.drain) && \
         one.drain == 'Drained')))",
        "a group cannot be removed or renamed while it may have messages: set its drain to true, and \
         remove it when status.groups says Drained",
    )
    .field_path(".spec.groups")
}

pub(super) fn size_suffices() -> Rule {
    rule(
        "isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('1Gi')) >= 0",
        "storage.size must be a quantity of at least 1Gi, such as 100Gi",
    )
}

pub(super) fn image_name() -> Rule {
    rule(
        "self.matches('^[^ \\t\\n]+$')",
        "image.name must be an image name without spaces, such as registry.example/raftmq:0.7.0",
    )
}

pub(super) fn config_keys() -> Rule {
    rule(
        "self.all(key, key.matches('^[A-Za-z][A-Za-z0-9]*$'))",
        "a key of config must be a key of RocketMQ's broker.conf: letters and digits only",
    )
}

pub(super) fn config_values() -> Rule {
    rule(
        "self.all(key, !self[key].contains('\\n') && !self[key].contains('\\r'))",
        "a value of config must not contain a line break",
    )
}

/// Lists the offending keys, because there are many reserved ones. Each key has its own test instead of a loop, since
/// the API server's cost estimate for `filter` and `join` exceeds the budget of a rule.
pub(super) fn config_not_owned() -> Rule {
    let named = OWNED_CONFIG_KEYS.map(|key| format!("('{key}' in self ? ' {key}' : '')"));
    let message = format!(
        "'remove from config what the operator sets itself:' + {} + ' (timing: spec.raft)'",
        named.join(" + ")
    );
    let rule = OWNED_CONFIG_KEYS
        .map(|key| format!("!('{key}' in self)"))
        .join(" && ");
    Rule::new(rule).message(Message::Expression(message))
}

/// Applying an older manifest must not open a cluster.
pub(super) fn enforcing_stays(field: &str) -> Rule {
    rule(
        &format!("has(self.spec.{field}) || !has(oldSelf.spec.{field}) || oldSelf.spec.{field}.mode != 'Enforcing'"),
        &format!("{field} cannot be removed while it is Enforcing: to turn it off, set {field}.mode to Disabled"),
    )
    .field_path(format!(".spec.{field}"))
}

pub(super) fn config_agrees(field: &str, keys: &[&str]) -> Rule {
    let tests: Vec<String> = keys
        .iter()
        .map(|key| format!("'{key}' in self.spec.config"))
        .collect();
    rule(
        &format!(
            "!has(self.spec.{field}) || !has(self.spec.config) || !({})",
            tests.join(" || ")
        ),
        &format!(
            "remove from config what {field} decides: {}",
            keys.join(", ")
        ),
    )
    .field_path(".spec.config")
}

pub(super) fn one_certificate_source() -> Rule {
    rule(
        "!has(self.secretName) || !has(self.issuerRef)",
        "tls must not have both secretName and issuerRef: the certificate comes from one of them",
    )
}

pub(super) fn archive_url() -> Rule {
    rule(
        "self.matches('^((s3|gs|az)://[^/?[:space:]]|file:///)[^[:space:]]*$')",
        "url must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///FOLDER; \
         the address of a server is an option: s3://BUCKET/PREFIX?endpoint=https://HOST",
    )
}

/// Everyone who may read the resource or its ConfigMaps would see them.
pub(super) fn url_without_secrets() -> Rule {
    rule(
        "!self.matches('(?i)://[^/?]*:[^/?]*@|[?&][a-z_]*(secret|token|password|(access|account|master|sas)_key)=')",
        "url must not contain credentials: put them into a Secret, and name it in credentialsSecretName",
    )
}

/// Checked at the root because `backup` has the default.
pub(super) fn restore_has_url() -> Rule {
    rule(
        "!has(self.spec.restoreFrom) || has(self.spec.restoreFrom.url) || has(self.spec.backup) || \
         has(self.spec.restoreFrom.__import__) && self.spec.restoreFrom.__import__",
        "restoreFrom needs a url, because there is no backup whose archive it could use",
    )
    .field_path(".spec.restoreFrom")
}

pub(super) fn one_restore_point() -> Rule {
    rule(
        "!has(self.time) || !has(self.backupName)",
        "restoreFrom must not have both time and backupName: each names the moment to restore",
    )
}

/// `import` is a reserved word of CEL, and so is escaped.
pub(super) fn import_is_alone() -> Rule {
    rule(
        "!has(self.__import__) || !self.__import__ || !(has(self.url) || has(self.credentialsSecretName) || \
         has(self.encryptionKeySecretName) || has(self.clusterName) || has(self.time) || has(self.backupName) || \
         has(self.timelines) || has(self.ifPresent) && self.ifPresent)",
        "restoreFrom must have no other field together with import: they describe an archive",
    )
}

pub(super) fn broker_name_stays() -> Rule {
    rule(
        "has(self.brokerName) == has(oldSelf.brokerName) && (!has(self.brokerName) || self.brokerName == oldSelf.brokerName)",
        "the brokerName of a group cannot be changed: consumers keep their offsets under it",
    )
}

pub(super) fn backup_name() -> Rule {
    rule(
        "self.matches('^[-._A-Za-z0-9]+$')",
        "backupName may only have letters, digits, '.', '_' and '-': `kubectl get raftbackups` shows names",
    )
}

pub(super) fn leaves_room_for_time(length_max: usize) -> Rule {
    rule(
        &format!("self.metadata.name.size() <= {length_max}"),
        &format!(
            "metadata.name must have at most {length_max} characters: the names of backups begin with it"
        ),
    )
}

pub(super) fn heartbeats_fit() -> Rule {
    rule(
        "self.electionTimeoutMinMs >= 3 * self.heartbeatMs",
        "raft.electionTimeoutMinMs must be at least three times raft.heartbeatMs: one lost \
         heartbeat must not start an election",
    )
}

pub(super) fn timeouts_differ() -> Rule {
    rule(
        "self.electionTimeoutMaxMs >= self.electionTimeoutMinMs + self.heartbeatMs",
        "raft.electionTimeoutMaxMs must exceed raft.electionTimeoutMinMs by raft.heartbeatMs or \
         more: otherwise brokers ask for votes at the same time and none of them wins",
    )
}

/// Excludes the names of Services that every group or cluster has.
pub(super) fn listener_name() -> Rule {
    rule(
        "self.matches('^[a-z][a-z0-9]*$') && !(self in ['leader', 'namesrv', 'peers'])",
        "a listener name must begin with a letter, have only lower case letters and digits, and not \
         be leader, namesrv or peers: it becomes part of the names of Services",
    )
}

/// A listener also uses the port below its own.
pub(super) fn listener_port() -> Rule {
    let taken = [
        PORT_HTTP,
        PORT_NAMESRV,
        PORT_REMOTING_VIP,
        PORT_LEADER,
        PORT_REMOTING,
        PORT_RAFT,
    ];
    let above = taken.map(|port| port + LEADER_PORT_DISTANCE);
    let taken: BTreeSet<u16> = taken.into_iter().chain(above).collect();
    let taken: Vec<String> = taken.iter().map(u16::to_string).collect();
    let taken = taken.join(", ");
    rule(
        &format!("!(self in [{taken}])"),
        &format!("brokers already use these ports: {taken}"),
    )
}

pub(super) fn listener_ports_differ() -> Rule {
    rule(
        "self.all(one, self.exists_one(other, other.port == one.port || other.port + 1 == one.port))",
        "each listener needs a port of its own, and the one below it: by these, brokers know which \
         listener a client uses, and whether it looks for the leader",
    )
}

pub(super) fn ranges_are_of_balancers() -> Rule {
    rule(
        "self.all(one, one.type == 'LoadBalancer' || !has(one.loadBalancerSourceRanges))",
        "loadBalancerSourceRanges is for listeners of type LoadBalancer: node ports are open to \
         everyone who can reach the nodes",
    )
}

pub(super) fn shared_node_ports() -> Rule {
    rule(
        "self.type == 'LoadBalancer' || has(self.host) && !has(self.loadBalancerSourceRanges)",
        "a sharedListener of type NodePort needs the host by which clients reach the nodes, and \
         cannot have loadBalancerSourceRanges",
    )
}

/// Kubernetes 1.30 has no `isIP`.
pub(super) fn listener_host() -> Rule {
    rule(
        "self.matches('^([-A-Za-z0-9.]|[{]group[}])+$') || self.matches('^([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}$')",
        "host must be a name or an address without a port, such as mq.example or {group}.mq.example",
    )
}

pub(super) fn grpc_host() -> Rule {
    rule(
        "self.matches('^[-A-Za-z0-9.]+$') || self.matches('^([0-9A-Fa-f]{0,4}:){2,8}[0-9A-Fa-f]{0,4}$')",
        "host must be a name or an address without a port, such as mq.example",
    )
}

/// Checked at the root because it compares listeners with groups.
pub(super) fn balancers_have_names() -> Rule {
    rule(
        "!has(self.spec.listeners) || self.spec.groups.size() < 2 || self.spec.listeners.all(one, \
         one.type != 'LoadBalancer' || !has(one.host) || one.host.contains('{group}'))",
        "with several groups, host of a LoadBalancer listener must contain {group}: each group has a \
         load balancer of its own",
    )
    .field_path(".spec.listeners")
}

pub(super) fn labels_not_owned() -> Rule {
    rule(
        "self.all(key, !key.startsWith('raftmq.io/') && !(key in ['app.kubernetes.io/name', \
         'app.kubernetes.io/instance', 'app.kubernetes.io/component', 'app.kubernetes.io/managed-by']))",
        "app.kubernetes.io/name, instance, component and managed-by, and all keys that begin with \
         raftmq.io/, belong to the operator",
    )
}

// Rules of `RaftTopic` and `RaftGroup`. `field` is the one with the name: `topicName` or `groupName`.

pub(super) fn cluster_stays() -> Rule {
    rule(
        "self == oldSelf",
        "clusterRef.name cannot be changed: create another resource for the other RaftCluster",
    )
}

/// `namespace` is a reserved word of CEL.
pub(super) fn namespace_stays() -> Rule {
    rule(
        "has(self.__namespace__) == has(oldSelf.__namespace__) && \
         (!has(self.__namespace__) || self.__namespace__ == oldSelf.__namespace__)",
        "clusterRef.namespace cannot be changed: create another resource for the other RaftCluster",
    )
}

/// The name of a resource may contain a '.', but that of a topic or group may not.
pub(super) fn name_is_legal(field: &str, length_max: usize) -> Rule {
    let expression = format!(
        "has(self.spec.{field}) || (self.metadata.name.size() <= {length_max} && \
         self.metadata.name.matches('^[-a-z0-9]+$'))"
    );
    let message = format!(
        "metadata.name has a '.' or more than {length_max} characters, which RocketMQ does not \
         allow in names: set spec.{field}"
    );
    rule(&expression, &message)
}

pub(super) fn legal_characters(field: &str) -> Rule {
    let message = format!("{field} may only have letters, digits, '%', '|', '_' and '-'");
    rule("self.matches('^[%|a-zA-Z0-9_-]+$')", &message)
}

pub(super) fn name_stays(field: &str) -> Rule {
    let name =
        |of: &str| format!("(has({of}.spec.{field}) ? {of}.spec.{field} : {of}.metadata.name)");
    let expression = format!("{} == {}", name("self"), name("oldSelf"));
    let message =
        format!("spec.{field} cannot be changed: create another resource for the other name");
    rule(&expression, &message)
}

pub(super) fn queues_are_read() -> Rule {
    rule(
        "has(self.readQueueNums) == has(self.writeQueueNums) && \
         (!has(self.readQueueNums) || self.readQueueNums >= self.writeQueueNums)",
        "set readQueueNums and writeQueueNums together, and writeQueueNums no higher: messages in a \
         queue that is not read are never consumed",
    )
}

pub(super) fn perm_is_known() -> Rule {
    rule(
        "self in [2, 4, 6]",
        "perm must be 6 (read and write), 4 (read) or 2 (write)",
    )
}

pub(super) fn attributes_are_known() -> Rule {
    rule(
        "self.all(key, key in ['accept.loss', 'cleanup.policy', 'dedup.window', 'lite.topic.expiration', 'message.type', \
         'queue.type', 'reserve.time', 'resize.pause', 'resize.wait', 'retention.bytes', 'retention.time'])",
        "attributes may be message.type, cleanup.policy, dedup.window, lite.topic.expiration, queue.type, resize.pause, \
         resize.wait, retention.time, retention.bytes, reserve.time and accept.loss",
    )
}

pub(super) fn message_type_is_known() -> Rule {
    rule(
        "!('message.type' in self) || \
         self['message.type'] in ['UNSPECIFIED', 'NORMAL', 'FIFO', 'DELAY', 'TRANSACTION', \
         'PRIORITY', 'LITE', 'MIXED']",
        "attribute message.type must be NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY, LITE, MIXED or UNSPECIFIED",
    )
}

pub(super) fn one_policy() -> Rule {
    rule(
        "has(self.customized) != has(self.exponential)",
        "groupRetryPolicy needs exactly one of customized and exponential",
    )
}

pub(super) fn lane_has_another_base() -> Rule {
    rule(
        "!has(self.spec.lane) || self.spec.lane.base != \
         (has(self.spec.groupName) ? self.spec.groupName : self.metadata.name)",
        "spec.lane.base must be another group: declare a lane in the RaftGroup of the canary",
    )
}

pub(super) fn lane_is_unordered() -> Rule {
    rule(
        "!has(self.spec.lane) || !has(self.spec.consumeMessageOrderly) || \
         !self.spec.consumeMessageOrderly",
        "spec.lane cannot be combined with consumeMessageOrderly: no order is kept between a lane \
         and its base",
    )
}

pub(super) fn mark_property() -> Rule {
    rule(
        "self.matches('^[^[:space:][:cntrl:],=:]+$')",
        "property must not have spaces, ',', '=' or ':'",
    )
}

pub(super) fn mark_value() -> Rule {
    rule(
        "self.matches('^[^[:space:][:cntrl:],=]+$')",
        "value must not have spaces, ',' or '='",
    )
}
