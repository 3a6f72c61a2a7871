//! Chooses what to read from the members of a broker name: the log with everything that was acknowledged, and the
//! newest tables.

use std::{collections::BTreeSet, path::PathBuf};

use super::{log::Log, member::Member, tables::Tables};
use crate::{
    error::ImportError,
    records::{Cursor, Records as _},
};

/// A log up to some point, and the member whose tables go with it.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) log: Log,
    pub(crate) end: u64,
    /// The member whose log it is.
    pub(crate) owner: Member,
    pub(crate) keeper: Member,
    /// Whether the keeper is known to have led. Followers copy the progress of consumers only now and then.
    pub(crate) has_led: bool,
    /// Whether the keeper's log ends before this one. That of a leader does only in an old copy, or after a power failure.
    pub(crate) is_keeper_behind: bool,
    /// A warning for each member whose log is damaged.
    pub(crate) damaged: Vec<String>,
}

impl Source {
    /// Returns what is committed at a member that may be running. `known` is a position that was committed, and
    /// `indexed` an address that its consume queues have reached.
    pub(crate) fn running(
        member: Member,
        known: Option<Cursor>,
        indexed: u64,
    ) -> Result<Self, ImportError> {
        // Before the log is listed, so that the log has that entry.
        let committed = member.committed()?;
        let log = member.log()?;
        let end = match (&member.id, committed) {
            // The newest record of a master may be half written.
            (None, _) => log.ends(known, u64::MAX)?[0],
            (Some(_), Some(index)) => log.ends(known, index)?[1],
            (Some(_), None) => known.unwrap_or(log.start()),
        };
        Ok(Self {
            log,
            // Only what is committed gets into the consume queues, and the saved index may never follow.
            end: end.address.max(indexed),
            keeper: member.clone(),
            owner: member,
            has_led: false,
            is_keeper_behind: false,
            damaged: Vec::new(),
        })
    }

    /// Returns the best log of stopped members, which must be a majority of `group_size`.
    pub(crate) fn stopped(
        roots: &[PathBuf],
        (group_size, accepts_loss): (usize, bool),
        known: Option<Cursor>,
    ) -> Result<Self, ImportError> {
        let mut found = Vec::new();
        for member in stopped_members(roots, group_size)? {
            let log = member.log()?;
            found.push((log.ends(known, u64::MAX)?[1], member, log));
        }
        // A member that ends before `known` seems to end there. The first one has that much.
        found.sort_by_key(|(end, member, _)| (end.last, end.address, member.root == roots[0]));
        check_same_group(&found)?;
        let damaged = check_damage(&found, group_size, accepts_loss)?;
        let (keeper, has_led) = keeper(&found)?;
        let (end, owner, mut log) = found
            .pop()
            .ok_or_else(|| ImportError::Refused("name a folder".to_owned()))?;
        let is_keeper_behind = found.iter().any(|(own, member, _)| {
            own.address < end.address && keeper.as_ref().is_some_and(|one| one.root == member.root)
        });
        for (.., mut other) in found {
            // Each member has its own retention. All files but its last are full, and equal to the owner's.
            other.0.pop();
            while let Some(file) = other.0.pop() {
                if file.end == log.start().address {
                    log.0.insert(0, file);
                }
            }
        }
        Ok(Self {
            log,
            end: end.address,
            keeper: keeper.unwrap_or_else(|| owner.clone()),
            owner,
            has_led,
            is_keeper_behind,
            damaged,
        })
    }
}

/// Returns a warning for each member whose log ends before an entry that it has known to be committed. `found` ends with the
/// best log.
///
/// Such a member may have had later entries that only one other member has. So the best log is known to be complete only if
/// the intact members are a majority by themselves, and it has every entry that a damaged one misses.
fn check_damage(
    found: &[(Cursor, Member, Log)],
    group_size: usize,
    accepts_loss: bool,
) -> Result<Vec<String>, ImportError> {
    let reaches = |end: &Cursor, index| end.last.is_some_and(|(_, last)| last >= index);
    let (mut damaged, mut is_covered) = (Vec::new(), true);
    for (end, member, log) in found {
        if let Some(index) = member.committed()?.filter(|index| !reaches(end, *index)) {
            let why = log.read(*end, u64::MAX, |_, _| Ok(())).err();
            let why = why.map(|error| error.to_string()).unwrap_or_default();
            damaged.push(format!(
                "{} has lost the committed entry {index}: {why}",
                member.root.display()
            ));
            is_covered &= found.last().is_some_and(|(best, ..)| reaches(best, index));
        }
    }
    let verdict = if is_covered && found.len() - damaged.len() > group_size / 2 {
        "The other folders have every acknowledged message"
    } else if accepts_loss || damaged.is_empty() {
        "Acknowledged messages may be missing from all these folders"
    } else {
        return Err(ImportError::Refused(format!(
            "{}. Acknowledged messages may be missing from all these folders. Name that of another member too, or add \
             --accept-loss to import the best of them",
            damaged.join("; ")
        )));
    };
    Ok(Vec::from_iter(
        damaged.iter().map(|text| format!("{text}. {verdict}")),
    ))
}

/// Returns the member with the newest tables, and whether it has led. `found` ends with the best log.
///
/// A candidate that has lost has voted for itself too. Where the votes do not tell, the consumer offsets do.
fn keeper(found: &[(Cursor, Member, Log)]) -> Result<(Option<Member>, bool), ImportError> {
    let term_of = |end: &Cursor| end.last.map(|(term, _)| term);
    let Some(term) = found.last().and_then(|(end, ..)| term_of(end)) else {
        return Ok((None, true));
    };
    let votes = found.iter().map(|(_, member, _)| member.vote_in(term));
    let votes = votes.collect::<Result<Vec<_>, _>>()?;
    let count = |id: &Option<String>| {
        votes
            .iter()
            .filter(|vote| vote.is_some() && *vote == id)
            .count()
    };
    let current = found.iter().filter(|(end, ..)| term_of(end) == Some(term));
    let best = current.map(|(_, member, _)| member).max_by_key(|member| {
        let offsets = Tables::read(&member.root).unwrap_or_default().offsets;
        let offsets = offsets
            .into_values()
            .flat_map(|queues| queues.into_values());
        (count(&member.id), offsets.map(i128::from).sum::<i128>())
    });
    // A candidate whose folder is not among these has had its own vote too.
    let is_absent =
        |id: &Option<String>| id.is_some() && found.iter().all(|(_, member, _)| member.id != *id);
    let known = |id| count(id) + usize::from(is_absent(id));
    let most = votes.iter().map(known).max().unwrap_or(0).max(1);
    Ok((
        best.cloned(),
        best.is_some_and(|best| count(&best.id) == most),
    ))
}

/// Opens the folders, unless a broker runs on one, or they are too few to have everything.
pub(crate) fn stopped_members(
    roots: &[PathBuf],
    group_size: usize,
) -> Result<Vec<Member>, ImportError> {
    let members = majority(roots, group_size)?;
    for member in &members {
        if member.is_running()? {
            return Err(ImportError::file(
                &member.root,
                "its broker is running; stop it, or use --follow or --cut-over",
            ));
        }
    }
    Ok(members)
}

/// Opens the folders, unless they are too few to have everything.
pub(crate) fn majority(roots: &[PathBuf], group_size: usize) -> Result<Vec<Member>, ImportError> {
    let members = roots.iter().map(|root| Member::open(root));
    let members = members.collect::<Result<Vec<_>, _>>()?;
    check_majority(&members, group_size).map(|()| members)
}

fn check_majority(members: &[Member], group_size: usize) -> Result<(), ImportError> {
    let ids: BTreeSet<&String> = members
        .iter()
        .filter_map(|member| member.id.as_ref())
        .collect();
    let refusal = match (members.len(), ids.len()) {
        (1, 0) => return Ok(()),
        (_, 0) => "these are no DLedger members: of a master with slaves, name the master alone"
            .to_owned(),
        (given, distinct) if given != distinct => {
            "the folders are not those of different members of one DLedger group".to_owned()
        }
        (given, _) if given > group_size => {
            format!("there are {given} folders, and --group-size is {group_size}")
        }
        (given, _) if given > group_size / 2 => return Ok(()),
        _ => format!(
            "an acknowledged message is only on {0} of {group_size} members, so name the folders of at least {0}; see --group-size",
            group_size / 2 + 1
        ),
    };
    Err(ImportError::Refused(refusal))
}

/// Compares a committed record of each member with the best log, which is the last: `n0` and `n1` are in every group.
fn check_same_group(found: &[(Cursor, Member, Log)]) -> Result<(), ImportError> {
    let Some(((_, owner, best), others)) = found.split_last() else {
        return Ok(());
    };
    for (_, member, log) in others {
        let address = log.start().address.max(best.start().address);
        let first = |log: &Log| {
            let mut bytes = Vec::new();
            let read = log.read(
                Cursor {
                    address,
                    last: None,
                },
                address + 1,
                |_, record| {
                    bytes = record.record().to_vec();
                    Ok(())
                },
            );
            read.ok().map(|after| (after.last, bytes))
        };
        if let (Some(own), Some(other)) = (first(log), first(best))
            && own != other
            && own.0.map(|(_, index)| index) <= member.committed()?
        {
            let (one, other) = (member.root.display(), owner.root.display());
            return Err(ImportError::Refused(format!(
                "{one} and {other} have the logs of different groups"
            )));
        }
    }
    Ok(())
}
