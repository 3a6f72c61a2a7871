//! Decides what the archive's retention deletes (A3).

use std::ops::Range;

use crate::{object::Meta, outline::Outline};

/// The work of one pass.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expired {
    /// Backups. They go in a call of their own: one that fails may have deleted a base, and not its backup.
    pub(super) backups: Vec<Meta>,
    /// Other small objects. They go next, so that none outlives the log that it promises.
    pub(super) meta: Vec<Meta>,
    /// The slices within these addresses.
    pub(super) log: Vec<Range<u64>>,
    /// A higher floor. What is below it goes with the next pass, which leaves running restores time to finish.
    pub(super) floor: Option<u64>,
}

pub(super) fn expired(outline: &Outline, clock_ms: u64, retention_ms: u64) -> Expired {
    // Both clocks must agree that something is old.
    let now_ms = clock_ms.min(outline.stored_ms);
    let (floor, head) = (outline.floor(), outline.end().0);
    let mut expired = Expired::default();
    let mut needed = Vec::new();
    for backup in &outline.backups {
        if (1..=now_ms).contains(&backup.expires_ms) {
            expired.backups.push(Meta::Backup(backup.clone()));
        } else if let Some(base) = outline.base_at(backup.at.physical) {
            needed.push(base.at.physical..backup.at.physical);
        }
    }
    needed.sort_by_key(|range| range.start);
    let mut from = 0;
    for range in needed.iter().chain([&(floor..floor)]) {
        let to = range.start.min(floor);
        if from < to {
            expired.log.push(from..to);
        }
        from = from.max(range.end);
    }
    let is_spare =
        |physical: u64| physical < floor && needed.iter().all(|range| range.start != physical);
    let bases = outline
        .bases
        .iter()
        .filter(|base| is_spare(base.at.physical));
    let gaps = outline.gaps.iter().filter(|gap| gap.to <= floor);
    let floors = outline.floors.iter().filter(|older| **older < floor);
    expired.meta.extend(bases.copied().map(Meta::Base));
    let spares = outline.spares.iter().filter(|spare| {
        spare.at.physical < floor || outline.bases.iter().any(|base| base.at == spare.at)
    });
    expired.meta.extend(spares.copied().map(Meta::Base));
    expired.meta.extend(gaps.copied().map(Meta::Gap));
    expired.meta.extend(floors.copied().map(Meta::Floor));
    // The base that was in force at the oldest moment that is kept.
    let newest = outline.base_at(head).map_or(0, |base| base.at.physical);
    let old = outline.bases.iter().rfind(|base| {
        let since_ms = base.time_ms.max(base.stored_ms);
        base.at.physical <= newest
            && base.valid_from <= head
            && since_ms.saturating_add(retention_ms) <= now_ms
    });
    expired.floor = old
        .map(|base| base.at.physical)
        .filter(|higher| *higher > floor);
    expired
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        object::sample::{backup, base},
        outline::sample::outline,
    };

    const BASES: [(u64, u64); 4] = [(0, 0), (100, 300), (400, 500), (600, 800)];

    #[test]
    fn the_floor_rises_first_and_the_next_pass_deletes_below_it() {
        let mut outline = outline(&BASES, 1_000);
        outline.extend([Meta::Backup(backup(50, 900)), Meta::Backup(backup(350, 0))]);
        let first = expired(&outline, 1_000, 450);
        assert_eq!((first.floor, first.log.len()), (Some(400), 0));
        outline.extend([Meta::Floor(400)]);
        let second = Expired {
            backups: vec![Meta::Backup(backup(50, 900))],
            meta: vec![Meta::Base(base(0, 0))],
            log: vec![0..100, 350..400],
            floor: None,
        };
        assert_eq!(expired(&outline, 1_000, 450), second);
    }

    #[test]
    fn one_wrong_clock_deletes_nothing() {
        let mut outline = outline(&BASES, 1_000);
        outline.extend([Meta::Backup(backup(50, 2_000))]);
        assert_eq!(expired(&outline, u64::MAX, 5_000), Expired::default());
        outline.stored_ms = u64::MAX;
        assert_eq!(expired(&outline, 1_000, 5_000), Expired::default());
    }

    proptest! {
        #[test]
        fn backups_the_window_and_the_end_keep_their_logs(
            backups in prop::collection::vec(1..1_000_u64, 0..5),
            head in 700..1_000_u64,
            retention_ms in 0..1_200_u64,
        ) {
            let mut outline = outline(&BASES, head);
            outline.extend(backups.iter().map(|at| Meta::Backup(backup(*at % head, 0))));
            outline.extend(expired(&outline, head, retention_ms).floor.map(Meta::Floor));
            let Expired { meta, log, .. } = expired(&outline, head, retention_ms);
            let kept = backups.iter().map(|at| at % head);
            for end in kept.chain([head.saturating_sub(retention_ms), head]) {
                let base = *outline.base_at(end).unwrap();
                prop_assert!(!meta.contains(&Meta::Base(base)));
                prop_assert!(log.iter().all(|gone| gone.end <= base.at.physical || gone.start >= end));
            }
        }
    }
}
