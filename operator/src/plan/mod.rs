//! Third step: decides what to do. Pure: a valid cluster, its old status and the observed world go in, a plan comes
//! out. Nothing here waits, makes requests or reads a clock.
//!
//! The order of operations is derived, not stored. Node ids are written to the status before any object names them. The
//! leader Service has its address before brokers are configured with it. The record of what a group is formed from is
//! in the status before it is formed. All decisions follow from the observed state, so a pass that is interrupted
//! anywhere is simply followed by the next one.
//!
//! A plan has at most one step, regardless of the number of groups.

mod access;
mod additions;
mod archive;
pub(crate) mod backups;
mod balance;
pub(crate) mod catalog;
mod claims;
mod conditions;
pub(crate) mod declared;
mod deleted_claims;
mod drain;
pub(crate) mod expiry;
mod findings;
mod group;
mod grpc;
mod health;
mod hibernation;
pub(crate) mod lanes;
mod lifecycle;
mod listeners;
mod live;
mod lookups;
mod loss;
mod moving;
mod notices;
mod objects;
mod problems;
mod recovery;
mod releases;
mod removal;
mod restarts;
pub(crate) mod restore;
mod roll;
mod seats;
mod security;
pub(crate) mod settings;
mod slaves;
mod spread;
mod step;
pub(crate) mod surplus_queues;
pub(crate) mod tenancy;
pub(crate) mod tenants;
mod terms;
mod unapplied;
pub(crate) mod user_keys;
pub(crate) mod users;
mod volumes;
pub(crate) mod writes;

use std::{collections::BTreeSet, time::Duration};

use k8s_openapi::jiff::Timestamp;

pub(crate) use self::{
    conditions::WATCH_FAILING,
    health::{plan_health, plan_stale},
    notices::Notice,
    objects::other_owner,
    removal::{Leftover, LeftoverKind},
    security::{Filled, fill as fill_modes},
    step::Step,
};
use self::{
    group::{Assessment, Finding},
    security::Security,
};
use crate::{
    build::Desired,
    crd::{GroupStatus, Quantity, RaftClusterStatus, Summary},
    drift::is_smaller,
    names::{GroupId, PORT_NAMESRV, cluster_selector, namesrv},
    observe::{Diagnostics, World},
    secrets::SecretWrite,
    validate::{Invalid, ValidCluster},
};

/// Interval between passes over a settled cluster when nothing wakes the operator.
const SETTLED_REQUEUE: Duration = Duration::from_mins(5);
/// Interval between passes over a cluster that has not settled; its changes usually wake the operator earlier.
const UNSETTLED_REQUEUE: Duration = Duration::from_secs(10);
/// The same when only leaders are left to be balanced, once they have been stable for long enough.
const UNBALANCED_REQUEUE: Duration = Duration::from_mins(1);

/// The same for a cluster with Secrets for its archive or with tenants, whose changes no watch reports.
const POLLED_REQUEUE: Duration = Duration::from_secs(30);

/// The input of a pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) cluster: &'a ValidCluster,
    /// Why the newest specification is invalid. `cluster` is then the last valid one.
    pub(crate) invalid: Option<&'a Invalid>,
    /// The current status.
    pub(crate) status: &'a RaftClusterStatus,
    /// The observed state.
    pub(crate) world: &'a World,
    /// Errors for objects that the API server has refused in this pass, in its words.
    pub(crate) refused: &'a [String],
    /// Steps that have failed, the most recent one last.
    pub(crate) failures: &'a [Failure],
    /// Transition time for conditions that change.
    pub(crate) now: Timestamp,
}

/// A step that failed when it was last tried. It is tried again, but other steps go first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) group: String,
    /// See [`Step::name`].
    pub(crate) step: &'static str,
    /// The API server's message; `None` if it did not refuse anything.
    pub(crate) refused: Option<String>,
}

impl Failure {
    fn is_of(&self, step: &Step) -> bool {
        self.group == step.group().group && self.step == step.name()
    }
}

/// The result of planning a pass.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    /// Objects that are missing or differ, in the order in which to write them.
    pub(crate) apply: Vec<Desired>,
    /// Secrets to write.
    pub(crate) secrets: Vec<SecretWrite>,
    /// NetworkPolicies that are no longer requested: group and uid.
    pub(crate) remove: Vec<(GroupId, String)>,
    /// At most one action, taken after everything else.
    pub(crate) step: Option<Step>,
    /// Failures whose steps are still due.
    pub(crate) failures: Vec<Failure>,
    /// The new status.
    pub(crate) status: RaftClusterStatus,
    /// Events to publish.
    pub(crate) notices: Vec<Notice>,
    /// When to look again if nothing happens before.
    pub(crate) again: Duration,
}

/// Plans a pass over a cluster with a valid specification.
///
/// # Errors
/// Fails when a built object cannot be serialized to JSON, which does not happen.
pub(crate) fn plan(input: Input<'_>) -> Result<Plan, serde_json::Error> {
    let Input { status, world, .. } = input;
    let mut cluster = ValidCluster {
        security: status.security.clone(),
        ..input.cluster.clone()
    };
    let spared = spare_data(&mut cluster, status, world);
    let input = Input {
        cluster: &cluster,
        ..input
    };
    plan_with(input, &spared, security::look(input)?)
}

/// What is not done as specified, because it would cost data or the way back.
#[derive(Debug, Default)]
struct Spared {
    image: Option<Finding>,
    hibernation: Option<String>,
    feature_level_max: Option<u8>,
}

/// Changes a specification into the one that is carried out now.
fn spare_data(cluster: &mut ValidCluster, status: &RaftClusterStatus, world: &World) -> Spared {
    let stays_awake = cluster.spec.hibernate && deleted_claims::hold_hibernation(status, world);
    cluster.spec.hibernate &= !stays_awake;
    let waits = "the cluster hibernates once no broker runs on a deleted claim";
    Spared {
        image: releases::refuse_old_image(cluster, status, world),
        hibernation: stays_awake.then(|| waits.to_owned()),
        feature_level_max: releases::hold_level(cluster, status, world),
    }
}

fn plan_with(
    input: Input<'_>,
    spared: &Spared,
    security: Security,
) -> Result<Plan, serde_json::Error> {
    let Input { cluster, world, .. } = input;
    let before = input.status;
    let diagnostics = &world.diagnostics;
    let mut groups = assess(input, diagnostics);
    let further = further(cluster, before, world, &mut groups);
    let objects = desired(input, &groups, &security)?;
    let mut behind = live::look(cluster, &objects, world);
    behind.pods.extend_from_slice(&security.behind);
    let is_built = objects::have_sets(cluster, &objects);
    let (apply, taken) = objects::due(cluster, objects, world);
    let remove = objects::unwanted_policies(cluster, world);
    let mut status = without_conditions(input, &groups, spared);
    let (is_paused, shared) = (cluster.spec.paused, spread::look(world, &groups));
    let failures = open_failures(input, &groups, &further.steps);
    let overridden = catalog::overridden(cluster, diagnostics);
    let changing = security.changing.iter().map(|one| one.message.clone());
    let mut unapplied = further.unapplied;
    unapplied.extend(changing.chain(spared.hibernation.clone()));
    let is_idle = apply.is_empty() && remove.is_empty() && unapplied.is_empty();
    let found = conditions::Found {
        groups: &groups,
        added: &additions::look(before, world, &groups),
        problems: &problems::look(&groups, diagnostics),
        gaps: &diagnostics.gaps,
        missing: &missing(cluster, world, diagnostics),
        shared: shared.as_deref(),
        taken: &taken,
        refused: &refusals(input, &failures),
        security: &security,
        pending: &pending(input, &groups),
        aside: &further.progress,
        behind: behind.finding.as_ref().or(overridden.as_ref()),
        // Pods cannot run with what has not been written yet.
        is_held: is_paused && !is_idle && !further.steps.iter().any(Step::protects_data),
        old_image: spared.image.as_ref(),
        unapplied: &unapplied,
        is_due: !is_built || objects::is_set_due(&apply, world),
    };
    let mut verdicts = conditions::judge(cluster, &found);
    if let Some(invalid) = input.invalid {
        verdicts.overrule(conditions::judge_invalid(invalid, true));
    }
    let balance = balance::next(cluster, world, &groups).filter(|_| verdicts.is_ready());
    let is_settled = verdicts.is_ready() || groups.iter().all(Assessment::is_hibernated);
    let is_settled = is_settled && further.former.is_empty();
    let again = again(input, is_settled, balance.is_some());
    status.security.clone_from(&security.status);
    let kept = conditions::still_judged(&before.conditions, cluster, &security);
    status.conditions = conditions::merge(&kept, verdicts, cluster.generation, input.now);
    status.groups.extend(further.former);
    let step = next_step(input, groups, further.steps, &failures, |group, kinds| {
        objects::is_due(&apply, world, group, kinds)
    })
    .filter(|step| security.allows_step(step) && archive::allows_step(step, world))
    .or_else(|| listeners::refresh(cluster, world, &apply, &behind.pods))
    .or_else(|| Some(balance.filter(|hand_over| hand_over.is_calm)?.step))
    .filter(|step| is_allowed(input, step));
    restarts::record(step.as_ref(), &mut status, input.now);
    Ok(Plan {
        apply: if is_paused { Vec::new() } else { apply },
        remove: if is_paused { Vec::new() } else { remove },
        step,
        failures,
        again: again.min(security.again()),
        notices: [notices::between(before, &status), security.notices].concat(),
        secrets: security.writes,
        status,
    })
}

/// Returns the desired objects, as far as they may be written now.
fn desired(
    input: Input<'_>,
    groups: &[Assessment],
    security: &Security,
) -> Result<Vec<Desired>, serde_json::Error> {
    let Input { cluster, world, .. } = input;
    let mut objects = objects::desired(input, groups)?;
    objects.extend_from_slice(&security.objects);
    for object in &mut objects {
        object.inherit(&cluster.spec.inherited_metadata)?;
    }
    objects.retain(|one| {
        security.allows_object(one, world) && world.diagnostics.knows(&one.resource.kind)
    });
    Ok(objects)
}

fn missing(cluster: &ValidCluster, world: &World, diagnostics: &Diagnostics) -> Vec<Finding> {
    let mut missing = archive::missing_secrets(world);
    missing.extend(catalog::missing_groups(cluster, diagnostics));
    missing
}

/// Returns the failures whose steps are still due.
fn open_failures(input: Input<'_>, groups: &[Assessment], further: &[Step]) -> Vec<Failure> {
    let is_open = |failure: &&Failure| {
        let is_further = further.iter().any(|step| failure.is_of(step));
        is_further || groups.iter().any(|group| group.is_open(failure))
    };
    input.failures.iter().filter(is_open).cloned().collect()
}

/// Returns the time until the next pass.
fn again(input: Input<'_>, is_settled: bool, is_unbalanced: bool) -> Duration {
    let Input { cluster, world, .. } = input;
    match (is_settled, is_unbalanced) {
        (false, _) => UNSETTLED_REQUEUE,
        _ if !world.secrets.of_archive.is_empty() || !cluster.spec.tenants.is_empty() => {
            POLLED_REQUEUE
        }
        (true, true) => UNBALANCED_REQUEUE,
        (true, false) => SETTLED_REQUEUE,
    }
}

/// Returns what the cluster as a whole waits for before it is ready.
fn pending(input: Input<'_>, groups: &[Assessment]) -> Vec<Finding> {
    let Input { cluster, world, .. } = input;
    let mut pending = listeners::pending(cluster, world, groups);
    pending.extend(grpc::pending(cluster, world));
    pending.extend(access::pending(input));
    pending.extend(claims::look(cluster, world).map(|step| Finding {
        reason: "UpdatingClaims",
        message: unapplied::of_step(&step),
    }));
    pending
        .extend(tenants::pending(cluster, input.status, world).filter(|_| !cluster.spec.hibernate));
    pending
}

/// Returns what the API server has refused, in its words.
fn refusals(input: Input<'_>, failures: &[Failure]) -> Vec<String> {
    // Sorted, because failures change their order with every attempt, and each change of the status triggers another
    // pass.
    let of_steps = failures
        .iter()
        // A pod whose resize is refused is restarted instead.
        .filter(|failure| failure.step != step::RESIZE)
        .filter_map(|failure| failure.refused.as_ref());
    let of_steps: BTreeSet<&String> = of_steps.collect();
    input.refused.iter().chain(of_steps).cloned().collect()
}

fn assess(input: Input<'_>, diagnostics: &Diagnostics) -> Vec<Assessment> {
    let groups = input.cluster.groups.iter().map(|group| {
        let world = input.world.groups.get(&group.group);
        let world = world.cloned().unwrap_or_default();
        let new = GroupStatus {
            restore: restore::of_new_group(input.cluster, input.status),
            ..GroupStatus::default()
        };
        let before = input.status.group(&group.group).unwrap_or(&new);
        group::assess(input, group, &world, before, diagnostics)
    });
    groups.collect()
}

/// What is due besides the lifecycle of each group.
struct Further {
    steps: Vec<Step>,
    /// Work in progress that does not affect clients.
    progress: Vec<Finding>,
    /// Removed groups of which something is left.
    former: Vec<GroupStatus>,
    /// What is left to do of the specification, besides objects and new pods.
    unapplied: Vec<String>,
}

fn further(
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
    groups: &mut [Assessment],
) -> Further {
    let (mut steps, mut progress) = drain::look(cluster, before, world, groups);
    steps.extend(listeners::close(cluster, world));
    steps.extend(grpc::close(cluster, world));
    steps.extend(access::close(cluster, world));
    steps.extend(objects::unwanted_budget(cluster, world));
    steps.extend(claims::retain(cluster, world));
    steps.extend(claims::look(cluster, world));
    let mut unapplied = Vec::from_iter(steps.iter().map(unapplied::of_step));
    unapplied.extend(groups.iter().flat_map(|group| group.unapplied.clone()));
    unapplied.extend(tenants::pending(cluster, before, world).map(|one| one.message));
    let mut former = Vec::new();
    for removal in removal::look(cluster, before, world) {
        steps.extend(removal.step);
        unapplied.push(removal.progress.message.clone());
        progress.push(removal.progress);
        former.push(removal.status);
    }
    steps.extend(groups.iter().filter_map(|group| group.growth.clone()));
    steps.extend(claims::label(cluster, world));
    steps.extend(terms::look(cluster, world, groups));
    steps.extend(lookups::label(cluster, world, groups));
    steps.extend(security::mark_claim(cluster, world));
    Further {
        steps,
        progress,
        former,
        unapplied,
    }
}

/// Builds the new status without its conditions.
fn without_conditions(
    input: Input<'_>,
    groups: &[Assessment],
    spared: &Spared,
) -> RaftClusterStatus {
    let (cluster, before, world) = (input.cluster, input.status, input.world);
    let members: Vec<GroupStatus> = groups.iter().map(|group| group.status.clone()).collect();
    RaftClusterStatus {
        observed_generation: cluster.generation,
        replicas: smallest_group(world),
        selector: Some(cluster_selector(&cluster.name)),
        name_server: Some(format!(
            "{}.{}.svc:{PORT_NAMESRV}",
            namesrv(&cluster.name),
            cluster.namespace
        )),
        operator: before.operator.clone(),
        listeners: listeners::statuses(cluster, world, &members),
        grpc_endpoint: grpc::endpoint(cluster),
        grpc_listeners: grpc::statuses(cluster, world, &members),
        shared_listener: access::status(input),
        volume_size: volume_size(world).or_else(|| before.volume_size.clone()),
        summary: Some(summarize(groups)),
        groups: members,
        images: releases::known_images(cluster, before, world),
        feature_level_max: spared.feature_level_max,
        tenants: tenants::statuses(cluster, before, world),
        security: None,
        conditions: Vec::new(),
    }
}

/// Plans a pass over an invalid specification: only the status changes.
#[must_use]
pub(crate) fn plan_invalid(
    invalid: &Invalid,
    before: &RaftClusterStatus,
    generation: Option<i64>,
    now: Timestamp,
) -> Plan {
    let mut status = before.clone();
    let verdicts = conditions::judge_invalid(invalid, false);
    status.conditions = conditions::merge(&before.conditions, verdicts, generation, now);
    status.observed_generation = generation;
    Plan {
        apply: Vec::new(),
        secrets: Vec::new(),
        remove: Vec::new(),
        step: None,
        failures: Vec::new(),
        notices: notices::between(before, &status),
        status,
        again: SETTLED_REQUEUE,
    }
}

/// Returns the first step of any group, preferring steps that have not failed lately. Pods that may be running are
/// replaced in one group at a time, and only while all other groups are whole, so that an image that does not run
/// cannot stop a broker in each of them. Steps that cannot be undone wait for objects that the API server may still
/// refuse. Steps in `further` wait for nothing, and those that save data or make room go first.
fn next_step(
    input: Input<'_>,
    groups: Vec<Assessment>,
    further: Vec<Step>,
    failures: &[Failure],
    is_due: impl Fn(&GroupId, &[&str]) -> bool,
) -> Option<Step> {
    let not_whole: Vec<String> = groups
        .iter()
        .filter(|group| !group.is_whole)
        .map(|group| group.status.name.clone())
        .collect();
    let steps = groups.into_iter().filter_map(|group| {
        let others_are_whole = not_whole.iter().all(|name| *name == group.status.name);
        let step = group.step?;
        let waits = match &step {
            // Without the first two, the StatefulSet would not be created again.
            Step::RemakeSet { group, .. } | Step::ChangeClaimTemplate { group, .. } => {
                is_due(group, &["ServiceAccount", "ConfigMap", "StatefulSet"])
            }
            Step::DeleteConfig { group, .. } => is_due(group, &["StatefulSet"]),
            // The broker reads this ConfigMap when it starts.
            Step::Recover { group, .. } | Step::Restore { group, .. } => {
                is_due(group, &["ConfigMap"])
            }
            _ => group.is_rolling && !others_are_whole,
        };
        (!waits).then_some(step)
    });
    let steps = steps.chain(further).filter(|step| is_allowed(input, step));
    steps.min_by_key(|step| {
        let is_urgent = step.protects_data() || matches!(step, Step::GrowClaim { .. });
        (
            failures.iter().position(|failure| failure.is_of(step)),
            !is_urgent,
        )
    })
}

/// An invalid specification may be an attempt to stop what the last valid one has begun, so that has to wait. Neither
/// that nor a pause holds back what only protects data.
fn is_allowed(input: Input<'_>, step: &Step) -> bool {
    let is_valid = input.invalid.is_none() || step.serves_clients();
    step.protects_data() || is_valid && !input.cluster.spec.paused
}

/// Returns the largest size in any claim template.
fn volume_size(world: &World) -> Option<Quantity> {
    let sets = world.groups.values().filter_map(|group| group.set.as_ref());
    let sizes = sets.filter_map(|set| set.claim_size.as_ref());
    let larger = |one, other| if is_smaller(one, other) { other } else { one };
    sizes.reduce(larger).cloned()
}

fn smallest_group(world: &World) -> Option<i32> {
    let smallest = world.groups.values().map(|group| group.pods.len()).min()?;
    i32::try_from(smallest).ok()
}

fn summarize(groups: &[Assessment]) -> Summary {
    let leading: Vec<&str> = groups
        .iter()
        .filter_map(|group| group.status.leader.as_deref())
        .collect();
    let members = groups.iter().flat_map(|group| &group.status.members);
    let (caught_up, all) = members.fold((0, 0), |(caught_up, all), member| {
        (caught_up + usize::from(member.caught_up), all + 1)
    });
    Summary {
        leaders: format!("{}/{}", leading.len(), groups.len()),
        members: format!("{caught_up}/{all}"),
        leading: leading.join(","),
    }
}

#[cfg(test)]
mod tests;
