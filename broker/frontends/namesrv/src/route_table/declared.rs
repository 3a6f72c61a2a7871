//! Layouts that brokers register with their ordered topics. The newest one decides where the names that know layouts take
//! keys, whichever of them are up, drained or wiped of their write permission.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_host::limits::NAMESRV_KV_VALUE_BYTES_MAX;
use raftmq_remoting::body::{PERM_WRITE, TopicRouteData};

use super::{Broker, Queues};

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

    /// Returns the newest layout of each cluster, since each has a catalog of its own.
    pub(super) fn newest<'a>(
        on: &'a BTreeMap<String, Queues>,
        brokers: &'a BTreeMap<String, Broker>,
    ) -> impl Iterator<Item = &'a Self> {
        let mut all = Vec::from_iter(on.iter().filter_map(|(name, queues)| {
            let cluster = brokers.get(name).map(|broker| &broker.cluster_name);
            Some((cluster, queues.layout.as_deref()?))
        }));
        all.sort_by_key(|(_, layout)| layout.number);
        BTreeMap::from_iter(all).into_values()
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
