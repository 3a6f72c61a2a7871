//! Decides where a consumer group begins in a queue in which it has no committed offset.
//!
//! By default a consumer without an offset begins at the end of the queue. That is right for a new consumer group, but
//! an existing group would skip the first messages of a queue or a broker name that was added later. Always beginning
//! at the oldest message is wrong too, because a new consumer group would get the whole history of the topic.
//!
//! The rule: a consumer group's *start* in a topic is the moment at which it first named (`starts/naming.rs`) or
//! consumed the topic under any broker name. Every message stored since the start is part of the group's backlog (in identifiers, the group is "owed" the
//! message). The backlog of a queue begins at the earliest of:
//!
//! - the log address of the local start, which the state machine records;
//! - the start under other broker names. The leader copies these starts into its log every 30 s (`starts/adoption.rs`).
//!   Without such a copy, the other broker names are asked at once, and their answers are cached for 3 s
//!   (`ANSWER_TTL`). Starts are sent as ages, because the clocks of broker names may differ;
//! - the point to which the log was restored, if the consumer group starts here before the restore or within 24 hours
//!   of it (`AFTER_RESTORE_MS`). The group may only look new because the restore has removed its offsets.
//!
//! When in doubt, extra messages are preferred to skipped ones. If a broker name does not answer, the consumer group is
//! assumed to have started there at that name's last answer, or at time 0 if this process has had no answer. A broker
//! name that the name servers have dropped counts in this way for 10 minutes after its last answer
//! (`UNLISTED_SILENT_MS`). If a broker name reports an earlier start afterwards, the group is rewound
//! (`starts/late.rs`). Broker names also pass on the starts that they have copied from broker names that are gone.
//!
//! A pop begins no later than the backlog (`pop/sources.rs`). A pull consumer gets the beginning of the backlog as the
//! answer to its offset query. If the consumer may want older messages, it chooses for itself, and a move (`moves.rs`)
//! keeps it from choosing a later offset (`groups.rs`). A queue whose message at offset 0 is within one segment of the
//! end of the log begins at 0 for every consumer group.
//!
//! The rules are synchronous functions in `starts/plan.rs`, `starts/listing.rs` and `starts/beginning.rs`. The other files
//! ask the broker names, read the log, and propose the results.

mod adoption;
mod beginning;
mod late;
mod listing;
pub mod naming;
mod plan;
mod roster;
mod users;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{join, join_all};
use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{
    Node,
    access::Authorized,
    error::Error,
    lookup,
    names::{
        records::roster::Met,
        registry::{ListStarts, Registry, StartList, Untold, start_list::has_shared_start},
    },
};
use raftmq_replica::lag;
use tokio::{
    sync::{Notify, OnceCell},
    time::Instant,
};

pub use self::{
    beginning::forget_beginning,
    roster::{ForgetName, ListNames},
};
use self::{
    listing::Listing,
    plan::{Backlog, RemoteStart, Restore, earliest},
};
use super::OffsetService;

/// How long the answers of other broker names about one group and topic are cached. A consumer asks once per queue.
const ANSWER_TTL: Duration = Duration::from_secs(3);
/// How long the list of broker names is kept.
const NAMES_TTL: Duration = Duration::from_secs(5);

impl OffsetService {
    pub fn list_starts(&self, asked: Authorized<'_, ListStarts>) -> StartList {
        let (now_ms, is_leader) = (self.node.clock.now_ms(), self.node.is_serving());
        if let Some((name, is_retiring)) = &asked.from
            && self.starts.meet(name, *is_retiring, asked.is_closed)
        {
            self.starts.wanted.notify_one();
        }
        let listed = self.starts.known().listed.clone();
        let is_emptied = self.starts.known().emptied.is_some();
        let users = asked.from.as_ref().and_then(|_| self.starts.users_digest());
        let listing = Listing {
            state: &self.node.machine.state(),
            now_ms,
            is_leader,
            is_emptied,
            listed: listed.as_deref(),
        };
        StartList {
            users,
            ..listing.answer(&asked)
        }
    }
}

/// The other broker names, each with the client addresses of its members.
type Names = Arc<BTreeMap<String, Vec<String>>>;
type Answer = Arc<OnceCell<RemoteStart>>;

/// Finds the starts of groups.
#[derive(Debug)]
pub struct Starts {
    node: Arc<Node>,
    registry: Arc<dyn Registry>,
    names: tokio::sync::Mutex<Option<(Instant, Option<Names>)>>,
    known: Mutex<Known>,
    /// Notified when a drain waits for a round of [`adoption`].
    wanted: Notify,
}

#[derive(Debug, Default)]
struct Known {
    answers: BTreeMap<(String, String), (Instant, Answer)>,
    /// By name, when this process last adopted its starts. Unit: ms since 1970.
    last_answers: BTreeMap<String, u64>,
    /// The names that have asked or answered.
    met: BTreeMap<String, Met>,
    /// The names that have refused to answer in the last round.
    refusing: Vec<String>,
    /// The broker names whose users or access rules differed from the local ones in the last round.
    with_other_users: Vec<String>,
    /// A revision of the users, and their digest.
    users: Option<(u64, u32)>,
    /// Since when a drain finds nothing left here.
    emptied: Option<Instant>,
    /// The other names as of the last round.
    listed: Option<Names>,
    /// When the last round began, and who did not answer in that round.
    round: Option<(Instant, Vec<String>)>,
}

impl Starts {
    pub fn new(node: Arc<Node>, registry: Arc<dyn Registry>) -> Self {
        Self {
            node,
            registry,
            names: tokio::sync::Mutex::default(),
            known: Mutex::default(),
            wanted: Notify::new(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Returns the first offset of a consumer group's backlog in the queue with this internal number; `None` if the
    /// consumer group is new to the topic.
    pub async fn first_owed(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<Option<u64>, Error> {
        Ok(self.backlog_start(group, topic, queue).await?.0)
    }

    /// Returns the same as [`Self::first_owed`], and the time of the earliest known start. Unit: ms since 1970.
    async fn backlog_start(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<(Option<u64>, Option<u64>), Error> {
        let node = &self.node;
        if let Some(first) = self.first_of_lane(group, topic, queue).await? {
            return Ok((Some(first), None));
        }
        let (started, named, adopted_ms) = {
            let state = node.machine.state();
            let adopted = state.claims.adopted(group, topic);
            let (started, named) = (state.start_of(group, topic), state.named.get(group, topic));
            (started, named, adopted.map(|one| one.time_ms))
        };
        let remote_ms = match adopted_ms {
            None if has_shared_start(group, topic) => self.ask_all(group, topic).await.start_ms,
            known => known,
        };
        let (now_ms, branch) = (node.clock.now_ms(), node.branch().await?);
        let restore = branch.and_then(|at| Restore::of(&at.formation, at.physical, at.since_ms));
        let backlog = Backlog::of(group, started.or(named), remote_ms, restore, now_ms);
        // A group that has only named the topic here is still new, and goes back for any earlier start of another name.
        let is_new = named.is_some() && started.is_none() && remote_ms.is_none();
        let start_ms = backlog.start_ms.filter(|_| !is_new);
        let reader = Arc::clone(node);
        let find = move || -> Result<Option<u64>, Error> {
            let first_from = |address| lag::first_from(&reader.machine, queue, address);
            let first_since = |time_ms| reader.offset_since(queue, time_ms);
            Ok(earliest([
                backlog.address.map(first_from).transpose()?,
                backlog.since_ms.map(first_since).transpose()?,
            ]))
        };
        Ok((node.cold_reads.run(find).await??, start_ms))
    }

    /// Returns the first offset after the opening, if the group is a lane. Its starts under other broker names do not
    /// matter: until it opens here, the base gets the messages.
    async fn first_of_lane(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<Option<u64>, Error> {
        let Some(span) = self.node.machine.state().lanes.span(group, topic) else {
            return Ok(None);
        };
        let machine = Arc::clone(&self.node.machine);
        let find = move || lag::first_from(&machine, queue, span.start);
        Ok(Some(self.node.cold_reads.run(find).await??))
    }

    /// Returns the latest offset at which a consumer group without a committed offset may begin, and the oldest offset
    /// of the queue; `None` if the consumer may choose freely. If the consumer group may skip messages by beginning
    /// there, this is recorded for [`late`].
    pub async fn begin_of(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
    ) -> Result<Option<(u64, u64)>, Error> {
        if let Some(first) = self.first_of_lane(group, topic, queue).await? {
            // No older message is a lane's, so its consumers have no choice.
            return Ok(Some((first, first)));
        }
        let reader = Arc::clone(&self.node);
        let is_young = move || lookup::is_young(&reader, queue);
        if self.node.cold_reads.run(is_young).await?? {
            return Ok(Some((0, 0)));
        }
        let (first, start_ms) = self.backlog_start(group, topic, queue).await?;
        let (min, _) = lookup::bounds_of(&self.node, queue).await?;
        if first.is_none_or(|first| first > min) {
            Box::pin(self.note_beginning(group, topic, start_ms)).await;
        }
        Ok(first.map(|first| (first.max(min), min)))
    }

    /// Returns `None` if no name server answers.
    async fn names(&self) -> Option<Names> {
        let mut kept = self.names.lock().await;
        if kept.as_ref().is_none_or(|(at, _)| at.elapsed() > NAMES_TTL) {
            let names = self.registry.other_names().await.map(Arc::new);
            *kept = Some((Instant::now(), names));
        }
        kept.as_ref()?.1.clone()
    }

    /// Any broker of a broker name can answer. Only the first two are asked, because a consumer may be waiting.
    async fn ask(&self, addresses: &[String], asked: &ListStarts) -> Result<StartList, Untold> {
        let mut answer = Err(Untold::Silent);
        for address in addresses.iter().take(2) {
            answer = self.registry.list_starts(address, asked).await;
            if !matches!(answer, Err(Untold::Silent)) {
                break;
            }
        }
        answer
    }

    /// Asks all other broker names for a consumer group's start. [`late`] covers broker names that are not known now.
    async fn ask_all(&self, group: &str, topic: &str) -> RemoteStart {
        let pair = (group.to_owned(), topic.to_owned());
        let answer = {
            let answers = &mut self.known().answers;
            if !answers.contains_key(&pair) || answers[&pair].0.elapsed() > ANSWER_TTL {
                answers.retain(|_, (asked, _)| asked.elapsed() <= ANSWER_TTL);
            }
            let new = || (Instant::now(), Answer::default());
            Arc::clone(&answers.entry(pair.clone()).or_insert_with(new).1)
        };
        let asked = &ListStarts {
            only: Some(pair),
            ..ListStarts::default()
        };
        let ask_each = async || {
            // Clients use every name that has the topic, whatever its cluster.
            let (listed, mut names) =
                join(self.names(), self.registry.other_names_with(topic)).await;
            names.extend(listed.iter().flat_map(|listed| BTreeMap::clone(listed)));
            let now_ms = self.node.clock.now_ms();
            let mut each = Vec::new();
            for addresses in names.values() {
                each.push(self.ask(addresses, asked));
            }
            let replies = join_all(each).await;
            let replies = names.into_keys().zip(replies).collect();
            RemoteStart::of(&replies, &self.known().last_answers, now_ms)
        };
        answer.get_or_init(ask_each).await.clone()
    }
}
