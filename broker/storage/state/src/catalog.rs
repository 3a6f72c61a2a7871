//! This broker name's copy of the cluster's catalog, from feature level 11 on.
//!
//! A record is a text with a version. Copies are merged by keeping the highest version of each record, so they end up
//! equal in whatever order they hear of each other, and the absence of a record never removes one. Except for a
//! [`Layout`], what a text says is up to the services, which make topics, groups and users follow it.

mod change;
mod layout;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Bound,
};

use bytes::BufMut;
use serde::{Deserialize, Serialize};

pub use self::{
    change::{CatalogChange, Deletion},
    layout::{Layout, Phase},
};
use crate::{
    codec::{DecodeError, Reader, put_length, put_text},
    limits::{CATALOG_BYTES_MAX, TOMBSTONES_MAX},
    output::Reject,
};

/// What a record takes besides its name and its value. Unit: bytes.
const RECORD_BYTES: usize = 64;

/// What a record is about.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::FromRepr,
)]
#[repr(u8)]
pub enum Kind {
    /// The one record, without a name, that says who numbers the changes.
    Owner = 1,
    Member = 2,
    User = 3,
    /// Locks a user out while the owner is away.
    Revocation = 4,
    Group = 5,
    /// Whether a group pops or pulls a topic.
    Mode = 6,
    Quota = 7,
    Topic = 8,
    Layout = 9,
}

/// Orders the values of a record. The default is that of a record that does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u64; 3]", into = "[u64; 3]")]
pub struct Version {
    /// Tells catalogs apart that were founded independently. The older one has the higher value.
    pub lineage: u64,
    /// Counts the owners.
    pub epoch: u64,
    pub number: u64,
}

impl From<[u64; 3]> for Version {
    fn from([lineage, epoch, number]: [u64; 3]) -> Self {
        Self {
            lineage,
            epoch,
            number,
        }
    }
}

impl From<Version> for [u64; 3] {
    fn from(version: Version) -> Self {
        [version.lineage, version.epoch, version.number]
    }
}

/// One object of the catalog. Its value may contain secrets, so that is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub kind: Kind,
    pub name: String,
    pub version: Version,
    /// Empty for a tombstone.
    pub value: String,
}

impl fmt::Debug for Record {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name, version) = (self.kind, &self.name, self.version);
        write!(formatter, "{kind:?} {name:?} {version:?}")
    }
}

impl Record {
    pub fn new(kind: Kind, name: &str, version: Version, value: String) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            version,
            value,
        }
    }

    pub fn bytes(&self) -> usize {
        RECORD_BYTES + self.name.len() + self.value.len()
    }

    fn digest(&self) -> u64 {
        let version = <[u64; 3]>::from(self.version).map(u64::to_le_bytes);
        let parts: [&[u8]; 4] = [
            &[self.kind as u8],
            self.name.as_bytes(),
            version.as_flattened(),
            self.value.as_bytes(),
        ];
        let hash = parts
            .into_iter()
            .flatten()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
        // Mixed once more, so that the sum of many does not depend on their low bits alone.
        (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// What a broker name that is not a member of a catalog does about that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::FromRepr)]
#[repr(u8)]
pub enum Intent {
    #[default]
    None = 0,
    /// Its log began with this level. It joins the catalog of its cluster, or founds one if it is alone.
    Follow = 1,
    /// An administrator has told it to join.
    Join = 2,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Held {
    record: Record,
    /// Numbers the changes of this copy.
    sequence: u64,
    /// The last [`Deletion`] that this broker name has carried out or declined.
    deletion: u64,
}

/// All records. Everything but the first four fields is derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    records: BTreeMap<Kind, BTreeMap<String, Held>>,
    sequence: u64,
    number: u64,
    intent: Intent,
    by_sequence: BTreeMap<u64, (Kind, String)>,
    tombstones: BTreeMap<Kind, BTreeSet<(Version, String)>>,
    layouts: BTreeMap<String, Layout>,
    /// How many layouts are not open.
    resizing: usize,
    digest: u64,
    bytes: usize,
}

impl Catalog {
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Record> {
        Some(&self.held(kind, name)?.record)
    }

    /// The value of a record, unless it is missing or a tombstone.
    pub fn value(&self, kind: Kind, name: &str) -> Option<&str> {
        let value = self.get(kind, name)?.value.as_str();
        (!value.is_empty()).then_some(value)
    }

    pub fn version(&self, kind: Kind, name: &str) -> Version {
        self.get(kind, name)
            .map_or_else(Version::default, |record| record.version)
    }

    /// The records of a kind whose names begin so, sorted and without tombstones.
    pub fn with_prefix<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let all = self.records.get(&kind).into_iter();
        all.flat_map(move |all| all.range::<str, _>(from))
            .map(|(_, held)| &held.record)
            .take_while(move |record| record.name.starts_with(prefix))
            .filter(|record| !record.value.is_empty())
    }

    /// The records of a kind, sorted and without tombstones.
    pub fn all(&self, kind: Kind) -> impl Iterator<Item = &Record> {
        self.with_prefix(kind, "")
    }

    /// The records that have changed here after a sequence number, each with its own.
    pub fn since(&self, sequence: u64) -> impl Iterator<Item = (u64, &Record)> {
        let later = (Bound::Excluded(sequence), Bound::Unbounded);
        let later = self.by_sequence.range(later);
        later.filter_map(|(sequence, (kind, name))| Some((*sequence, self.get(*kind, name)?)))
    }

    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The highest number of any version so far.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Equal for copies with equal records.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn intent(&self) -> Intent {
        self.intent
    }

    /// Whether this broker name has a catalog.
    pub fn is_on(&self) -> bool {
        self.records.contains_key(&Kind::Owner)
    }

    pub fn layout(&self, topic: &str) -> Option<&Layout> {
        self.layouts.get(topic)
    }

    /// Whether any layout is not open.
    pub fn is_resizing(&self) -> bool {
        self.resizing > 0
    }

    /// Whether this broker name has dealt with a deletion.
    pub fn has_done(&self, kind: Kind, name: &str, deletion: u64) -> bool {
        self.held(kind, name)
            .is_some_and(|held| held.deletion == deletion)
    }

    /// Whether a merge would take this record.
    pub fn is_news(&self, record: &Record) -> bool {
        if let Some(own) = self.get(record.kind, &record.name) {
            return (record.version, &record.value) > (own.version, &own.value);
        }
        let full = self.tombstones.get(&record.kind);
        let oldest = full.filter(|all| all.len() >= TOMBSTONES_MAX);
        let is_dropped = |(version, name): &(Version, String)| {
            record.value.is_empty() && (record.version, &record.name) < (*version, name)
        };
        !oldest.and_then(BTreeSet::first).is_some_and(is_dropped)
    }

    fn held(&self, kind: Kind, name: &str) -> Option<&Held> {
        self.records.get(&kind)?.get(name)
    }

    /// Checks that records can be stored. Only those that do not grow are taken at the limit.
    fn check(&self, records: &[Record]) -> Result<(), Reject> {
        let is_bad = |record: &Record| {
            record.kind == Kind::Layout && !record.value.is_empty() && Layout::of(record).is_none()
        };
        if records.iter().any(is_bad) {
            return Err(Reject::InvalidCommand);
        }
        let growth = records.iter().map(|record| {
            let before = self.get(record.kind, &record.name);
            let may_grow = matches!(record.kind, Kind::Owner | Kind::Revocation);
            let more = record
                .bytes()
                .saturating_sub(before.map_or(0, Record::bytes));
            if may_grow { 0 } else { more }
        });
        match growth.sum::<usize>() {
            more if more > 0 && self.bytes + more > CATALOG_BYTES_MAX => Err(Reject::LimitReached),
            _ => Ok(()),
        }
    }

    /// Stores a record. Every copy keeps the same tombstones: the newest of each kind.
    fn put(&mut self, record: Record) {
        let kind = record.kind;
        let deletion = self.remove(kind, &record.name).unwrap_or(0);
        self.sequence += 1;
        self.number = self.number.max(record.version.number);
        self.insert(Held {
            record,
            sequence: self.sequence,
            deletion,
        });
        let all = self.tombstones.get(&kind);
        let oldest = all.filter(|all| all.len() > TOMBSTONES_MAX);
        if let Some((_, name)) = oldest.and_then(BTreeSet::first).cloned() {
            self.remove(kind, &name);
        }
    }

    fn insert(&mut self, held: Held) {
        let (record, name) = (&held.record, || held.record.name.clone());
        self.digest = self.digest.wrapping_add(record.digest());
        self.bytes += record.bytes();
        self.by_sequence
            .insert(held.sequence, (record.kind, name()));
        if record.value.is_empty() {
            let tombstones = self.tombstones.entry(record.kind).or_default();
            tombstones.insert((record.version, name()));
        }
        if let Some(layout) = Layout::of(record) {
            self.resizing += usize::from(layout.phase != Phase::Open);
            self.layouts.insert(name(), layout);
        }
        let (kind, name) = (record.kind, name());
        self.records.entry(kind).or_default().insert(name, held);
    }

    /// Returns the last deletion of the record.
    fn remove(&mut self, kind: Kind, name: &str) -> Option<u64> {
        let held = self.records.get_mut(&kind)?.remove(name)?;
        self.digest = self.digest.wrapping_sub(held.record.digest());
        self.bytes -= held.record.bytes();
        self.by_sequence.remove(&held.sequence);
        if let Some(tombstones) = self.tombstones.get_mut(&kind) {
            tombstones.remove(&(held.record.version, held.record.name));
            if tombstones.is_empty() {
                self.tombstones.remove(&kind);
            }
        }
        if kind == Kind::Layout
            && let Some(layout) = self.layouts.remove(name)
        {
            self.resizing -= usize::from(layout.phase != Phase::Open);
        }
        Some(held.deletion)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.sequence);
        out.put_u64_le(self.number);
        out.put_u8(self.intent as u8);
        put_length(out, self.by_sequence.len());
        for held in self.records.values().flat_map(BTreeMap::values) {
            out.put_u8(held.record.kind as u8);
            put_text(out, &held.record.name);
            let [lineage, epoch, number] = held.record.version.into();
            for value in [lineage, epoch, number, held.sequence, held.deletion] {
                out.put_u64_le(value);
            }
            put_text(out, &held.record.value);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let illegal = |field, value| DecodeError::IllegalValue { field, value };
        let (sequence, number, intent) = (reader.u64()?, reader.u64()?, reader.u8()?);
        let mut catalog = Self {
            sequence,
            number,
            intent: Intent::from_repr(intent).ok_or(illegal("intent", intent.into()))?,
            ..Self::default()
        };
        let mut last = None;
        for _ in 0..reader.count(49)? {
            let kind = reader.u8()?;
            let kind = Kind::from_repr(kind).ok_or(illegal("kind of a record", kind.into()))?;
            let name = reader.text()?;
            let version = Version::from([reader.u64()?, reader.u64()?, reader.u64()?]);
            let (at, deletion) = (reader.u64()?, reader.u64()?);
            let is_sorted = last.replace((kind, name)) < Some((kind, name));
            if !is_sorted || !(1..=sequence).contains(&at) || catalog.by_sequence.contains_key(&at)
            {
                return Err(illegal("order or sequence of a record", at));
            }
            catalog.insert(Held {
                record: Record::new(kind, name, version, reader.text()?.to_owned()),
                sequence: at,
                deletion,
            });
        }
        Ok(catalog)
    }
}
