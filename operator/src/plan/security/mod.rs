//! Plans TLS and authentication: the Secrets to write, and the next stage. Pure.
//!
//! - S1. A stage is in the status before any object uses it. A new cluster starts in its final stage.
//! - S2. Brokers are at most one stage apart in the direction that could separate them (`stages`).
//! - S3. A CA or a secret is used only after every broker accepts it, and dropped only after none uses it
//!   (`certificates`, `credentials`).
//! - S4. Only a mode in the specification lowers a stage; a missing field, status or Secret does not (`defaults`).
//! - S5. Pods mount only Secrets of the operator, into which it copies what it has checked (`sources`).

mod certificates;
mod credentials;
mod defaults;
mod reports;
mod sources;
mod stages;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

pub(crate) use self::defaults::{Filled, fill};
pub(super) use self::defaults::{OPEN, mark_claim};
use super::conditions::SECURITY_APPLIED;
use super::group::Finding;
use super::notices::{Notice, warning};
use super::{Input, Step};
use crate::build::{Desired, hash_of};
use crate::crd::{AuthMode, SecurityStatus, TlsMode};
use crate::names::{self, LABEL_GROUP};
use crate::observe::World;
use crate::secrets::{Data, Generate, SecretWrite, Stored, is_intact, mounted};
use crate::validate::ValidCluster;

/// Secrets are not watched, so they are read again: soon after a write, often while something is under way, and
/// otherwise now and then.
const AFTER_WRITE: Duration = Duration::from_millis(200);
const WHILE_BUSY: Duration = Duration::from_secs(5);
const WHILE_SETTLED: Duration = Duration::from_secs(30);

/// Reason while brokers go from one stage to the next.
pub(super) const CHANGING: &str = "ChangingSecurity";
/// Reason while certificates, a CA or the inner user's secret are replaced.
pub(super) const ROTATING: &str = "Rotating";

/// The part of a plan that concerns security.
#[derive(Debug, Default)]
pub(super) struct Security {
    /// `None` for a cluster without TLS and authentication.
    pub(super) status: Option<SecurityStatus>,
    pub(super) writes: Vec<SecretWrite>,
    pub(super) objects: Vec<Desired>,
    /// What needs a person.
    pub(super) problems: Vec<Finding>,
    /// That the cluster has no users although nobody has chosen that. It stays Ready.
    pub(super) open: Option<Finding>,
    /// Why the modes are not in force yet.
    pub(super) changing: Option<Finding>,
    /// Work that does not affect clients.
    pub(super) rotating: Vec<Finding>,
    /// Pods that may not have the newest files.
    pub(super) behind: Vec<String>,
    pub(super) notices: Vec<Notice>,
    /// Whether the stages in the old status must not be used (S1).
    is_unrecorded: bool,
    /// Whether a new pod may not find its Secrets.
    lacks_secrets: bool,
}

impl Security {
    /// Whether an object may be written in this pass.
    pub(super) fn allows_object(&self, object: &Desired, world: &World) -> bool {
        let group = object.body["metadata"]["labels"][LABEL_GROUP].as_str();
        let group = group.and_then(|group| world.groups.get(group));
        let has_pods = group.is_some_and(|group| !group.pods.is_empty());
        match object.resource.kind.as_str() {
            "ConfigMap" => !self.is_unrecorded,
            "StatefulSet" => !self.is_unrecorded && (has_pods || !self.lacks_secrets),
            _ => true,
        }
    }

    /// Whether a step may be taken: no broker is stopped whose successor could not start.
    pub(super) fn allows_step(&self, step: &Step) -> bool {
        match step {
            Step::Evict { .. } => !self.lacks_secrets,
            Step::RemakeSet { .. } | Step::ChangeClaimTemplate { .. } => {
                !self.lacks_secrets && !self.is_unrecorded
            }
            _ => true,
        }
    }

    /// Returns all findings, the gravest first.
    pub(super) fn findings(&self) -> Vec<&Finding> {
        self.problems
            .iter()
            .chain(&self.changing)
            .chain(&self.rotating)
            .chain(&self.open)
            .collect()
    }

    /// Returns the longest time until the next pass.
    pub(super) fn again(&self) -> Duration {
        match self.status {
            None => Duration::MAX,
            Some(_) if !self.writes.is_empty() => AFTER_WRITE,
            Some(_) if self.findings().iter().all(|one| one.reason == OPEN) => WHILE_SETTLED,
            Some(_) => WHILE_BUSY,
        }
    }
}

/// One pass in the making.
struct Pass<'a> {
    cluster: &'a ValidCluster,
    world: &'a World,
    now: Timestamp,
    status: SecurityStatus,
    plan: Security,
}

pub(super) fn look(input: Input<'_>) -> Result<Security, serde_json::Error> {
    let (mut security, filled) = (apply_modes(input)?, &input.cluster.filled);
    security.open = filled.warning();
    security.problems.extend(filled.problem());
    Ok(security)
}

fn apply_modes(input: Input<'_>) -> Result<Security, serde_json::Error> {
    let Input {
        cluster,
        world,
        now,
        ..
    } = input;
    let (spec, recorded) = (&cluster.spec, input.status.security.as_ref());
    let Some(status) = stages::current(cluster, recorded, world) else {
        // The old status may still ask for Secrets that were never made.
        return Ok(Security {
            is_unrecorded: recorded.is_some(),
            ..Security::default()
        });
    };
    let plan = Security {
        is_unrecorded: recorded != Some(&status),
        ..Security::default()
    };
    let tls = spec
        .tls
        .as_ref()
        .filter(|tls| tls.mode != TlsMode::Disabled || status.has_tls());
    let has_auth = status.has_auth()
        || spec
            .auth
            .is_some_and(|auth| auth.mode != AuthMode::Disabled);
    let wanted = mounted(cluster, tls.is_some() || status.has_tls(), has_auth);
    let mut pass = Pass {
        cluster,
        world,
        now,
        status,
        plan,
    };
    if pass.restore(&wanted) {
        pass.note_revision(&wanted);
        if let Some(tls) = tls {
            certificates::look(&mut pass, tls)?;
        }
        if has_auth {
            credentials::look(&mut pass);
        }
    }
    let needed = mounted(cluster, pass.status.has_tls(), pass.status.has_auth());
    pass.plan.lacks_secrets = needed.iter().any(|name| pass.intact(name).is_none());
    let was_changing = input.status.conditions.iter().any(|one| {
        let is_aside = [ROTATING, OPEN].contains(&one.reason.as_str());
        one.type_ == SECURITY_APPLIED && one.status != "True" && !is_aside
    });
    stages::look(
        &mut pass,
        !spec.paused && input.invalid.is_none(),
        was_changing,
    );
    pass.relabel(wanted);
    if spec.paused {
        pass.plan.writes.clear();
        pass.plan.notices.clear();
    }
    Ok(Security {
        status: Some(pass.status),
        ..pass.plan
    })
}

impl<'a> Pass<'a> {
    /// Returns any Secret; `None` if it does not exist.
    fn stored(&self, name: &str) -> Result<Option<&'a Stored>, Finding> {
        let found = self
            .world
            .secrets
            .found
            .get(name)
            .map(Result::as_ref)
            .transpose();
        found.map_err(|why| {
            let message = format!(
                "Secret {name} cannot be read: {why}; the operator needs Secrets unless spec.tls.mode and spec.auth.mode \
                 are Disabled"
            );
            finding("SecretUnreadable", message)
        })
    }

    /// Returns the content of a Secret of the operator; `None` if it does not exist.
    fn own(&self, name: &str) -> Result<Option<&'a Data>, Finding> {
        match self.stored(name)? {
            Some(stored) if !stored.belongs_to(&self.cluster.name, &self.cluster.owner.uid) => {
                Err(taken(name))
            }
            stored => Ok(stored.map(|stored| &stored.data)),
        }
    }

    /// Returns the content of a mounted Secret if brokers can use it.
    fn intact(&self, name: &str) -> Option<&'a Data> {
        self.own(name)
            .ok()?
            .filter(|data| is_intact(self.cluster, name, data))
    }

    /// Puts back lost or damaged Secrets that are remembered. Returns whether anything else may be planned.
    fn restore(&mut self, names: &[String]) -> bool {
        for name in names {
            if self.checked(self.own(name)).is_some()
                && self.intact(name).is_none()
                && let Some(data) = self.world.secrets.remembered.get(name)
            {
                let note = format!("Secret {name} was deleted or damaged, and is put back");
                self.plan
                    .notices
                    .push(warning("SecretRestored", note.clone()));
                self.rotating(note);
                self.write(name.clone(), data.clone(), None);
            }
        }
        self.plan.problems.is_empty() && self.plan.writes.is_empty()
    }

    /// Writes Secrets again whose inherited labels or annotations are outdated. Every write updates those.
    fn relabel(&mut self, mounted: Vec<String>) {
        let cluster = self.cluster;
        let inherited = cluster.spec.inherited_metadata.for_data();
        for name in mounted.into_iter().chain([names::ca(&cluster.name)]) {
            if let Ok(Some(stored)) = self.stored(&name)
                && stored.belongs_to(&cluster.name, &cluster.owner.uid)
                && inherited.patch(&stored.metadata).is_some()
                && self.plan.writes.iter().all(|write| write.name != name)
            {
                self.write(name, stored.data.clone(), None);
            }
        }
    }

    fn note_revision(&mut self, names: &[String]) {
        let stored = names.iter().filter_map(|name| self.stored(name).ok()?);
        let versions: Vec<_> = stored
            .map(|stored| &stored.metadata.resource_version)
            .collect();
        self.status.revision = Some(hash_of(&serde_json::json!(versions)));
    }

    /// Reports an error as a problem.
    fn checked<T>(&mut self, result: Result<T, Finding>) -> Option<T> {
        result
            .map_err(|problem| self.plan.problems.push(problem))
            .ok()
    }

    fn write(&mut self, name: String, data: Data, generate: Option<Generate>) {
        self.plan.writes.push(SecretWrite {
            name,
            data,
            generate,
        });
    }

    fn rotating(&mut self, message: impl Into<String>) {
        self.plan.rotating.push(finding(ROTATING, message));
    }
}

fn finding(reason: &'static str, message: impl Into<String>) -> Finding {
    Finding {
        reason,
        message: message.into(),
    }
}

fn taken(name: &str) -> Finding {
    let message = format!(
        "Secret {name} was not made for this RaftCluster and is left alone: delete or rename it"
    );
    finding("NameTaken", message)
}
