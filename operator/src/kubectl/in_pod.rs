//! Commands that run `raftmq` in a pod of the cluster, where it reaches brokers and name servers and has their release.
//!
//! They use `kubectl exec`. Users of `kubectl raft` have it, and it handles terminals, signals and exit codes, for
//! which kube's WebSockets would need more crates and the same work again.

use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::Duration;
use std::{io, io::IsTerminal as _};

use kube::ResourceExt as _;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::access::Access;
use super::args::{ToolArgs, TransferArgs};
use super::choice::{Part, group_names, groups};
use super::report::Lead;
use super::{KubectlError, find_leaders, leaders, print};
use crate::crd::{GroupStatus, Mode, RaftCluster};
use crate::names::{ANNOTATION_PROMOTE, CONTAINER, GroupId, PORT_NAMESRV, namesrv};

/// Longest wait until the new leader is known; it leads within milliseconds.
const KNOWN_AFTER: Duration = Duration::from_secs(10);
/// Pause between two looks.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the arguments for running `raftmq` in a pod with `kubectl`. Pure.
pub(super) fn exec(
    flags: Vec<String>,
    pod: &str,
    streams: &[&str],
    raftmq: &[&str],
) -> Vec<String> {
    let mut arguments = vec!["exec".to_owned(), pod.to_owned()];
    arguments.extend(flags);
    let container = ["--container", CONTAINER];
    let rest = container.iter().chain(streams).chain(&["--", "raftmq"]);
    arguments.extend(rest.chain(raftmq).map(|word| (*word).to_owned()));
    arguments
}

/// `kubectl raft transfer`.
pub(super) async fn transfer(access: &Access, args: &TransferArgs) -> Result<(), KubectlError> {
    let names = [Some(&args.name), args.part.as_ref()];
    let choice = access.choose(&names).await?;
    let cluster = &choice.cluster;
    let group = match choice.part {
        Part::Group(group) => group,
        Part::All if cluster.spec.groups.len() == 1 => {
            let group = groups(cluster).next();
            group.ok_or_else(|| KubectlError::Unknown("it has no group".to_owned()))?
        }
        Part::All => {
            let groups = group_names(cluster);
            let problem = format!("{} has several groups: name one of {groups}", args.name);
            return Err(KubectlError::Unknown(problem));
        }
        Part::Pod(group, pod) => {
            let problem = format!(
                "{pod} is a pod: `kubectl raft transfer {} --to {pod} -n {}` makes it the leader",
                group.group, group.namespace
            );
            return Err(KubectlError::Unknown(problem));
        }
    };
    if cluster.spec.mode == Mode::MasterSlave {
        return Err(KubectlError::NotNow(format!(
            "mode MasterSlave has no elections: `kubectl annotate pod POD \
             {ANNOTATION_PROMOTE}=true -n {}` makes the broker in POD the master",
            group.namespace
        )));
    }
    let status = cluster.status.as_ref();
    let status = status.and_then(|status| status.group(&group.group));
    let leader = leaders(access, cluster).await.remove(&group.group);
    let (leader, to) = hand_over(&group, leader.as_deref(), status, args.to.as_deref())
        .map_err(KubectlError::NotNow)?;
    let to = to.map(|node| node.to_string());
    let mut raftmq = vec!["admin", "transfer"];
    raftmq.extend(to.iter().flat_map(|node| ["--to", node]));
    let arguments = exec(access.place.flags(&group.namespace), &leader, &[], &raftmq);
    if args.dry_run {
        return print(format!("kubectl {} (dry run)\n", arguments.join(" ")));
    }
    let run = Command::new("kubectl")
        .args(&arguments)
        .stdin(Stdio::null())
        .output();
    let done = run.await.map_err(KubectlError::Kubectl)?;
    if !done.status.success() {
        let said = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        return Err(KubectlError::Refused("transfer", said));
    }
    match await_other(access, &group, &leader).await {
        Some((pod, term)) => print(format!(
            "{pod} leads group {} in term {term}\n",
            group.group
        )),
        // The broker has handed over, but the new leader cannot be seen from here.
        None => print(format!("{leader} has handed over\n")),
    }
}

/// Returns the leading pod and the node id of the broker that should lead. Pure.
///
/// # Errors
/// Explains why there is nothing to hand over.
fn hand_over(
    group: &GroupId,
    leader: Option<&str>,
    status: Option<&GroupStatus>,
    to: Option<&str>,
) -> Result<(String, Option<i64>), String> {
    let name = &group.group;
    let (status, leader) = status.zip(leader).ok_or_else(|| {
        let namespace = &group.namespace;
        format!("group {name} has no leader that can hand over; `kubectl raft status -n {namespace}` says why")
    })?;
    let Some(to) = to else {
        if status.members.len() < 2 {
            return Err(format!(
                "{leader} is the only member of group {name}: no other broker can take over"
            ));
        }
        return Ok((leader.to_owned(), None));
    };
    if to == leader {
        return Err(format!("{to} is the leader already"));
    }
    let member = status.member(to).ok_or_else(|| {
        let pods: Vec<&str> = status
            .members
            .iter()
            .map(|member| member.pod.as_str())
            .collect();
        format!(
            "{to} is not a member of group {name}; its members are {}",
            pods.join(", ")
        )
    })?;
    Ok((leader.to_owned(), Some(member.node_id)))
}

/// Waits for a leader other than `former`, and returns it with its term.
async fn await_other(access: &Access, group: &GroupId, former: &str) -> Option<(String, u64)> {
    let begin = Instant::now();
    while begin.elapsed() < KNOWN_AFTER {
        let cluster = access.get(&group.cluster).await.ok()?;
        let mut groups = find_leaders(access, &cluster).await.into_iter();
        let led = groups.find(|one| one.name == group.group && one.lead == Lead::Serves);
        let leader = led.and_then(|one| Some((one.leader?, one.term?)));
        if let Some(leader) = leader.filter(|(leader, _)| leader != former) {
            return Some(leader);
        }
        sleep(PAUSE).await;
    }
    None
}

/// `kubectl raft produce`, `consume` and `bench`: replaces this process by that `raftmq` command in a pod, with the
/// name server of the cluster. Returns only on failure.
pub(super) async fn tool(
    access: &Access,
    args: &ToolArgs,
    command: &str,
) -> Result<(), KubectlError> {
    let cluster = access.choose(&[args.name.as_ref()]).await?.cluster;
    let pod = helper(&cluster).ok_or_else(|| {
        let namespace = &access.namespace;
        KubectlError::NotNow(format!(
            "no broker is ready; `kubectl raft status -n {namespace}` says why"
        ))
    })?;
    let known = cluster.status.as_ref();
    let known = known.and_then(|status| status.name_server.clone());
    let name_server =
        known.unwrap_or_else(|| format!("{}:{PORT_NAMESRV}", namesrv(&cluster.name_any())));
    let raftmq = with_name_server(command, &args.arguments, &name_server);
    // With a terminal on both sides, Ctrl-C reaches the program in the pod.
    let streams: &[&str] = if io::stdin().is_terminal() && io::stdout().is_terminal() {
        &["--stdin", "--tty"]
    } else {
        &["--stdin"]
    };
    let flags = access.place.flags(&cluster.namespace().unwrap_or_default());
    let mut kubectl = std::process::Command::new("kubectl");
    kubectl.args(exec(flags, &pod, streams, &raftmq));
    Err(KubectlError::Kubectl(kubectl.exec()))
}

/// Returns the arguments of `raftmq`. The name server's flag comes after the whole command: `bench` has two words, of
/// which the second is optional. Pure.
fn with_name_server<'a>(
    command: &'a str,
    given: &'a [String],
    name_server: &'a str,
) -> Vec<&'a str> {
    let mut raftmq = vec![command];
    let mut given = given.iter().map(String::as_str).peekable();
    if command == "bench" {
        let kind = given.next_if(|word| !word.starts_with('-'));
        raftmq.push(kind.unwrap_or("produce"));
    }
    raftmq.extend(["--namesrv", name_server]);
    raftmq.extend(given);
    raftmq
}

/// Returns a pod to run commands in: that of a follower, because the leader is busy enough.
fn helper(cluster: &RaftCluster) -> Option<String> {
    let groups = &cluster.status.as_ref()?.groups;
    let members = groups.iter().flat_map(|group| {
        let leader = group.leader.as_ref();
        let ready = group.members.iter().filter(|member| member.caught_up);
        ready.map(move |member| (Some(&member.pod) == leader, &member.pod))
    });
    members.min().map(|(_, pod)| pod.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster() -> RaftCluster {
        let member = |pod, id, caught_up| json!({"pod": pod, "nodeId": id, "role": "Follower", "caughtUp": caught_up});
        serde_json::from_value(json!({
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": "RaftCluster",
            "metadata": {"name": "orders", "namespace": "mq"},
            "spec": {"storage": {"size": "1Gi"}, "groups": [{"name": "a"}]},
            "status": {"groups": [{"name": "a", "leader": "orders-a-0", "members": [
                member("orders-a-0", 1, true),
                member("orders-a-1", 2, false),
                member("orders-a-2", 4, true)
            ]}]}
        }))
        .unwrap()
    }

    #[test]
    fn kubectl_runs_the_program_of_the_broker_at_the_same_place() {
        let flags = ["--namespace", "mq"].map(str::to_owned).to_vec();
        let arguments = exec(flags, "orders-a-0", &["--stdin"], &["admin", "transfer"]);
        assert_eq!(
            arguments.join(" "),
            "exec orders-a-0 --namespace mq --container broker --stdin -- raftmq admin transfer"
        );
    }

    #[test]
    fn commands_get_the_name_server_behind_their_name() {
        for (command, given, expected) in [
            (
                "produce",
                "paid --body x",
                "produce --namesrv n:1 paid --body x",
            ),
            ("bench", "consume -s 5", "bench consume --namesrv n:1 -s 5"),
            ("bench", "-s 5", "bench produce --namesrv n:1 -s 5"),
        ] {
            let given: Vec<String> = given.split(' ').map(str::to_owned).collect();
            let raftmq = with_name_server(command, &given, "n:1");
            assert_eq!(raftmq.join(" "), expected);
        }
    }

    #[test]
    fn the_leader_hands_over_to_the_node_of_a_pod() {
        let cluster = cluster();
        let group = groups(&cluster).next().unwrap();
        let status = cluster.status.as_ref().unwrap().group("a");
        let hand_over = |to| hand_over(&group, Some("orders-a-0"), status, to);
        let leader = "orders-a-0".to_owned();
        assert_eq!(hand_over(None), Ok((leader.clone(), None)));
        assert_eq!(hand_over(Some("orders-a-2")), Ok((leader, Some(4))));
        for (to, problem) in [
            ("orders-a-0", "is the leader already"),
            ("x", "orders-a-0, orders-a-1"),
        ] {
            assert!(hand_over(Some(to)).unwrap_err().contains(problem));
        }
    }

    #[test]
    fn work_is_done_beside_a_follower_that_is_ready() {
        assert_eq!(helper(&cluster()).as_deref(), Some("orders-a-2"));
    }
}
