//! The leader's uploads: slices as the log grows, a base when it was purged, a spare one for each segment, and marks.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesOrdered};
use raftmq_store::Boundary;
use tokio::time::{Instant, sleep};

use super::{Archiver, MARK_INTERVALS};
use crate::{
    compression::Compression,
    error::ArchiveError,
    object::{Base, Mark, Meta, SLICE_BYTES_MAX, Slice},
    outline::Outline,
    plan::time_of,
    repository::{meta_object, slice_object},
    task::{Task, blocking},
};

/// Most uploads at a time. With one slice that is being read, they are all the memory that the archive takes.
const UPLOADS_MAX: usize = 3;
/// Full slices that wait when the archive counts as behind. It then spends no time on compression.
const BEHIND_SLICES: u64 = 8;
/// Most slices between two looks at everything else.
const ROUND_SLICES: usize = 32;
/// Pause between two looks at a log that grows: short enough that full slices are still in memory.
const BUSY_POLL: Duration = Duration::from_millis(100);
const IDLE_POLL: Duration = Duration::from_secs(1);
/// Entries in which the time of the beginning of a log is looked for: Raft's own have none.
const FIRST_ENTRIES: u64 = 16;
/// Newest marks that are kept. A listing of a folder that misses the newest one then has the one before.
const MARKS_KEPT: usize = 2;

struct Stream<'a> {
    archiver: &'a Archiver,
    term: u64,
    outline: Outline,
    head: Mark,
    /// The first index of the log when a base was last looked for.
    first_index: u64,
    /// The address of the last spare base that was looked for.
    spared: u64,
}

impl Archiver {
    /// Uploads until the timeline has to be looked at again.
    pub(super) async fn stream(&self, term: u64, outline: Outline) -> Result<(), ArchiveError> {
        let mut stream = Stream {
            archiver: self,
            term,
            head: outline.head.unwrap_or_default(),
            first_index: outline.bases.last().map_or(0, |base| base.at.next_index),
            spared: outline.spares.last().map_or(0, |base| base.at.physical),
            outline,
        };
        stream.publish(0);
        let mut wanted = self.wanted.subscribe();
        let mut cut_due = Instant::now();
        let mut mark_due = Instant::now() + self.interval;
        while self.machine.log().first_index() <= stream.head.at.next_index
            && self.broken().is_none()
        {
            let now_ms = self.clock.now_ms();
            let (entries, end) = self.uploadable();
            let before = stream.head.at;
            let is_due =
                Instant::now() >= cut_due || *wanted.borrow_and_update() > before.next_index;
            if is_due && entries > before.next_index {
                cut_due = Instant::now() + self.interval;
            }
            stream.upload((entries, end), is_due).await?;
            let is_current = stream.head.at.next_index >= entries;
            if is_current {
                self.known.send_modify(|known| known.current_ms = now_ms);
            }
            stream.follow_purge().await?;
            stream.follow_rolls().await?;
            if Instant::now() >= mark_due {
                if !stream.mark().await? {
                    break;
                }
                mark_due = Instant::now() + self.interval * MARK_INTERVALS;
            }
            let pause = match is_current {
                true => IDLE_POLL.min(self.interval),
                false if stream.head.at == before => BUSY_POLL,
                false => continue,
            };
            tokio::select! {
                biased;
                _ = wanted.changed() => {}
                () = sleep(pause) => {}
            }
        }
        Ok(())
    }

    /// Reads a slice from the log, from a mark on and before the entry `to_index`, and makes its object.
    pub(super) async fn read_slice(
        &self,
        id: &str,
        from: Mark,
        (to_index, bytes): (u64, u64),
        complete: u64,
        compression: Compression,
    ) -> Result<(Slice, Bytes), ArchiveError> {
        let (archive, id) = (self.archive.clone(), id.to_owned());
        let (log, bytes_max) = (Arc::clone(self.machine.log()), self.slice_bytes);
        blocking(move || {
            let keys = archive.sealing_keys()?;
            let mut object = keys.begin(bytes.min(bytes_max) as usize);
            let mut time_ms = from.time_ms;
            let end = log.read_slice(from.at, (to_index, bytes_max), &mut object, |entry| {
                time_ms = time_of(entry).unwrap_or(time_ms);
            })?;
            let slice = Slice {
                start: from.at,
                end,
                time_ms,
                complete,
                stored_ms: time_ms,
            };
            Ok((
                slice,
                keys.seal(object, &slice_object(&id, &slice), compression),
            ))
        })
        .await
    }

    /// Begins to write an object with content.
    pub(super) fn put(
        &self,
        object: String,
        content: Bytes,
    ) -> impl Future<Output = Result<(), ArchiveError>> + use<> {
        let (archive, metrics) = (self.archive.clone(), Arc::clone(&self.metrics));
        let task = Task(tokio::spawn(async move {
            let bytes = content.len() as u64;
            archive.put(&object, content).await?;
            metrics.archive.uploaded_bytes_total.inc_by(bytes);
            Ok(())
        }));
        async {
            task.result()
                .await
                .map_err(|_| raftmq_store::StoreError::Closed)?
        }
    }

    /// Uploads the checkpoint at which the log begins or, unless `is_exact`, a later one in place of a damaged one.
    pub(super) async fn upload_base(
        &self,
        id: &str,
        is_exact: bool,
    ) -> Result<Option<Base>, ArchiveError> {
        let (log, checkpoints) = (
            Arc::clone(self.machine.log()),
            Arc::clone(self.consensus.checkpoints()),
        );
        let (archive, timeline) = (self.archive.clone(), id.to_owned());
        let (applied, time_ms) = (self.applied(), self.clock.now_ms());
        let compression = self.compression_at(log.first_index());
        let made = blocking(move || {
            let mut base = Base {
                at: Boundary::default(),
                valid_from: log.boundary_before(applied)?.physical,
                time_ms,
                newest_ms: 0,
                stored_ms: time_ms,
            };
            let keys = archive.sealing_keys()?;
            let mut object = keys.begin(0);
            if let Some(purged) = log.purged_id().map(|id| id.index) {
                let last = if is_exact {
                    purged
                } else {
                    applied.saturating_sub(1)
                };
                let Some((checkpoint, restored)) =
                    checkpoints.oldest_whole(purged..=last, |_| true)
                else {
                    return Ok(None);
                };
                (base.at, base.newest_ms) = (
                    (&restored.position).into(),
                    restored.last_store_timestamp_ms,
                );
                drop(restored);
                object.extend_from_slice(&checkpoint.encode());
            } else {
                // Nothing was ever purged, so every moment since the first entry has all its messages.
                let first = log.read(0, applied.min(FIRST_ENTRIES), u64::MAX)?;
                base.time_ms = first
                    .iter()
                    .filter_map(time_of)
                    .find(|ms| *ms > 0)
                    .unwrap_or(time_ms);
            }
            let name = meta_object(&timeline, &Meta::Base(base));
            let content = keys.seal(object, &name, compression);
            Ok(Some((base, name, content)))
        });
        let Some((base, name, content)) = made.await? else {
            return Ok(None);
        };
        self.put(name, content).await.map(|()| Some(base))
    }
}

impl Stream<'_> {
    fn id(&self) -> &str {
        &self.outline.timeline.id
    }

    /// Shows the progress to the rest of the broker. `writes` is the number of objects that were just written.
    fn publish(&mut self, writes: usize) {
        self.outline.head = Some(self.head);
        self.archiver.known.send_modify(|known| {
            known.outline = Some(self.outline.clone());
            known.term = Some(self.term);
            known.current_ms = known.current_ms.max(self.head.time_ms);
            if writes > 0 && known.problem.take().is_some() {
                tracing::info!("the archive is being updated again");
            }
        });
    }

    /// Uploads full slices of the first `entries`, which end at about `end`. With `is_due` also the rest.
    async fn upload(
        &mut self,
        (entries, end): (u64, u64),
        is_due: bool,
    ) -> Result<(), ArchiveError> {
        let archiver = self.archiver;
        let mut uploads = FuturesOrdered::new();
        let (mut read, mut slices) = (self.head, 0);
        loop {
            let left = end.saturating_sub(read.at.physical);
            let has_more = read.at.next_index < entries && (is_due || left >= archiver.slice_bytes);
            if has_more && uploads.len() < UPLOADS_MAX && slices < ROUND_SLICES {
                let (complete, first) = (self.head.at.physical, archiver.compressible_from());
                // No slice reaches across the first entry that may be compressed, or all of it would stay as it is.
                let (to_index, compression) = match read.at.next_index < first {
                    true => (entries.min(first), Compression::Off),
                    false if left > BEHIND_SLICES * SLICE_BYTES_MAX => (entries, Compression::Off),
                    false => (entries, Compression::IfWorthwhile),
                };
                let (slice, content) = archiver
                    .read_slice(self.id(), read, (to_index, left), complete, compression)
                    .await?;
                if slice.time_ms < read.time_ms {
                    while let Some(reached) = uploads.next().await {
                        self.head = reached?;
                    }
                    self.keep_time().await?;
                }
                read = Mark {
                    at: slice.end,
                    time_ms: slice.time_ms,
                };
                slices += 1;
                let (put, reached) = (archiver.put(slice_object(self.id(), &slice), content), read);
                uploads.push_back(async move { put.await.map(|()| reached) });
            } else if let Some(reached) = uploads.next().await {
                self.head = reached?;
                self.publish(1);
            } else {
                return Ok(());
            }
        }
    }

    /// Marks the head before a clock that was set back gives it an earlier time, so that its moment stays restorable.
    async fn keep_time(&mut self) -> Result<(), ArchiveError> {
        if !self.outline.marks.contains(&self.head) {
            let mark = Meta::Mark(self.head);
            self.archiver.archive.put_meta(self.id(), &mark).await?;
            self.outline.extend([mark]);
        }
        Ok(())
    }

    /// Uploads a base if the log was purged, so that restores and the archive's retention can begin later too.
    async fn follow_purge(&mut self) -> Result<(), ArchiveError> {
        let first = self.archiver.machine.log().first_index();
        if first > self.first_index && first <= self.head.at.next_index {
            let base = self.archiver.upload_base(self.id(), true).await?;
            self.first_index = first;
            self.outline.extend(base.map(Meta::Base));
            self.publish(0);
        }
        Ok(())
    }

    /// Uploads the checkpoints at the ends of segments, so that a restore can begin after a damaged slice.
    async fn follow_rolls(&mut self) -> Result<(), ArchiveError> {
        let archiver = self.archiver;
        let wanted =
            self.spared.max(archiver.machine.log().min_physical()) + 1..=self.head.at.physical;
        let mut rolls = archiver.consensus.checkpoints().rolls();
        rolls.retain(|roll| wanted.contains(&roll.physical_offset));
        for roll in rolls {
            let (archive, checkpoints) = (
                archiver.archive.clone(),
                Arc::clone(archiver.consensus.checkpoints()),
            );
            let (id, time_ms) = (self.id().to_owned(), archiver.clock.now_ms());
            let compression = archiver.compression_at(roll.id.index + 1);
            let made = blocking(move || {
                let index = roll.id.index;
                let Some((checkpoint, restored)) =
                    checkpoints.oldest_whole(index..=index, |_| true)
                else {
                    return Ok(None);
                };
                let name = meta_object(
                    &id,
                    &Meta::Base(Base {
                        at: (&restored.position).into(),
                        valid_from: Base::SPARE,
                        time_ms,
                        newest_ms: restored.last_store_timestamp_ms,
                        stored_ms: time_ms,
                    }),
                );
                let keys = archive.sealing_keys()?;
                let mut object = keys.begin(0);
                object.extend_from_slice(&checkpoint.encode());
                Ok(Some((keys.seal(object, &name, compression), name)))
            });
            if let Some((content, name)) = made.await? {
                archiver.put(name, content).await?;
            }
            self.spared = roll.physical_offset;
        }
        Ok(())
    }

    /// Writes a mark at the head. Returns false instead if somebody else has written or deleted marks, or has written slices of
    /// another log. A copy of the group may do that and leave before its first mark, and readers would follow its slices.
    async fn mark(&mut self) -> Result<bool, ArchiveError> {
        let (archiver, id) = (self.archiver, self.id().to_owned());
        let (timeline, own) = (self.outline.timeline.clone(), &self.outline.marks);
        // Two logs can part only where this one has grown, so an idle group saves the listing of its slices.
        let listed = match own.iter().all(|mark| mark.at == self.head.at) {
            true => archiver.archive.meta(timeline).await?,
            false => archiver.archive.outline(timeline).await?,
        };
        if listed.marks.last() != own.last()
            || listed.marks.iter().any(|mark| !own.contains(mark))
            || archiver.has_foreign_slice(&listed).await?
        {
            return Ok(false);
        }
        self.outline = listed;
        let now_ms = archiver.clock.now_ms();
        archiver.confirm(self.term).await?;
        if archiver.applied() == self.head.at.next_index {
            if now_ms < self.head.time_ms {
                self.keep_time().await?;
            }
            self.head.time_ms = now_ms;
        }
        archiver
            .archive
            .put_meta(&id, &Meta::Mark(self.head))
            .await?;
        let latest = self.outline.latest_mark();
        let mut older = std::mem::take(&mut self.outline.marks);
        older.retain(|mark| *mark != self.head);
        self.outline.marks = older.clone();
        self.outline.extend([Meta::Mark(self.head)]);
        self.publish(1);
        older.truncate(older.len().saturating_sub(MARKS_KEPT - 1));
        older.retain(|mark| Some(*mark) != latest);
        let objects = older
            .iter()
            .map(|mark| meta_object(&id, &Meta::Mark(*mark)));
        // A bucket that deletes nothing must not keep the log from being uploaded.
        if let Err(error) = archiver.archive.delete(objects.collect()).await {
            archiver.count_failure("delete");
            tracing::debug!(%error, "failed to delete old marks of the archive");
        }
        Ok(true)
    }
}
