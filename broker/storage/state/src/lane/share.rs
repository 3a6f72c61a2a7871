//! Decides whether a message belongs to a base or to one of its lanes.

use std::sync::Arc;

use raftmq_remoting::properties::find_property;

use super::{Lane, is_exempt};
use crate::State;

/// Which messages of a topic belong to one group. Look it up after the read: the state then has every opening and
/// closing that lies before the messages.
#[derive(Debug, Clone)]
pub struct Share {
    lanes: Arc<[Lane]>,
    /// The place of the group among `lanes`; `None` for their base. A place beyond them owns nothing.
    own: Option<usize>,
}

impl Share {
    /// Whether the message at this address, with these encoded properties, belongs to the group.
    pub fn has(&self, address: u64, properties: &str) -> bool {
        self.place_of(address, properties) == self.own
    }

    /// Returns the lane that a message belongs to; `None` if it belongs to the base.
    pub fn lane_of(&self, address: u64, properties: &str) -> Option<&str> {
        Some(&self.lanes[self.place_of(address, properties)?].group)
    }

    pub fn is_of_lane(&self) -> bool {
        self.own.is_some()
    }

    fn place_of(&self, address: u64, properties: &str) -> Option<usize> {
        self.lanes.iter().position(|lane| {
            lane.span().contains(&address)
                && find_property(properties, &lane.mark.property) == Some(&lane.mark.value)
        })
    }
}

impl State {
    /// Returns `None` if all messages of the topic belong to the group.
    pub fn share(&self, group: &str, topic: &str) -> Option<Share> {
        let all = &self.lanes;
        if all.is_empty() || is_exempt(topic) {
            return None;
        }
        if all.is_void(group) {
            let (lanes, own) = (Arc::default(), Some(0));
            return Some(Share { lanes, own });
        }
        let base = all.bases.get(group).map_or(group, String::as_str);
        let lanes = Arc::clone(all.by_base.get(base)?);
        let own = lanes.iter().position(|lane| lane.group == group);
        // Each member of a group that broadcasts needs every message, and no lane can stand in for it.
        (own.is_some() || !self.claims.is_broadcasting(group)).then_some(Share { lanes, own })
    }
}
