//! Fills an empty data folder with the log of another group, and makes its broker the only member of a new one.
//!
//! ```text
//!  1 write the note `restore`: the broker does not start with it
//!  2 install the checkpoint at which the log begins, unless it begins at 0
//!  3 append and apply entries, with checkpoints as a running broker takes them
//!  4 note the new incarnation and formation id      5 continue as a survivor does      6 remove the note
//! ```
//! Each step may be interrupted and done again. The entries are applied here, so that the broker starts at once, an
//! interrupted restore continues from a checkpoint, and a standby can purge its log.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use raftmq_config::{BrokerConfig, GroupFormation};
use raftmq_state::{Output, PayloadBuilder, Reply, State};
use raftmq_store::{
    Boundary, CommitLog, Disk, DiskLock, EntryKind, FORMAT_VERSION, FlushPolicy, Identity,
    LogConfig, LogId, LogPosition, NewEntry, Restoring, StoreError, StoredEntry,
    checkpoint::Checkpoint, has_data, index::QueueIndex, lock_folder, write_formation,
};

use crate::{
    checkpoint::{
        Checkpoints, Job, MembershipRecord, Restored, checkpoint_at, mark_as_roll, restore,
    },
    layout::{checkpoint_folder, index_folder},
    machine::Machine,
    raft::restored_formation,
    status::Member,
    survivor::{Place, append_group},
};

/// Log between two checkpoints. It bounds the memory of the consume queue, and the work after an interruption.
const CHECKPOINT_BYTES: u64 = 128 << 20;
/// Entries that are applied again at a time, and the newest ones that stay in memory. Unit: bytes.
const STEP_BYTES: u64 = 1 << 20;

/// The entry after which an imported log begins.
const FIRST_ID: LogId = LogId {
    term: 1,
    node: 0,
    index: 0,
};

/// The broker that gets a log.
#[derive(Debug, Clone)]
pub struct Destination {
    pub place: Place,
    pub identity: Identity,
    /// Whether the node id of the data folder takes precedence, as at a start.
    pub keeps_id: bool,
    /// Its Raft address.
    pub address: String,
}

impl Destination {
    /// Returns the broker with this configuration.
    #[must_use]
    pub fn of(config: &BrokerConfig) -> Self {
        let log = LogConfig {
            segment_bytes: config.log.segment_bytes,
            ..LogConfig::new(&config.store_commitlog)
        };
        Self {
            place: Place {
                root: config.store_root.clone(),
                log,
            },
            identity: Identity {
                cluster: config.cluster_name.clone(),
                group: config.raft.group.clone(),
                node_id: config.raft.self_id,
                incarnation: String::new(),
                format_version: FORMAT_VERSION,
            },
            keeps_id: config.raft.formation == GroupFormation::Admin
                || !config.enable_dledger_commit_log,
            address: config.ha_address(),
        }
    }
}

/// A data folder that is empty or has an unfinished restore, with its lock.
#[derive(Debug)]
pub struct Vacancy {
    disk: Arc<dyn Disk>,
    place: Place,
    identity: Identity,
    note: Option<Restoring>,
    lock: Box<dyn DiskLock>,
}

impl Vacancy {
    /// Locks the data folder of a broker.
    ///
    /// # Errors
    /// When the folder has data, belongs to another broker, or is in use.
    pub fn claim(disk: Arc<dyn Disk>, destination: Destination) -> Result<Self, StoreError> {
        let Destination {
            place,
            mut identity,
            keeps_id,
            ..
        } = destination;
        // Before the lock too, which is a file in the folder.
        check_vacant(&*disk, &place)?;
        let lock = lock_folder(&*disk, &place.log.dir)?;
        let note = check_vacant(&*disk, &place)?;
        if let Some(found) = Identity::read(&*disk, &place.root)? {
            if keeps_id {
                identity.node_id = found.node_id;
            }
            found.compare(&identity, &place.root)?;
        }
        Ok(Self {
            disk,
            place,
            identity,
            note,
            lock,
        })
    }

    /// Returns the unfinished restore, if there is one.
    #[must_use]
    pub fn note(&self) -> Option<&Restoring> {
        self.note.as_ref()
    }

    /// Saves the note, and opens what an earlier attempt has restored.
    ///
    /// # Errors
    /// When the disk fails, or what was restored is damaged.
    pub fn open(self, note: Restoring) -> Result<Restorer, StoreError> {
        let (disk, root) = (self.disk, self.place.root.clone());
        note.save(&*disk, &root)?;
        if self.note.is_none() {
            Restoring::forget_promotion(&*disk, &root)?;
        }
        let checkpoints = Checkpoints::open(Arc::clone(&disk), &checkpoint_folder(&root))?;
        let newest = checkpoints.newest()?;
        let position = (newest.as_ref()).and_then(|newest| checkpoints.verified_position(newest));
        let config = LogConfig {
            tail_bytes: STEP_BYTES,
            // Nothing is acknowledged, so the caller decides when to sync.
            flush: FlushPolicy::Async {
                interval: std::time::Duration::from_secs(3600),
            },
            ..self.place.log.fitted_to(&*disk)
        };
        let (log, ..) =
            CommitLog::open_locked(self.lock, Arc::clone(&disk), config, position.as_ref())?;
        let manifest = newest
            .as_ref()
            .and_then(|newest| newest.index_manifest.as_deref());
        let index = match manifest {
            Some(manifest) => {
                QueueIndex::open(Arc::clone(&disk), &index_folder(&root), Some(manifest))?
            }
            None => QueueIndex::begin_anew(Arc::clone(&disk), &index_folder(&root), None)?,
        };
        let mut restorer = Restorer {
            machine: Machine::new(State::new(), Arc::new(index), log, Arc::default(), 0),
            disk,
            root,
            identity: self.identity,
            note,
            checkpoints,
            membership: MembershipRecord::default(),
            applied: None,
            applied_end: 0,
            checkpoint_physical: 0,
            output: Output::default(),
        };
        if let Some(newest) = newest {
            restorer.start_from(newest)?;
        }
        restorer.apply_stored()?;
        Ok(restorer)
    }
}

fn check_vacant(disk: &dyn Disk, place: &Place) -> Result<Option<Restoring>, StoreError> {
    let note = Restoring::read(disk, &place.root)?;
    let folders = (&*place.log.dir, &*checkpoint_folder(&place.root));
    if note.is_none() && has_data(disk, &place.root, folders)? {
        return Err(StoreError::Identity(format!(
            "the data folder {} has data, which is never overwritten; move it away, or use another one",
            place.root.display()
        )));
    }
    Ok(note)
}

/// A restore in progress. Holds the lock of its folder.
#[derive(Debug)]
pub struct Restorer {
    disk: Arc<dyn Disk>,
    root: std::path::PathBuf,
    identity: Identity,
    note: Restoring,
    machine: Machine,
    checkpoints: Checkpoints,
    membership: MembershipRecord,
    applied: Option<LogId>,
    /// Address after that entry.
    applied_end: u64,
    /// Address up to which the newest checkpoint covers the log.
    checkpoint_physical: u64,
    output: Output,
}

impl Restorer {
    /// Returns the log. Flushing it while entries are applied keeps both the disk and the processor busy.
    #[must_use]
    pub fn log(&self) -> &Arc<CommitLog> {
        self.machine.log()
    }

    /// Returns the end of the log; `None` while it is empty.
    ///
    /// # Errors
    /// When the log has failed.
    pub fn end(&self) -> Result<Option<Boundary>, StoreError> {
        let last = self.log().last_id();
        last.map(|last| self.log().boundary_before(last.index + 1))
            .transpose()
    }

    /// Makes the empty log begin after a checkpoint.
    ///
    /// # Errors
    /// When the checkpoint cannot be decoded, or the disk fails.
    pub fn begin_at(&mut self, mut checkpoint: Checkpoint) -> Result<(), StoreError> {
        mark_as_roll(&mut checkpoint);
        let restored = restore(&checkpoint)?;
        self.checkpoints
            .adopt(checkpoint, &restored, self.machine.index())?;
        self.start_from(restored)
    }

    fn start_from(&mut self, restored: Restored) -> Result<(), StoreError> {
        let (log, position) = (Arc::clone(self.log()), restored.position);
        if log.last_id().is_none() {
            log.reset(position.id, position.end_physical, position.crc)?;
        }
        let index = Arc::clone(self.machine.index());
        index.set_min_physical(log.min_physical());
        let newest_ms = restored.last_store_timestamp_ms;
        self.machine = Machine::new(restored.state, index, log, Arc::default(), newest_ms);
        self.membership = restored.membership;
        (self.applied, self.applied_end) = (Some(position.id), position.end_physical);
        self.checkpoint_physical = position.end_physical;
        Ok(())
    }

    /// Applies the entries that an interrupted restore has appended after its newest checkpoint.
    fn apply_stored(&mut self) -> Result<(), StoreError> {
        while self.note.successor.is_none() {
            let next = self.applied.map_or(0, |applied| applied.index + 1);
            let entries = self.log().read(next, u64::MAX, STEP_BYTES)?;
            if entries.is_empty() {
                break;
            }
            self.apply(&entries)?;
        }
        Ok(())
    }

    /// Appends the entries that follow [`Self::end`], without writing them yet. They must be applied next.
    ///
    /// # Errors
    /// When they do not continue the log.
    pub fn append(&self, entries: &[StoredEntry]) -> Result<(), StoreError> {
        let new = entries.iter().map(|entry| NewEntry {
            id: entry.id,
            kind: entry.kind,
            count: entry.count,
            payload: entry.payload.clone(),
        });
        // The flush reports whether the write succeeded.
        self.log().append(new.collect(), Box::new(drop))
    }

    /// Applies entries that were appended.
    ///
    /// # Errors
    /// When a later release has written one, or the disk fails.
    pub fn apply(&mut self, entries: &[StoredEntry]) -> Result<(), StoreError> {
        entries
            .iter()
            .try_for_each(|entry| self.apply_one(entry).map(drop))
    }

    fn apply_one(&mut self, entry: &StoredEntry) -> Result<Vec<Reply>, StoreError> {
        let (id, physical) = (entry.id, entry.physical_offset);
        let roll = self.log().is_segment_base(physical);
        let is_due = physical - self.checkpoint_physical >= CHECKPOINT_BYTES;
        if is_due || roll && self.checkpoints.is_worth_checkpoint(physical) {
            self.checkpoint(physical, roll)?;
        }
        if entry.kind == EntryKind::Membership {
            self.membership = MembershipRecord {
                id: Some((id.term, id.index)),
                json: entry.payload.to_vec().into(),
            };
        }
        let replies = match entry.kind {
            EntryKind::Blank | EntryKind::Membership => {
                self.machine.skip(id.index).map(|()| Vec::new())
            }
            EntryKind::Normal => {
                let (at, output) = (entry.payload_physical(), &mut self.output);
                self.machine.apply(id.index, at, &entry.payload, output)
            }
        };
        let replies = replies.map_err(|error| StoreError::decode("the log", error.to_string()))?;
        (self.applied, self.applied_end) = (Some(id), entry.end_physical());
        Ok(replies)
    }

    /// Makes the empty log begin at an address, with a state that one entry has made.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn begin_with(&mut self, state: &State, physical: u64) -> Result<(), StoreError> {
        let state = state.encode();
        let position = LogPosition {
            id: FIRST_ID,
            end_physical: physical,
            // So that logs with equal boundaries have begun with equal states.
            crc: crc32c::crc32c(&state),
            term_starts: vec![FIRST_ID],
        };
        self.begin_at(checkpoint_at(
            &position,
            (state, &MembershipRecord::default(), 0),
        ))
    }

    /// Returns the checkpoint that [`Self::begin_with`] has made.
    ///
    /// # Errors
    /// When it is missing or damaged.
    pub fn first_checkpoint(&self) -> Result<Checkpoint, StoreError> {
        let index = FIRST_ID.index;
        let found = self.checkpoints.intact_checkpoint(index, index..=index);
        found.ok_or_else(|| {
            StoreError::decode(
                "the first checkpoint",
                "it is missing or damaged".to_owned(),
            )
        })
    }

    /// Appends and applies a new entry after [`Self::begin_with`], without writing it yet. Returns the replies to its
    /// commands.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn submit(&mut self, payload: PayloadBuilder) -> Result<Vec<Reply>, StoreError> {
        self.submit_encoded(payload.count(), payload.finish())
    }

    /// Like [`Self::submit`], for a finished payload with this many commands.
    ///
    /// # Errors
    /// When it cannot be decoded, or the disk fails.
    pub fn submit_encoded(&mut self, count: u32, payload: Bytes) -> Result<Vec<Reply>, StoreError> {
        let last = self.applied.ok_or(StoreError::Closed)?;
        let entry = StoredEntry {
            id: LogId {
                index: last.index + 1,
                ..FIRST_ID
            },
            kind: EntryKind::Normal,
            count,
            payload,
            physical_offset: self.applied_end,
        };
        self.append(std::slice::from_ref(&entry))?;
        self.apply_one(&entry)
    }

    /// Returns the state and the consume queue after the entries that were applied.
    #[must_use]
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Returns the note in the folder.
    #[must_use]
    pub fn note(&self) -> &Restoring {
        &self.note
    }

    /// Records where the imported log ends; durable on return.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn note_imported(&mut self, end: u64) -> Result<(), StoreError> {
        self.note.imported_end = Some(end);
        self.note.save(&*self.disk, &self.root)
    }

    /// Writes a checkpoint of what is applied, which ends at `physical`.
    fn checkpoint(&mut self, physical: u64, roll: bool) -> Result<(), StoreError> {
        let Some(id) = self.applied.filter(|_| physical > self.checkpoint_physical) else {
            return Ok(());
        };
        let (log, index) = (self.machine.log(), self.machine.index());
        log.flush()?;
        let job = Job {
            id,
            state: self.machine.state().encode(),
            membership: self.membership.clone(),
            index: index.freeze(),
            last_store_timestamp_ms: self.machine.last_store_timestamp_ms(),
            roll,
        };
        self.checkpoints.write(job, log, index)?;
        index.merge_step()?;
        self.checkpoint_physical = physical;
        Ok(())
    }

    /// Deletes the segments before an address, as far as a checkpoint allows.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn purge_before(&self, physical: u64) -> Result<(), StoreError> {
        let log = self.log();
        let mut rolls = self.checkpoints.rolls().into_iter().rev();
        let roll = rolls.find(|roll| roll.physical_offset <= physical);
        if let Some(roll) = roll.filter(|roll| roll.id.index >= log.first_index()) {
            self.checkpoints.verify(roll.id.index)?;
            log.purge_upto(roll.id)?;
            self.machine.index().set_min_physical(log.min_physical());
            self.checkpoints.prune(Some(roll.id.index))?;
        }
        Ok(())
    }

    /// Records that the log has everything of a timeline up to this moment; durable on return.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn note_reached(&mut self, timeline: &str, reached_ms: u64) -> Result<(), StoreError> {
        self.log().flush()?;
        if (self.note.timeline.as_str(), self.note.reached_ms) != (timeline, reached_ms) {
            timeline.clone_into(&mut self.note.timeline);
            self.note.reached_ms = reached_ms;
            self.note.save(&*self.disk, &self.root)?;
        }
        Ok(())
    }

    /// Makes this node the only member of a new group. `address` is its Raft address; `fresh` returns random names.
    ///
    /// # Errors
    /// When the disk fails. Then, and after a crash, it can be repeated.
    pub fn finish(&mut self, address: &str, fresh: impl Fn() -> String) -> Result<(), StoreError> {
        let successor = self.note_successor(fresh(), &fresh())?;
        let only = Member {
            id: self.identity.node_id,
            address: address.to_owned(),
            incarnation: successor.0.clone(),
        };
        self.join(&successor, &[only])
    }

    /// Makes this node one of the members of a new group, given by id and Raft address. Each that has a log must have
    /// this one, and be given the same members and random `group_id`. `incarnation` is a random name of its own.
    ///
    /// # Errors
    /// As [`Self::finish`].
    pub fn finish_among(
        &mut self,
        (members, group_id): (&BTreeMap<u64, String>, &str),
        incarnation: String,
    ) -> Result<(), StoreError> {
        let successor = self.note_successor(incarnation, group_id)?;
        let members = members.iter().map(|(id, address)| Member {
            id: *id,
            address: address.clone(),
            incarnation: String::new(),
        });
        self.join(&successor, &Vec::from_iter(members))
    }

    /// Returns the new incarnation and formation id: those of an interrupted attempt, or else these.
    fn note_successor(
        &mut self,
        incarnation: String,
        group_id: &str,
    ) -> Result<(String, String), StoreError> {
        if let Some(successor) = &self.note.successor {
            return Ok(successor.clone());
        }
        self.checkpoint(self.log().max_physical(), false)?;
        let formation = restored_formation(group_id, self.machine.state().formation());
        let successor = self.note.successor.insert((incarnation, formation)).clone();
        self.note.save(&*self.disk, &self.root).map(|()| successor)
    }

    fn join(
        &self,
        (incarnation, formation): &(String, String),
        members: &[Member],
    ) -> Result<(), StoreError> {
        let (disk, root, log) = (&*self.disk, &self.root, self.log());
        let newest_ms = self.machine.last_store_timestamp_ms();
        append_group(log, (self.identity.node_id, members), formation, newest_ms)?;
        log.flush_with_hints()?;
        let mut identity = self.identity.clone();
        identity.renew(disk, root, incarnation)?;
        write_formation(disk, root, formation)?;
        Restoring::end(disk, root)?;
        log.close();
        Ok(())
    }
}
