//! Master-slave mode. Without `dLegerPeers` a broker is a master, the only voter of its group, or a
//! slave, a learner. Has the keys of `2m-2s-sync`, `2m-2s-async` and `2m-noslave`.

use super::peers::{is_host, is_host_port};
use super::{BrokerConfig, GroupFormation, Report, keys};

/// `brokerRole`: the role of a broker in master-slave mode. Has no meaning with `dLegerPeers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerRole {
    /// Commits alone; slaves copy what it has committed.
    AsyncMaster,
    /// Like `AsyncMaster`, but a send also waits for slaves: see [`InSyncRule`].
    SyncMaster,
    /// Copies its master's log and serves consumers from it.
    Slave,
}

/// The role of a broker in master-slave mode, and how it replicates. Without effect in a group of
/// `dLegerPeers`, where a quorum replicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HaConfig {
    /// `brokerRole`.
    pub role: BrokerRole,
    /// `brokerId`. Not what is registered: that follows the Raft role, see [`super::RaftPeer::id`].
    pub broker_id: u64,
    /// `haListenPort`: port for replication between a master and its slaves, the Raft port of this
    /// mode. Default: `listenPort` + 1.
    pub listen_port: Option<u16>,
    /// `haMasterAddress`: `host:port` of the master's `haListenPort`, for a slave. Not set: the
    /// slave asks the name servers.
    pub master_address: Option<String>,
    /// `brokerIP2`: the host by which other brokers reach this one; default `brokerIP1`.
    pub(crate) broker_ip2: Option<String>,
    /// `inSyncReplicas`: brokers that must have a message before `SYNC_MASTER` acknowledges it, the
    /// master included. Not set: see [`InSyncRule`].
    pub in_sync_replicas: Option<u32>,
    /// `minInSyncReplicas`: least number to which `enableAutoInSyncReplicas` may lower that.
    pub(crate) min_in_sync_replicas: u32,
    /// `enableAutoInSyncReplicas`: fewer brokers suffice while fewer are in sync.
    pub(crate) auto_in_sync_replicas: Option<bool>,
    /// `slaveTimeout`: how long a send waits for slaves. Unit: ms. RocketMQ's default is 3 s, after which
    /// its clients have given up.
    pub slave_timeout_ms: u64,
    /// `haMaxGapNotInSync`: a slave that is further behind is not in sync. Unit: bytes.
    pub max_gap_not_in_sync: u64,
    /// `accessMessageInMemoryMaxRatio`: a consumer whose lag is more than this part of the memory
    /// is advised to read from a slave. Unit: %.
    pub in_memory_ratio: u8,
}

impl Default for HaConfig {
    fn default() -> Self {
        Self {
            role: BrokerRole::AsyncMaster,
            broker_id: 0,
            listen_port: None,
            master_address: None,
            broker_ip2: None,
            in_sync_replicas: None,
            min_in_sync_replicas: 1,
            auto_in_sync_replicas: None,
            slave_timeout_ms: 2_800,
            max_gap_not_in_sync: 256 << 20,
            in_memory_ratio: 40,
        }
    }
}

/// How many brokers a message must reach before `SYNC_MASTER` acknowledges it.
///
/// When the file does not set a number, a send needs one slave if the master has any, as the
/// name of the role promises. RocketMQ 5 waits for none then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InSyncRule {
    /// Brokers that must have a message, the master included; at least 2.
    pub wanted: u32,
    /// Brokers that must be in sync: with fewer, no message is stored.
    pub least: u32,
    /// Whether a message that is stored without a slave is no success, unless the master has no slaves at all.
    pub needs_slave: bool,
}

/// `inSyncReplicas` when the file does not set it.
const IN_SYNC_REPLICAS_DEFAULT: u32 = 2;
/// Most brokers of a group.
const REPLICAS_MAX: u32 = 31;

const RAFT_REPLICATES: &str = "replicas copy the Raft log";
/// The keys of replication, and why they have no effect in a group of `dLegerPeers`.
const IDLE_IN_A_GROUP: [(&str, &str); 9] = [
    ("haListenPort", RAFT_REPLICATES),
    ("haMasterAddress", RAFT_REPLICATES),
    ("brokerIP2", RAFT_REPLICATES),
    ("inSyncReplicas", RAFT_REPLICATES),
    ("minInSyncReplicas", RAFT_REPLICATES),
    ("enableAutoInSyncReplicas", RAFT_REPLICATES),
    ("slaveTimeout", RAFT_REPLICATES),
    ("haMaxGapNotInSync", RAFT_REPLICATES),
    (
        "accessMessageInMemoryMaxRatio",
        "commitLogTailBytes sets how much of the log stays in memory",
    ),
];

/// Node ids of each slave: those of slave 1 begin with 10001, those of slave 2 with 20001.
const SLAVE_IDS: u64 = 10_000;
/// Largest `brokerId` of a slave: node ids have six digits, see [`super::RaftPeer::id`].
const SLAVE_MAX: u64 = 99;

/// Returns a node id for a slave with an empty data folder. It begins with the `brokerId`, so that
/// the slave can be recognised in `raftmq status`, and ends with random digits, so that each disk
/// has its own. A former master has `brokerId` 0, and so an id below 10,000.
#[must_use]
pub fn slave_node_id(broker_id: u64, random: u64) -> u64 {
    broker_id * SLAVE_IDS + 1 + random % (SLAVE_IDS - 1)
}

/// Returns the `brokerId` for which the data folder of a node was created; `None` if not for a slave.
#[must_use]
pub fn slave_of_node(node_id: u64) -> Option<u64> {
    Some(node_id / SLAVE_IDS).filter(|number| *number > 0)
}

impl BrokerRole {
    /// Returns the name used by `brokerRole`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AsyncMaster => "ASYNC_MASTER",
            Self::SyncMaster => "SYNC_MASTER",
            Self::Slave => "SLAVE",
        }
    }

    /// Returns the role with this name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<Self> {
        let all = [Self::AsyncMaster, Self::SyncMaster, Self::Slave];
        all.into_iter().find(|role| role.name() == name)
    }
}

impl HaConfig {
    /// Returns how many brokers a send waits for, or `None` when it does not wait for slaves.
    fn in_sync_rule(&self) -> Option<InSyncRule> {
        if self.role != BrokerRole::SyncMaster {
            return None;
        }
        let wanted = self.in_sync_replicas.unwrap_or(IN_SYNC_REPLICAS_DEFAULT);
        let is_lowered = self.auto_in_sync_replicas;
        let is_lowered = is_lowered.unwrap_or(self.in_sync_replicas.is_none());
        let least = match is_lowered {
            true => self.min_in_sync_replicas.min(wanted),
            false => wanted,
        };
        let needs_slave = self.auto_in_sync_replicas.is_none();
        (wanted > 1).then_some(InSyncRule {
            wanted,
            least,
            needs_slave,
        })
    }

    /// Resets keys that have no effect in the role of this broker, with a warning.
    pub(super) fn adapt(&mut self, report: &mut Report<'_>) {
        if self.role != BrokerRole::Slave {
            if self.broker_id != 0 {
                let id = self.broker_id;
                let text = format!("brokerId={id} has no effect here: a master always has 0");
                report.warn("brokerId", text);
                self.broker_id = 0;
            }
            if let Some(address) = self.master_address.take() {
                let text =
                    format!("haMasterAddress={address} has no effect here: it is for slaves");
                report.warn("haMasterAddress", text);
            }
        }
        let ratio = &mut self.in_memory_ratio;
        report.clamp("accessMessageInMemoryMaxRatio", ratio, 0..=100);
        if let Some(replicas) = &mut self.in_sync_replicas {
            report.clamp("inSyncReplicas", replicas, 1..=REPLICAS_MAX);
        }
        let least = &mut self.min_in_sync_replicas;
        report.clamp("minInSyncReplicas", least, 1..=REPLICAS_MAX);
        report.clamp("slaveTimeout", &mut self.slave_timeout_ms, 1..=60_000);
    }

    /// Resets the role, which has no meaning in a Raft group, with a warning.
    fn reset_role(&mut self, report: &mut Report<'_>) {
        let why = "the Raft group decides who leads";
        if self.role == BrokerRole::Slave {
            let text = format!("brokerRole=SLAVE has no effect here: {why}");
            report.warn("brokerRole", text);
            self.role = BrokerRole::AsyncMaster;
        }
        if self.broker_id != 0 {
            let id = self.broker_id;
            let text = format!("brokerId={id} has no effect here: {why}");
            report.warn("brokerId", text);
            self.broker_id = 0;
        }
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        if self.role == BrokerRole::Slave && !(1..=SLAVE_MAX).contains(&self.broker_id) {
            let id = self.broker_id;
            let text = format!("brokerId of a slave must be 1 to {SLAVE_MAX}, not {id}");
            report.problem("brokerId", text);
        }
        if let Some(address) = &self.master_address
            && !is_host_port(address)
        {
            let text = format!("haMasterAddress must be 'host:port', not '{address}'");
            report.problem("haMasterAddress", text);
        }
        if let Some(host) = &self.broker_ip2
            && !is_host(host)
        {
            let text = format!("brokerIP2 must be an address or a name, not '{host}'");
            report.problem("brokerIP2", text);
        }
    }
}

impl BrokerConfig {
    /// Switches to a role in master-slave mode that differs from the file.
    pub fn set_role(&mut self, role: BrokerRole, broker_id: u64) {
        if (self.ha.role, self.ha.broker_id) == (role, broker_id) {
            return;
        }
        (self.ha.role, self.ha.broker_id) = (role, broker_id);
        // With an empty data folder a slave waits for a log, and a master creates one.
        self.raft.formation = match role {
            BrokerRole::Slave => GroupFormation::Admin,
            BrokerRole::AsyncMaster | BrokerRole::SyncMaster => GroupFormation::Peers,
        };
    }

    /// Returns whether this broker joins the group of its master by itself.
    #[must_use]
    pub fn is_slave(&self) -> bool {
        self.ha.role == BrokerRole::Slave && !self.enable_dledger_commit_log
    }

    /// Returns the `host:port` that this broker uses for replication.
    #[must_use]
    pub fn ha_address(&self) -> String {
        let own = self.raft.self_peer();
        own.map(|peer| peer.address.clone()).unwrap_or_default()
    }

    /// Returns the key that sets the Raft port of this node.
    #[must_use]
    pub fn raft_port_key(&self) -> &'static str {
        match self.raft_port {
            _ if self.enable_dledger_commit_log => "dLegerPeers",
            Some(_) => "raftPort",
            None => "haListenPort",
        }
    }

    /// Returns how many brokers a send waits for, or `None` when it does not wait for slaves.
    #[must_use]
    pub fn in_sync_rule(&self) -> Option<InSyncRule> {
        if self.enable_dledger_commit_log {
            return None;
        }
        self.ha.in_sync_rule()
    }

    /// Resets the keys of replication, which a group of `dLegerPeers` does not use, with warnings.
    pub(super) fn reset_ha(&mut self, report: &mut Report<'_>) {
        self.ha.reset_role(report);
        self.ha = HaConfig {
            role: self.ha.role,
            ..HaConfig::default()
        };
        let given = report.properties;
        for (key, why) in IDLE_IN_A_GROUP {
            report.problems.retain(|problem| problem.key != key);
            // A file printed with `-p` has all of them, with their defaults.
            let row = keys::BROKER.honoured(key);
            let usual = row.map(|row| (row.field)(self).show());
            if given
                .get(key)
                .is_some_and(|value| usual.as_deref() != Some(value))
            {
                report.warn(key, format!("key '{key}' has no effect here: {why}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostInfo;

    fn read(text: &str) -> (BrokerConfig, Vec<String>) {
        let host_info = HostInfo::of_test();
        let (config, warnings) = BrokerConfig::parse_in(text, "f", &host_info).unwrap();
        let texts = warnings.into_iter().map(|warning| warning.text).collect();
        (config, texts)
    }

    fn rule(text: &str) -> Option<(u32, u32)> {
        let rule = read(text).0.in_sync_rule();
        rule.map(|rule| (rule.wanted, rule.least))
    }

    #[test]
    fn only_a_sync_master_with_more_than_one_replica_waits() {
        for text in [
            "",
            "brokerRole=ASYNC_MASTER\ninSyncReplicas=3",
            "brokerRole=SYNC_MASTER\ninSyncReplicas=1",
            "enableDLegerCommitLog=true\ndLegerPeers=n0-a:1\ndLegerSelfId=n0\n\
             brokerRole=SYNC_MASTER\ninSyncReplicas=2",
        ] {
            assert_eq!(rule(text), None, "{text}");
        }
        let sync = |more: &str| rule(&format!("brokerRole=SYNC_MASTER\n{more}"));
        // One slave, while there is one.
        assert_eq!(sync(""), Some((2, 1)));
        assert_eq!(sync("enableAutoInSyncReplicas=false"), Some((2, 2)));
        assert_eq!(sync("inSyncReplicas=3"), Some((3, 3)));
        let lowered = "inSyncReplicas=3\nenableAutoInSyncReplicas=true";
        assert_eq!(sync(lowered), Some((3, 1)));
        assert_eq!(
            sync(&format!("{lowered}\nminInSyncReplicas=2")),
            Some((3, 2))
        );
        // The minimum is never more than the number wanted.
        assert_eq!(sync("minInSyncReplicas=5"), Some((2, 2)));
    }

    #[test]
    fn a_broker_alone_replicates_at_the_port_of_ha() {
        let address = |text: &str| read(text).0.raft.self_peer().unwrap().address.clone();
        assert_eq!(address(""), "10.0.0.7:10912");
        assert_eq!(address("haListenPort=11000"), "10.0.0.7:11000");
        assert_eq!(
            address("haListenPort=11000\nraftPort=12000"),
            "10.0.0.7:12000"
        );
        assert_eq!(address("brokerIP1=a\nbrokerIP2=b"), "b:10912");
    }

    #[test]
    fn a_master_is_told_what_only_a_slave_has() {
        let (config, warnings) = read("brokerId=3\nhaMasterAddress=a:1");
        assert_eq!((config.ha.broker_id, config.ha.master_address), (0, None));
        assert_eq!(
            warnings,
            [
                "brokerId=3 has no effect here: a master always has 0",
                "haMasterAddress=a:1 has no effect here: it is for slaves"
            ]
        );
    }

    #[test]
    fn a_group_of_dledger_peers_minds_none_of_these_keys() {
        let group = "enableDLegerCommitLog=true\ndLegerPeers=n0-a:1\ndLegerSelfId=n0\n";
        let usual = "slaveTimeout=2800\nhaMasterAddress=\n";
        let (config, warnings) = read(&format!("{group}{usual}"));
        assert_eq!(warnings, Vec::<String>::new());
        let others = "haListenPort=1\ninSyncReplicas=all\n";
        let (same, warnings) = read(&format!("{group}{others}"));
        assert_eq!((same, warnings.len()), (config, 2));
    }

    #[test]
    fn a_node_id_tells_the_slave() {
        assert_eq!(slave_of_node(slave_node_id(0, u64::MAX)), None);
        for random in [0, 1, 9_998, u64::MAX] {
            let id = slave_node_id(12, random);
            assert_eq!(slave_of_node(id), Some(12));
            assert!((120_001..130_000).contains(&id), "{id}");
        }
        assert_eq!(slave_of_node(1), None);
        assert_eq!(slave_of_node(slave_node_id(1, 0)), Some(1));
    }

    #[test]
    fn a_broker_with_an_empty_folder_does_what_its_part_is() {
        let mut config = read("brokerRole=SLAVE\nbrokerId=1").0;
        assert_eq!(config.raft.formation, GroupFormation::Admin);
        config.set_role(BrokerRole::SyncMaster, 0);
        assert_eq!(config.raft.formation, GroupFormation::Peers);
        assert!(config.in_sync_rule().is_some() && !config.is_slave());
        config.set_role(BrokerRole::Slave, 2);
        assert_eq!(config.raft.formation, GroupFormation::Admin);
        assert_eq!(config.ha.broker_id, 2);
        for role in ["ASYNC_MASTER", "SYNC_MASTER", "SLAVE"] {
            assert_eq!(BrokerRole::of_name(role).unwrap().name(), role);
        }
        assert_eq!(BrokerRole::of_name("MASTER"), None);
    }
}
