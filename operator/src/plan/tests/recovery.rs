//! A group that has lost its quorum for good continues with one broker after a person has accepted the loss.

use super::sim::Sim;
use super::*;

/// Two of three disks are lost, and their pods have restarted with empty ones.
fn with_two_lost_disks() -> Sim {
    let mut sim = Sim::settled(3);
    for ordinal in [0, 1] {
        sim.claims.get_mut(&ordinal).unwrap().folder = None;
    }
    sim.told.clear();
    pass_by(&mut sim);
    sim
}

fn pass_by(sim: &mut Sim) {
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
}

#[test]
fn the_status_says_who_has_most_and_what_to_confirm_and_nothing_is_done() {
    let sim = with_two_lost_disks();
    let (status, reason, message) = condition(&sim.status, "Available");
    assert_eq!((status, reason), ("False", "QuorumLost"));
    for words in [
        "because orders-broker-a-0, orders-broker-a-1 lost their volumes",
        "orders-broker-a-2 has most of what is left, all messages up to physical offset 500",
        "`kubectl annotate --overwrite pod orders-broker-a-2 raftmq.io/recover=lose-after-500 -n mq`",
    ] {
        assert!(message.contains(words), "{message}");
    }
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
    assert!(
        sim.told
            .iter()
            .any(|one| one.warning && one.reason == "QuorumLost")
    );
}

#[test]
fn the_survivor_goes_on_alone_and_the_others_come_as_new_members() {
    let mut sim = with_two_lost_disks();
    sim.pods.get_mut(&2).unwrap().recover = Some("lose-after-500".to_owned());
    sim.settle();
    let claim = |ordinal| format!("delete claim {}", pod(ordinal));
    assert_eq!(
        sim.steps,
        [
            "recover 2",
            &claim(0),
            "delete 0",
            &claim(1),
            "delete 1",
            "learner 4",
            "learner 5",
            "voters [3, 4, 5]"
        ]
    );
    let group = &sim.status.groups[0];
    assert_eq!(group.recovery, None);
    let founders = &group.bootstrap.as_ref().unwrap().members;
    assert_eq!((founders.len(), founders[0].node_id), (1, 3));
}

#[test]
fn another_word_or_another_broker_changes_nothing() {
    let mut sim = with_two_lost_disks();
    for (ordinal, word) in [(2, "true"), (2, "lose-after-499"), (0, "lose-after-500")] {
        for pod in sim.pods.values_mut() {
            pod.recover = None;
        }
        sim.pods.get_mut(&ordinal).unwrap().recover = Some(word.to_owned());
        pass_by(&mut sim);
        assert!(sim.steps.is_empty(), "{word}: {:?}", sim.steps);
        let (_, reason, message) = condition(&sim.status, "Progressing");
        assert_eq!(reason, "LossNotAccepted");
        assert!(message.contains("orders-broker-a-2 has most"), "{message}");
    }
}

#[test]
fn a_group_that_has_its_quorum_goes_on_without_a_recovery() {
    let mut sim = Sim::settled(3);
    sim.pods.get_mut(&2).unwrap().recover = Some("lose-after-500".to_owned());
    pass_by(&mut sim);
    sim.claims.get_mut(&1).unwrap().folder = None;
    pass_by(&mut sim);
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
}

#[test]
fn a_group_that_has_lost_all_disks_begins_anew_when_somebody_accepts_it() {
    for (mode, replicas) in [("Raft", 1), ("Raft", 3), ("MasterSlave", 2)] {
        let mut sim = Sim::settled_in(mode, replicas);
        for claim in sim.claims.values_mut() {
            claim.folder = None;
        }
        sim.members.clear();
        pass_by(&mut sim);
        let (_, reason, message) = condition(&sim.status, "Available");
        assert_eq!(reason, "QuorumLost", "{mode}: {message}");
        let (_, words) = message
            .split_once("pod orders-broker-a-0 raftmq.io/recover=")
            .unwrap();
        let words = words.trim_end_matches(" -n mq`").to_owned();
        // The consent for another folder does not count.
        for word in ["true", "lose-all-i0"] {
            sim.pods.get_mut(&0).unwrap().recover = Some(word.to_owned());
            pass_by(&mut sim);
            assert!(sim.steps.is_empty(), "{mode}: {:?}", sim.steps);
        }
        sim.pods.get_mut(&0).unwrap().recover = Some(words);
        sim.settle();
        assert_eq!(sim.steps, ["form"], "{mode}");
    }
}

#[test]
fn an_operator_that_dies_on_the_way_is_followed_by_one_that_goes_on() {
    for ends_early in [1, 2] {
        let mut sim = with_two_lost_disks();
        sim.pods.get_mut(&2).unwrap().recover = Some("lose-after-500".to_owned());
        for number in 0..60 {
            sim.turn();
            sim.pass(if number % 2 == 0 { ends_early } else { 0 });
        }
        sim.settle();
        let recovered = sim.steps.iter().filter(|step| *step == "recover 2");
        assert_eq!(recovered.count(), 1, "{:?}", sim.steps);
    }
}

#[test]
fn the_longest_log_is_that_of_the_later_term() {
    let mut views = [1, 2].map(|id| {
        let mut view = formed(id, Role::Follower);
        (view.ready, view.last_index, view.log_end) = (false, 90, 9_000);
        view
    });
    (views[1].last_term, views[1].last_index, views[1].log_end) = (2, 80, 8_000);
    views[1].newest_message_ms = 1_700_000_000_000;
    for view in &mut views {
        view.members.extend((4..=5).map(|id| Member {
            id,
            address: format!("pod-{id}:40911"),
            incarnation: format!("i{id}"),
            votes: true,
        }));
    }
    let mut world = world(&views);
    let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
    pods.get_mut(&pod(0)).unwrap().recover = Some("true".to_owned());
    let plan = pass(&settled(), &world);
    let plan = pass(&plan.status, &world);
    let (_, reason, message) = condition(&plan.status, "Progressing");
    assert_eq!(reason, "LossNotAccepted");
    let words = "orders-broker-a-1 has most of what is left, all messages up to physical offset 8000, the \
                 newest of 2023-11-14T22:13:20Z";
    assert!(message.contains(words), "{message}");
}

#[test]
fn copied_volumes_wait_for_the_one_step_that_the_status_names() {
    let at = |id: u64, namespace: &str| {
        format!(
            "orders-broker-a-{}.orders-broker-a-peers.{namespace}.svc:40911",
            id - 1
        )
    };
    let views = [1, 2, 3].map(|id| {
        let mut view = formed(id, Role::Follower);
        (view.ready, view.raft_address) = (false, at(id, "mq"));
        view.purged_index = if id == 2 { 0 } else { 3 };
        for member in &mut view.members {
            member.address = at(member.id, "production");
        }
        view
    });
    let early = pass(&settled(), &world(&views[..2]));
    assert!(!condition(&early.status, "Available").2.contains("annotate"));
    let mut world = world(&views);
    let plan = pass(&settled(), &world);
    let (_, reason, message) = condition(&plan.status, "Available");
    assert_eq!(reason, "VolumesCopied");
    assert!(
        message.contains("pod orders-broker-a-1 raftmq.io/recover=copy-i2`"),
        "{message}"
    );
    assert_eq!(plan.status.groups[0].recovery, None);
    let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
    pods.get_mut(&pod(1)).unwrap().recover = Some("copy-i2".to_owned());
    let plan = pass(&plan.status, &world);
    assert_eq!(plan.status.groups[0].recovery.as_ref().unwrap().pod, pod(1));
}
