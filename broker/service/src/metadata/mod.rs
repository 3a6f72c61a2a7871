//! Topics and consumer groups as administrators create, read and delete them, and as name servers learn of them.

mod attributes;
mod deletion;
mod groups;
mod registration;
mod system;
mod table;
#[cfg(test)]
mod tests;
mod topics;

use std::sync::Arc;

pub use self::{
    attributes::AttributeChange,
    deletion::{DeleteGroups, DeleteTopics, ForgetRoute},
    groups::{GetGroup, ListGroups, PutGroups},
    system::ListSystemTopics,
    table::{Listing, Page, Table},
    topics::{GetTopic, ListTopics, PutTopics, TopicChange},
};
use crate::{catalog::Registry, node::Node, offsets::commits::OffsetCommits};

/// Manages topics and consumer groups.
#[derive(Debug)]
pub struct MetadataService {
    node: Arc<Node>,
    commits: Arc<OffsetCommits>,
    registry: Arc<dyn Registry>,
}

impl MetadataService {
    pub(crate) fn new(
        node: Arc<Node>,
        commits: Arc<OffsetCommits>,
        registry: Arc<dyn Registry>,
    ) -> Self {
        Self {
            node,
            commits,
            registry,
        }
    }
}
