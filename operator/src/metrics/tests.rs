//! Tests of what a scrape shows.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::*;

#[test]
fn a_scrape_shows_what_was_counted() {
    let metrics = Metrics::new();
    metrics.endpoint_switch(SwitchPhase::Write, Duration::from_millis(4));
    metrics.endpoint_switch(SwitchPhase::Leader, Duration::from_millis(30));
    metrics.reconciled(Duration::from_millis(3), Some("conflict"));
    let text = metrics.scrape().unwrap();
    for line in [
        "raftmq_operator_endpoint_switch_seconds_bucket{phase=\"write\",le=\"0.0025\"} 0",
        "raftmq_operator_endpoint_switch_seconds_bucket{phase=\"write\",le=\"0.005\"} 1",
        "raftmq_operator_endpoint_switch_seconds_count{phase=\"leader\"} 1",
        "raftmq_operator_endpoint_switch_seconds_count{phase=\"gap\"} 0",
        "raftmq_operator_api_writes_total{kind=\"EndpointSlice\"} 1",
        "raftmq_operator_reconcile_failures_total{reason=\"conflict\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
}

#[test]
fn conditions_are_those_of_now_and_of_who_holds_the_lease() {
    let metrics = Metrics::new();
    let shown = |status: &str, reason: &str| {
        let condition = Condition {
            type_: "Ready".to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: String::new(),
            observed_generation: None,
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
        };
        metrics.cluster("mq", "orders", Some(&[condition]));
        let text = metrics.scrape().unwrap();
        let lines = text
            .lines()
            .filter(|line| line.contains("_cluster_condition{"));
        let lines: Vec<String> = lines.map(str::to_owned).collect();
        (
            lines,
            text.contains("raftmq_operator_clusters{ready=\"true\"} 1"),
        )
    };
    let line = |status: &str, reason: &str| {
        format!(
            "raftmq_operator_cluster_condition{{cluster=\"orders\",condition=\"Ready\",\
             namespace=\"mq\",raftmq_cluster=\"orders\",reason=\"{reason}\",status=\"{status}\"}} 1"
        )
    };
    assert_eq!(
        shown("False", "NoLeader"),
        (vec![line("False", "NoLeader")], false)
    );
    assert_eq!(
        shown("True", "Healthy"),
        (vec![line("True", "Healthy")], true)
    );
    metrics.cluster("mq", "orders", None);
    let text = metrics.scrape().unwrap();
    assert!(!text.contains("_cluster_condition{"));
    assert!(text.contains("raftmq_operator_clusters{ready=\"true\"} 0"));
    shown("True", "Healthy");
    metrics.lease(false);
    let text = metrics.scrape().unwrap();
    assert!(!text.contains("_cluster_condition{") && !text.contains("_clusters{"));
    metrics.lease(true);
    let text = metrics.scrape().unwrap();
    assert!(text.contains("raftmq_operator_clusters{ready=\"false\"} 0"));
}

#[test]
fn a_group_without_pods_leaves_the_scrape() {
    let metrics = Metrics::new();
    let group = GroupId {
        namespace: "mq".to_owned(),
        cluster: "orders".to_owned(),
        group: "broker-a".to_owned(),
    };
    metrics.group_shown(&group, &GroupView::default());
    assert!(metrics.scrape().unwrap().contains("group_term{"));
    metrics.forget_group(&group);
    assert!(!metrics.scrape().unwrap().contains("group_term{"));
}

/// Returns the series of a metric with their values, without the name.
fn series(metrics: &Metrics, name: &str) -> Vec<String> {
    let (text, name) = (metrics.scrape().unwrap(), format!("{NAMESPACE}_{name}"));
    let lines = text.lines().filter_map(|line| line.strip_prefix(&name));
    lines.map(|line| line.replace('"', "")).collect()
}

#[test]
fn an_expected_group_without_pods_has_no_published_leader() {
    let metrics = Metrics::new();
    let published = || series(&metrics, "group_leader_published");
    let line = |namespace: &str, value: u8| {
        format!("{{cluster=orders,group=a,namespace={namespace},raftmq_cluster=orders}} {value}")
    };
    let group = GroupId {
        namespace: "prod".to_owned(),
        cluster: "orders".to_owned(),
        group: "a".to_owned(),
    };
    let led = GroupView {
        published: Some(crate::endpoints::PublishedView {
            ip: None,
            is_leader: true,
            term: 1,
            leader: 1,
        }),
        ..GroupView::default()
    };
    metrics.expect_groups("prod", "orders", &["a"]);
    metrics.expect_groups("staging", "orders", &["a"]);
    assert_eq!(published(), [line("prod", 0), line("staging", 0)]);

    metrics.group_shown(&group, &led);
    metrics.expect_groups("prod", "orders", &["a"]);
    metrics.cluster("staging", "orders", None);
    assert_eq!(published(), [line("prod", 1)]);

    metrics.forget_group(&group);
    assert_eq!(published(), [line("prod", 0)]);
    assert_eq!(series(&metrics, "group_brokers_connected"), published());
    assert!(series(&metrics, "group_term").is_empty());

    // Without the lease, only the pods are known.
    metrics.group_shown(&group, &led);
    metrics.expect_groups("staging", "orders", &["a"]);
    metrics.lease(false);
    assert_eq!(published(), [line("prod", 1)]);
}

/// Backups of clusters called orders, as namespace, readiness and the second of the last one.
struct Backups(Vec<(&'static str, bool, Option<i64>)>);

impl ResourceSource for Backups {
    fn resources(&self, visit: &mut dyn FnMut(ClusterResource<'_>)) {
        for &(namespace, is_ready, second) in &self.0 {
            visit(ClusterResource {
                kind: "RaftBackup",
                namespace,
                cluster: "orders",
                is_ready,
                last_backup: second.map(|second| Timestamp::from_second(second).unwrap()),
            });
        }
    }
}

#[test]
fn resources_count_for_their_own_cluster_while_they_are_watched() {
    let metrics = Metrics::new();
    let prod = Arc::new(Backups(vec![
        ("prod", true, Some(900)),
        ("prod", true, Some(500)),
    ]));
    let staging = Arc::new(Backups(vec![("staging", false, None)]));
    metrics.show_resources(Arc::downgrade(&prod));
    metrics.show_resources(Arc::downgrade(&staging));
    let counts = [
        "{kind=RaftBackup,namespace=prod,raftmq_cluster=orders,ready=false} 0",
        "{kind=RaftBackup,namespace=prod,raftmq_cluster=orders,ready=true} 2",
        "{kind=RaftBackup,namespace=staging,raftmq_cluster=orders,ready=false} 1",
        "{kind=RaftBackup,namespace=staging,raftmq_cluster=orders,ready=true} 0",
    ];
    assert_eq!(series(&metrics, "cluster_resources"), counts);
    assert_eq!(
        series(&metrics, "last_backup_timestamp_seconds"),
        ["{namespace=prod,raftmq_cluster=orders} 900"]
    );
    drop(prod);
    assert_eq!(series(&metrics, "cluster_resources"), counts[2..]);
    assert!(series(&metrics, "last_backup_timestamp_seconds").is_empty());
}
