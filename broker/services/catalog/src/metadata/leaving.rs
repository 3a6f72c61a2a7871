//! Lets a group leave one topic, so that it is no longer owed its messages.
//!
//! Broker names copy the start of a group from each other, so one that is done may get it back from one that is not. A
//! tool therefore goes through all broker names twice. The second time, none has a start of its own that could be copied.

use std::time::Duration;

use raftmq_groups::{
    clients::{activity::Way, subscriptions},
    offsets::starts::forget_beginning,
};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_state::{ClaimChange, Command, State};

use super::{MetadataService, removal::retry_topics_of_pair};

/// Deletes what this broker name has about a group in a topic: offsets, popped messages and their retries.
#[derive(Debug)]
pub struct DeleteOffsets<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// Only checks that it can be done.
    pub is_dry_run: bool,
}

impl<'a> DeleteOffsets<'a> {
    pub fn new(group: &'a str, topic: &'a str, is_dry_run: bool) -> Self {
        Self {
            group,
            topic,
            is_dry_run,
        }
    }

    /// Returns the error for a group whose members still read the topic.
    pub fn refusal_for_members(&self) -> Error {
        let Self { group, topic, .. } = self;
        let text = format!(
            "a member of group {group} subscribes to {topic}, or still waits for its messages: stop it first, or change its \
             subscription"
        );
        Error::new(Cause::Conflict, text)
    }
}

impl Operation for DeleteOffsets<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::group(Action::Update, self.group),
            Permission::topic(Action::Update, self.topic),
        ]
    }
}

impl MetadataService {
    /// Returns whether the group had started to consume the topic.
    pub async fn delete_offsets(
        &self,
        request: Authorized<'_, DeleteOffsets<'_>>,
    ) -> Result<bool, Error> {
        let (node, group, topic) = (&self.node, request.group, request.topic);
        if let Some(base) = base_with(&node.machine.state(), group, topic) {
            let text =
                format!("group {group} is a lane, and is owed the topics of its base {base}");
            return Err(Error::new(Cause::Conflict, text));
        }
        // Not every consumer sends heartbeats, and none does right after a restart.
        let waits = |way| {
            self.sessions
                .activity
                .reads(group, topic, way, Duration::ZERO)
        };
        if self.sessions.subscribes(group, topic) || waits(Way::Pull) || waits(Way::Pop) {
            return Err(request.refusal_for_members());
        }
        self.commits.flush(node).await;
        if !request.is_dry_run {
            *self.commits.leaves.lock().await += 1;
        }
        let has_started = node.machine.state().has_started(group, topic);
        if request.is_dry_run || !has_started {
            return Ok(has_started);
        }
        self.commits.epochs.advance(node, group).await?;
        let retries = retry_topics_of_pair(&node.machine.state(), group, topic);
        let retries = retries.into_iter();
        let mut commands = Vec::from_iter(retries.map(|topic| Command::DeleteTopic { topic }));
        commands.push(subscriptions::forget(group, topic));
        commands.push(forget_beginning(group, topic));
        node.propose_all(commands).await?;
        self.sessions
            .skips
            .turn(node)
            .await
            .forget((group, topic), |_| true)
            .await?;
        // Last, so that the request finds the group again after a failure.
        let (group, topic) = (group.to_owned(), topic.to_owned());
        node.propose(Command::Claim(ClaimChange::Leave { group, topic }))
            .await?;
        Ok(true)
    }
}

/// Returns the base of a lane, if it consumes a topic.
fn base_with(state: &State, lane: &str, topic: &str) -> Option<String> {
    let base = &state.lanes.get(lane)?.base;
    state
        .topics_of_base(base)
        .iter()
        .any(|one| one == topic)
        .then(|| base.clone())
}
