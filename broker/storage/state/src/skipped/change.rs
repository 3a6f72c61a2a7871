//! The command for skipped messages, and its encoding.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use rangemap::RangeSet;

use super::{
    Skipper,
    offsets::{put_runs, read_runs},
};
use crate::{
    ClaimChange, Command,
    codec::{DecodeError, Reader, put_text},
    command::{EncodedCommand, Tag},
};

const ADD: u8 = 0;
const REMOVE: u8 = 1;
const WANT: u8 = 2;
const FORGET: u8 = 3;

/// A change of what a group is owed behind its offsets in a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkipChange {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) step: SkipStep,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SkipStep {
    /// Records messages before they are passed. They leave any other record, and this one is wanted.
    Add {
        skipper: Skipper,
        queue_id: u32,
        runs: Vec<Range<u64>>,
    },
    /// Takes messages out of whichever record has them.
    Remove {
        queue_id: u32,
        runs: Vec<Range<u64>>,
    },
    Want {
        skipper: Skipper,
        is_wanted: bool,
    },
    /// Drops a whole record.
    Forget {
        skipper: Skipper,
    },
}

impl SkipStep {
    /// Joins consecutive offsets.
    pub fn runs_of(offsets: impl IntoIterator<Item = u64>) -> Vec<Range<u64>> {
        let single = offsets.into_iter().map(|offset| offset..offset + 1);
        RangeSet::from_iter(single).into_iter().collect()
    }

    pub fn command(self, (group, topic): (&str, &str)) -> Command {
        Command::Claim(ClaimChange::Skipped(SkipChange {
            group: group.to_owned(),
            topic: topic.to_owned(),
            step: self,
        }))
    }
}

impl SkipChange {
    pub(crate) fn encode(&self) -> EncodedCommand {
        EncodedCommand::build(Tag::ChangeSkipped, 128, |out| self.write(out))
    }

    fn write(&self, out: &mut BytesMut) {
        put_text(out, &self.group);
        put_text(out, &self.topic);
        match &self.step {
            SkipStep::Add {
                skipper,
                queue_id,
                runs,
            } => {
                out.put_u8(ADD);
                skipper.write(out);
                out.put_u32_le(*queue_id);
                put_runs(out, runs.len(), runs.iter());
            }
            SkipStep::Remove { queue_id, runs } => {
                out.put_u8(REMOVE);
                out.put_u32_le(*queue_id);
                put_runs(out, runs.len(), runs.iter());
            }
            SkipStep::Want { skipper, is_wanted } => {
                out.put_u8(WANT);
                skipper.write(out);
                out.put_u8((*is_wanted).into());
            }
            SkipStep::Forget { skipper } => {
                out.put_u8(FORGET);
                skipper.write(out);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (group, topic) = (reader.text()?.to_owned(), reader.text()?.to_owned());
        let step = match reader.u8()? {
            ADD => SkipStep::Add {
                skipper: Skipper::read(reader)?,
                queue_id: reader.u32()?,
                runs: read_runs(reader)?,
            },
            REMOVE => SkipStep::Remove {
                queue_id: reader.u32()?,
                runs: read_runs(reader)?,
            },
            WANT => SkipStep::Want {
                skipper: Skipper::read(reader)?,
                is_wanted: reader.bool("is_wanted")?,
            },
            FORGET => SkipStep::Forget {
                skipper: Skipper::read(reader)?,
            },
            other => {
                return Err(DecodeError::IllegalValue {
                    field: "change of skipped messages",
                    value: other.into(),
                });
            }
        };
        Ok(Self { group, topic, step })
    }
}
