//! Sends copies of stored messages to a topic of one broker name, in the order of their queues.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use raftmq_client::{ClientError, Cluster, Pull, Queue, SendHeader, Start, is_stored, put_topic};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode, SerializeType,
    batch::{BatchItem, encode_item},
    body::{KvTable, PERM_READ, PERM_WRITE, TopicConfig},
    message::{MessageRecord, views},
    sys_flag::{COMPRESSED, COMPRESSION_MASK},
};

use super::{present::Present, say};

const GROUP: &str = "raftmq_restore";
/// Brokers let this group read without creating it.
const READER_GROUP: &str = "TOOLS_CONSUMER";
/// Size of a batch: far below the default of `maxMessageSize`. It is also the most that a change of the leader repeats.
const BATCH_BYTES: usize = 128 << 10;

/// No request tells how many queues a topic once had, so hidden ones are looked for until this many in a row are empty.
const HIDDEN_GAP_MAX: u32 = 64;

/// The topic that gets the copies.
#[derive(Debug)]
pub(super) struct Copies {
    cluster: Cluster,
    broker: String,
    topic: String,
    /// Its queues; 0 while it does not exist.
    queues: u32,
    /// Those that may have messages.
    read_queues: u32,
    /// The others that have had messages, once [`Self::has_messages`] has looked.
    hidden: BTreeSet<u32>,
}

impl Copies {
    pub(super) async fn open(
        mut cluster: Cluster,
        broker: &str,
        topic: &str,
    ) -> Result<Self, ClientError> {
        let request =
            RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG).with_ext("topic", topic);
        let answered = cluster.ask_leader(broker, &request).await?;
        let (queues, read_queues) = match answered.code() {
            ResponseCode::TOPIC_NOT_EXIST => (0, 0),
            _ => {
                let config: TopicConfig = answered.success()?.body()?;
                (
                    config.write_queue_nums.min(config.read_queue_nums).max(1),
                    config.read_queue_nums.max(1),
                )
            }
        };
        let (broker, topic) = (broker.to_owned(), topic.to_owned());
        Ok(Self {
            cluster,
            broker,
            topic,
            queues,
            read_queues,
            hidden: BTreeSet::new(),
        })
    }

    pub(super) fn queues(&self) -> u32 {
        self.queues
    }

    /// Whether a queue may have messages that could not be read.
    pub(super) fn hides(&self, queue_id: u32) -> bool {
        self.hidden.contains(&queue_id)
    }

    /// Returns the name of the cluster that its broker belongs to.
    pub(super) async fn cluster_name(&mut self) -> Result<Option<String>, ClientError> {
        let brokers = &self.cluster.info().await?.broker_addr_table;
        Ok(brokers
            .get(&self.broker)
            .map(|broker| broker.cluster.clone()))
    }

    /// Returns the end of the running broker's log, if that is the log with this formation id.
    pub(super) async fn end_of_log(&mut self, formation: &str) -> Result<Option<u64>, ClientError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
        let answered = self.cluster.ask_leader(&self.broker, &request).await?;
        if answered.code() != ResponseCode::SUCCESS {
            say(format_args!(
                "warning: the archive may lack the newest messages, and the broker does not tell: {}",
                answered.refusal()
            ));
            return Ok(None);
        }
        // RocketMQ's brokers do not name their log.
        let table = answered
            .body::<KvTable>()
            .map(|info| info.table)
            .unwrap_or_default();
        let is_same = table
            .get("raftFormation")
            .is_some_and(|own| own == formation);
        Ok(table
            .get("commitLogMaxOffset")
            .filter(|_| is_same)
            .and_then(|end| end.parse().ok()))
    }

    /// Reads the messages that the topic has now.
    pub(super) async fn present(&mut self) -> Result<Present, ClientError> {
        let mut present = Present::default();
        for queue_id in 0..self.read_queues {
            let queue = Queue {
                group: READER_GROUP,
                topic: &self.topic,
                queue_id,
                serialize: SerializeType::Json,
            };
            let end = self
                .cluster
                .ask_leader(&self.broker, &queue.bound_request(Start::Last))
                .await?;
            let (mut offset, end) = (0, end.success()?.number("offset")?);
            while offset < end {
                let request = queue.pull_request(&Pull {
                    offset,
                    messages_max: 1_024,
                    suspends: false,
                    commits: false,
                    expression_type: "TAG",
                    expression: "*",
                });
                let answered = self.cluster.ask_leader(&self.broker, &request).await?;
                let Some(next) = answered
                    .number("nextBeginOffset")
                    .ok()
                    .filter(|next| *next > offset)
                else {
                    return Err(answered.refusal());
                };
                let body = &answered.command.body;
                let records = views(body)
                    .flatten()
                    .map(|view| MessageRecord::decode(&body.slice_ref(view.record())));
                records.flatten().for_each(|message| present.add(&message));
                offset = next;
            }
        }
        Ok(present)
    }

    /// Whether the topic has ever had a message, also in a queue that is hidden now.
    pub(super) async fn has_messages(&mut self) -> Result<bool, ClientError> {
        let (mut has_any, mut end) = (false, self.read_queues);
        end += HIDDEN_GAP_MAX * u32::from(end > 0);
        let mut queue_id = 0;
        while queue_id < end {
            let queue = Queue {
                group: GROUP,
                topic: &self.topic,
                queue_id,
                serialize: SerializeType::Json,
            };
            let request = queue.bound_request(Start::Last);
            let answered = self.cluster.ask_leader(&self.broker, &request).await?;
            if answered.success()?.number("offset")? > 0 {
                has_any = true;
                if queue_id >= self.read_queues {
                    self.hidden.insert(queue_id);
                    end = queue_id + 1 + HIDDEN_GAP_MAX;
                }
            }
            queue_id += 1;
        }
        Ok(has_any)
    }

    /// Creates the topic like the original, or adds queues to it, unless it has all of the original's and this one.
    pub(super) async fn provide(
        &mut self,
        original: &TopicConfig,
        queue_id: u32,
    ) -> Result<(), ClientError> {
        let queues = original
            .read_queue_nums
            .max(original.write_queue_nums)
            .max(queue_id + 1);
        if queues > self.queues {
            self.put(&self.broker.clone(), original, queues).await?;
            if self.queues > 0 {
                say(format_args!(
                    "note: topic {} of {} had {} queues, and now has {queues} and the settings of the original",
                    self.topic, self.broker, self.queues
                ));
            }
            self.queues = queues;
        }
        Ok(())
    }

    /// Creates an ordered topic under the other broker names of its layout. Once it has a message, only a resize could add them.
    pub(super) async fn provide_elsewhere(
        &mut self,
        original: &TopicConfig,
        layout: &BTreeMap<String, u32>,
    ) {
        for (broker, queues) in layout {
            // The restore of that name meets the same error, and reports it.
            if *broker != self.broker {
                self.put(broker, original, *queues).await.ok();
            }
        }
    }

    async fn put(
        &mut self,
        broker: &str,
        original: &TopicConfig,
        queues: u32,
    ) -> Result<(), ClientError> {
        let config = TopicConfig {
            topic_name: self.topic.clone(),
            perm: PERM_READ | PERM_WRITE,
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..original.clone()
        };
        let answered = self.cluster.ask_leader(broker, &put_topic(&config)).await?;
        answered.success().map(drop)
    }

    /// Sends the first messages of a queue, and returns their number, which is at least 1.
    pub(super) async fn send_some(
        &mut self,
        queue_id: u32,
        messages: &[MessageRecord],
    ) -> Result<usize, ClientError> {
        let first = &messages[0];
        let (count, batch) = batch_of(messages);
        let properties = first.properties.of_copy();
        let header = SendHeader {
            producer_group: GROUP,
            topic: &self.topic,
            broker_name: &self.broker,
            queue_id: queue_id % self.queues.max(1),
            sys_flag: sys_flag_of(first),
            properties: if count > 1 { "" } else { properties.as_str() },
        };
        let mut request = header.request(first.born_timestamp_ms);
        if count > 1 {
            request.code = RequestCode::SEND_BATCH_MESSAGE.0;
            request = request.with_ext("m", "true").with_body(batch.freeze());
        } else {
            request = request
                .with_ext("h", first.flag)
                .with_body(first.body.clone());
        }
        let answered = self.cluster.ask_leader(&self.broker, &request).await?;
        match is_stored(answered.code()) {
            true => Ok(count.max(1)),
            false => Err(answered.refusal()),
        }
    }
}

/// Returns the flags that describe the content.
fn sys_flag_of(message: &MessageRecord) -> i32 {
    message.sys_flag & (COMPRESSED | COMPRESSION_MASK)
}

/// Encodes the first messages, as far as one header is right for them. The time of birth may be off by a second.
fn batch_of(messages: &[MessageRecord]) -> (usize, BytesMut) {
    let (first, mut batch, mut count) = (&messages[0], BytesMut::new(), 0);
    for message in messages {
        let item = BatchItem {
            flag: message.flag,
            body: message.body.clone(),
            properties: message.properties.of_copy().as_str().to_owned(),
        };
        let later_ms = message
            .born_timestamp_ms
            .saturating_sub(first.born_timestamp_ms);
        let is_alike = sys_flag_of(message) == sys_flag_of(first) && later_ms.unsigned_abs() < 1000;
        let fits = batch.len() + item.body.len() + item.properties.len() <= BATCH_BYTES;
        if !is_alike || !fits || encode_item(&item, &mut batch).is_err() {
            break;
        }
        count += 1;
    }
    (count, batch)
}
