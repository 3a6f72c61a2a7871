//! What the leader reports about releases of applications: members of a consumer group that differ, and the messages
//! that they have skipped.

use std::collections::BTreeSet;

use raftmq_groups::{
    clients::differences::Difference,
    offsets::{is_replayable, is_reported},
    skips::Skip,
};
use raftmq_node::local::losses::REPORTED_MS;
use raftmq_remoting::name;
use raftmq_telemetry::health::{Cause, GroupTrouble};

use super::{
    MonitoringService,
    group_watch::{CONSUMERS_MAX, largest},
    watch::{Lasting, SPREADING},
};

/// How long skipped messages that are only counted can be replayed. Unit: ms.
const SKIP_KEPT_MS: u64 = 7 * 86_400_000;

/// The skipped messages of a group in a topic that a replay may bring.
struct Replayable {
    group: String,
    topic: String,
    messages: u64,
    /// Whether they stay until they are delivered.
    is_owed: bool,
    /// When the last one was skipped. Unit: ms since 1970.
    last_ms: u64,
}

fn cause_of(difference: Difference) -> Cause {
    match difference {
        Difference::Filters | Difference::Topics => Cause::SubscriptionsDiffer,
        Difference::Models => Cause::ModelsDiffer,
        Difference::ConsumeTypes => Cause::ConsumerTypesDiffer,
        Difference::SharedId => Cause::ClientIdShared,
    }
}

impl MonitoringService {
    /// Returns the troubles, and forgets the skips that are over.
    pub(super) async fn check_releases(&self, lasting: &mut Lasting) -> Vec<GroupTrouble> {
        let mut troubles = Vec::new();
        for (group, difference, mut ids) in self.sessions.differences() {
            let cause = cause_of(difference);
            // A shared id has lasted by definition.
            if difference == Difference::SharedId
                || lasting.has_lasted(format!("{cause:?} {group}"), SPREADING)
            {
                let mut trouble = GroupTrouble::new(cause, (&group, ""), 0, 0);
                ids.truncate(CONSUMERS_MAX);
                trouble.consumers = ids;
                if difference == Difference::Filters {
                    (trouble.topic, trouble.filters) =
                        self.sessions.differing_filters(&group).unwrap_or_default();
                    trouble.filters.truncate(CONSUMERS_MAX);
                }
                troubles.push(trouble);
            }
        }
        self.tend_skips(lasting).await;
        let now_ms = self.node.clock.now_ms();
        for one in self.replayable() {
            let age_ms = now_ms.saturating_sub(one.last_ms);
            if (one.is_owed || age_ms <= REPORTED_MS) && !name::is_system_group(&one.group) {
                let reader = (one.group.as_str(), one.topic.as_str());
                let seconds = age_ms / 1_000;
                troubles.push(GroupTrouble::new(
                    Cause::MessagesSkipped,
                    reader,
                    one.messages,
                    seconds,
                ));
            }
        }
        largest(troubles)
    }

    /// A skip that a replay cannot bring is kept for an hour, in case a release that was rolled back comes again. After
    /// that it would only take the replay of a later release far back.
    async fn tend_skips(&self, lasting: &mut Lasting) {
        let (node, now_ms) = (&self.node, self.node.clock.now_ms());
        // The next look tries again after any error here.
        let _ = self.sessions.skips.turn(node).await.store().await;
        for (group, topic) in self.sessions.skips.readers(node, None) {
            let turn = self.sessions.skips.turn(node).await;
            let exists = {
                let state = node.machine.state();
                state.group(&group).is_some() && state.topic(&topic).is_some()
            };
            let is_over = |skip: &Skip| {
                let age_ms = now_ms.saturating_sub(skip.last_ms);
                let key = || format!("skip {group} {topic} {}", skip.expression);
                // A new leader has not heard all members at once.
                let is_void = (skip.is_unwanted
                    || !is_replayable(node, &self.sessions, (&group, &topic), skip))
                    && lasting.has_lasted(key(), SPREADING);
                !exists
                    || !skip.is_exact && age_ms > SKIP_KEPT_MS
                    || is_void && age_ms > REPORTED_MS
            };
            let _ = turn.forget((&group, &topic), is_over).await;
        }
    }

    fn replayable(&self) -> Vec<Replayable> {
        let readers = self.sessions.skips.readers(&self.node, None).into_iter();
        let each = readers.filter_map(|(group, topic)| {
            let mut skips = self.sessions.skips.of(&self.node, &group, &topic);
            skips.retain(|skip| is_reported(&self.node, &self.sessions, (&group, &topic), skip));
            Some(Replayable {
                last_ms: skips.iter().map(|skip| skip.last_ms).max()?,
                messages: skips.iter().map(|skip| skip.messages).sum(),
                is_owed: skips.iter().any(|skip| skip.is_exact),
                group,
                topic,
            })
        });
        each.collect()
    }

    /// Exports at most this many groups whose subscriptions differ, and at the leader the newest skips.
    pub(super) fn export_releases(&self, most: usize) {
        let differences = self.sessions.differences().into_iter();
        let divided =
            differences.filter(|(_, one, _)| cause_of(*one) == Cause::SubscriptionsDiffer);
        let divided = BTreeSet::from_iter(divided.map(|(group, ..)| group));
        let metrics = &self.node.metrics;
        metrics.set_divided_groups(&Vec::from_iter(divided.into_iter().take(most)));
        let mut skips = self.replayable();
        skips.sort_by_key(|one| std::cmp::Reverse(one.last_ms));
        skips.truncate(if self.node.is_serving() { most } else { 0 });
        metrics.set_skips(
            skips
                .iter()
                .map(|one| ([&*one.group, &*one.topic], one.messages)),
        );
    }
}
