//! A member that lacks a backlog, as after an upgrade, must not cost the group the last copy.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_tests::sim::client::Client;
use raftmq_tests::sim::cluster::Cluster;
use raftmq_tests::sim::history::Outcome;
use raftmq_tests::sim::membership::Membership;
use raftmq_tests::sim::node::End;

use crate::leaders::{leader, with_client};
use crate::unequal_disks::{BUSY, UNREAD, beginning, group_with, problem, send};

/// Time for an election, and for several looks at what a member lacks. Unit: ms.
const SOON_MS: u64 = 20_000;
/// The messages of [`group`] that nobody has read.
const BACKLOG: u64 = 14;

/// Returns a group with a backlog in its closed segments and much free space, its leader and its followers.
fn group(seed: u64) -> (Cluster, usize, [usize; 2]) {
    group_with(
        seed,
        [UNREAD; BACKLOG as usize].into_iter().chain([BUSY; 30]),
    )
}

/// Gives a member a wrong clock, so that it leads only if a consumer asks for what it has.
fn disqualify(cluster: &mut Cluster, at: usize) {
    cluster.nodes[at].set_clock(600_000);
    cluster.step_until(SOON_MS, |_| false);
    assert_ne!(leader(cluster), Some(at));
}

fn restart(cluster: &mut Cluster, members: &[usize]) {
    for &at in members {
        cluster.nodes[at].kill(End::Killed);
        cluster.restart_at(at, cluster.now_ms + 100);
    }
    cluster.step_until(5_000, |_| false);
}

/// Makes these members purge their closed segments without a copy.
fn drop_old_segments(cluster: &mut Cluster, members: &[usize]) {
    let expiry = ["fileReservedTime=0", "unreadRetention=0"];
    for &at in members {
        cluster.nodes[at].lines.extend(expiry.map(str::to_owned));
    }
    restart(cluster, members);
    for &at in members {
        let mut client = Client::new(Arc::clone(&cluster.clients_net));
        let broker = cluster.nodes[at].client_address();
        cluster.await_client(SOON_MS, async move { client.delete_expired(&broker).await });
        cluster.nodes[at]
            .lines
            .retain(|line| !expiry.contains(&line.as_str()));
    }
    cluster.step_until(8_000, |_| false);
    restart(cluster, members);
    for &at in members {
        assert_eq!(beginning(cluster, at, UNREAD), BACKLOG);
    }
}

fn commit(cluster: &mut Cluster, offset: u64) {
    let committed = with_client(cluster, async move |mut client, broker| {
        client.commit(&broker, (0, UNREAD), offset).await
    });
    assert_eq!(committed, Outcome::Done(()));
}

fn transfer(cluster: &mut Cluster, to: usize) {
    let (from, id) = (leader(cluster).unwrap(), cluster.nodes[to].raft_id());
    cluster.ask(from, SOON_MS, async move |admin| {
        admin.transfer_leader(Some(id)).await
    });
    assert!(cluster.step_until(1_000, |cluster| leader(cluster) == Some(to)));
}

pub(crate) fn remove(cluster: &mut Cluster, at: usize, force: bool) -> Result<(), String> {
    assert!(cluster.step_until(SOON_MS, |cluster| leader(cluster).is_some()));
    // The leader must have heard the others.
    cluster.step_until(500, |_| false);
    let others = (0..cluster.nodes.len()).filter(|other| *other != at);
    let voters = BTreeSet::from_iter(others.map(|other| cluster.nodes[other].raft_id()));
    let leads = leader(cluster).unwrap();
    let answer = cluster.ask(leads, SOON_MS, async move |admin| {
        let changed = admin.change_membership(voters, None, force).await;
        changed.map_err(|error| error.to_string())
    });
    answer.unwrap()
}

/// Returns a group in which only the leader has the backlog, that leader and its followers.
fn group_with_one_holder(seed: u64) -> (Cluster, usize, [usize; 2]) {
    let (mut cluster, holder, lacking) = group(seed);
    for at in lacking {
        drop_old_segments(&mut cluster, &[at]);
    }
    assert_eq!(leader(&cluster), Some(holder));
    (cluster, holder, lacking)
}

#[test]
fn a_member_that_lacks_a_backlog_says_so_and_gives_the_lead_back_unasked() {
    let (mut cluster, holder, [lacking, _]) = group_with_one_holder(1);
    transfer(&mut cluster, lacking);
    cluster.step_until(SOON_MS, |_| false);
    assert_eq!(leader(&cluster), Some(holder));
    assert!(problem(&cluster, lacking, "BacklogMissing").is_some());
    assert_eq!(problem(&cluster, holder, "BacklogMissing"), None);
    commit(&mut cluster, BACKLOG);
    cluster.step_until(SOON_MS, |_| false);
    assert_eq!(problem(&cluster, lacking, "BacklogMissing"), None);
}

#[test]
fn the_last_holder_leaves_only_by_force_or_when_the_backlog_is_consumed() {
    for force in [false, true] {
        let (mut cluster, holder, _) = group_with_one_holder(2);
        let expected = "has the last copy of up to 14 unconsumed messages";
        let as_leader = remove(&mut cluster, holder, false).unwrap_err();
        assert!(as_leader.contains(expected), "{as_leader}");
        disqualify(&mut cluster, holder);
        let as_follower = remove(&mut cluster, holder, false).unwrap_err();
        assert!(as_follower.contains(expected), "{as_follower}");
        cluster.nodes[holder].kill(End::Killed);
        let as_silent = remove(&mut cluster, holder, false).unwrap_err();
        assert!(as_silent.contains("may have the last copy"), "{as_silent}");
        if !force {
            commit(&mut cluster, BACKLOG);
        }
        assert_eq!(remove(&mut cluster, holder, force), Ok(()));
    }
}

#[test]
fn one_of_two_holders_may_leave() {
    for leads in [true, false] {
        let (mut cluster, holder, [lacking, other]) = group(3);
        drop_old_segments(&mut cluster, &[lacking]);
        if !leads {
            // Each clock is wrong in its own way.
            disqualify(&mut cluster, other);
            cluster.nodes[holder].set_clock(-600_000);
            cluster.step_until(SOON_MS, |_| false);
            if leader(&cluster) != Some(lacking) {
                transfer(&mut cluster, lacking);
            }
        }
        assert_eq!(remove(&mut cluster, holder, false), Ok(()));
    }
}

/// Returns a group and a stopped member that has the backlog. The others have purged beyond the end of its log while the
/// backlog was consumed, and then the offset has gone back.
fn group_with_a_member_far_behind() -> (Cluster, usize) {
    let (mut cluster, leads, [behind, other]) = group(4);
    cluster.nodes[behind].kill(End::Killed);
    for _ in 0..30 {
        assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    }
    commit(&mut cluster, BACKLOG);
    drop_old_segments(&mut cluster, &[leads, other]);
    cluster.step_until(SOON_MS, |_| false);
    commit(&mut cluster, 0);
    (cluster, behind)
}

fn is_ready(cluster: &Cluster, at: usize) -> bool {
    cluster.nodes[at]
        .status()
        .is_some_and(|status| status.ready)
}

#[test]
fn no_snapshot_replaces_the_last_copy() {
    let (mut cluster, behind) = group_with_a_member_far_behind();
    // After a restart, they cannot tell this from a backlog that they have left under an earlier release.
    restart(&mut cluster, &[(behind + 1) % 3, (behind + 2) % 3]);
    cluster.restart_later(behind);
    cluster.step_until(10 * SOON_MS, |_| false);
    assert_eq!(cluster.nodes[behind].admin().unwrap().log_start(), 0);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    commit(&mut cluster, BACKLOG);
    cluster.step_until(SOON_MS, |_| false);
    assert!(is_ready(&cluster, behind));
    assert_eq!(beginning(&mut cluster, behind, UNREAD), BACKLOG);
}

#[test]
fn an_offset_that_goes_back_after_the_purge_holds_up_no_snapshot_and_no_removal() {
    for returns in [true, false] {
        let (mut cluster, behind) = group_with_a_member_far_behind();
        if returns {
            cluster.restart_later(behind);
            cluster.step_until(SOON_MS, |_| false);
            assert!(is_ready(&cluster, behind));
            assert_eq!(beginning(&mut cluster, behind, UNREAD), BACKLOG);
        } else {
            assert_eq!(remove(&mut cluster, behind, false), Ok(()));
        }
    }
}

#[test]
fn a_new_member_gets_the_messages_that_the_leader_lacks_although_no_offset_waits_for_them() {
    let (mut cluster, _, [lacking, _]) = group_with(5, []);
    for queue in [UNREAD; BACKLOG as usize].into_iter().chain([BUSY; 30]) {
        let id = cluster.now_ms;
        let sent = with_client(&mut cluster, async move |mut client, broker| {
            let padding = format!("padding\u{1}{}\u{2}", "x".repeat(8_000));
            client.send_as(&broker, queue, id, &padding).await
        });
        assert!(matches!(sent, Outcome::Done(_)));
    }
    drop_old_segments(&mut cluster, &[lacking]);
    transfer(&mut cluster, lacking);
    assert!(cluster.grow(1));
    assert!(cluster.step_until(3 * SOON_MS, |cluster| Membership::is_complete(cluster)));
    assert!(cluster.step_until(SOON_MS, |cluster| is_ready(cluster, 3)));
    assert_eq!(beginning(&mut cluster, 3, UNREAD), 0);
}
