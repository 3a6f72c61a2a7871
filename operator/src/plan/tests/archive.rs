//! The status shows what can be restored, and is not written for every upload.

use super::*;
use crate::brokers::archive::{ArchiveView, Window};

/// An archive that reaches so many seconds beyond a multiple of five minutes.
fn archive(seconds: i64) -> ArchiveView {
    let at = |seconds: i64| Timestamp::from_second(1_699_999_800 + seconds).unwrap();
    ArchiveView {
        timeline: "t1".to_owned(),
        window: Some(Window {
            from: at(0),
            until: at(seconds),
        }),
        ..ArchiveView::default()
    }
}

fn planned(status: &RaftClusterStatus, views: &[NodeView]) -> Plan {
    let spec = json!({"storage": {"size": "10Gi"}, "backup": {"url": "s3://b/p"}});
    plan(Input {
        cluster: &validate(&resource(spec), &defaults()).unwrap(),
        invalid: None,
        status,
        world: &world(views),
        refused: &[],
        failures: &[],
        now: now(),
    })
    .unwrap()
}

fn with(status: &RaftClusterStatus, archive: Option<ArchiveView>) -> Plan {
    let mut views = leader_and_followers();
    views[1].archive = archive;
    planned(status, &views)
}

#[test]
fn the_window_is_written_every_five_minutes_and_outlasts_its_leader() {
    let first = with(&settled(), Some(archive(10))).status;
    assert_eq!(condition(&first, "Archiving").0, "True");
    assert_eq!(with(&first, Some(archive(299))).status, first);
    let later = with(&first, Some(archive(301))).status;
    let shown = later.groups[0].archive.clone().unwrap();
    assert_eq!(shown.restorable_until.0, archive(301).window.unwrap().until);
    let leaderless = planned(&later, &[]).status;
    assert_eq!(leaderless.groups[0].archive, Some(shown));
    assert_eq!(condition(&leaderless, "Archiving").0, "Unknown");
    let recovered = ArchiveView {
        timeline: "t2".to_owned(),
        ..ArchiveView::default()
    };
    assert_eq!(with(&later, Some(recovered)).status.groups[0].archive, None);
}

#[test]
fn a_fault_of_the_archive_is_reported_and_leaves_the_cluster_ready() {
    let healthy = with(&settled(), Some(archive(10))).status;
    let changed = |change: fn(&mut ArchiveView)| {
        let mut archive = archive(10);
        change(&mut archive);
        Some(archive)
    };
    for (archive, expected) in [
        (changed(|one| one.problem = "403".into()), "ArchiveFailing"),
        (changed(|one| one.is_behind = true), "ArchiveBehind"),
        (changed(|one| one.gaps = 1), "ArchiveGap"),
        (changed(|one| one.window = None), "ArchiveStarting"),
        (None, "ArchiveStarting"),
    ] {
        let plan = with(&healthy, archive);
        let (status, reason, _) = condition(&plan.status, "Archiving");
        assert_eq!((status, reason), ("False", expected));
        assert_eq!(condition(&plan.status, "Ready").0, "True");
        let warns = plan.notices.iter().any(|one| one.warning);
        assert_eq!(warns, expected != "ArchiveStarting");
    }
}

#[test]
fn without_a_backup_the_status_has_nothing_of_it() {
    let before = with(&settled(), Some(archive(10))).status;
    let after = pass(&before, &world(&leader_and_followers())).status;
    assert_eq!(after.groups[0].archive, None);
    assert!(after.conditions.iter().all(|one| one.type_ != "Archiving"));
}
