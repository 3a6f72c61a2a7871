//! Checks messages for a parent topic. The state machine adds them to the lite topics that they name.

use std::collections::BTreeSet;

use raftmq_node::{
    Node,
    autocreate::{check_lite_name, lite_topics_max},
    error::{Cause, Error},
};
use raftmq_remoting::{
    batch::items,
    properties::{PROPERTY_LITE_TOPIC, Properties},
};
use raftmq_state::lite::queue_name;

use super::{SendMessage, checks::illegal, half};
use crate::timers::delay;

/// Refuses what would not reach its lite topic. Sends that are under way together may exceed the quota a little.
pub(super) fn check(node: &Node, request: &SendMessage<'_>) -> Result<(), Error> {
    let mut new = BTreeSet::new();
    let mut note = |properties: &str| -> Result<(), Error> {
        let properties = Properties::parse(properties);
        let Some(lite_topic) = properties.get(PROPERTY_LITE_TOPIC) else {
            return Ok(());
        };
        check_lite_name(lite_topic)?;
        if delay::has_level(&properties) || delay::asks(&properties) || half::says_half(&properties)
        {
            return Err(illegal(
                "in a lite topic it cannot be delayed or part of a transaction",
            ));
        }
        let name = queue_name(request.topic, lite_topic);
        if node.machine.state().topics.lite.get(&name).is_none() {
            new.insert(name);
        }
        Ok(())
    };
    match request.is_batch {
        true => items(request.body)
            .map_while(Result::ok)
            .try_for_each(|item| note(&item.properties))?,
        false => note(request.properties)?,
    }
    let most = lite_topics_max(&node.config());
    if new.is_empty() || node.machine.state().topics.lite.count() + new.len() <= most {
        return Ok(());
    }
    node.metrics.limit_reached("lite_topics");
    let text = format!(
        "lite topic quota exceeded: the limit is {most}; lite.topic.expiration removes idle ones"
    );
    Err(Error::new(Cause::TooManyLiteTopics, text))
}
