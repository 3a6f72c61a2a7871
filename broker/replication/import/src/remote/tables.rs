//! Asks a running broker for what its folders `config` and `consumequeue` have.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{DataVersion, MessageRequestModes, TopicConfig},
};
use serde::{Deserialize, de::IgnoredAny};

use super::Broker;
use crate::{
    error::ImportError,
    java::{
        queues::{End, Holdings, Queues},
        tables::{Delays, Offsets, Settings, Tables},
    },
    pending::is_bookkeeping,
    survey::Survey,
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Topics {
    data_version: DataVersion,
    topic_config_table: BTreeMap<String, TopicConfig>,
    topic_queue_mapping_detail_map: Option<BTreeMap<String, IgnoredAny>>,
}

/// The next offsets of the queues. A broker tells one at a time, so they are kept until its topics change: those that
/// matter belong to queues without messages in the log.
#[derive(Debug, Default)]
pub(crate) struct QueueEnds {
    /// The master's address, and the version of its topics.
    basis: (String, DataVersion),
    next: BTreeMap<(String, u32), u64>,
    /// How far the consume queues had come at the last look. Unit: physical offset.
    indexed: Option<u64>,
}

impl Broker {
    /// Asks the present master for its topics, groups and request modes, and which of its queues have had messages.
    ///
    /// # Errors
    /// When it does not tell.
    pub fn settings(&self) -> Result<Settings, ImportError> {
        self.connect()?;
        let (indexed, (mut settings, _)) = (self.indexed()?, self.versioned_settings()?);
        let (config, mut is_used) = (self.config()?, BTreeMap::new());
        // These may hold back acknowledged records, and do not count them as behind. A queue with only those seems unused.
        if ["enableControllerMode", "duplicationEnable"]
            .iter()
            .any(|key| config.text(key) == "true")
        {
            return Ok(settings);
        }
        for (topic, config) in settings
            .topics
            .iter()
            .filter(|(topic, _)| !is_bookkeeping(topic))
        {
            let queue_ids = 0..config.read_queue_nums.max(config.write_queue_nums);
            let queues = queue_ids.map(|queue_id| Ok(self.next_offset(topic, queue_id)? > 0));
            is_used.insert(topic.clone(), queues.collect::<Result<_, ImportError>>()?);
        }
        settings.holdings = Some(Holdings { indexed, is_used });
        Ok(settings)
    }

    /// Returns an address before which all records have reached their consume queues.
    fn indexed(&self) -> Result<u64, ImportError> {
        // In this order, so that a record between the two requests can only lower the result.
        let end = self.amount(&self.runtime()?, "commitLogMaxOffset")?;
        let behind = self.amount(&self.runtime()?, "dispatchBehindBytes")?;
        Ok(end.saturating_sub(behind))
    }

    /// Makes a request of RocketMQ 5, which 4.7 would not even refuse. Returns `None` if the broker does not know it, or
    /// answers with `absent`.
    fn ask_if_5(
        &self,
        code: RequestCode,
        absent: Option<ResponseCode>,
    ) -> Result<Option<Bytes>, ImportError> {
        if self.runtime()?.text("brokerVersionDesc").starts_with("V4_") {
            return Ok(None);
        }
        match self.try_ask(RemotingCommand::request(code))? {
            Ok(answer) => Ok(Some(answer.body)),
            Err((code, _))
                if code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED || Some(code) == absent =>
            {
                Ok(None)
            }
            Err((_, why)) => Err(self.failed(why)),
        }
    }

    fn versioned_settings(&self) -> Result<(Settings, DataVersion), ImportError> {
        let topics: Topics = self.table(RequestCode::GET_ALL_TOPIC_CONFIG)?;
        let modes = match self.ask_if_5(RequestCode::GET_ALL_MESSAGE_REQUEST_MODE, None)? {
            Some(body) => self.decode(&body)?,
            None => MessageRequestModes::default(),
        };
        let mappings = topics.topic_queue_mapping_detail_map.unwrap_or_default();
        let settings = Settings {
            topics: topics.topic_config_table,
            groups: self.table(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG)?,
            modes: Settings::listed(modes),
            static_topics: mappings.into_keys().collect(),
            holdings: None,
        };
        Ok((settings, topics.data_version))
    }

    /// Returns the tables, and brings `ends` up to date. Both must be older than the end of the log that goes with them.
    pub(crate) fn tables(
        &self,
        master: &str,
        ends: &mut QueueEnds,
        is_fenced: bool,
    ) -> Result<Tables, ImportError> {
        let (settings, version) = self.versioned_settings()?;
        let basis = (master.to_owned(), version);
        if is_fenced && ends.basis.0 == basis.0 {
            // The fence changes the version. Clients wait, and the rehearsal has just asked.
            ends.next
                .retain(|(topic, _), _| settings.topics.contains_key(topic));
        } else if ends.basis != basis {
            ends.next.clear();
            ends.basis = basis;
        }
        let offsets: Offsets = self.table(RequestCode::GET_ALL_CONSUMER_OFFSET)?;
        let configured = settings.topics.iter().flat_map(|(topic, config)| {
            let count = config.read_queue_nums.max(config.write_queue_nums);
            (0..count).map(move |queue_id| (topic.as_str(), queue_id))
        });
        // Only its consumers tell of a hidden queue whose messages have expired.
        let consumed = offsets.offset_table.iter().flat_map(|(key, queues)| {
            let (topic, _) = key.split_once('@').unwrap_or_default();
            queues.keys().map(move |queue_id| (topic, *queue_id))
        });
        for (topic, queue_id) in configured.chain(consumed) {
            if settings.topics.contains_key(topic)
                && !is_bookkeeping(topic)
                && let Entry::Vacant(next) = ends.next.entry((topic.to_owned(), queue_id))
            {
                next.insert(self.next_offset(topic, queue_id)?);
            }
        }
        let delays: Delays = self.table(RequestCode::GET_ALL_DELAY_OFFSET)?;
        // A broker without timers refuses. Without this progress, more is delivered, never less.
        let timers = self
            // So a broker says that its timers are off.
            .ask_if_5(
                RequestCode::GET_TIMER_CHECK_POINT,
                Some(ResponseCode::SYSTEM_ERROR),
            )?
            .unwrap_or_default();
        Ok(Tables::new(settings, offsets, delays, &timers))
    }

    /// Returns the ends of the queues. Asks again about those that have had messages in the log, and seemed to have none.
    pub(crate) fn queues(
        &self,
        ends: &mut QueueEnds,
        survey: &Survey,
    ) -> Result<Queues, ImportError> {
        // Consume queues in RocksDB are written a moment later, so the last look counts.
        let now = self.indexed()?;
        let indexed = ends.indexed.replace(now).map_or(now, |last| last.min(now));
        for (topic, runs) in &survey.runs {
            for queue_id in runs.keys() {
                let next = ends.next.entry((topic.clone(), *queue_id)).or_default();
                if *next == 0 {
                    *next = self.next_offset(topic, *queue_id)?;
                }
            }
        }
        let mut queues = Queues {
            indexed,
            ..Queues::default()
        };
        for ((topic, queue_id), next) in ends.next.iter().filter(|(_, next)| **next > 0) {
            let end = End {
                next: *next,
                ..End::default()
            };
            let of_topic = queues.ends.entry(topic.clone()).or_default();
            of_topic.insert(*queue_id, end);
        }
        Ok(queues)
    }

    fn next_offset(&self, topic: &str, queue_id: u32) -> Result<u64, ImportError> {
        let request = RemotingCommand::request(RequestCode::GET_MAX_OFFSET);
        let answer = self.ask(
            request
                .with_ext("topic", topic)
                .with_ext("queueId", queue_id),
        )?;
        let offset = answer.ext_fields.text("offset").parse::<i64>();
        let offset = offset.map_err(|_| self.failed("it does not tell the end of a queue"))?;
        Ok(offset.try_into().unwrap_or(0))
    }
}
