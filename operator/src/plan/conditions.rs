//! The conditions of a `RaftCluster`, derived from the findings of a pass. Pure.
//!
//! | Condition | True means |
//! | --- | --- |
//! | Ready | all of the below as they should be; what `kubectl wait` waits for |
//! | Available | every group that has served has a leader that takes sends, and its Service leads there |
//! | Progressing | brokers are created or join; a load balancer is waited for; groups are drained or removed |
//! | Degraded | a broker is unreachable, behind, without its data or has a problem; or a name is taken |
//! | ConfigApplied | nothing of the newest specification is pending |
//! | Paused | `spec.paused` |
//! | SecurityApplied | `spec.tls` and `spec.auth` are in force, and nothing is being rotated; absent if both are `Disabled` |
//! | Spread | the members of each group run on different nodes; absent for single brokers, and no part of Ready |
//! | Archiving | the archive of every group keeps up; absent without `spec.backup`, and no part of Ready |
//! | Restored | the groups were formed from the archive; absent without `spec.restoreFrom`, and no part of Ready |

use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};

use super::{
    additions, archive,
    deleted_claims::CLAIM_DELETED,
    findings::NOT_READY,
    group::{Assessment, Finding},
    hibernation::HIBERNATED,
    objects::Taken,
    problems::{Problems, SIGN_IN_REFUSED},
    restore,
    roll::ROLLING,
    security::Security,
    spread::SPREAD,
    unapplied::PENDING,
};
use crate::{
    cache::Gap,
    crd::{Mode, Replication},
    validate::{Invalid, ValidCluster},
};

/// Longest message, well below the API server's limit of 32 KiB to stay readable. Unit: bytes.
const MESSAGE_BYTES_MAX: usize = 2048;

/// Reason of conditions when the specification is invalid.
pub(super) const INVALID: &str = "InvalidSpec";

/// Reason of conditions when objects of the cluster cannot be watched.
pub(crate) const WATCH_FAILING: &str = "WatchFailing";

/// The condition that a cluster has unless its owner has turned off TLS and authentication.
pub(super) const SECURITY_APPLIED: &str = "SecurityApplied";

/// The condition that only clusters with an archive have, and its reason while it is true.
pub(super) const ARCHIVING: &str = "Archiving";

/// Status of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConditionStatus {
    True,
    False,
    Unknown,
}

impl ConditionStatus {
    fn name(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

/// Like a [`Finding`], with a reason that may be a broker's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cause {
    pub(super) reason: String,
    pub(super) message: String,
}

impl From<&Finding> for Cause {
    fn from(finding: &Finding) -> Self {
        Self {
            reason: finding.reason.to_owned(),
            message: finding.message.clone(),
        }
    }
}

impl From<&Gap> for Cause {
    fn from(gap: &Gap) -> Self {
        Self {
            reason: WATCH_FAILING.to_owned(),
            message: gap.message.clone(),
        }
    }
}

struct Verdict {
    kind: &'static str,
    truth: ConditionStatus,
    reason: String,
    message: String,
}

/// The new values of all conditions.
pub(super) struct Verdicts(Vec<Verdict>);

impl Verdicts {
    /// Whether condition Ready is true.
    pub(super) fn is_ready(&self) -> bool {
        let mut verdicts = self.0.iter();
        verdicts.any(|verdict| verdict.kind == "Ready" && verdict.truth == ConditionStatus::True)
    }

    /// Replaces the verdicts on the same conditions.
    pub(super) fn overrule(&mut self, others: Self) {
        for other in others.0 {
            match self.0.iter_mut().find(|verdict| verdict.kind == other.kind) {
                Some(verdict) => *verdict = other,
                None => self.0.push(other),
            }
        }
    }
}

fn verdict(
    kind: &'static str,
    truth: ConditionStatus,
    reason: &str,
    message: impl Into<String>,
) -> Verdict {
    Verdict {
        kind,
        truth,
        reason: reason.to_owned(),
        message: message.into(),
    }
}

/// Condition Ready of a topic or a consumer group, the only one they have.
pub(super) fn readiness(
    is_ready: bool,
    reason: &'static str,
    message: impl Into<String>,
) -> Verdicts {
    let truth = if is_ready {
        ConditionStatus::True
    } else {
        ConditionStatus::False
    };
    Verdicts(vec![verdict("Ready", truth, reason, message)])
}

/// Builds a verdict from the first reason and all messages.
fn from_causes(kind: &'static str, truth: ConditionStatus, causes: &[Cause]) -> Option<Verdict> {
    let first = causes.first()?;
    let messages: Vec<&str> = causes.iter().map(|cause| cause.message.as_str()).collect();
    Some(verdict(kind, truth, &first.reason, messages.join("; ")))
}

fn from_findings(
    kind: &'static str,
    truth: ConditionStatus,
    findings: &[&Finding],
) -> Option<Verdict> {
    from_causes(kind, truth, &causes(findings.iter().copied()))
}

fn causes<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<Cause> {
    findings.into_iter().map(Cause::from).collect()
}

/// The findings of a pass.
pub(super) struct Found<'a> {
    pub(super) groups: &'a [Assessment],
    /// Groups that do not serve yet, and that no client depends on.
    pub(super) added: &'a [&'a str],
    pub(super) problems: &'a Problems,
    /// Kinds that the pass goes on without.
    pub(super) gaps: &'a [Gap],
    /// What only a person can supply: Secrets that pods mount, and groups that the catalog waits for.
    pub(super) missing: &'a [Finding],
    /// Nodes with several members of a group; `None` if not known.
    pub(super) shared: Option<&'a [Finding]>,
    pub(super) taken: &'a [Taken],
    pub(super) security: &'a Security,
    /// Errors of the API server, in its words.
    pub(super) refused: &'a [String],
    /// What external listeners, claims and tenants wait for.
    pub(super) pending: &'a [Finding],
    /// Work in progress that does not affect clients.
    pub(super) aside: &'a [Finding],
    /// Which brokers do not have the newest of the keys that take effect at runtime.
    pub(super) behind: Option<&'a Finding>,
    /// Why the image of the specification is not rolled out.
    pub(super) old_image: Option<&'a Finding>,
    /// What is left to do of the specification, besides objects and new pods.
    pub(super) unapplied: &'a [String],
    /// Whether `spec.paused` prevents pending writes.
    pub(super) is_held: bool,
    /// Whether a StatefulSet is written in this pass, or in a later one.
    pub(super) is_due: bool,
}

/// Judges a cluster with a valid specification.
pub(super) fn judge(cluster: &ValidCluster, found: &Found<'_>) -> Verdicts {
    let (groups, security) = (found.groups, found.security);
    let progress = groups.iter().filter_map(|g| g.progress.as_ref());
    let progress = progress.chain(found.pending).chain(&security.changing);
    let progress: Vec<&Finding> = progress.collect();
    let taken: Vec<Finding> = found.taken.iter().map(name_taken).collect();
    let refused: Vec<Finding> = found
        .refused
        .iter()
        .map(|text| write_refused(text))
        .collect();
    let roots = taken.iter().chain(&refused).chain(&security.problems);
    let mut roots = causes(roots.chain(found.missing));
    roots.extend(found.gaps.iter().map(Cause::from));
    let mut trouble = [&roots[..], &found.problems.all].concat();
    trouble.extend(causes(groups.iter().flat_map(|group| &group.trouble)));
    trouble.sort_by_key(|cause| match found.problems.refusing.contains(cause) {
        true => 0,
        false => gravity(&cause.reason),
    });
    let aside = found.aside.iter().chain(&security.rotating);
    let all: Vec<&Finding> = progress.iter().copied().chain(aside).collect();
    let progressing =
        from_findings("Progressing", ConditionStatus::True, &all).unwrap_or_else(|| {
            verdict(
                "Progressing",
                ConditionStatus::False,
                "Settled",
                "nothing is under way",
            )
        });
    let degraded =
        from_causes("Degraded", ConditionStatus::True, &trouble).unwrap_or_else(|| healthy(groups));
    // What keeps the cluster from being ready, the cause before the effect.
    let config = config_applied(cluster, found);
    // A refused write is already listed there. What is pending counts only if a group lacks members or volumes.
    let is_aside =
        config.reason == PENDING && groups.iter().all(|group| group.unapplied.is_empty());
    let is_listed = config.reason == "WriteRefused"
        || is_aside
        || config.reason == PENDING && !progress.is_empty();
    let is_new = config.truth != ConditionStatus::True && !is_listed;
    let not_applied = is_new.then(|| Cause {
        reason: config.reason.clone(),
        message: config.message.clone(),
    });
    let mut obstacles = [&found.problems.refusing[..], &roots].concat();
    obstacles.extend(causes(progress));
    obstacles.extend(causes(groups.iter().flat_map(|group| &group.unavailable)));
    obstacles.extend(trouble);
    obstacles.extend(not_applied);
    let mut verdicts = vec![
        ready(obstacles),
        available(found),
        progressing,
        degraded,
        config,
    ];
    verdicts.push(paused(cluster));
    verdicts.extend(found.shared.filter(|_| is_replicated(cluster)).map(spread));
    verdicts.extend(security_applied(security));
    verdicts.extend(cluster.spec.backup.as_ref().map(|_| archiving(groups)));
    verdicts.extend(cluster.spec.restore_from.as_ref().map(|_| restored(groups)));
    Verdicts(verdicts)
}

fn available(found: &Found<'_>) -> Verdict {
    let is_needed = |group: &&Assessment| !found.added.contains(&group.status.name.as_str());
    let needed = found.groups.iter().filter(is_needed);
    let mut idle = causes(needed.flat_map(|group| &group.unavailable));
    idle.extend_from_slice(&found.problems.refusing);
    // A group that does not let the operator in may well serve.
    idle.sort_by_key(|cause| cause.reason == SIGN_IN_REFUSED);
    let truth = match idle.first() {
        Some(first) if first.reason == SIGN_IN_REFUSED => ConditionStatus::Unknown,
        _ => ConditionStatus::False,
    };
    let mut available = from_causes("Available", truth, &idle).unwrap_or_else(|| {
        let message = match found.added {
            [] => "every group has a leader",
            _ => "every group in service has a leader",
        };
        verdict(
            "Available",
            ConditionStatus::True,
            "LeadersPublished",
            message,
        )
    });
    for group in found.added {
        available.message = format!("{}; {}", available.message, additions::note(group));
    }
    available
}

fn is_replicated(cluster: &ValidCluster) -> bool {
    cluster.spec.replicas > 1
}

fn spread(shared: &[Finding]) -> Verdict {
    from_causes(SPREAD, ConditionStatus::False, &causes(shared)).unwrap_or_else(|| {
        let message = "the members of each group run on different nodes";
        verdict(SPREAD, ConditionStatus::True, SPREAD, message)
    })
}

fn ready(mut obstacles: Vec<Cause>) -> Verdict {
    let mut said = Vec::new();
    obstacles.retain(|cause| {
        let is_new = !said.contains(cause);
        said.push(cause.clone());
        is_new
    });
    from_causes("Ready", ConditionStatus::False, &obstacles).unwrap_or_else(|| {
        verdict(
            "Ready",
            ConditionStatus::True,
            "AllMembersReady",
            "every broker of every group is ready",
        )
    })
}

fn security_applied(security: &Security) -> Option<Verdict> {
    let applied = security.status.as_ref().map(|status| {
        let (tls, auth) = (status.tls, status.auth);
        let message = format!("TLS is {tls:?} and authentication is {auth:?}");
        verdict(SECURITY_APPLIED, ConditionStatus::True, "Applied", message)
    });
    from_findings(
        SECURITY_APPLIED,
        ConditionStatus::False,
        &security.findings(),
    )
    .or(applied)
}

fn archiving(groups: &[Assessment]) -> Verdict {
    let mut findings: Vec<&Finding> = groups.iter().flat_map(|group| &group.archive).collect();
    findings.sort_by_key(|finding| archive::gravity(finding));
    let truth = match findings.first() {
        Some(first) if first.reason == archive::UNKNOWN => ConditionStatus::Unknown,
        _ => ConditionStatus::False,
    };
    from_findings(ARCHIVING, truth, &findings).unwrap_or_else(|| {
        let message = "the archive of every group is up to date";
        verdict(ARCHIVING, ConditionStatus::True, ARCHIVING, message)
    })
}

fn restored(groups: &[Assessment]) -> Verdict {
    let Finding { reason, message } = restore::outcome(groups.iter().map(|group| &group.status));
    let truth = match reason {
        restore::RESTORED => ConditionStatus::True,
        _ => ConditionStatus::False,
    };
    verdict(restore::RESTORED, truth, reason, message)
}

/// Returns the old conditions, without those that no longer apply to the cluster.
pub(super) fn still_judged(
    before: &[Condition],
    cluster: &ValidCluster,
    security: &Security,
) -> Vec<Condition> {
    let is_judged = |one: &&Condition| match one.type_.as_str() {
        SECURITY_APPLIED => security.status.is_some() || security.open.is_some(),
        SPREAD => is_replicated(cluster),
        ARCHIVING => cluster.spec.backup.is_some(),
        restore::RESTORED => cluster.spec.restore_from.is_some(),
        _ => true,
    };
    before.iter().filter(is_judged).cloned().collect()
}

/// Nothing is known about the health of brokers that are stopped.
fn healthy(groups: &[Assessment]) -> Verdict {
    if groups.iter().any(|group| group.is_hibernating) {
        let message = "the brokers are stopped, so their health is unknown";
        return verdict("Degraded", ConditionStatus::Unknown, HIBERNATED, message);
    }
    verdict(
        "Degraded",
        ConditionStatus::False,
        "Healthy",
        "nothing is wrong",
    )
}

/// Returns the severity of a reason, the most severe first: a lost disk needs a person, a lagging broker does not.
fn gravity(reason: &str) -> u8 {
    match reason {
        CLAIM_DELETED | "NameTaken" => 0,
        "WriteRefused" => 1,
        "DiskLost" => 2,
        "MembersDiffer" | "ImageTooOld" | "SecretUnreadable" => 3,
        "ArchiveHasMore" | "MemberUnreachable" => 5,
        "MemberBehind" | NOT_READY => 6,
        _ => 4,
    }
}

fn paused(cluster: &ValidCluster) -> Verdict {
    if cluster.spec.paused {
        let message = "spec.paused is true: nothing is changed; leaders are still published";
        return verdict("Paused", ConditionStatus::True, "Paused", message);
    }
    verdict(
        "Paused",
        ConditionStatus::False,
        "NotPaused",
        "spec.paused is false",
    )
}

fn name_taken(taken: &Taken) -> Finding {
    Finding {
        reason: "NameTaken",
        message: format!(
            "{} belongs to {}: delete or rename it, or give this RaftCluster or its group another \
             name",
            taken.object, taken.owner
        ),
    }
}

fn write_refused(message: &str) -> Finding {
    Finding {
        reason: "WriteRefused",
        message: message.to_owned(),
    }
}

const WITHOUT_SLAVE: &str = ". While the only slave restarts, sends end with SLAVE_NOT_AVAILABLE or are refused; with replicas: 3 none fails";

/// Whether no send succeeds while one pod restarts.
fn needs_its_only_slave(cluster: &ValidCluster) -> bool {
    let spec = &cluster.spec;
    let is_set = |key: &str, value: &str| spec.config.get(key).is_some_and(|given| given == value);
    let is_waived = is_set("inSyncReplicas", "1") || is_set("enableAutoInSyncReplicas", "true");
    spec.mode == Mode::MasterSlave
        && spec.replicas == 2
        && spec.replication != Some(Replication::Async)
        && !is_waived
}

fn config_applied(cluster: &ValidCluster, found: &Found<'_>) -> Verdict {
    if found.is_held {
        let message = "spec.paused is true: the newest specification is applied once it is false";
        return verdict("ConfigApplied", ConditionStatus::False, "Paused", message);
    }
    if let Some(refused) = found.refused.first() {
        let message = format!("the newest specification could not be written: {refused}");
        return verdict(
            "ConfigApplied",
            ConditionStatus::False,
            "WriteRefused",
            message,
        );
    }
    if let Some(Finding { reason, message }) = found.old_image {
        return verdict("ConfigApplied", ConditionStatus::False, reason, message);
    }
    let groups = found.groups;
    let outdated: Option<Vec<&Vec<String>>> =
        groups.iter().map(|group| group.outdated.as_ref()).collect();
    let Some(outdated) = outdated.filter(|_| !found.is_due) else {
        let message = "the StatefulSets have not reported on the newest specification yet";
        return verdict(
            "ConfigApplied",
            ConditionStatus::Unknown,
            "Unknown",
            message,
        );
    };
    let pods: Vec<&str> = outdated.into_iter().flatten().map(String::as_str).collect();
    if let Some(behind) = found.behind.filter(|_| pods.is_empty()) {
        let message = behind.message.clone();
        return verdict(
            "ConfigApplied",
            ConditionStatus::False,
            behind.reason,
            message,
        );
    }
    let mut unapplied = found.unapplied.to_vec();
    unapplied.extend(found.taken.iter().map(|taken| name_taken(taken).message));
    if pods.is_empty() && !unapplied.is_empty() {
        let message = unapplied.join("; ");
        return verdict("ConfigApplied", ConditionStatus::False, PENDING, message);
    }
    if pods.is_empty() {
        let message = "every pod runs with the newest specification";
        return verdict("ConfigApplied", ConditionStatus::True, "Applied", message);
    }
    if let Some(stopped) = groups.iter().find_map(|group| group.stopped.as_ref()) {
        let message = stopped.message.clone();
        return verdict(
            "ConfigApplied",
            ConditionStatus::False,
            stopped.reason,
            message,
        );
    }
    let message = format!(
        "{} run with an older specification and are updated one after the other{}",
        pods.join(", "),
        if needs_its_only_slave(cluster) {
            WITHOUT_SLAVE
        } else {
            ""
        }
    );
    verdict("ConfigApplied", ConditionStatus::False, ROLLING, message)
}

/// Judges an invalid specification. What runs is left as it is. If `is_known`, the last valid specification is known,
/// and the other conditions are judged by it.
pub(super) fn judge_invalid(invalid: &Invalid, is_known: bool) -> Verdicts {
    let message = format!("{invalid}; nothing is changed until the specification is corrected");
    let mut verdicts = vec![
        verdict("Ready", ConditionStatus::False, INVALID, message.clone()),
        verdict(
            "Progressing",
            ConditionStatus::False,
            INVALID,
            message.clone(),
        ),
        verdict("ConfigApplied", ConditionStatus::False, INVALID, message),
    ];
    if !is_known {
        let message = "the specification is invalid, so the state of the cluster cannot be judged";
        for kind in ["Available", "Degraded"] {
            verdicts.push(verdict(kind, ConditionStatus::Unknown, INVALID, message));
        }
    }
    Verdicts(verdicts)
}

/// Judges a cluster that is left alone because of `gaps`. If `is_seen`, its brokers are known all the same.
pub(super) fn judge_stale(gaps: &[Gap], is_seen: bool) -> Verdicts {
    let messages: Vec<&str> = gaps.iter().map(|gap| gap.message.as_str()).collect();
    let message = format!("nothing is changed, because {}", messages.join("; "));
    let judged = |(kind, truth)| verdict(kind, truth, WATCH_FAILING, message.clone());
    let known = [
        ("Ready", ConditionStatus::False),
        ("Degraded", ConditionStatus::True),
    ];
    let unknown = (!is_seen).then_some(("Available", ConditionStatus::Unknown));
    Verdicts(known.into_iter().chain(unknown).map(judged).collect())
}

/// Merges new conditions into the old ones. Conditions that were not judged stay, and a transition time changes only
/// with its status.
pub(super) fn merge(
    before: &[Condition],
    verdicts: Verdicts,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = before.to_vec();
    for verdict in verdicts.0 {
        let mut message = verdict.message;
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        }
        let old = conditions
            .iter()
            .position(|condition| condition.type_ == verdict.kind);
        let same_since = old
            .and_then(|at| conditions.get(at))
            .filter(|condition| condition.status == verdict.truth.name())
            .map(|condition| condition.last_transition_time.clone());
        let condition = Condition {
            type_: verdict.kind.to_owned(),
            status: verdict.truth.name().to_owned(),
            reason: verdict.reason,
            message,
            observed_generation: generation,
            last_transition_time: same_since.unwrap_or(Time(now)),
        };
        match old.and_then(|at| conditions.get_mut(at)) {
            Some(slot) => *slot = condition,
            None => conditions.push(condition),
        }
    }
    conditions
}
