//! Checks a change of a topic's retention against its other attributes, and against its messages.

use std::collections::BTreeMap;

use raftmq_maintenance::retention::{is_stricter, would_delete};
use raftmq_node::{
    access::{Action, Caller, Permission},
    error::{Cause, Error},
};
use raftmq_produce::dedup;
use raftmq_remoting::body::ACCEPT_LOSS;
use raftmq_state::{
    changed_attributes,
    retention::{RESERVE_TIME, Retention, TIME},
};

use super::MetadataService;
use crate::catalog::is_shared_topic;

impl MetadataService {
    /// Takes the consent to a loss out of the changes, which are marked with their signs.
    pub(super) async fn check_retention(
        &self,
        caller: &Caller,
        topic: &str,
        changes: &mut BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let (node, refuse) = (&self.node, |text| {
            Err(Error::new(Cause::InvalidArgument, text))
        });
        let accepts_loss = changes
            .remove(&format!("+{ACCEPT_LOSS}"))
            .is_some_and(|value| value == "true");
        let present = match node.topic(topic, |config| config.attributes.clone()) {
            // The change reaches the names that have the topic all the same.
            None if !changes.is_empty() => self.catalog.shared_attributes(topic).await?,
            local => local,
        };
        let Ok(changed) = changed_attributes(present.as_ref(), changes.clone()) else {
            // The state machine refuses that.
            return Ok(());
        };
        if let Some(text) = contradiction(topic, changes, &changed) {
            return refuse(text);
        }
        let Some(present) = present else {
            return Ok(());
        };
        let (messages, name) = (
            would_delete(node, topic, changes.clone()).await?,
            node.config().broker_name.clone(),
        );
        // The catalog carries the change to broker names whose messages this one cannot count.
        let is_shared = is_shared_topic(topic) && self.catalog.member_names().len() > 1;
        let elsewhere = is_shared
            && is_stricter(
                node,
                Retention::of(topic, &changed),
                Retention::of(topic, &present),
            );
        if messages == 0 && !elsewhere {
            return Ok(());
        }
        caller.require(Permission::topic(Action::Delete, topic))?;
        if accepts_loss {
            return Ok(());
        }
        let others = if elsewhere {
            ", and may delete some at the other broker names"
        } else {
            ""
        };
        refuse(format!(
            "this retention would delete about {messages} messages of {topic} at {name}{others}; to accept that, also give the \
             attribute {ACCEPT_LOSS}=true"
        ))
    }
}

fn contradiction(
    topic: &str,
    changes: &BTreeMap<String, String>,
    changed: &BTreeMap<String, String>,
) -> Option<String> {
    let is_set = |key: &str| changes.contains_key(&format!("+{key}"));
    let retention = Retention::of(topic, changed);
    let (time_ms, time) = (retention.time_ms?, changed.get(TIME)?);
    if is_set(TIME) && retention.at_least_ms > Some(time_ms) {
        let hours = changed.get(RESERVE_TIME)?;
        return Some(format!(
            "{TIME}={time} is shorter than {RESERVE_TIME}={hours} hours; remove that attribute, or lower it"
        ));
    }
    let window = raftmq_node::autocreate::seconds(changed.get(dedup::WINDOW)?)?;
    let is_longer =
        (is_set(TIME) || is_set(dedup::WINDOW)) && window.saturating_mul(1_000) > time_ms;
    is_longer.then(|| {
        format!("{TIME}={time} is shorter than {}={window} seconds, and a deleted message is no original", dedup::WINDOW)
    })
}
