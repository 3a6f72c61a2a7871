//! Backlogs that fill a disk. Health and the refusal of a send describe them in the same words.

use serde::{Deserialize, Serialize};

use super::{Cause, Finding, NameView, span};
use crate::{advice::shell_word, human::size};

/// Most backlogs that get a finding.
const SHOWN_MAX: usize = 10;

/// Why the messages of a backlog must stay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BacklogKind {
    /// No consumer group has begun to read their topic.
    Unclaimed,
    /// A consumer group has not consumed these retries.
    Retries,
    DeadLetters,
    /// They wait for a delay level or a timer.
    Delayed,
    /// Their transactions are undecided.
    Transactions,
    /// A consumer group has not consumed them.
    #[default]
    #[serde(other)]
    Unconsumed,
}

/// A backlog under one broker name for which sends are refused, or will be.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BacklogTrouble {
    pub kind: BacklogKind,
    /// The group that holds most of it. Empty if none does, or the reader may not see it.
    pub group: String,
    /// The topic that has the messages. Empty if the reader may not see it.
    pub topic: String,
    pub bytes: u64,
    /// How long sends go on if it grows as it has; 0 while they are refused.
    pub seconds_left: u64,
}

fn word_or(name: &str, placeholder: &str) -> String {
    match name {
        "" => placeholder.to_owned(),
        _ => shell_word(name),
    }
}

impl BacklogTrouble {
    /// Says what takes the space.
    #[must_use]
    pub fn cause(&self) -> String {
        let who = match self.group.as_str() {
            "" => "a group that you may not see".to_owned(),
            group => format!("group {group}"),
        };
        let topic = match self.topic.as_str() {
            "" => "a topic that you may not see",
            topic => topic,
        };
        let bytes = size(self.bytes);
        match self.kind {
            BacklogKind::Unconsumed => format!("{who} has not consumed {bytes} of {topic}"),
            BacklogKind::Unclaimed => {
                format!("no group has begun to consume the {bytes} of {topic}")
            }
            BacklogKind::Retries => format!("{who} has {bytes} of retries"),
            BacklogKind::DeadLetters => format!("{who} has {bytes} of dead letters"),
            BacklogKind::Delayed => format!("{bytes} of delayed messages are waiting"),
            BacklogKind::Transactions => format!("{bytes} of transactions are undecided"),
        }
    }

    /// Says what to do.
    #[must_use]
    pub fn remedy(&self) -> String {
        let (group, topic) = (word_or(&self.group, "GROUP"), word_or(&self.topic, "TOPIC"));
        match self.kind {
            BacklogKind::Unconsumed => format!(
                "start or repair its consumers, enlarge the disk, or give an abandoned group up with `raftmq group delete \
                 {group}`, and purge the topic if no other group reads it"
            ),
            BacklogKind::Retries => format!(
                "start or repair its consumers, enlarge the disk, or give an abandoned group up with `raftmq group delete {group}`"
            ),
            BacklogKind::Unclaimed => format!(
                "give a group the messages with `raftmq group reset GROUP {topic} --to earliest` and then start it, enlarge the \
                 disk, or let messages go with `raftmq topic purge {topic}` or `raftmq topic update {topic} --attribute \
                 retention.bytes=SIZE`"
            ),
            BacklogKind::DeadLetters => format!(
                "enlarge the disk, or deal with them by `raftmq group redrive {group}` or `raftmq topic purge {topic}`"
            ),
            BacklogKind::Delayed => "enlarge the disk, or wait until they are due".to_owned(),
            BacklogKind::Transactions => {
                "enlarge the disk, or decide those that `raftmq transaction list --all` shows"
                    .to_owned()
            }
        }
    }

    fn finding(&self, broker: &str) -> Finding {
        let sends = match self.kind {
            BacklogKind::Unconsumed | BacklogKind::Unclaimed => "sends to that topic",
            BacklogKind::Retries | BacklogKind::DeadLetters => "sends to its topics",
            BacklogKind::Delayed => "delayed sends",
            BacklogKind::Transactions => "transactional sends",
        };
        let (cause, effect) = match self.seconds_left {
            0 => (Cause::TopicRefused, "are refused".to_owned()),
            left => (
                Cause::UnreadAtRisk,
                format!("will be refused in about {}", span(left)),
            ),
        };
        let message = format!("{}, so {sends} {effect}", self.cause());
        Finding {
            broker: Some(broker.to_owned()),
            group: Some(self.group.clone()).filter(|group| !group.is_empty()),
            ..Finding::new(cause, message, self.remedy())
        }
    }
}

/// Returns the findings for what the leaders tell.
pub(super) fn of_names(names: &[NameView]) -> Vec<Finding> {
    findings(names.iter().flat_map(|name| {
        let told = name
            .leader_vitals()
            .into_iter()
            .flat_map(|leader| &leader.backlog_troubles);
        told.map(|trouble| (name.broker.as_str(), trouble))
    }))
}

/// Returns a finding for each backlog, which comes with its broker name. The most urgent is first.
fn findings<'a>(troubles: impl Iterator<Item = (&'a str, &'a BacklogTrouble)>) -> Vec<Finding> {
    let mut troubles = Vec::from_iter(troubles);
    troubles.sort_by_key(|(_, one)| (one.seconds_left, u64::MAX - one.bytes));
    let shown = troubles.iter().take(SHOWN_MAX);
    let mut findings = Vec::from_iter(shown.map(|(broker, one)| one.finding(broker)));
    if let Some(last) = findings.last_mut().filter(|_| troubles.len() > SHOWN_MAX) {
        last.message += &format!("; {} more backlogs fill disks", troubles.len() - SHOWN_MAX);
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_names_the_group_its_bytes_the_time_and_the_command() {
        let trouble = |seconds_left| BacklogTrouble {
            kind: BacklogKind::Unconsumed,
            group: "a|b".to_owned(),
            topic: "Orders".to_owned(),
            bytes: 3 << 30,
            seconds_left,
        };
        let (early, late) = (trouble(36_000), trouble(0));
        let found = findings([("a", &early), ("b", &late)].into_iter());
        let cause = "group a|b has not consumed 3.0 GiB of Orders, so sends to that topic";
        assert_eq!(found[0].to_string(), format!("b: {cause} are refused"));
        assert_eq!(
            found[1].to_string(),
            format!("a: {cause} will be refused in about 10 h")
        );
        assert!(found[0].is(Cause::TopicRefused) && found[1].is(Cause::UnreadAtRisk));
        assert!(found[1].advice.contains("`raftmq group delete 'a|b'`"));
    }
}
