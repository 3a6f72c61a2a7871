//! Open transactions. RocketMQ appends a copy of a half message for each check. A commit is a record in the real topic;
//! a rollback is only listed, seconds later, in a record of the op topic.
//!
//! With `transRocksDBEnable`, half messages can be in another topic. Their checks append nothing, and an op record names one
//! by its address. Nothing in the log shows that RocketMQ has given one up, so the new group checks it again.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use raftmq_remoting::{
    message::MessageView,
    name::TRANSACTION_HALF_TOPIC,
    properties::{PROPERTY_TRANSACTION_CHECK_TIMES, PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET},
};

use super::{Identity, Place};
use crate::java::tables::Tables;

/// The group whose offset in the half topic says which messages RocketMQ has dealt with.
const CHECKER: &str = "CID_RMQ_SYS_TRANS";
/// How long the end of a transaction is remembered, since a check may append a copy just after it. Unit: ms.
const ENDED_MS: u64 = 60_000;
/// The property of an op record that has the address of its half message.
const PROPERTY_HALF_ADDRESS: &str = "TRANS_OFFSET";

#[derive(Debug, Default)]
pub(super) struct Halves {
    /// The copies of each half message, oldest first.
    open: BTreeMap<Identity, Vec<Place>>,
    by_offset: BTreeMap<u64, Identity>,
    /// The half messages that RocksDB indexes, by address, and their addresses in order of identity.
    addressed: BTreeMap<u64, (Identity, Place)>,
    addresses: BTreeSet<(Identity, u64)>,
    /// Checked transactions that have ended since `ended_ms`, and in the period before.
    ended: [BTreeSet<Identity>; 2],
    ended_ms: u64,
}

impl Halves {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.addressed.is_empty()
    }

    pub(super) fn observe(&mut self, identity: Identity, place: Place, half: &MessageView<'_>) {
        let marks = [
            PROPERTY_TRANSACTION_CHECK_TIMES,
            PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET,
        ];
        let is_copy = marks.iter().any(|name| half.property(name).is_some());
        if !is_copy || !self.ended.iter().any(|ended| ended.contains(&identity)) {
            self.open.entry(identity).or_default().push(place);
            self.by_offset.insert(place.queue_offset, identity);
        }
    }

    pub(super) fn observe_addressed(&mut self, identity: Identity, place: Place) {
        self.addressed.insert(place.address, (identity, place));
        self.addresses.insert((identity, place.address));
    }

    /// Ends the transaction whose half message an op record names by its address.
    pub(super) fn end_addressed(&mut self, op: &MessageView<'_>) {
        let address = op
            .property(PROPERTY_HALF_ADDRESS)
            .and_then(|text| text.parse::<u64>().ok());
        if let Some((identity, _)) = address.and_then(|address| self.addressed.get(&address)) {
            self.end(*identity, op.store_timestamp_ms());
        }
    }

    pub(super) fn end(&mut self, identity: Identity, time_ms: u64) {
        let same = (identity, 0)..=(identity, u64::MAX);
        for (_, address) in self.addresses.extract_if(same, |_| true) {
            self.addressed.remove(&address);
        }
        let Some(copies) = self.open.remove(&identity) else {
            return;
        };
        for copy in copies {
            self.by_offset.remove(&copy.queue_offset);
        }
        if time_ms.abs_diff(self.ended_ms) > ENDED_MS {
            self.ended = [BTreeSet::new(), mem::take(&mut self.ended[0])];
            self.ended_ms = time_ms;
        }
        self.ended[0].insert(identity);
    }

    /// Ends the transactions whose offsets an op record lists.
    pub(super) fn end_listed(&mut self, op: &MessageView<'_>) {
        for offset in String::from_utf8_lossy(op.body()).split(',') {
            if let Some(identity) = offset
                .trim()
                .parse()
                .ok()
                .and_then(|offset: u64| self.by_offset.get(&offset))
            {
                self.end(*identity, op.store_timestamp_ms());
            }
        }
    }

    /// Returns the newest copy of each open transaction. RocketMQ has given up those that its checks have passed.
    pub(super) fn open(&self, tables: &Tables) -> impl Iterator<Item = Place> {
        let passed = tables
            .offset(TRANSACTION_HALF_TOPIC, CHECKER, 0)
            .unwrap_or(0);
        let newest = self
            .open
            .values()
            .filter_map(|copies| copies.last().copied());
        let addressed = self.addressed.values().map(|(_, place)| *place);
        newest
            .filter(move |place| place.queue_offset >= passed)
            .chain(addressed)
    }
}
