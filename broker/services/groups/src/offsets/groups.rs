//! How far a consumer group has got in a queue.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_node::{
    Node,
    access::{Action, Authorized, Caller, Operation, Permission},
    autocreate,
    error::{Cause, Error},
    lookup,
};
use raftmq_remoting::name;
use raftmq_state::{CommitMode, MoveKind, State};

use super::{
    OffsetService,
    commits::{Commit, Committed},
    stale,
    starts::naming::{Choice, name_topic},
};

/// Reads a group's offset in a queue.
#[derive(Debug)]
pub struct QueryOffset<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: i32,
    /// Whether a group without an offset is about to begin there: at 0 in a young queue, see [`lookup::is_young`], and
    /// otherwise no later than the first message that it is owed.
    pub zero_if_young: bool,
}

impl Operation for QueryOffset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.group, self.topic).map(|needed| needed.or(&[Action::Get]))
    }
}

/// Sets a group's offset in a queue.
#[derive(Debug)]
pub struct CommitOffset<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: i32,
    pub offset: i64,
}

impl Operation for CommitOffset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.group, self.topic).map(|needed| needed.or(&[Action::Update]))
    }
}

/// Copies the offsets of one group to another.
#[derive(Debug)]
pub struct CloneOffsets<'a> {
    pub from: &'a str,
    pub to: &'a str,
    /// `None` for all topics that `from` consumes.
    pub topic: Option<&'a str>,
}

impl Operation for CloneOffsets<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topic = self
            .topic
            .map(|topic| Permission::topic(Action::Update, topic));
        let groups = [
            Permission::group(Action::Get, self.from),
            Permission::group(Action::Update, self.to),
        ];
        groups.into_iter().chain(topic)
    }
}

/// Returns the topics that a group has consumed under any broker name, without those of retries. Some may come twice.
fn started_topics<'a>(state: &'a State, group: &'a str) -> impl Iterator<Item = &'a str> {
    let adopted = state.claims.adopted_topics(group);
    let adopted = adopted.filter(|topic| state.topic(topic).is_some());
    let all = state.offsets.topics_of_group(group).chain(adopted);
    all.filter(|topic| !name::is_retry_topic(topic))
}

/// Returns topic, id and number of the queues that have messages for a group, but no offset of it.
fn unbegun_queues(node: &Node, group: &str, only: Option<&str>) -> BTreeSet<(String, u32, u32)> {
    let (state, mut found) = (node.machine.state(), BTreeSet::new());
    // The group may have begun a topic that is named under another broker name, which has not told this one yet.
    let all = started_topics(&state, group).filter(|_| only.is_none());
    for name in all.chain(only) {
        let queues = state
            .topic(name)
            .into_iter()
            .flat_map(|topic| &topic.queues);
        for (id, queue) in (0..).zip(queues) {
            if queue.next_offset > 0 && state.consumer_offset(group, name, id).is_none() {
                found.insert((name.to_owned(), id, queue.number));
            }
        }
    }
    found
}

impl OffsetService {
    /// On the leader, call [`Self::settle`] first, and then confirm the leadership.
    pub async fn query(
        &self,
        request: Authorized<'_, QueryOffset<'_>>,
    ) -> Result<Option<u64>, Error> {
        self.node.require_floor()?;
        let (group, topic) = (request.group, request.topic);
        let Ok(queue_id) = u32::try_from(request.queue_id) else {
            return Ok(None);
        };
        if self.node.has_lost_master()
            && let Some(held) = self.commits.held.get(group, topic, queue_id)
        {
            let proven = self.with_proofs(vec![held]).await?;
            if let Some(held) = self.of_this_log(proven).await?.pop()
                && held.is_current(&self.node.machine.state())
            {
                return Ok(Some(held.offset));
            }
        }
        let committed = self
            .node
            .machine
            .state()
            .consumer_offset(group, topic, queue_id);
        let may_consume = || {
            request
                .caller()
                .may(Permission::group(Action::Subscribe, group))
        };
        if committed.is_none() && request.zero_if_young && may_consume() {
            Box::pin(name_topic(&self.node, (group, topic), Choice::Own)).await;
        }
        let Some(queue) = lookup::queue_number(&self.node, topic, request.queue_id) else {
            return Ok(committed);
        };
        self.sessions.activity.note_tended(group, topic, queue_id);
        if committed.is_none() {
            // A consumer that asks has no offset of its own.
            let asked = stale::PullPosition {
                client: request.caller().address,
                offset: 0,
                is_forwarded: false,
            };
            self.commits
                .stale
                .record_pull(&self.node, (group, topic, queue_id), asked, None);
        }
        if committed.is_some() || !request.zero_if_young {
            return Ok(committed);
        }
        let pending = self.commits.moves.get(&self.node, (group, topic, queue_id));
        if pending.is_some_and(|pending| pending.kind == MoveKind::Deletion) {
            return Ok(Some(0));
        }
        let Some((owed, oldest)) = self.starts.begin_of(group, topic, queue).await? else {
            return Ok(None);
        };
        if owed == oldest || self.sessions.begins_at_end(group) {
            return Ok(Some(owed));
        }
        if self.chooses_freely((group, topic, queue_id), owed) {
            return Ok(None);
        }
        // The consumer may want more than it is owed, so it chooses. The move keeps it from choosing less.
        let targets = [(queue_id, owed)];
        let stored = Box::pin(self.mover.put((group, topic), MoveKind::Start, &targets)).await;
        Ok(stored.is_err().then_some(oldest))
    }

    /// Whether a group that has only named a topic needs no move in a queue: its members ask for a time, or a tool asks
    /// while nothing is owed. A move would drop the commits of that tool.
    fn chooses_freely(&self, (group, topic, queue_id): (&str, &str, u32), owed: u64) -> bool {
        let (asks_for_time, is_tool) = (
            self.sessions.begins_at_time(group),
            !self.sessions.has_consumers(group),
        );
        let state = self.node.machine.state();
        let queue = state.topic(topic).and_then(|one| one.queue(queue_id));
        let is_at_end = queue.is_none_or(|queue| queue.next_offset <= owed);
        let is_only_named =
            state.named.get(group, topic).is_some() && !state.has_started(group, topic);
        is_only_named && (asks_for_time || is_tool && is_at_end)
    }

    /// Returns where the backlog of a consumer group begins ("owed" means unconsumed), in a queue in which the group
    /// has no committed offset. `None` if the consumer group is new to the topic.
    pub async fn first_owed(
        &self,
        request: Authorized<'_, QueryOffset<'_>>,
    ) -> Result<Option<u64>, Error> {
        let (group, topic) = (request.group, request.topic);
        match lookup::queue_number(&self.node, topic, request.queue_id) {
            Some(queue) => self.starts.first_owed(group, topic, queue).await,
            None => Ok(None),
        }
    }

    /// Commits an offset and waits for the outcome.
    pub async fn commit(
        &self,
        request: Authorized<'_, CommitOffset<'_>>,
    ) -> Result<Committed, Error> {
        self.commit_now(request, false).await
    }

    /// The same for a consumer. Unlike a tool, it replaces no move.
    pub async fn commit_progress(
        &self,
        request: Authorized<'_, CommitOffset<'_>>,
    ) -> Result<Committed, Error> {
        self.commit_now(request, true).await
    }

    async fn commit_now(
        &self,
        request: Authorized<'_, CommitOffset<'_>>,
        is_from_consumer: bool,
    ) -> Result<Committed, Error> {
        let (commit, _) = self.check(&request)?;
        let is_of_tool = || !is_from_consumer && !self.sessions.has_consumers(commit.group);
        if let Some(unverified) = self.check_stale(&commit, request.caller(), is_from_consumer)
            && Box::pin(stale::rewind_target(
                &self.node,
                (commit.queue(), commit.offset),
                unverified,
                is_of_tool(),
            ))
            .await?
            .is_some()
        {
            let text = "the offset may be from before this broker was restored or recovered: pull from the queue first, or \
                        reset the group";
            return Err(Error::new(Cause::Conflict, text));
        }
        self.commits
            .commit(&self.node, commit, is_from_consumer)
            .await
    }

    /// Commits an offset without waiting. Clients do so every five seconds; these commits are collected briefly and
    /// written to the log together.
    pub fn commit_later(&self, request: Authorized<'_, CommitOffset<'_>>) -> Result<(), Error> {
        let (commit, has_queue) = self.check(&request)?;
        // A commit for a missing queue would be rejected when applied, and take memory until then.
        if has_queue && self.check_stale(&commit, request.caller(), true).is_none() {
            self.commits.add(&self.node, &commit);
        }
        Ok(())
    }

    pub async fn clone_offsets(
        &self,
        request: Authorized<'_, CloneOffsets<'_>>,
    ) -> Result<(), Error> {
        let (from, to, only) = (request.from, request.to, request.topic);
        if only.is_none() {
            let state = self.node.machine.state();
            for topic in started_topics(&state, from) {
                let permission = Permission::topic(Action::Update, topic);
                request.caller().require(permission)?;
            }
        }
        autocreate::find_or_create_group(&self.node, to).await?;
        self.commits.epochs.advance(&self.node, to).await?;
        // Flush pending commits so that the state is current.
        if !self.commits.flush(&self.node).await {
            return Err(Error::disk_full());
        }
        let mut topics = BTreeMap::<String, Vec<(u32, u64)>>::new();
        for (topic, queue_id, offset) in self.node.machine.state().offsets.of_group(from) {
            if only.is_none_or(|only| only == topic) {
                let offsets = topics.entry(topic.to_owned()).or_default();
                offsets.push((queue_id, offset));
            }
        }
        for (topic, queue_id, queue) in unbegun_queues(&self.node, from, only) {
            if let Some(offset) = self.starts.first_owed(from, &topic, queue).await? {
                topics.entry(topic).or_default().push((queue_id, offset));
            }
        }
        for (topic, offsets) in &topics {
            self.starts.copy_beginning(from, to, topic).await?;
            self.mover.clear((to, topic), offsets).await?;
            self.mover.set((to, topic), offsets).await?;
        }
        Ok(())
    }

    /// Returns the commit, and whether its queue exists.
    fn check<'a>(&self, request: &CommitOffset<'a>) -> Result<(Commit<'a>, bool), Error> {
        let CommitOffset {
            group,
            topic,
            queue_id,
            offset,
        } = *request;
        let (has_group, has_topic, has_queue, is_moved_for_it) = {
            let state = self.node.machine.state();
            let has_group = state.group(group).is_some() || name::is_system_group(group);
            let topic = state.topic(topic);
            let queue_id = u32::try_from(queue_id).ok();
            let queue = topic.and_then(|topic| topic.queue(queue_id?));
            let is_lane = state.lanes.get(group).is_some() || state.lanes.is_void(group);
            (
                has_group,
                topic.is_some(),
                queue.is_some(),
                state.lanes.is_closed(group) || is_lane && name::is_retry_topic(request.topic),
            )
        };
        if !has_group && !self.awaits_creation(group) {
            let text = format!("Group {group} not exist!");
            return Err(Error::new(Cause::GroupNotFound, text));
        }
        if !has_topic {
            let text = format!("Topic {topic} not exist!");
            return Err(Error::new(Cause::TopicNotFound, text));
        }
        let (Ok(queue_id), Ok(offset)) = (u32::try_from(queue_id), u64::try_from(offset)) else {
            let text = format!("queueId[{queue_id}] or commitOffset[{offset}] is negative");
            return Err(Error::new(Cause::InvalidArgument, text));
        };
        if has_queue {
            self.sessions.activity.note_tended(group, topic, queue_id);
        }
        let commit = Commit {
            group,
            topic,
            queue_id,
            offset,
            // The broker moves the offsets of a closed lane. A canary that still runs must not take them back, or the
            // base would be handed its messages again. The offsets in its retries outlast its end and the next opening.
            mode: match is_moved_for_it {
                true => CommitMode::Max,
                false => CommitMode::Set,
            },
        };
        Ok((commit, has_queue))
    }

    /// See [`stale`]. A consumer's next pull verifies its connection, and the consumer then commits again.
    fn check_stale(
        &self,
        commit: &Commit<'_>,
        caller: &Caller,
        is_from_consumer: bool,
    ) -> Option<stale::Unverified> {
        let commits = || self.sessions.commits_offsets(commit.group);
        let stale = &self.commits.stale;
        stale.check_commit(
            &self.node,
            (commit.queue(), commit.offset),
            (caller.address, is_from_consumer),
            commits,
        )
    }

    /// Whether a group is missing only because there is no master to create it.
    fn awaits_creation(&self, group: &str) -> bool {
        self.node.has_lost_master()
            && self.node.config().auto_create_group
            && name::check_group(group).is_ok()
    }
}
