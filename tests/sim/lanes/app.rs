//! What the clients of one application share, and what all applications share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

use super::dues::Dues;
use super::lock;
use crate::sim::names::{
    Names,
    world::{NAMES, World},
};
use crate::sim::node::Node;

/// The property of the marks.
pub(super) const PROPERTY: &str = "env";
/// Its value for each lane of an application.
pub(super) const MARKS: [&str; 2] = ["gray", "blue"];
/// Of a topic under each broker name.
pub(super) const QUEUES: u64 = 2;

pub(super) struct Scene {
    pub world: Arc<World>,
    pub name_servers: Vec<String>,
    /// Whether the life has no faults.
    pub is_calm: bool,
    began: Instant,
    /// The broker names that a name server has listed, and whether they are still in service.
    names: Mutex<BTreeMap<usize, bool>>,
}

impl Scene {
    pub(super) fn new(names: &Names, is_calm: bool) -> Self {
        Self {
            world: Arc::clone(&names.world),
            name_servers: names.cluster.nodes.iter().map(Node::name_server).collect(),
            is_calm,
            began: Instant::now(),
            names: Mutex::default(),
        }
    }

    /// Only for the tasks of clients.
    pub(super) fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Returns the broker names in service.
    pub(super) fn names(&self) -> Vec<usize> {
        let names = lock(&self.names);
        Vec::from_iter(names.keys().copied().filter(|name| names[name]))
    }

    pub(super) fn note_listed(&self, name: usize) {
        lock(&self.names).entry(name).or_insert(true);
    }

    pub(super) fn note_removed(&self, name: usize) {
        lock(&self.names).insert(name, false);
    }
}

#[derive(Default)]
pub(super) struct Facts {
    pub dues: Dues,
    /// The broker names that have been given the topic.
    pub names: Vec<usize>,
    /// What the story waits for, by group.
    pub waits: BTreeMap<String, String>,
}

pub(super) struct App {
    pub scene: Arc<Scene>,
    pub base: String,
    pub topic: String,
    facts: Mutex<Facts>,
}

impl App {
    pub(super) fn new(scene: &Arc<Scene>) -> Self {
        let number = scene.world.number();
        Self {
            scene: Arc::clone(scene),
            base: format!("app{number}"),
            topic: format!("topic{number}"),
            facts: Mutex::default(),
        }
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        lock(&self.facts)
    }

    /// Returns the group of a lane, which is a place in [`MARKS`].
    pub(super) fn lane(&self, lane: usize) -> String {
        format!("{}-{}", self.base, MARKS[lane])
    }

    pub(super) fn has_all_names(&self) -> bool {
        self.facts().names.len() == NAMES.len()
    }

    /// Whether the route of the topic has this broker name.
    pub(super) fn is_routed_to(&self, name: usize) -> bool {
        self.facts().names.contains(&name) && self.scene.names().contains(&name)
    }

    pub(super) fn note(&self, group: &str, what: &str) {
        self.scene.world.count(what);
        tracing::info!(group, what);
    }

    pub(super) fn note_waiting(&self, group: &str, what: String) {
        tracing::debug!(group, what, "waits");
        self.facts().waits.insert(group.to_owned(), what);
    }

    pub(super) fn complain(&self, problem: &str) {
        let world = &self.scene.world;
        world.complain(format!("{problem} ({})", self.base));
    }

    /// Reports a story that has not ended in calm times.
    pub(super) fn complain_of_waiting(&self) {
        let waits = std::mem::take(&mut self.facts().waits);
        self.complain(&format!("L7: the story does not end: {waits:?}"));
    }
}
