//! Chooses the timeline to restore. In doubt it asks: a restore of the wrong history looks like a success.

use raftmq_host::clock::utc;

use crate::{error::ArchiveError, outline::Outline, plan::Goal};

/// How far the clocks of two groups may differ, when one follows the other. Unit: ms.
const CLOCKS_APART_MS: u64 = 2_000;

/// Returns the timeline with the id `wanted`, or else the one that a broker with this label means by `goal`.
pub(crate) fn choose<'a>(
    outlines: &'a [Outline],
    wanted: Option<&str>,
    label: &str,
    goal: &Goal,
) -> Result<&'a Outline, ArchiveError> {
    let mut all: Vec<&Outline> = outlines.iter().collect();
    let refuse = |text: &str, among: &[&Outline]| {
        let described: Vec<String> = among.iter().map(|outline| describe(outline)).collect();
        Err(ArchiveError::Refused(format!(
            "{text}; timelines: {}",
            described.join("; ")
        )))
    };
    match wanted {
        Some(id) if all.iter().all(|outline| outline.timeline.id != id) => {
            return refuse(
                &format!("there is no timeline '{}'", id.escape_debug()),
                &all,
            );
        }
        Some(id) => all.retain(|outline| outline.timeline.id == id),
        None => narrow(&mut all, |outline| outline.head.is_some()),
    }
    let mut candidates = all.clone();
    let is_own = |outline: &Outline| outline.timeline.label == label;
    match goal {
        Goal::End | Goal::Offset(_) => narrow(&mut candidates, is_own),
        Goal::Time(time_ms) => {
            narrow(&mut candidates, is_own);
            candidates.retain(|outline| {
                let mut windows = outline.windows().into_iter();
                windows.any(|window| (window.from_ms..=window.until_ms).contains(time_ms))
            });
            candidates.retain(|outline| wanted.is_some() || !outline.leaves_out(*time_ms));
            narrow(&mut candidates, |outline| outline.was_live_at(*time_ms));
        }
        Goal::Backup(name) => {
            candidates.retain(|outline| outline.backup(name).is_some());
            narrow(&mut candidates, is_own);
        }
    }
    let is_current = |outline: &&&Outline| !candidates.iter().any(|later| succeeds(later, outline));
    let current: Vec<&Outline> = candidates.iter().filter(is_current).copied().collect();
    match (current.as_slice(), goal) {
        ([only], _) => Ok(only),
        ([], Goal::Backup(name)) => refuse(
            &format!("there is no backup '{}'", name.escape_debug()),
            &all,
        ),
        ([], Goal::Time(time_ms)) => refuse(&format!("{} cannot be restored", utc(*time_ms)), &all),
        _ => refuse(
            "several groups have written to this archive, so name a timeline",
            &current,
        ),
    }
}

/// Keeps those that pass, unless none does.
fn narrow(outlines: &mut Vec<&Outline>, passes: impl Fn(&Outline) -> bool) {
    if outlines.iter().any(|outline| passes(outline)) {
        outlines.retain(|outline| passes(outline));
    }
}

/// Whether a group has taken the place of another one. A clone has not: its original went on, or has another label.
fn succeeds(later: &Outline, earlier: &Outline) -> bool {
    let (new, old) = (&later.timeline, &earlier.timeline);
    new.created_ms > old.created_ms
        && new.label == old.label
        && new.is_related(old)
        && earlier.end().1 <= new.created_ms + CLOCKS_APART_MS
}

fn describe(outline: &Outline) -> String {
    let windows = outline.windows().into_iter();
    let windows =
        windows.map(|window| format!("{} to {}", utc(window.from_ms), utc(window.until_ms)));
    let windows = match windows.collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "nothing restorable".to_owned(),
        some => some,
    };
    let windows = match outline.branch() {
        Some(branch) => format!(
            "{windows}, but not {} to {}",
            utc(branch.until_ms),
            utc(branch.since_ms)
        ),
        None => windows,
    };
    match (&outline.timeline.id, outline.timeline.label.as_str()) {
        (id, "") => format!("{id} ({windows})"),
        (id, label) => format!("{id} ({}, {windows})", label.escape_debug()),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_replica::raft::recovered_formation;

    use super::*;
    use crate::{
        object::{BranchPoint, Meta, sample::backup},
        outline::sample::outline,
    };

    /// Returns a timeline that was written between these seconds, and was restored from `parent`.
    fn timeline(id: &str, parent: Option<&str>, label: &str, (from, until): (u64, u64)) -> Outline {
        let mut outline = outline(&[(0, from * 1000)], until * 1000);
        outline.timeline.id = id.to_owned();
        outline.timeline.label = label.to_owned();
        outline.timeline.created_ms = from * 1000;
        outline.timeline.formation = parent.map_or(id.to_owned(), |parent| {
            recovered_formation(id, Some(parent))
        });
        outline
    }

    fn chosen(outlines: &[Outline], label: &str, goal: &Goal) -> String {
        match choose(outlines, None, label, goal) {
            Ok(outline) => outline.timeline.id.clone(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_restored_group_takes_the_place_of_those_before_it() {
        let mut outlines = [
            timeline("a", None, "", (0, 100)),
            timeline("b", Some("a"), "", (110, 120)),
            timeline("c", Some("a"), "", (130, 200)),
        ];
        outlines[0].extend([Meta::Backup(backup(50, 0))]);
        assert_eq!(chosen(&outlines, "", &Goal::End), "c");
        assert_eq!(chosen(&outlines, "", &Goal::Time(90_000)), "a");
        assert_eq!(
            chosen(&outlines, "", &Goal::Backup("a_b.c".to_owned())),
            "a"
        );
        assert!(
            chosen(&outlines, "", &Goal::Time(105_000))
                .contains("cannot be restored; timelines: a (1970")
        );
        assert!(
            chosen(&outlines, "", &Goal::Backup("x".to_owned()))
                .starts_with("there is no backup 'x'")
        );
    }

    #[test]
    fn a_time_means_the_group_that_ran_then() {
        let restored = |id, until: u64, (since, end): (u64, u64)| {
            let mut outline = timeline(id, Some("a"), "", (0, end));
            outline.timeline.created_ms = since * 1000;
            outline.extend([Meta::Branch(BranchPoint {
                physical: until * 1000,
                until_ms: until * 1000,
                since_ms: since * 1000,
            })]);
            outline
        };
        let mut outlines = [
            timeline("a", None, "", (0, 100)),
            restored("b", 20, (110, 120)),
            restored("c", 60, (130, 200)),
        ];
        let at =
            |outlines: &[Outline], second: u64| chosen(outlines, "", &Goal::Time(second * 1000));
        assert_eq!(
            [10, 40, 90, 115, 150].map(|second| at(&outlines, second)),
            ["a", "a", "a", "b", "c"]
        );
        assert_eq!(at(&outlines[1..], 40), "c");
        assert!(at(&outlines[1..], 90).contains("cannot be restored"));
        // As earlier releases wrote them.
        outlines
            .iter_mut()
            .for_each(|outline| outline.branches.clear());
        assert_eq!(
            [40, 115, 150].map(|second| at(&outlines, second)),
            ["a", "b", "c"]
        );
    }

    #[test]
    fn a_clone_or_a_new_group_is_never_taken_for_the_original() {
        let original = || timeline("a", None, "shop", (0, 100));
        for (other, label, wanted) in [
            (timeline("b", Some("a"), "drill", (110, 200)), "shop", "a"),
            (
                timeline("b", Some("a"), "drill", (110, 200)),
                "third",
                "several",
            ),
            (
                timeline("b", Some("a"), "shop", (50, 200)),
                "shop",
                "several",
            ),
            (timeline("b", None, "shop", (110, 200)), "shop", "several"),
        ] {
            let outlines = [original(), other];
            assert!(
                chosen(&outlines, label, &Goal::End).starts_with(wanted),
                "{outlines:?}"
            );
            assert_eq!(
                choose(&outlines, Some("b"), label, &Goal::End)
                    .unwrap()
                    .timeline
                    .id,
                "b"
            );
        }
        assert_eq!(chosen(&[original()], "drill", &Goal::End), "a");
    }
}
