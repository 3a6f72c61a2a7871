//! All topics, with their queues on each broker name.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_host::limits::NAMESRV_TOPIC_ROWS_MAX;

use super::{Queues, RegisterError};

/// The topics of all broker names. Each topic has at least one row.
#[derive(Debug, Default)]
pub(super) struct Topics {
    /// Queues by topic and broker name.
    pub(super) by_name: BTreeMap<String, BTreeMap<String, Queues>>,
    /// Number of rows (topic, broker name).
    pub(super) rows: usize,
}

impl Topics {
    /// Checks that there is room for these topics of a broker name.
    pub(super) fn check_room<'a>(
        &self,
        topics: impl ExactSizeIterator<Item = &'a str>,
        broker_name: &str,
    ) -> Result<(), RegisterError> {
        if self.rows + topics.len() <= NAMESRV_TOPIC_ROWS_MAX {
            return Ok(());
        }
        let is_new = |topic: &&str| {
            let on = self.by_name.get(*topic);
            on.is_none_or(|on| !on.contains_key(broker_name))
        };
        if self.rows + topics.filter(is_new).count() > NAMESRV_TOPIC_ROWS_MAX {
            return Err(RegisterError::Full("topics"));
        }
        Ok(())
    }

    /// Sets a row. A present one changes only with `replace`.
    pub(super) fn set(&mut self, topic: &str, broker_name: &str, queues: Queues, replace: bool) {
        let Some(on) = self.by_name.get_mut(topic) else {
            let on = BTreeMap::from([(broker_name.to_owned(), queues)]);
            self.by_name.insert(topic.to_owned(), on);
            self.rows += 1;
            return;
        };
        if let Some(present) = on.get_mut(broker_name) {
            if replace {
                *present = queues;
            }
        } else {
            on.insert(broker_name.to_owned(), queues);
            self.rows += 1;
        }
    }

    /// Drops the rows of a broker name for the topics that `goes` selects.
    pub(super) fn drop_rows(&mut self, broker_name: &str, goes: impl Fn(&str) -> bool) {
        let rows = &mut self.rows;
        self.by_name.retain(|topic, on| {
            if goes(topic) && on.remove(broker_name).is_some() {
                *rows -= 1;
            }
            !on.is_empty()
        });
    }

    /// Drops all rows of these broker names. One pass for all of them, because thousands may go at
    /// once and there may be a million rows.
    pub(super) fn drop_brokers(&mut self, broker_names: &BTreeSet<&str>) {
        if broker_names.is_empty() {
            return;
        }
        let rows = &mut self.rows;
        self.by_name.retain(|_, on| {
            let before = on.len();
            on.retain(|name, _| !broker_names.contains(name.as_str()));
            *rows -= before - on.len();
            !on.is_empty()
        });
    }

    /// Drops the rows of a topic for the broker names that `goes` selects.
    pub(super) fn drop_rows_of(&mut self, topic: &str, goes: impl Fn(&String) -> bool) {
        let Some(on) = self.by_name.get_mut(topic) else {
            return;
        };
        let before = on.len();
        on.retain(|name, _| !goes(name));
        self.rows -= before - on.len();
        if on.is_empty() {
            self.by_name.remove(topic);
        }
    }

    /// Returns every topic whose rows `fits` selects.
    pub(super) fn names_where(
        &self,
        fits: impl Fn(&BTreeMap<String, Queues>) -> bool,
    ) -> Vec<String> {
        let fitting = self.by_name.iter().filter(|(_, on)| fits(on));
        fitting.map(|(topic, _)| topic.clone()).collect()
    }
}
