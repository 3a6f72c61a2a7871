//! Tests of schedules, names and the status of a `RaftBackup`.

use serde_json::{Value, json};

use super::*;
use crate::validate::tests::resource;

const CREATED: &str = "2026-12-01T10:20:30Z";

fn at(time: &str) -> Timestamp {
    time.parse().unwrap()
}

fn backup(mut spec: Value) -> RaftBackup {
    spec["clusterRef"] = json!({"name": "orders"});
    let metadata = json!({"name": "nightly", "generation": 1, "creationTimestamp": CREATED});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

fn cluster(mut spec: Value) -> ClusterFacts {
    spec["storage"] = json!({"size": "1Gi"});
    ClusterFacts::of(Some(&resource(spec)))
}

fn due_at(resource: &RaftBackup, time: &str) -> Result<Option<String>, Problem> {
    let cluster = cluster(json!({"backup": {"url": "s3://b"}}));
    due(resource, Some(&cluster), at(time))
}

fn made(time: &str, expires: &str) -> Result<GroupBackup, Problem> {
    Ok(GroupBackup {
        created: Some(at(time)),
        expires: expires.parse().ok(),
    })
}

/// Stores the status as the API server would, and returns truth and reason of its condition.
fn report(
    resource: &mut RaftBackup,
    answers: &[Result<GroupBackup, Problem>],
    time: &str,
) -> String {
    let after = status(resource, answers, at(time));
    resource.status = serde_json::from_value(json!(after)).unwrap();
    assert_eq!(resource.status.as_ref(), Some(&after));
    let ready = after.ready().unwrap();
    format!("{} {}", ready.status, ready.reason)
}

fn names(resource: &RaftBackup) -> Vec<&str> {
    let backups = resource.status.iter().flat_map(|status| &status.backups);
    backups.map(|backup| backup.name.as_str()).collect()
}

#[test]
fn a_single_backup_keeps_its_name_until_every_group_has_it_and_is_never_made_again() {
    let (mut once, name) = (backup(json!({})), "nightly-20261201-102030");
    let first = made("2026-12-01T10:20:30.5Z", "2026-12-31T10:20:30.5Z");
    let partly = [first.clone(), Err(Problem::away("b has no leader"))];
    assert_eq!(
        report(&mut once, &partly, CREATED),
        "False BrokersUnreachable"
    );
    assert!(names(&once).is_empty());
    let later = "2026-12-01T11:00:00Z";
    assert_eq!(due_at(&once, later).unwrap().unwrap(), name);
    let both = [first, made(later, "2026-12-31T11:00:00Z")];
    assert_eq!(report(&mut once, &both, later), "True Completed");
    assert_eq!(names(&once), [name]);
    let expired = "2026-12-31T10:30:00Z";
    assert_eq!(report(&mut once, &[], expired), "True Expired");
    assert_eq!(due_at(&once, expired), Ok(None));
}

#[test]
fn a_schedule_begins_at_once_and_makes_up_for_the_last_missed_time() {
    let mut nightly = backup(json!({"schedule": "30 2 * * *"}));
    let first = due_at(&nightly, CREATED).unwrap().unwrap();
    report(&mut nightly, &[made(CREATED, "never")], CREATED);
    let eve = "2026-12-02T02:29:58Z";
    assert_eq!(due_at(&nightly, eve), Ok(None));
    let pause = again(nightly.status.as_ref().unwrap(), Duration::MAX, at(eve));
    assert_eq!(pause, Duration::from_secs(2));
    let on_time = due_at(&nightly, "2026-12-02T02:30:00Z").unwrap();
    assert_eq!(on_time.unwrap(), "nightly-20261202-023000");
    let late = "2026-12-05T09:00:00Z";
    let second = due_at(&nightly, late).unwrap().unwrap();
    assert_eq!(second, "nightly-20261205-023000");
    report(&mut nightly, &[made(late, "never")], late);
    assert_eq!(names(&nightly), [&second, &first]);
    assert_eq!(due_at(&nightly, late), Ok(None));
}

#[test]
fn the_status_lists_the_newest_hundred() {
    let mut often = backup(json!({"schedule": "@hourly"}));
    for hour in 1..=120 {
        let time = (at(CREATED) + Duration::from_hours(hour)).to_string();
        report(&mut often, &[made(&time, "never")], &time);
    }
    let names = names(&often);
    assert_eq!((names.len(), names[0]), (100, "nightly-20261206-100000"));
}

#[test]
fn a_schedule_that_is_none_is_reported() {
    for schedule in ["daily", "* * * * * *", "61 * * * *", "0 0 30 2 *", " "] {
        let problem = due_at(&backup(json!({"schedule": schedule})), CREATED).unwrap_err();
        assert_eq!(problem.reason, "InvalidSpec", "{schedule}");
    }
    for schedule in ["0/15 * * * *", "0 3 * * SUN", "@weekly"] {
        assert!(due_at(&backup(json!({"schedule": schedule})), CREATED).is_ok());
    }
}

#[test]
fn a_backup_waits_for_a_cluster_that_can_make_it_unless_it_is_suspended() {
    let paused = cluster(json!({"backup": {"url": "s3://b"}, "paused": true}));
    for (cluster, expected) in [
        (None, "ClusterNotFound"),
        (Some(cluster(json!({}))), "NoArchive"),
        (Some(paused), "ClusterPaused"),
    ] {
        let problem = due(&backup(json!({})), cluster.as_ref(), at(CREATED));
        assert_eq!(problem.unwrap_err().reason, expected);
    }
    let mut suspended = backup(json!({"schedule": "@daily", "suspend": true}));
    assert_eq!(due(&suspended, None, at(CREATED)), Ok(None));
    assert_eq!(report(&mut suspended, &[], CREATED), "True Suspended");
    assert_eq!(suspended.status.unwrap().next_schedule_time, None);
}
