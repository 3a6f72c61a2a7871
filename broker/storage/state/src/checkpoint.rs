//! The encoding of the whole state, which is this crate's section of a checkpoint and of a Raft snapshot. It contains
//! no messages, so it stays small. Encoding takes time linear in topics, groups, offsets and locks.
//!
//! ```text
//! checkpoint := magic u32 "RQST" | version u8 | 0 0 0      (version = feature level of the group)
//!               applied_index u64 | next_queue_number u32
//!               topic version | group version            (counter, timestamp_ms, state_version u64)
//!               topics  count u32 (JSON | queues u32 (number u32 | next_offset u64)*)*
//!               groups  count u32 (JSON)*
//!               offsets groups u32 (group | topics u32 (topic | queues u32 (queue_id u32 | u64)*)*)*
//!               locks   likewise, with client_id | locked_at_ms u64 as the value
//!               levels  count u32 (level u32 | progress u64)*
//!               kv      namespaces u32 (namespace | keys u32 (key | value)*)*
//!     from version 2 on:
//!               halves  count u32 (half_offset u64 | physical_offset u64 | size u32
//!                                  | stored_ms u64 | immunity_ms u64 | checks u32)*
//!                       | from version 3 on those that were given up: count u32
//!                         (physical_offset u64 | half_offset u64)*
//!               timers  due_ms u64 | physical_offset u64 | count u32 (due_ms u64 | topic | key)*
//!                       | seen u64 | count u32 (due_ms u64 | physical_offset u64)*
//!     from version 3 on:
//!               pops    as offsets, with count u32 (base u64 | mask u64 | popped_ms u64
//!                       | invisible_ms u32 | keeps_count u8)* as the value
//!               ordered as offsets, with attempt_id | popped_ms u64 | next u64 | count u32
//!                       (queue_offset u64 | due_ms u64 | times u32 | keeps_count u8 | is_acked u8)*
//!     from version 5 on:
//!               users   revision u64 | count u32 (name | revision u64 | record)*
//!     from version 6 on:
//!               lite    count u32 (queue name | number u32 | next_offset u64 | stored_ms u64)*
//!                       | count u32 (group | parent | client_id | count u32 (lite topic | is_evicted u8)*)*
//!     from version 9 on:
//!               claims  physical_offset u64 | time_ms u64 | revision u64
//!                       | as offsets, with physical_offset u64 | time_ms u64 as the value of queue 0
//!                       | likewise, with broker name | time_ms u64 | count u32 (group)*
//!               retries levels u32 (level u32 | count u32 (group | count u64 | last_offset u64)*)*
//!     from version 11 on:
//!               catalog sequence u64 | number u64 | intent u8 | count u32 (kind u8 | name
//!                       | lineage, epoch, number, sequence, deletion u64 | value)*
//!     from version 12 on:
//!               kept    next_unit u64 | count u32 (number u32 | floor u64 | count u32 (first, end, unit, location,
//!                       lowest address, highest address, oldest_ms, newest_ms u64)*)*
//!     from version 15 on:
//!               moves   last_id u64 | as offsets, with id u64 | kind u8 | target u64 | time_ms u64 as the value
//!     from version 20 on:
//!               lanes   count u32 (group | base | mark | opened at, time_ms, closed at or all ones u64)*
//!                       | count u32 (group)*
//!     from version 21 on:
//!               index of the first entry that the archive may compress u64
//!     from version 22 on:
//!               skipped see `skipped`
//!               named   as offsets, with physical_offset u64 | time_ms u64 as the value of queue 0
//!               CRC-32 of everything before it
//! ```
//! All numbers are little endian; JSON and text are preceded by a `u32` length. Equal states have equal bytes.

pub(crate) mod parts;

use bytes::BufMut;

use self::parts::{
    put_groups, put_half_messages, put_key_values, put_locks, put_offsets, put_ordered, put_pops,
    put_schedule, put_timers, put_topics, put_version, read_groups, read_half_messages,
    read_key_values, read_locks, read_offsets, read_ordered, read_pops, read_schedule, read_timers,
    read_topics, read_version,
};
use crate::State;
use crate::catalog::Catalog;
use crate::claim::Claims;
use crate::codec::{DecodeError, Reader};
use crate::consumer_offset::ConsumerOffsets;
use crate::group::GroupTable;
use crate::kept::Kept;
use crate::lane::Lanes;
use crate::level::{
    LEVEL_CATALOG, LEVEL_COMPRESSION, LEVEL_DELIVERY, LEVEL_GRPC, LEVEL_LANES, LEVEL_MAX,
    LEVEL_MIN, LEVEL_MOVES, LEVEL_OWED, LEVEL_RETENTION, Level,
};
use crate::lite::Subscriptions;
use crate::moves::Moves;
use crate::named::NamedStarts;
use crate::skipped::SkippedTable;
use crate::topic::TopicTable;
use crate::user::UserTable;
use crate::waiting_retries::WaitingRetries;

/// "RQST".
const MAGIC: u32 = u32::from_le_bytes(*b"RQST");
/// Bytes of magic, version, applied index and next queue number.
const HEAD_BYTES: usize = 20;

impl State {
    /// Encodes the whole state; the encoding is stable.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + self.size_guess());
        out.put_u32_le(MAGIC);
        out.put_u32_le(u32::from(self.level.0));
        out.put_u64_le(self.applied_index);
        out.put_u32_le(self.topics.next_queue_number);
        put_version(&mut out, self.topics.version);
        put_version(&mut out, self.groups.version);
        put_topics(&mut out, &self.topics.topics);
        put_groups(&mut out, &self.groups.groups);
        put_offsets(&mut out, &self.offsets.next);
        put_locks(&mut out, &self.locks);
        put_schedule(&mut out, &self.schedule);
        put_key_values(&mut out, &self.key_values);
        if self.level.0 > LEVEL_MIN {
            put_half_messages(&mut out, &self.half_messages, self.level.0);
            put_timers(&mut out, &self.timers);
        }
        if self.level.0 > 2 {
            put_pops(&mut out, &self.pops);
            put_ordered(&mut out, &self.offsets.ordered);
        }
        if self.level.0 >= UserTable::LEVEL {
            self.users.write(&mut out);
        }
        if self.level.0 >= LEVEL_GRPC {
            self.topics.lite.write(&mut out);
            self.lite_subscriptions.write(&mut out);
        }
        if self.level.0 >= LEVEL_DELIVERY {
            self.claims.write(&mut out);
            self.schedule.retries.write(&mut out);
        }
        if self.level.0 >= LEVEL_CATALOG {
            self.catalog.write(&mut out);
        }
        if self.level.0 >= LEVEL_RETENTION {
            self.kept.write(&mut out);
        }
        if self.level.0 >= LEVEL_MOVES {
            self.moves.write(&mut out);
        }
        if self.level.0 >= LEVEL_LANES {
            self.lanes.write(&mut out);
        }
        if let Some(index) = self.compressible_from() {
            out.put_u64_le(index);
        }
        if self.level.0 >= LEVEL_OWED {
            self.skipped.write(&mut out);
            self.named.write(&mut out);
        }
        let checksum = crc32fast::hash(&out);
        out.put_u32_le(checksum);
        out
    }

    /// Decodes a state. Fails if the state breaks an invariant.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (content, checksum) = bytes
            .split_last_chunk::<4>()
            .ok_or(DecodeError::Truncated {
                position: bytes.len(),
            })?;
        let (found, computed) = (u32::from_le_bytes(*checksum), crc32fast::hash(content));
        if found != computed {
            return Err(DecodeError::Checksum { found, computed });
        }
        let mut reader = Reader::new(content);
        let state = Self::read(&mut reader)?;
        reader.finish()?;
        state.check()?;
        Ok(state)
    }

    /// FNV-1a hash of [`Self::encode`]: equal on every replica that applied the same log (invariant C1).
    pub fn hash(&self) -> u64 {
        self.encode()
            .iter()
            .fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
            })
    }

    /// Decodes what `encode` wrote, except for the checksum.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let version = read_head(reader)?;
        let applied_index = reader.u64()?;
        let next_queue_number = reader.u32()?;
        let topic_version = read_version(reader)?;
        let group_version = read_version(reader)?;
        let topics = read_topics(reader)?;
        let groups = read_groups(reader)?;
        let next = read_offsets(reader)?;
        let locks = read_locks(reader)?;
        let mut schedule = read_schedule(reader)?;
        let key_values = read_key_values(reader)?;
        let (half_messages, timers) = match version > LEVEL_MIN {
            true => (read_half_messages(reader, version)?, read_timers(reader)?),
            false => Default::default(),
        };
        let (pops, ordered) = match version > 2 {
            true => (read_pops(reader)?, read_ordered(reader)?),
            false => Default::default(),
        };
        let users = match version >= UserTable::LEVEL {
            true => UserTable::read(reader)?,
            false => UserTable::default(),
        };
        let mut topics = TopicTable::restored(topics, topic_version, next_queue_number);
        let offsets = ConsumerOffsets { next, ordered };
        let lite_subscriptions = if version >= LEVEL_GRPC {
            topics.lite.read(reader)?;
            Subscriptions::read(reader, (&topics.lite, &offsets))?
        } else {
            Subscriptions::default()
        };
        let mut claims = Claims::default();
        if version >= LEVEL_DELIVERY {
            claims = Claims::read(reader)?;
            schedule.retries = WaitingRetries::read(reader)?;
        }
        let catalog = read_if(version >= LEVEL_CATALOG, reader, Catalog::read)?;
        let kept = read_if(version >= LEVEL_RETENTION, reader, Kept::read)?;
        let moves = read_if(version >= LEVEL_MOVES, reader, Moves::read)?;
        let lanes = read_if(version >= LEVEL_LANES, reader, Lanes::read)?;
        let compressible_from = read_if(version >= LEVEL_COMPRESSION, reader, |rest| rest.u64())?;
        let skipped = read_if(version >= LEVEL_OWED, reader, SkippedTable::read)?;
        let named = read_if(version >= LEVEL_OWED, reader, NamedStarts::read)?;
        Ok(Self {
            applied_index,
            level: Level(version),
            compressible_from,
            topics,
            groups: GroupTable {
                groups,
                version: group_version,
            },
            offsets,
            locks,
            schedule,
            key_values,
            half_messages,
            timers,
            pops,
            users,
            lite_subscriptions,
            claims,
            catalog,
            kept,
            moves,
            lanes,
            skipped,
            named,
        })
    }

    /// Estimates the size of the encoded state, to avoid reallocations.
    fn size_guess(&self) -> usize {
        let configs = self.topics.topics.len() + self.groups.groups.len();
        let halves = self.half_messages.pending.len() + self.half_messages.given_up.len();
        configs * 320
            + self.offsets.len() * 24
            + self.locks.0.len() * 48
            + halves * 40
            + self.timers.recalled.len() * 64
            + self.pops.run_count() * 32
    }
}

/// Reads a table that the checkpoints of lower feature levels lack.
fn read_if<T: Default>(
    is_present: bool,
    reader: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    match is_present {
        true => read(reader),
        false => Ok(T::default()),
    }
}

/// Reads magic and version, and returns the version.
fn read_head(reader: &mut Reader<'_>) -> Result<u8, DecodeError> {
    let magic = reader.u32()?;
    if magic != MAGIC {
        return Err(DecodeError::IllegalValue {
            field: "magic",
            value: u64::from(magic),
        });
    }
    let [version, padding @ ..] = reader.u32()?.to_le_bytes();
    if version > LEVEL_MAX {
        return Err(DecodeError::NeedsLevel { level: version });
    }
    if version < LEVEL_MIN || padding != [0; 3] {
        return Err(DecodeError::UnknownVersion { version });
    }
    Ok(version)
}
