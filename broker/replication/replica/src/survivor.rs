//! A stopped broker whose group has lost its quorum for good: reads what its log has, and makes it the
//! only member of a new group.
//!
//! ```text
//!  1 copy the files that change      2 write the note `recovery`: the broker does not start with it
//!  3 save a vote in a new term       4 append two entries: the formation id, the only member
//!  5 write incarnation, formation    6 remove the note
//! ```
//! A process that is killed before step 2 has changed nothing. After that, the same command continues from
//! what it finds: each step may be done twice.
//!
//! Raft then does the rest: the newest membership counts, committed or not, so the node elects itself and
//! commits everything it has. Members of the former group that come back with their old data are refused
//! by the new formation id and incarnation (raft:I1, raft:I4). New members may have the ids of lost ones:
//! they take no part in elections until they have the log, see `raft/guard.rs`.

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use raftmq_state::{Command, PayloadBuilder, decode_payload, store_timestamp_of, visit_records};
use raftmq_store::{
    Boundary, CommitLog, Disk, EntryKind, Found, Identity, LogConfig, LogEnd, LogId, LogPosition,
    NewEntry, Recovery, StoreError, StoredEntry, Survey, lock_folder, read_formation,
    write_formation,
};
use raftmq_telemetry::health::node_name;

use crate::{
    checkpoint::{Checkpoints, Restored},
    layout::checkpoint_folder,
    raft::{SavedVote, group_of_all, recovered_formation, vote_for_itself, voters_of},
    status::Member,
};

/// Terms skipped between the last one that this node knows and that of the new group. The lost voters may have had
/// later terms without it, and name servers and Services that follow the newest term would not switch to a lower one.
pub(crate) const TERMS_LEFT_OUT: u64 = 10_000;

/// The data folder of a stopped broker.
#[derive(Debug, Clone)]
pub struct Place {
    /// `storePathRootDir`.
    pub root: PathBuf,
    /// Configuration of its log.
    pub log: LogConfig,
}

/// What the log of a stopped broker has.
#[derive(Debug, Clone)]
pub struct SurvivingLog {
    /// Identity of the folder.
    pub identity: Identity,
    /// Formation id of the log, if known.
    pub formation: Option<String>,
    /// Where it ends.
    pub end: LogEnd,
    /// The last entry known to be committed, and the address after it.
    pub committed: Option<(LogId, u64)>,
    /// Store time of the newest message. Unit: ms since 1970; 0 = there is none.
    pub last_message_ms: u64,
    /// Voters of the group.
    pub voters: Vec<Member>,
    /// The last vote of this node.
    pub vote: Option<SavedVote>,
    /// Address up to which synced entries are lost.
    pub lost_until: Option<u64>,
}

/// How the log of another survivor compares to the one that is to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// It has no entry that is missing here.
    Contained,
    /// It ends in a later term, or with a later entry of the same: that survivor must go on instead.
    MoreComplete,
    /// It ends earlier, but has entries that are missing here.
    Differs,
}

/// The stopped broker that is to go on. Holds the lock of its folder.
#[derive(Debug)]
pub struct Survivor {
    disk: Arc<dyn Disk>,
    place: Place,
    position: Option<LogPosition>,
    survey: Survey,
    remains: SurvivingLog,
    begun: Option<Recovery>,
}

impl Survivor {
    /// Reads the folder without changing it.
    ///
    /// # Errors
    /// When it is in use, has no log, or its log is damaged.
    pub fn open(disk: Arc<dyn Disk>, place: Place) -> Result<Self, StoreError> {
        let no_log = || {
            let root = place.root.display();
            StoreError::Identity(format!("the data folder {root} has no log"))
        };
        // Checked first, because locking the folder would create it.
        raftmq_store::check_log_present(&*disk, &place.root, &place.log.dir)?;
        if !raftmq_store::has_log(&*disk, &place.log.dir)? {
            return Err(no_log());
        }
        let lock = lock_folder(&*disk, &place.log.dir)?;
        raftmq_store::check_restored(&*disk, &place.root)?;
        let identity = Identity::read(&*disk, &place.root)?.ok_or_else(no_log)?;
        let checkpoints = Checkpoints::open(Arc::clone(&disk), &checkpoint_folder(&place.root))?;
        let restored = checkpoints.newest()?;
        let position = (restored.as_ref()).and_then(|found| checkpoints.verified_position(found));
        let (config, from) = (place.log.clone(), position.as_ref());
        let mut survey = Survey::begin_locked(lock, Arc::clone(&disk), config, from)?;
        let lost_until = read_to_end(&mut survey)?;
        let end = survey.end();
        let last = end.last.ok_or_else(no_log)?;
        if let Some(installed) = restored.as_ref().filter(|found| found.installed)
            && last.index < installed.id.index
        {
            return Err(StoreError::Identity(format!(
                "the data folder {} has an incomplete snapshot; start its broker once to complete it, and \
                 stop it again",
                place.root.display()
            )));
        }
        let formation = read_formation(&*disk, &place.root)?;
        let begun = Recovery::read(&*disk, &place.root)?;
        let remains = SurvivingLog::gather((identity, formation), &survey, restored, lost_until)?;
        Ok(Self {
            disk,
            place,
            position,
            survey,
            remains,
            begun,
        })
    }

    /// Returns what the log has.
    #[must_use]
    pub fn remains(&self) -> &SurvivingLog {
        &self.remains
    }

    /// Returns whether a recovery of this folder was interrupted.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.begun.is_some()
    }

    /// Compares the log with that of another survivor.
    ///
    /// # Errors
    /// When the other one belongs to another group, or this log cannot be read.
    pub fn compare(&self, other: &SurvivingLog) -> Result<Relation, StoreError> {
        let (own, theirs) = (&self.remains.identity, &other.identity);
        let same_name = own.cluster == theirs.cluster && own.group == theirs.group;
        let formations = self
            .remains
            .formation
            .as_ref()
            .zip(other.formation.as_ref());
        // A folder may not have recorded its formation id yet.
        let same_log = formations.is_none_or(|(here, there)| here == there);
        if !same_name || !same_log {
            return Err(StoreError::Identity(format!(
                "its log belongs to a different group than that of {}",
                node_name(own.node_id)
            )));
        }
        if place_of(&other.end) > place_of(&self.remains.end) {
            return Ok(Relation::MoreComplete);
        }
        Ok(match self.survey.has_all_of(&other.end)? {
            true => Relation::Contained,
            false => Relation::Differs,
        })
    }

    /// Whether the log has all entries of a copy that ends at this boundary.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn reaches(&self, end: Boundary) -> Result<bool, StoreError> {
        self.survey.has_all_of(&LogEnd {
            physical: end.physical,
            crc: end.crc,
            ..self.remains.end.clone()
        })
    }

    /// Makes this node the only member of its group. `address` is its Raft address; `fresh` returns
    /// random names. Returns the folder with copies of the previous files.
    ///
    /// # Errors
    /// When the disk fails. Then, and after a crash, it can be repeated.
    pub fn continue_alone(
        mut self,
        address: &str,
        fresh: impl Fn() -> String,
    ) -> Result<PathBuf, StoreError> {
        let (disk, root) = (Arc::clone(&self.disk), self.place.root.clone());
        let recovery = match self.begun.take() {
            Some(begun) => begun,
            None => {
                let last = self.remains.end.last.map_or(0, |last| last.index);
                let before = self.remains.formation.as_deref();
                let begun = Recovery {
                    incarnation: fresh(),
                    formation: recovered_formation(&fresh(), before),
                    saved: format!("before-recovery-{last}"),
                };
                self.survey.save_beside(&root, &begun.saved)?;
                begun.begin(&*disk, &root)?;
                begun
            }
        };
        if self.remains.lost_until.is_some() {
            self.survey.discard_lost_end()?;
        }
        let mut identity = self.remains.identity;
        let only = Member {
            id: identity.node_id,
            address: address.to_owned(),
            incarnation: recovery.incarnation.clone(),
        };
        let lock = self.survey.into_lock();
        let (config, from) = (self.place.log, self.position.as_ref());
        let (log, ..) = CommitLog::open_locked(lock, Arc::clone(&disk), config, from)?;
        let last_message_ms = self.remains.last_message_ms;
        append_group(
            &log,
            (only.id, &[only]),
            &recovery.formation,
            last_message_ms,
        )?;
        identity.renew(&*disk, &root, &recovery.incarnation)?;
        write_formation(&*disk, &root, &recovery.formation)?;
        recovery.end(&*disk, &root)?;
        log.close();
        Ok(root.join(recovery.saved))
    }
}

impl SurvivingLog {
    fn gather(
        (identity, mut formation): (Identity, Option<String>),
        survey: &Survey,
        restored: Option<Restored>,
        lost_until: Option<u64>,
    ) -> Result<Self, StoreError> {
        let end = survey.end();
        let vote = end.vote.as_deref().map(SavedVote::decode);
        let vote = vote
            .transpose()
            .map_err(|error| undecoded("vote", &error))?;
        let mut membership = Bytes::new();
        let mut last_message_ms = 0;
        let mut committed = None;
        // A node that stopped soon after its group was formed has the formation id only in its checkpoint or its log.
        if let Some(restored) = restored {
            formation = formation.or_else(|| restored.state.formation().map(str::to_owned));
            membership = restored.membership.json;
            last_message_ms = restored.last_store_timestamp_ms;
            committed = Some((restored.id, restored.position.end_physical));
        }
        survey.visit_entries(|entry| {
            if end.committed.is_some_and(|id| entry.id.index <= id.index) {
                committed = Some((entry.id, entry.end_physical()));
            }
            if formation.is_none() {
                formation = formation_in(&entry);
            }
            match entry.kind {
                EntryKind::Membership => membership = entry.payload,
                EntryKind::Normal => last_message_ms = last_message_ms.max(message_ms(&entry)),
                EntryKind::Blank => {}
            }
        })?;
        let voters = match membership.is_empty() {
            true => Vec::new(),
            false => voters_of(&membership).map_err(|error| undecoded("membership", &error))?,
        };
        Ok(Self {
            identity,
            formation,
            end,
            committed,
            last_message_ms,
            voters,
            vote,
            lost_until,
        })
    }
}

fn undecoded(what: &'static str, error: &io::Error) -> StoreError {
    StoreError::decode(what, error.to_string())
}

/// Returns the term and index by which Raft compares logs.
fn place_of(end: &LogEnd) -> Option<(u64, u64)> {
    end.last.map(|last| (last.term, last.index))
}

/// Returns the formation id with which a log began, if it still has that beginning.
///
/// # Errors
/// When the log cannot be read.
pub fn first_formation(log: &CommitLog) -> Result<Option<String>, StoreError> {
    /// The id is among the first entries.
    const FIRST_BYTES: u64 = 64 << 10;
    let first = log.read(log.first_index(), u64::MAX, FIRST_BYTES)?;
    Ok(first.iter().find_map(formation_in))
}

/// Returns the formation id that an entry sets.
pub(crate) fn formation_in(entry: &StoredEntry) -> Option<String> {
    let payload = (entry.kind == EntryKind::Normal).then_some(&entry.payload)?;
    let (_, commands) = decode_payload(payload).ok()?;
    commands
        .into_iter()
        .find_map(|(_, command)| match &command {
            Command::PutKv { value, .. } if command == Command::put_formation(value.clone()) => {
                Some(value.clone())
            }
            _ => None,
        })
}

/// Returns the store time of the messages in an entry; 0 when it has none.
fn message_ms(entry: &StoredEntry) -> u64 {
    let mut has_message = false;
    // Applying would stop at an entry that cannot be decoded; here only its time is needed.
    let read = visit_records(&entry.payload, |_, _| has_message = true);
    match store_timestamp_of(&entry.payload) {
        Ok(time) if read.is_ok() && has_message => time,
        _ => 0,
    }
}

/// Reads the log to its end. Returns the address up to which synced entries are lost, if any are.
fn read_to_end(survey: &mut Survey) -> Result<Option<u64>, StoreError> {
    match survey.next_damage()? {
        Found::End => Ok(None),
        Found::LostEnd {
            synced_physical, ..
        } => Ok(Some(synced_physical)),
        Found::Damage(damage) => Err(StoreError::Identity(format!(
            "the log is damaged at physical offset {}, and intact entries follow; start this broker \
             together with another one that has the log, which repairs it, and stop them again. If there is \
             none, `raftmq log export` writes the undamaged messages",
            damage.from_physical()
        ))),
    }
}

/// Writes the vote of node `own` and the two entries, unless they exist already. Equal logs get equal entries.
pub(crate) fn append_group(
    log: &CommitLog,
    (own, members): (u64, &[Member]),
    formation: &str,
    last_message_ms: u64,
) -> Result<(), StoreError> {
    let group = group_of_all(members).map_err(|error| undecoded("membership", &error))?;
    if log.is_guarded() {
        log.end_guard()?;
    }
    let last = log.last_id();
    // Only the id of a purged entry is left.
    if let Some(last) = last.filter(|last| last.index >= log.first_index()) {
        let newest = log.read(last.index, last.index + 1, u64::MAX)?;
        if newest.first().is_some_and(|entry| entry.payload == group) {
            return Ok(());
        }
    }
    let voted = log.read_vote().as_deref().map(SavedVote::decode);
    let voted = voted
        .transpose()
        .map_err(|error| undecoded("vote", &error))?;
    // Several members write this at once, and an interrupted attempt of one must not give it another term.
    let voted = voted.filter(|_| members.len() == 1);
    let known = (voted.map_or(0, |vote| vote.term)).max(last.map_or(0, |last| last.term));
    let term = known + TERMS_LEFT_OUT;
    log.save_vote(&vote_for_itself(term, own))?;
    let mut payload = PayloadBuilder::new(last_message_ms);
    payload.push(&Command::put_formation(formation.to_owned()).encode());
    let contents = [
        (EntryKind::Normal, payload.finish()),
        (EntryKind::Membership, group),
    ];
    let next = last.map_or(0, |last| last.index + 1);
    let entries = (next..)
        .zip(contents)
        .map(|(index, (kind, payload))| NewEntry {
            id: LogId {
                term,
                node: 0,
                index,
            },
            kind,
            count: 1,
            payload,
        });
    // The flush reports whether the write succeeded.
    log.append(entries.collect(), Box::new(drop))?;
    log.flush()
}
