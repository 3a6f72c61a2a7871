//! The command for moves, and its encoding.

use bytes::{BufMut, BytesMut};

use super::MoveKind;
use crate::{
    codec::{DecodeError, Reader, put_length, put_text},
    command::{EncodedCommand, Tag},
};

const PUT: u8 = 0;
const END: u8 = 1;
const EXPIRE: u8 = 2;

/// A change of [`super::Moves`]. None of them commits an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveChange {
    /// Stores a move for each (queue_id, target).
    Put {
        group: String,
        topic: String,
        kind: MoveKind,
        targets: Vec<(u32, u64)>,
    },
    /// Removes the moves in these queues, unless they are newer than the one with this id.
    End {
        group: String,
        topic: String,
        queue_ids: Vec<u32>,
        up_to_id: u64,
    },
    /// Removes the moves of topics that were deleted before this time. Unit: ms since 1970.
    Expire { before_ms: u64 },
}

impl MoveChange {
    pub(crate) fn encode(&self) -> EncodedCommand {
        EncodedCommand::build(Tag::ChangeMoves, 64, |out| self.write(out))
    }

    fn write(&self, out: &mut BytesMut) {
        match self {
            Self::Put {
                group,
                topic,
                kind,
                targets,
            } => {
                out.put_u8(PUT);
                put_text(out, group);
                put_text(out, topic);
                out.put_u8(*kind as u8);
                put_length(out, targets.len());
                for (queue_id, target) in targets {
                    out.put_u32_le(*queue_id);
                    out.put_u64_le(*target);
                }
            }
            Self::End {
                group,
                topic,
                queue_ids,
                up_to_id,
            } => {
                out.put_u8(END);
                put_text(out, group);
                put_text(out, topic);
                out.put_u64_le(*up_to_id);
                put_length(out, queue_ids.len());
                for queue_id in queue_ids {
                    out.put_u32_le(*queue_id);
                }
            }
            Self::Expire { before_ms } => {
                out.put_u8(EXPIRE);
                out.put_u64_le(*before_ms);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            PUT => Ok(Self::Put {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                kind: MoveKind::read(reader)?,
                targets: (0..reader.count(12)?)
                    .map(|_| Ok((reader.u32()?, reader.u64()?)))
                    .collect::<Result<_, DecodeError>>()?,
            }),
            END => Ok(Self::End {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                up_to_id: reader.u64()?,
                queue_ids: (0..reader.count(4)?)
                    .map(|_| reader.u32())
                    .collect::<Result<_, _>>()?,
            }),
            EXPIRE => Ok(Self::Expire {
                before_ms: reader.u64()?,
            }),
            other => Err(DecodeError::IllegalValue {
                field: "change of moves",
                value: other.into(),
            }),
        }
    }
}
