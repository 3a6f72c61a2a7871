//! Messages that clients send straight to a retry or dead-letter topic. Their properties say whose they are and where
//! they came from, and the broker later acts on that. So they count only as far as the sender's rights go.

use raftmq_node::{
    Node,
    access::{Action, Caller, Permission},
    error::Error,
    lookup::poppers_of,
};
use raftmq_remoting::{
    name,
    properties::{
        PROPERTY_DLQ_ORIGIN_TOPIC, PROPERTY_ORIGIN_GROUP, PROPERTY_ORIGIN_UNVERIFIED,
        PROPERTY_RETRY_TOPIC, Properties,
    },
};

/// Checks and completes the properties of a message for `topic`.
pub(super) fn vet(
    node: &Node,
    caller: &Caller,
    topic: &str,
    properties: &mut Properties,
) -> Result<(), Error> {
    let is_foreign = |property| {
        let origin = properties.get(property);
        origin.is_some_and(|origin| !caller.may(Permission::topic(Action::Publish, origin)))
    };
    if is_foreign(PROPERTY_RETRY_TOPIC) || is_foreign(PROPERTY_DLQ_ORIGIN_TOPIC) {
        properties.set(PROPERTY_ORIGIN_UNVERIFIED, "true");
    }
    let Some(group) = name::group_of_retry_topic(topic) else {
        return Ok(());
    };
    let (exists, poppers) = {
        let state = node.machine.state();
        let poppers = Vec::from_iter(poppers_of(&state, topic).map(|(popper, _)| popper));
        (state.group(group).is_some(), poppers)
    };
    if !exists {
        let is_member = |popper| caller.require(Permission::group(Action::Subscribe, popper));
        return poppers.into_iter().try_for_each(is_member);
    }
    if !poppers.is_empty() || properties.get(PROPERTY_ORIGIN_GROUP).is_some() {
        properties.set(PROPERTY_ORIGIN_GROUP, group);
    }
    Ok(())
}

/// Whether a topic holds messages that a group has returned.
pub(super) fn holds_returned(topic: &str) -> bool {
    name::is_retry_topic(topic) || name::is_dlq_topic(topic)
}
