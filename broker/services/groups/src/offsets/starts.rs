//! Decides where a consumer group begins in a queue in which it has no committed offset.
//!
//! By default a consumer without an offset begins at the end of the queue. That is right for a new consumer group, but
//! an existing group would skip the first messages of a queue or a broker name that was added later. Always beginning
//! at the oldest message is wrong too, because a new consumer group would get the whole history of the topic.
//!
//! The rule: a consumer group's *start* in a topic is the moment at which it first consumed the topic under any broker
//! name. Every message stored since the start is part of the group's backlog (in identifiers, the group is "owed" the
//! message). The backlog of a queue begins at the earliest of:
//!
//! - the log address of the local start, which the state machine records from feature level 9 (`LEVEL_DELIVERY`) on;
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

mod adoption;
mod late;
mod roster;
mod users;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::future::{join, join_all};
use raftmq_node::{
    access::Authorized,
    catalog_records::roster::Met,
    error::Error,
    lookup,
    node::Node,
    registry::{ListStarts, Registry, StartList, Untold, start_list::is_told},
};
use raftmq_remoting::name::is_system_group;
use raftmq_replica::{
    branch::Branch,
    lag,
    raft::{has_ancestor, is_restored},
};
use raftmq_state::{Drain, State, level::LEVEL_DELIVERY};
use tokio::{
    sync::{Notify, OnceCell},
    time::Instant,
};

pub use self::late::forget_beginning;
pub use self::roster::{ForgetName, ListNames};
use super::OffsetService;

/// Most starts in one answer.
const STARTS_MAX: usize = 10_000;
/// How long the answers of other broker names about one group and topic are cached. A consumer asks once per queue.
const ANSWER_TTL: Duration = Duration::from_secs(3);
/// A broker name that the name servers have dropped counts as silent for this long after its last answer. Unit: ms.
const UNLISTED_SILENT_MS: u64 = 600_000;
/// Tolerance when start times are compared: they are computed from ages, and vary with network delay. Unit: ms.
const SLACK_MS: u64 = 10_000;
/// For this long after a restore, a consumer group that looks new may have lost its offsets in the restore. Unit: ms.
const AFTER_RESTORE_MS: u64 = 86_400_000;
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
        let state = self.node.machine.state();
        let inherited = |group: &str, topic: &str| {
            let start = state.claims.adopted(group, topic)?;
            // A consumer waits for this answer, which nobody keeps; the name that told the start may just have gone.
            let is_urgent = asked.only.is_some() && asked.from.is_none();
            let is_gone = is_urgent || !listed.as_ref()?.contains_key(&start.broker_name);
            let age_ms = Some(now_ms.saturating_sub(start.time_ms));
            is_gone.then(|| (group.to_owned(), topic.to_owned(), age_ms))
        };
        let row = |group: &str, topic: &str| {
            let consumes = state.group(group).is_some();
            let start = state.start_of(group, topic);
            let age_ms = start.map(|start| now_ms.saturating_sub(start.time_ms));
            (consumes && is_told(group, topic))
                .then(|| (group.to_owned(), topic.to_owned(), age_ms))
        };
        let mut list = StartList {
            is_retiring: is_emptied && state.drain() == Some(Drain::Closed),
            is_closed: state.drain() == Some(Drain::Closed),
            users,
            ..StartList::default()
        };
        if let Some((group, topic)) = &asked.only {
            let own = state.offsets.in_topic(group, topic);
            let own = own.and_then(|_| row(group, topic));
            let both = own.into_iter().chain(inherited(group, topic));
            list.starts.extend(both.max_by_key(|(.., age_ms)| *age_ms));
            let knows = is_leader && listed.is_some() && state.topic(topic).is_some();
            list.is_refuted = knows && list.starts.is_empty();
            return list;
        }
        let adopted = state.claims.all_adopted();
        let first = adopted.filter_map(|(group, topic, _)| inherited(group, topic));
        let first = Vec::from_iter(first.take(STARTS_MAX));
        list.version = Some(format!("{} {}", version_of(&state), first.len()));
        if asked.known != list.version || state.level() < LEVEL_DELIVERY {
            if asked.is_for_all() {
                list.starts = first;
            }
            let inherited = list.starts.len();
            let pairs = state.offsets.after(&asked.after.0, &asked.after.1);
            let rows = pairs.filter_map(|(group, topic, _)| row(group, topic));
            list.starts.extend(rows.take(STARTS_MAX));
            list.has_more = list.starts.len() - inherited == STARTS_MAX;
        }
        list
    }
}

/// Changes when a start is recorded, and when a group is created or deleted.
fn version_of(state: &State) -> String {
    let (formation, groups) = (state.formation(), state.groups.version().counter);
    let revision = match state.level() < LEVEL_DELIVERY {
        true => state.applied_index(),
        false => state.claims.revision(),
    };
    format!("{} {revision} {groups}", formation.unwrap_or_default())
}

/// The other broker names, each with the client addresses of its members.
type Names = Arc<BTreeMap<String, Vec<String>>>;
type Answer = Arc<OnceCell<RemoteStart>>;

/// What the other broker names report about one consumer group and topic.
#[derive(Clone, Debug, Default)]
struct RemoteStart {
    /// The consumer group's earliest start under those broker names. Unit: ms since 1970.
    start_ms: Option<u64>,
    /// The names that have answered.
    answered: Vec<String>,
}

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
    heard: BTreeMap<String, u64>,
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
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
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
        if node.machine.level() < LEVEL_DELIVERY {
            return Ok((None, None));
        }
        let (own, adopted_ms) = {
            let state = node.machine.state();
            let adopted = state.claims.adopted(group, topic);
            (state.start_of(group, topic), adopted.map(|one| one.time_ms))
        };
        let elsewhere_ms = match adopted_ms {
            None if is_told(group, topic) => self.ask_all(group, topic).await.start_ms,
            known => known,
        };
        let began_ms = own.map_or_else(|| node.clock.now_ms(), |own| own.time_ms);
        let restored = self.restored_before(group, began_ms).await?;
        let address = own
            .map(|own| own.physical_offset)
            .into_iter()
            .chain(restored)
            .min();
        let reader = Arc::clone(node);
        let find = move || -> Result<Option<u64>, Error> {
            let by_address =
                address.map(|address| lag::first_from(&reader.machine, queue, address));
            let by_time = elsewhere_ms.map(|time_ms| reader.offset_since(queue, time_ms));
            let offsets = [by_address.transpose()?, by_time.transpose()?];
            Ok(offsets.into_iter().flatten().min())
        };
        let starts_ms = own.map(|own| own.time_ms).into_iter().chain(elsewhere_ms);
        Ok((node.cold_reads.run(find).await??, starts_ms.min()))
    }

    /// Returns the address at which the log was restored, if a group begins soon after that. It may have consumed in the part
    /// that was undone, and only looks new.
    async fn restored_before(&self, group: &str, began_ms: u64) -> Result<Option<u64>, Error> {
        let is_recent = |branch: &Branch| {
            let is_soon = branch
                .since_ms
                .is_none_or(|since_ms| began_ms < since_ms + AFTER_RESTORE_MS);
            is_soon && is_restored(&branch.formation) && has_ancestor(&branch.formation)
        };
        let branch = self
            .node
            .branch()
            .await?
            .filter(|_| !is_system_group(group));
        Ok(branch.filter(is_recent).map(|branch| branch.physical))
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

    /// Asks all other broker names for a consumer group's start. Under a silent broker name the group may have started
    /// right after that name's last answer, or at any time if it never answered. [`late`] covers unknown broker names.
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
            for (name, addresses) in names.iter() {
                each.push(async move {
                    let answer = self.ask(addresses, asked).await;
                    let heard_ms = self.known().heard.get(name).copied();
                    match answer {
                        Ok(list) => {
                            let age_ms = list.starts.first().and_then(|(.., age_ms)| *age_ms);
                            let start_ms = age_ms.map(|age_ms| now_ms.saturating_sub(age_ms));
                            (start_ms, Some(name.clone()))
                        }
                        Err(Untold::Refused) => (heard_ms, None),
                        Err(_) => (heard_ms.or(Some(0)), None),
                    }
                });
            }
            let (starts, answered): (Vec<_>, Vec<_>) = join_all(each).await.into_iter().unzip();
            let known = self.known();
            let gone = known.heard.iter().filter(|(name, heard_ms)| {
                !names.contains_key(*name) && now_ms.saturating_sub(**heard_ms) < UNLISTED_SILENT_MS
            });
            let gone = gone.map(|(_, heard_ms)| *heard_ms);
            RemoteStart {
                start_ms: starts.into_iter().flatten().chain(gone).min(),
                answered: answered.into_iter().flatten().collect(),
            }
        };
        answer.get_or_init(ask_each).await.clone()
    }
}
