//! The offsets of all groups at once.

use std::{collections::BTreeMap, iter::from_fn, ops::Deref, sync::Arc};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::Error,
};
use raftmq_state::State;

use super::OffsetService;

/// Offsets read per lock of the state. Takes about a millisecond, during which nothing is applied.
const OFFSETS_AT_A_TIME: usize = 10_000;

/// Lists all consumer offsets.
#[derive(Debug)]
pub struct ListOffsets;

impl Operation for ListOffsets {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::List)]
    }
}

/// All consumer offsets.
#[derive(Debug)]
pub struct OffsetTable {
    /// The table is at least as new as this entry of the log.
    pub applied_index: u64,
    /// By topic and group, then by queue id.
    pub offsets: BTreeMap<(String, String), BTreeMap<u32, u64>>,
}

/// A topic and a group, with the offsets by queue id.
pub type OffsetRow = ((String, String), BTreeMap<u32, u64>);

impl OffsetService {
    pub async fn list(&self, request: Authorized<'_, ListOffsets>) -> Result<OffsetTable, Error> {
        let table = self.read_rows(request, |applied_index, rows| OffsetTable {
            applied_index,
            offsets: rows.collect(),
        });
        table.await
    }

    /// Calls `consume` on a thread that may block, with [`OffsetTable::applied_index`] and the rows. They are sorted
    /// by group, and read as they are needed.
    pub async fn read_rows<T: Send + 'static>(
        &self,
        _: Authorized<'_, ListOffsets>,
        consume: impl FnOnce(u64, &mut dyn Iterator<Item = OffsetRow>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let machine = Arc::clone(&self.node.machine);
        let applied_index = machine.state().applied_index();
        let read = move || consume(applied_index, &mut rows_of(|| machine.state()));
        Ok(self.node.cold_reads.run(read).await?)
    }
}

/// Returns all offsets. Calls `look` to lock the state for a batch at a time, so that
/// applying log entries is not held up. Concurrent commits may or may not be included.
fn rows_of<S: Deref<Target = State>>(look: impl Fn() -> S) -> impl Iterator<Item = OffsetRow> {
    let mut last = Some((String::new(), String::new()));
    let batches = from_fn(move || {
        let (group, topic) = last.take()?;
        let (state, mut batch, mut read) = (look(), Vec::new(), 0);
        for (group, topic, queues) in state.offsets.after(&group, &topic) {
            batch.push(((topic.to_owned(), group.to_owned()), queues.clone()));
            read += queues.len();
            if read >= OFFSETS_AT_A_TIME {
                last = Some((group.to_owned(), topic.to_owned()));
                break;
            }
        }
        Some(batch)
    });
    batches.flatten()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use raftmq_node::testing::state_with;
    use raftmq_remoting::body::TopicConfig;
    use raftmq_state::{Command, CommitMode, OffsetCommit};

    use super::*;

    #[test]
    fn the_state_is_not_locked_for_all_offsets_at_a_time() {
        let topics = ["a", "b", "c"];
        let queues = u32::try_from(OFFSETS_AT_A_TIME).unwrap();
        let mut commands = Vec::new();
        for topic in topics {
            commands.push(Command::PutTopic {
                config: TopicConfig::new(topic, queues, 6),
                only_if_absent: false,
            });
            let commit = |queue_id| OffsetCommit {
                group: "g".to_owned(),
                topic: topic.to_owned(),
                queue_id,
                offset: 7,
                mode: CommitMode::Set,
            };
            let commits = (0..queues).map(commit).collect();
            commands.push(Command::CommitOffsets { commits });
        }
        let state = state_with(&commands);
        let looks = Cell::new(0);
        let look = || {
            looks.set(looks.get() + 1);
            &state
        };
        assert!(rows_of(look).next().is_some());
        assert_eq!(looks.take(), 1, "the rest is not read");
        let table = BTreeMap::from_iter(rows_of(look));
        assert!(looks.get() >= topics.len());
        let names: Vec<String> = table
            .keys()
            .map(|(topic, group)| format!("{topic}@{group}"))
            .collect();
        assert_eq!(names, ["a@g", "b@g", "c@g"]);
        let all: BTreeMap<u32, u64> = (0..queues).map(|queue_id| (queue_id, 7)).collect();
        assert!(table.values().all(|offsets| *offsets == all));
    }
}
