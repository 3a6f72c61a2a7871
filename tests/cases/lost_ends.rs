//! A node that restarts with less of the log than its leader counts as acknowledged: after a power cut with
//! `ASYNC_FLUSH`, from a disk that lost synced data, or from an older copy of its volume. It catches up under the same
//! leader; only with `SYNC_FLUSH` does it withhold its vote meanwhile.

use std::{path::PathBuf, sync::Arc};

use raftmq_config::FlushDiskType;
use raftmq_store::{CommitLog, LogConfig, end_guard};
use raftmq_tests::sim::{
    client::Client,
    cluster::Cluster,
    disk::SimDisk,
    history::Outcome,
    image::Crash,
    net::Way,
    node::{End, Node, NodeSettings},
};

/// Time limit until a cluster accepts messages. Unit: ms.
const READY_MS: u64 = 15_000;
/// Time limit for a node to start and catch up with a few entries. Unit: ms.
const CATCH_UP_MS: u64 = 10_000;
/// Messages that the other two nodes commit while the node is down.
const MEANWHILE: u64 = 5;

type Files = Vec<(PathBuf, Vec<u8>)>;

struct Group {
    cluster: Cluster,
    sent: u64,
}

impl Group {
    fn start(flush: FlushDiskType, seed: u64) -> Self {
        let settings = NodeSettings {
            flush,
            ..NodeSettings::SMALL
        };
        let mut group = Self {
            cluster: Cluster::new(settings, seed),
            sent: 0,
        };
        group.create_topic(0);
        group
    }

    /// Waits for a leader that creates the topic, through one node.
    fn create_topic(&mut self, through: usize) {
        let net = Arc::clone(&self.cluster.clients_net);
        let broker = self.cluster.nodes[through].client_address();
        let created = (0..READY_MS / 1_000).any(|_| {
            let (net, broker) = (Arc::clone(&net), broker.clone());
            let task = async move { Client::new(net).create_topic(&broker, 1).await };
            self.cluster.await_client(3_000, task) == Some(true)
        });
        assert!(created, "no leader");
    }

    /// Sends messages through a node; all must be acknowledged.
    fn send(&mut self, through: usize, count: u64) {
        for _ in 0..count {
            let net = Arc::clone(&self.cluster.clients_net);
            let broker = self.cluster.nodes[through].client_address();
            let id = self.sent;
            let task = async move { Client::new(net).send(&broker, 0, id).await };
            let outcome = self.cluster.await_client(5_000, task);
            assert!(matches!(outcome, Some(Outcome::Done(_))), "{outcome:?}");
            self.sent += 1;
        }
    }

    fn leader(&self) -> (usize, u64) {
        leader_of(&self.cluster).unwrap()
    }

    fn last(&self, at: usize) -> Option<u64> {
        self.cluster.nodes[at].status()?.last_index
    }

    /// Waits until all nodes have applied the leader's log; the leader must stay the same.
    fn catch_up(&mut self, leader: usize) {
        let term = self.leader().1;
        let done = self.cluster.step_until(CATCH_UP_MS, |cluster| {
            let status = |at: usize| cluster.nodes[at].status();
            let end = status(leader).and_then(|status| status.last_index);
            (0..3).all(|at| status(at).is_some_and(|status| status.applied_index == end))
        });
        let ends: Vec<_> = (0..3).map(|at| self.last(at)).collect();
        assert!(done, "ends of the logs: {ends:?}; {:?}", self.cluster.ends);
        assert_eq!(self.leader(), (leader, term), "another leader");
        assert_eq!(self.cluster.ends, [], "no process may end");
    }
}

#[test]
fn a_follower_catches_up_under_the_same_leader_after_a_power_cut_with_async_flush() {
    let mut group = Group::start(FlushDiskType::AsyncFlush, 1);
    let (leader, _) = group.leader();
    let follower = (leader + 1) % 3;
    group.catch_up(leader);
    group.send(leader, 20);
    let had = group.last(follower).unwrap();
    group.cluster.nodes[follower].kill(End::PowerCut(Crash::Lost));
    let kept = last_on_disk(&mut group.cluster.nodes[follower]);
    assert!(kept < had, "{kept} of {had} are left: nothing was lost");
    group.send(leader, MEANWHILE);
    group.cluster.restart_at(follower, group.cluster.now_ms);
    group.catch_up(leader);
}

#[test]
fn a_member_that_kept_more_than_the_others_takes_their_log_after_a_power_cut_with_async_flush() {
    let mut group = Group::start(FlushDiskType::AsyncFlush, 9);
    let (kept, _) = group.leader();
    // By then the log has recorded where it began.
    group.cluster.step_until(1_000, |_| false);
    group.catch_up(kept);
    let others = [(kept + 1) % 3, (kept + 2) % 3];
    let synced = others.map(|at| {
        let mut files = Files::new();
        let node = &mut group.cluster.nodes[at];
        node.kill(End::Killed);
        node.edit_files(|now| files.clone_from(now));
        node.start();
        group.catch_up(kept);
        files
    });
    group.send(kept, 20);
    group.catch_up(kept);
    // By then it has recorded the commit index.
    group.cluster.step_until(2_000, |_| false);
    for node in &mut group.cluster.nodes {
        node.kill(End::Killed);
    }
    for (at, files) in others.into_iter().zip(synced) {
        let node = &mut group.cluster.nodes[at];
        node.edit_files(|now| *now = files);
        node.start();
    }
    let elected = (group.cluster).step_until(READY_MS, |cluster| leader_of(cluster).is_some());
    assert!(elected, "no leader of two");
    let (leader, _) = group.leader();
    group.send(leader, MEANWHILE);
    let had = log_on_disk(&mut group.cluster.nodes[kept], everything);
    group.cluster.nodes[kept].start();
    group.catch_up(leader);
    let disk = SimDisk::of_files(group.cluster.nodes[kept].disk().files());
    let config = LogConfig::new(Node::segments().join("truncated-1"));
    let (aside, ..) = CommitLog::open(Arc::new(disk), config, None).unwrap();
    let last = aside.last_id().expect("nothing was set aside");
    let entries = aside
        .read(aside.first_index(), last.index + 1, u64::MAX)
        .unwrap();
    let payloads = entries.iter().rev().map(|entry| entry.payload.to_vec());
    assert!(
        payloads
            .take(20)
            .eq(had.into_iter().rev().take(20).map(|entry| entry.1))
    );
}

impl Group {
    /// Starts a group in which all nodes know the formation id, and returns its leader and the two followers.
    fn established(seed: u64) -> (Self, [usize; 3]) {
        let mut group = Self::start(FlushDiskType::SyncFlush, seed);
        group.cluster.step_until(2_000, |_| false);
        let (leader, _) = group.leader();
        (group, [0, 1, 2].map(|step| (leader + step) % 3))
    }

    fn wipe(&mut self, at: usize) {
        self.cluster.nodes[at].kill(End::Killed);
        self.cluster.nodes[at].restore(Files::new());
    }

    /// Starts the last node. All must become ready, and the queue must end after the acknowledged messages.
    fn heals_with(&mut self, at: usize) {
        self.cluster.nodes[at].start();
        let is_ready = |node: &Node| node.status().is_some_and(|status| status.ready);
        let healed = self
            .cluster
            .step_until(READY_MS, |cluster| cluster.nodes.iter().all(is_ready));
        assert!(
            healed,
            "{:?}",
            self.cluster
                .nodes
                .iter()
                .map(Node::status)
                .collect::<Vec<_>>()
        );
        let net = Arc::clone(&self.cluster.clients_net);
        let broker = self.cluster.nodes[at].client_address();
        let end = async move { Client::new(net).end(&broker, 0).await };
        assert_eq!(self.cluster.await_client(5_000, end), Some(Some(self.sent)));
    }
}

#[test]
fn a_wiped_node_elects_nobody_while_the_only_complete_log_is_away() {
    for wiped_first in [false, true] {
        let (mut group, [complete, wiped, behind]) = Group::established(10);
        group.cluster.nodes[behind].kill(End::Killed);
        group.send(complete, 20);
        group.cluster.nodes[complete].kill(End::Killed);
        group.wipe(wiped);
        for at in if wiped_first {
            [wiped, behind]
        } else {
            [behind, wiped]
        } {
            group.cluster.nodes[at].start();
            let elected = group
                .cluster
                .step_until(READY_MS, |cluster| leader_of(cluster).is_some());
            assert!(!elected);
        }
        let status = group.cluster.nodes[wiped].status().unwrap();
        let missing = format!(
            "n{} does not answer",
            group.cluster.nodes[complete].raft_id() - 1
        );
        assert!(
            status.not_ready_reason.as_ref().unwrap().contains(&missing),
            "{status:?}"
        );
        group.heals_with(complete);
    }
}

#[test]
fn a_wiped_node_gives_no_quorum_to_a_leader_that_was_replaced_while_paused() {
    let (mut group, [stale, wiped, complete]) = Group::established(11);
    group.cluster.pause(stale, 600_000);
    let hosts = [stale, wiped, complete].map(|at| group.cluster.nodes[at].id);
    for other in &hosts[1..] {
        let cut = Way {
            cut: true,
            ..Way::default()
        };
        group.cluster.network.set_way(*other, hosts[0], cut);
    }
    group.cluster.step_until(5_000, |_| false);
    group.send(complete, 20);
    group.cluster.nodes[complete].kill(End::Killed);
    group.wipe(wiped);
    group
        .cluster
        .network
        .set_way(hosts[1], hosts[0], Way::default());
    group.cluster.pause(stale, 0);
    group.cluster.nodes[wiped].start();
    group.cluster.step_until(2 * READY_MS, |_| false);
    assert!(group.last(wiped) <= Some(0), "it follows the stale leader");
    group.cluster.free_ways();
    group.heals_with(complete);
}

#[test]
fn a_node_that_stopped_before_it_saved_the_formation_id_is_not_taken_for_a_wiped_one() {
    let (mut group, [leader, early, gone]) = Group::established(13);
    group.send(leader, 5);
    group.catch_up(leader);
    group.cluster.nodes[gone].kill(End::Killed);
    let node = &mut group.cluster.nodes[early];
    node.kill(End::Killed);
    node.edit_files(|files| {
        let before = files.len();
        files.retain(|(path, _)| !path.ends_with("formation"));
        assert_eq!(files.len(), before - 1);
    });
    node.start();
    let is_ready = |cluster: &mut Cluster| {
        let status = cluster.nodes[early].status();
        status.is_some_and(|status| status.ready)
    };
    assert!(group.cluster.step_until(READY_MS, is_ready));
    group.send(early, 1);
}

#[test]
fn all_nodes_can_be_wiped_in_turn_as_soon_as_the_last_one_is_ready() {
    let (mut group, nodes) = Group::established(12);
    for at in nodes {
        group.send(at, 20);
        group.wipe(at);
        group.heals_with(at);
    }
}

#[test]
fn a_follower_with_an_older_copy_of_its_volume_is_guarded_until_it_has_caught_up() {
    let mut group = Group::start(FlushDiskType::SyncFlush, 2);
    let (leader, _) = group.leader();
    let follower = (leader + 1) % 3;
    group.send(leader, 5);
    group.catch_up(leader);
    let node = &mut group.cluster.nodes[follower];
    node.kill(End::Killed);
    let mut older = Files::new();
    node.edit_files(|files| older.clone_from(files));
    node.start();
    group.catch_up(leader);
    group.send(leader, 20);
    group.catch_up(leader);
    let node = &mut group.cluster.nodes[follower];
    node.kill(End::Killed);
    node.edit_files(|files| *files = older);
    group.send(leader, MEANWHILE);
    group.cluster.nodes[follower].start();
    // The node notices as soon as the leader connects.
    let mut was_guarded = false;
    group.cluster.step_until(CATCH_UP_MS, |cluster| {
        was_guarded |= log_on_disk(&mut cluster.nodes[follower], |log| log.is_guarded());
        was_guarded
    });
    assert!(
        was_guarded,
        "it votes, though it acknowledged what it lacks"
    );
    group.catch_up(leader);
    let ended = group.cluster.step_until(CATCH_UP_MS, |cluster| {
        !log_on_disk(&mut cluster.nodes[follower], |log| log.is_guarded())
    });
    assert!(ended, "it has everything and does not vote");
}

#[test]
fn a_node_that_stops_records_that_all_of_its_log_is_synced() {
    let mut group = Group::start(FlushDiskType::SyncFlush, 2);
    let (leader, _) = group.leader();
    let follower = (leader + 1) % 3;
    group.send(leader, 20);
    group.catch_up(leader);
    let node = &mut group.cluster.nodes[follower];
    let end = log_on_disk(node, CommitLog::max_physical);
    assert!(node.synced_watermark() < end, "recorded before the stop");
    node.ask_to_stop();
    let is_gone = |cluster: &mut Cluster| !cluster.nodes[follower].is_up();
    assert!(group.cluster.step_until(CATCH_UP_MS, is_gone));
    assert_eq!(group.cluster.nodes[follower].synced_watermark(), end);
}

/// A group in which one node is guarded and another one, the leader, never returns.
struct Left {
    group: Group,
    guarded: usize,
}

impl Left {
    /// `later_term`: whether there was an election after the guarded node's last acknowledgement.
    fn new(later_term: bool, seed: u64) -> Self {
        let mut group = Group::start(FlushDiskType::SyncFlush, seed);
        let (leader, term) = group.leader();
        let guarded = (leader + 1) % 3;
        group.send(leader, 5);
        group.catch_up(leader);
        let node = &mut group.cluster.nodes[guarded];
        node.kill(End::Killed);
        node.edit_files(guard);
        if later_term {
            group.cluster.nodes[leader].kill(End::Killed);
            group.cluster.nodes[leader].start();
            let elected = group.cluster.step_until(READY_MS, |cluster| {
                leader_of(cluster).is_some_and(|(_, later)| later > term)
            });
            assert!(elected, "no leader of two");
        }
        let (leader, _) = group.leader();
        group.send(leader, MEANWHILE);
        group.cluster.nodes[leader].kill(End::Killed);
        group.cluster.nodes[guarded].start();
        Self { group, guarded }
    }

    fn has_leader(&mut self) -> bool {
        let cluster = &mut self.group.cluster;
        cluster.step_until(READY_MS, |cluster| leader_of(cluster).is_some())
    }
}

#[test]
fn a_guarded_node_helps_one_that_ends_in_a_later_term() {
    let mut left = Left::new(true, 3);
    assert!(
        left.has_leader(),
        "the third node has everything for certain"
    );
    let (leader, _) = left.group.leader();
    assert_ne!(leader, left.guarded, "a guarded node does not stand");
    left.group.send(leader, 1);
}

#[test]
fn a_guarded_node_helps_nobody_who_may_lack_what_is_lost_but_on_the_word_of_an_operator() {
    let mut left = Left::new(false, 4);
    assert!(!left.has_leader(), "the third node may lack something");
    let node = &mut left.group.cluster.nodes[left.guarded];
    node.kill(End::Killed);
    node.edit_files(|files| {
        let disk = SimDisk::of_files(files.clone());
        assert!(end_guard(&disk, &Node::segments()).unwrap());
        *files = disk.files();
    });
    node.start();
    assert!(left.has_leader(), "nothing keeps it from voting");
}

#[test]
fn a_node_that_voted_in_a_later_term_is_not_kept_out_when_it_starts_again() {
    let mut group = Group::start(FlushDiskType::SyncFlush, 6);
    let (leader, term) = group.leader();
    let follower = (leader + 1) % 3;
    group.send(leader, 5);
    group.catch_up(leader);
    let node = &mut group.cluster.nodes[follower];
    node.kill(End::Killed);
    // It was a candidate and lost: the others still have their leader.
    let id = node.raft_id();
    let vote = [(term + 1).to_le_bytes(), id.to_le_bytes()].concat();
    let vote = [vote, vec![0]].concat();
    node.edit_files(|files| edit_log(files, |log| log.save_vote(&vote).unwrap()));
    node.start();
    let follows = |cluster: &Cluster| {
        let status = cluster.nodes[follower].status()?;
        let (_, now) = leader_of(cluster)?;
        (now > term && status.term == now && status.leader_id.is_some()).then_some(())
    };
    let done = (group.cluster).step_until(CATCH_UP_MS, |cluster| follows(cluster).is_some());
    assert!(done, "{:?}", group.cluster.nodes[follower].status());
    let (leader, _) = group.leader();
    group.send(follower, 1);
    group.catch_up(leader);
}

#[test]
fn a_group_that_was_formed_anew_and_the_log_of_the_old_one_stay_apart() {
    let mut group = Group::start(FlushDiskType::SyncFlush, 7);
    group.send(0, 30);
    let (leader, _) = group.leader();
    group.catch_up(leader);
    // All nodes are down, and two restart with empty disks.
    for node in &mut group.cluster.nodes {
        node.kill(End::Killed);
    }
    for node in &mut group.cluster.nodes[1..] {
        node.edit_files(Files::clear);
        node.start();
    }
    group.create_topic(1);
    let kept = log_on_disk(&mut group.cluster.nodes[0], everything);
    group.cluster.nodes[0].start();
    // The new log outgrows the old one: by then, equal ids refer to different messages.
    group.send(1, 2 * kept.len() as u64);
    let told = group.cluster.step_until(CATCH_UP_MS, |cluster| {
        let status = cluster.nodes[0].status();
        let reason = status.and_then(|status| status.not_ready_reason.clone());
        reason.is_some_and(|reason| reason.contains("formed anew"))
    });
    assert!(told, "{:?}", group.cluster.nodes[0].status());
    assert_eq!(log_on_disk(&mut group.cluster.nodes[0], everything), kept);
    // With an empty disk as well, it can join the group.
    let node = &mut group.cluster.nodes[0];
    node.kill(End::Killed);
    node.edit_files(Files::clear);
    node.start();
    let (leader, _) = group.leader();
    group.catch_up(leader);
}

#[test]
fn nodes_with_empty_disks_form_no_group_while_another_one_has_the_log() {
    let mut group = Group::start(FlushDiskType::SyncFlush, 8);
    group.send(0, 30);
    let (leader, _) = group.leader();
    group.catch_up(leader);
    for node in &mut group.cluster.nodes {
        node.kill(End::Killed);
    }
    let kept = last_on_disk(&mut group.cluster.nodes[0]);
    for (at, node) in group.cluster.nodes.iter_mut().enumerate() {
        if at > 0 {
            node.edit_files(Files::clear);
        }
        node.start();
    }
    // The topic exists, so this is the old log.
    let elected = (group.cluster).step_until(READY_MS, |cluster| leader_of(cluster).is_some());
    assert!(elected, "no leader");
    let (leader, _) = group.leader();
    group.send(1, 1);
    group.catch_up(leader);
    assert!(group.last(1) > Some(kept));
}

/// Returns index and payload of every entry.
fn everything(log: &CommitLog) -> Vec<(u64, Vec<u8>)> {
    let entries = log.read(0, u64::MAX, u64::MAX).unwrap();
    let entry = |entry: raftmq_store::StoredEntry| (entry.id.index, entry.payload.to_vec());
    entries.into_iter().map(entry).collect()
}

/// Returns the position and term of a node that considers itself the leader.
fn leader_of(cluster: &Cluster) -> Option<(usize, u64)> {
    (0..3).find_map(|at| {
        let status = cluster.nodes[at].status()?;
        (status.leader_id == Some(status.node_id)).then_some((at, status.term))
    })
}

/// Marks a log as one that lost its end.
fn guard(files: &mut Files) {
    edit_log(files, |log| log.begin_guard().unwrap());
}

/// Changes the log of a stopped node.
fn edit_log(files: &mut Files, work: impl FnOnce(&CommitLog)) {
    let disk = Arc::new(SimDisk::of_files(files.clone()));
    let config = LogConfig {
        segment_bytes: 64 << 10,
        ..LogConfig::new(Node::segments())
    };
    let (log, ..) = CommitLog::open(Arc::clone(&disk) as _, config, None).unwrap();
    work(&log);
    drop(log);
    *files = disk.files();
}

/// Opens a copy of the log on a node's disk and inspects it.
fn log_on_disk<T>(node: &mut Node, look: impl FnOnce(&CommitLog) -> T) -> T {
    let config = LogConfig {
        segment_bytes: node.segment_bytes(),
        ..LogConfig::new(Node::segments())
    };
    let disk = Arc::new(SimDisk::of_files(node.disk().files()));
    let (log, ..) = CommitLog::open(disk, config, None).unwrap();
    look(&log)
}

/// Returns the index of the last entry on the disk of a machine that is switched off.
fn last_on_disk(node: &mut Node) -> u64 {
    log_on_disk(node, |log| log.last_id().map_or(0, |id| id.index))
}
