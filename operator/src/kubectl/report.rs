//! The state of a cluster, assembled from what was read. Pure.
//!
//! A broker's own report takes precedence, because it is valid even without an operator. The operator's status counts
//! for brokers that could not be asked, and for lost disks.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use raftmq_telemetry::{
    health::{Finding, Verdict},
    problem::Problem,
};
use serde::Serialize;

use super::args::PlaceArgs;
use super::choice::groups;
use super::seen::{BrokerStatus, Operator, Security, Seen};
use super::{advice, health};
use crate::crd::{ArchiveStatus, DrainPhase, GroupStatus, MemberRole};
use crate::names::{CONTAINER, GroupId};
use crate::observe::{is_ready, trouble};

/// Number of Events that are shown, the newest ones.
const EVENTS_MAX: usize = 8;
/// Age beyond which a warning about a pod may be outdated. Unit: s.
const WARNING_SECONDS_MAX: i64 = 300;
/// Reason of probe failures. They are skipped, because the broker's own message is clearer.
const PROBE_FAILED: &str = "Unhealthy";

/// The state of a cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    pub(super) namespace: String,
    pub(super) name: String,
    /// As `raftmq health` tells them.
    pub(super) verdict: Verdict,
    pub(super) problems: Vec<Finding>,
    pub(super) groups: Vec<GroupReport>,
    pub(super) operator: Operator,
    /// Namespace and name of the operator's lease.
    pub(super) lease: Option<String>,
    /// Whether the operator has processed the newest specification.
    pub(super) is_spec_observed: bool,
    /// Conditions from the operator's status.
    pub(super) conditions: Vec<Condition>,
    /// Oldest first.
    pub(super) events: Vec<Told>,
    /// What could not be read, and why.
    pub(super) unseen: Vec<String>,
    /// What the user should do; begins with `nothing` if there is nothing to do.
    pub(super) to_do: String,
}

/// An Event about the cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Told {
    pub(super) at: Option<Time>,
    pub(super) is_warning: bool,
    pub(super) reason: String,
    pub(super) text: String,
}

/// Whether a group has a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Lead {
    /// A leader that has a quorum.
    Serves,
    /// A leader without a quorum.
    NoQuorum,
    Nobody,
    /// The group is not formed yet.
    NotFormed,
    Unknown,
}

/// The state of a group.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct GroupReport {
    pub(super) name: String,
    pub(super) lead: Lead,
    /// The pod that leads.
    pub(super) leader: Option<String>,
    pub(super) term: Option<u64>,
    /// Drain progress according to the operator; absent while the group is in service.
    pub(super) drain: Option<DrainPhase>,
    /// What can be restored according to the operator.
    pub(super) archive: Option<ArchiveStatus>,
    pub(super) voters: usize,
    /// Voters that have answered.
    pub(super) answering: usize,
    pub(super) members: Vec<MemberReport>,
}

impl GroupReport {
    /// Whether the leader refuses messages because its disk is full.
    pub(super) fn is_full(&self) -> bool {
        let mut members = self.members.iter();
        members.any(|member| member.disk_full && Some(&member.pod) == self.leader.as_ref())
    }

    /// Returns the first problem of the leader that has an effect.
    pub(super) fn leader_problem(&self, has_effect: fn(&Problem) -> bool) -> Option<&Problem> {
        let mut members = self.members.iter();
        let leader = members.find(|member| Some(&member.pod) == self.leader.as_ref())?;
        leader.problems.iter().find(|problem| has_effect(problem))
    }

    /// Whether the leader refuses messages.
    pub(super) fn refuses_sends(&self) -> bool {
        self.is_full() || self.leader_problem(|one| one.refuses_sends).is_some()
    }
}

/// The state of a broker. Unknown values are absent.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MemberReport {
    pub(super) pod: String,
    pub(super) role: Option<String>,
    /// Entries that the leader has and this broker may lack. Without a leader, compared with the broker that has most.
    pub(super) lag_entries: Option<u64>,
    pub(super) disk_used_percent: Option<u8>,
    pub(super) disk_full: bool,
    pub(super) version: Option<String>,
    pub(super) security: Option<Security>,
    /// Status of its pod, in one word of Kubernetes.
    pub(super) pod_status: Option<String>,
    pub(super) restarts: Option<i32>,
    /// The Kubernetes node it runs on.
    pub(super) node: Option<String>,
    /// What is wrong with it.
    pub(super) trouble: Option<String>,
    /// The problems that it reports.
    pub(super) problems: Vec<Problem>,
    /// Whether Kubernetes cannot run its pod.
    pub(super) is_stuck: bool,
}

impl Report {
    /// Assembles a report. The commands in its advice are for `place`.
    pub(super) fn new(seen: &Seen, place: &PlaceArgs, now: Timestamp) -> Self {
        let status = seen.cluster.status.clone().unwrap_or_default();
        let groups = groups(&seen.cluster).map(|id| {
            let recorded = status.group(&id.group);
            GroupView::new(seen, id, recorded, now).report()
        });
        let generation = seen.cluster.metadata.generation;
        let view = health::view(seen);
        let mut report = Self {
            verdict: view.verdict,
            problems: view.problems,
            namespace: seen.cluster.namespace().unwrap_or_default(),
            name: seen.cluster.name_any(),
            groups: groups.collect(),
            operator: seen.operator.clone(),
            lease: status.operator,
            is_spec_observed: status.observed_generation == generation,
            conditions: status.conditions,
            events: told(seen),
            unseen: unseen(seen),
            to_do: String::new(),
        };
        report.to_do = advice::to_do(&report, place);
        report
    }

    /// Whether the cluster hibernates according to the operator, and no pod contradicts it.
    pub(super) fn is_hibernated(&self) -> bool {
        let mut conditions = self.conditions.iter();
        let mut members = self.groups.iter().flat_map(|group| &group.members);
        conditions.any(|one| one.type_ == "Available" && one.reason == "Hibernated")
            && members.all(|member| member.pod_status.is_none())
    }

    /// Whether, according to the operator, some leader is not published to clients.
    pub(super) fn is_unpublished(&self) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.any(|one| one.type_ == "Available" && one.reason == "LeaderNotPublished")
    }
}

/// Whether the operator says that it does not know who leads.
fn is_blind(seen: &Seen) -> bool {
    let mut conditions = seen
        .cluster
        .status
        .iter()
        .flat_map(|status| &status.conditions);
    conditions.any(|one| one.type_ == "Available" && one.status == "Unknown")
}

fn time_of(event: &Event) -> Option<Time> {
    let series = event.series.as_ref();
    let series = series.and_then(|series| series.last_observed_time.as_ref());
    let exact = series.or(event.event_time.as_ref());
    let exact = exact.map(|time| Time(time.0));
    event.last_timestamp.clone().or(exact)
}

fn told(seen: &Seen) -> Vec<Told> {
    let events = seen.events.iter().flatten();
    let about = events.filter(|event| event.involved_object.kind.as_deref() == Some("RaftCluster"));
    let mut told: Vec<Told> = about
        .map(|event| Told {
            at: time_of(event),
            is_warning: event.type_.as_deref() == Some("Warning"),
            reason: event.reason.clone().unwrap_or_default(),
            text: event.message.clone().unwrap_or_default(),
        })
        .collect();
    told.sort_by_key(|event| event.at.as_ref().map(|at| at.0));
    told.split_off(told.len().saturating_sub(EVENTS_MAX))
}

/// Returns what is missing in the report for lack of a permission or an answer.
fn unseen(seen: &Seen) -> Vec<String> {
    let mut unseen = Vec::new();
    if let Err(refusal) = &seen.pods {
        unseen.push(format!("pods: {refusal}"));
    }
    let mut refused = seen.brokers.values().filter_map(|says| says.as_ref().err());
    let is_silent = !seen.brokers.is_empty() && seen.brokers.values().all(Result::is_err);
    if let Some(refusal) = refused.next().filter(|_| is_silent) {
        unseen.push(format!("status of the brokers: {refusal}"));
    }
    if let Err(refusal) = &seen.events {
        unseen.push(format!("Events: {refusal}"));
    }
    unseen
}

/// The report of a broker that has answered.
struct BrokerReport<'a> {
    pod: &'a str,
    says: &'a BrokerStatus,
}

/// The data about one group.
struct GroupView<'a> {
    seen: &'a Seen,
    id: GroupId,
    recorded: Option<&'a GroupStatus>,
    voices: Vec<BrokerReport<'a>>,
    now: Timestamp,
}

impl<'a> GroupView<'a> {
    fn new(seen: &'a Seen, id: GroupId, recorded: Option<&'a GroupStatus>, now: Timestamp) -> Self {
        let of_group = seen.brokers.iter();
        let of_group = of_group.filter(|(pod, _)| id.ordinal(pod).is_some());
        let voices = of_group.filter_map(|(pod, says)| {
            let says = says.as_ref().ok()?;
            Some(BrokerReport { pod, says })
        });
        Self {
            voices: voices.collect(),
            seen,
            id,
            recorded,
            now,
        }
    }

    fn report(&self) -> GroupReport {
        let (lead, leader, term) = self.lead();
        let members = self.voices.iter().filter(|voice| voice.says.initialized);
        let newest = members.max_by_key(|voice| {
            let says = voice.says;
            (says.has_quorum, says.term, says.last_index)
        });
        let voters: BTreeSet<u64> = newest
            .into_iter()
            .flat_map(|voice| voice.says.voters.iter().map(|voter| voter.id))
            .collect();
        let answering = self.voices.iter();
        let answering = answering.filter(|voice| voters.contains(&voice.says.node_id));
        GroupReport {
            name: self.id.group.clone(),
            lead,
            leader,
            term,
            drain: self.recorded.and_then(|group| group.drain),
            archive: self.recorded.and_then(|group| group.archive.clone()),
            voters: voters.len(),
            answering: answering.count(),
            members: self.pods().iter().map(|pod| self.member(pod)).collect(),
        }
    }

    /// Returns the pods that exist, are in the specification, or are known to the operator.
    fn pods(&self) -> Vec<String> {
        let present = self.seen.pods.iter().flatten().map(ResourceExt::name_any);
        let recorded = self.recorded.into_iter().flat_map(|group| &group.members);
        let recorded = recorded.map(|member| member.pod.clone());
        let wanted = (0..self.seen.cluster.spec.replicas).map(|ordinal| self.id.pod(ordinal));
        let all = present.chain(recorded).chain(wanted);
        let ordinals = all.filter_map(|pod| self.id.ordinal(&pod));
        let ordinals: BTreeSet<u32> = ordinals.collect();
        ordinals.into_iter().map(|at| self.id.pod(at)).collect()
    }

    fn says(&self, pod: &str) -> Option<&BrokerStatus> {
        let voice = self.voices.iter().find(|voice| voice.pod == pod)?;
        Some(voice.says)
    }

    fn lead(&self) -> (Lead, Option<String>, Option<u64>) {
        let leaders = self
            .voices
            .iter()
            .filter(|voice| voice.says.role == "LEADER");
        let newest = leaders.max_by_key(|voice| (voice.says.has_quorum, voice.says.term));
        let named = |lead, voice: &BrokerReport<'_>| {
            let term = Some(voice.says.term);
            (lead, Some(voice.pod.to_owned()), term)
        };
        if let Some(leader) = newest.filter(|leader| leader.says.has_quorum) {
            return named(Lead::Serves, leader);
        }
        let recorded = self.recorded.and_then(|group| group.leader.clone());
        // The leader could not be asked. The operator has a stream to it, or knows within two seconds that it is gone.
        let is_known = self.seen.operator == Operator::Works && !is_blind(self.seen);
        if let Some(leader) = recorded.filter(|leader| is_known && self.says(leader).is_none()) {
            let term = self.recorded.and_then(|group| group.term);
            return (
                Lead::Serves,
                Some(leader),
                term.and_then(|term| term.try_into().ok()),
            );
        }
        let is_formed = self.recorded.and_then(|group| group.bootstrap.as_ref());
        let is_formed = is_formed.is_some_and(|bootstrap| bootstrap.formed);
        match newest {
            Some(leader) => named(Lead::NoQuorum, leader),
            // A follower is ready only while it hears from a leader, so there must be one that could not be asked.
            None if !is_known && self.voices.iter().any(|voice| voice.says.ready) => {
                (Lead::Unknown, None, None)
            }
            None if self.voices.iter().any(|voice| voice.says.initialized) => {
                (Lead::Nobody, None, None)
            }
            None if !is_formed => (Lead::NotFormed, None, None),
            None if is_known => (Lead::Nobody, None, None),
            None => (Lead::Unknown, None, None),
        }
    }

    fn member(&self, name: &str) -> MemberReport {
        let says = self.says(name);
        let mut pods = self.seen.pods.iter().flatten();
        let pod = pods.find(|pod| pod.name_any() == name);
        let stuck = match pod {
            Some(pod) => trouble(pod).or_else(|| self.warning(pod)),
            None => (self.seen.pods.is_ok()).then(|| "there is no such pod".to_owned()),
        };
        let is_stuck = stuck.is_some();
        let container = pod.and_then(broker_container);
        MemberReport {
            pod: name.to_owned(),
            role: self.role(name),
            lag_entries: says.and_then(|says| self.lag(says)),
            disk_used_percent: says.and_then(|says| says.disk_used_percent),
            disk_full: says.is_some_and(|says| says.disk_full),
            version: says.and_then(|says| says.version.clone()),
            security: says.and_then(|says| says.security.clone()),
            pod_status: pod.map(pod_status),
            restarts: container.map(|container| container.restart_count),
            node: pod.and_then(|pod| pod.spec.as_ref()?.node_name.clone()),
            trouble: stuck.or_else(|| self.complaint(name)),
            problems: says.map(|says| says.problems.clone()).unwrap_or_default(),
            is_stuck,
        }
    }

    /// Returns the role of a broker by its own report, or else by the operator's status.
    fn role(&self, pod: &str) -> Option<String> {
        let recorded = self.recorded.and_then(|group| group.member(pod));
        let recorded = recorded.map(|member| member.role);
        let says = self.says(pod);
        let role = match says.map(|says| (says.role.as_str(), says.has_quorum)) {
            // A broker with an empty disk reports itself as new.
            Some(_) if recorded == Some(MemberRole::DiskLost) => "DiskLost",
            Some(_) if says.is_some_and(|says| !says.initialized) => "New",
            Some(("LEADER", true)) => "Leader",
            Some(("LEADER", false)) => "Leader, no quorum",
            Some(("CANDIDATE", _)) => "Candidate",
            Some(("LEARNER", _)) => "Learner",
            Some(_) => "Follower",
            None if recorded == Some(MemberRole::Unreachable) && self.is_being_removed(pod) => {
                "Leaving"
            }
            None => recorded?.name(),
        };
        Some(role.to_owned())
    }

    /// Whether a pod is beyond those of the specification, and ends or has ended.
    fn is_being_removed(&self, name: &str) -> bool {
        let stays = |pods: &Vec<Pod>| {
            pods.iter()
                .any(|pod| pod.name_any() == name && pod.metadata.deletion_timestamp.is_none())
        };
        self.id.ordinal(name) >= Some(self.seen.cluster.spec.replicas)
            && self.seen.pods.as_ref().is_ok_and(|pods| !stays(pods))
    }

    fn lag(&self, says: &BrokerStatus) -> Option<u64> {
        let leader = self.voices.iter().find(|voice| voice.says.has_quorum);
        if let Some(leader) = leader {
            let mut peers = leader.says.peers.iter();
            let peer = peers.find(|peer| peer.id == says.node_id);
            let is_leader = leader.says.node_id == says.node_id;
            return peer.map(|peer| peer.lag_entries).or(is_leader.then_some(0));
        }
        let newest = self
            .voices
            .iter()
            .map(|voice| voice.says.last_index)
            .max()?;
        Some(newest?.saturating_sub(says.last_index.unwrap_or(0)))
    }

    /// Returns the newest Kubernetes warning about a pod that is not ready. Some problems, such as a volume that is not
    /// attached, are reported nowhere else.
    fn warning(&self, pod: &Pod) -> Option<String> {
        if is_ready(pod) {
            return None;
        }
        let name = pod.name_any();
        let about = self.seen.events.iter().flatten().filter(|event| {
            let object = &event.involved_object;
            let is_about =
                object.kind.as_deref() == Some("Pod") && object.name.as_ref() == Some(&name);
            is_about && event.reason.as_deref() != Some(PROBE_FAILED)
        });
        let dated = about.filter_map(|event| Some((time_of(event)?.0, event)));
        let (at, event) = dated.max_by_key(|(at, _)| *at)?;
        let is_new = self.now.duration_since(at).as_secs() <= WARNING_SECONDS_MAX;
        let reason = event.reason.clone().filter(|_| is_new)?;
        Some(format!("{reason}: {}", event.message.as_deref()?.trim()))
    }

    /// Returns what a broker is waiting for, or why it could not be asked although others could.
    fn complaint(&self, pod: &str) -> Option<String> {
        match self.seen.brokers.get(pod)? {
            Ok(says) if says.ready => None,
            Ok(says) => says.not_ready_reason.clone(),
            Err(refusal) if !self.voices.is_empty() => Some(format!("does not answer: {refusal}")),
            Err(_) => None,
        }
    }
}

fn broker_container(pod: &Pod) -> Option<&k8s_openapi::api::core::v1::ContainerStatus> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers
        .iter()
        .find(|container| container.name == CONTAINER)
}

/// Returns the column STATUS of `kubectl get pods`.
fn pod_status(pod: &Pod) -> String {
    if pod.metadata.deletion_timestamp.is_some() {
        return "Terminating".to_owned();
    }
    let waiting = broker_container(pod).and_then(|container| {
        let state = container.state.as_ref()?;
        state.waiting.as_ref()?.reason.clone()
    });
    let phase = pod.status.as_ref().and_then(|status| status.phase.clone());
    let phase = waiting.or(phase).unwrap_or_else(|| "Unknown".to_owned());
    if phase == "Running" && !is_ready(pod) {
        return "Running, not ready".to_owned();
    }
    phase
}
