//! Tells what a group has to do with lanes under this broker name, without counting any messages.

use std::collections::BTreeSet;

use raftmq_node::access::Authorized;
use raftmq_state::{
    lane::{Lane, settings::LaneSettings},
    level::LEVEL_LANES,
};

use super::{GetGroup, MetadataService};

/// A group as a lane and as a base.
#[derive(Debug, Default)]
pub struct LaneView {
    /// Whether this broker name has the feature level.
    pub is_supported: bool,
    /// Its record, while it is an open lane.
    pub open: Option<Lane>,
    /// Whether it is a lane that is closed and has not ended.
    pub is_closed: bool,
    pub has_ended: bool,
    /// Its own lanes that have not ended.
    pub lanes: BTreeSet<String>,
}

impl MetadataService {
    pub fn view_lane(&self, asked: Authorized<'_, GetGroup<'_>>) -> LaneView {
        let (name, state) = (asked.into_inner().group, self.node.machine.state());
        if state.level() < LEVEL_LANES {
            return LaneView::default();
        }
        let (record, group) = (state.lanes.get(name), state.group(name));
        let base = group.and_then(|group| LaneSettings(group).base());
        let in_base = base.and_then(|base| LaneSettings(state.group(base)?).lane(name));
        let open = record.filter(|record| record.closed.is_none()).cloned();
        let is_known = record.is_some() || in_base.is_some();
        // The group of a lane is stored before its base names it, and is not paused then.
        let is_paused = group.is_some_and(|group| !group.consume_enable);
        let named = group
            .into_iter()
            .flat_map(|group| LaneSettings(group).lanes());
        let recorded = state.lanes.of_base(name).iter();
        LaneView {
            is_supported: true,
            is_closed: is_known && open.is_none(),
            has_ended: !is_known && base.is_some() && is_paused,
            open,
            lanes: (named.map(|(lane, ..)| lane.to_owned()))
                .chain(recorded.map(|record| record.group.clone()))
                .collect(),
        }
    }
}
