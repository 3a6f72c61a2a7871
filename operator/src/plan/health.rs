//! What an operator may write without the lease, or with stale caches: observations, but no decisions. Pure.

use k8s_openapi::jiff::Timestamp;

use crate::cache::Gap;
use crate::crd::RaftClusterStatus;

use super::{Input, Plan, UNSETTLED_REQUEUE, conditions, notices, plan};

/// The conditions that follow from the failure of a broker.
const CONDITIONS: [&str; 3] = ["Ready", "Available", "Degraded"];

/// Plans a pass that only reports leaders and failed brokers. It never makes a cluster Ready.
pub(crate) fn plan_health(input: Input<'_>) -> Result<Plan, serde_json::Error> {
    let seen = plan(input)?.status;
    let mut status = input.status.clone();
    for old in &mut status.conditions {
        if let Some(new) = seen.conditions.iter().find(|new| new.type_ == old.type_)
            && CONDITIONS.contains(&new.type_.as_str())
            && !(new.type_ == "Ready" && new.status == "True")
        {
            old.clone_from(new);
        }
    }
    for group in &mut status.groups {
        let Some(new) = seen.group(&group.name) else {
            continue;
        };
        (group.leader, group.term) = (new.leader.clone(), new.term);
        for member in &mut group.members {
            if let Some(new) = new.member(&member.pod) {
                (member.role, member.caught_up) = (new.role, new.caught_up);
            }
        }
    }
    status.summary = seen.summary;
    Ok(only_status(input.status, status))
}

/// Plans the status of a cluster that is left alone because of `gaps`. `health` is from [`plan_health`], if its brokers
/// are known.
pub(crate) fn plan_stale(
    gaps: &[Gap],
    before: &RaftClusterStatus,
    health: Option<Plan>,
    generation: Option<i64>,
    now: Timestamp,
) -> Plan {
    let verdicts = conditions::judge_stale(gaps, health.is_some());
    let mut status = health.map_or_else(|| before.clone(), |health| health.status);
    // The others were judged as if what is unknown were absent.
    for (new, old) in status.conditions.iter_mut().zip(&before.conditions) {
        if new.type_ != "Available" {
            new.clone_from(old);
        }
    }
    status.conditions = conditions::merge(&status.conditions, verdicts, generation, now);
    only_status(before, status)
}

fn only_status(before: &RaftClusterStatus, status: RaftClusterStatus) -> Plan {
    Plan {
        apply: Vec::new(),
        secrets: Vec::new(),
        remove: Vec::new(),
        step: None,
        failures: Vec::new(),
        notices: notices::between(before, &status),
        status,
        again: UNSETTLED_REQUEUE,
    }
}
