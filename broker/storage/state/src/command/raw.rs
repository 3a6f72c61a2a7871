//! Undecoded commands: a tag and the bytes of a body.

use crate::codec::{DecodeError, Reader};
use crate::level::{LEVEL_DEDUP, LEVEL_MAX, LEVEL_MIN};

/// The flag of a command whose body is followed by a token.
pub(super) const HAS_TOKEN: u8 = 1;
pub(super) const TOKEN_BYTES: usize = size_of::<u128>();

/// The tag of each command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum Tag {
    Append = 1,
    AppendBatch = 2,
    PutTopic = 3,
    DeleteTopic = 4,
    PutGroup = 5,
    DeleteGroup = 6,
    CommitOffsets = 7,
    LockQueues = 8,
    UnlockQueues = 9,
    Deliver = 10,
    PutKv = 11,
    DeleteKv = 12,
    ChangeTopic = 13,
    ChangeGroup = 14,
    RaiseLevel = 15,
    Prepare = 16,
    EndTransaction = 17,
    CheckTransactions = 18,
    StartTimer = 19,
    DeliverTimers = 20,
    RecallTimer = 21,
    Pop = 22,
    AckPops = 23,
    ChangePop = 24,
    RetryPops = 25,
    SetUser = 26,
    SubscribeLite = 27,
    ExpireLite = 28,
    AdoptStarts = 29,
    SetBroadcast = 30,
    ChangeCatalog = 31,
    Pack = 32,
    RaiseFloors = 33,
    ForgetPacks = 34,
    Redrive = 35,
    ChangeMoves = 36,
    LeaveTopic = 37,
    SkipBacklog = 38,
    SettleOrdered = 39,
    EndLane = 40,
    ChangeSkipped = 41,
    NameTopic = 42,
}

impl Tag {
    /// The encoded level: 0 for level 1, whose releases wrote padding here.
    pub(super) const fn level_byte(self) -> u8 {
        match self.level() {
            LEVEL_MIN => 0,
            level => level,
        }
    }
}

impl TryFrom<u8> for Tag {
    type Error = DecodeError;

    #[inline]
    fn try_from(tag: u8) -> Result<Self, DecodeError> {
        Self::from_repr(tag).ok_or(DecodeError::UnknownTag { tag })
    }
}

/// A command with an undecoded body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawCommand<'a> {
    pub(crate) tag: Tag,
    pub(crate) body: &'a [u8],
    pub(crate) token: Option<u128>,
}

impl<'a> RawCommand<'a> {
    #[inline]
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let [tag, level, padding @ ..] = reader.u32()?.to_le_bytes();
        if level > LEVEL_MAX {
            return Err(DecodeError::NeedsLevel { level });
        }
        let tag = Tag::try_from(tag)?;
        let has_token = (level, padding) == (LEVEL_DEDUP, [HAS_TOKEN, 0]);
        if !has_token && (level != tag.level_byte() || padding != [0; 2]) {
            let [a, b] = padding.map(u64::from);
            let value = u64::from(level) | a << 8 | b << 16;
            return Err(DecodeError::IllegalValue {
                field: "level of the command",
                value,
            });
        }
        let body = reader.bytes()?;
        let token = match has_token {
            true => Some(u128::from(reader.u64()?) | u128::from(reader.u64()?) << 64),
            false => None,
        };
        Ok(Self { tag, body, token })
    }
}
