//! Checks the content of a bucket at one instant. Where the rule is about the archive's own bookkeeping, the names of
//! the objects are read here, and not by the code under test.

use std::{rc::Rc, sync::Arc, time::Duration};

use raftmq_archive::{Archive, ArchiveError, Backup, Goal, Outline, Replay, Source};
use raftmq_config::ArchiveLocation;
use raftmq_host::process::{AppliedEntry, Simulation, simulate};
use raftmq_store::LogId;

use super::RETENTION_MS;
use crate::sim::{bucket::SimBucket, client::BROKER_NAME, ledger::Ledger};

/// `archiveUrl` of all simulated brokers.
pub const URL: &str = "s3://bucket/archive";
/// Their `brokerClusterName`.
const CLUSTER_NAME: &str = "DefaultCluster";

/// Keeps the work of a check on the calling thread.
struct OneThread;

impl Simulation for OneThread {
    fn number(&self) -> u64 {
        0
    }

    fn disk_pause(&self) -> Duration {
        Duration::ZERO
    }

    fn aside(&self, _: bool) {}

    fn end_turn(&self) {}

    fn end_process(&self, reason: &str) {
        unreachable!("reading an archive ends no process: {reason}");
    }

    fn snapshot_part_bytes(&self) -> Option<usize> {
        None
    }

    fn applied(&self, _: AppliedEntry<'_>) {}

    fn acknowledgeable(&self, _: LogId, _: LogId) {}

    fn bucket(&self) -> Option<Arc<dyn raftmq_host::bucket::Bucket>> {
        None
    }
}

/// Works on a copy of the bucket, while the time of the simulation stands still.
fn read<T>(bucket: &SimBucket, work: impl AsyncFnOnce(Archive) -> T) -> T {
    let location = ArchiveLocation {
        url: Some(URL.to_owned()),
        ..ArchiveLocation::default()
    };
    let frozen = Arc::new(bucket.frozen());
    let archive = Archive::in_bucket(frozen, &location, CLUSTER_NAME, BROKER_NAME);
    let builder = &mut tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without drivers");
    simulate(Rc::new(OneThread), || runtime.block_on(work(archive)))
}

/// Returns the fields in the name of an object, each as the numbers in it.
fn fields(key: &str) -> Vec<Vec<u64>> {
    let name = key.rsplit('/').next().unwrap_or(key);
    let numbers = |field: &str| {
        field
            .split('.')
            .map_while(|part| part.parse().ok())
            .collect()
    };
    name.split('_').map(numbers).collect()
}

/// Returns all timelines.
///
/// # Errors
/// When they cannot be listed.
pub fn outlines(bucket: &SimBucket) -> Result<Vec<Outline>, String> {
    match read(bucket, async |archive| archive.outlines().await) {
        Err(ArchiveError::Empty(_)) => Ok(Vec::new()),
        listed => listed.map_err(|error| format!("B3: {error}")),
    }
}

/// Returns the objects that limit what the archive promises. While they stay the same, no promise ends.
pub(super) fn scope(bucket: &SimBucket) -> Vec<String> {
    let keys = ["/backup_", "/floor_", "/gap_"].map(|kind| bucket.keys(kind));
    keys.into_iter().flatten().map(|(key, _)| key).collect()
}

/// B2: a slice whose upload begins at this time has only committed entries.
pub(super) fn is_committed(ledger: &Ledger, key: &str, at_ms: u64) -> Result<(), String> {
    if !key.contains("/log/") {
        return Ok(());
    }
    let last = fields(key)[1][1] - 1;
    let mut entries = ledger.logs().filter_map(|log| ledger.entry(log, last));
    match entries.any(|entry| entry.at_ms <= at_ms) {
        true => Ok(()),
        false => Err(format!(
            "B2: {key} is uploaded at {at_ms} ms, before any node has applied entry {last}"
        )),
    }
}

/// B3: everything that a timeline promises has a base, and slices without a hole.
///
/// # Errors
/// What is missing.
pub fn is_complete(bucket: &SimBucket, outline: &Outline) -> Result<(), String> {
    let id = &outline.timeline.id;
    read(bucket, async |archive| {
        for stretch in outline.stretches() {
            let Some(base) = stretch.base else {
                return Err(format!("B3: {stretch:?} of {id} has no base"));
            };
            let opened = Replay::open(&archive, id, base, stretch.end).await;
            opened.map_err(|error| format!("B3: {stretch:?}: {error}"))?;
        }
        Ok(())
    })
}

/// B3: everything that a timeline promises can be read and applied. Returns the number of stretches.
///
/// # Errors
/// What cannot.
pub fn verify(bucket: &SimBucket, outline: &Outline) -> Result<u64, String> {
    read(bucket, async |archive| {
        let stretches = outline.stretches();
        for stretch in &stretches {
            let verified = archive.verify(outline, stretch, |_| {}).await;
            verified.map_err(|error| format!("B3: {stretch:?}: {error}"))?;
        }
        Ok(stretches.len() as u64)
    })
}

/// B4: a restore to the end that names no timeline takes the one of the running group. Among several it may ask
/// instead; returns false then.
///
/// # Errors
/// When it takes another one.
pub fn chooses(bucket: &SimBucket, id: &str) -> Result<bool, String> {
    let chosen = read(bucket, async |archive| {
        let source = Source {
            archive,
            timeline: None,
            label: String::new(),
            goal: Goal::End,
            keep_ms: 0,
            since_ms: None,
        };
        source.outline().await.map(|outline| outline.timeline.id)
    });
    match chosen {
        Ok(chosen) if chosen == id => Ok(true),
        Err(ArchiveError::Refused(_)) if bucket.keys("/timelines/").len() > 1 => Ok(false),
        other => Err(format!("B4: a restore takes {other:?} instead of {id}")),
    }
}

/// B6: there is no gap after the address at which the log ended when a disk was last nearly full.
pub(super) fn has_gaps_only_before(outline: &Outline, pressed_until: u64) -> Result<(), String> {
    match outline.gaps.iter().find(|gap| gap.to > pressed_until) {
        None => Ok(()),
        Some(gap) => Err(format!(
            "B6: {gap:?} in {}, and no disk was full since the log ended at {pressed_until}",
            outline.timeline.id
        )),
    }
}

/// B7: retention gives up the log before a base only when that base is older than the retention time.
pub(super) fn keeps_its_window(bucket: &SimBucket, outline: &Outline) -> Result<(), String> {
    let id = &outline.timeline.id;
    let floors = bucket.keys(&format!("{id}/meta/floor_"));
    let floors = floors.iter().map(|(key, _)| fields(key)[1][0]);
    let Some(floor) = floors.max() else {
        return Ok(());
    };
    let bases = bucket.keys(&format!("{id}/meta/base_{floor:020}."));
    let is_old = |(_, stored_ms): &(String, u64)| stored_ms + RETENTION_MS <= bucket.clock_ms();
    match bases.iter().any(is_old) {
        true => Ok(()),
        false => Err(format!(
            "B7: the floor of {id} is {floor}, without a base there that is old enough: {bases:?}"
        )),
    }
}

/// B7: these backups are in their timelines.
pub(super) fn has_backups(outlines: &[Outline], kept: &[(String, Backup)]) -> Result<(), String> {
    for (id, backup) in kept {
        let outline = outlines.iter().find(|outline| outline.timeline.id == *id);
        let found = outline.and_then(|outline| outline.backup(&backup.name));
        if found != Some(backup) {
            return Err(format!("B7: {id} has {found:?} instead of {backup:?}"));
        }
    }
    Ok(())
}

/// B8: a timeline has no backup that had expired by this moment, and no slice before the newest base that was there by
/// then, unless a backup needs it.
pub(super) fn has_deleted(bucket: &SimBucket, id: &str, by_ms: u64) -> Result<(), String> {
    let mut outlines = outlines(bucket)?.into_iter();
    let outline = outlines.find(|outline| outline.timeline.id == id);
    let outline = outline.ok_or_else(|| format!("B8: {id} is gone"))?;
    let mut backups = outline.backups.iter();
    if let Some(backup) = backups.find(|backup| (1..=by_ms).contains(&backup.expires_ms)) {
        return Err(format!("B8: {backup:?} is still in {id}"));
    }
    let bases = bucket.keys(&format!("{id}/meta/base_"));
    let bases = bases.iter().map(|(key, ms)| (fields(key), *ms));
    let old = bases.filter(|(base, stored_ms)| base[3][0].max(*stored_ms) <= by_ms);
    let floor = old.map(|(base, _)| base[1][0]).max().unwrap_or(0);
    let needed = outline.backups.iter().map(|backup| {
        let mut bases = outline.bases.iter();
        let base = bases.rfind(|base| base.valid_from <= backup.at.physical);
        base.map_or(0, |base| base.at.physical)..backup.at.physical
    });
    let needed: Vec<_> = needed.collect();
    for (key, _) in bucket.keys(&format!("{id}/log/")) {
        let slice = fields(&key);
        let (start, end) = (slice[0][0], slice[1][0]);
        let is_needed = (needed.iter()).any(|range| start < range.end && range.start < end);
        if end <= floor && !is_needed {
            return Err(format!("B8: {key} has expired, and is not deleted"));
        }
    }
    Ok(())
}
