//! The requests that wait for an answer on a link, and whether they were written.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::Mutex;
use raftmq_host::net::Retirement;
use tokio::sync::oneshot;

use super::{Answer, ForwardError};

/// The table of waiters of a link. Its lock is held for a lookup only.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    requests: BTreeMap<u64, Pending>,
    closed: bool,
    /// Why the connection could not be made.
    failure: Option<io::ErrorKind>,
    retirement: Retirement,
}

#[derive(Debug)]
struct Pending {
    answer: oneshot::Sender<Answer>,
    /// Once it is written, only an answer tells whether it was carried out.
    is_written: bool,
}

/// A caller that waits for an answer; removed from the table when dropped.
#[derive(Debug)]
pub(super) struct Waiter {
    waiting: Arc<Waiting>,
    id: u64,
    answered: oneshot::Receiver<Answer>,
}

/// Closes the table of a link when the task of the link ends.
pub(super) struct CloseOnDrop(pub Arc<Waiting>);

impl Waiting {
    fn with<T>(&self, work: impl FnOnce(&mut Table) -> T) -> T {
        work(&mut self.table.lock())
    }

    /// Adds a request to the table; returns `None` when the link has ended.
    pub(super) fn begin(self: &Arc<Self>) -> Option<Waiter> {
        let (answer, answered) = oneshot::channel();
        let id = self.with(|table| {
            let id = table.next_id;
            let pending = Pending {
                answer,
                is_written: false,
            };
            table.next_id += 1;
            (!table.closed).then(|| table.requests.insert(id, pending))?;
            Some(id)
        });
        let waiting = Arc::clone(self);
        id.map(|id| Waiter {
            waiting,
            id,
            answered,
        })
    }

    /// Marks a request as written. Returns false when its caller has given up: then it must not be written.
    pub(super) fn begin_write(&self, id: u64) -> bool {
        self.with(|table| {
            let pending = table.requests.get_mut(&id);
            pending.map(|pending| pending.is_written = true).is_some()
        })
    }

    pub(super) fn complete(&self, id: u64, answer: Answer) {
        if let Some(pending) = self.with(|table| table.requests.remove(&id)) {
            // The caller may give up at this very moment.
            let _ = pending.answer.send(answer);
        }
    }

    pub(super) fn connected(&self, retirement: Retirement) {
        self.with(|table| table.retirement = retirement);
    }

    pub(super) fn not_connected(&self, error: &io::Error) {
        self.with(|table| table.failure = Some(error.kind()));
    }

    /// Returns the error of requests that were not written before the link ended.
    pub(super) fn unreachable(&self) -> ForwardError {
        let kind = self.with(|table| table.failure);
        ForwardError::Unreachable(kind.unwrap_or(io::ErrorKind::ConnectionReset).into())
    }

    /// Returns whether the link should get further requests.
    pub(super) fn is_usable(&self) -> bool {
        self.with(|table| !table.closed && !table.retirement.is_due())
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.with(|table| table.requests.len())
    }
}

impl Waiter {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) async fn answer(&mut self) -> Answer {
        let answer = (&mut self.answered).await;
        answer.unwrap_or(Err(ForwardError::Unknown))
    }

    /// Removes the request and returns its outcome: `nothing_done` if it was not written, and so
    /// never will be.
    pub(super) fn give_up(mut self, nothing_done: ForwardError) -> Answer {
        match self.waiting.with(|table| table.requests.remove(&self.id)) {
            Some(pending) if !pending.is_written => Err(nothing_done),
            Some(_) => Err(ForwardError::Unknown),
            // The answer came at this very moment.
            None => self
                .answered
                .try_recv()
                .unwrap_or(Err(ForwardError::Unknown)),
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiting.with(|table| table.requests.remove(&self.id));
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let requests = self.0.with(|table| {
            table.closed = true;
            std::mem::take(&mut table.requests)
        });
        for pending in requests.into_values() {
            let error = if pending.is_written {
                ForwardError::Unknown
            } else {
                self.0.unreachable()
            };
            let _ = pending.answer.send(Err(error));
        }
    }
}
