//! The switched layouts of ordered topics that all producers know by now. A broker name opens them by itself, so that its
//! sends do not wait for an owner of the catalog that is down.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use raftmq_state::{
    State,
    catalog::{Layout, Phase},
};

/// The numbers of the layouts, by topic.
#[derive(Debug, Default)]
pub struct Opened(Mutex<BTreeMap<String, u64>>);

impl Opened {
    fn numbers(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock()
    }

    pub fn has(&self, topic: &str, layout: &Layout) -> bool {
        self.numbers().get(topic) == Some(&layout.number)
    }

    pub fn add(&self, state: &State, topic: &str, layout: &Layout) {
        let is_switched = |layout: &Layout| layout.phase == Phase::Switched;
        let mut numbers = self.numbers();
        numbers.retain(|topic, _| state.catalog.layout(topic).is_some_and(is_switched));
        numbers.insert(topic.to_owned(), layout.number);
    }
}
