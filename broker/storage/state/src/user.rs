//! The users of a broker name. What a record says is up to `raftmq-auth`; here it is only bytes.
//!
//! A record is replaced as a whole, and only if it still is the one that the change was made from. So a delayed change
//! cannot undo a later revocation.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::BufMut;

use crate::{
    codec::{DecodeError, Reader, put_bytes, put_length, put_text},
    command::{EncodedCommand, Tag},
    limits::{USER_BYTES_MAX, USERS_MAX},
    output::Reject,
};

/// An encoded user. It contains secrets, so it is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct UserRecord(pub Arc<[u8]>);

impl fmt::Debug for UserRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("UserRecord(..)")
    }
}

/// Creates, replaces or deletes a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetUser {
    pub name: String,
    /// The revision of the present record; 0 if there must be none.
    pub expected: u64,
    /// `None` deletes the user.
    pub record: Option<UserRecord>,
}

impl SetUser {
    pub(crate) fn encode(&self) -> EncodedCommand {
        let record = self.record.as_ref().map_or(&[][..], |record| &record.0);
        EncodedCommand::build(Tag::SetUser, 12 + self.name.len() + record.len(), |out| {
            put_text(out, &self.name);
            out.put_u64_le(self.expected);
            out.put_slice(record);
        })
    }

    pub(crate) fn read(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let (name, expected, record) = (reader.text()?.to_owned(), reader.u64()?, reader.rest());
        let record = (!record.is_empty()).then(|| UserRecord(record.into()));
        Ok(Self {
            name,
            expected,
            record,
        })
    }
}

/// All users, each with the revision at which it was last set. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserTable {
    revision: u64,
    users: Arc<BTreeMap<Arc<str>, (u64, UserRecord)>>,
}

impl UserTable {
    /// The feature level from which a group has users.
    pub const LEVEL: u8 = 5;

    /// Counts the changes of the table.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn get(&self, name: &str) -> Option<&(u64, UserRecord)> {
        self.users.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &(u64, UserRecord))> {
        self.users.iter()
    }

    pub(crate) fn set(
        &mut self,
        SetUser {
            name,
            expected,
            record,
        }: SetUser,
    ) -> Result<(), Reject> {
        if self.get(&name).map_or(0, |(revision, _)| *revision) != expected {
            return Err(Reject::UserChanged);
        }
        let revision = self.revision.saturating_add(1);
        match record {
            Some(record) if !self.has_room(&name, &record) => return Err(Reject::LimitReached),
            Some(record) => Arc::make_mut(&mut self.users).insert(name.into(), (revision, record)),
            None => Arc::make_mut(&mut self.users).remove(name.as_str()),
        };
        self.revision = revision;
        Ok(())
    }

    /// New users leave half of the bytes to existing ones, whose revocations may need some.
    fn has_room(&self, name: &str, record: &UserRecord) -> bool {
        let others = self.iter().filter(|(other, _)| &***other != name);
        let bytes = record.0.len() + others.map(|(_, (_, other))| other.0.len()).sum::<usize>();
        match self.get(name) {
            Some(_) => bytes <= USER_BYTES_MAX,
            None => bytes <= USER_BYTES_MAX / 2 && self.users.len() < USERS_MAX,
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.revision);
        put_length(out, self.users.len());
        for (name, (revision, record)) in self.iter() {
            put_text(out, name);
            out.put_u64_le(*revision);
            put_bytes(out, &record.0);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let revision = reader.u64()?;
        let mut users: BTreeMap<Arc<str>, _> = BTreeMap::new();
        for _ in 0..reader.count(16)? {
            let (name, set_at, record) = (reader.text()?, reader.u64()?, reader.bytes()?);
            let is_sorted = users
                .last_key_value()
                .is_none_or(|(last, _)| &**last < name);
            if !is_sorted || !(1..=revision).contains(&set_at) {
                return Err(DecodeError::IllegalValue {
                    field: "order or revision of a user",
                    value: set_at,
                });
            }
            users.insert(name.into(), (set_at, UserRecord(record.into())));
        }
        Ok(Self {
            revision,
            users: Arc::new(users),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(expected: u64, record: &str) -> SetUser {
        let record = (!record.is_empty()).then(|| UserRecord(record.as_bytes().into()));
        SetUser {
            name: "u".to_owned(),
            expected,
            record,
        }
    }

    #[test]
    fn a_delayed_change_does_not_undo_a_later_one() {
        let mut table = UserTable::default();
        table.set(set(0, "first")).unwrap();
        for later in [set(1, "disabled"), set(2, ""), set(0, "another")] {
            table.set(later).unwrap();
            assert_eq!(table.set(set(1, "delayed")), Err(Reject::UserChanged));
        }
    }

    #[test]
    fn the_stored_forms_never_change() {
        let command = b"\x1a\x05\0\0\x0e\0\0\0\x01\0\0\0u\0\0\0\0\0\0\0\0r";
        assert_eq!(set(0, "r").encode().as_bytes(), command);
        let (mut table, mut written) = (UserTable::default(), Vec::new());
        table.set(SetUser::read(&command[8..]).unwrap()).unwrap();
        table.write(&mut written);
        assert_eq!(
            written,
            b"\x01\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0u\x01\0\0\0\0\0\0\0\x01\0\0\0r"
        );
        assert_eq!(UserTable::read(&mut Reader::new(&written)), Ok(table));
    }
}
