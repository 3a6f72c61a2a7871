//! Finds the transactions that need an administrator: those that are open although all their checks should be over, and
//! those that were given up within the last hour.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use raftmq_node::{Node, local::losses::REPORTED_MS};
use raftmq_remoting::properties::PROPERTY_PRODUCER_GROUP;
use raftmq_store::StoreError;

use super::{
    checks::first_check_ms,
    list::cut,
    records::real_topic,
    undecided::{first_copy, original_address, read_record},
};

/// How many of the oldest open transactions, and of the newest given-up ones, are looked at.
const LOOKED_AT_MAX: usize = 8_192;
/// Size of the records after which one look leaves the rest to the next. Unit: bytes.
const READ_BYTES_MAX: usize = 16 << 20;
/// Most pairs of a producer group and a topic that are reported.
const TROUBLES_MAX: usize = 200;

/// The transactions of one producer group in one topic that hang.
#[derive(Debug, Default)]
pub struct Hanging {
    pub producer_group: String,
    pub topic: String,
    pub open: u64,
    pub given_up: u64,
    /// Age of the oldest open one.
    pub seconds: u64,
}

/// A record that may belong to a transaction that hangs.
struct Candidate {
    physical_offset: u64,
    size: u32,
    /// When an open transaction was stored; `None` for the copy of a given-up one. Unit: ms since 1970.
    opened_ms: Option<u64>,
}

/// What a record says.
#[derive(Clone, Debug)]
struct Sender {
    producer_group: String,
    topic: String,
    /// See [`original_address`].
    original: u64,
}

/// Remembers the records from one look to the next by their addresses, so that each is read once.
#[derive(Debug, Default)]
pub struct HangWatch(Arc<BTreeMap<u64, Sender>>);

impl HangWatch {
    /// Returns the troubles, those with the most transactions first; `None` if the disk is too busy or fails.
    pub fn look<'a>(&'a mut self, node: &'a Arc<Node>) -> BoxFuture<'a, Option<Vec<Hanging>>> {
        Box::pin(async move {
            let open = overdue(node);
            let has_given_up = node
                .machine
                .state()
                .half_messages
                .first_given_up()
                .is_some();
            if open.is_empty() && !has_given_up {
                self.0 = Arc::default();
                return Some(Vec::new());
            }
            let (reader, known) = (Arc::clone(node), Arc::clone(&self.0));
            let read = move || -> Result<_, StoreError> {
                let mut candidates = open;
                candidates.extend(lately_given_up(&reader)?);
                let senders = read_senders(&reader, &candidates, &known)?;
                Ok((troubles(&reader, &candidates, &senders), senders))
            };
            let (troubles, senders) = node.cold_reads.run(read).await.ok()?.ok()?;
            self.0 = Arc::new(senders);
            Some(troubles)
        })
    }
}

fn overdue(node: &Node) -> Vec<Candidate> {
    let (settings, now_ms) = (node.config().transactions, node.clock.now_ms());
    let checks_ms = u64::from(settings.check_max).saturating_mul(settings.check_interval_ms);
    let state = node.machine.state();
    let oldest = state.half_messages.iter_from(0).take(LOOKED_AT_MAX);
    let each = oldest.filter_map(|(_, half)| {
        let usual_ms = first_check_ms(half, settings.timeout_ms).saturating_add(checks_ms);
        (now_ms.saturating_sub(half.stored_ms) > usual_ms).then_some(Candidate {
            physical_offset: half.physical_offset,
            size: half.size,
            opened_ms: Some(half.stored_ms),
        })
    });
    each.collect()
}

fn lately_given_up(node: &Node) -> Result<Vec<Candidate>, StoreError> {
    let Some((queue, first)) = first_copy(node)? else {
        return Ok(Vec::new());
    };
    let index = node.machine.index();
    let recent = index.offset_by_time(queue, node.clock.now_ms().saturating_sub(REPORTED_MS))?;
    let newest = index.bounds(queue).1.saturating_sub(LOOKED_AT_MAX as u64);
    let units = index.read(queue, first.max(recent).max(newest), LOOKED_AT_MAX)?;
    let each = units.iter().map(|unit| Candidate {
        physical_offset: unit.physical_offset,
        size: unit.size,
        opened_ms: None,
    });
    Ok(each.collect())
}

fn read_senders(
    node: &Node,
    candidates: &[Candidate],
    known: &BTreeMap<u64, Sender>,
) -> Result<BTreeMap<u64, Sender>, StoreError> {
    let (mut senders, mut bytes) = (BTreeMap::new(), 0);
    for candidate in candidates {
        let at = candidate.physical_offset;
        if let Some(sender) = known.get(&at) {
            senders.insert(at, sender.clone());
        } else if bytes < READ_BYTES_MAX
            && let Some(record) = read_record(node, at, candidate.size)?
        {
            bytes += candidate.size as usize;
            let group = record.properties.get(PROPERTY_PRODUCER_GROUP);
            let sender = Sender {
                producer_group: cut(group.unwrap_or_default()),
                topic: real_topic(&record).to_owned(),
                original: original_address(&record),
            };
            senders.insert(at, sender);
        }
    }
    Ok(senders)
}

fn troubles(
    node: &Node,
    candidates: &[Candidate],
    senders: &BTreeMap<u64, Sender>,
) -> Vec<Hanging> {
    let (now_ms, mut found) = (node.clock.now_ms(), BTreeMap::new());
    for candidate in candidates {
        let Some(sender) = senders.get(&candidate.physical_offset) else {
            continue;
        };
        let is_decided = || {
            let halves = &node.machine.state().half_messages;
            halves.given_up_at(sender.original).is_none()
        };
        if candidate.opened_ms.is_none() && is_decided() {
            continue;
        }
        let (group, topic) = (&sender.producer_group, &sender.topic);
        let trouble = found.entry((group, topic)).or_insert_with(|| Hanging {
            producer_group: group.clone(),
            topic: topic.clone(),
            ..Hanging::default()
        });
        match candidate.opened_ms {
            Some(time_ms) => {
                trouble.open += 1;
                trouble.seconds = trouble.seconds.max(now_ms.saturating_sub(time_ms) / 1_000);
            }
            None => trouble.given_up += 1,
        }
    }
    let mut troubles = Vec::from_iter(found.into_values());
    troubles.sort_by_key(|one| std::cmp::Reverse(one.open + one.given_up));
    troubles.truncate(TROUBLES_MAX);
    troubles
}
