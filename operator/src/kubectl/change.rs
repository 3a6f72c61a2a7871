//! Commands that change the resource or a pod and leave the work to the operator: pause, resume, replace.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use super::access::{Access, answer};
use super::args::{PauseArgs, ReplaceArgs};
use super::choice::Part;
use super::wait::{Goal, wait};
use super::{KubectlError, confirm, print};
use crate::admission::{Admission, Replaced};
use crate::crd::RaftCluster;
use crate::names::{ANNOTATION_REPLACE, GroupId};

/// Field manager of changes made by the user.
const MANAGER: &str = "kubectl-raft";

fn parameters(dry_run: bool) -> PatchParams {
    PatchParams {
        dry_run,
        field_manager: Some(MANAGER.to_owned()),
        ..PatchParams::default()
    }
}

/// Suffix of the message about a change that was not made.
pub(super) fn dry(dry_run: bool) -> &'static str {
    if dry_run { " (dry run)" } else { "" }
}

/// Changes the specification of a cluster, and returns the new resource.
///
/// # Errors
/// Fails when the API server refuses.
pub(super) async fn specify(
    access: &Access,
    cluster: &RaftCluster,
    spec: &Value,
    dry_run: bool,
) -> Result<RaftCluster, KubectlError> {
    let clusters = access.clusters(&cluster.namespace().unwrap_or_default());
    let (name, parameters) = (cluster.name_any(), parameters(dry_run));
    let patch = Patch::Merge(json!({ "spec": spec }));
    let changed = answer(clusters.patch(&name, &parameters, &patch)).await;
    changed.map_err(|refusal| KubectlError::Refused("change RaftCluster", refusal.words))
}

/// `kubectl raft pause` and `resume`.
pub(super) async fn pause(
    access: &Access,
    args: &PauseArgs,
    paused: bool,
) -> Result<(), KubectlError> {
    let choice = access.choose(&[args.name.as_ref()]).await?;
    let cluster = specify(
        access,
        &choice.cluster,
        &json!({"paused": paused}),
        args.dry_run,
    )
    .await?;
    let word = if paused { "paused" } else { "resumed" };
    let (name, dry) = (cluster.name_any(), dry(args.dry_run));
    print(format!("RaftCluster {name} {word}{dry}\n"))?;
    if args.dry_run {
        return Ok(());
    }
    let goal = Goal::Paused(cluster.metadata.generation.unwrap_or(0), paused);
    wait(access, &cluster, &goal, args.wait).await
}

/// `kubectl raft replace`.
pub(super) async fn replace(access: &Access, args: &ReplaceArgs) -> Result<(), KubectlError> {
    let choice = access.choose(&[Some(&args.pod)]).await?;
    let Part::Pod(group, pod) = choice.part else {
        return Err(KubectlError::Unknown(format!(
            "{} is not the pod of a broker; `kubectl raft status -n {}` lists them",
            args.pod, access.namespace
        )));
    };
    let former = may_replace(&choice.cluster, &group, &pod).map_err(KubectlError::NotNow)?;
    will_return(access, &choice.cluster, &group, &pod, Replaced::PodAndClaim).await?;
    if !args.change.yes && !args.change.dry_run {
        confirm(&format!(
            "Delete the volume of {pod}, and let a new member copy all messages from the others?"
        ))?;
    }
    let pods: Api<Pod> = Api::namespaced(access.client.clone(), &group.namespace);
    let parameters = parameters(args.change.dry_run);
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION_REPLACE: "true"}}}));
    let marked = answer(pods.patch(&pod, &parameters, &patch)).await;
    marked.map_err(|refusal| KubectlError::Refused("annotate Pod", refusal.words))?;
    let dry = dry(args.change.dry_run);
    print(format!("{pod} will be replaced{dry}\n"))?;
    if args.change.dry_run {
        return Ok(());
    }
    let goal = Goal::Replaced {
        group: group.group,
        pod,
        former,
    };
    wait(access, &choice.cluster, &goal, args.change.wait).await
}

/// Checks that Kubernetes will admit what takes the place of a pod, as the operator does before its own steps.
///
/// # Errors
/// Fails unless that is known.
pub(super) async fn will_return(
    access: &Access,
    cluster: &RaftCluster,
    group: &GroupId,
    pod: &str,
    replaced: Replaced,
) -> Result<(), KubectlError> {
    if !cluster.spec.admission_check {
        return Ok(());
    }
    let admission = Admission {
        client: &access.client,
        namespace: &group.namespace,
    };
    let checked = admission.of_successor(group, pod, replaced).await;
    checked.map_err(|why| KubectlError::NotNow(format!("{pod} is not stopped, because {why}")))
}

/// Returns the node id of the member in `pod`. Pure. The operator checks again before each step; this check spares the
/// user a wait in vain.
///
/// # Errors
/// Explains why the member cannot be replaced now.
fn may_replace(cluster: &RaftCluster, group: &GroupId, pod: &str) -> Result<i64, String> {
    let (name, namespace, group) = (cluster.name_any(), &group.namespace, &group.group);
    if cluster.spec.paused {
        return Err(format!(
            "the operator changes nothing while {name} is paused: `kubectl raft resume {name} -n {namespace}` first"
        ));
    }
    let status = cluster.status.as_ref();
    let status = status.and_then(|status| status.group(group));
    let status =
        status.ok_or_else(|| format!("the operator has not processed group {group} yet"))?;
    let member = status.member(pod);
    let member = member.ok_or_else(|| format!("group {group} has no member in {pod}"))?;
    if status.members.len() < 2 {
        return Err(format!(
            "{pod} has the only copy of the messages: `kubectl scale raft {name} --replicas=3 -n {namespace}` first"
        ));
    }
    if status.leader.is_none() {
        return Err(format!(
            "group {group} has no leader, and {pod} may have messages that the others lack: bring \
             the others back first"
        ));
    }
    Ok(member.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubectl::choice::groups;

    fn cluster(paused: bool, leader: Option<&str>, pods: &[&str]) -> RaftCluster {
        let members = pods.iter().zip(1..).map(
            |(pod, id)| json!({"pod": pod, "nodeId": id, "role": "Follower", "caughtUp": true}),
        );
        serde_json::from_value(json!({
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": "RaftCluster",
            "metadata": {"name": "orders", "namespace": "mq"},
            "spec": {"storage": {"size": "1Gi"}, "paused": paused, "groups": [{"name": "a"}]},
            "status": {"groups": [{
                "name": "a", "leader": leader, "members": members.collect::<Vec<_>>()
            }]}
        }))
        .unwrap()
    }

    #[test]
    fn a_member_is_replaced_only_when_others_have_its_messages() {
        let pods = ["orders-a-0", "orders-a-1", "orders-a-2"];
        let may = |cluster: &RaftCluster, pod| {
            let group = groups(cluster).next().unwrap();
            may_replace(cluster, &group, pod)
        };
        let well = cluster(false, Some(pods[0]), &pods);
        assert_eq!(may(&well, pods[1]), Ok(2));
        for (cluster, pod, problem) in [
            (well, "orders-a-7", "no member in orders-a-7"),
            (cluster(true, Some(pods[0]), &pods), pods[1], "is paused"),
            (cluster(false, None, &pods), pods[1], "has no leader"),
            (
                cluster(false, Some(pods[0]), &pods[..1]),
                pods[0],
                "the only copy",
            ),
        ] {
            let refused = may(&cluster, pod).unwrap_err();
            assert!(refused.contains(problem), "{refused}");
        }
    }
}
