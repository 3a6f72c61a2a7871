//! Waits until the operator has done what it was asked for, and reports its progress.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use tokio::time::{Instant, sleep};

use super::access::{Access, answer};
use super::args::WaitArgs;
use super::{KubectlError, print, remark};
use crate::crd::{MemberRole, Mode, RaftCluster, RaftClusterStatus};

/// Pause between two looks.
const PAUSE: Duration = Duration::from_secs(1);
/// Time after which a problem that needs the user is reported. A starting pod may look stuck for a moment.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(15);

/// The goal of a wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Goal {
    /// All brokers are healthy and run with this generation of the specification.
    Applied(i64),
    /// The operator has seen `spec.paused` of this generation.
    Paused(i64, bool),
    /// A pod has a new member, which has caught up.
    Replaced {
        group: String,
        pod: String,
        /// Node id of the old member.
        former: i64,
    },
}

/// Progress towards a goal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stand {
    Reached,
    /// Under way; holds what is being done.
    Waits(String),
    /// The user has to do this first.
    Stuck(String),
}

/// Returns the progress of the operator. Pure.
pub(super) fn judge(goal: &Goal, cluster: &RaftCluster) -> Stand {
    let blank = RaftClusterStatus::default();
    let status = cluster.status.as_ref().unwrap_or(&blank);
    let find = |kind: &str| status.conditions.iter().find(|one| one.type_ == kind);
    let is = |kind: &str, truth: &str| find(kind).is_some_and(|one| one.status == truth);
    let (generation, is_reached) = match goal {
        Goal::Applied(generation) => (
            *generation,
            is("ConfigApplied", "True") && is("Ready", "True"),
        ),
        Goal::Paused(generation, paused) => (
            *generation,
            is("Paused", if *paused { "True" } else { "False" }),
        ),
        Goal::Replaced { group, pod, former } => {
            let member = status.group(group).and_then(|group| group.member(pod));
            // A slave never votes.
            let is_master_slave = cluster.spec.mode == Mode::MasterSlave;
            let is_reached = member.is_some_and(|member| {
                let votes = [MemberRole::Leader, MemberRole::Follower].contains(&member.role);
                member.node_id != *former
                    && member.given_up_claim.is_none()
                    && (votes || is_master_slave)
                    && member.caught_up
            });
            (0, is_reached)
        }
    };
    if status.observed_generation.unwrap_or(0) < generation {
        return Stand::Waits(format!(
            "the operator has not processed it yet; `kubectl raft status -n {}` says whether the operator works",
            cluster.namespace().unwrap_or_default()
        ));
    }
    if is_reached {
        return Stand::Reached;
    }
    let said = |condition: &Condition| format!("{}: {}", condition.reason, condition.message);
    let needs_person = |condition: &&Condition| {
        let reasons = [
            "ConfigRefused",
            "InvalidSpec",
            "LossNotAccepted",
            "RollStopped",
            "OnlyCopy",
            "Paused",
            "Hibernated",
        ];
        reasons.contains(&condition.reason.as_str())
    };
    let changing = find("Progressing").filter(|one| one.status == "True");
    let held = find("ConfigApplied").filter(|one| one.status == "False");
    let late = find("Ready").filter(|one| one.status != "True");
    let mut reasons = changing.into_iter().chain(held).chain(late);
    if let Some(condition) = reasons.find(needs_person) {
        return Stand::Stuck(said(condition));
    }
    let reason = changing.or(held).or(late).map(said);
    Stand::Waits(reason.unwrap_or_else(|| "the operator is at work".to_owned()))
}

/// Waits for `goal`, if the user asked to wait.
///
/// # Errors
/// Fails when it takes too long, or the user has to do something first.
pub(super) async fn wait(
    access: &Access,
    cluster: &RaftCluster,
    goal: &Goal,
    args: WaitArgs,
) -> Result<(), KubectlError> {
    if !args.wait {
        return Ok(());
    }
    let name = cluster.name_any();
    let clusters = access.clusters(&cluster.namespace().unwrap_or_default());
    let begin = Instant::now();
    let (mut told, mut since) = (String::new(), begin);
    loop {
        let stand = match answer(clusters.get(&name)).await {
            Ok(cluster) => judge(goal, &cluster),
            Err(refusal) if refusal.code == Some(404) || refusal.is_forbidden() => {
                return Err(KubectlError::Refused("get RaftCluster", refusal.words));
            }
            // The API server may be unavailable for a moment, while the operator goes on.
            Err(refusal) => Stand::Waits(refusal.words),
        };
        let (text, is_stuck) = match stand {
            Stand::Reached => {
                let seconds = begin.elapsed().as_secs();
                return print(format!("done after {seconds}s\n"));
            }
            Stand::Waits(text) => (text, false),
            Stand::Stuck(text) => (text, true),
        };
        if text != told {
            remark(format!("{:>4}s  {text}", begin.elapsed().as_secs()));
            (told, since) = (text, Instant::now());
        }
        if is_stuck && since.elapsed() >= STUCK_AFTER {
            return Err(KubectlError::NotNow(format!(
                "you have to act first: {told}"
            )));
        }
        if let Some(limit) = args.timeout.filter(|limit| begin.elapsed() >= *limit) {
            let namespace = &access.namespace;
            remark(format!(
                "`kubectl raft status {name} -n {namespace}` shows how far it is"
            ));
            return Err(KubectlError::Timeout(limit));
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn cluster(observed: i64, conditions: &[(&str, &str, &str)], member: &Value) -> RaftCluster {
        let conditions: Vec<_> = conditions
            .iter()
            .map(|(kind, status, reason)| {
                json!({
                    "type": kind, "status": status, "reason": reason, "message": "m",
                    "lastTransitionTime": "2026-12-01T03:00:00Z"
                })
            })
            .collect();
        serde_json::from_value(json!({
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": "RaftCluster",
            "metadata": {"name": "orders", "namespace": "mq"},
            "spec": {"storage": {"size": "1Gi"}},
            "status": {
                "observedGeneration": observed,
                "conditions": conditions,
                "groups": [{"name": "a", "members": [member]}]
            }
        }))
        .unwrap()
    }

    fn member(node_id: i64, role: &str) -> Value {
        json!({"pod": "orders-a-1", "nodeId": node_id, "role": role, "caughtUp": true})
    }

    #[test]
    fn a_restart_is_over_when_all_have_the_newest_specification_and_are_well() {
        let one = member(2, "Follower");
        let judge = |observed, conditions: &[(&str, &str, &str)]| {
            judge(&Goal::Applied(4), &cluster(observed, conditions, &one))
        };
        let done = [
            ("ConfigApplied", "True", "Applied"),
            ("Ready", "True", "AllMembersReady"),
        ];
        assert_eq!(judge(4, &done), Stand::Reached);
        // A condition about an earlier specification does not count.
        assert!(matches!(judge(3, &done), Stand::Waits(_)));
        let rolling = [
            ("Progressing", "True", "Rolling"),
            ("ConfigApplied", "False", "Rolling"),
        ];
        assert_eq!(judge(4, &rolling), Stand::Waits("Rolling: m".to_owned()));
        let stopped = [("Progressing", "True", "RollStopped")];
        assert_eq!(
            judge(4, &stopped),
            Stand::Stuck("RollStopped: m".to_owned())
        );
        let held = [
            ("Progressing", "False", "Settled"),
            ("ConfigApplied", "False", "Paused"),
        ];
        assert_eq!(judge(4, &held), Stand::Stuck("Paused: m".to_owned()));
        let asleep = [
            ("ConfigApplied", "True", "Applied"),
            ("Ready", "False", "Hibernated"),
        ];
        assert_eq!(judge(4, &asleep), Stand::Stuck("Hibernated: m".to_owned()));
    }

    #[test]
    fn a_member_is_replaced_when_another_node_votes_in_its_place() {
        let goal = Goal::Replaced {
            group: "a".to_owned(),
            pod: "orders-a-1".to_owned(),
            former: 2,
        };
        let judge = |member| {
            judge(
                &goal,
                &cluster(1, &[("Ready", "False", "Replacing")], &member),
            )
        };
        assert_eq!(judge(member(4, "Follower")), Stand::Reached);
        for other in [
            member(2, "Follower"),
            member(4, "Learner"),
            member(4, "New"),
        ] {
            assert_eq!(judge(other), Stand::Waits("Replacing: m".to_owned()));
        }
    }
}
