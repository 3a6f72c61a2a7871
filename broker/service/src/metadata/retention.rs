//! Checks a change of a topic's retention against its other attributes, and against its messages.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_remoting::body::ACCEPT_LOSS;
use raftmq_state::{
    changed_attributes,
    retention::{RESERVE_TIME, Retention, TIME},
};

use crate::{
    dedup,
    error::{Cause, Error},
    node::Node,
    storage::would_delete,
};

/// Takes the consent to a loss out of the changes, which are marked with their signs.
pub(super) async fn check(
    node: &Arc<Node>,
    topic: &str,
    changes: &mut BTreeMap<String, String>,
) -> Result<(), Error> {
    let accepts_loss = changes
        .remove(&format!("+{ACCEPT_LOSS}"))
        .is_some_and(|value| value == "true");
    let changed = changed_attributes(
        node.machine
            .state()
            .topic(topic)
            .map(|one| &one.config.attributes),
        changes.clone(),
    );
    if let Some(text) = changed
        .ok()
        .and_then(|changed| contradiction(topic, changes, &changed))
    {
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    match if accepts_loss {
        0
    } else {
        would_delete(node, topic, changes.clone()).await?
    } {
        0 => Ok(()),
        messages => {
            let name = node.config().broker_name.clone();
            let text = format!(
                "this retention would delete about {messages} messages of {topic} at {name}; to accept that, also give the \
                 attribute {ACCEPT_LOSS}=true"
            );
            Err(Error::new(Cause::InvalidArgument, text))
        }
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
    let window: u64 = changed.get(dedup::WINDOW)?.parse().ok()?;
    let is_longer =
        (is_set(TIME) || is_set(dedup::WINDOW)) && window.saturating_mul(1_000) > time_ms;
    is_longer.then(|| {
        format!("{TIME}={time} is shorter than {}={window} seconds, and a deleted message is no original", dedup::WINDOW)
    })
}
