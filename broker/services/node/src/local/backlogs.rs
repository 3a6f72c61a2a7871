//! What retention has found out about backlogs, for sends, reports and its own next survey.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arc_swap::ArcSwap;
use raftmq_remoting::name::{is_retry_topic, retry_topic};
use raftmq_telemetry::health::BacklogTrouble;

/// The leader's judgement of the backlogs that fill the disks.
#[derive(Debug, Default)]
pub struct Outlook {
    /// The most urgent first.
    pub troubles: Vec<BacklogTrouble>,
    /// The topics that take no sends, each with the reason. Delayed and transactional sends are listed under the system
    /// topics in which they wait, and what a group returns under its retry topic.
    pub refused: BTreeMap<String, BacklogTrouble>,
}

/// By consumer group and number of a queue, the offsets from its committed one on that none of its filters selects.
pub type Passed = BTreeMap<(String, u32), Range<u64>>;

#[derive(Debug, Default)]
pub struct Backlogs {
    /// Empty unless this node leads.
    pub outlook: ArcSwap<Outlook>,
    pub passed: ArcSwap<Passed>,
}

impl Backlogs {
    /// Returns why sends to a topic are refused, if they are.
    pub fn refusal(&self, topic: &str) -> Option<BacklogTrouble> {
        self.outlook.load().refused.get(topic).cloned()
    }

    /// Whether a message of a topic that a group has failed must wait where it is, because the group has all the retries or
    /// dead letters that it may have. A retry that fails again takes no further space for long.
    pub fn holds_back_retry(&self, group: &str, topic: &str) -> bool {
        let refused = &self.outlook.load().refused;
        !refused.is_empty() && !is_retry_topic(topic) && refused.contains_key(&retry_topic(group))
    }

    /// Returns the first offset of a queue, from this one on, that the filters of a group may select.
    pub fn first_wanted(&self, group: &str, queue: u32, from: u64) -> u64 {
        let all = self.passed.load();
        let passed = all.get(&(group.to_owned(), queue));
        (passed.filter(|offsets| offsets.contains(&from))).map_or(from, |offsets| offsets.end)
    }

    pub fn troubles(&self) -> Vec<BacklogTrouble> {
        self.outlook.load().troubles.clone()
    }

    pub fn set_outlook(&self, outlook: Outlook) -> Arc<Outlook> {
        self.outlook.swap(Arc::new(outlook))
    }
}
