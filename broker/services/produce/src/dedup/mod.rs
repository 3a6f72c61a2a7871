//! Keeps a send that is repeated from being stored twice. A member's repeat has the token of its first attempt
//! (`tokens.rs`); a producer's has the same `DEDUP_KEY`, in a topic with `dedup.window` (`table.rs`, `indexer.rs`).
//!
//! The leader decides before it proposes, so the replicated state knows nothing of this. Token and key only lead to a
//! candidate, which is read and compared (`identity.rs`). A false duplicate would be a lost message: in doubt, it is stored.

mod identity;
mod indexer;
mod table;
mod tokens;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{
    Node,
    error::{Cause, Error},
    leadership::router::Attempt,
    lookup,
};
use raftmq_remoting::{body::TopicConfig, message::MessageRecord};
use raftmq_replica::proposer::{Outcome, Proposal, SubmitError};
use raftmq_state::EncodedCommand;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

pub(crate) use self::identity::{Keys, mark_stored};
use self::{
    identity::Likeness,
    table::{KeyTable, Lookup},
    tokens::Tokens,
};

/// The attribute of a topic. Unit: s.
pub const WINDOW: &str = "dedup.window";
pub const WINDOW_SECONDS_MAX: u32 = 86_400;

/// How long a send waits to learn whether it is a repeat. Clients give up after 3 s.
const DECISION_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Interval at which a repeat looks whether the first send has been stored.
const PENDING_PAUSE: Duration = Duration::from_millis(5);

/// Returns the window of a topic, if it has one. Unit: ms.
pub(crate) fn window_ms(config: &TopicConfig) -> Option<u64> {
    let seconds = raftmq_node::autocreate::seconds(config.attributes.get(WINDOW)?)?;
    (seconds > 0).then(|| seconds.saturating_mul(1_000))
}

/// Whether a command is to be proposed.
#[derive(Debug)]
pub(crate) enum Verdict {
    New(Ticket),
    /// Its messages were stored before, as these.
    Repeat(Vec<MessageRecord>),
}

/// The leave to propose a command. Repeats of its keys wait for the outcome.
#[derive(Debug, Default)]
pub(crate) struct Ticket {
    /// The only term in which it holds.
    term: Option<u64>,
    claim: Option<(Arc<Dedup>, Box<Keys>)>,
    client: Option<SocketAddr>,
}

impl Ticket {
    /// See [`Proposal::of_client`].
    pub(crate) fn of_client(mut self, client: Option<SocketAddr>) -> Self {
        self.client = client;
        self
    }

    /// Returns the proposal of the command. The proposer calls `done`.
    pub(crate) fn proposal(
        mut self,
        command: EncodedCommand,
        done: impl FnOnce(Outcome) + Send + 'static,
    ) -> Proposal {
        let client = self.client;
        let proposal = Proposal::new(command, self.term, move |outcome| {
            // A command that is or may be in the log keeps its claim, until the indexer has seen it or the term ends.
            if matches!(outcome, Ok(_) | Err(SubmitError::Unknown)) {
                self.claim = None;
            }
            drop(self);
            done(outcome);
        });
        match client {
            Some(address) => proposal.of_client(address),
            None => proposal,
        }
    }

    /// Queues the command at once, and returns the future of its outcome.
    pub(crate) fn submit(
        self,
        node: &Node,
        command: EncodedCommand,
    ) -> impl Future<Output = Outcome> + use<> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have given up; the command is applied all the same.
        self.proposal(command, |outcome| drop(sender.send(outcome)))
            .submit(&node.proposer);
        async { receiver.await.unwrap_or(Err(SubmitError::Unknown)) }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some((dedup, keys)) = &self.claim {
            dedup.table().release(keys);
        }
    }
}

#[derive(Debug)]
pub struct Dedup {
    node: Arc<Node>,
    table: Mutex<KeyTable>,
    /// Wakes the indexer.
    asked: Notify,
    /// The first entry that it has not read.
    indexed: watch::Sender<u64>,
    tokens: Arc<Tokens>,
}

impl Dedup {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            table: Mutex::default(),
            asked: Notify::new(),
            indexed: watch::Sender::new(0),
            tokens: Arc::default(),
        }
    }

    fn table(&self) -> MutexGuard<'_, KeyTable> {
        self.table.lock()
    }

    /// Decides without waiting, which is possible for new keys. Otherwise it returns the keys, for [`Self::decide`].
    pub(crate) fn admit_new(
        self: &Arc<Self>,
        keys: Option<Box<Keys>>,
    ) -> Result<Ticket, Box<Keys>> {
        let Some(keys) = keys else {
            return Ok(Ticket::default());
        };
        let term = self.node.serving_term();
        match term.filter(|term| self.table().claim(*term, &keys, &[])) {
            Some(term) => Ok(self.ticket(term, keys)),
            None => Err(keys),
        }
    }

    fn ticket(self: &Arc<Self>, term: u64, keys: Box<Keys>) -> Ticket {
        Ticket {
            term: Some(term),
            claim: Some((Arc::clone(self), keys)),
            client: None,
        }
    }

    /// Decides about a command that has arrived at `started`, and gives it the token of its attempt. `on_pending` is called
    /// before it waits for the outcome of another command with one of its keys.
    pub(crate) async fn decide(
        self: &Arc<Self>,
        command: &mut EncodedCommand,
        keys: Option<Box<Keys>>,
        attempt: Option<Attempt>,
        started: Instant,
        on_pending: impl FnMut(),
    ) -> Result<Verdict, Error> {
        let deadline = started + DECISION_TIMEOUT;
        if let Some(attempt) = attempt {
            if let Some(originals) = self.by_token(command, attempt, deadline).await? {
                self.node.metrics.dedup.repeated("token");
                return Ok(Verdict::Repeat(originals));
            }
            command.set_token(attempt.token);
        }
        let mut verdict = match self.admit_new(keys) {
            Ok(ticket) => Verdict::New(ticket),
            Err(keys) => {
                let late = |_| {
                    let text = "outcome unknown: a message with this DEDUP_KEY may or may not be stored; send it again";
                    Error::new(Cause::OutcomeUnknown, text)
                };
                let decided = Box::pin(timeout_at(
                    deadline,
                    self.by_keys(command, keys, on_pending),
                ));
                decided.await.map_err(late)??
            }
        };
        match (&mut verdict, attempt) {
            (Verdict::Repeat(_), _) => self.node.metrics.dedup.repeated("key"),
            (Verdict::New(ticket), Some(attempt)) => ticket.term = Some(attempt.term),
            (Verdict::New(_), None) => {}
        }
        Ok(verdict)
    }

    /// Returns the messages that an earlier attempt has stored; `None` if it is certain that none has.
    async fn by_token(
        &self,
        command: &EncodedCommand,
        attempt: Attempt,
        deadline: Instant,
    ) -> Result<Option<Vec<MessageRecord>>, Error> {
        if self.node.serving_term() != Some(attempt.term) {
            return Err(SubmitError::NotLeader.into());
        }
        let Some(unanswered_term) = attempt.unanswered_term else {
            return Ok(None);
        };
        let search = async {
            let addresses = self.tokens.find(&self.node, attempt).await?;
            self.read(addresses).await.ok()
        };
        let found = Box::pin(timeout_at(deadline, search)).await;
        let found = found.ok().flatten().ok_or(SubmitError::Unknown)?;
        // A command that the state has rejected is in the log too.
        let originals = Vec::from_iter(found.into_iter().flatten());
        if identity::are_from(command, &originals) {
            Ok(Some(originals))
        } else if unanswered_term < attempt.term {
            Ok(None)
        } else {
            Err(SubmitError::Unknown.into())
        }
    }

    async fn by_keys(
        self: &Arc<Self>,
        command: &EncodedCommand,
        keys: Box<Keys>,
        mut on_pending: impl FnMut(),
    ) -> Result<Verdict, Error> {
        loop {
            let term = self.node.serving_term().ok_or(SubmitError::NotLeader)?;
            let (window, applied) = {
                let state = self.node.machine.state();
                let topic = state.topic(&keys.topic);
                (
                    topic.and_then(|topic| window_ms(&topic.config)),
                    state.applied_index(),
                )
            };
            let Some(window_ms) = window else {
                return Ok(Verdict::New(Ticket::default()));
            };
            // The candidate must be the newest message with its key that a consumer may have got.
            self.asked.notify_one();
            let _ = self
                .indexed
                .subscribe()
                .wait_for(|next| *next >= applied)
                .await;
            let lookup = self.table().lookup(term, &keys);
            if let Lookup::Candidates(addresses) = lookup {
                let found = self
                    .read(addresses.iter().copied().flatten().collect())
                    .await?;
                let mut found = found.into_iter();
                let originals = addresses
                    .iter()
                    .map(|address| address.and_then(|_| found.next()?));
                match identity::compare(&self.node, command, originals.collect(), window_ms) {
                    Likeness::Same(originals) => return Ok(Verdict::Repeat(originals)),
                    Likeness::OtherBody(key) => {
                        let text = format!(
                            "the message is illegal, DEDUP_KEY {key:.200?} belongs to a message with another body"
                        );
                        return Err(Error::new(Cause::InvalidMessage, text));
                    }
                    Likeness::Other if self.table().claim(term, &keys, &addresses) => {
                        return Ok(Verdict::New(self.ticket(term, keys)));
                    }
                    Likeness::Other => {}
                }
            }
            on_pending();
            sleep(PENDING_PAUSE).await;
        }
    }

    /// Reads the messages at these addresses; `None` for one that is in no queue, or is damaged.
    async fn read(&self, addresses: Vec<u64>) -> Result<Vec<Option<MessageRecord>>, Error> {
        if addresses.is_empty() {
            return Ok(Vec::new());
        }
        let node = Arc::clone(&self.node);
        let one = move |address| MessageRecord::decode(&lookup::find(&node, address).ok()??).ok();
        let all = move || addresses.into_iter().map(one).collect();
        Ok(self.node.cold_reads.run(all).await?)
    }
}
