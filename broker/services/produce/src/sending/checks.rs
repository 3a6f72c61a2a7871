//! Whether the broker, the topic and the queue accept a message.

use std::net::SocketAddr;

use raftmq_config::BrokerConfig;
use raftmq_host::process::random_number;
use raftmq_node::{
    Node,
    access::{Action, Caller, Permission},
    error::{Cause, Error},
    local::findings::Finding,
};
use raftmq_remoting::{
    body::{PERM_WRITE, TopicConfig},
    limits::PROPERTIES_BYTES_MAX,
    name, sys_flag,
};
use raftmq_state::{Drain, lite};

use super::SendMessage;

/// Checks that clients may send to a topic of this name.
pub(super) fn check_name(topic: &str) -> Result<(), Error> {
    name::check_topic(topic)
        .map_err(|error| Error::new(Cause::InvalidArgument, error.to_string()))?;
    if name::is_send_forbidden(topic) {
        let text = format!("Sending message to topic[{topic}] is forbidden.");
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(())
}

/// Refuses a message to `topic` when the broker name accepts no new ones. Retries are not new messages.
pub(super) fn check_drain(
    broker_name: &str,
    drain: Option<Drain>,
    topic: &str,
) -> Result<(), Error> {
    let is_closed = drain == Some(Drain::Closed);
    if !is_closed || is_of_consumers(topic) {
        return Ok(());
    }
    // Clients that are forbidden to send try another broker name.
    let text = format!("{broker_name} is being drained, and sending message is forbidden");
    Err(Error::new(Cause::Forbidden, text))
}

/// Refuses the messages of clients that still know this address while another group has the routes: no consumer would find them.
pub(super) fn check_name_is_ours(node: &Node) -> Result<(), Error> {
    if node.findings.has(Finding::NameTaken) {
        let text = "another group runs under this broker name, so sending message is forbidden";
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(())
}

/// Checks that `brokerPermission` allows writing.
pub(super) fn check_broker(node: &Node) -> Result<(), Error> {
    if node.broker_perm() & PERM_WRITE == 0 {
        let text = format!(
            "the broker[{}] sending message is forbidden",
            node.config().addresses.broker_ip1
        );
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(())
}

/// Whether only consumers send to a topic: what they could not process.
fn is_of_consumers(topic: &str) -> bool {
    name::is_retry_topic(topic) || name::is_dlq_topic(topic)
}

/// Refuses a send of `bytes` bytes when the disk is too full, as RocketMQ does.
pub(super) fn check_disk(node: &Node, topic: &str, bytes: usize) -> Result<(), Error> {
    match node.accepts_message(bytes) || is_of_consumers(topic) && node.accepts_progress(bytes) {
        true => Ok(()),
        false => Err(disk_is_full(node)),
    }
}

/// The same for a message with which consumers make progress.
pub(crate) fn check_reserve(node: &Node, bytes: usize) -> Result<(), Error> {
    match node.accepts_progress(bytes) {
        true => Ok(()),
        false => Err(disk_is_full(node)),
    }
}

/// Refuses a send that would add to a backlog that has all the space that it may take. Its message waits in the topic
/// `detour` first, if that is given.
pub(super) fn check_backlog(
    node: &Node,
    caller: &Caller,
    topic: &str,
    detour: Option<&str>,
) -> Result<(), Error> {
    if !node.findings.has(Finding::TopicsRefused) {
        return Ok(());
    }
    // A retry is charged to its group, not to the delayed messages among which it waits.
    let mut topics = [topic]
        .into_iter()
        .chain(detour.filter(|_| !is_of_consumers(topic)));
    let Some(mut trouble) = topics.find_map(|topic| node.backlogs.refusal(topic)) else {
        return Ok(());
    };
    if !trouble.group.is_empty() && !caller.may(Permission::group(Action::Get, &trouble.group)) {
        trouble.group.clear();
        // The topics of retries and dead letters have the group's name.
        if trouble.topic != topic {
            trouble.topic.clear();
        }
    }
    node.metrics.requests.disk_full_total.inc();
    let (cause, remedy) = (trouble.cause(), trouble.remedy());
    let text =
        format!("the disk has no room for this message to {topic}, because {cause}; {remedy}");
    Err(Error::new(Cause::NoRoomForMessages, text))
}

fn disk_is_full(node: &Node) -> Error {
    node.metrics.requests.disk_full_total.inc();
    let used = f64::from(node.disk.used_percent()) / 100.0;
    let elsewhere = match node.findings.has(Finding::QuorumFull) {
        true => " Too few other members of its group have free disk space.",
        false => "",
    };
    let text = format!(
        "service not available now. It may be caused by one of the following reasons: the broker's \
         disk is full [CL: {used:5.2} CQ: {used:5.2} INDEX: {used:5.2}], messages are put to the \
         slave, message store has been shut down, etc.{elsewhere}"
    );
    Error::new(Cause::NoRoomForMessages, text)
}

/// The topic settings a send is checked against, copied so that the state is locked only briefly.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queues {
    perm: i32,
    read: u32,
    pub(super) write: u32,
    pub(super) is_ordered: bool,
    pub(super) is_parent: bool,
}

impl Queues {
    pub(super) fn of(config: &TopicConfig) -> Self {
        Self {
            perm: config.perm,
            read: config.read_queue_nums,
            write: config.write_queue_nums,
            is_ordered: config.order,
            is_parent: lite::is_parent(config),
        }
    }
}

/// Returns the queue of `topic` that a producer's message goes to.
pub(super) fn choose_queue(
    topic: &str,
    queues: Queues,
    wanted: Option<u32>,
    producer: SocketAddr,
) -> Result<u32, Error> {
    if queues.perm & PERM_WRITE == 0 {
        let text = format!("the topic[{topic}] sending message is forbidden");
        return Err(Error::new(Cause::Forbidden, text));
    }
    let Some(queue_id) = wanted else {
        // The broker picks a queue, as in RocketMQ.
        let pick = random_number() % u64::from(queues.write.max(1));
        return Ok(u32::try_from(pick).unwrap_or(0));
    };
    let count = queues.read.max(queues.write);
    if queue_id >= count {
        let text = format!(
            "request queueId[{queue_id}] is illegal, topic [{topic}] has {count} queues, producer: {producer}"
        );
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    Ok(queue_id)
}

pub(super) fn check_message(config: &BrokerConfig, request: &SendMessage<'_>) -> Result<(), Error> {
    if sys_flag::has(request.sys_flag, sys_flag::INNER_BATCH) {
        let text = "the message is illegal: send a batch with request code 320; its messages are stored one by one";
        return Err(Error::new(Cause::InvalidMessage, text));
    }
    if request.properties.len() > PROPERTIES_BYTES_MAX {
        let text = "the message is illegal, maybe msg properties length limit 32k.";
        return Err(Error::new(Cause::InvalidMessage, text));
    }
    if request.body.len() > config.max_message_size as usize {
        let text = format!(
            "the message is illegal, maybe msg body not matched: {} bytes, maxMessageSize is {}",
            request.body.len(),
            config.max_message_size
        );
        return Err(Error::new(Cause::InvalidMessage, text));
    }
    Ok(())
}

/// The error for a message that cannot be stored.
pub(crate) fn illegal(why: impl std::fmt::Display) -> Error {
    Error::new(
        Cause::InvalidMessage,
        format!("the message is illegal: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn messages_for_any_queue_are_spread_also_when_clocks_count_seconds() {
        let topic = Queues::of(&TopicConfig::new("T", 4, 6));
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let queue = |_| choose_queue("T", topic, None, peer).unwrap();
        let queues: BTreeSet<u32> = (0..200).map(queue).collect();
        assert_eq!(queues, BTreeSet::from([0, 1, 2, 3]));
    }
}
