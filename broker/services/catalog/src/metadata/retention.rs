//! Checks a change of a topic's retention against its other attributes and its messages, and protects the retries of
//! other groups.

use std::collections::BTreeMap;

use raftmq_maintenance::retention::{is_stricter, losses_by, would_delete};
use raftmq_node::{
    access::{Action, Caller, Permission},
    error::{Cause, Error},
    lookup::{poppers_of, refuse_owed_retries},
};
use raftmq_produce::dedup;
use raftmq_remoting::body::{ACCEPT_LOSS, GroupLoss, PERM_READ, TopicConfig};
use raftmq_state::{
    changed_attributes,
    level::LEVEL_SHARES,
    retention::{RESERVE_TIME, Retention, TIME, UNREAD_OF},
};

use super::MetadataService;
use crate::cluster::is_shared_topic;

impl MetadataService {
    /// Refuses a change that would take retries from a group that pops. The attributes are marked as changes.
    pub(super) fn check_retries(&self, caller: &Caller, wanted: &TopicConfig) -> Result<(), Error> {
        let (node, topic) = (&self.node, wanted.topic_name.as_str());
        let poppers = Vec::from_iter(poppers_of(&node.machine.state(), topic));
        if poppers.is_empty() {
            return Ok(());
        }
        let present = node.topic(topic, TopicConfig::clone);
        let present = present.unwrap_or_else(|| TopicConfig::new(topic, 1, PERM_READ));
        let mut changes = wanted.attributes.clone();
        changes.remove(&format!("+{ACCEPT_LOSS}"));
        let old = Retention::of(&present.attributes);
        let new = changed_attributes(Some(&present.attributes), changes);
        let deletes = new.is_ok_and(|new| is_stricter(node, Retention::of(&new), old));
        let hides = wanted.read_queue_nums < present.read_queue_nums
            || present.perm & !wanted.perm & PERM_READ != 0;
        if !deletes && !hides {
            return Ok(());
        }
        refuse_owed_retries(&node.machine.state(), topic)?;
        // The setting also applies to the retries that are still to come.
        let mut groups = poppers.into_iter();
        groups.try_for_each(|(group, _)| caller.require(Permission::group(Action::Delete, group)))
    }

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
        let limit = format!("+{UNREAD_OF}");
        if changes.keys().any(|key| key.starts_with(&limit)) {
            node.require_level(LEVEL_SHARES, "a limit for some consumer groups needs")?;
        }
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
        if let Some(text) = contradiction(changes, &changed) {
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
        let elsewhere =
            is_shared && is_stricter(node, Retention::of(&changed), Retention::of(&present));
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
        let unconsumed = match losses_by(node, caller, topic, changes.clone())
            .await?
            .as_slice()
        {
            [] => String::new(),
            losses => format!(" (unconsumed: {})", GroupLoss::list(losses)),
        };
        refuse(format!(
            "this retention would delete about {messages} messages of {topic} at {name}{unconsumed}{others}; to accept that, also give the \
             attribute {ACCEPT_LOSS}=true"
        ))
    }
}

fn contradiction(
    changes: &BTreeMap<String, String>,
    changed: &BTreeMap<String, String>,
) -> Option<String> {
    let is_set = |key: &str| changes.contains_key(&format!("+{key}"));
    let retention = Retention::of(changed);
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
