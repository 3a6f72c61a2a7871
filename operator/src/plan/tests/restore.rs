//! New groups are formed from an archive, or wait until it is known that there is none.

use super::sim::Sim;
use super::*;
use crate::brokers::archive::Restorable;
use crate::crd::{RestorePhase, RestoreStatus};
use crate::observe::ArchiveLookup;

const SHAPES: [(&str, u32); 4] = [
    ("Raft", 1),
    ("Raft", 3),
    ("MasterSlave", 1),
    ("MasterSlave", 2),
];

fn found(bytes: u64) -> ArchiveLookup {
    ArchiveLookup::Found(Restorable {
        timeline: "t1".to_owned(),
        time: Some(now()),
        bytes,
    })
}

fn down() -> ArchiveLookup {
    ArchiveLookup::Unreachable("connection refused".to_owned())
}

fn restoring(replicas: u32, if_present: bool, bucket: ArchiveLookup) -> Sim {
    let mut sim = Sim::new(replicas);
    sim.spec["backup"] = json!({"url": "s3://b/p"});
    sim.spec["restoreFrom"] = json!({"ifPresent": if_present});
    sim.bucket = Some(bucket);
    sim
}

fn pass_by(sim: &mut Sim) {
    for _ in 0..12 {
        sim.turn();
        sim.pass(0);
    }
}

fn until_download(sim: &mut Sim) {
    for _ in 0..20 {
        sim.turn();
        sim.pass(0);
        if sim.is_downloading() {
            return;
        }
    }
    panic!("no download: {:?}", sim.status);
}

fn record(sim: &Sim) -> &RestoreStatus {
    sim.status.groups[0].restore.as_ref().unwrap()
}

fn was_told(sim: &Sim, reason: &str) -> bool {
    sim.told.iter().any(|one| one.reason == reason)
}

#[test]
fn one_broker_restores_and_the_others_join_it() {
    for (mode, replicas) in SHAPES {
        let mut sim = restoring(replicas, false, found(1));
        sim.spec["mode"] = json!(mode);
        sim.settle();
        let joins = ["restore 0", "learner 2", "learner 3", "voters [1, 2, 3]"];
        let expected = if replicas == 3 { &joins } else { &joins[..1] };
        assert_eq!(sim.steps, expected, "{mode}");
        let record = record(&sim);
        assert_eq!(record.phase, RestorePhase::Restored);
        assert_eq!(record.timeline.as_deref(), Some("t1"));
        assert!(was_told(&sim, "GroupRestored") && !was_told(&sim, "GroupAdopted"));
        assert!(sim.restorers.is_empty(), "its file still names the folder");
        let (status, _, message) = condition(&sim.status, "Restored");
        assert_eq!(status, "True");
        assert!(message.contains("from timeline t1"), "{message}");
    }
}

#[test]
fn a_bucket_that_cannot_be_read_is_not_an_empty_one() {
    let refused = ArchiveLookup::Refused("two timelines".to_owned());
    for (bucket, expected, words) in [
        (Some(down()), "ArchiveUnreachable", "connection refused"),
        (Some(refused), "RestoreRefused", "two timelines"),
        (Some(found(11 << 30)), "VolumeTooSmall", "11264 MiB"),
        (None, "Restoring", "looks for the archive"),
    ] {
        let mut sim = restoring(3, true, down());
        sim.bucket = bucket;
        pass_by(&mut sim);
        let (status, reason, message) = condition(&sim.status, "Ready");
        assert_eq!((status, reason), ("False", expected));
        assert!(message.contains(words), "{message}");
        assert!(was_told(&sim, expected));
        let (_, _, message) = condition(&sim.status, "Available");
        assert!(message.ends_with("until it is restored"), "{message}");
        assert!(sim.steps.is_empty() && sim.status.groups[0].bootstrap.is_none());
        sim.bucket = Some(found(1));
        sim.settle();
        assert_eq!(sim.steps[0], "restore 0");
    }
}

#[test]
fn without_an_archive_a_group_starts_empty_only_if_that_is_allowed() {
    let mut sim = restoring(3, false, ArchiveLookup::Nothing);
    pass_by(&mut sim);
    assert_eq!(condition(&sim.status, "Progressing").1, "NothingToRestore");
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
    sim.spec["restoreFrom"]["ifPresent"] = json!(true);
    sim.settle();
    assert_eq!(sim.steps, ["form"]);
    assert_eq!(record(&sim).phase, RestorePhase::Skipped);
    assert!(was_told(&sim, "RestoreSkipped"));
    assert_eq!(condition(&sim.status, "Restored").1, "StartedEmpty");
}

#[test]
fn the_answer_of_a_broker_that_looks_elsewhere_does_not_count() {
    let mut sim = restoring(3, false, ArchiveLookup::Nothing);
    pass_by(&mut sim);
    sim.spec["restoreFrom"] = json!({"url": "s3://right/p", "ifPresent": true});
    while !sim.steps.contains(&"delete 0".to_owned()) {
        sim.turn();
        sim.pass(0);
        assert_eq!(record(&sim).phase, RestorePhase::Pending);
    }
    sim.bucket = Some(found(1));
    sim.settle();
    assert_eq!(record(&sim).phase, RestorePhase::Restored);
}

#[test]
fn a_group_with_data_is_never_restored() {
    for (mode, replicas) in SHAPES {
        let mut sim = Sim::settled_in(mode, replicas);
        sim.spec["restoreFrom"] = json!({"url": "s3://b/p"});
        sim.bucket = Some(found(1));
        sim.settle();
        assert!(!sim.steps.contains(&"restore 0".to_owned()));
        sim.make_again(replicas);
        sim.settle();
        assert!(sim.steps.is_empty(), "{mode}: {:?}", sim.steps);
        assert_eq!(sim.status.groups[0].restore, None);
        let (status, reason, _) = condition(&sim.status, "Restored");
        assert_eq!((status, reason), ("False", "HasData"));
        sim.spec["restoreFrom"] = Value::Null;
        sim.settle();
        let mut conditions = sim.status.conditions.iter();
        assert!(conditions.all(|one| one.type_ != "Restored"));
    }
}

#[test]
fn a_silent_broker_may_have_the_log() {
    let mut sim = restoring(3, true, down());
    pass_by(&mut sim);
    sim.pods.get_mut(&2).unwrap().is_lost = true;
    for bucket in [found(1), ArchiveLookup::Nothing] {
        sim.bucket = Some(bucket);
        pass_by(&mut sim);
        assert_eq!(record(&sim).phase, RestorePhase::Pending);
        assert_eq!(condition(&sim.status, "Progressing").1, "Creating");
    }
}

#[test]
fn a_restore_stays_recorded_if_the_slave_is_heard_before_its_master() {
    let mut sim = restoring(2, true, found(1));
    sim.spec["mode"] = json!("MasterSlave");
    until_download(&mut sim);
    for _ in 0..12 {
        sim.turn();
    }
    sim.pods.remove(&0);
    sim.pass(0);
    assert_eq!(record(&sim).phase, RestorePhase::Restoring);
    sim.settle();
    assert_eq!(record(&sim).phase, RestorePhase::Restored);
}

#[test]
fn a_paused_cluster_is_not_restored() {
    let mut sim = restoring(1, false, down());
    pass_by(&mut sim);
    (sim.spec["paused"], sim.bucket) = (json!(true), Some(found(1)));
    pass_by(&mut sim);
    assert_eq!(record(&sim).phase, RestorePhase::Pending);
}

#[test]
fn a_download_that_loses_its_volume_begins_again() {
    let mut sim = restoring(3, true, found(1));
    until_download(&mut sim);
    assert_eq!(condition(&sim.status, "Progressing").1, "Restoring");
    sim.claims.get_mut(&0).unwrap().folder = None;
    sim.settle();
    assert_eq!(sim.steps[..3], ["restore 0", "restore 0", "learner 2"]);
}

#[test]
fn a_moment_that_changes_during_the_download_is_not_reported_as_restored() {
    let mut sim = restoring(1, true, found(1));
    until_download(&mut sim);
    sim.spec["restoreFrom"]["time"] = json!("2026-01-31T12:00:00Z");
    sim.pass(0);
    sim.settle();
    let record = record(&sim);
    assert_eq!(
        (record.phase, &record.time),
        (RestorePhase::Restored, &None)
    );
}

#[test]
fn a_download_is_given_up_only_with_its_volume() {
    let mut sim = restoring(1, true, found(1));
    until_download(&mut sim);
    sim.spec["restoreFrom"] = Value::Null;
    sim.pass(0);
    let (_, reason, message) = condition(&sim.status, "Progressing");
    assert_eq!(reason, "RestoreRefused");
    assert!(sim.restorers.is_empty(), "it would restore spec.backup");
    assert!(
        message.contains("delete pvc/data-orders-broker-a-0 pod/"),
        "{message}"
    );
    sim.claims.get_mut(&0).unwrap().folder = None;
    sim.settle();
    assert!(sim.steps.contains(&"form".to_owned()), "{:?}", sim.steps);
}

#[test]
fn a_group_that_has_lost_all_disks_is_restored_or_emptied_as_a_person_decides() {
    for (mode, replicas) in SHAPES {
        for (consent, step) in [("restore-", "restore 0"), ("lose-all-", "form")] {
            let mut sim = restoring(replicas, true, ArchiveLookup::Nothing);
            sim.spec["mode"] = json!(mode);
            sim.settle();
            for claim in sim.claims.values_mut() {
                claim.folder = None;
            }
            (sim.members, sim.steps, sim.bucket) = (vec![], vec![], Some(found(1)));
            pass_by(&mut sim);
            assert!(sim.steps.is_empty(), "{mode}: {:?}", sim.steps);
            let (_, _, message) = condition(&sim.status, "Available");
            let mut words = message.split(['=', ' ']);
            let word = words.find(|word| word.starts_with(consent)).unwrap();
            sim.pods.get_mut(&0).unwrap().recover = Some(word.to_owned());
            sim.settle();
            assert_eq!(sim.steps[0], step, "{mode}");
        }
    }
}

#[test]
fn after_a_loss_a_person_is_warned_of_a_specification_that_names_an_old_state() {
    for (from, is_warned) in [
        (json!({"ifPresent": true}), false),
        (json!({"backupName": "first"}), true),
        (json!({"clusterName": "original"}), true),
    ] {
        let mut sim = restoring(1, true, found(1));
        sim.spec["restoreFrom"] = from;
        sim.settle();
        sim.claims.get_mut(&0).unwrap().folder = None;
        sim.members = vec![];
        pass_by(&mut sim);
        let (_, reason, message) = condition(&sim.status, "Available");
        assert_eq!(reason, "QuorumLost");
        assert_eq!(message.contains("newest state"), is_warned, "{message}");
    }
}

#[test]
fn a_group_that_is_added_later_may_start_empty_unlike_those_of_the_first_day() {
    let spec = json!({
        "storage": {"size": "10Gi"},
        "groups": [{"name": "broker-a"}, {"name": "broker-b"}],
        "restoreFrom": {"url": "s3://b/p"}
    });
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let of_second = |status: &RaftClusterStatus| {
        let input = Input {
            cluster: &cluster,
            invalid: None,
            status,
            world: &world(&leader_and_followers()),
            refused: &[],
            failures: &[],
            now: now(),
        };
        let status = plan(input).unwrap().status;
        let is_later = status.groups[1].restore.as_ref().unwrap().added_later;
        (is_later, status)
    };
    assert!(of_second(&settled()).0);
    // It stays so when the first group is formed before the second.
    let (is_later, status) = of_second(&RaftClusterStatus::default());
    assert!(!is_later && !of_second(&status).0);

    let mut sim = restoring(1, false, ArchiveLookup::Nothing);
    pass_by(&mut sim);
    sim.status.groups[0].restore.as_mut().unwrap().added_later = true;
    sim.settle();
    assert_eq!(sim.steps, ["form"]);
}

proptest! {
    /// Wherever operators die, pods are deleted and the bucket fails, a group with an archive is never formed empty.
    #[test]
    fn an_archive_is_restored_whatever_is_interrupted(
        shape in 0..SHAPES.len(),
        turns in proptest::collection::vec((0_u8..3, any::<bool>(), 0_u32..12), 0..40),
    ) {
        let (mode, replicas) = SHAPES[shape];
        let mut sim = restoring(replicas, true, down());
        sim.spec["mode"] = json!(mode);
        for (ends_early, is_up, deleted) in turns {
            sim.bucket = Some(if is_up { found(1) } else { down() });
            sim.pods.remove(&deleted);
            sim.turn();
            sim.pass(ends_early);
        }
        sim.bucket = Some(found(1));
        sim.settle();
        prop_assert!(!sim.steps.contains(&"form".to_owned()));
        prop_assert_eq!(record(&sim).phase, RestorePhase::Restored);
    }
}

#[test]
fn a_group_waits_for_its_import_and_asks_no_bucket() {
    for (mode, replicas) in SHAPES {
        let mut sim = Sim::new(replicas);
        sim.spec["mode"] = json!(mode);
        sim.spec["restoreFrom"] = json!({"import": true});
        until_download(&mut sim);
        let (status, reason, message) = condition(&sim.status, "Ready");
        assert_eq!((status, reason), ("False", "AwaitingImport"));
        assert!(
            message.contains("port 5557 of orders-broker-a-0"),
            "{message}"
        );
        sim.settle();
        assert_eq!(sim.steps[0], "restore 0");
        assert_eq!(record(&sim).phase, RestorePhase::Restored);
    }
}
