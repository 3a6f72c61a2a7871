//! The leader checks in small steps that the present window can be restored: that no slice is missing, and that each can
//! be read. What is not, it uploads again from its own log.

use std::sync::Arc;

use raftmq_store::Boundary;

use super::{Archiver, Fault};
use crate::{
    chain::Chain,
    error::ArchiveError,
    object::{Mark, SLICE_BYTES_MAX, Slice},
    outline::Outline,
    repository::slice_object,
    task::blocking,
};

/// The log that one step lists, which is a page of full slices, and that it reads. Unit: bytes.
const LISTED_BYTES: u64 = 1_000 * SLICE_BYTES_MAX;
const READ_BYTES: u64 = SLICE_BYTES_MAX;
/// Most slices that one step reads.
const READ_SLICES: usize = 32;

/// One walk along the window.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Where it goes on; `None` before its first step.
    at: Option<Boundary>,
    is_over: bool,
    has_found_loss: bool,
}

impl Round {
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Begins the next one, unless this one is still under way.
    pub(super) fn renew(&mut self) {
        if self.is_over {
            *self = Self::default();
        }
    }

    /// Returns where the next step begins. Retention may have passed the last one.
    fn next(&self, outline: &Outline) -> Option<Boundary> {
        let first = outline.windows().pop().filter(|_| !self.is_over)?.base.at;
        Some(self.at.map_or(first, |at| at.max(first)))
    }
}

impl Archiver {
    /// Looks for missing slices.
    pub(super) async fn check_listing(
        &self,
        outline: &Outline,
        round: &mut Round,
    ) -> Result<(), ArchiveError> {
        let head = outline.head.unwrap_or_default().at;
        let Some(from) = round.next(outline) else {
            return Ok(());
        };
        let until = head.physical.min(from.physical + LISTED_BYTES);
        let (at, is_whole) = self.mend(outline, from, head, until).await?;
        round.has_found_loss |= !is_whole;
        self.end_step(round, Fault::Missing, at, head);
        Ok(())
    }

    /// Fills the holes from a boundary to the address `until`, on the way to `head`. Returns how far it came, and whether it
    /// could fill all.
    pub(super) async fn mend(
        &self,
        outline: &Outline,
        from: Boundary,
        head: Boundary,
        until: u64,
    ) -> Result<(Boundary, bool), ArchiveError> {
        let (id, mut is_whole) = (&outline.timeline.id, true);
        let mut at = self.archive.chain(id, from, until).await?.end;
        while at.physical < until {
            let later = self.archive.slices(id, at.physical..until).await?;
            let starts = later.iter().map(|slice| slice.start);
            let bases = outline.bases.iter().map(|base| base.at);
            // The log here begins at a base, so that a hole may be filled in part.
            let ends = starts
                .chain(bases)
                .filter(|next| next.physical > at.physical);
            let next = ends.fold(head, Boundary::min);
            let is_filled = self.fill(id, at, next).await?;
            let (from, to) = (at.physical, next.physical);
            is_whole &= is_filled;
            report(
                is_filled,
                &format!("{id}/log, from physical offset {from} to {to}"),
                "it is missing",
            );
            at = self.archive.chain(id, next, until).await?.end;
        }
        Ok((at, is_whole))
    }

    /// Reads some slices, and at the beginning of a round the base from which a restore of the end begins.
    pub(super) async fn check_content(
        &self,
        outline: &Outline,
        round: &mut Round,
    ) -> Result<(), ArchiveError> {
        let (id, head) = (&outline.timeline.id, outline.head.unwrap_or_default().at);
        let Some(from) = round.next(outline) else {
            return Ok(());
        };
        if let Some(base) = outline
            .base_at(head.physical)
            .filter(|_| round.at.is_none())
            && let Err(error) = self.archive.read_base(id, *base).await
        {
            return self.replace_if_unreadable(id, error);
        }
        let until = head.physical.min(from.physical + READ_BYTES);
        let listed = self.archive.slices(id, from.physical..until).await?;
        let chain = Chain::of(from, &listed).slices;
        // What is missing is for the other check.
        let after_hole = listed
            .iter()
            .map(|slice| slice.start)
            .find(|start| *start > from);
        let mut at = after_hole.filter(|_| chain.is_empty()).unwrap_or(head);
        for slice in chain.into_iter().take(READ_SLICES) {
            match self.archive.read_slice(id, slice).await {
                // It may be intact, and the keys here wrong. Writing it again would spoil it for the right ones.
                Err(error @ ArchiveError::Settings(_)) => {
                    round.has_found_loss = true;
                    tracing::error!(%error, "a part of the archive cannot be read; put its key back into the key file");
                }
                Err(error @ ArchiveError::Damaged { .. }) => {
                    let is_healed = self.rewrite(id, slice).await?;
                    round.has_found_loss |= !is_healed;
                    let reason = error.to_string();
                    report(
                        is_healed,
                        &slice_object(id, &slice),
                        reason.split(';').next().unwrap_or_default(),
                    );
                }
                read => drop(read?),
            }
            at = slice.end;
        }
        self.end_step(round, Fault::Unreadable, at, head);
        Ok(())
    }

    fn replace_if_unreadable(&self, id: &str, error: ArchiveError) -> Result<(), ArchiveError> {
        if !matches!(error, ArchiveError::Damaged { .. }) {
            return Err(error);
        }
        self.replace_timeline(id);
        Ok(())
    }

    fn end_step(&self, round: &mut Round, fault: Fault, at: Boundary, head: Boundary) {
        (round.at, round.is_over) = (Some(at), at.physical >= head.physical);
        if round.has_found_loss || round.is_over {
            self.note_fault(fault, round.has_found_loss);
        }
    }

    /// Whether the log here has the entries between two boundaries.
    async fn has(&self, start: Boundary, end: Boundary) -> Result<bool, ArchiveError> {
        let (log, entries) = (Arc::clone(self.machine.log()), self.uploadable().0);
        blocking(move || {
            let is_own = |at: Boundary| {
                log.boundary_before(at.next_index)
                    .is_ok_and(|own| own == at)
            };
            Ok(start.next_index >= log.first_index()
                && end.next_index <= entries
                && is_own(start)
                && is_own(end))
        })
        .await
    }

    /// Uploads the log between two boundaries. Returns false if it is not here any more.
    async fn fill(&self, id: &str, start: Boundary, end: Boundary) -> Result<bool, ArchiveError> {
        if !self.has(start, end).await? {
            return Ok(false);
        }
        let mut from = Mark {
            at: start,
            time_ms: 0,
        };
        while from.at.physical < end.physical {
            let limits = (end.next_index, end.physical - from.at.physical);
            let compression = self.compression_at(from.at.next_index);
            let (slice, content) = self
                .read_slice(id, from, limits, from.at.physical, compression)
                .await?;
            self.put(slice_object(id, &slice), content).await?;
            (from.at, from.time_ms) = (slice.end, slice.time_ms);
        }
        Ok(true)
    }

    /// Writes a slice again, under its name. Returns false if its entries are not here any more.
    async fn rewrite(&self, id: &str, slice: Slice) -> Result<bool, ArchiveError> {
        if !self.has(slice.start, slice.end).await? {
            return Ok(false);
        }
        let (archive, log) = (self.archive.clone(), Arc::clone(self.machine.log()));
        let name = slice_object(id, &slice);
        let compression = self.compression_at(slice.start.next_index);
        let sealed = blocking(move || {
            let keys = archive.sealing_keys()?;
            let mut object = keys.begin(slice.len() as usize);
            log.read_slice(
                slice.start,
                (slice.end.next_index, u64::MAX),
                &mut object,
                |_| {},
            )?;
            Ok((keys.seal(object, &name, compression), name))
        });
        let (content, name) = sealed.await?;
        self.put(name, content).await.map(|()| true)
    }
}

fn report(is_healed: bool, object: &str, reason: &str) {
    match is_healed {
        true => tracing::warn!(
            object,
            reason,
            "a part of the archive was lost, and is uploaded again"
        ),
        false => tracing::error!(
            object,
            reason,
            "a part of the archive is lost, and this log no longer has it"
        ),
    }
}
