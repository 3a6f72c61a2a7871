//! Asks the brokers what consumer groups lose by a change of a topic, before a command makes it.

use raftmq_remoting::body::{GroupLoss, TopicUsage};
use raftmq_remoting::{RemotingCommand, ResponseCode};

use crate::context::Context;
use crate::error::CliError;
use crate::output::note;

/// What some broker names have told about one change.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    pub(super) losses: Vec<GroupLoss>,
    /// All messages of the topic, also those in queues that are not readable.
    pub(super) messages: u64,
    /// As in [`TopicUsage`].
    pub(super) waiting: u64,
    waiting_unexamined: u64,
    /// How many queues must be readable for the groups to get all that they are owed.
    pub(super) read_queues_needed: u32,
    /// The broker names that do not count by group: RocketMQ, and RaftMQ before 0.5.0.
    pub(super) unknown: Vec<String>,
}

impl Forecast {
    /// `request` is a form of `RAFTMQ_TOPIC_USAGE`.
    pub(super) async fn ask(
        context: &mut Context,
        brokers: &[String],
        request: &RemotingCommand,
    ) -> Result<Self, CliError> {
        let mut all = Self::default();
        for broker in brokers {
            let answered = context.cluster.ask_leader(broker, request).await?;
            let usage: TopicUsage = match answered.code() {
                ResponseCode::REQUEST_CODE_NOT_SUPPORTED | ResponseCode::NO_PERMISSION => {
                    TopicUsage::default()
                }
                _ => answered.success()?.body()?,
            };
            let needed = usage.read_queues_needed.unwrap_or(0);
            all.read_queues_needed = all.read_queues_needed.max(needed);
            all.messages += usage.messages;
            all.waiting += usage.waiting;
            all.waiting_unexamined += usage.waiting_unexamined;
            all.add(broker, usage.losses);
        }
        Ok(all)
    }

    /// Adds the answer of a broker name; `None` if it has not counted.
    pub(super) fn add(&mut self, broker: &str, losses: Option<Vec<GroupLoss>>) {
        match losses {
            Some(losses) => self.losses = GroupLoss::summed(self.losses.drain(..).chain(losses)),
            None => self.unknown.push(broker.to_owned()),
        }
    }

    /// Says on standard error what the groups lose in a topic.
    pub(super) fn tell(&self, topic: &str) {
        if !self.losses.is_empty() {
            let list = GroupLoss::list(&self.losses);
            note(&format!(
                "warning: unconsumed messages of {topic} are lost: {list}"
            ));
        }
        if self.waiting > 0 {
            note(&format!(
                "warning: delayed messages and open transactions that wait for {topic} are lost: {}",
                self.waiting
            ));
        }
        if self.waiting_unexamined > 0 {
            note(&format!(
                "warning: {} further delayed messages and open transactions were not examined, and may be meant for {topic} too",
                self.waiting_unexamined
            ));
        }
        if !self.unknown.is_empty() {
            note(&format!(
                "It is not known which groups lose messages of {topic} at {}; `raftmq group lag` shows their backlogs.",
                self.unknown.join(", ")
            ));
        }
    }
}
