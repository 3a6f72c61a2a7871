//! A small backlog stays at every member, whichever disks of the group are short of space.

use std::{path::Path, sync::Arc};

use raftmq_remoting::{body::SubscriptionGroupConfig, request};
use raftmq_store::Disk as _;
use raftmq_tests::sim::client::{Client, group_name};
use raftmq_tests::sim::cluster::Cluster;
use raftmq_tests::sim::history::Outcome;
use raftmq_tests::sim::image::Crash;
use raftmq_tests::sim::membership::Membership;
use raftmq_tests::sim::net::Way;
use raftmq_tests::sim::node::{End, NodeSettings};
use raftmq_tests::sim::scenario::mishaps::purge_alone;

use crate::last_copies::remove;
use crate::leaders::{leader, with_client};

/// The queue that nobody reads, and the one that is consumed at once.
pub(crate) const UNREAD: u32 = 0;
pub(crate) const BUSY: u32 = 1;
/// Time for many passes of retention. Unit: ms.
const PATIENCE_MS: u64 = 45_000;
/// The file of another program.
const FILLER: &str = "/filler";

pub(crate) fn send(cluster: &mut Cluster, queue: u32) -> Outcome<()> {
    let id = cluster.now_ms;
    with_client(cluster, async move |mut client, broker| {
        let padding = format!("padding\u{1}{}\u{2}", "x".repeat(8_000));
        match client.send_as(&broker, queue, id, &padding).await {
            Outcome::Done(place) => {
                let next = if queue == BUSY {
                    place.queue_offset + 1
                } else {
                    0
                };
                client.commit(&broker, (0, queue), next).await
            }
            Outcome::Refused => Outcome::Refused,
            Outcome::Unknown => Outcome::Unknown,
        }
    })
}

/// Returns a group with a backlog in its oldest segment, its leader and its followers.
fn group(seed: u64) -> (Cluster, usize, [usize; 2]) {
    group_with(seed, [UNREAD; 14].into_iter().chain([BUSY; 220]))
}

/// The same with one message for each of `queues`.
pub(crate) fn group_with(
    seed: u64,
    queues: impl IntoIterator<Item = u32>,
) -> (Cluster, usize, [usize; 2]) {
    let mut cluster = Cluster::new(NodeSettings::SMALL, seed);
    // The reserve for checkpoints gets its size at the start.
    for node in &cluster.nodes {
        node.disk().set_quota(Some(7 << 19));
    }
    cluster.configure(vec!["cleanFileForciblyEnable=true".to_owned()]);
    with_client(&mut cluster, async |mut client, broker| {
        assert!(client.create_topic(&broker, 2).await);
        let group = request::put_group(&SubscriptionGroupConfig::new(group_name(0).as_str()));
        assert!(client.call(&broker, group).await.is_ok());
    });
    for queue in queues {
        assert_eq!(send(&mut cluster, queue), Outcome::Done(()));
    }
    let leads = leader(&cluster).unwrap();
    (cluster, leads, [(leads + 1) % 3, (leads + 2) % 3])
}

fn fill_to(cluster: &Cluster, at: usize, percent: u64) {
    let disk = cluster.nodes[at].disk();
    disk.set_quota(Some(disk.used_bytes() * 100 / percent));
}

/// Returns the first offset of a queue at a member.
pub(crate) fn beginning(cluster: &mut Cluster, at: usize, queue: u32) -> u64 {
    let mut client = Client::new(Arc::clone(&cluster.clients_net));
    let broker = cluster.nodes[at].client_address();
    let asked = async move { client.begin_of_own(&broker, queue).await };
    cluster.await_client(PATIENCE_MS, asked).flatten().unwrap()
}

fn beginnings(cluster: &mut Cluster, queue: u32) -> [u64; 3] {
    std::array::from_fn(|at| beginning(cluster, at, queue))
}

/// Returns the message of a problem that a member reports.
pub(crate) fn problem(cluster: &Cluster, at: usize, reason: &str) -> Option<String> {
    let mut problems = cluster.nodes[at].admin()?.problems().into_iter();
    Some(problems.find(|one| one.reason == reason)?.message)
}

fn cut_off(cluster: &Cluster, at: usize) {
    let cut = Way {
        cut: true,
        ..Way::default()
    };
    for other in [1, 2].map(|step| cluster.nodes[(at + step) % 3].id) {
        cluster.network.set_way(cluster.nodes[at].id, other, cut);
        cluster.network.set_way(other, cluster.nodes[at].id, cut);
    }
}

#[test]
fn sends_wait_for_two_followers_with_small_disks() {
    let (mut cluster, leads, followers) = group(1);
    fill_to(&cluster, leads, 10);
    for at in followers {
        fill_to(&cluster, at, 70);
    }
    // Three times as fast as a member purges.
    for _ in 0..1_500 {
        assert_ne!(send(&mut cluster, BUSY), Outcome::Unknown);
        cluster.step_until(30, |_| false);
    }
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    let busy = beginnings(&mut cluster, BUSY);
    assert!(followers.iter().all(|at| busy[*at] > 400), "{busy:?}");
}

#[test]
fn a_leader_without_room_for_packs_makes_way_although_all_disks_are_full() {
    let (mut cluster, old, followers) = group(2);
    fill_to(&cluster, old, 100);
    for at in followers {
        fill_to(&cluster, at, 91);
    }
    cluster.step_until(PATIENCE_MS, |_| false);
    assert_ne!(leader(&cluster), Some(old));
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
}

#[test]
fn a_full_member_that_is_cut_off_gives_up_nothing() {
    for is_leader in [false, true] {
        let (mut cluster, leads, [follower, _]) = group(3);
        let at = if is_leader { leads } else { follower };
        cut_off(&cluster, at);
        fill_to(&cluster, at, 95);
        cluster.step_until(PATIENCE_MS, |_| false);
        cluster.free_ways();
        cluster.step_until(PATIENCE_MS, |_| false);
        assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
        assert!(beginnings(&mut cluster, BUSY)[at] > 0);
    }
}

#[test]
fn the_last_running_copy_stays_until_a_missing_voter_is_back() {
    for hands_over in [false, true] {
        let (mut cluster, holder, [short, away]) = group(4);
        assert_eq!(purge_alone(&mut cluster, short), Ok(true));
        cluster.nodes[away].kill(End::Killed);
        if hands_over {
            let to = Some(cluster.nodes[short].raft_id());
            cluster.ask(holder, PATIENCE_MS, async move |admin| {
                admin.transfer_leader(to).await
            });
        }
        fill_to(&cluster, holder, 100);
        cluster.step_until(PATIENCE_MS, |_| false);
        assert_eq!(
            leader(&cluster),
            Some(if hands_over { short } else { holder })
        );
        let committed = with_client(&mut cluster, async |mut client, broker| {
            client.commit(&broker, (0, BUSY), 219).await
        });
        assert_eq!(committed, Outcome::Done(()));
        cluster.restart_later(away);
        cluster.step_until(2 * PATIENCE_MS, |_| false);
        assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
        assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    }
}

#[test]
fn a_full_follower_keeps_its_copy_because_the_leader_may_die_before_a_missing_voter_is_back() {
    let (mut cluster, old, [full, away]) = group(5);
    fill_to(&cluster, old, 10);
    cluster.nodes[away].kill(End::Killed);
    fill_to(&cluster, full, 100);
    cluster.step_until(2 * PATIENCE_MS, |_| false);
    assert_eq!(beginning(&mut cluster, full, UNREAD), 0);
    cluster.nodes[old].kill(End::Killed);
    cluster.restart_later(away);
    cluster.step_until(2 * PATIENCE_MS, |_| false);
    for at in [full, away] {
        assert_eq!(beginning(&mut cluster, at, UNREAD), 0);
    }
    cluster.restart_later(old);
    cluster.step_until(2 * PATIENCE_MS, |_| false);
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
}

/// Returns a group whose followers have long been unable to copy the backlog, its leader and those followers.
fn group_with_full_followers(seed: u64) -> (Cluster, usize, [usize; 2]) {
    let (mut cluster, leads, followers) = group(seed);
    fill_to(&cluster, leads, 10);
    // The disks fill up while the log rests.
    cluster.step_until(5_000, |_| false);
    for at in followers {
        fill_to(&cluster, at, 100);
    }
    cluster.step_until(2 * PATIENCE_MS, |_| false);
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Refused);
    (cluster, leads, followers)
}

#[test]
fn two_full_followers_keep_their_copies_because_the_leader_may_die() {
    let (mut cluster, old, followers) = group_with_full_followers(6);
    cluster.nodes[old].kill(End::Killed);
    for at in followers {
        fill_to(&cluster, at, 70);
    }
    cluster.step_until(PATIENCE_MS, |_| false);
    for _ in 0..400 {
        assert_ne!(send(&mut cluster, BUSY), Outcome::Unknown);
        cluster.step_until(400, |_| false);
    }
    cluster.restart_later(old);
    cluster.step_until(PATIENCE_MS, |_| false);
    // A snapshot has replaced the old leader's log.
    let busy = beginnings(&mut cluster, BUSY);
    assert!(busy.iter().all(|first| *first > 220), "{busy:?}");
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
}

#[test]
fn consumers_that_catch_up_free_two_full_followers() {
    let (mut cluster, ..) = group_with_full_followers(7);
    for next in 1..=14 {
        let committed = with_client(&mut cluster, async move |mut client, broker| {
            client.commit(&broker, (0, UNREAD), next).await
        });
        assert_eq!(committed, Outcome::Done(()));
    }
    cluster.step_until(PATIENCE_MS, |_| false);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
}

/// Lets another program fill a disk up to this usage.
fn add_filler(cluster: &Cluster, at: usize, mebibytes: u64) {
    let disk = cluster.nodes[at].disk();
    let filler = disk.create(Path::new(FILLER)).unwrap();
    let end = (mebibytes << 20) - disk.used_bytes();
    filler.write_all_at(&[1], end).unwrap();
}

/// Returns a group with a backlog that takes nearly all of the log of this many followers, its leader and those followers.
fn crowded_group(count: usize) -> (Cluster, usize, Vec<usize>) {
    let (mut cluster, leads, _) = group(8);
    for node in &cluster.nodes {
        node.disk().set_quota(Some(64 << 20));
    }
    for _ in 0..100 {
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
    }
    let crowded = Vec::from_iter((1..=count).map(|step| (leads + step) % 3));
    // The others are near the watermark too, as in any busy group.
    for at in 0..3 {
        add_filler(&cluster, at, if crowded.contains(&at) { 59 } else { 52 });
    }
    cluster.step_until(3 * PATIENCE_MS, |_| false);
    let busy = beginnings(&mut cluster, BUSY);
    assert!(crowded.iter().all(|at| busy[*at] > 210), "{busy:?}");
    (cluster, leads, crowded)
}

#[test]
fn a_backlog_stays_at_a_follower_whose_log_another_program_has_crowded_out() {
    let (mut cluster, leads, crowded) = crowded_group(1);
    assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    cluster.nodes[leads].kill(End::Killed);
    cluster.step_until(PATIENCE_MS, |_| false);
    assert_eq!(beginning(&mut cluster, crowded[0], UNREAD), 0);
}

#[test]
fn a_backlog_without_room_at_a_quorum_stays_and_its_topic_waits() {
    let (mut cluster, _, crowded) = crowded_group(2);
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    assert_eq!(send(&mut cluster, UNREAD), Outcome::Refused);
    // The other program alone keeps them above the watermark.
    for at in crowded {
        crowd(&cluster, at, 54);
    }
    consume_all(&mut cluster, 114);
}

/// Commits the end of the queue with the backlog, after which its topic must take messages again.
fn consume_all(cluster: &mut Cluster, end: u64) {
    let committed = with_client(cluster, async move |mut client, broker| {
        client.commit(&broker, (0, UNREAD), end).await
    });
    assert_eq!(committed, Outcome::Done(()));
    cluster.step_until(PATIENCE_MS, |_| false);
    assert_eq!(send(cluster, BUSY), Outcome::Done(()));
}

/// Sends messages that nobody reads, and returns how many were stored.
fn pile_up(cluster: &mut Cluster, count: usize) -> u64 {
    let mut stored = 0;
    for _ in 0..count {
        stored += u64::from(send(cluster, UNREAD) == Outcome::Done(()));
        cluster.step_until(400, |_| false);
    }
    stored
}

#[test]
fn a_backlog_stays_whenever_the_other_program_frees_the_space() {
    let (mut cluster, _, crowded) = crowded_group(1);
    // Retention looks once a second, at a measurement that is up to 100 ms old.
    for _ in 0..40 {
        let disk = cluster.nodes[crowded[0]].disk();
        disk.remove(Path::new(FILLER)).unwrap();
        cluster.step_until(1_000, |_| false);
        add_filler(&cluster, crowded[0], 59);
        cluster.step_until(2_025, |_| false);
    }
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
}

fn crowd(cluster: &Cluster, at: usize, mebibytes: u64) {
    let _ = cluster.nodes[at].disk().remove(Path::new(FILLER));
    add_filler(cluster, at, mebibytes);
}

/// Cuts a member off, and cuts its power just after a purge. Until it hears of a leader, it cannot apply its newest copies,
/// so its queue has a hole. Returns the group, that member and the first offset of its busy queue at the restart; `None` if
/// the member had already stored that the copies are committed.
fn group_with_a_hole() -> Option<(Cluster, usize, u64)> {
    let (mut cluster, _, [at, _]) = group(12);
    for node in &cluster.nodes {
        node.disk().set_quota(Some(64 << 20));
    }
    assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
    let status = |cluster: &Cluster| cluster.nodes[at].status().unwrap();
    let newest = status(&cluster).applied_index;
    for _ in 0..20 {
        assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    }
    add_filler(&cluster, at, 59);
    assert!(
        cluster.step_until(2 * PATIENCE_MS, |cluster| status(cluster).purged_index
            >= newest)
    );
    cut_off(&cluster, at);
    cluster.nodes[at].kill(End::PowerCut(Crash::Lost));
    crowd(&cluster, at, 56);
    cluster.restart_later(at);
    assert!(cluster.step_until(PATIENCE_MS, |cluster| cluster.nodes[at].status().is_some()));
    let busy = beginning(&mut cluster, at, BUSY);
    cluster.step_until(PATIENCE_MS, |_| false);
    let unread = beginning(&mut cluster, at, UNREAD);
    assert!([0, 15].contains(&unread), "{unread}");
    (unread > 0).then_some((cluster, at, busy))
}

#[test]
fn a_power_cut_after_a_purge_does_not_cost_the_older_copies() {
    let with_hole = (0..8).find_map(|_| group_with_a_hole());
    let (mut cluster, at, busy) = with_hole.expect("there is no hole");
    assert_eq!(
        beginning(&mut cluster, at, BUSY),
        busy,
        "it could have waited"
    );
    crowd(&cluster, at, 60);
    cluster.step_until(PATIENCE_MS, |_| false);
    assert!(
        beginning(&mut cluster, at, BUSY) > busy,
        "a full disk cannot wait"
    );
    cluster.free_ways();
    cluster.step_until(PATIENCE_MS, |_| false);
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
}

#[test]
fn a_backlog_is_refused_before_it_fills_the_smaller_disks_of_a_quorum() {
    let (mut cluster, leads, followers) = group(9);
    fill_to(&cluster, leads, 10);
    let stored = pile_up(&mut cluster, 400);
    // A follower holds about 350.
    assert!((100..250).contains(&stored), "{stored}");
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    assert!(problem(&cluster, leads, "UnreadAtRisk").is_some());
    assert_eq!(
        followers.map(|at| problem(&cluster, at, "DiskFull")),
        [None, None]
    );
    consume_all(&mut cluster, 14 + stored);
    assert_eq!(problem(&cluster, leads, "UnreadAtRisk"), None);
}

#[test]
fn a_member_with_a_small_disk_keeps_its_backlog_and_falls_behind_until_it_has_space() {
    let (mut cluster, leads, [small, other]) = group(10);
    for at in [leads, other] {
        fill_to(&cluster, at, 10);
    }
    for _ in 0..600 {
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
        cluster.step_until(400, |_| false);
    }
    assert_eq!(beginnings(&mut cluster, UNREAD), [0; 3]);
    let applied = |cluster: &Cluster, at: usize| cluster.nodes[at].status().unwrap().applied_index;
    assert!(applied(&cluster, small) < applied(&cluster, other));
    let full = problem(&cluster, small, "DiskFull").unwrap();
    assert!(full.contains("cannot stand in"), "{full}");
    fill_to(&cluster, small, 10);
    cluster.step_until(PATIENCE_MS, |_| false);
    cluster.nodes[other].kill(End::Killed);
    assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
    assert_eq!(beginning(&mut cluster, small, UNREAD), 0);
}

#[test]
fn no_voter_is_removed_if_a_quorum_would_then_need_a_member_without_room_for_the_backlog() {
    for is_down in [false, true] {
        let (mut cluster, leads, [small, other]) = group(10);
        for at in [leads, other] {
            fill_to(&cluster, at, 10);
        }
        for _ in 0..600 {
            assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
            cluster.step_until(100, |_| false);
        }
        let refusal = remove(&mut cluster, other, false).unwrap_err();
        assert!(refusal.contains("is known to have room"), "{refusal}");
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
        if is_down {
            cluster.nodes[other].kill(End::Killed);
            assert_eq!(remove(&mut cluster, other, false), Err(refusal));
            fill_to(&cluster, small, 10);
            cluster.step_until(PATIENCE_MS, |_| false);
        }
        let leaving = if is_down { other } else { small };
        assert_eq!(remove(&mut cluster, leaving, false), Ok(()));
        assert_eq!(beginning(&mut cluster, leads, UNREAD), 0);
    }
}

#[test]
fn a_member_that_is_down_does_not_count_as_one_with_room() {
    let (mut cluster, leads, [small, other]) = group(10);
    assert!(cluster.grow(2));
    assert!(cluster.step_until(PATIENCE_MS, |cluster| Membership::is_complete(cluster)));
    for at in [leads, other, 3] {
        fill_to(&cluster, at, 10);
    }
    cluster.nodes[4].disk().set_quota(Some(7 << 19));
    for _ in 0..600 {
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
        cluster.step_until(100, |_| false);
    }
    cluster.nodes[small].kill(End::Killed);
    let refusal = remove(&mut cluster, 3, false).unwrap_err();
    assert!(refusal.contains("is known to have room"), "{refusal}");
    assert_eq!(remove(&mut cluster, small, false), Ok(()));
}

#[test]
fn a_voter_of_a_group_with_equal_disks_can_be_removed_while_a_backlog_is_refused() {
    let (mut cluster, ..) = group(9);
    assert!(pile_up(&mut cluster, 300) < 300);
    let leads = leader(&cluster).unwrap();
    assert_eq!(remove(&mut cluster, (leads + 1) % 3, false), Ok(()));
    assert_eq!(beginning(&mut cluster, leads, UNREAD), 0);
}

/// A log that has taken the last byte of a volume is longer than one that stops at the watermark of a larger volume.
#[test]
fn a_stuck_follower_with_a_longer_log_does_not_stop_a_leader_with_a_larger_disk() {
    let (mut cluster, leads, [stuck, _]) = group_with(14, []);
    for node in &cluster.nodes {
        node.disk().set_quota(Some(64 << 20));
    }
    for _ in 0..500 {
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
        cluster.step_until(400, |_| false);
    }
    fill_to(&cluster, stuck, 100);
    for _ in 0..30 {
        assert_eq!(send(&mut cluster, UNREAD), Outcome::Done(()));
        cluster.step_until(400, |_| false);
    }
    let committed = with_client(&mut cluster, async |mut client, broker| {
        client.commit(&broker, (0, UNREAD), 150).await
    });
    assert_eq!(committed, Outcome::Done(()));
    let volume = cluster.nodes[stuck].disk().used_bytes() + (256 << 10);
    cluster.nodes[leads].disk().set_quota(Some(volume));
    cluster.step_until(2 * PATIENCE_MS, |_| false);
    let firsts = beginnings(&mut cluster, UNREAD);
    assert!(firsts.iter().all(|first| *first <= 150), "{firsts:?}");
    consume_all(&mut cluster, 530);
}

#[test]
fn a_purge_that_waits_for_a_follower_outlasts_the_leadership() {
    let (mut cluster, ..) = group(11);
    cluster.configure(Vec::from(
        ["fileReservedTime=0", "unreadRetention=0"].map(str::to_owned),
    ));
    for at in 0..3 {
        cluster.nodes[at].kill(End::Killed);
        cluster.restart_later(at);
    }
    cluster.step_until(PATIENCE_MS, |_| false);
    let old = leader(&cluster).unwrap();
    let purged = |cluster: &Cluster| cluster.nodes[old].status().unwrap().purged_index;
    cluster.pause((old + 1) % 3, 20_000);
    for _ in 0..20 {
        assert_eq!(send(&mut cluster, BUSY), Outcome::Done(()));
    }
    let before = purged(&cluster);
    with_client(&mut cluster, async |mut client, broker| {
        client.delete_expired(&broker).await;
    });
    cluster.step_until(200, |_| false);
    let next = cluster.nodes[(old + 2) % 3].raft_id();
    cluster.ask(old, PATIENCE_MS, |admin| async move {
        admin.transfer_leader(Some(next)).await
    });
    cluster.step_until(1_000, |_| false);
    assert_eq!(purged(&cluster), before, "the purge has not waited");
    assert!(cluster.step_until(PATIENCE_MS, |cluster| purged(cluster) > before));
}
