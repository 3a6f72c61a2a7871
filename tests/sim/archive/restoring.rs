//! A restore onto a machine of its own, and the comparison of its result with what the group has applied (B4).

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use raftmq_archive::{Goal, Plan, Progress, Source, Target, follow, restore};
use raftmq_state::{EntryPosition, Output, State, store_timestamp_of};
use raftmq_store::{EntryKind, HEADER_BYTES, Restoring, StoreError, StoredEntry};

use super::Archiving;
use crate::sim::bucket::SimBucket;
use crate::sim::cluster::Cluster;
use crate::sim::faults::{Operation, Rule};
use crate::sim::image::Crash;
use crate::sim::ledger::{Ledger, Line};
use crate::sim::net::Network;
use crate::sim::node::{BEGIN_MS, End, Node, NodeSettings, ROOT, SharedLedger, lock};
use crate::sim::random::Random;
use crate::sim::replicas;

/// Time limit of a restore from a bucket without trouble. Unit: ms.
const RESTORE_MS: u64 = 600_000;
/// Step of a machine that runs by itself. Unit: ms.
const STRIDE_MS: u64 = 50;
/// Entries that a restore appends to form its group.
const OWN_ENTRIES: usize = 2;

/// The machine of a restore.
const MACHINE: NodeSettings = NodeSettings {
    nodes: 1,
    segment_bytes: 64 << 10,
    disk_bytes: 4 << 30,
    ..NodeSettings::SMALL
};

/// What the process has told.
#[derive(Debug, Default)]
struct Told {
    plan: Option<Plan>,
    result: Option<Result<(), String>>,
}

/// See the module documentation.
#[derive(Debug)]
pub struct Restore {
    pub node: Node,
    /// `None`: a standby, which finds its timeline itself.
    timeline: Option<String>,
    goal: Goal,
    /// Whether the goal was a time after the last mark, by the clock of the bucket, when the restore began.
    pub is_ahead: bool,
    /// `fileReservedTime` of the restored broker. Unit: ms.
    keep_ms: u64,
    told: Arc<Mutex<Told>>,
}

impl Restore {
    /// Starts a restore onto an empty disk.
    pub fn begin(bucket: &SimBucket, timeline: &str, goal: Goal, seed: u64) -> Self {
        let mut restore = Self::new(bucket, Some(timeline.to_owned()), goal, seed);
        restore.keep_ms = Random::new(seed).below(2) * (1 << 40);
        restore.start();
        restore
    }

    /// Starts a standby that keeps only what the leader keeps.
    pub fn standby(bucket: &SimBucket, seed: u64) -> Self {
        let mut standby = Self::new(bucket, None, Goal::End, seed);
        standby.start();
        standby
    }

    fn new(bucket: &SimBucket, timeline: Option<String>, goal: Goal, seed: u64) -> Self {
        let shared = (&Network::new(seed), &SharedLedger::default());
        let mut node = Node::new(1, MACHINE, shared, seed);
        node.archiving = Some(Archiving {
            bucket: bucket.clone(),
            interval_ms: 1_000,
        });
        let marks = bucket.keys("/mark_").into_iter();
        let marked_ms = marks.map(|(_, stored_ms)| stored_ms).max();
        Self {
            node,
            timeline,
            is_ahead: matches!(goal, Goal::Time(time_ms) if Some(time_ms) > marked_ms),
            goal,
            keep_ms: 0,
            told: Arc::default(),
        }
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().expect("a panic ends the simulation")
    }

    fn start(&mut self) {
        self.told().result = None;
        let (timeline, goal) = (self.timeline.clone(), self.goal.clone());
        let (keep_ms, told) = (self.keep_ms, Arc::clone(&self.told));
        self.node.start_program(|host, config, _| async move {
            let told = || told.lock().expect("a panic ends the simulation");
            let source = Source {
                timeline,
                goal,
                keep_ms,
                ..Source::of(&config)?
            };
            let report = |progress: Progress<'_>| {
                if let Progress::Planned { plan, .. } = progress {
                    told().plan = Some(plan.clone());
                }
            };
            let target = Target::of(&config, host.disk);
            let restored = match source.timeline {
                Some(_) => {
                    Box::pin(restore(
                        &source,
                        target,
                        raftmq_archive::DiskLimits::default(),
                        None,
                        report,
                    ))
                    .await
                }
                None => {
                    Box::pin(follow(
                        &source,
                        target,
                        raftmq_archive::DiskLimits::default(),
                        report,
                    ))
                    .await
                }
            };
            told().result = Some(restored.map(drop).map_err(|error| error.to_string()));
            Ok(())
        });
    }

    /// Runs it for this time; returns its result once it has ended.
    pub fn run(&mut self, ms: u64) -> Option<Result<(), String>> {
        if let Some(end) = self.node.run(ms) {
            self.told().result.get_or_insert(Err(end.reason));
        }
        let result = self.told().result.clone().filter(|_| !self.node.is_up())?;
        Some(result.map_err(|error| self.problem(&error)))
    }

    /// Runs it to its end.
    ///
    /// # Errors
    /// When it fails.
    pub fn finish(&mut self) -> Result<(), String> {
        let ended = (0..RESTORE_MS / STRIDE_MS).find_map(|_| self.run(STRIDE_MS));
        ended.unwrap_or_else(|| Err(self.problem("it does not end")))
    }

    /// Cuts the power, and starts it again unless it has come to its end.
    pub fn interrupt(&mut self, crash: Crash) {
        self.node.kill(End::PowerCut(crash));
        let (disk, root) = (self.node.disk(), Path::new(ROOT));
        let is_begun = Restoring::read(disk, root).is_ok_and(|note| note.is_some());
        if is_begun || disk.content(&root.join("formation")).is_none() {
            self.start();
        } else {
            self.told().result = Some(Ok(()));
        }
    }

    /// Lets this many writes and syncs each reach the disk, and then [interrupts](Self::interrupt). Returns false if
    /// the restore needed no more.
    pub fn lose_power_after(&mut self, writes: u64, crash: Crash) -> bool {
        for operation in [Operation::Write, Operation::Sync] {
            self.node.disk().fail(Rule {
                after: writes,
                times: u64::MAX,
                ..Rule::next(operation)
            });
        }
        let is_cut = self.finish().is_err();
        self.interrupt(crash);
        is_cut
    }

    /// Promotes a standby.
    ///
    /// # Errors
    /// When its disk fails.
    pub fn promote(&self) -> Result<(), StoreError> {
        Restoring::promote(self.node.disk(), Path::new(ROOT))
    }

    /// Returns its newest plan.
    pub fn plan(&self) -> Option<Plan> {
        self.told().plan.clone()
    }

    fn problem(&self, text: &str) -> String {
        let (timeline, goal) = (&self.timeline, &self.goal);
        format!("B4: a restore of {timeline:?} to {goal:?}: {text}")
    }

    /// Checks that the disk has the entries and the state of one log of a cluster, up to the goal. With `of`, it must
    /// be the log of the node at this position.
    ///
    /// # Errors
    /// The first difference.
    pub fn compare(&self, cluster: &Cluster, of: Option<usize>) -> Result<(), String> {
        let plan = self.plan().ok_or_else(|| self.problem("it had no plan"))?;
        let held = replicas::restored(&self.node, plan.end.at.next_index);
        let (end, mut entries, state) = held.map_err(|error| self.problem(&error.to_string()))?;
        entries.truncate(entries.len().saturating_sub(OWN_ENTRIES));
        let last = entries
            .last()
            .map_or(end.physical, StoredEntry::end_physical);
        if end != plan.end.at || last != end.physical {
            let text = format!("it ends at {last} and {end:?}, and not at {:?}", plan.end);
            return Err(self.problem(&text));
        }
        let ledger = lock(&cluster.ledger);
        let own = of.map(|at| ledger.log_of(cluster.nodes[at].id));
        let mut problem = "its entries are not those that the group has applied".to_owned();
        for log in (ledger.logs().rev()).filter(|log| own.is_none_or(|own| own == *log)) {
            if !has_entries(&ledger, log, &entries) {
                continue;
            }
            let lines: Vec<&Line> = (0..=end.next_index)
                .map_while(|index| ledger.entry(log, index))
                .collect();
            let (before, next) = lines.split_at(lines.len().min(end.next_index as usize));
            let checked = has_state(before, end.physical, &state)
                .and_then(|()| reaches(&self.goal, &plan, before, next.first().copied()));
            match checked {
                Ok(()) => return Ok(()),
                Err(text) => problem = text,
            }
        }
        Err(self.problem(&problem))
    }
}

fn has_entries(ledger: &Ledger, log: usize, entries: &[StoredEntry]) -> bool {
    entries.iter().rev().all(|entry| {
        let line = ledger.entry(log, entry.id.index);
        line.is_some_and(|line| {
            (line.term, line.kind, &line.payload) == (entry.id.term, entry.kind, &entry.payload)
        })
    })
}

fn size(line: &Line) -> u64 {
    (HEADER_BYTES + line.payload.len()) as u64
}

/// Applies a log from its first entry on, without a checkpoint, and compares the result.
fn has_state(lines: &[&Line], end: u64, encoded: &[u8]) -> Result<(), String> {
    let (mut state, mut output, mut physical) = (State::new(), Output::default(), 0);
    for (index, line) in (1..).zip(lines) {
        let at = EntryPosition {
            index,
            payload_physical_offset: physical + HEADER_BYTES as u64,
        };
        output.clear();
        let applied = match line.kind {
            EntryKind::Normal => state.apply(at, &line.payload, &mut output),
            EntryKind::Blank | EntryKind::Membership => state.skip(index),
        };
        applied.map_err(|error| format!("entry {index} of the group: {error}"))?;
        physical += size(line);
    }
    if physical != end {
        return Err(format!("it ends at {end}, and the group at {physical}"));
    }
    match state.encode() == encoded {
        true => Ok(()),
        false => Err(format!("its state at {end} is not that of the group")),
    }
}

fn time_of(line: &Line) -> Option<u64> {
    let time = (line.kind == EntryKind::Normal).then(|| store_timestamp_of(&line.payload));
    time?.ok()
}

/// Checks that a log that has the entries `before`, and not the next one, is what a goal means.
fn reaches(goal: &Goal, plan: &Plan, before: &[&Line], next: Option<&Line>) -> Result<(), String> {
    let (outline, end) = (&plan.outline, plan.end.at);
    let is_right = match goal {
        Goal::End => end.physical >= outline.end().0,
        Goal::Backup(name) => outline.backup(name).is_some_and(|backup| backup.at == end),
        Goal::Offset(goal) => {
            let next_end = next.map_or(end.physical + 1, |next| end.physical + size(next));
            (end.physical..next_end).contains(goal)
        }
        Goal::Time(goal) => {
            // The times of bases and marks are by clocks that jump.
            let mut bases = outline.bases.iter();
            let is_first = bases.any(|base| base.at == end);
            let is_last = (outline.windows().iter())
                .any(|window| window.end <= end.physical && window.until_ms >= *goal);
            let last_ms = before.iter().rev().find_map(|line| time_of(line));
            // An entry is later by its own time, or by when it was really applied.
            let is_later =
                |next: &Line| time_of(next) > Some(*goal) || BEGIN_MS + next.at_ms >= *goal;
            (is_first || last_ms <= Some(*goal)) && (is_last || next.is_some_and(is_later))
        }
    };
    match is_right {
        true => Ok(()),
        false => Err(format!("it ends at {end:?}, which is not the goal")),
    }
}
