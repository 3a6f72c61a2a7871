//! The archive in a simulated life: troubles of its bucket, an administrator who makes backups and restores beside the
//! running group, and the checks for a rest. Each rule has an id.

pub mod promises;
pub mod restoring;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use raftmq_archive::{Backup, Goal, Outline};
use raftmq_store::Disk;

use self::restoring::Restore;
use super::bucket::{SimBucket, Trouble};
use super::cluster::{Cluster, STEP_MS};
use super::image::Crash;
use super::master_slave::master;
use super::node::lock;
use super::random::Random;

/// How far back a restore can go. Longer than a call of the bucket can be late, as in reality. Unit: ms.
pub const RETENTION_MS: u64 = 60_000;
/// Time limit until the archive has everything when no fault is left; a call may still hang. Unit: ms.
const CATCH_UP_MS: u64 = 60_000;
/// Time limit until what has expired is deleted. Unit: ms.
const EXPIRE_MS: u64 = 60_000;
/// Interval of the checks for both. Unit: ms.
const LOOK_MS: u64 = 1_000;
/// Mean time between two changes of the bucket's trouble, two backups, and two restores beside the group. Unit: ms.
const MEAN_MS: [u64; 3] = [12_000, 40_000, 60_000];
/// Backups that the administrator keeps.
const BACKUPS_KEPT: usize = 3;
/// For this many objects, one more change of the bucket passes unchecked.
const OBJECTS_PER_CHANGE: u64 = 150;
/// Disk usage from which a broker may delete what the archive lacks; its own limit is 85. Unit: percent.
const PRESSED: u64 = 84;

/// Where and how often brokers archive.
#[derive(Debug, Clone)]
pub struct Archiving {
    pub bucket: SimBucket,
    /// `archiveIntervalMillis`.
    pub interval_ms: u64,
}

/// The backups that were confirmed, each with its timeline; and what was wrong with them.
#[derive(Debug, Default)]
struct Backups {
    kept: Vec<(String, Backup)>,
    problems: Vec<String>,
}

/// See the module documentation.
#[derive(Debug)]
pub struct Archivist {
    pub bucket: SimBucket,
    random: Random,
    /// When each action of [`MEAN_MS`] is next.
    due_ms: [u64; 3],
    backups: Arc<Mutex<Backups>>,
    /// The restore beside the group, when its machine loses power, and what the archive promised when it began.
    beside: Option<(Restore, u64, Vec<String>)>,
    /// Changes of the bucket at the last check of its promises.
    checked: u64,
    /// End of the log when a disk was last nearly full.
    pressed_until: u64,
    /// Number of faults and checks, by kind.
    pub done: BTreeMap<String, u64>,
}

impl Archivist {
    /// Turns on the archive of a cluster that has not started yet.
    pub fn new(cluster: &mut Cluster, archiving: Archiving, seed: u64) -> Self {
        let bucket = archiving.bucket.clone();
        cluster.archive_to(archiving);
        Self {
            bucket,
            random: Random::new(seed),
            due_ms: [0, MEAN_MS[1] / 2, MEAN_MS[2] / 2],
            backups: Arc::default(),
            beside: None,
            checked: 0,
            pressed_until: 0,
            done: BTreeMap::new(),
        }
    }

    fn count(&mut self, what: &str, times: u64) {
        *self.done.entry(what.to_owned()).or_default() += times;
    }

    fn backups(&self) -> MutexGuard<'_, Backups> {
        self.backups.lock().expect("a panic ends the simulation")
    }

    fn is_due(&mut self, action: usize, now_ms: u64) -> bool {
        let is_due = now_ms >= self.due_ms[action];
        if is_due {
            self.due_ms[action] = now_ms + self.random.below(2 * MEAN_MS[action]);
        }
        is_due
    }

    /// Does what is due in this step.
    ///
    /// # Errors
    /// The rule that was broken.
    pub fn act(&mut self, cluster: &Cluster) -> Result<(), String> {
        if self.is_due(0, cluster.now_ms) {
            self.change_trouble(cluster);
        }
        if self.is_due(1, cluster.now_ms) {
            let keep_ms = self.random.below(2) * self.random.below(3 * RETENTION_MS);
            self.back_up(cluster, keep_ms);
        }
        if self.is_due(2, cluster.now_ms) && self.beside.is_none() {
            let outlines = promises::outlines(&self.bucket)?;
            let kind = self.random.below(4);
            let restore = self.choose(&outlines, kind, &self.bucket.clone());
            let cut_ms = cluster.now_ms + self.random.below(2_000);
            self.beside = restore.map(|restore| (restore, cut_ms, promises::scope(&self.bucket)));
        }
        self.restore_beside(cluster)?;
        self.watch(cluster)
    }

    fn change_trouble(&mut self, cluster: &Cluster) {
        let drawn = self.random.below(2 * Trouble::ALL.len() as u64) as usize;
        let Some(trouble) = Trouble::ALL.get(drawn) else {
            return self.bucket.heal();
        };
        let only = master(cluster).filter(|_| self.random.once_in(3));
        let only = only.map(|at| cluster.nodes[at].id);
        tracing::info!(?trouble, only, "the bucket has trouble");
        self.bucket.trouble(*trouble, only);
        self.count(&format!("trouble {trouble:?}"), 1);
    }

    /// Asks the leader for a backup, which must have what it has applied by now (B7), and to delete the oldest one.
    pub fn back_up(&mut self, cluster: &Cluster, keep_ms: u64) {
        let Some(node) = master(cluster).map(|at| &cluster.nodes[at]) else {
            return;
        };
        let applied = node.status().and_then(|status| status.applied_index);
        let (name, backups) = (format!("b{}", cluster.now_ms), Arc::clone(&self.backups));
        let is_full = self.backups().kept.len() >= BACKUPS_KEPT;
        let oldest = is_full.then(|| self.backups().kept.remove(0).1.name);
        node.administrate(|admin| async move {
            if let Ok(created) = admin.create_backup(&name, keep_ms).await {
                let mut backups = backups.lock().expect("a panic ends the simulation");
                if Some(created.backup.at.next_index) <= applied {
                    let problem = format!("B7: {:?} lacks entry {applied:?}", created.backup);
                    backups.problems.push(problem);
                }
                backups.kept.push((created.timeline, created.backup));
            }
            if let Some(oldest) = oldest {
                // It is not checked any more, whether it goes or not.
                let _ = admin.delete_backup(&oldest).await;
            }
        });
    }

    /// Returns the backups that were confirmed, and neither deleted nor expired, each with its timeline.
    pub fn kept(&self) -> Vec<(String, Backup)> {
        let now_ms = self.bucket.clock_ms();
        let mut kept = self.backups().kept.clone();
        kept.retain(|(_, backup)| !(1..=now_ms).contains(&backup.expires_ms));
        kept
    }

    /// Begins a restore to a point that the archive promises: by `kind` an end, a time, an offset or a backup.
    fn choose(&mut self, outlines: &[Outline], kind: u64, bucket: &SimBucket) -> Option<Restore> {
        let mut points = Vec::new();
        for outline in outlines {
            let id = &outline.timeline.id;
            let mut between = |from: u64, to: u64| match self.random.below(8) {
                0 => from,
                1 => to,
                _ => from + self.random.below(to - from + 1),
            };
            for window in outline.windows() {
                let goal = match kind {
                    0 if window.end == outline.end().0 => Goal::End,
                    1 => Goal::Time(between(window.from_ms, window.until_ms)),
                    2 => {
                        let first = window.base.valid_from.max(window.base.at.physical + 1);
                        Goal::Offset(between(first, window.end))
                    }
                    _ => continue,
                };
                points.push((id, goal));
            }
            let backups = outline.backups.iter().filter(|_| kind == 3);
            points.extend(backups.map(|backup| (id, Goal::Backup(backup.name.clone()))));
        }
        let chosen = self.random.below(points.len().max(1) as u64) as usize;
        let (id, goal) = points.into_iter().nth(chosen)?;
        Some(Restore::begin(bucket, id, goal, self.random.number()))
    }

    /// Runs the restore that shares the bucket with the group. It may fail only if its goal can have gone meanwhile. So
    /// can a time that only a clock that was ahead had offered.
    fn restore_beside(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Some((mut restore, cut_ms, scope)) = self.beside.take() else {
            return Ok(());
        };
        if (cut_ms..cut_ms + STEP_MS).contains(&cluster.now_ms) {
            restore.interrupt(Crash::Some(self.random.number()));
            self.count("interrupted restores", 1);
        }
        match restore.run(STEP_MS) {
            None => self.beside = Some((restore, cut_ms, scope)),
            Some(Err(problem))
                if promises::scope(&self.bucket) != scope
                    || (restore.is_ahead && problem.contains("cannot be restored")) =>
            {
                self.count("restores whose goal went away", 1);
            }
            Some(Err(problem)) => return Err(format!("{problem}, beside the group")),
            Some(Ok(())) => {
                restore.compare(cluster, None)?;
                self.count("restores beside the group", 1);
            }
        }
        Ok(())
    }

    /// Checks what must hold in every step.
    ///
    /// # Errors
    /// The rule that was broken.
    pub fn watch(&mut self, cluster: &Cluster) -> Result<(), String> {
        let ledger = lock(&cluster.ledger);
        let mut spaces =
            (cluster.nodes.iter()).filter_map(|node| node.disk().space("/".as_ref()).ok());
        if spaces.any(|space| space.used_bytes * 100 >= space.total_bytes() * PRESSED) {
            self.pressed_until = ledger.end_physical;
        }
        for (at_ms, key) in self.bucket.take_begun() {
            promises::is_committed(&ledger, &key, at_ms)?;
        }
        drop(ledger);
        let (changes, objects) = self.bucket.counts();
        if changes > self.checked + objects / OBJECTS_PER_CHANGE {
            self.checked = changes;
            self.glance()?;
        }
        Ok(())
    }

    /// Checks the promises of the bucket without reading its slices.
    fn glance(&mut self) -> Result<Vec<Outline>, String> {
        let mut problems = self.bucket.take_problems();
        problems.append(&mut self.backups().problems);
        if let Some(problem) = problems.into_iter().next() {
            return Err(problem);
        }
        self.count("checks of what is promised", 1);
        let outlines = promises::outlines(&self.bucket)?;
        for outline in &outlines {
            promises::is_complete(&self.bucket, outline)?;
            promises::has_gaps_only_before(outline, self.pressed_until)?;
            promises::keeps_its_window(&self.bucket, outline)?;
        }
        promises::has_backups(&outlines, &self.kept())?;
        Ok(outlines)
    }

    /// Checks a group without faults: its archive catches up, and restores to random points are right.
    ///
    /// # Errors
    /// The rule that was broken.
    pub fn check(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        self.bucket.heal();
        catch_up(cluster)?;
        let kind = self.random.below(4);
        self.restore_some(cluster, &[1, kind])
    }

    /// Like [`Self::check`], with everything that is promised, and restores of each kind.
    ///
    /// # Errors
    /// The rule that was broken.
    pub fn check_all(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        self.bucket.heal();
        catch_up(cluster)?;
        self.restore_some(cluster, &[1, 1, 2, 3])?;
        let outlines = self.glance()?;
        for outline in &outlines {
            let stretches = promises::verify(&self.bucket, outline)?;
            self.count("verified stretches", stretches);
            self.count("gaps", outline.gaps.len() as u64);
        }
        self.count("timelines", outlines.len() as u64);
        self.count("floors", self.bucket.keys("/floor_").len() as u64);
        Ok(())
    }

    /// Checks that what has expired is deleted, for which no clock may be behind, and that a restore to the end has
    /// everything that the leader has now.
    ///
    /// # Errors
    /// The rule that was broken.
    pub fn check_end(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        let id = catch_up(cluster)?;
        let expired_ms = self.bucket.clock_ms() - RETENTION_MS;
        let bucket = self.bucket.clone();
        patiently(cluster, EXPIRE_MS, |_| {
            promises::has_deleted(&bucket, &id, expired_ms)
        })?;
        self.glance()?;
        promises::chooses(&self.bucket, &id)?;
        let frozen = self.bucket.frozen();
        let mut restore = Restore::begin(&frozen, &id, Goal::End, self.random.number());
        restore.finish()?;
        self.count("restores to the end", 1);
        restore.compare(cluster, master(cluster))
    }

    /// Restores from a copy of the bucket. Every other restore loses power, after its disk has begun to fail.
    fn restore_some(&mut self, cluster: &Cluster, kinds: &[u64]) -> Result<(), String> {
        self.watch(cluster)?;
        let (outlines, frozen) = (self.glance()?, self.bucket.frozen());
        for kind in kinds {
            let Some(mut restore) = self.choose(&outlines, *kind, &frozen) else {
                continue;
            };
            if self.random.once_in(2) {
                let most = 4 << self.random.below(10);
                let (writes, crash) = (self.random.below(most), self.random.number());
                let is_cut = restore.lose_power_after(writes, Crash::Some(crash));
                self.count("interrupted restores", is_cut.into());
            }
            restore.finish()?;
            restore.compare(cluster, None)?;
            let name = ["the end", "a time", "an offset", "a backup"][*kind as usize];
            self.count(&format!("restores to {name}"), 1);
        }
        Ok(())
    }
}

/// Advances time until a check passes, or returns its last error.
fn patiently<T>(
    cluster: &mut Cluster,
    most_ms: u64,
    mut check: impl FnMut(&Cluster) -> Result<T, String>,
) -> Result<T, String> {
    for _ in 0..most_ms / LOOK_MS {
        if let Ok(passed) = check(cluster) {
            return Ok(passed);
        }
        cluster.step_until(LOOK_MS, |_| false);
    }
    check(cluster).map_err(|problem| format!("{problem}, after {most_ms} ms without faults"))
}

/// B5: waits until everything that the leader has now can be restored, and returns the timeline.
///
/// # Errors
/// When that takes too long.
pub fn catch_up(cluster: &mut Cluster) -> Result<String, String> {
    let mut goal = None;
    patiently(cluster, CATCH_UP_MS, |cluster| {
        let leader = master(cluster).map(|at| &cluster.nodes[at]);
        let leader = leader.ok_or("B5: there is no leader")?;
        let admin = leader.admin().ok_or("B5: the leader has ended")?;
        let goal = *goal.get_or_insert(admin.log_end().physical);
        let status = leader.archive_status().ok_or("B5: there is no archive")?;
        let bucket = &leader.archiving.as_ref().ok_or("B5: no bucket")?.bucket;
        let outlines = promises::outlines(bucket)?;
        let own = (outlines.iter()).find(|outline| outline.timeline.id == status.timeline);
        let end = own.and_then(|outline| Some(outline.windows().last()?.end));
        match end >= Some(goal) && status.problem.is_empty() {
            true => Ok(status.timeline),
            false => Err(format!(
                "B5: the archive reaches {end:?} of {goal}: {status:?}"
            )),
        }
    })
}
