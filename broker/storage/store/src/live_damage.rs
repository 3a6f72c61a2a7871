//! Repairs damage in an open log: locates it and overwrites it in place. Concurrent reads are protected by the CRCs.

use crate::behind::anchors_after;
use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::mender::{ANCHORS_MAX, Damage, Layout, Mender};
use crate::segment::{Cursor, SCAN_BYTES, ScanStop, Segment, scan};

/// A damaged range of the open log.
#[derive(Debug)]
pub struct LiveDamage {
    /// The range to fetch from peers.
    pub damage: Damage,
    epoch: u64,
}

impl LiveDamage {
    /// Finds the first damaged range from an address on within its segment. `None` if there is none, or if the segment
    /// is no longer on disk.
    pub fn locate(log: &CommitLog, physical: u64) -> Result<Option<Self>, StoreError> {
        let epoch = log.cut_epoch();
        let Some((segment, end)) = log.state().part_on_disk(physical) else {
            return Ok(None);
        };
        log.note_used(&segment);
        let mut reader = segment.reader(log.disk(), end.physical, SCAN_BYTES)?;
        let mut cursor = Cursor {
            physical: segment.base,
            crc: segment.previous_crc,
            next_index: Some(segment.first_index),
            last: None,
        };
        // A range that no peer has is located again and again, so do not read up to a gigabyte before it each time. The
        // header of the entry before tells what must follow.
        if physical > segment.base
            && let Ok(before) =
                segment.point_before_physical(log.disk(), physical - 1, end.physical)
            && let Ok((header, _)) = reader.header(before)
        {
            cursor.physical = before.physical;
            cursor.crc = header.previous_crc;
            cursor.next_index = Some(before.index);
        }
        let reason = match scan(&mut reader, &mut cursor, end.physical, |_| ())? {
            ScanStop::End => return Ok(None),
            ScanStop::Zeros => "entries are missing",
            ScanStop::Damaged(reason) | ScanStop::Stale(reason) => reason,
        };
        let (disk, end_physical) = (log.disk(), end.physical);
        let mut anchors = anchors_after(&segment, disk, &cursor, end_physical, ANCHORS_MAX)?;
        anchors.push(end);
        if log.cut_epoch() != epoch {
            return Ok(None);
        }
        let damage = Damage {
            from: cursor,
            anchors,
            reason: reason.to_owned(),
            layout: Layout {
                dir: log.dir().to_owned(),
                segment_bytes: log.config().segment_bytes,
                files: vec![(segment.base, end.physical)],
            },
        };
        Ok(Some(Self { damage, epoch }))
    }

    /// Creates a [`Mender`] to collect the bytes of the damaged range.
    pub fn mender(&self, log: &CommitLog) -> Result<Mender, StoreError> {
        Mender::new(log.disk_handle(), self.damage.clone())
    }

    /// Writes the repaired range and discards `mender`; durable on return. Returns false if the log was cut in the
    /// meantime.
    pub fn mend(&self, log: &CommitLog, mender: Mender) -> Result<bool, StoreError> {
        let (written, discarded) = (self.write(log, &mender), mender.discard());
        written.and_then(|is_mended| discarded.map(|()| is_mended))
    }

    fn write(&self, log: &CommitLog, mender: &Mender) -> Result<bool, StoreError> {
        for piece in mender.pieces() {
            let Some((segment, _)) = log.state().part_on_disk(piece.base) else {
                return Ok(false);
            };
            let file = segment.file(log.disk())?;
            let mut is_cut = false;
            mender.write_piece(*piece, |bytes, physical| {
                // Locked for each step, so that the flusher never waits longer than for one.
                let _io = log.io();
                is_cut |= log.cut_epoch() != self.epoch;
                if is_cut {
                    return Ok(());
                }
                let written = file.write_all_at(bytes, physical - segment.base);
                judge(log, &segment, written)
            })?;
            if is_cut {
                return Ok(false);
            }
            judge(log, &segment, file.sync_data())?;
        }
        Ok(true)
    }
}

/// Fails the log if a write or sync failed, as for any segment (S4).
fn judge(
    log: &CommitLog,
    segment: &Segment,
    result: std::io::Result<()>,
) -> Result<(), StoreError> {
    let result = result.map_err(|source| StoreError::io("repair segment", segment.path(), source));
    result.inspect_err(|error| log.fail(&error.to_string()))
}
