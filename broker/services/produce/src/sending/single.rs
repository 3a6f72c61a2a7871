//! Builds the record of a message that is sent alone.

use raftmq_config::BrokerConfig;
use raftmq_node::{
    access::Caller,
    error::{Cause, Error},
};
use raftmq_remoting::{
    message::MessageRecord,
    name,
    properties::{self, Properties},
    sys_flag, tags,
};

use super::{
    Preparation, ProduceService, SendMessage, half, prepared::prepare_record, priority, returned,
};
use crate::{dedup::mark_stored, timers::delay};

impl ProduceService {
    /// Encodes a message for `queue_id`, unless its priority or its used-up retries send it elsewhere.
    pub(super) fn prepare_single(
        &self,
        config: &BrokerConfig,
        request: &SendMessage<'_>,
        queue_id: u32,
        write_queues: u32,
        caller: &Caller,
    ) -> Result<Preparation, Error> {
        let node = &self.node;
        let mut marks = Properties::parse_sent(request.properties);
        let given_key = marks.get(properties::PROPERTY_UNIQ_KEY).map(str::to_owned);
        let is_half = half::is_half(&marks, request.reconsume_times);
        let mut sys_flag = request.sys_flag;
        let says_prepared = sys_flag::transaction_type(sys_flag);
        if half::says_half(&marks) {
            // A retried message keeps the property of its first attempt.
            sys_flag = sys_flag::with_transaction(sys_flag, 0);
        } else if says_prepared == sys_flag::TRANSACTION_PREPARED {
            let text = "the message is illegal, its sysFlag says that it is half a transaction, and its \
                        property TRAN_MSG does not";
            return Err(Error::new(Cause::InvalidMessage, text));
        }
        if returned::holds_returned(request.topic) {
            returned::vet(node, caller, request.topic, &mut marks)?;
        } else {
            delay::begin_anew(&mut marks);
        }
        let mut topic = request.topic.to_owned();
        let mut queue_id = priority::take_queue(&mut marks, write_queues).unwrap_or(queue_id);
        if let Some(group) = name::group_of_retry_topic(request.topic)
            && self.is_given_up(group, request)
        {
            topic = name::dlq_topic(group);
            queue_id = 0;
            // As in RocketMQ. -1 is not a delay level, so the message is not delayed.
            marks.set(properties::PROPERTY_DELAY_TIME_LEVEL, "-1");
            delay::forget(&mut marks);
            if node.machine.state().topic(&topic).is_none() {
                return Ok(Preparation::MissingTopic(topic));
            }
        }
        let unique_key = given_key.unwrap_or_else(|| self.add_unique_key(&mut marks));
        mark(config, &mut marks);
        let tags_code = tags::tags_code(marks.get(properties::PROPERTY_TAGS));
        let record = MessageRecord {
            queue_id,
            flag: request.flag,
            queue_offset: 0,
            physical_offset: 0,
            sys_flag,
            born_timestamp_ms: request.born_timestamp_ms,
            born_host: caller.address,
            store_timestamp_ms: 0,
            store_host: node.store_host,
            reconsume_times: request.reconsume_times,
            prepared_transaction_offset: 0,
            body: request.body.clone(),
            topic,
            properties: marks,
        };
        if is_half {
            return half::prepare(node, record, unique_key).map(Preparation::Ready);
        }
        prepare_record(node, record, tags_code, Some(unique_key)).map(Preparation::Ready)
    }

    /// Generates the unique key of a message whose producer set none.
    fn add_unique_key(&self, properties: &mut Properties) -> String {
        let key = self.unique_keys.make(&*self.node.clock);
        properties.set(properties::PROPERTY_UNIQ_KEY, &key);
        key
    }

    /// Whether a message sent straight to a retry topic belongs in the dead-letter queue. A concurrent consumer sends
    /// one there when its send-back failed, with the number of attempts. An orderly consumer retries locally and sends
    /// one there only to give it up; the queue locks of its group identify it.
    fn is_given_up(&self, group: &str, request: &SendMessage<'_>) -> bool {
        // Before the state is locked below: this locks it too.
        let now_ms = self.locks.now_ms();
        let state = self.node.machine.state();
        let group_max = state.group(group).map_or(16, |group| group.retry_max_times);
        let is_used_up = request.reconsume_times > request.max_reconsume_times.unwrap_or(group_max);
        // A message that an administrator resends counts no attempts.
        let is_returned = request.reconsume_times > 0 || request.max_reconsume_times.is_some();
        is_used_up || is_returned && state.locks.has_any(group, now_ms)
    }
}

/// Sets the properties that a broker adds to every message.
fn mark(config: &BrokerConfig, properties: &mut Properties) {
    let traced = if config.trace_on { "true" } else { "false" };
    mark_stored(properties, &config.cluster_name);
    properties.set(properties::PROPERTY_MSG_REGION, &config.region_id);
    properties.set(properties::PROPERTY_TRACE_SWITCH, traced);
}
