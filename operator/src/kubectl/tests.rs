//! Snapshots of the output, as the user sees it.

use std::ffi::OsStr;

use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::access::Refusal;
use super::advice;
use super::args::PlaceArgs;
use super::page::{age, overview, page};
use super::report::{GroupReport, Report};
use super::seen::{BrokerStatus, Operator, Seen};
use super::{harmless, is_plugin};
use crate::crd::{DrainPhase, MemberRole, RaftCluster};

const PODS: [&str; 3] = [
    "orders-broker-a-0",
    "orders-broker-a-1",
    "orders-broker-a-2",
];

fn now() -> Timestamp {
    "2026-12-01T03:00:00Z".parse().unwrap()
}

/// Three healthy brokers; the first leads in term 2.
fn healthy() -> Seen {
    let member = |(pod, id)| {
        let role = if id == 1 { "Leader" } else { "Follower" };
        json!({"pod": pod, "nodeId": id, "role": role, "caughtUp": true})
    };
    let members: Vec<Value> = PODS.iter().zip(1..).map(member).collect();
    let cluster = json!({
        "apiVersion": "raftmq.io/v1alpha1",
        "kind": "RaftCluster",
        "metadata": {"name": "orders", "namespace": "mq", "generation": 3},
        "spec": {"storage": {"size": "10Gi"}},
        "status": {
            "observedGeneration": 3,
            "operator": "raftmq-system/raftmq-operator",
            "groups": [{
                "name": "broker-a", "leader": PODS[0], "term": 2, "members": members,
                "bootstrap": {"members": [], "formed": true}
            }]
        }
    });
    let mut seen = Seen {
        cluster: serde_json::from_value(cluster).unwrap(),
        operator: Operator::Works,
        pods: Ok((0..3).map(running).collect()),
        brokers: PODS
            .iter()
            .zip(1..)
            .map(|(pod, id)| ((*pod).to_owned(), Ok(says(id, 1, 2))))
            .collect(),
        events: Ok(vec![event(
            "RaftCluster",
            "LeaderElected",
            "group broker-a: orders-broker-a-0 leads in term 2",
        )]),
    };
    for (kind, status, reason, message) in [
        (
            "Ready",
            "True",
            "AllMembersReady",
            "every broker of every group is ready",
        ),
        (
            "Available",
            "True",
            "LeadersPublished",
            "every group has a leader",
        ),
        ("Progressing", "False", "Settled", "nothing is under way"),
        ("Degraded", "False", "Healthy", "nothing is wrong"),
        (
            "ConfigApplied",
            "True",
            "Applied",
            "every pod runs with the newest specification",
        ),
        ("Paused", "False", "NotPaused", "spec.paused is false"),
    ] {
        condition(&mut seen.cluster, kind, status, reason, message);
    }
    seen
}

/// Replaces the condition of that type.
fn condition(cluster: &mut RaftCluster, kind: &str, status: &str, reason: &str, message: &str) {
    let new = serde_json::from_value(json!({
        "type": kind, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": "2026-12-01T02:50:00Z"
    }));
    let conditions = &mut cluster.status.as_mut().unwrap().conditions;
    let old = conditions
        .iter()
        .position(|condition| condition.type_ == kind);
    match old {
        Some(at) => conditions[at] = new.unwrap(),
        None => conditions.push(new.unwrap()),
    }
}

/// Returns the report of node `id` while `leader` leads.
fn says(id: u64, leader: u64, term: u64) -> BrokerStatus {
    let is_leader = id == leader;
    let others = (1..=3).filter(|other| is_leader && *other != leader);
    // The third broker is slightly behind.
    let peers =
        others.map(|other| json!({"id": other, "lagEntries": if other == 3 { 4 } else { 0 }}));
    serde_json::from_value(json!({
        "nodeId": id, "role": if is_leader { "LEADER" } else { "FOLLOWER" }, "term": term,
        "voters": [{"id": 1}, {"id": 2}, {"id": 3}], "lastIndex": 100,
        "peers": peers.collect::<Vec<_>>(),
        "ready": true, "initialized": true, "hasQuorum": is_leader,
        "leader": leader, "groupTroubles": is_leader.then(|| json!([])),
        "version": "0.7.0", "diskUsedPercent": 12, "diskFull": false
    }))
    .unwrap()
}

fn pod(ordinal: usize, node: Option<&str>, status: &Value) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": PODS[ordinal], "namespace": "mq", "uid": "u"},
        "spec": {"nodeName": node, "containers": []},
        "status": status
    }))
    .unwrap()
}

fn container(restarts: u32, state: &Value) -> Value {
    json!([{
        "name": "broker", "image": "raftmq:0.7.0", "imageID": "x", "ready": true,
        "restartCount": restarts, "state": state
    }])
}

fn running(ordinal: usize) -> Pod {
    let node = format!("node-{ordinal}");
    let status = json!({
        "phase": "Running",
        "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": container(0, &json!({"running": {}}))
    });
    pod(ordinal, Some(&node), &status)
}

/// A pod whose broker runs and is not ready.
fn starting(ordinal: usize) -> Pod {
    let mut pod = running(ordinal);
    pod.status.as_mut().unwrap().conditions = None;
    pod
}

/// A pod that no node has room for.
fn unschedulable(ordinal: usize) -> Pod {
    let status = json!({
        "phase": "Pending",
        "conditions": [{
            "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
            "message": "0/3 nodes are available: 3 Insufficient memory."
        }]
    });
    pod(ordinal, None, &status)
}

fn event(kind: &str, reason: &str, message: &str) -> Event {
    serde_json::from_value(json!({
        "metadata": {"name": "e"},
        "involvedObject": {"kind": kind, "name": if kind == "Pod" { PODS[2] } else { "orders" }},
        "type": if kind == "Pod" { "Warning" } else { "Normal" },
        "reason": reason, "message": message, "eventTime": "2026-12-01T02:57:00.000000Z"
    }))
    .unwrap()
}

fn refusal(code: u16, words: &str) -> Refusal {
    Refusal {
        code: Some(code),
        words: words.to_owned(),
    }
}

fn report(seen: &Seen) -> Report {
    Report::new(seen, &PlaceArgs::default(), now())
}

fn shown(seen: &Seen) -> String {
    page(&report(seen), now())
}

#[test]
fn healthy_cluster() {
    insta::assert_snapshot!(shown(&healthy()));
}

#[test]
fn the_guide_shows_the_page_as_it_is() {
    let guide = include_str!("../../docs/kubectl.md");
    assert!(guide.contains(&shown(&healthy())));
}

#[test]
fn leaderless_group() {
    let mut seen = healthy();
    seen.pods = Ok(vec![starting(0), unschedulable(1), unschedulable(2)]);
    let mut alone = says(1, 2, 2);
    alone.vitals.role = "CANDIDATE".to_owned();
    alone.vitals.ready = false;
    alone.vitals.not_ready_reason = Some("no leader with a quorum for 42 s".to_owned());
    seen.brokers = [(PODS[0].to_owned(), Ok(alone))].into();
    let group = &mut seen.cluster.status.as_mut().unwrap().groups[0];
    group.leader = None;
    for member in &mut group.members[1..] {
        member.role = MemberRole::Unreachable;
    }
    let none = "group broker-a has no leader: 1 of 3 brokers answer, 2 are needed";
    let silent = PODS[1..]
        .iter()
        .map(|pod| format!("{pod} (Unschedulable) does not answer"));
    let silent = silent.collect::<Vec<_>>().join("; ");
    condition(&mut seen.cluster, "Ready", "False", "NoLeader", none);
    condition(&mut seen.cluster, "Available", "False", "NoLeader", none);
    condition(
        &mut seen.cluster,
        "Degraded",
        "True",
        "MemberUnreachable",
        &silent,
    );
    insta::assert_snapshot!(shown(&seen));
}

#[test]
fn one_member_lost() {
    let mut seen = healthy();
    let crash = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    let mut status = json!({"phase": "Running", "containerStatuses": container(7, &crash)});
    status["containerStatuses"][0]["lastState"] = json!({
        "terminated": {"exitCode": 1, "reason": "Error", "message": "a\nraftmq: disk failed"}
    });
    seen.pods = Ok(vec![
        running(0),
        running(1),
        pod(2, Some("node-2"), &status),
    ]);
    let refused = refusal(503, "connection refused");
    seen.brokers.insert(PODS[2].to_owned(), Err(refused));
    let leader = seen.brokers.get_mut(PODS[0]).unwrap().as_mut().unwrap();
    leader.vitals.peers[1].answers = false;
    seen.cluster.status.as_mut().unwrap().groups[0].members[2].role = MemberRole::Unreachable;
    let message =
        "orders-broker-a-2 (CrashLoopBackOff, Error: raftmq: disk failed) does not answer";
    condition(
        &mut seen.cluster,
        "Ready",
        "False",
        "MemberUnreachable",
        message,
    );
    condition(
        &mut seen.cluster,
        "Degraded",
        "True",
        "MemberUnreachable",
        message,
    );
    insta::assert_snapshot!(shown(&seen));
}

#[test]
fn roll_under_way() {
    let mut seen = healthy();
    seen.pods = Ok(vec![running(0), running(1), starting(2)]);
    let mut says = says(3, 1, 2);
    says.vitals.ready = false;
    says.vitals.not_ready_reason = Some("catches up: entry 90 of 100 is applied".to_owned());
    seen.brokers.insert(PODS[2].to_owned(), Ok(says));
    let message = "orders-broker-a-0, orders-broker-a-1 still to be restarted; waiting for \
                   orders-broker-a-2";
    let older = "orders-broker-a-0, orders-broker-a-1 run with an older specification and are \
                 updated one after the other";
    condition(&mut seen.cluster, "Ready", "False", "Rolling", message);
    condition(&mut seen.cluster, "Progressing", "True", "Rolling", message);
    condition(
        &mut seen.cluster,
        "ConfigApplied",
        "False",
        "Rolling",
        older,
    );
    insta::assert_snapshot!(shown(&seen));
}

#[test]
fn paused_cluster() {
    let mut seen = healthy();
    let message = "spec.paused is true: nothing is changed; leaders are still published";
    condition(&mut seen.cluster, "Paused", "True", "Paused", message);
    let text = shown(&seen);
    assert!(
        text.contains(&format!("  Paused         yes  Paused: {message}\n")),
        "{text}"
    );
    let advice =
        "To do: `kubectl raft resume orders --namespace mq` when your work on it is done\n";
    assert!(text.ends_with(advice), "{text}");
}

#[test]
fn hibernated_cluster() {
    let mut seen = healthy();
    seen.pods = Ok(vec![]);
    seen.brokers.clear();
    seen.cluster.status.as_mut().unwrap().groups[0].leader = None;
    let message = "group broker-a hibernates: no broker runs, and its volumes are kept";
    for kind in ["Ready", "Available"] {
        condition(&mut seen.cluster, kind, "False", "Hibernated", message);
    }
    let text = shown(&seen);
    let head =
        "RaftCluster orders in namespace mq hibernates: no broker runs, and its volumes are kept\n";
    assert!(text.starts_with(head), "{text}");
    assert!(!text.contains("there is no such pod"), "{text}");
    assert!(text.contains("\nTo do: nothing; it wakes when"), "{text}");
    // Brokers were started by hand.
    seen.pods = Ok(vec![running(0)]);
    assert!(shown(&seen).contains("there is no such pod"));
}

#[test]
fn a_group_that_is_drained_says_so_and_may_be_removed() {
    let mut seen = healthy();
    let drain = |seen: &mut Seen, phase| {
        seen.cluster.status.as_mut().unwrap().groups[0].drain = Some(phase);
    };
    drain(&mut seen, DrainPhase::Draining);
    let text = shown(&seen);
    assert!(
        text.contains("leads in term 2; is being drained\n"),
        "{text}"
    );
    assert!(text.contains("mq takes no new messages"), "{text}");
    drain(&mut seen, DrainPhase::Drained);
    let mut report = Report::new(&seen, &PlaceArgs::default(), now());
    assert_eq!(report.to_do, "nothing", "it has the name servers");
    let other = GroupReport {
        name: "broker-b".to_owned(),
        ..report.groups[0].clone()
    };
    report.groups.push(other);
    let to_do = advice::to_do(&report, &PlaceArgs::default());
    assert!(to_do.starts_with("nothing; broker-b is drained"), "{to_do}");
}

#[test]
fn operator_away() {
    let mut seen = healthy();
    let since: Timestamp = "2026-12-01T02:46:00Z".parse().unwrap();
    seen.operator = Operator::Away {
        since: Some(MicroTime(since)),
    };
    // Node 2 leads by now, which the operator does not know yet.
    let pods = PODS.iter().zip(1..);
    let brokers = pods.map(|(pod, id)| ((*pod).to_owned(), Ok(says(id, 2, 3))));
    seen.brokers = brokers.collect();
    insta::assert_snapshot!(shown(&seen));
}

#[test]
fn without_rights_the_word_of_the_operator_is_left_and_what_is_missing_is_said() {
    let mut seen = healthy();
    let forbidden =
        |what: &str| refusal(403, &format!("{what} is forbidden: User \"jane\" cannot"));
    for says in seen.brokers.values_mut() {
        *says = Err(forbidden("pods/proxy"));
    }
    seen.pods = Err(forbidden("pods"));
    seen.events = Err(forbidden("events"));
    seen.operator = Operator::Unknown {
        reason: "leases is forbidden".to_owned(),
    };
    let text = shown(&seen);
    for line in [
        "RaftCluster orders in namespace mq may or may not take messages: see below\n",
        "  orders-broker-a-0  Leader    -    -     -        -       -         -\n",
        "Operator: may or may not work (leases is forbidden). Its last report:\n",
        "  pods: pods is forbidden: User \"jane\" cannot\n",
        "  Events: events is forbidden: User \"jane\" cannot\n",
    ] {
        assert!(text.contains(line), "{line}{text}");
    }
    // The operator has streams to all brokers, so while it works its status is as good as their reports.
    seen.operator = Operator::Works;
    let text = shown(&seen);
    let served = "RaftCluster orders in namespace mq takes messages\n";
    assert!(text.starts_with(served), "{text}");
}

#[test]
fn a_leader_that_clients_may_not_reach_is_not_praised() {
    let mut seen = healthy();
    let message = "Service orders-broker-a-leader does not point to orders-broker-a-0 yet";
    condition(
        &mut seen.cluster,
        "Available",
        "False",
        "LeaderNotPublished",
        message,
    );
    let text = shown(&seen);
    assert!(text.contains("mq may or may not take messages"), "{text}");
    let advice = "raftmq-operator --tail 100 --namespace raftmq-system` says why\n";
    assert!(text.ends_with(advice), "{text}");
    condition(
        &mut seen.cluster,
        "Degraded",
        "True",
        "WriteRefused",
        "denied",
    );
    let text = shown(&seen);
    assert!(
        text.ends_with("do what WriteRefused above says\n"),
        "{text}"
    );
}

#[test]
fn followers_that_hear_a_leader_which_is_silent_here_are_not_without_one() {
    let mut seen = healthy();
    let refused = refusal(503, "connection refused");
    seen.brokers.insert(PODS[0].to_owned(), Err(refused));
    seen.operator = Operator::Unknown {
        reason: "leases is forbidden".to_owned(),
    };
    let text = shown(&seen);
    assert!(text.contains("mq may or may not take messages"), "{text}");
    assert!(text.contains("broker-a: leader unknown\n"), "{text}");
}

#[test]
fn a_warning_of_kubernetes_says_why_a_pod_waits() {
    let mut seen = healthy();
    let status = json!({
        "phase": "Pending",
        "containerStatuses": container(0, &json!({"waiting": {"reason": "ContainerCreating"}}))
    });
    seen.pods = Ok(vec![
        running(0),
        running(1),
        pod(2, Some("node-2"), &status),
    ]);
    seen.brokers.remove(PODS[2]);
    let why = "Multi-Attach error for volume";
    seen.events = Ok(vec![
        event("Pod", "FailedAttachVolume", why),
        event("Pod", "Unhealthy", "x"),
    ]);
    let text = shown(&seen);
    let line = format!("  ! {}: FailedAttachVolume: {why}\n", PODS[2]);
    assert!(text.contains(&line), "{text}");
    assert!(
        text.contains("To do: bring orders-broker-a-2 back; `kubectl describe pod"),
        "{text}"
    );
}

/// Returns the advice for a condition with that status and reason.
fn advised(kind: &str, status: &str, reason: &str) -> String {
    let mut seen = healthy();
    condition(&mut seen.cluster, kind, status, reason, "m");
    report(&seen).to_do
}

#[test]
fn what_waits_for_a_person_is_advised_with_its_command() {
    for (kind, status, reason, advice) in [
        (
            "Progressing",
            "True",
            "RollStopped",
            "`kubectl edit raft orders --namespace mq`",
        ),
        (
            "Ready",
            "False",
            "InvalidSpec",
            "`kubectl edit raft orders --namespace mq`",
        ),
        (
            "Degraded",
            "True",
            "WriteRefused",
            "do what WriteRefused above says",
        ),
        (
            "Progressing",
            "True",
            "OnlyCopy",
            "do what OnlyCopy above says",
        ),
        (
            "Progressing",
            "True",
            "Joining",
            "nothing; the operator is working on it",
        ),
    ] {
        let advised = advised(kind, status, reason);
        assert!(advised.contains(advice), "{reason}: {advised}");
    }
    let mut seen = healthy();
    let lost = &mut seen.cluster.status.as_mut().unwrap().groups[0].members[1];
    lost.role = MemberRole::DiskLost;
    let to_do = report(&seen).to_do;
    let advice = "`kubectl raft replace orders-broker-a-1 --namespace mq`";
    assert!(to_do.contains(advice), "{to_do}");
}

#[test]
fn who_may_lose_messages_is_told_what_to_decide() {
    for (reason, advice) in [
        (
            "MasterDown",
            "or let a slave take its place: MasterDown above",
        ),
        (
            "QuorumLost",
            "or continue with what is left: QuorumLost above",
        ),
    ] {
        let mut seen = healthy();
        for says in seen.brokers.values_mut().flatten() {
            says.vitals.role = "FOLLOWER".to_owned();
            says.vitals.has_quorum = false;
        }
        seen.cluster.status.as_mut().unwrap().groups[0].leader = None;
        condition(&mut seen.cluster, "Available", "False", reason, "m");
        let to_do = report(&seen).to_do;
        assert!(to_do.contains(advice), "{to_do}");
    }
}

#[test]
fn a_full_disk_of_the_leader_keeps_messages_out() {
    let mut seen = healthy();
    let mut says = says(1, 1, 2);
    says.vitals.disk_used_percent = Some(97);
    says.vitals.disk_full = true;
    seen.brokers.insert(PODS[0].to_owned(), Ok(says));
    let text = shown(&seen);
    assert!(
        text.contains("mq TAKES NO MESSAGES in broker-a\n"),
        "{text}"
    );
    assert!(
        text.contains("leads in term 2, and its DISK IS FULL\n"),
        "{text}"
    );
    assert!(
        text.contains("To do: make room on orders-broker-a-0"),
        "{text}"
    );
}

#[test]
fn problems_are_shown_and_judged_by_their_effect_at_the_leader() {
    let with = |pod: usize, effect: &str| {
        let problem = json!([{"reason": "NewCause", "message": "mend\nit", effect: true}]);
        let mut says = says(pod as u64 + 1, 1, 2);
        says.vitals.problems = serde_json::from_value(problem).unwrap();
        let mut seen = healthy();
        seen.brokers.insert(PODS[pod].to_owned(), Ok(says));
        shown(&seen)
    };
    for (pod, effect, headline, lead) in [
        (
            0,
            "refusesSends",
            "mq TAKES NO MESSAGES",
            ", and REFUSES SENDS",
        ),
        (
            0,
            "stopsDeliveries",
            "mq takes messages",
            ", and WITHHOLDS MESSAGES",
        ),
        (1, "refusesSends", "mq takes messages", ""),
    ] {
        let (text, pod) = (with(pod, effect), PODS[pod]);
        for words in [
            headline.to_owned(),
            format!("leads in term 2{lead}\n"),
            format!("  ! {pod}: NewCause: mend it\n"),
            format!("To do: do what NewCause of {pod} above says\n"),
        ] {
            assert!(text.contains(&words), "{words}: {text}");
        }
    }
}

#[test]
fn several_clusters_have_a_line_each() {
    let mut other = healthy();
    other.cluster.metadata.name = Some("payments".to_owned());
    other.operator = Operator::Missing;
    let text = overview(&[report(&healthy()), report(&other)]);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines[0], "  NAMESPACE  NAME      SERVES  READY  TO DO");
    assert_eq!(lines[1], "  mq         orders    yes     3/3    nothing");
    assert!(lines[2].starts_with("  mq         payments  "), "{text}");
    assert!(
        lines[2].ends_with("install the operator, or let it watch namespace mq"),
        "{text}"
    );
}

#[test]
fn the_answer_for_programs_has_the_same_facts() {
    let json = serde_json::to_value(report(&healthy())).unwrap();
    assert_eq!(json["groups"][0]["lead"], "Serves");
    assert_eq!(json["groups"][0]["members"][2]["lagEntries"], 4);
    assert_eq!(json["operator"]["state"], "Works");
    assert_eq!(json["toDo"], "nothing");
}

#[test]
fn ages_have_their_largest_unit() {
    for (at, shown) in [
        ("2026-12-01T02:59:18Z", "42s"),
        ("2026-12-01T02:30:00Z", "30m"),
        ("2026-11-30T15:00:00Z", "12h"),
        ("2026-11-01T03:00:00Z", "30d"),
        // The other clock is ahead.
        ("2026-12-01T03:00:07Z", "0s"),
    ] {
        assert_eq!(age(now(), at.parse().unwrap()), shown);
    }
}

#[test]
fn kubectl_starts_the_program_by_its_name() {
    assert!(is_plugin(OsStr::new("/home/jane/bin/kubectl-raft")));
    assert!(!is_plugin(OsStr::new("/usr/local/bin/raftmq-operator")));
}

#[test]
fn words_of_a_tenant_command_no_terminal() {
    let words = "image pull failed:\t\u{1b}]0;owned\u{7}\u{9b}2J\n";
    let shown = "image pull failed:\t\u{fffd}]0;owned\u{fffd}\u{fffd}2J\n";
    assert_eq!(harmless(words), shown);
}

#[test]
fn security_is_required_only_when_every_broker_says_so() {
    let mut seen = healthy();
    let security =
        json!({"authMode": "enforce", "tlsServerMode": "permissive", "raftTlsMode": "disabled"});
    let partly = "authentication off or required, TLS for clients off or optional,";
    let fully = "authentication required, TLS for clients optional, TLS between brokers off\n";
    for (pod, expected) in PODS.into_iter().zip([partly, partly, fully]) {
        let says = seen.brokers.get_mut(pod).unwrap().as_mut().unwrap();
        says.security = serde_json::from_value(security.clone()).unwrap();
        let text = page(&Report::new(&seen, &PlaceArgs::default(), now()), now());
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn the_page_shows_what_can_be_restored_and_a_bucket_that_fails() {
    let mut seen = healthy();
    seen.cluster.status.as_mut().unwrap().groups[0].archive = serde_json::from_value(json!({
        "timeline": "t1",
        "restorableFrom": "2026-11-24T03:00:00.000000Z",
        "restorableUntil": "2026-12-01T02:55:00.250000Z"
    }))
    .unwrap();
    let message = "group broker-a cannot use its bucket: 403";
    condition(
        &mut seen.cluster,
        "Archiving",
        "False",
        "ArchiveFailing",
        message,
    );
    let page = shown(&seen);
    for words in [
        "Archive: restorable from 2026-11-24T03:00:00Z until at least 2026-12-01T02:55:00.25Z, timeline t1",
        message,
        "To do: let the brokers reach the bucket",
    ] {
        assert!(page.contains(words), "{page}");
    }
}
