//! Topics and consumer groups as administrators create, read and delete them, and as name servers learn of them.

mod attributes;
mod deletion;
mod groups;
mod lane_view;
mod lanes;
mod leaving;
mod registration;
mod removal;
mod retention;
mod system;
mod table;
#[cfg(test)]
mod tests;
mod topics;
mod whole_cluster;

use std::sync::Arc;

use raftmq_groups::{clients::session::Sessions, offsets::commits::OffsetCommits};
use raftmq_node::{Node, names::registry::Registry};

pub use self::{
    attributes::AttributeChange,
    deletion::{DeleteGroups, DeleteTopics, ForgetRoute},
    groups::{GetGroup, ListGroups, PutGroups},
    lane_view::LaneView,
    lanes::ChangeLane,
    leaving::DeleteOffsets,
    removal::Remover,
    system::ListSystemTopics,
    table::{Listing, Page, Table},
    topics::{GetTopic, ListTopics, PutTopics, TopicChange},
};
use crate::cluster::CatalogService;

/// Manages topics and consumer groups.
#[derive(Debug)]
pub struct MetadataService {
    node: Arc<Node>,
    commits: Arc<OffsetCommits>,
    registry: Arc<dyn Registry>,
    catalog: Arc<CatalogService>,
    sessions: Arc<Sessions>,
    remover: Remover,
}

impl MetadataService {
    pub fn new(
        remover: Remover,
        sessions: Arc<Sessions>,
        registry: Arc<dyn Registry>,
        catalog: Arc<CatalogService>,
    ) -> Self {
        Self {
            node: Arc::clone(&remover.node),
            commits: Arc::clone(&remover.commits),
            remover,
            sessions,
            catalog,
            registry,
        }
    }
}
