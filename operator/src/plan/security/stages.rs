//! Moves a running cluster towards its modes, one stage at a time. Leaving or reaching `Disabled` rolls the pods; all
//! other stages take effect while they run.

use super::reports::{self, Report, Unconfirmed};
use super::{CHANGING, Pass, finding};
use crate::build::security::tls_modes;
use crate::crd::{AuthMode, SecurityStatus, TlsMode, TlsStage};
use crate::names::{ANNOTATION_AUTH_MODE, ANNOTATION_TLS_MODE};
use crate::observe::{Secured, World};
use crate::validate::ValidCluster;

/// The stages of TLS or of authentication.
pub(super) trait Stage: Copy + Ord + std::fmt::Debug + 'static {
    /// The annotation of claims that has its name.
    const MARK: &'static str;
    const OFF: Self;
    const ENFORCING: Self;
    /// From `OFF` to `ENFORCING`.
    const ALL: &'static [Self];

    /// `None` if the field is absent.
    fn wanted(cluster: &ValidCluster) -> Option<Self>;
    fn is_mounted(secured: Secured) -> bool;
    /// Whether a broker with the Secrets reports this stage.
    fn is_shown(self, report: &Report<'_>) -> bool;

    fn name(self) -> String {
        format!("{self:?}")
    }

    fn up(self) -> Self {
        Self::ALL
            .iter()
            .copied()
            .find(|stage| *stage > self)
            .unwrap_or(self)
    }

    fn down(self) -> Self {
        Self::ALL
            .iter()
            .copied()
            .rfind(|stage| *stage < self)
            .unwrap_or(self)
    }

    fn is_in_force(self, report: &Report<'_>) -> bool {
        if Self::is_mounted(report.secured) {
            self != Self::OFF && self.is_shown(report)
        } else {
            self == Self::OFF
        }
    }
}

impl Stage for TlsStage {
    const MARK: &'static str = ANNOTATION_TLS_MODE;
    const OFF: Self = Self::Disabled;
    const ENFORCING: Self = Self::Enforcing;
    const ALL: &'static [Self] = &[
        Self::Disabled,
        Self::Offered,
        Self::Permissive,
        Self::Enforcing,
    ];

    fn wanted(cluster: &ValidCluster) -> Option<Self> {
        cluster.spec.tls.as_ref().map(|tls| match tls.mode {
            TlsMode::Enforcing => Self::Enforcing,
            TlsMode::Permissive => Self::Permissive,
            TlsMode::Disabled => Self::Disabled,
        })
    }

    fn is_mounted(secured: Secured) -> bool {
        secured.tls
    }

    fn is_shown(self, report: &Report<'_>) -> bool {
        report
            .shows(|view| (&*view.server_mode, &*view.peer_mode, view.dials_tls) == tls_modes(self))
    }
}

impl Stage for AuthMode {
    const MARK: &'static str = ANNOTATION_AUTH_MODE;
    const OFF: Self = Self::Disabled;
    const ENFORCING: Self = Self::Enforcing;
    const ALL: &'static [Self] = &[Self::Disabled, Self::Audit, Self::Enforcing];

    fn wanted(cluster: &ValidCluster) -> Option<Self> {
        cluster.spec.auth.map(|auth| auth.mode)
    }

    fn is_mounted(secured: Secured) -> bool {
        secured.auth
    }

    fn is_shown(self, report: &Report<'_>) -> bool {
        report.shows(|view| view.auth == self)
    }
}

/// Returns what each StatefulSet and each pod has.
pub(super) fn workloads(world: &World) -> Vec<Secured> {
    let origins = world.groups.values().flat_map(|group| {
        let pods = group.pods.values().map(|pod| &pod.origin);
        pods.chain(group.set.iter().map(|set| &set.origin))
    });
    origins.map(|origin| origin.secured).collect()
}

/// Returns the stages that the cluster is in; `None` if nothing is secured or meant to be.
pub(super) fn current(
    cluster: &ValidCluster,
    recorded: Option<&SecurityStatus>,
    world: &World,
) -> Option<SecurityStatus> {
    let workloads = workloads(world);
    let mut status = recorded.cloned().unwrap_or(SecurityStatus::OPEN);
    if recorded.is_none() || workloads.is_empty() {
        status.tls = first(cluster, status.tls, &workloads);
        status.auth = first(cluster, status.auth, &workloads);
        let mut specified = cluster.spec.tls.iter();
        status.client_certificates =
            status.has_tls() && specified.any(|tls| tls.client_ca_secret_name.is_some());
    }
    let is_wanted = TlsStage::wanted(cluster) > Some(TlsStage::OFF)
        || AuthMode::wanted(cluster) > Some(AuthMode::OFF);
    let is_used = workloads.iter().any(|secured| secured.tls || secured.auth);
    (is_wanted || is_used || status.has_tls() || status.has_auth()).then_some(status)
}

/// Returns the stage of a cluster that has no brokers, was open until now, or has lost its status.
fn first<S: Stage>(cluster: &ValidCluster, recorded: S, workloads: &[Secured]) -> S {
    let wanted = S::wanted(cluster);
    match workloads
        .iter()
        .filter(|secured| S::is_mounted(**secured))
        .count()
    {
        _ if workloads.is_empty() => wanted.unwrap_or(recorded),
        0 => S::OFF,
        some if some < workloads.len() => S::OFF.up(),
        _ => wanted.unwrap_or(S::ENFORCING).max(S::ENFORCING.down()),
    }
}

/// Reports how far the brokers are, and with `may_move` records the next stages.
pub(super) fn look(pass: &mut Pass<'_>, may_move: bool, was_changing: bool) {
    let reports = reports::all(pass.cluster, pass.world);
    check_images(pass, &reports);
    let (tls, auth) = (pass.status.tls, pass.status.auth);
    let goals = (goal(pass, tls), goal(pass, auth));
    let waiting = Unconfirmed::of(&reports, |report| {
        tls.is_in_force(report) && auth.is_in_force(report) && report.shows(|_| true)
    });
    if may_move && !pass.plan.is_unrecorded {
        pass.status.tls = next(pass, &reports, tls, goals.0);
        pass.status.auth = next(pass, &reports, auth, goals.1);
    }
    // A broker that is down reads the newest modes when it starts. Silence prolongs a change but does not begin one:
    // the pod of a restarting broker stays ready for a moment.
    let is_open = was_changing || pass.plan.is_unrecorded;
    let is_behind = reports.iter().any(|report| {
        let counts = report.view.is_some() || is_open && !report.is_down();
        counts && waiting.pods.contains(&report.pod)
    });
    let asks = pass
        .cluster
        .security
        .as_ref()
        .is_some_and(|used| used.client_certificates);
    let should_ask = pass
        .cluster
        .spec
        .tls
        .iter()
        .any(|tls| tls.client_ca_secret_name.is_some());
    let is_due = (tls, auth) != goals || (tls != TlsStage::OFF && asks != should_ask);
    if is_due || is_behind || pass.plan.lacks_secrets {
        let message = format!(
            "TLS is {tls:?} (goal: {:?}) and authentication is {auth:?} (goal: {:?})",
            goals.0, goals.1
        );
        pass.plan.changing = Some(finding(CHANGING, waiting.explain(&message)));
    }
    pass.plan.behind.extend(waiting.pods);
}

fn goal<S: Stage>(pass: &Pass<'_>, stage: S) -> S {
    S::wanted(pass.cluster).unwrap_or(stage)
}

fn next<S: Stage>(pass: &Pass<'_>, reports: &[Report<'_>], stage: S, goal: S) -> S {
    if goal < stage {
        // The way back must stay open when a broker does not start, or has never got its Secrets.
        let allows = |report: &Report<'_>| {
            let mut up_to = S::ALL.iter().filter(|other| **other <= stage);
            report.is_down() || up_to.any(|other| other.is_in_force(report))
        };
        let is_safe = stage == S::ENFORCING || reports.iter().all(allows);
        return if is_safe { stage.down() } else { stage };
    }
    let plan = &pass.plan;
    let is_safe = if stage == S::OFF {
        // TLS and authentication wait for each other's Secrets, so that one roll serves both.
        let is_prepared = plan.problems.is_empty() && plan.writes.is_empty();
        is_prepared && reports.iter().all(|report| report.shows(|_| true))
    } else {
        workloads(pass.world).into_iter().all(S::is_mounted)
            && reports.iter().all(|report| stage.is_in_force(report))
    };
    if goal > stage && is_safe {
        stage.up()
    } else {
        stage
    }
}

/// Reports brokers of a release without TLS and users, unless they are about to be replaced.
fn check_images(pass: &mut Pass<'_>, reports: &[Report<'_>]) {
    let is_too_old = |report: &&Report<'_>| {
        let set = pass
            .world
            .groups
            .get(&report.group.group)
            .and_then(|group| group.set.as_ref());
        let Some(pod) = report
            .facts
            .filter(|pod| set.is_some_and(|set| set.revision == pod.revision))
        else {
            return false;
        };
        let last_words = pod.trouble.as_deref().unwrap_or_default();
        report.view.is_some_and(|view| view.security.is_none())
            || OLD_RELEASE.iter().any(|words| last_words.contains(words))
    };
    let pods: Vec<&str> = reports
        .iter()
        .filter(is_too_old)
        .map(|report| report.pod.as_str())
        .collect();
    if !pods.is_empty() {
        let message = format!(
            "the image of {} supports neither TLS nor users: set spec.image.name to a newer one",
            pods.join(", ")
        );
        pass.plan.problems.push(finding("ImageTooOld", message));
    }
}

/// What such a release says when it refuses the configuration.
const OLD_RELEASE: [&str; 6] = [
    "unknown key 'tls.",
    "unknown key 'raftTls",
    "unknown key 'innerClientCredentialsPath",
    "unknown key 'authAuditOnly",
    "TLS is not available",
    "authentication is not available",
];
