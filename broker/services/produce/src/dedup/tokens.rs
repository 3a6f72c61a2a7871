//! Finds commands by their tokens. Repeats come only after a failover, but then many at once, so the end of the log is read
//! when the first one asks, and what was found is kept for a moment.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use raftmq_node::{Node, leadership::router::Attempt};
use raftmq_state::visit_tokens;
use raftmq_store::{CommitLog, EntryKind};
use tokio::{sync::Mutex, time::sleep};

/// Longer than a member repeats a send.
const KEPT: Duration = Duration::from_secs(10);
/// How much of the log is searched. A member that is further behind is not told the outcome. Unit: bytes.
const SEARCH_BYTES_MAX: u64 = 64 << 20;
const READ_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Tokens(Mutex<Option<Searched>>);

#[derive(Debug)]
struct Searched {
    entries: Range<u64>,
    /// The addresses of the messages of each token's newest command.
    addresses: BTreeMap<u128, Vec<u64>>,
}

impl Tokens {
    /// Returns the addresses of the messages that applied commands with this token hold; `None` if that cannot be told.
    pub(super) async fn find(self: &Arc<Self>, node: &Node, attempt: Attempt) -> Option<Vec<u64>> {
        let end = node.machine.state().applied_index();
        let first = attempt.first_index.min(end);
        let mut searched = self.0.lock().await;
        if searched.is_none() {
            let this = Arc::clone(self);
            tokio::spawn(async move {
                sleep(KEPT).await;
                this.0.lock().await.take();
            });
        }
        let searched = searched.get_or_insert_with(|| Searched::at(first));
        if first > searched.entries.end {
            *searched = Searched::at(first);
        }
        if first < searched.entries.start {
            let mut older = search(node, first..searched.entries.start).await?;
            older.append(&mut searched.addresses);
            (searched.addresses, searched.entries.start) = (older, first);
        }
        if end > searched.entries.end {
            let newer = search(node, searched.entries.end..end).await?;
            searched.addresses.extend(newer);
            searched.entries.end = end;
        }
        Some(
            searched
                .addresses
                .get(&attempt.token)
                .cloned()
                .unwrap_or_default(),
        )
    }
}

impl Searched {
    fn at(index: u64) -> Self {
        Self {
            entries: index..index,
            addresses: BTreeMap::new(),
        }
    }
}

async fn search(node: &Node, entries: Range<u64>) -> Option<BTreeMap<u128, Vec<u64>>> {
    let log = Arc::clone(node.machine.log());
    node.cold_reads
        .run(move || read(&log, entries))
        .await
        .ok()?
}

fn read(log: &CommitLog, mut entries: Range<u64>) -> Option<BTreeMap<u128, Vec<u64>>> {
    let (mut addresses, mut bytes) = (BTreeMap::new(), 0);
    while !entries.is_empty() {
        let read = log.read(entries.start, entries.end, READ_BYTES).ok()?;
        if read.first()?.id.index != entries.start || bytes > SEARCH_BYTES_MAX {
            return None;
        }
        entries.start += read.len() as u64;
        for entry in read.iter().filter(|entry| entry.kind == EntryKind::Normal) {
            bytes += entry.payload.len() as u64;
            let mut of_entry = BTreeMap::<u128, Vec<u64>>::new();
            let found = |token, position| {
                let address = entry.payload_physical() + position as u64;
                of_entry.entry(token).or_default().push(address);
            };
            visit_tokens(&entry.payload, found).ok()?;
            addresses.extend(of_entry);
        }
    }
    Some(addresses)
}
