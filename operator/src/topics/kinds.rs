//! The differences between `RaftTopic` and `RaftGroup`; the rest of this module treats both alike.

use std::collections::BTreeSet;
use std::future::Future;

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::runtime::controller::Action;

use super::Shared;
use super::pass::{PassError, reconcile};
use crate::apply::Custom;
use crate::brokers::BrokerError;
use crate::brokers::lanes::LaneDefinition;
use crate::brokers::topics::{
    ExponentialRetryPolicy, GroupRetryPolicy, Leader, SubscriptionGroupConfig, TopicConfig,
};
use crate::crd::{self, DeclaredStatus, DeletionPolicy, RaftGroup, RaftTopic, Tenant};
use crate::plan::declared::Problem;
use crate::plan::expiry::to_exempt;
use crate::plan::lanes::{is_lane, without_lanes, without_resuming};
use crate::plan::surplus_queues::without_hiding;
use crate::plan::writes::{Divisible, Seen, Survey};

/// A resource that declares something under a name at the brokers of a cluster.
pub(crate) trait Reconciled: Custom + Send + Sync + 'static {
    /// Returns the name of its RaftCluster.
    fn cluster(&self) -> &str;

    /// Returns the namespace of its RaftCluster, if it names one.
    fn named_namespace(&self) -> Option<&str>;

    /// Returns the namespace of its RaftCluster.
    fn home(&self) -> String {
        let own = || self.namespace().unwrap_or_default();
        self.named_namespace().map_or_else(own, str::to_owned)
    }

    /// Whether a tenant may declare this name.
    fn is_name_of(tenant: &Tenant, name: &str) -> bool {
        tenant.owns(name)
    }

    /// Returns its name at the brokers.
    fn name_at_brokers(&self) -> String;

    /// Whether its condition Ready is true.
    fn is_ready(&self) -> bool;

    /// Returns when the newest backup that it lists was made.
    fn last_backup(&self) -> Option<Timestamp>;

    /// Runs one pass over it.
    fn reconcile(&self, shared: &Shared) -> impl Future<Output = Result<Action, PassError>> + Send;
}

/// A resource that declares a topic or consumer group for every broker name of a cluster.
pub(super) trait Declared: Reconciled {
    /// Its configuration at the brokers.
    type Config: Divisible + Send + Sync;

    /// What it is called in messages.
    const NOUN: &'static str;

    /// What each broker name has to delete by itself after the catalog has deleted the rest.
    const OWN_PART: Option<&'static str>;

    /// Whether it can be a lane, or the base of one.
    const HAS_LANES: bool = false;

    /// Returns the lane that the specification declares.
    fn lane(&self) -> Option<LaneDefinition>;

    /// Refuses the other names in the specification that are not a tenant's own.
    fn foreign_reference(&self, _tenant: &Tenant) -> Option<Problem> {
        None
    }

    /// Returns the broker names that must be told not to let it expire, given the `members` of the catalog.
    fn to_exempt(survey: &Survey<Self::Config>, members: &BTreeSet<String>) -> Vec<String>;

    /// Whether the catalog brings something of this name to all broker names.
    fn is_shared(_name: &str) -> bool {
        true
    }

    /// Returns the fields set in the specification.
    fn wanted(&self) -> Self::Config;

    /// Returns those that the brokers may get now, and what the others wait for.
    fn wanted_now(&self, _survey: &Survey<Self::Config>) -> (Self::Config, Option<Problem>) {
        (self.wanted(), None)
    }

    /// Says how the brokers' configuration keeps clients out, if the specification leaves that field to them.
    fn unspecified_block(&self, present: &Self::Config) -> Option<String>;

    /// Returns what happens at the brokers when the resource is deleted.
    fn deletion_policy(&self) -> DeletionPolicy;

    /// Returns the last reported status.
    fn status(&self) -> Option<&DeclaredStatus>;

    /// Reads its configuration from a leader.
    fn get(
        leader: &Leader,
        name: &str,
    ) -> impl Future<Output = Result<Seen<Self::Config>, BrokerError>> + Send;

    /// Creates it, or changes the fields set in `config`.
    fn put(
        leader: &Leader,
        name: &str,
        config: Self::Config,
    ) -> impl Future<Output = Result<(), BrokerError>> + Send;

    /// Deletes it in the catalog. Returns the broker names that this reaches.
    fn delete_everywhere(
        leader: &Leader,
        name: &str,
    ) -> impl Future<Output = Result<BTreeSet<String>, BrokerError>> + Send;

    /// Deletes it under one broker name.
    fn delete(leader: &Leader, name: &str) -> impl Future<Output = Result<(), BrokerError>> + Send;
}

impl Reconciled for RaftTopic {
    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn named_namespace(&self) -> Option<&str> {
        self.spec.cluster_ref.namespace.as_deref()
    }

    fn is_name_of(tenant: &Tenant, name: &str) -> bool {
        tenant.owns_topic(name)
    }

    fn name_at_brokers(&self) -> String {
        let name = self.spec.topic_name.clone();
        name.unwrap_or_else(|| self.name_any())
    }

    fn is_ready(&self) -> bool {
        self.status().is_some_and(DeclaredStatus::is_ready)
    }

    async fn reconcile(&self, shared: &Shared) -> Result<Action, PassError> {
        reconcile(self, shared).await
    }

    fn last_backup(&self) -> Option<Timestamp> {
        None
    }
}

impl Declared for RaftTopic {
    type Config = TopicConfig;

    const NOUN: &'static str = "topic";
    const OWN_PART: Option<&'static str> = None;

    /// Retries and dead letters stay with the broker name that has made them.
    fn is_shared(name: &str) -> bool {
        !name.starts_with("%RETRY%") && !name.starts_with("%DLQ%")
    }

    fn wanted(&self) -> TopicConfig {
        TopicConfig {
            read_queue_nums: self.spec.read_queue_nums,
            write_queue_nums: self.spec.write_queue_nums,
            perm: self.spec.perm,
            order: self.spec.order,
            attributes: self.spec.attributes.clone(),
        }
    }

    fn wanted_now(&self, survey: &Survey<TopicConfig>) -> (TopicConfig, Option<Problem>) {
        without_hiding(self.wanted(), survey)
    }

    fn unspecified_block(&self, present: &TopicConfig) -> Option<String> {
        let perm = present
            .perm
            .filter(|perm| self.spec.perm.is_none() && perm & 6 != 6)?;
        Some(format!(
            "keeps perm {perm}, because the resource does not set perm; `perm: 6` allows reading and writing"
        ))
    }

    fn deletion_policy(&self) -> DeletionPolicy {
        self.spec.deletion_policy
    }

    fn status(&self) -> Option<&DeclaredStatus> {
        self.status.as_ref()
    }

    async fn get(leader: &Leader, name: &str) -> Result<Seen<TopicConfig>, BrokerError> {
        let answer = leader.topic(name, false).await?;
        Ok(Seen {
            present: answer.config,
            wanted: answer.wanted,
            read_queues_needed: answer.read_queues_needed,
            resizing: Some(answer.resizing).filter(|waits| !waits.is_empty()),
        })
    }

    async fn put(leader: &Leader, name: &str, config: TopicConfig) -> Result<(), BrokerError> {
        leader.put_topic(name, config).await
    }

    async fn delete_everywhere(
        leader: &Leader,
        name: &str,
    ) -> Result<BTreeSet<String>, BrokerError> {
        leader.delete_topic_everywhere(name).await
    }

    async fn delete(leader: &Leader, name: &str) -> Result<(), BrokerError> {
        leader.delete_topic(name).await
    }

    fn lane(&self) -> Option<LaneDefinition> {
        None
    }

    fn to_exempt(_survey: &Survey<Self::Config>, _members: &BTreeSet<String>) -> Vec<String> {
        Vec::new()
    }
}

impl Reconciled for RaftGroup {
    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn named_namespace(&self) -> Option<&str> {
        self.spec.cluster_ref.namespace.as_deref()
    }

    fn name_at_brokers(&self) -> String {
        let name = self.spec.group_name.clone();
        name.unwrap_or_else(|| self.name_any())
    }

    fn is_ready(&self) -> bool {
        self.status().is_some_and(DeclaredStatus::is_ready)
    }

    async fn reconcile(&self, shared: &Shared) -> Result<Action, PassError> {
        reconcile(self, shared).await
    }

    fn last_backup(&self) -> Option<Timestamp> {
        None
    }
}

impl Declared for RaftGroup {
    type Config = SubscriptionGroupConfig;

    const NOUN: &'static str = "consumer group";
    const OWN_PART: Option<&'static str> = Some("its dead letters");
    const HAS_LANES: bool = true;

    fn lane(&self) -> Option<LaneDefinition> {
        let lane = self.spec.lane.clone()?;
        Some(LaneDefinition {
            base: lane.base,
            property: lane.mark.property,
            value: lane.mark.value,
        })
    }

    fn foreign_reference(&self, tenant: &Tenant) -> Option<Problem> {
        let base = self
            .spec
            .lane
            .as_ref()
            .map(|lane| ("lane.base", &lane.base));
        let parent = self.spec.attributes.get_key_value("lite.bind.topic");
        let mut names = base
            .into_iter()
            .chain(parent.map(|(key, name)| (key.as_str(), name)));
        let is_shared = |name: &str| tenant.shares.iter().any(|share| share.topic == name);
        let (what, name) = names.find(|(what, name)| {
            !tenant.owns(name) && (*what == "lane.base" || !is_shared(name))
        })?;
        Some(tenant.foreign(what, name))
    }

    fn to_exempt(survey: &Survey<Self::Config>, members: &BTreeSet<String>) -> Vec<String> {
        to_exempt(survey, members)
    }

    fn wanted_now(&self, survey: &Survey<Self::Config>) -> (Self::Config, Option<Problem>) {
        without_resuming(self.wanted(), survey)
    }

    fn unspecified_block(&self, present: &SubscriptionGroupConfig) -> Option<String> {
        let text = "stays paused, because the resource does not set consumeEnable; `consumeEnable: true` resumes it";
        let is_paused = present.consume_enable == Some(false) && !is_lane(present);
        (self.spec.consume_enable.is_none() && is_paused).then(|| text.to_owned())
    }

    fn wanted(&self) -> SubscriptionGroupConfig {
        let spec = &self.spec;
        without_lanes(SubscriptionGroupConfig {
            consume_enable: spec.consume_enable,
            consume_broadcast_enable: spec.consume_broadcast_enable,
            consume_message_orderly: spec.consume_message_orderly,
            retry_queue_nums: spec.retry_queue_nums,
            retry_max_times: spec.retry_max_times,
            group_retry_policy: spec.group_retry_policy.as_ref().map(retry_policy),
            attributes: spec.attributes.clone(),
        })
    }

    fn deletion_policy(&self) -> DeletionPolicy {
        self.spec.deletion_policy
    }

    fn status(&self) -> Option<&DeclaredStatus> {
        self.status.as_ref()
    }

    async fn get(
        leader: &Leader,
        name: &str,
    ) -> Result<Seen<SubscriptionGroupConfig>, BrokerError> {
        Ok(Seen {
            present: leader.group(name).await?,
            ..Seen::default()
        })
    }

    async fn put(
        leader: &Leader,
        name: &str,
        config: SubscriptionGroupConfig,
    ) -> Result<(), BrokerError> {
        leader.put_group(name, without_lanes(config)).await
    }

    async fn delete_everywhere(
        leader: &Leader,
        name: &str,
    ) -> Result<BTreeSet<String>, BrokerError> {
        leader.delete_group_everywhere(name).await
    }

    async fn delete(leader: &Leader, name: &str) -> Result<(), BrokerError> {
        leader.delete_group(name).await
    }
}

fn retry_policy(policy: &crd::GroupRetryPolicy) -> GroupRetryPolicy {
    GroupRetryPolicy {
        customized: policy.customized.clone().unwrap_or_default(),
        exponential: policy.exponential.map(|growing| ExponentialRetryPolicy {
            initial: growing.initial,
            max: growing.max,
            multiplier: growing.multiplier,
        }),
    }
}
