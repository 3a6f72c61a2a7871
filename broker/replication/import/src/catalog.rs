//! Decides which topics and queues the new group gets, from the log, the consume queues and the table of topics.

use std::collections::BTreeMap;

use raftmq_remoting::{
    body::{PERM_READ, PERM_WRITE, TopicConfig},
    name,
};
use raftmq_state::limits::QUEUES_PER_TOPIC_MAX;
use serde::{Deserialize, Serialize};

use crate::{
    error::ImportError,
    java::{queues::Queues, tables::Settings},
    pending::is_bookkeeping,
    survey::{Run, Survey},
};

/// What an import copies, and what it leaves out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The folders that the log and the tables are read from.
    pub log_folder: String,
    pub tables_folder: String,
    /// Without system topics and groups.
    pub topics: usize,
    pub groups: usize,
    /// Those of ACL 2.0, which only a running broker can list.
    pub users: usize,
    pub consumer_offsets: usize,
    pub messages: u64,
    /// Disk space for them.
    pub bytes: u64,
    /// What is still to be delivered.
    pub delayed_messages: usize,
    pub timer_messages: usize,
    pub open_transactions: usize,
    pub popped_messages: usize,
    pub warnings: Vec<String>,
}

/// Space that a message takes besides its record: the heads of an entry and a command, and both indexes. Unit: bytes.
const MESSAGE_OVERHEAD: u64 = 128;

/// A topic of the new group.
#[derive(Debug, Clone)]
pub(crate) struct Topic {
    pub(crate) config: TopicConfig,
    /// The queues that have had messages. One whose messages have all expired has an empty run.
    pub(crate) runs: BTreeMap<u32, Run>,
}

impl Topic {
    /// Returns the configuration that creates all queues, also those that a smaller count has hidden.
    pub(crate) fn widened(&self) -> TopicConfig {
        let count = self
            .runs
            .last_key_value()
            .map_or(0, |(queue_id, _)| queue_id + 1);
        TopicConfig {
            read_queue_nums: self.config.read_queue_nums.max(count),
            ..self.config.clone()
        }
    }
}

/// The topics of the new group.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    pub(crate) topics: BTreeMap<String, Topic>,
    pub(crate) warnings: Vec<String>,
}

impl Catalog {
    /// The log that was surveyed must reach as far as the consume queues.
    pub(crate) fn of(
        survey: &Survey,
        settings: &Settings,
        queues: &Queues,
        without: &[String],
    ) -> Result<Self, ImportError> {
        let (mut catalog, mut refusals) = (Self::default(), Vec::new());
        let unlisted = survey
            .runs
            .keys()
            .filter(|name| !settings.topics.contains_key(*name));
        for name in settings
            .topics
            .keys()
            .chain(unlisted)
            .filter(|name| !is_bookkeeping(name) && !without.contains(name))
        {
            let mut runs = catalog.runs_of(name, survey, settings, queues);
            let shown = name.escape_debug();
            let Some(config) = settings
                .topics
                .get(name)
                .cloned()
                .or_else(|| catalog.invent(name, &runs))
            else {
                continue;
            };
            // A follower keeps the consume queues of a deleted topic, so the master's word counts.
            let is_used = settings
                .holdings
                .as_ref()
                .and_then(|told| told.is_used.get(name));
            for (queue_id, end) in queues.ends.get(name).into_iter().flatten() {
                if is_used.and_then(|is_used| is_used.get(*queue_id as usize)) != Some(&false) {
                    runs.entry(*queue_id)
                        .or_insert_with(|| Run::empty(end.next));
                }
            }
            for (queue_id, _) in runs.iter().filter(|(_, run)| !run.jumps.is_empty()) {
                catalog.warnings.push(format!(
                    "RocketMQ's offsets jump in queue {queue_id} of {shown}; the earlier messages get those before the jump, \
                     so consumers may repeat them"
                ));
            }
            let topic = Topic {
                config: TopicConfig {
                    topic_name: name.clone(),
                    ..config
                },
                runs,
            };
            refusals.extend(flaw(&topic, settings).map(|flaw| format!("\n  {shown}: {flaw}")));
            catalog.topics.insert(name.clone(), topic);
        }
        match refusals.concat() {
            none if none.is_empty() => Ok(catalog),
            some => Err(ImportError::Refused(format!(
                "these topics cannot be imported; leave them out with --without:{some}"
            ))),
        }
    }

    /// Returns the queues of a topic that have messages, and warns of those that were deleted or may have been.
    fn runs_of(
        &mut self,
        name: &str,
        survey: &Survey,
        settings: &Settings,
        queues: &Queues,
    ) -> BTreeMap<u32, Run> {
        let (mut runs, mut deleted, mut doubtful) = (BTreeMap::new(), 0, 0);
        for (queue_id, run) in survey.runs.get(name).into_iter().flatten() {
            let count = run.next.saturating_sub(run.first);
            let fate = Fate::of((name, *queue_id), run, settings, queues);
            deleted += run.former;
            match fate {
                Fate::Exists => {}
                Fate::Deleted => deleted += count,
                Fate::Unknown => doubtful += count,
            }
            if fate != Fate::Deleted {
                let run = Run {
                    marks: Vec::new(),
                    ..run.clone()
                };
                runs.insert(*queue_id, run);
            }
        }
        let shown = name.escape_debug();
        if deleted > 0 {
            self.warnings.push(format!(
                "{deleted} messages of {shown} are left out: the topic was deleted after them"
            ));
        }
        // RocketMQ 4, and every follower, keeps the offsets of a deleted topic. Below the end they look like new ones.
        if runs.values().any(|run| run.former > 0) {
            self.warnings.push(format!(
                "{shown} was created again. A group that has not consumed it since may still have its old offset, and skip new \
                 messages; reset such a group to the earliest message"
            ));
        }
        if doubtful > 0 {
            self.warnings.push(format!(
                "{doubtful} messages of {shown} are in no consume queue: they are either the newest, or the topic was deleted \
                 after them. They are imported, unless a running master tells a cut-over that they were deleted"
            ));
        }
        runs
    }

    /// Returns the configuration of a topic with messages that the table lacks: a leader created it, and died before
    /// its followers had copied the table.
    fn invent(&mut self, name: &str, runs: &BTreeMap<u32, Run>) -> Option<TopicConfig> {
        let count = runs.last_key_value()?.0.saturating_add(1);
        let shown = name.escape_debug();
        self.warnings.push(format!(
            "{shown} has messages but no settings; it is created with {count} queues. If it was deleted, leave it out with \
             --without, or delete it again"
        ));
        Some(TopicConfig::new(name, count, PERM_READ | PERM_WRITE))
    }

    pub(crate) fn run(&self, topic: &str, queue_id: u32) -> Option<&Run> {
        self.topics.get(topic)?.runs.get(&queue_id)
    }

    /// Returns what it can say of the report.
    pub(crate) fn report(&self) -> Report {
        let runs = || self.topics.values().flat_map(|topic| topic.runs.values());
        let messages = runs().map(|run| run.next - run.first).sum();
        Report {
            topics: self
                .topics
                .keys()
                .filter(|name| !name::is_system_topic(name))
                .count(),
            messages,
            bytes: runs().map(|run| run.bytes).sum::<u64>() + messages * MESSAGE_OVERHEAD,
            warnings: self.warnings.clone(),
            ..Report::default()
        }
    }
}

/// Whether a queue that has records in the log still exists. A deleted topic leaves its records there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Exists,
    Deleted,
    /// It has no consume queue, but its records may be too new for one.
    Unknown,
}

impl Fate {
    fn of((name, queue_id): (&str, u32), run: &Run, settings: &Settings, queues: &Queues) -> Self {
        let told = settings
            .holdings
            .as_ref()
            .filter(|told| run.last_address < told.indexed);
        let is_used = told.and_then(|told| told.is_used.get(name)?.get(queue_id as usize));
        // Deleting a topic deletes the folders of its queues, but only at the member that leads then.
        let has_folder = queues
            .ends
            .get(name)
            .is_some_and(|ends| ends.contains_key(&queue_id));
        let was_indexed = told.is_some() || run.last_address < queues.indexed || queues.is_complete;
        match is_used {
            Some(true) => Self::Exists,
            Some(false) => Self::Deleted,
            None if has_folder => Self::Exists,
            None if was_indexed => Self::Deleted,
            None => Self::Unknown,
        }
    }
}

/// Returns why a topic cannot be imported.
fn flaw(topic: &Topic, settings: &Settings) -> Option<String> {
    let TopicConfig {
        topic_name,
        attributes,
        read_queue_nums,
        write_queue_nums,
        ..
    } = &topic.config;
    let has = |name: &str, value: &str| {
        attributes
            .get(name)
            .is_some_and(|own| own.eq_ignore_ascii_case(value))
    };
    let last = topic
        .runs
        .last_key_value()
        .map_or(0, |(queue_id, _)| queue_id.saturating_add(1));
    let flaws = [
        (
            settings.static_topics.contains(topic_name),
            "it is a static topic",
        ),
        (has("cleanup.policy", "COMPACTION"), "it is compacted"),
        (
            last.max(*read_queue_nums).max(*write_queue_nums) > QUEUES_PER_TOPIC_MAX,
            "it has too many queues",
        ),
    ];
    let own = flaws
        .into_iter()
        .find(|(applies, _)| *applies)
        .map(|(_, text)| text.to_owned());
    own.or_else(|| topic.runs.values().find_map(|run| run.flaw.clone()))
}
