//! Finds out whether Kubernetes will admit the successor of a broker, before the broker is stopped or the template of
//! its pod is changed. A dry run asks every admission rule. Its answer on quotas is not enough, because it counts the
//! old pod too, so `quota` does that arithmetic. Without an answer, the broker stays.

mod quota;
mod successor;
mod usage;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{LimitRange, PersistentVolumeClaim, Pod, ResourceQuota};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{ListParams, PostParams};
use kube::core::Status;
use kube::{Api, Client, ResourceExt as _};
use serde::{Deserialize as _, Serialize};
use serde_json::Value;
use thiserror::Error;
use tokio::time::timeout;

use self::quota::{Exceeded, Quota, Swap};
use self::usage::Usage;
use crate::apply::{API_TIMEOUT, ApplyError, Custom};
use crate::build::Desired;
use crate::names::{GroupId, LABEL_GROUP, cluster_selector};
use crate::observe::{Origin, World, pod_facts};
use crate::plan::Step;
use crate::validate::ValidCluster;

/// How long after the creation of a pod the controller of quotas may still be counting without it.
const COUNTED_AFTER: SignedDuration = SignedDuration::from_secs(5);

/// Why running brokers are left as they are.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum Obstacle {
    #[error("Kubernetes would refuse the replacement: {0}")]
    Refused(String),
    #[error(
        "it is unknown whether Kubernetes would admit the replacement (spec.admissionCheck): {0}"
    )]
    Unknown(String),
}

impl Obstacle {
    /// Reports the obstacle like a refused write, which the status shows and the operator retries.
    fn instead_of(&self, kind: &str, name: &str) -> ApplyError {
        let message = format!("no broker is stopped, because {self}");
        ApplyError::Api {
            kind: kind.to_owned(),
            name: name.to_owned(),
            source: Box::new(kube::Error::Api(
                Status::failure(&message, "NotAdmitted").boxed(),
            )),
        }
    }
}

/// What a broker loses when it is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replaced {
    Pod,
    PodAndClaim,
}

/// Whether a StatefulSet that is about to be written has another template for its pods. One of them may be missing just
/// now, and must come back as it was.
pub(crate) fn changes_pods(cluster: &ValidCluster, set: &Desired, world: &World) -> bool {
    let group = set.body["metadata"]["labels"][LABEL_GROUP].as_str();
    let Some(group) = group.and_then(|group| world.groups.get(group)) else {
        return false;
    };
    let notes = &set.body["spec"]["template"]["metadata"]["annotations"];
    let is_other = |present: &Origin| {
        *present != Origin::of(serde_json::from_value(notes.clone()).ok().as_ref())
    };
    cluster.spec.admission_check
        && !cluster.spec.hibernate
        && set.resource.kind == "StatefulSet"
        && group
            .set
            .as_ref()
            .is_some_and(|set| set.replicas > 0 && is_other(&set.origin))
}

/// Asks the API server about one namespace.
pub(crate) struct Admission<'a> {
    pub(crate) client: &'a Client,
    pub(crate) namespace: &'a str,
}

impl Admission<'_> {
    /// Checks a step that stops a broker which should come back. Other steps pass.
    ///
    /// # Errors
    /// Fails unless the successor is known to be admitted.
    pub(crate) async fn of_step(
        &self,
        cluster: &ValidCluster,
        step: &Step,
    ) -> Result<(), ApplyError> {
        let (pod, replaced) = match (step, step.stopped_pod()) {
            (_, Some(pod)) => (pod, Replaced::Pod),
            (Step::Replace { pod, .. }, _) => (pod.as_str(), Replaced::PodAndClaim),
            _ => return Ok(()),
        };
        if !cluster.spec.admission_check || !cluster.groups.contains(step.group()) {
            return Ok(());
        }
        let checked = self.of_successor(step.group(), pod, replaced).await;
        checked.map_err(|obstacle| obstacle.instead_of("Pod", pod))
    }

    /// Checks what the StatefulSet of a group would create in place of a pod.
    ///
    /// # Errors
    /// Fails unless that is known to be admitted, or no broker is at stake.
    pub(crate) async fn of_successor(
        &self,
        group: &GroupId,
        pod: &str,
        replaced: Replaced,
    ) -> Result<(), Obstacle> {
        // It holds several pods, which would make the future of every caller large.
        Box::pin(self.successor_fits(group, pod, replaced)).await
    }

    async fn successor_fits(
        &self,
        group: &GroupId,
        pod: &str,
        replaced: Replaced,
    ) -> Result<(), Obstacle> {
        let Some(old) = self.named::<Pod>(pod).await?.filter(has_broker) else {
            return Ok(());
        };
        let claim: Option<PersistentVolumeClaim> = self.named(&group.claim(pod)).await?;
        // The group has removed this member, and its claim only waits for the pod to end.
        let is_given_up =
            |claim: &PersistentVolumeClaim| claim.metadata.deletion_timestamp.is_some();
        if claim.as_ref().is_some_and(is_given_up) {
            return Ok(());
        }
        let set = answer(self.api::<StatefulSet>().get(&group.base())).await?;
        if set.metadata.deletion_timestamp.is_some() {
            let words = format!(
                "StatefulSet {} is being deleted, and creates no pods",
                group.base()
            );
            return Err(Obstacle::Refused(words));
        }
        let ordinal = group.ordinal(pod).filter(|at| *at < replicas(&set));
        let Some(ordinal) = ordinal else {
            return Ok(());
        };
        let new = successor::pod(&set, ordinal);
        if let Some(exceeded) = self.dry_run(&new).await? {
            let ranges = self.list::<LimitRange>(&ListParams::default()).await?;
            let new = Usage::of_pod(&successor::as_admitted(new, &old, &ranges));
            self.fits(&exceeded, &Usage::of_pod(&old), new).await?;
        }
        if replaced == Replaced::PodAndClaim
            && let (Some(old), Some(new)) = (claim, successor::claim(&set, pod))
            && let Some(exceeded) = self.dry_run(&new).await?
        {
            let new = Usage::of_claim(&successor::claim_as_admitted(new, &old));
            self.fits(&exceeded, &Usage::of_claim(&old), new).await?;
        }
        Ok(())
    }

    /// Checks new pod templates before they are written: from then on, a pod that ends for any reason is created from
    /// them. They share the quotas, so all pass or none.
    ///
    /// # Errors
    /// Fails unless the pods are known to be admitted, in whatever order they are replaced.
    pub(crate) async fn of_templates(
        &self,
        cluster: &ValidCluster,
        sets: &[&Desired],
        world: &World,
    ) -> Result<(), ApplyError> {
        let names: Vec<&str> = sets.iter().map(|set| set.name.as_str()).collect();
        let checked = self.all_fit(cluster, sets, world).await;
        checked.map_err(|obstacle| obstacle.instead_of("StatefulSet", &names.join(", ")))
    }

    async fn all_fit(
        &self,
        cluster: &ValidCluster,
        sets: &[&Desired],
        world: &World,
    ) -> Result<(), Obstacle> {
        // Before the pods: those that are settled then were counted now.
        let mut quotas = self.quotas().await?;
        let ranges = self.list::<LimitRange>(&ListParams::default()).await?;
        let of_cluster = ListParams::default().labels(&cluster_selector(&cluster.name));
        let pods = self.list::<Pod>(&of_cluster).await?;
        let (mut swaps, mut to_come, mut typical) = (Vec::new(), 0, None);
        for group in &cluster.groups {
            let old = pods.iter();
            let old = old.filter_map(|pod| Some((group.ordinal(&pod.name_any())?, pod)));
            let old: BTreeMap<u32, &Pod> = old.collect();
            let desired = sets.iter().find(|set| set.name == group.base());
            let key = ("StatefulSet".to_owned(), group.base());
            let Some((desired, present)) = desired.zip(world.children.get(&key)) else {
                // Such as a group that the same edit adds. Its pods may take their room first.
                let ordinals = 0..cluster.spec.replicas;
                to_come += ordinals.filter(|at| !old.contains_key(at)).count();
                continue;
            };
            let (mut desired, present) = (parsed(&desired.body)?, parsed(present)?);
            desired.metadata.uid.clone_from(&present.metadata.uid);
            let like = old.values().next().copied().cloned().unwrap_or_default();
            let like = successor::additions(like, &present);
            let next = successor::pod(&desired, 0);
            let exceeded = self.dry_run(&next).await?;
            let usage = |pod| Usage::of_pod(&successor::as_admitted(pod, &like, &ranges));
            let (mut new, missing) = (usage(next), usage(successor::pod(&present, 0)));
            if let Some(exceeded) = exceeded {
                exceeded.correct(&mut new, &mut quotas);
            }
            let (before, after) = (replicas(&present), cluster.spec.replicas);
            swaps.extend((0..before.max(after)).map(|ordinal| {
                let pod = old.get(&ordinal).copied();
                let expected = || (ordinal < before).then(|| missing.clone());
                Swap {
                    old: pod.map(Usage::of_pod).or_else(expected),
                    // Members leave before the others are replaced.
                    new: (ordinal < after).then(|| new.clone()),
                    is_counted: pod.is_some_and(is_settled),
                }
            }));
            typical = Some(new);
        }
        swaps.extend((0..to_come).map(|_| Swap {
            old: None,
            new: typical.clone(),
            is_counted: false,
        }));
        quota::allow_all(&quotas, &swaps).map_err(Obstacle::Refused)
    }

    /// Checks whether an object for which a quota has no room now fits once the old one is gone.
    async fn fits(&self, exceeded: &Exceeded, old: &Usage, mut new: Usage) -> Result<(), Obstacle> {
        let mut quotas = self.quotas().await?;
        exceeded.correct(&mut new, &mut quotas);
        quota::allow_one(&quotas, old, &new).map_err(Obstacle::Refused)
    }

    /// Asks whether an object could be created. Quotas are the last admission rule, and the name is checked after
    /// them. So an exceeded quota, which is returned, means that all other rules agree, and a taken name that all do.
    async fn dry_run<K: Custom + Serialize>(
        &self,
        object: &K,
    ) -> Result<Option<Exceeded>, Obstacle> {
        let parameters = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let created = async {
            match self.api::<K>().create(&parameters, object).await {
                Ok(_) => Ok(Ok(None)),
                Err(kube::Error::Api(status)) => Ok(verdict(&status)),
                Err(error) => Err(error),
            }
        };
        answer(created).await?
    }

    async fn quotas(&self) -> Result<Vec<Quota>, Obstacle> {
        let quotas = self.list::<ResourceQuota>(&ListParams::default()).await?;
        Ok(quotas.iter().map(Quota::of).collect())
    }

    /// The operator may list pods and claims, but not get them.
    async fn named<K: Custom>(&self, name: &str) -> Result<Option<K>, Obstacle> {
        let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
        Ok(self.list(&by_name).await?.pop())
    }

    async fn list<K: Custom>(&self, parameters: &ListParams) -> Result<Vec<K>, Obstacle> {
        Ok(answer(self.api::<K>().list(parameters)).await?.items)
    }

    fn api<K: Custom>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), self.namespace)
    }
}

/// Whether a broker has started in a pod that is not ending already.
fn has_broker(pod: &Pod) -> bool {
    pod_facts(pod, None).is_some_and(|pod| (pod.ready || !pod.never_ran) && !pod.terminating)
}

/// Whether quotas certainly count a pod.
fn is_settled(pod: &Pod) -> bool {
    let age = pod
        .creation_timestamp()
        .map(|at| Timestamp::now().duration_since(at.0));
    pod.metadata.deletion_timestamp.is_none() && age >= Some(COUNTED_AFTER)
}

fn parsed(set: &Value) -> Result<StatefulSet, Obstacle> {
    StatefulSet::deserialize(set).map_err(|error| Obstacle::Unknown(error.to_string()))
}

fn replicas(set: &StatefulSet) -> u32 {
    let replicas = set.spec.replicas.unwrap_or(1);
    replicas.try_into().unwrap_or_default()
}

/// Reads the error of a dry run.
fn verdict(status: &Status) -> Result<Option<Exceeded>, Obstacle> {
    let words = status.message.clone();
    match status.code {
        _ if status.is_already_exists() => Ok(None),
        403 if lacks_right(status) => Err(Obstacle::Unknown(words)),
        400 | 403 | 422 => Exceeded::read(&words)
            .map(Some)
            .ok_or(Obstacle::Refused(words)),
        _ => Err(Obstacle::Unknown(words)),
    }
}

/// Whether it was the authorizer that refused. Admission rules answer with the same code.
fn lacks_right(status: &Status) -> bool {
    status.message.contains("\" cannot create resource \"")
}

async fn answer<T>(call: impl Future<Output = Result<T, kube::Error>>) -> Result<T, Obstacle> {
    let words = match timeout(API_TIMEOUT, call).await {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(kube::Error::Api(status))) => status.message,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the API server does not answer within {API_TIMEOUT:?}"),
    };
    Err(Obstacle::Unknown(words))
}

#[cfg(test)]
mod tests;
