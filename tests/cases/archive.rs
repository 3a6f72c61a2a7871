//! The archive in cases that random lives rarely reach. `sim/archive.rs` has the checks.

use std::sync::Arc;

use raftmq_archive::{Goal, Outline};
use raftmq_telemetry::status::ArchiveStatus;
use raftmq_tests::sim::{
    archive::{Archiving, Archivist, RETENTION_MS, catch_up, promises, restoring::Restore},
    bucket::{SimBucket, Trouble},
    client::Client,
    cluster::{Cluster, STEP_MS},
    drain::drain,
    history::Outcome,
    image::Crash,
    master_slave::master,
    net::Way,
    node::{BEGIN_MS, End, Node, NodeSettings},
};

/// Time limit for any operation of a healthy group. Unit: ms.
const SOON_MS: u64 = 30_000;
/// `archiveIntervalMillis`.
const INTERVAL_MS: u64 = 1_000;
/// Longer than the time between two marks, and between two looks of a follower. Unit: ms.
const MARKED_MS: u64 = 8 * INTERVAL_MS;
/// Three brokers that delete closed segments on request.
const SETTINGS: NodeSettings = NodeSettings {
    deletes: true,
    ..NodeSettings::SMALL
};

/// The only member of a restored group.
const ALONE: NodeSettings = NodeSettings {
    nodes: 1,
    ..NodeSettings::SMALL
};

#[track_caller]
fn passes<T>(checked: Result<T, String>) -> T {
    assert_eq!(checked.as_ref().err(), None);
    checked.expect("no error")
}

/// A group with an archive, and a topic with one queue in which message N has offset N.
struct Group {
    cluster: Cluster,
    archivist: Archivist,
    bucket: SimBucket,
    sent: u64,
}

impl Group {
    /// Returns a group whose archive has some segments.
    fn new(seed: u64) -> Self {
        let mut group = Self::of(Cluster::new(SETTINGS, seed), SimBucket::new(seed), 0);
        assert!(group.ask(async |mut client, leader| client.create_topic(&leader, 1).await));
        group.send(40);
        group.catch_up();
        group
    }

    fn of(mut cluster: Cluster, bucket: SimBucket, sent: u64) -> Self {
        let archiving = Archiving {
            bucket: bucket.clone(),
            interval_ms: INTERVAL_MS,
        };
        Self {
            archivist: Archivist::new(&mut cluster, archiving, sent),
            cluster,
            bucket,
            sent,
        }
    }

    /// Returns a group with the same URL in another network. It has copies of these disks, which have the first
    /// `entries` and `sent` messages of this group.
    fn beside(&self, settings: NodeSettings, disks: &[Node], (entries, sent): (u64, u64)) -> Self {
        let mut cluster = Cluster::new(settings, self.cluster.now_ms);
        cluster.now_ms = self.cluster.now_ms;
        let beginning = self
            .cluster
            .ledger
            .lock()
            .expect("no panic")
            .beginning(entries);
        *cluster.ledger.lock().expect("no panic") = beginning;
        for (node, from) in cluster.nodes.iter_mut().zip(disks) {
            node.restore(from.disk().files());
        }
        Self::of(cluster, self.bucket.clone(), sent)
    }

    /// Starts the broker of a finished restore, which must have this many messages.
    fn restored(&self, restore: &Restore, sent: u64) -> Self {
        passes(restore.compare(&self.cluster, None));
        let entries = restore.plan().expect("a plan").end.at.next_index;
        let disks = std::slice::from_ref(&restore.node);
        let mut restored = self.beside(ALONE, disks, (entries, sent));
        restored.send(1);
        restored
    }

    fn leader(&mut self) -> usize {
        let serves = |cluster: &mut Cluster| {
            let status = master(cluster).and_then(|at| cluster.nodes[at].status());
            status.is_some_and(|status| status.ready)
        };
        assert!(self.cluster.step_until(SOON_MS, serves));
        master(&self.cluster).expect("a leader")
    }

    /// Runs a client against the leader.
    fn ask<T: Send + 'static, F>(&mut self, work: impl FnOnce(Client, String) -> F) -> T
    where
        F: Future<Output = T> + Send + 'static,
    {
        let leader = self.leader();
        let client = Client::new(Arc::clone(&self.cluster.clients_net));
        let work = work(client, self.cluster.nodes[leader].client_address());
        let done = self.cluster.await_client(SOON_MS, work);
        done.expect("a client that ends")
    }

    /// Sends messages, of which 16 fill a segment.
    fn send(&mut self, count: u64) {
        let ids = self.sent..self.sent + count;
        self.sent = ids.end;
        self.ask(async move |mut client, leader| {
            let padding = format!("padding\u{1}{}\u{2}", "x".repeat(4_000));
            for id in ids {
                let sent = client.send_as(&leader, 0, id, &padding).await;
                assert_eq!(sent.map(|place| place.queue_offset), Outcome::Done(id));
            }
        });
    }

    /// Pulls all messages that the leader has, and returns the offset of the first.
    fn pull_all(&mut self) -> u64 {
        let (net, sent) = (Arc::clone(&self.cluster.clients_net), self.sent);
        let drained = self.ask(async move |_, leader| drain(net, &leader, &[sent]).await);
        let (first, ids) = passes(drained).queues.remove(&0).expect("a queue");
        assert_eq!(ids, (first..sent).collect::<Vec<_>>());
        first
    }

    fn wait(&mut self, ms: u64) {
        self.cluster.step_until(ms, |_| false);
    }

    /// Like [`Self::wait`], with the checks of each step.
    fn watch(&mut self, ms: u64) {
        let archivist = &mut self.archivist;
        self.cluster.step_until(ms, |cluster| {
            passes(archivist.watch(cluster));
            false
        });
    }

    fn catch_up(&mut self) -> String {
        passes(catch_up(&mut self.cluster))
    }

    fn outline(&self, id: &str) -> Outline {
        let mut outlines = passes(promises::outlines(&self.bucket)).into_iter();
        let found = outlines.find(|outline| outline.timeline.id == id);
        found.expect("a timeline")
    }

    fn timelines(&self) -> usize {
        self.bucket.keys("/timelines/").len()
    }

    fn status(&self, at: usize) -> ArchiveStatus {
        self.cluster.nodes[at]
            .archive_status()
            .expect("it serves, with an archive")
    }

    /// Returns the address at which the log of each node begins.
    fn log_starts(&self) -> Vec<u64> {
        let admins = self.cluster.nodes.iter().filter_map(Node::admin);
        admins.map(|admin| admin.log_start()).collect()
    }

    /// Asks all nodes to delete their closed segments.
    fn purge(&mut self) {
        let brokers = self.cluster.brokers.lock().expect("no panic").clone();
        self.ask(async move |mut client, _| {
            for broker in brokers {
                client.delete_expired(&broker).await;
            }
        });
        self.wait(2_000);
    }

    /// Keeps the leader's disk nearly full, until its log begins after an address.
    fn press_beyond(&mut self, physical: u64) {
        let (leader, archivist) = (self.leader(), &mut self.archivist);
        assert!(self.cluster.step_until(SOON_MS, |cluster| {
            let node = &cluster.nodes[leader];
            node.disk()
                .set_quota(Some(node.disk().used_bytes() * 100 / 87));
            passes(archivist.watch(cluster));
            node.admin()
                .is_some_and(|admin| admin.log_start() > physical)
        }));
        self.cluster.heal();
    }

    /// Makes a backup that never expires, and returns its name.
    fn back_up(&mut self) -> String {
        let before = self.archivist.kept().len();
        self.archivist.back_up(&self.cluster, 0);
        let is_made = |_: &mut Cluster| self.archivist.kept().len() > before;
        assert!(self.cluster.step_until(SOON_MS, is_made));
        self.archivist.kept().remove(before).1.name
    }

    fn restore(&self, id: &str, goal: Goal) -> Result<Restore, String> {
        let mut restore = Restore::begin(&self.bucket.frozen(), id, goal, 1);
        restore.finish()?;
        restore.compare(&self.cluster, None).map(|()| restore)
    }

    fn check(&mut self) {
        passes(self.archivist.check_all(&mut self.cluster));
        passes(self.archivist.check_end(&mut self.cluster));
    }
}

/// Lets two groups take messages and run at the same time.
fn run_both(one: &mut Group, other: &mut Group, seconds: u64) {
    for _ in 0..seconds {
        one.send(1);
        other.send(2);
        let from_ms = one.cluster.now_ms.max(other.cluster.now_ms);
        for until_ms in (from_ms..from_ms + 1_000).step_by(STEP_MS as usize) {
            one.wait(until_ms - one.cluster.now_ms);
            other.wait(until_ms - other.cluster.now_ms);
        }
    }
}

#[test]
fn local_retention_waits_for_a_bucket_that_is_down_and_sends_do_not() {
    let mut group = Group::new(1);
    let id = group.catch_up();
    group.wait(MARKED_MS);
    group.bucket.trouble(Trouble::Outage, None);
    let archived = group.outline(&id).end().0;
    group.send(60);
    group.watch(MARKED_MS);
    group.purge();
    let starts = group.log_starts();
    assert!(
        starts.iter().all(|start| (1..=archived).contains(start)),
        "{starts:?} {archived}"
    );
    let leader = group.leader();
    let status = group.status(leader);
    assert!(
        status.lag_ms >= MARKED_MS && status.lag_bytes >= 60 * 4_000,
        "{status:?}"
    );
    assert!(status.problem.contains("a simulated failure"), "{status:?}");
    group.bucket.heal();
    group.catch_up();
    group.watch(MARKED_MS);
    group.purge();
    assert!(group.log_starts().iter().all(|start| *start > archived));
    group.check();
}

#[test]
fn a_full_disk_does_not_wait_and_the_archive_goes_on_after_a_gap() {
    let mut group = Group::new(2);
    let (name, id) = (group.back_up(), group.catch_up());
    group.bucket.trouble(Trouble::Outage, None);
    let archived = group.outline(&id).end().0;
    group.send(60);
    group.press_beyond(archived);
    group.bucket.heal();
    group.send(1);
    assert_eq!(group.catch_up(), id);
    let (outline, leader) = (group.outline(&id), group.leader());
    let gaps: Vec<_> = outline.gaps.iter().map(|gap| (gap.from, gap.to)).collect();
    assert_eq!(gaps, [(archived, group.log_starts()[leader])]);
    assert_eq!((outline.windows().len(), group.status(leader).gaps), (2, 1));
    passes(group.restore(&id, Goal::Backup(name)));
    passes(group.restore(&id, Goal::Offset(archived)));
    let refused = group.restore(&id, Goal::Offset(archived + 1)).unwrap_err();
    assert!(refused.contains("no base"), "{refused}");
    group.check();
}

#[test]
fn a_gap_stays_recorded_while_the_mark_after_it_may_still_arrive() {
    let mut group = Group::new(3);
    let id = group.catch_up();
    group.bucket.hold("/log/");
    group.bucket.hold("/mark_");
    group.send(60);
    group.press_beyond(group.outline(&id).end().0);
    group.watch(MARKED_MS);
    assert_eq!(group.outline(&id).gaps.len(), 1);
    // The next leader has the whole log.
    let leader = group.leader();
    group.cluster.nodes[leader].kill(End::Killed);
    group.watch(MARKED_MS);
    assert!(group.bucket.release("/mark_") > 0);
    passes(promises::verify(&group.bucket, &group.outline(&id)));
    group.bucket.let_pass("/log/");
    group.bucket.let_pass("/mark_");
    group.cluster.heal();
    group.send(1);
    group.check();
}

#[test]
fn a_deposed_leader_uploads_nothing_of_its_own_and_its_late_uploads_do_no_harm() {
    let mut group = Group::new(4);
    let (id, old) = (group.catch_up(), group.leader());
    group.bucket.hold("/log/");
    for _ in 0..3 {
        group.send(7);
        group.watch(2 * INTERVAL_MS);
    }
    group.bucket.let_pass("/log/");
    group.bucket.hold("/mark_");
    let own = group.cluster.nodes[old].id;
    for other in (1..=3).filter(|other| *other != own) {
        let cut = Way {
            cut: true,
            ..Way::default()
        };
        group.cluster.network.set_way(own, other, cut);
        group.cluster.network.set_way(other, own, cut);
    }
    // It stores these, and cannot commit them.
    for id in 1_000..1_030 {
        let mut client = Client::new(Arc::clone(&group.cluster.clients_net));
        let broker = group.cluster.nodes[old].client_address();
        let padding = format!("padding\u{1}{}\u{2}", "x".repeat(8_000));
        let send = async move { client.send_as(&broker, 0, id, &padding).await };
        group.cluster.with_clients(|| tokio::spawn(send));
    }
    group.watch(MARKED_MS);
    group.bucket.let_pass("/mark_");
    assert_ne!(group.leader(), old);
    group.send(20);
    group.watch(MARKED_MS);
    assert!(group.bucket.release("/log/") > 1 && group.bucket.release("/mark_") > 0);
    group.cluster.heal();
    group.watch(MARKED_MS);
    group.send(1);
    assert_eq!((group.catch_up(), group.timelines()), (id, 1));
    group.check();
}

#[test]
fn a_group_and_its_copy_with_the_same_url_end_up_in_timelines_of_their_own() {
    for seed in 0..4 {
        let mut group = Group::new(seed);
        let (name, shared) = (group.back_up(), group.catch_up());
        for node in &mut group.cluster.nodes {
            node.kill(End::Killed);
        }
        let mut copy = group.beside(SETTINGS, &group.cluster.nodes, (u64::MAX, group.sent));
        group.cluster.heal();
        run_both(&mut group, &mut copy, 40);
        let timelines = group.timelines();
        run_both(&mut group, &mut copy, 15);
        assert_eq!(group.timelines(), timelines, "seed {seed}");
        assert_ne!(group.catch_up(), copy.catch_up(), "seed {seed}");
        passes(group.restore(&shared, Goal::Backup(name)));
        for one in [&mut group, &mut copy] {
            let id = one.catch_up();
            passes(promises::verify(&one.bucket, &one.outline(&id)));
            passes(one.restore(&id, Goal::End));
            assert_eq!(promises::chooses(&one.bucket, &id), Ok(false));
        }
    }
}

#[test]
fn a_group_leaves_a_timeline_in_which_its_copy_has_left_slices_and_no_mark() {
    let mut group = Group::new(2);
    let shared = group.catch_up();
    group.wait(2 * MARKED_MS);
    let slices = group.bucket.keys("/log/").len();
    group.bucket.hold("/mark_");
    let mut copy = group.beside(SETTINGS, &group.cluster.nodes, (u64::MAX, group.sent));
    copy.send(20);
    copy.wait(2 * INTERVAL_MS);
    assert!(group.bucket.keys("/log/").len() > slices && group.timelines() == 1);
    group.bucket.let_pass("/mark_");
    group.send(1);
    group.wait(2 * MARKED_MS);
    let id = group.catch_up();
    assert_ne!(id, shared);
    passes(promises::verify(&group.bucket, &group.outline(&id)));
    passes(group.restore(&id, Goal::End));
}

#[test]
fn a_group_whose_objects_are_deleted_uploads_its_log_again() {
    let parts = [
        "/log/",
        "/log/00000000000000000000.",
        "/base_",
        "/mark_",
        "/meta/",
        "/timelines/",
        "",
    ];
    // Either the next mark or the next pass of the upkeep notices it.
    for (part, after_ms) in parts
        .into_iter()
        .flat_map(|part| [(part, 12_000), (part, 15_000)])
    {
        println!("{part:?} is deleted after {after_ms} ms");
        let mut group = Group::new(5);
        group.wait(after_ms);
        assert!(group.bucket.remove(part) > 0);
        group.send(20);
        group.wait(3 * MARKED_MS);
        let id = group.catch_up();
        passes(promises::verify(&group.bucket, &group.outline(&id)));
        assert_eq!(promises::chooses(&group.bucket, &id), Ok(true));
        passes(group.restore(&id, Goal::End));
        // Followers find it too, or their retention would wait for ever.
        group.purge();
        assert!(group.log_starts().iter().all(|start| *start > 0));
    }
}

#[test]
fn retention_deletes_everything_old_but_what_a_backup_needs() {
    let mut group = Group::new(6);
    let mut name = None;
    for round in 0..4 {
        group.send(40);
        group.catch_up();
        group.purge();
        name = name.or((round == 1).then(|| group.back_up()));
    }
    let (id, slices) = (group.catch_up(), group.bucket.keys("/log/").len());
    group.watch(RETENTION_MS + 3 * MARKED_MS);
    let (outline, leader) = (group.outline(&id), group.leader());
    assert_eq!(
        outline.windows()[0].base.at.physical,
        group.log_starts()[leader]
    );
    assert_eq!((outline.bases.len(), outline.stretches().len()), (2, 2));
    assert!(group.bucket.keys("/log/").len() < slices);
    group.check();
    let backup = passes(group.restore(&id, Goal::Backup(name.expect("a backup"))));
    assert!(group.restored(&backup, 120).pull_all() > 80);
}

#[test]
fn a_window_that_began_while_the_clock_was_behind_is_restored_beside_an_older_backup() {
    let mut group = Group::new(11);
    group.back_up();
    for round in 0..4 {
        group.send(20);
        group.wait(INTERVAL_MS);
        group.send(1);
        group.catch_up();
        // The base gets an earlier time than the newest entry before it.
        if round == 3 {
            group
                .cluster
                .nodes
                .iter()
                .for_each(|node| node.set_clock(-3_000));
        }
        group.purge();
    }
    group.watch(RETENTION_MS + 3 * MARKED_MS);
    let id = group.catch_up();
    let window = group.outline(&id).windows()[0];
    assert_eq!(window.base.at.physical, group.log_starts()[0]);
    let restore = passes(group.restore(&id, Goal::Time(window.from_ms)));
    assert!(restore.plan().unwrap().end.at.physical < window.base.valid_from);
}

#[test]
fn a_clone_beside_the_original_harms_neither_it_nor_its_archive() {
    let mut group = Group::new(7);
    let (name, id) = (group.back_up(), group.catch_up());
    group.send(30);
    let restore = passes(group.restore(&id, Goal::Backup(name.clone())));
    let mut clone = group.restored(&restore, 40);
    run_both(&mut group, &mut clone, 30);
    assert_eq!((group.pull_all(), clone.pull_all()), (0, 0));
    assert_eq!((group.catch_up(), group.timelines()), (id.clone(), 2));
    passes(group.restore(&id, Goal::Backup(name)));
    for one in [&mut group, &mut clone] {
        let id = one.catch_up();
        passes(promises::verify(&one.bucket, &one.outline(&id)));
        passes(one.restore(&id, Goal::End));
        assert_eq!(promises::chooses(&one.bucket, &id), Ok(false));
    }
}

#[test]
fn a_survivor_that_lacks_archived_entries_begins_a_timeline_and_leaves_the_old_one() {
    let mut group = Group::new(8);
    group.wait(INTERVAL_MS);
    let status = group.cluster.nodes[0].status().expect("it serves");
    group.cluster.nodes[0].kill(End::Killed);
    group.wait(MARKED_MS);
    group.send(30);
    let old = group.catch_up();
    let entries = status.last_index.expect("a log") + 1;
    let mut survivor = group.beside(ALONE, &group.cluster.nodes, (entries, 40));
    let line = format!("raftOnlySurvivor={}", status.incarnation);
    survivor.cluster.nodes[0].lines.push(line);
    survivor.send(5);
    let new = survivor.catch_up();
    assert_ne!(new, old);
    assert_eq!(promises::chooses(&group.bucket, &new), Ok(true));
    passes(survivor.restore(&new, Goal::End));
    let before = passes(group.restore(&old, Goal::End));
    assert_eq!(group.restored(&before, 70).pull_all(), 0);
}

#[test]
fn a_standby_follows_across_purges_and_power_cuts_and_is_promoted_without_the_bucket() {
    let mut group = Group::new(9);
    let mut standby = Restore::standby(&group.bucket, 9);
    let mut follow = |group: &mut Group, crash: Option<Crash>| {
        crash.into_iter().for_each(|crash| standby.interrupt(crash));
        let ended = (group.cluster).step_until(2 * MARKED_MS, |_| {
            standby.run(STEP_MS).map(passes).is_some()
        });
        assert!(!ended);
    };
    for round in 0..8 {
        follow(&mut group, (round % 2 == 1).then_some(Crash::Some(round)));
        group.send(40);
        group.catch_up();
        group.purge();
    }
    follow(&mut group, None);
    assert!(group.bucket.keys("/log/00000000000000000000.").is_empty());
    let sent = group.sent;
    group.bucket.trouble(Trouble::Outage, None);
    group.send(3);
    standby.promote().unwrap();
    passes(standby.finish());
    let first = group.restored(&standby, sent).pull_all();
    assert!((sent - 40..sent).contains(&first), "{first} of {sent}");
}

#[test]
fn a_restore_resumes_after_a_power_cut_at_every_write() {
    let mut group = Group::new(10);
    group.purge();
    group.send(30);
    let id = group.catch_up();
    let frozen = group.bucket.frozen();
    for writes in 0.. {
        let mut is_cut = false;
        for (seed, crash) in (writes..).zip([Crash::Lost, Crash::Kept, Crash::Some(writes)]) {
            println!("{crash:?} after {writes} writes");
            let mut restore = Restore::begin(&frozen, &id, Goal::End, seed);
            is_cut |= restore.lose_power_after(writes, crash);
            passes(restore.finish());
            passes(restore.compare(&group.cluster, None));
            if crash == Crash::Some(writes) {
                group.restored(&restore, 70).pull_all();
            }
        }
        if !is_cut {
            assert!(writes > 20);
            break;
        }
    }
}

#[test]
fn a_moment_stays_restorable_and_the_same_when_the_clocks_are_set_back() {
    // An idle group has only marks to tell its time; a busy one has slices that no mark covers yet.
    for last_messages in [0, 5] {
        let mut group = Group::new(31);
        group.wait(MARKED_MS);
        group.send(last_messages);
        let id = group.catch_up();
        let (moment, sent) = (group.outline(&id).windows()[0].until_ms, group.sent);
        for node in &group.cluster.nodes {
            node.set_clock(-3_600_000);
        }
        for _ in 0..4 {
            group.send(20);
            group.wait(MARKED_MS);
        }
        let mut restore = Restore::begin(&group.bucket.frozen(), &id, Goal::Time(moment), 1);
        passes(restore.finish());
        group.restored(&restore, sent);
    }
}

#[test]
fn a_restore_goes_past_messages_that_were_stamped_ahead() {
    let mut group = Group::new(32);
    for clock_ms in [0, 86_400_000, 0] {
        for node in &group.cluster.nodes {
            node.set_clock(clock_ms);
        }
        group.wait(MARKED_MS);
        group.send(10);
        group.wait(MARKED_MS);
    }
    let (moment, sent) = (BEGIN_MS + group.cluster.now_ms, group.sent);
    group.wait(MARKED_MS);
    group.send(5);
    group.wait(MARKED_MS);
    let id = group.catch_up();
    let mut restore = Restore::begin(&group.bucket.frozen(), &id, Goal::Time(moment), 1);
    passes(restore.finish());
    group.restored(&restore, sent);
}

#[test]
fn a_restore_does_not_go_on_to_messages_that_were_stamped_behind() {
    let mut group = Group::new(33);
    group.send(10);
    group.wait(MARKED_MS);
    let (moment, sent) = (BEGIN_MS + group.cluster.now_ms, group.sent);
    for clock_ms in [0, -86_400_000, 0, 0, 0] {
        for node in &group.cluster.nodes {
            node.set_clock(clock_ms);
        }
        group.wait(MARKED_MS);
        group.send(10);
    }
    let id = group.catch_up();
    let mut restore = Restore::begin(&group.bucket.frozen(), &id, Goal::Time(moment), 1);
    passes(restore.finish());
    group.restored(&restore, sent);
}
