//! Whether the members of each group run on different nodes. The scheduler only prefers that. Pure.
//!
//! Clients notice nothing until a node is lost, and a cluster for development has one node, so this is no part of Ready.

use std::collections::BTreeMap;

use crate::observe::World;

use super::group::{Assessment, Finding};

/// The condition, and its reason while it is true.
pub(super) const SPREAD: &str = "Spread";

/// Returns a finding for each node with several members of a group; `None` while that cannot be told.
pub(super) fn look(world: &World, groups: &[Assessment]) -> Option<Vec<Finding>> {
    let (mut findings, mut is_known) = (Vec::new(), true);
    for status in groups.iter().map(|group| &group.status) {
        let pods = &world.groups.get(&status.name)?.pods;
        let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for member in &status.members {
            match pods.get(&member.pod).and_then(|pod| pod.node.as_deref()) {
                Some(node) => nodes.entry(node).or_default().push(&member.pod),
                None => is_known = false,
            }
        }
        let shared = nodes.into_iter().filter(|(_, pods)| pods.len() > 1);
        findings.extend(shared.map(|(node, pods)| Finding {
            reason: "SharedNode",
            message: format!(
                "{} run on node {node}, so group {} loses {} of its {} members if that node fails",
                pods.join(", "),
                status.name,
                pods.len(),
                status.members.len()
            ),
        }));
    }
    (is_known || !findings.is_empty()).then_some(findings)
}
