//! Layouts that brokers register with their ordered topics. The newest one decides where the names that know layouts take
//! keys, whichever of them are up, drained or wiped of their write permission.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_host::limits::NAMESRV_KV_VALUE_BYTES_MAX;
use raftmq_remoting::body::{PERM_WRITE, TopicRouteData};

use super::Queues;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Declared {
    pub(crate) number: u64,
    /// As in `orderTopicConf`. Kept as text, since each name has a copy.
    text: Box<str>,
}

impl Declared {
    /// Parses `7;a:4;b:4`.
    pub(crate) fn parse(text: &str) -> Option<Arc<Self>> {
        let (number, text) = text
            .split_once(';')
            .filter(|_| text.len() <= NAMESRV_KV_VALUE_BYTES_MAX)?;
        Some(Arc::new(Self {
            number: number.parse().ok()?,
            text: text.into(),
        }))
    }

    pub(super) fn queues(&self) -> BTreeMap<String, u32> {
        let parts = self.text.split(';').filter_map(|part| part.split_once(':'));
        parts
            .filter_map(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
            .collect()
    }

    pub(super) fn newest(on: &BTreeMap<String, Queues>) -> Option<&Self> {
        on.values()
            .filter_map(|queues| queues.layout.as_deref())
            .max_by_key(|layout| layout.number)
    }
}

/// Makes the writable queues of a route those of the layout, unless the topic is closed under all its names.
pub(super) fn impose(
    layout: &BTreeMap<String, u32>,
    on: &BTreeMap<String, Queues>,
    route: &mut TopicRouteData,
) {
    let is_open = |name: &String| {
        on.get(name)
            .is_none_or(|queues| queues.perm & PERM_WRITE != 0)
    };
    let perm = if layout.keys().any(is_open) {
        PERM_WRITE
    } else {
        0
    };
    for data in &mut route.queue_datas {
        if let Some(count) = layout.get(&data.broker_name) {
            (data.perm, data.write_queue_nums) = (data.perm | perm, *count);
        } else if on
            .get(&data.broker_name)
            .is_some_and(|queues| queues.layout.is_some())
        {
            data.perm &= !PERM_WRITE;
        }
    }
}
