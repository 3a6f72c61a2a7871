//! Restarts brokers. For a whole cluster, the operator rolls the pods; a group or a single broker is restarted from
//! here by eviction, as in a node drain.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::access::{Access, answer};
use super::args::{ChangeArgs, RestartArgs};
use super::change::{dry, specify, will_return};
use super::choice::Part;
use super::wait::{Goal, STUCK_AFTER, wait};
use super::{KubectlError, confirm, print, remark};
use crate::admission::Replaced;
use crate::apply::ApplyError;
use crate::crd::RaftCluster;
use crate::names::{GroupId, LABEL_CLUSTER, LABEL_GROUP};
use crate::observe::{is_ready, trouble};
use crate::steps::{delete, evict, of_uid};

/// Pause between two looks.
const PAUSE: Duration = Duration::from_secs(1);
/// What a refused eviction waits for.
const BUDGET: &str = "the PodDisruptionBudget to allow an eviction";

/// `kubectl raft restart`.
pub(super) async fn restart(access: &Access, args: &RestartArgs) -> Result<(), KubectlError> {
    let names = [Some(&args.name), args.part.as_ref()];
    let choice = access.choose(&names).await?;
    match choice.part {
        Part::All => all(access, &choice.cluster, args.change).await,
        Part::Group(group) => of_group(access, &group, args.change).await,
        Part::Pod(group, pod) => one(access, &group, &pod, args.change).await,
    }
}

/// Has the operator roll every group.
async fn all(
    access: &Access,
    cluster: &RaftCluster,
    change: ChangeArgs,
) -> Result<(), KubectlError> {
    let name = cluster.name_any();
    if cluster.spec.paused {
        return Err(KubectlError::NotNow(format!(
            "the operator restarts no brokers while {name} is paused: `kubectl raft resume {name} -n {}` first",
            cluster.namespace().unwrap_or_default()
        )));
    }
    if !change.yes && !change.dry_run {
        confirm(&format!(
            "Restart all brokers of {name} one after the other?"
        ))?;
    }
    let now = format!("{:.0}", Timestamp::now());
    let spec = json!({"restartedAt": now});
    let changed = specify(access, cluster, &spec, change.dry_run).await?;
    let dry = dry(change.dry_run);
    print(format!(
        "the brokers of RaftCluster {name} will be restarted{dry}\n"
    ))?;
    if change.dry_run {
        return Ok(());
    }
    let goal = Goal::Applied(changed.metadata.generation.unwrap_or(0));
    wait(access, &changed, &goal, change.wait).await
}

/// The next action for a group whose brokers are restarted from here.
#[derive(Debug)]
enum Next<'a> {
    End(&'a Pod),
    /// Wait for this.
    Wait(String),
    /// Wait for this, which may need help from the user.
    Stuck(String),
    Done,
}

/// Returns the next action. Pure, and derived from the current state. `old` has the uids of the pods to restart. The
/// leader goes last, and no pod goes while another one is down.
fn next<'a>(
    pods: &'a [Pod],
    cluster: &RaftCluster,
    group: &GroupId,
    old: &BTreeMap<String, String>,
) -> Next<'a> {
    let status = cluster.status.as_ref();
    let leader = status.and_then(|status| status.group(&group.group)?.leader.clone());
    let is_up = |pod: &Pod| is_ready(pod) && pod.metadata.deletion_timestamp.is_none();
    let wanted = (0..cluster.spec.replicas).map(|ordinal| group.pod(ordinal));
    let mut away = wanted.filter(|name| {
        let pod = pods.iter().find(|pod| pod.name_any() == *name);
        !pod.is_some_and(is_up)
    });
    let (first, is_only) = (away.next(), away.next().is_none());
    let left = pods.iter().filter(|pod| {
        let uid = old.get(&pod.name_any());
        uid.is_some() && uid == pod.uid().as_ref()
    });
    // A pod that is already down goes first.
    let to_end = left.min_by_key(|pod| (is_up(pod), leader == Some(pod.name_any())));
    match (first, to_end) {
        (None, None) => Next::Done,
        (None, Some(pod)) => Next::End(pod),
        (Some(away), Some(pod))
            if is_only && away == pod.name_any() && pod.metadata.deletion_timestamp.is_none() =>
        {
            Next::End(pod)
        }
        (Some(away), _) => {
            let pod = pods.iter().find(|pod| pod.name_any() == away);
            match pod.and_then(trouble) {
                Some(why) => Next::Stuck(format!("{away}, which does not run ({why})")),
                None => Next::Wait(format!("{away} to be ready")),
            }
        }
    }
}

/// Restarts the brokers of a group. Stopping early does no harm; the remaining brokers are not restarted.
async fn of_group(
    access: &Access,
    group: &GroupId,
    change: ChangeArgs,
) -> Result<(), KubectlError> {
    let (pods, _) = look(access, group).await?;
    let old = pods
        .iter()
        .filter_map(|pod| Some((pod.name_any(), pod.uid()?)));
    let old: BTreeMap<String, String> = old.collect();
    let names: Vec<&str> = old.keys().map(String::as_str).collect();
    if change.dry_run {
        return print(format!(
            "{} would be restarted (dry run)\n",
            names.join(", ")
        ));
    }
    if !change.yes {
        confirm(&format!(
            "Restart {} one after the other?",
            names.join(", ")
        ))?;
    }
    bring_up(access, group, &old, change).await
}

/// Restarts one broker once all others are up: the group may need it until then.
async fn one(
    access: &Access,
    group: &GroupId,
    name: &str,
    change: ChangeArgs,
) -> Result<(), KubectlError> {
    let (pods, _) = look(access, group).await?;
    let pod = pods.iter().find(|pod| pod.name_any() == name);
    let pod = pod.ok_or_else(|| KubectlError::Unknown(format!("there is no pod {name}")))?;
    if change.dry_run {
        return print(format!("{name} would be restarted (dry run)\n"));
    }
    if !change.yes {
        confirm(&format!("Restart {name}?"))?;
    }
    let old = BTreeMap::from([(name.to_owned(), pod.uid().unwrap_or_default())]);
    if change.wait.wait {
        return bring_up(access, group, &old, change).await;
    }
    let not_now = |reason: &str| {
        KubectlError::NotNow(format!(
            "{name} cannot be restarted now and has to wait for {reason}; use --wait"
        ))
    };
    // Another broker may have gone down before the question was answered.
    let (pods, cluster) = look(access, group).await?;
    match next(&pods, &cluster, group, &old) {
        Next::Done => print(format!("{name} has already been restarted\n")),
        Next::Wait(reason) | Next::Stuck(reason) => Err(not_now(&reason)),
        Next::End(pod) => match end(access, &cluster, group, pod).await? {
            Ok(()) => print(format!("{name} is being restarted\n")),
            Err(ApplyError::Conflict) => Err(not_now(BUDGET)),
            Err(error) => Err(KubectlError::Refused("restart", error.to_string())),
        },
    }
}

/// Evicts the remaining pods of `old`, each when all others are up, and waits for their successors.
async fn bring_up(
    access: &Access,
    group: &GroupId,
    old: &BTreeMap<String, String>,
    change: ChangeArgs,
) -> Result<(), KubectlError> {
    let begin = Instant::now();
    let (mut told, mut since) = (String::new(), begin);
    loop {
        let mut is_stuck = false;
        let reason = match look(access, group).await {
            // The API server may be unavailable for a moment.
            Err(error) => error.to_string(),
            Ok((pods, cluster)) => match next(&pods, &cluster, group, old) {
                Next::Done => {
                    let seconds = begin.elapsed().as_secs();
                    return print(format!("done after {seconds}s\n"));
                }
                Next::Wait(reason) => reason,
                Next::Stuck(reason) => {
                    is_stuck = true;
                    reason
                }
                Next::End(pod) => match end(access, &cluster, group, pod).await? {
                    Ok(()) => format!("{} to be restarted", pod.name_any()),
                    Err(ApplyError::Conflict) => BUDGET.to_owned(),
                    Err(error) if is_refusal(&error) => {
                        return Err(KubectlError::Refused("restart", error.to_string()));
                    }
                    Err(error) => error.to_string(),
                },
            },
        };
        if reason != told {
            let seconds = begin.elapsed().as_secs();
            remark(format!("{seconds:>4}s  waiting for {reason}"));
            (told, since) = (reason, Instant::now());
        }
        if is_stuck && since.elapsed() >= STUCK_AFTER {
            return Err(KubectlError::NotNow(format!("it waits for {told}")));
        }
        if let Some(limit) = change
            .wait
            .timeout
            .filter(|limit| begin.elapsed() >= *limit)
        {
            return Err(KubectlError::Timeout(limit));
        }
        sleep(PAUSE).await;
    }
}

/// Whether the API server has refused the request for good.
fn is_refusal(error: &ApplyError) -> bool {
    let ApplyError::Api { source, .. } = error else {
        return false;
    };
    matches!(&**source, kube::Error::Api(status) if status.code < 500)
}

/// Returns the pods of a group, and its cluster.
async fn look(access: &Access, group: &GroupId) -> Result<(Vec<Pod>, RaftCluster), KubectlError> {
    let api: Api<Pod> = Api::namespaced(access.client.clone(), &group.namespace);
    let selector = format!(
        "{LABEL_CLUSTER}={},{LABEL_GROUP}={}",
        group.cluster, group.group
    );
    let pods = answer(api.list(&ListParams::default().labels(&selector))).await;
    let pods = pods.map_err(|refusal| KubectlError::Refused("list Pods", refusal.words))?;
    Ok((pods.items, access.get(&group.cluster).await?))
}

/// Ends a pod so that its StatefulSet recreates it. Ready pods are evicted under the disruption budget. Others are
/// deleted, because the budget would block them as long as too few pods are ready. Returns the API server's answer.
///
/// # Errors
/// Fails unless the successor is known to be admitted.
async fn end(
    access: &Access,
    cluster: &RaftCluster,
    group: &GroupId,
    pod: &Pod,
) -> Result<Result<(), ApplyError>, KubectlError> {
    let (name, uid) = (pod.name_any(), pod.uid().unwrap_or_default());
    will_return(access, cluster, group, &name, Replaced::Pod).await?;
    if is_ready(pod) {
        return Ok(evict(&access.client, group, &name, &uid).await);
    }
    Ok(delete::<Pod>(&access.client, group, &name, &of_uid(&uid)).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubectl::choice::groups;

    fn pod(name: &str, uid: &str, ready: bool) -> Pod {
        let ready = if ready { "True" } else { "False" };
        serde_json::from_value(json!({
            "metadata": {"name": name, "uid": uid},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}
        }))
        .unwrap()
    }

    fn cluster() -> RaftCluster {
        serde_json::from_value(json!({
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": "RaftCluster",
            "metadata": {"name": "orders", "namespace": "mq"},
            "spec": {"storage": {"size": "1Gi"}, "groups": [{"name": "a"}]},
            "status": {"groups": [{"name": "a", "leader": "orders-a-0"}]}
        }))
        .unwrap()
    }

    #[test]
    fn a_single_one_goes_only_when_all_others_are_up() {
        let cluster = cluster();
        let group = groups(&cluster).next().unwrap();
        let old = BTreeMap::from([("orders-a-1".to_owned(), "old".to_owned())]);
        let mut pods = vec![
            pod("orders-a-0", "other", true),
            pod("orders-a-1", "old", true),
            pod("orders-a-2", "other", true),
        ];
        let found = next(&pods, &cluster, &group, &old);
        assert!(matches!(found, Next::End(pod) if pod.name_any() == "orders-a-1"));
        pods[2] = pod("orders-a-2", "other", false);
        let found = next(&pods, &cluster, &group, &old);
        assert!(matches!(found, Next::Wait(_)));
        pods[2] = serde_json::from_value(json!({
            "metadata": {"name": "orders-a-2", "uid": "other"},
            "status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}
        }))
        .unwrap();
        let found = next(&pods, &cluster, &group, &old);
        assert!(matches!(found, Next::Stuck(reason) if reason.contains("Unschedulable")));
    }

    #[test]
    fn followers_go_first_the_leader_last_and_nobody_while_another_is_away() {
        let cluster = cluster();
        let group = groups(&cluster).next().unwrap();
        let names = ["orders-a-0", "orders-a-1", "orders-a-2"];
        let old = names.map(|name| (name.to_owned(), "old".to_owned()));
        let old = BTreeMap::from(old);
        // For each pod its uid and whether it is ready; `None` for a missing pod.
        let next = |pods: [Option<(&str, bool)>; 3]| {
            let pods = names.iter().zip(pods);
            let pods = pods.filter_map(|(name, is)| is.map(|(uid, ready)| pod(name, uid, ready)));
            let pods: Vec<Pod> = pods.collect();
            match next(&pods, &cluster, &group, &old) {
                Next::End(pod) => pod.name_any(),
                Next::Wait(_) | Next::Stuck(_) => "wait".to_owned(),
                Next::Done => "done".to_owned(),
            }
        };
        let (old, new) = (Some(("old", true)), Some(("new", true)));
        assert_eq!(next([old, old, old]), "orders-a-1");
        assert_eq!(next([old, None, old]), "wait");
        assert_eq!(next([old, Some(("new", false)), old]), "wait");
        assert_eq!(next([old, new, old]), "orders-a-2");
        assert_eq!(next([old, new, new]), "orders-a-0");
        assert_eq!(next([new, new, new]), "done");
        // A stuck pod goes first. With a second one down, the group would lose its quorum.
        let stuck = Some(("old", false));
        assert_eq!(next([old, old, stuck]), "orders-a-2");
        assert_eq!(next([old, stuck, stuck]), "wait");
    }
}
