//! Lists the transactions that are open or given up, page by page.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use raftmq_node::{
    Node,
    access::{Authorized, Caller, Operation, Permission},
    error::Error,
    lookup,
};
use raftmq_remoting::{
    body::{TransactionCursor, TransactionPage, TransactionSelection, TransactionState, Undecided},
    message::MessageRecord,
    message_id,
    name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{PROPERTY_KEYS, PROPERTY_PRODUCER_GROUP, PROPERTY_UNIQ_KEY},
};
use raftmq_state::HalfMessage;
use raftmq_store::StoreError;

use super::{
    TransactionService,
    checks::first_check_ms,
    records::{read_half, real_topic},
    undecided::{first_copy, original_address, read_record},
};

/// Most records that are read for one page, and the size at which it ends early. Unit of that: bytes.
const RECORDS_MAX: usize = 512;
const BYTES_MAX: usize = 16 << 20;
/// Longest id, producer group and list of keys in a row. Producers choose them freely. Unit: bytes.
const TEXT_BYTES_MAX: usize = 256;

/// Asks for a page of the undecided transactions.
#[derive(Debug)]
pub struct ListTransactions(pub TransactionSelection);

impl Operation for ListTransactions {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        // The caller is shown those of the topics that it may read.
        []
    }
}

impl TransactionService {
    pub fn list<'a>(
        &'a self,
        request: Authorized<'a, ListTransactions>,
    ) -> BoxFuture<'a, Result<TransactionPage, Error>> {
        let (node, caller) = (Arc::clone(&self.node), request.caller().clone());
        let ListTransactions(selection) = request.into_inner();
        let read = move || {
            let mut lister = Lister {
                node: &node,
                caller: &caller,
                ids: selection.ids.iter().map(String::as_str).collect(),
                selection: &selection,
                page: TransactionPage::default(),
            };
            lister.fill().map(|()| lister.page)
        };
        Box::pin(async move { Ok(self.node.cold_reads.run(read).await??) })
    }
}

/// Builds one page. It may wait for the disk.
struct Lister<'a> {
    node: &'a Node,
    caller: &'a Caller,
    selection: &'a TransactionSelection,
    ids: BTreeSet<&'a str>,
    page: TransactionPage,
}

impl Lister<'_> {
    fn fill(&mut self) -> Result<(), StoreError> {
        if let Some(at) = self.selection.at {
            return self.add_one(at);
        }
        let TransactionCursor {
            among_given_up,
            offset,
            ..
        } = self.selection.from;
        if !among_given_up {
            self.add_open(offset)?;
        }
        if self.page.next.is_none() {
            self.add_given_up(if among_given_up { offset } else { 0 })?;
        }
        Ok(())
    }

    fn add_one(&mut self, at: u64) -> Result<(), StoreError> {
        let found = lookup::find(self.node, at)?;
        let Some(record) = found.and_then(|bytes| MessageRecord::decode(&bytes).ok()) else {
            return Ok(());
        };
        let half = {
            let state = self.node.machine.state();
            state.half_messages.get(record.queue_offset).copied()
        };
        match record.topic.as_str() {
            TRANSACTION_CHECK_MAX_TOPIC => self.add_copy(&record),
            TRANSACTION_HALF_TOPIC if half.is_some() => self.add(&record, half.as_ref()),
            _ => {}
        }
        Ok(())
    }

    fn add_open(&mut self, from: u64) -> Result<(), StoreError> {
        let halves = {
            let state = self.node.machine.state();
            let halves = state.half_messages.iter_from(from).take(RECORDS_MAX + 1);
            Vec::from_iter(halves.map(|(offset, half)| (offset, *half)))
        };
        let mut bytes = 0;
        for (read, (offset, half)) in halves.into_iter().enumerate() {
            if read == RECORDS_MAX || bytes >= BYTES_MAX {
                self.page.next = Some(TransactionCursor::new(false, offset));
                break;
            }
            bytes += half.size as usize;
            if let Some(record) = read_half(self.node, offset, &half)? {
                self.add(&record, Some(&half));
            }
        }
        Ok(())
    }

    fn add_given_up(&mut self, from: u64) -> Result<(), StoreError> {
        let Some((queue, first)) = first_copy(self.node)? else {
            return Ok(());
        };
        let (index, mut offset, mut bytes) = (self.node.machine.index(), from.max(first), 0);
        let units = index.read(queue, offset, RECORDS_MAX)?;
        for unit in &units {
            if bytes >= BYTES_MAX {
                break;
            }
            (offset, bytes) = (offset + 1, bytes + unit.size as usize);
            if let Some(copy) = read_record(self.node, unit.physical_offset, unit.size)? {
                self.add_copy(&copy);
            }
        }
        if !units.is_empty() && offset < index.bounds(queue).1 {
            self.page.next = Some(TransactionCursor::new(true, offset));
        }
        Ok(())
    }

    fn add_copy(&mut self, copy: &MessageRecord) {
        let address = original_address(copy);
        let found = self.node.machine.state().half_messages.given_up_at(address);
        if found.is_some() {
            self.add(copy, None);
        }
    }

    /// Adds a transaction if it is selected. `half` is `None` if it is given up.
    fn add(&mut self, record: &MessageRecord, half: Option<&HalfMessage>) {
        let property = |name| record.properties.get(name).unwrap_or_default();
        let (selection, topic) = (self.selection, real_topic(record));
        // Before the selection, whose result would tell something about the message.
        if !self.caller.may(Permission::to_read(topic)) {
            self.page.hidden += 1;
            return;
        }
        let id = match property(PROPERTY_UNIQ_KEY) {
            "" => message_id::encode(record.store_host, record.physical_offset),
            unique_key => cut(unique_key),
        };
        let (group, keys) = (property(PROPERTY_PRODUCER_GROUP), property(PROPERTY_KEYS));
        let fits = |wanted: &str, value: &str| wanted.is_empty() || wanted == value;
        let is_selected = (self.ids.is_empty() || self.ids.contains(id.as_str()))
            && fits(&selection.topic, topic)
            && fits(&selection.producer_group, group)
            && keys.split(' ').any(|key| fits(&selection.key, key));
        if !is_selected {
            return;
        }
        let state = self.state_of(record, half);
        if state == TransactionState::New && !selection.with_new {
            self.page.new += 1;
            return;
        }
        self.page.rows.push(Undecided {
            state,
            id,
            at: record.physical_offset,
            topic: topic.to_owned(),
            producer_group: cut(group),
            keys: cut(keys),
            born_ms: u64::try_from(record.born_timestamp_ms).unwrap_or(0),
            checks: half.map(|half| half.checks),
        });
    }

    fn state_of(&self, record: &MessageRecord, half: Option<&HalfMessage>) -> TransactionState {
        let Some(half) = half else {
            return TransactionState::GivenUp;
        };
        let first_ms = first_check_ms(half, self.node.config().transactions.timeout_ms);
        let age_ms = self.node.clock.now_ms().saturating_sub(half.stored_ms);
        let was_reopened = original_address(record) > 0;
        match age_ms < first_ms && half.checks == 0 && !was_reopened {
            true => TransactionState::New,
            false => TransactionState::Open,
        }
    }
}

pub(super) fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
