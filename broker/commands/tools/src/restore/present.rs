//! Tells which messages a topic has, so that none is sent to it twice. A copy names its original in a property, since it
//! is archived in its turn, and since equal messages may have been sent on purpose.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use raftmq_remoting::{message::MessageRecord, properties::PROPERTY_UNIQ_KEY};

/// The store time and the physical offset of the original.
const COPY_OF: &str = "RESTORED_FROM";
/// Properties up to this size leave room for that one, and for those that a broker adds. Unit: bytes.
const PROPERTIES_MAX: usize = 32_500;

#[derive(Debug, Default)]
pub(super) struct Present {
    hashers: [RandomState; 2],
    /// By identity: whether the replay has come by it.
    known: HashMap<[u64; 2], bool>,
}

/// What to do with a message of the archive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// The topic has it.
    IsThere,
    /// It is a copy of one that was dealt with.
    IsRepeat,
}

fn original_of(message: &MessageRecord) -> (u64, u64) {
    let named = message.properties.get(COPY_OF).and_then(|text| {
        let (time_ms, physical) = text.split_once('-')?;
        time_ms.parse().ok().zip(physical.parse().ok())
    });
    named.unwrap_or((message.store_timestamp_ms, message.physical_offset))
}

impl Present {
    /// An application may pass the property on to a message of its own.
    fn identity(&self, message: &MessageRecord) -> [u64; 2] {
        let unique_key = message.properties.get(PROPERTY_UNIQ_KEY);
        let parts = (original_of(message), unique_key, &message.body[..]);
        self.hashers.each_ref().map(|hasher| hasher.hash_one(parts))
    }

    pub(super) fn add(&mut self, message: &MessageRecord) {
        self.known.insert(self.identity(message), false);
    }

    /// Judges a message of the archive, and gives one that is to be sent the name of its original.
    pub(super) fn take(&mut self, message: &mut MessageRecord) -> Verdict {
        let (time_ms, physical) = original_of(message);
        match self.known.insert(self.identity(message), true) {
            Some(true) => Verdict::IsRepeat,
            Some(false) => Verdict::IsThere,
            None => {
                if message.properties.as_str().len() <= PROPERTIES_MAX {
                    message
                        .properties
                        .set(COPY_OF, &format!("{time_ms}-{physical}"));
                }
                Verdict::Send
            }
        }
    }
}
