//! Consumers that behave as RocketMQ's do by default: in a queue without an offset they begin at the end. They fail at
//! some messages.

use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::message::{MessageView, views};
use raftmq_remoting::pop::ReceiptHandle;
use raftmq_remoting::properties::PROPERTY_POP_CK;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, name};
use tokio::time::sleep;

use super::scene::{GROUPS, Mode, NAMES, Scene};
use crate::sim::client::{Client, TOPIC, group_name};
use crate::sim::random::Random;

/// One in this many deliveries fails.
const FAILS_ONE_IN: u64 = 5;
/// Retries of a pulled message before it is a dead letter.
const RETRIES_MAX: u32 = 2;
const INVISIBLE_MS: u64 = 3_000;
const PAUSE: Duration = Duration::from_millis(500);

/// A topic and a queue id.
type Queue<'a> = (&'a str, u64);

pub(in crate::sim) fn about(
    code: RequestCode,
    group: &str,
    (topic, queue_id): Queue<'_>,
) -> RemotingCommand {
    RemotingCommand::request(code)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", queue_id)
}

pub(in crate::sim) fn commit(group: &str, queue: Queue<'_>, offset: u64) -> RemotingCommand {
    about(RequestCode::UPDATE_CONSUMER_OFFSET, group, queue).with_ext("commitOffset", offset)
}

pub(in crate::sim) fn number(answer: &RemotingCommand, field: &str) -> Option<u64> {
    answer.ext_fields.get(field)?.parse().ok()
}

/// The member of a group at one broker name. A method that returns `None` is tried again in the next round.
struct Member {
    scene: Arc<Scene>,
    client: Client,
    random: Random,
    number: usize,
    group: String,
    name: usize,
}

/// Consumes for a group under a broker name, in the mode that the group has at each moment.
pub(super) async fn consume(
    scene: Arc<Scene>,
    client: Client,
    random: Random,
    place: (usize, usize),
) {
    let mut member = Member::new(scene, client, random, place);
    loop {
        sleep(PAUSE).await;
        let (mode, queues) = {
            let facts = member.scene.facts();
            (facts.modes[member.number], facts.names[member.name].queues)
        };
        match mode {
            _ if queues == 0 => {}
            Mode::Stopped => member.client = member.scene.client(),
            Mode::Pull => drop(member.pull_all(queues).await),
            Mode::Pop | Mode::OrderedPop => drop(member.pop(mode == Mode::OrderedPop).await),
        }
    }
}

/// Consumes the dead letters of all groups under a broker name.
pub(super) async fn read_dead_letters(scene: Arc<Scene>, client: Client, name: usize) {
    let mut member = Member::new(scene, client, Random::new(0), (0, name));
    member.group = "undertakers".to_owned();
    for number in (0..GROUPS).cycle() {
        sleep(4 * PAUSE).await;
        member.number = number;
        let topic = name::dlq_topic(&group_name(number as u32));
        member.pull((&topic, 0)).await;
    }
}

impl Member {
    fn new(scene: Arc<Scene>, client: Client, random: Random, place: (usize, usize)) -> Self {
        let (number, name) = place;
        Self {
            scene,
            client,
            random,
            number,
            group: group_name(number as u32),
            name,
        }
    }

    async fn call(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        self.scene.call(&mut self.client, self.name, request).await
    }

    async fn ask(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        self.scene.ask(&mut self.client, self.name, request).await
    }

    async fn pull_all(&mut self, queues: u64) -> Option<()> {
        let (group, retry) = (&self.group, name::retry_topic(&self.group));
        let heartbeat = format!(
            r#"{{"clientID":"{group}","consumerDataSet":[{{"groupName":"{group}","consumeType":"CONSUME_PASSIVELY",
            "messageModel":"CLUSTERING","consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","subscriptionDataSet":[
            {{"topic":"{TOPIC}","subString":"*"}},{{"topic":"{retry}","subString":"*"}}]}}]}}"#
        );
        let heartbeat = RemotingCommand::request(RequestCode::HEART_BEAT).with_body(heartbeat);
        self.ask(heartbeat).await?;
        for queue in (0..queues).map(|id| (TOPIC, id)).chain([(&*retry, 0)]) {
            self.pull(queue).await;
        }
        Some(())
    }

    /// Returns where to pull, and whether that offset is the group's own choice.
    async fn begin(&mut self, queue: Queue<'_>) -> Option<(u64, bool)> {
        let query = about(RequestCode::QUERY_CONSUMER_OFFSET, &self.group, queue);
        let answer = self.call(query).await?;
        let offset = match ResponseCode(answer.code) {
            ResponseCode::SUCCESS => return Some((number(&answer, "offset")?, false)),
            ResponseCode::QUERY_NOT_FOUND if queue.0 != TOPIC => 0,
            ResponseCode::QUERY_NOT_FOUND => {
                let end = about(RequestCode::GET_MAX_OFFSET, &self.group, queue);
                number(&self.ask(end).await?, "offset")?
            }
            _ => return None,
        };
        Some((offset, true))
    }

    async fn pull(&mut self, queue: Queue<'_>) -> Option<()> {
        let (begin, is_chosen) = self.begin(queue).await?;
        let request = about(RequestCode::PULL_MESSAGE, &self.group, queue)
            .with_ext("queueOffset", begin)
            .with_ext("maxMsgNums", 32)
            .with_ext("sysFlag", 4)
            .with_ext("subscription", "*");
        let answer = self.call(request).await?;
        let next = number(&answer, "nextBeginOffset")?;
        for message in views(&answer.body) {
            self.process(&message.ok()?).await?;
        }
        if is_chosen || next != begin {
            self.ask(commit(&self.group, queue, next)).await?;
        }
        Some(())
    }

    async fn process(&mut self, message: &MessageView<'_>) -> Option<()> {
        let is_dead = name::is_dlq_topic(message.topic());
        if is_dead || !self.random.once_in(FAILS_ONE_IN) {
            self.scene.settle(self.number, message);
            is_dead.then(|| self.scene.count("DeadLetter"));
            return Some(());
        }
        let request = RemotingCommand::request(RequestCode::CONSUMER_SEND_MSG_BACK)
            .with_ext("group", &self.group)
            .with_ext("offset", message.physical_offset())
            .with_ext("delayLevel", 0)
            .with_ext("maxReconsumeTimes", RETRIES_MAX);
        self.ask(request).await.map(drop)
    }

    async fn pop(&mut self, is_ordered: bool) -> Option<()> {
        let request = RemotingCommand::request(RequestCode::POP_MESSAGE)
            .with_ext("consumerGroup", &self.group)
            .with_ext("topic", TOPIC)
            .with_ext("queueId", -1)
            .with_ext("maxMsgNums", 32)
            .with_ext("invisibleTime", INVISIBLE_MS)
            .with_ext("pollTime", 0)
            .with_ext("bornTime", 0)
            .with_ext("initMode", 1)
            .with_ext("order", is_ordered);
        let answer = self.ask(request).await?;
        let (time, revive) = (number(&answer, "popTime")?, number(&answer, "reviveQid")?);
        for message in views(&answer.body) {
            let message = message.ok()?;
            // A failure holds up a whole queue of an ordered group.
            let one_in = FAILS_ONE_IN * if is_ordered { 8 } else { 1 };
            if self.random.once_in(one_in) {
                continue;
            }
            self.scene.settle(self.number, &message);
            let (queue_id, offset) = (message.queue_id(), message.queue_offset());
            let name = NAMES[self.name];
            let built =
                format!("{offset} {time} {INVISIBLE_MS} {revive} 0 {name} {queue_id} {offset}");
            let handle = message.property(PROPERTY_POP_CK).unwrap_or(&built);
            let receipt = ReceiptHandle::parse(handle)?;
            let topic = receipt.source.topic(TOPIC, &self.group);
            let queue = (&*topic, u64::try_from(receipt.queue_id).ok()?);
            let ack = about(RequestCode::ACK_MESSAGE, &self.group, queue)
                .with_ext("offset", receipt.queue_offset)
                .with_ext("extraInfo", handle);
            self.ask(ack).await?;
        }
        Some(())
    }
}
