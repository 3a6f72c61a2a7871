//! The leader removes the subscriptions of silent clients, and lite topics that have had no message for long.

use std::{sync::Arc, time::Duration};

use raftmq_node::{Node, error::Error};
use raftmq_state::{
    Command, State,
    lite::{self, Lite},
};
use tokio::{task::yield_now, time::sleep};

use super::subscribe::unsubscribe;
use crate::pop::PopService;

/// Lite topics examined under one lock of the state, and at most deleted by one command.
const TOPICS_AT_A_TIME: usize = 128;
const INTERVAL_MIN_MS: u64 = 100;

impl PopService {
    /// Sets no timer on a follower, or while lite topics are not in use.
    pub(crate) async fn run_lite(self: Arc<Self>) {
        let node = &self.parts.node;
        let mut changes = node.machine.metadata_changes();
        loop {
            while !is_in_use(&node.machine.state()) {
                if changes.changed().await.is_err() {
                    return;
                }
            }
            node.until_serving().await;
            if let Err(error) = self.expire().await {
                tracing::debug!(%error, "failed to expire lite topics or their subscriptions");
            }
            let interval_ms = node.config().lite.check_interval_ms.max(INTERVAL_MIN_MS);
            sleep(Duration::from_millis(interval_ms)).await;
        }
    }

    async fn expire(&self) -> Result<(), Error> {
        let node = &self.parts.node;
        let timeout_ms = node.config().lite.subscription_timeout_ms;
        let ids: Vec<_> = node
            .machine
            .state()
            .lite_subscriptions
            .ids()
            .cloned()
            .collect();
        self.activity.keep(&ids);
        for id in ids {
            let Some(term) = node.serving_term() else {
                return Ok(());
            };
            if self.activity.silence_ms(&id, term, node.uptime_ms()) > timeout_ms {
                let own = node
                    .machine
                    .state()
                    .lite_subscriptions
                    .get(&id)
                    .cloned()
                    .unwrap_or_default();
                let names: Vec<_> = own.topics.into_iter().chain(own.evicted).collect();
                unsubscribe(node, &id, &names, false).await?;
            }
        }
        expire_topics(node).await
    }
}

fn is_in_use(state: &State) -> bool {
    let topics = &state.topics.lite;
    topics.parents().next().is_some() || topics.count() + state.lite_subscriptions.count() > 0
}

async fn expire_topics(node: &Node) -> Result<(), Error> {
    let lifetime_min_ms = node.config().lite.lifetime_min_ms;
    let mut next = Some(Arc::<str>::from(""));
    while let Some(after) = next.take() {
        let mut expired = Vec::new();
        {
            let state = node.machine.state();
            for (name, topic) in state.topics.lite.after(&after).take(TOPICS_AT_A_TIME) {
                let is_over = lifetime_ms(&state, name, lifetime_min_ms)
                    .is_some_and(|lifetime_ms| topic.stored_ms < node.time.expired_ms(lifetime_ms));
                if is_over && !state.lite_subscriptions.is_awaited(name) {
                    expired.push((name.to_string(), topic.stored_ms));
                }
                next = Some(Arc::clone(name));
            }
        }
        if !expired.is_empty() {
            node.propose(Command::Lite(Lite::Expire(expired))).await?;
        }
        yield_now().await;
    }
    Ok(())
}

/// How long a lite topic lives after its last message. Unit: ms.
fn lifetime_ms(state: &State, name: &str, lifetime_min_ms: u64) -> Option<u64> {
    let minutes = lite::expiration_minutes(&state.topic(lite::split(name)?.0)?.config)?;
    Some(lifetime_min_ms.max(u64::from(minutes) * 60_000))
}
