//! What the conditions say about the problems that brokers report, and about brokers that do not let the operator in.
//! Pure. Problems are judged by their effects alone, so that a broker may have reasons that this operator does not know.

use std::{cmp::Ordering, collections::BTreeMap};

use super::{
    conditions::Cause,
    group::{Assessment, Finding},
    slaves::MASTER_DOWN,
};
use crate::{
    brokers::Problem,
    crd::{GroupStatus, MemberRole},
    observe::Diagnostics,
};

/// Reason when the operator cannot sign in to a broker.
pub(super) const SIGN_IN_REFUSED: &str = "SignInRefused";

/// The trouble of all brokers of a cluster.
#[derive(Debug, Default)]
pub(super) struct Problems {
    /// Why leaders refuse sends.
    pub(super) refusing: Vec<Cause>,
    /// Those, and all others.
    pub(super) all: Vec<Cause>,
}

pub(super) fn look(groups: &[Assessment], diagnostics: &Diagnostics) -> Problems {
    let mut found = Problems::default();
    for group in groups.iter().filter(|group| !group.is_hibernating) {
        let status = &group.status;
        let mut problems: BTreeMap<&Problem, Vec<&str>> = BTreeMap::new();
        for member in status
            .members
            .iter()
            .filter(|one| one.role != MemberRole::Unreachable)
        {
            let diagnosis = diagnostics.brokers.get(&member.pod);
            for problem in diagnosis.into_iter().flat_map(|one| &one.problems) {
                problems.entry(problem).or_default().push(&member.pod);
            }
        }
        for (problem, pods) in problems {
            let leads = pods
                .iter()
                .any(|pod| status.leader.as_deref() == Some(*pod));
            let cause = describe(&status.name, problem, &pods, leads);
            if leads && problem.refuses_sends {
                found.refusing.push(cause.clone());
            }
            found.all.push(cause);
        }
        found.all.extend(
            mixed_releases(status, diagnostics)
                .as_ref()
                .map(Cause::from),
        );
        found
            .all
            .extend(lockout(status, diagnostics).as_ref().map(Cause::from));
    }
    found
        .all
        .sort_by_key(|cause| !found.refusing.contains(cause));
    found
}

fn describe(group: &str, problem: &Problem, pods: &[&str], leads: bool) -> Cause {
    let effect = match (
        leads && problem.refuses_sends,
        leads && problem.stops_deliveries,
    ) {
        (true, true) => format!("group {group} refuses sends and withholds messages: "),
        (true, false) => format!("group {group} refuses sends: "),
        (false, true) => format!("group {group} withholds messages: "),
        (false, false) => String::new(),
    };
    Cause {
        reason: problem.reason.clone(),
        message: format!("{effect}{}: {}", pods.join(", "), problem.message),
    }
}

/// Names the brokers of a group that the others refuse, because a roll has skipped the release from which groups roll.
fn mixed_releases(status: &GroupStatus, diagnostics: &Diagnostics) -> Option<Finding> {
    let pods_with = |release| {
        let pods = status.members.iter().map(|member| member.pod.as_str());
        let has_it = |pod: &&str| {
            diagnostics
                .brokers
                .get(*pod)
                .is_some_and(|one| one.release == Some(release))
        };
        Vec::from_iter(pods.filter(has_it)).join(", ")
    };
    let old = pods_with(Ordering::Less);
    let new = pods_with(Ordering::Greater);
    (!old.is_empty() && !new.is_empty()).then(|| Finding {
        reason: "ReleaseTooOld",
        message: format!(
            "a release before 0.6.0 runs in {old}, and cannot be in one Raft group with the release in {new}: set spec.image \
             to 0.6.0 until all brokers run that, or hibernate the cluster and wake it with the new image"
        ),
    })
}

/// Names the brokers of a group to which the operator cannot sign in.
fn lockout(status: &GroupStatus, diagnostics: &Diagnostics) -> Option<Finding> {
    let pods = status.members.iter().map(|member| member.pod.as_str());
    let pods: Vec<&str> = pods
        .filter(|pod| diagnostics.lockout(pod).is_some())
        .collect();
    let why = diagnostics.lockout(pods.first()?)?;
    Some(Finding {
        reason: SIGN_IN_REFUSED,
        message: format!("the operator cannot sign in to {}: {why}", pods.join(", ")),
    })
}

/// Corrects the finding that a group has no leader: it may be a broker that does not let the operator in.
pub(super) fn unless_locked_out(
    finding: Finding,
    status: &GroupStatus,
    diagnostics: &Diagnostics,
) -> Finding {
    let is_guess = ["NoLeader", MASTER_DOWN].contains(&finding.reason);
    let lockout = lockout(status, diagnostics).filter(|_| is_guess);
    lockout.unwrap_or(finding)
}
