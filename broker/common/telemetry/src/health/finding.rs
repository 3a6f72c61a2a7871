//! One thing that is wrong with a cluster, and how bad it is.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How a cluster is doing, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Healthy,
    /// Nothing wrong was found, but a part could not be checked.
    #[default]
    Unknown,
    /// Clients are served, but something needs attention.
    Degraded,
    /// A broker name stores or delivers no messages, or refuses those of a topic.
    Critical,
}

impl Verdict {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }

    /// Returns the severity of the worst finding.
    pub(super) fn worst<'a>(findings: impl Iterator<Item = &'a Finding>) -> Self {
        let worst = findings.map(|finding| finding.severity).max();
        worst.unwrap_or(Self::Healthy)
    }

    /// Returns the exit code that monitoring plugins use for it.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Healthy => 0,
            Self::Degraded => 1,
            Self::Critical => 2,
            Self::Unknown => 3,
        }
    }
}

/// Whose business a finding is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Whether brokers and name servers work. Only these findings should hold up a restart.
    #[default]
    Brokers,
    /// Consumer groups, transactions and quotas.
    Applications,
    /// Settings, the archive, certificates that still work, and past losses.
    Upkeep,
}

impl Scope {
    /// Returns the scope of a cause, or of the reason of a node's problem, unless it is about the brokers.
    pub(super) fn of(reason: &str) -> Option<Self> {
        match reason {
            "ClientIdShared"
            | "ConsumerLagGrowing"
            | "ConsumerTypesDiffer"
            | "DeadLetters"
            | "LaneClosed"
            | "LaneConflict"
            | "LaneForgotten"
            | "LaneOpen"
            | "MessagesHidden"
            | "MessagesSkipped"
            | "ModelsDiffer"
            | "QuotaRefusing"
            | "SubscriptionsDiffer"
            | "TopicRefused"
            | "TransactionsHang"
            | "UnreadAtRisk" => Some(Self::Applications),
            "AccessAddressMissing"
            | "AccessAddressShared"
            | "AccessPortMissing"
            | "ArchiveDamaged"
            | "ArchiveGap"
            | "ArchiveLagging"
            | "ArchiveNotEncrypted"
            | "CatalogWaits"
            | "CertificateExpiring"
            | "CertificateLacksHost"
            | "CertificateReloadFailing"
            | "FilesRemoved"
            | "MessagesLost"
            | "SettingsDiffer"
            | "UsersDiffer" => Some(Self::Upkeep),
            _ => None,
        }
    }
}

/// The causes beside [those of one node](crate::problem::Reason). If an alert reports a cause, it has the same name after
/// `Raftmq`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    ArchiveGap,
    ArchiveLagging,
    ArchiveNotEncrypted,
    BrokerNameDown,
    CatalogWaits,
    CertificateExpiring,
    CertificateReloadFailing,
    ConsumerLagGrowing,
    DeadLetters,
    DiskFilling,
    MemberLost,
    MessagesLost,
    NameServerDown,
    NoLeader,
    NoQuorum,
    NotChecked,
    NotFormed,
    NotListed,
    NotMember,
    NotReady,
    RepairFailed,
    SubscriptionsDiffer,
    UnderReplicated,
    Unreachable,
    UsersDiffer,
    MessagesHidden,
    CertificateExpired,
    CopiesMissing,
    QuotaRefusing,
    RouteMissing,
    SettingsDiffer,
    ClientIdShared,
    ConsumerTypesDiffer,
    MessagesSkipped,
    ModelsDiffer,
    TransactionsHang,
    AccessAddressMissing,
    AccessAddressShared,
    AccessPortMissing,
    CertificateLacksHost,
    LaneClosed,
    LaneConflict,
    LaneForgotten,
    LaneOpen,
    TopicRefused,
    UnreadAtRisk,
}

impl Cause {
    /// Name in JSON.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    fn severity(self) -> Verdict {
        use Cause::{
            BrokerNameDown, NoLeader, NoQuorum, NotChecked, NotFormed, NotListed, TopicRefused,
            Unreachable,
        };
        match self {
            BrokerNameDown | NoLeader | NoQuorum | NotFormed | NotListed | TopicRefused => {
                Verdict::Critical
            }
            NotChecked | Unreachable => Verdict::Unknown,
            _ => Verdict::Degraded,
        }
    }
}

/// The JSON names are part of the interfaces of `/status` and `raftmq health`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Finding {
    /// The name of a cause, which may be one of a later release.
    pub reason: String,
    pub severity: Verdict,
    pub scope: Scope,
    /// The broker name, unless it is about the whole cluster.
    pub broker: Option<String>,
    /// The brokers of that name, if it is about single ones.
    pub members: Vec<String>,
    /// The machines of those brokers, as far as they are known.
    pub hosts: Vec<String>,
    /// The consumer group, if it is about one.
    pub group: Option<String>,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub advice: String,
}

impl Finding {
    pub fn new(cause: Cause, message: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            reason: cause.name(),
            severity: cause.severity(),
            scope: Scope::of(&cause.name()).unwrap_or_default(),
            message: message.into(),
            advice: advice.into(),
            ..Self::default()
        }
    }

    /// Ranks findings of one severity: 2 if messages are lost, 1 if some are about to be lost or refused, or do not reach their consumers.
    pub(super) fn harm(&self) -> u8 {
        match self.reason.as_str() {
            "MessagesLost" => 2,
            "BacklogMissing" | "MessagesHidden" | "MessagesSkipped" | "TransactionsHang"
            | "UnreadAtRisk" => 1,
            _ => 0,
        }
    }

    /// Whether it is about the whole cluster, although one broker reports it.
    #[must_use]
    pub(super) fn is_of_cluster(&self) -> bool {
        self.is(Cause::NameServerDown)
    }

    #[must_use]
    pub fn is(&self, cause: Cause) -> bool {
        self.reason == cause.name()
    }
}

/// Says where it is, and what is wrong.
impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.broker, self.members.join(", ").as_str()) {
            (None, _) => {}
            (Some(broker), "") => write!(formatter, "{broker}: ")?,
            (Some(broker), members) => write!(formatter, "{members} of {broker}: ")?,
        }
        formatter.write_str(&self.message)?;
        match &self.hosts[..] {
            [] => Ok(()),
            [host] => write!(formatter, " (host {host})"),
            hosts => write!(formatter, " (hosts {})", hosts.join(", ")),
        }
    }
}
