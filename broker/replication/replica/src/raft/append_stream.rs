//! The append stream to a peer: writes requests and reads answers concurrently on one connection.
//!
//! It works while openraft waits for the next answer, so an entry passes no other task and starts no timer.

use std::{io, pin::Pin, time::Duration};

use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream, FusedStream, Peekable},
};
use openraft::{
    EntryPayload,
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};
use raftmq_state::changes_metadata;
use tokio::time::Instant;

use super::{
    peer::PeerConnection,
    transport::{Dialer, Slot, broken, unreachable},
    types::{Entry, TypeConfig},
    wire::{self, Channel, Kind, Outgoing},
};
use crate::alarm::Alarm;

/// Longest wait for a write, and then for its answer, before the connection counts as dead. A healthy
/// follower answers within a disk sync.
pub(super) const APPEND_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits that carries only a commit index, if the follower needs it: consumers pull from it,
/// or a topic or a user has changed. The next entries carry it too; otherwise each entry of a busy group would cost two
/// requests.
pub(super) const COMMIT_PAUSE: Duration = Duration::from_millis(1);
/// The same otherwise. A follower's messages are at most this much older than they could be.
pub(super) const LAZY_COMMIT_PAUSE: Duration = Duration::from_millis(25);

type Request = AppendEntriesRequest<TypeConfig>;
type Answers = BoxStream<'static, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Sends `requests` and yields their answers, until either side ends. The connection returns to `slot` only when
/// every request was answered; otherwise stray answers would follow.
pub(super) fn answers<S>(dialer: Dialer, channel: Channel, requests: S, slot: Slot) -> Answers
where
    S: Stream<Item = Request> + Send + 'static,
{
    let mut requests = requests.boxed().peekable();
    let open = async move {
        // Waits for the first request before it connects: openraft sleeps in this stream when it backs
        // off from a peer that does not answer. Dialing first would skip the pause.
        if Pin::new(&mut requests).peek().await.is_none() {
            return stream::empty().boxed();
        }
        let connection = match dialer.take(&slot) {
            Some(connection) => connection,
            None => match dialer.connect(channel).boxed().await {
                Ok(connection) => connection,
                Err(error) => return stream::iter([Err(unreachable(&error))]).boxed(),
            },
        };
        Exchange::new(dialer, channel, connection, requests).into_answers(slot)
    };
    open.flatten_stream().boxed()
}

/// A connection with the requests that are under way on it.
struct Exchange {
    dialer: Dialer,
    connection: PeerConnection,
    /// Resolves when the connection is to be replaced.
    retired: BoxFuture<'static, ()>,
    requests: Requests,
    frames: Outgoing,
    /// Requests without an answer, including one that is being written.
    unanswered: usize,
    is_writing: bool,
    /// Longest wait for a write, and then for its answer.
    timeout: Duration,
    /// When the next answer is overdue. Later writes do not change it: otherwise a peer that was cut off would
    /// never time out while there is something to write.
    deadline: Option<Instant>,
    overdue: Alarm,
}

impl Exchange {
    fn new(
        dialer: Dialer,
        channel: Channel,
        connection: PeerConnection,
        input: Input,
    ) -> Box<Self> {
        // Unlike a heartbeat, the stream of entries does not end by itself. Raft sends what is unanswered again.
        let retired = match channel {
            Channel::Append => connection.writer.retirement.clone().due().boxed(),
            _ => std::future::pending().boxed(),
        };
        // openraft sends no other heartbeat while one is unanswered, and an answer after the lease renews nothing. With
        // a new connection, the follower hears from its leader before it stands for election.
        let timeout = match channel {
            Channel::Heartbeat => dialer.lease(),
            _ => APPEND_ANSWER_TIMEOUT,
        };
        Box::new(Self {
            dialer,
            connection,
            retired,
            requests: Requests::new(input),
            frames: Outgoing::default(),
            unanswered: 0,
            is_writing: false,
            timeout,
            deadline: None,
            overdue: Alarm::default(),
        })
    }

    fn into_answers(self: Box<Self>, slot: Slot) -> Answers {
        let answers = stream::unfold(Some((self, slot)), |state| async move {
            let (mut exchange, slot) = state?;
            match exchange.next_answer().await {
                Ok(Some(answer)) => {
                    let state = answer.is_ok().then_some((exchange, slot));
                    Some((Ok(answer), state))
                }
                Ok(None) => {
                    *slot.lock() = Some(exchange.connection);
                    None
                }
                Err(error) => Some((Err(broken(&error)), None)),
            }
        });
        answers.boxed()
    }

    /// Writes requests until an answer arrives; `None` when all are answered. If answers were left unread during a
    /// write, both ends could wait for each other.
    async fn next_answer(&mut self) -> Result<Option<AppendResult<TypeConfig>>, io::Error> {
        loop {
            let (is_writing, has_ended) = (self.is_writing, self.requests.have_ended());
            if !is_writing && self.unanswered == 0 {
                if has_ended {
                    return Ok(None);
                }
                self.deadline = None;
            }
            tokio::select! {
                biased;
                written = self.connection.writer.drain(&mut self.frames), if is_writing => {
                    written?;
                    self.is_writing = false;
                    if self.unanswered == 1 {
                        self.restart_deadline();
                    }
                }
                frame = self.connection.reader.expect(Kind::AppendResult), if self.unanswered > 0 => {
                    self.unanswered -= 1;
                    self.restart_deadline();
                    let answer = wire::decode_append_result(frame?)?;
                    self.requests.is_unwatched = answer.is_unwatched;
                    return Ok(Some(answer.result));
                }
                () = &mut self.retired => return Err(io::Error::other("the connection is replaced")),
                () = self.overdue.at(self.deadline) => return Err(io::ErrorKind::TimedOut.into()),
                request = self.requests.next(), if !is_writing && !has_ended => {
                    if let Some(request) = request {
                        self.begin_write(&request)?;
                    }
                }
            }
        }
    }

    /// One request at a time is enough: openraft puts all entries that are ready into it.
    fn begin_write(&mut self, request: &Request) -> Result<(), io::Error> {
        self.dialer.purge_point().check(request)?;
        let is_checked = self.connection.writer.is_checked;
        wire::put_append(&mut self.frames, request, is_checked)?;
        self.is_writing = true;
        self.unanswered += 1;
        if self.unanswered == 1 {
            self.restart_deadline();
        }
        Ok(())
    }

    fn restart_deadline(&mut self) {
        self.deadline = Some(Instant::now() + self.timeout);
    }
}

type Input = Peekable<BoxStream<'static, Request>>;

/// openraft's requests, without those that have no entries and are soon followed by another. Later requests carry the
/// same commit index or a higher one, and openraft takes the answer to one as the answer to all before it.
struct Requests {
    input: Input,
    /// A request without entries, and since when the follower has not been told of a commit.
    held: Option<(Request, Instant)>,
    due: Alarm,
    /// What the follower said last: that no client waits there.
    is_unwatched: bool,
    /// The index of the last entry that changes metadata, until the follower is told of its commit.
    metadata: Option<u64>,
}

impl Requests {
    fn new(input: Input) -> Self {
        Self {
            input,
            held: None,
            due: Alarm::default(),
            is_unwatched: false,
            metadata: None,
        }
    }

    fn have_ended(&self) -> bool {
        self.input.is_terminated()
    }

    /// This method is cancel safe.
    async fn next(&mut self) -> Option<Request> {
        let request = self.next_due().await?;
        let told = request.leader_commit.map(|id| id.index());
        let changes = |entry: &&Entry| matches!(&entry.payload, EntryPayload::Normal(batch) if changes_metadata(&batch.payload));
        let last = request.entries.iter().rfind(changes);
        self.metadata = last.map(|entry| entry.log_id.index()).or(self.metadata);
        self.metadata.take_if(|index| Some(*index) <= told);
        Some(request)
    }

    async fn next_due(&mut self) -> Option<Request> {
        let pause = match self.is_unwatched && self.metadata.is_none() {
            true => LAZY_COMMIT_PAUSE,
            false => COMMIT_PAUSE,
        };
        loop {
            let since = self.held.as_ref().map(|(_, since)| *since);
            let request = tokio::select! {
                biased;
                request = self.input.next() => request,
                () = self.due.at(since.map(|since| since + pause)) => None,
            };
            let held = self.held.take();
            let Some(request) = request else {
                return held.map(|(request, _)| request);
            };
            if !request.entries.is_empty() {
                return Some(request);
            }
            self.held = Some((request, since.unwrap_or_else(Instant::now)));
        }
    }
}
