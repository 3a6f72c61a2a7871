//! Deletes messages before their segments go, by raising the floors of their queues. Only the leader does so.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    leadership::purged,
    local::members::ask_each,
    lookup::refuse_owed_retries,
};
use raftmq_remoting::{body::GroupLoss, name};
use raftmq_replica::lag;
use raftmq_state::{
    Command,
    kept::{Keep, QueueName},
    retention::{FOREVER, Retention},
};
use raftmq_store::StoreError;
use tokio::time::{Instant, sleep};

use super::{
    StorageService,
    cursors::GroupCursors,
    expiry::Expiry,
    needs::TopicQueues,
    off_thread,
    owed::{self, Readers},
};

/// Interval between two checks of ages and sizes.
const INTERVAL: Duration = Duration::from_secs(10);
const FLOORS_PER_COMMAND: usize = 1_024;
/// Longest wait for a member to tell where its log begins.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Floors = Vec<(QueueName, u64)>;

/// Deletes the messages of a topic under this broker name.
#[derive(Debug)]
pub struct PurgeTopic<'a> {
    pub topic: &'a str,
    /// Only those that were stored before this time. Unit: ms since 1970.
    pub before_ms: Option<u64>,
    pub is_dry_run: bool,
}

impl<'a> PurgeTopic<'a> {
    pub fn new(topic: &'a str, before_ms: Option<u64>, is_dry_run: bool) -> Self {
        Self {
            topic,
            before_ms,
            is_dry_run,
        }
    }
}

impl Operation for PurgeTopic<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Delete, self.topic)]
    }
}

/// What a purge deletes.
#[derive(Debug)]
pub struct Purged {
    pub messages: u64,
    /// Members that did not answer. Messages that only they have are deleted too, but not counted.
    pub silent_members: usize,
    /// What consumer groups have not consumed of them.
    pub losses: Vec<GroupLoss>,
}

impl StorageService {
    /// Deletes the messages, or only counts them.
    pub async fn purge_topic(
        &self,
        request: Authorized<'_, PurgeTopic<'_>>,
    ) -> Result<Purged, Error> {
        let caller = request.caller();
        let (
            node,
            PurgeTopic {
                topic,
                before_ms,
                is_dry_run,
            },
        ) = (Arc::clone(&self.node), request.into_inner());
        if name::is_system_topic(topic) {
            return Err(Error::new(
                Cause::InvalidArgument,
                format!("{topic} is a topic of the broker itself"),
            ));
        }
        refuse_owed_retries(&node.machine.state(), topic)?;
        let topic_queues = TopicQueues::of(&node.machine.state(), topic);
        let topic_queues = topic_queues.ok_or_else(|| {
            Error::new(
                Cause::TopicNotFound,
                format!("topic {topic} does not exist"),
            )
        })?;
        let find = move || {
            let (index, mut floors, mut firsts) = (node.machine.index(), Floors::new(), Vec::new());
            let mut untouched = Floors::new();
            for queue in &topic_queues.queues {
                let (first, end) = index.bounds(queue.number);
                let floor = before_ms.map_or(Ok(end), |time_ms| {
                    index.offset_by_time(queue.number, time_ms)
                })?;
                // Other members may have older messages than this one. Without a time, those go too.
                if floor > first || before_ms.is_none() && floor > 0 {
                    floors.push((queue.clone(), floor));
                    firsts.push(first);
                } else {
                    untouched.push((queue.clone(), floor));
                }
            }
            let by_number = floors.iter().map(|(queue, floor)| (queue.number, *floor));
            let losses =
                Readers::of(&node.machine, &topic_queues.topic).below(&by_number.collect());
            Ok::<_, StoreError>((topic_queues, floors, firsts, untouched, losses))
        };
        let (topic_queues, floors, mut firsts, untouched, losses) =
            self.node.cold_reads.run(find).await??;
        for (queue, found) in untouched {
            purged::check_complete(&self.node, &queue.topic, queue.queue_id, found).await?;
        }
        let silent_members = lower_firsts(&self.node, &floors, &mut firsts).await;
        let counts = floors.iter().zip(firsts);
        let counts = counts.map(|((queue, floor), first)| (queue, floor.saturating_sub(first)));
        let messages = topic_queues.total(counts);
        if !is_dry_run {
            self.node.confirm_leader().await?;
            raise(&self.node, floors).await?;
            tracing::info!(topic, messages, "topic purged");
        }
        Ok(Purged {
            messages,
            silent_members,
            losses: owed::shown(caller, losses),
        })
    }
}

/// Lowers the first offsets of these queues to those of the members with longer logs. Returns how many do not answer.
async fn lower_firsts(node: &Node, floors: &Floors, firsts: &mut [u64]) -> usize {
    let (own, peers) = (node.machine.log().min_physical(), &node.log_peers);
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let starts = ask_each(&node.other_members(), |id| peers.log_start(id, deadline)).await;
    let mut silent = starts.silent.len();
    for (member, _) in starts.heard.into_iter().filter(|(_, start)| *start < own) {
        for ((queue, _), first) in floors.iter().zip(&mut *firsts) {
            let deadline = Instant::now() + ANSWER_TIMEOUT;
            let asked = peers.min_offset(member, &queue.topic, queue.queue_id, deadline);
            let Ok(Some(offset)) = asked.await else {
                silent += 1;
                break;
            };
            *first = offset.min(*first);
        }
    }
    silent
}

async fn raise(node: &Node, floors: Floors) -> Result<(), Error> {
    let commands = floors
        .chunks(FLOORS_PER_COMMAND)
        .map(|some| Command::Keep(Keep::RaiseFloors(some.to_vec())));
    node.propose_all(commands.collect()).await
}

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        node.until_serving().await;
        sleep(node.until_tick(INTERVAL)).await;
        if !node.is_serving() {
            continue;
        }
        for done in [expire(&node).await, forget_purged_packs(&node).await] {
            if let Err(error) = done {
                tracing::warn!(%error, "failed to apply the retention of topics");
            }
        }
    }
}

async fn expire(node: &Arc<Node>) -> Result<(), Error> {
    let groups = node.machine.state().groups.version();
    let limited = TopicQueues::all(&node.machine, |one| {
        one.bytes.is_some() || one.time_ms.is_some_and(|ms| ms < FOREVER)
    });
    if limited.is_empty() {
        return Ok(());
    }
    let expiry = Expiry::of(node).await?;
    let (floors, limited) = off_thread(move || Ok((due(&expiry, &limited)?, limited))).await?;
    // A retention that was lengthened meanwhile counts. The next round finds the floors again.
    let is_current = {
        let state = node.machine.state();
        let now = |topic| {
            state
                .topic(topic)
                .map(|one| Retention::of(&one.config.attributes))
        };
        state.groups.version() == groups
            && limited
                .iter()
                .all(|one| now(&one.topic).is_none_or(|now| now == one.retention))
    };
    match is_current {
        true => raise(node, floors).await,
        false => Ok(()),
    }
}

/// Returns the floors that the ages and sizes of these topics call for.
pub(super) fn due(expiry: &Expiry, limited: &[TopicQueues]) -> Result<Floors, StoreError> {
    let (machine, mut floors) = (&expiry.node.machine, Floors::new());
    let topics = BTreeSet::from_iter(
        limited
            .iter()
            .map(|topic_queues| topic_queues.topic.as_str()),
    );
    let cursors = GroupCursors::of_topics(&expiry.node, |topic| topics.contains(topic));
    for topic_queues in limited {
        let own = Vec::from_iter(topic_queues.own_queues().map(|queue| queue.number));
        let within = topic_queues
            .retention
            .bytes
            .map(|limit| expiry.node.sizes.first_within(machine.index(), &own, limit));
        let within = within.transpose()?.flatten();
        for need in topic_queues.needs(expiry, &cursors)? {
            // The retry of a popped message is made from its original.
            let QueueName {
                topic,
                queue_id,
                number,
                ..
            } = &need.queue;
            let popped = cursors.of(*number).iter().filter_map(|cursor| {
                machine
                    .state()
                    .pops
                    .offsets_in(&cursor.group, topic, *queue_id)
                    .min()
            });
            let by_age = topic_queues
                .retention
                .time_ms
                .map(|_| popped.fold(need.retained, u64::min));
            let by_size = within
                .map(|address| lag::first_from(machine, need.queue.number, address))
                .transpose()?;
            let floor = by_age.max(by_size).filter(|floor| *floor > need.first);
            floors.extend(floor.map(|floor| (need.queue, floor)));
        }
    }
    Ok(floors)
}

/// Drops the rows of packs that no member has any more.
async fn forget_purged_packs(node: &Node) -> Result<(), Error> {
    let oldest = {
        let state = node.machine.state();
        state
            .kept
            .iter()
            .flat_map(|(_, queue)| &queue.packs)
            .map(|pack| pack.location)
            .min()
    };
    let own = node.machine.log().min_physical();
    let Some(oldest) = oldest.filter(|oldest| *oldest < own) else {
        return Ok(());
    };
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let starts = ask_each(&node.other_members(), |member| {
        node.log_peers.log_start(member, deadline)
    })
    .await;
    let before = starts
        .heard
        .iter()
        .map(|(_, start)| *start)
        .fold(own, u64::min);
    if starts.silent.is_empty() && oldest < before {
        node.propose(Command::Keep(Keep::Forget { before })).await?;
    }
    Ok(())
}
