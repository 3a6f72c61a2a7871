//! Transactions that hang. Each broker name knows its own, so they are added up by producer group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Cause, Finding, counted, span};
use crate::advice::shell_word;

/// Most producer groups that get a finding.
const SHOWN_MAX: usize = 10;
/// Most topics that a finding names.
const TOPICS_MAX: usize = 3;

/// The transactions of a producer group in a topic that hang under one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransactionTrouble {
    /// Both names are empty if the reader may not see the topic.
    pub producer_group: String,
    pub topic: String,
    /// Those that are open although all their checks should be over.
    pub open: u64,
    /// Those that were given up within the last hour, and are still undecided.
    pub given_up: u64,
    /// Age of the oldest open one.
    pub seconds: u64,
}

impl TransactionTrouble {
    #[must_use]
    pub fn new(producer_group: &str, topic: &str) -> Self {
        Self {
            producer_group: producer_group.to_owned(),
            topic: topic.to_owned(),
            ..Self::default()
        }
    }
}

fn sum(parts: &[&TransactionTrouble], of: impl Fn(&TransactionTrouble) -> u64) -> u64 {
    let each = parts.iter().map(|part| of(part));
    each.fold(0, u64::saturating_add)
}

/// Returns one finding for each producer group, those with the most transactions first.
pub(super) fn findings<'a>(troubles: impl Iterator<Item = &'a TransactionTrouble>) -> Vec<Finding> {
    let mut by_group: BTreeMap<&str, Vec<&TransactionTrouble>> = BTreeMap::new();
    for trouble in troubles {
        let parts = by_group.entry(&trouble.producer_group).or_default();
        parts.push(trouble);
    }
    let mut groups = Vec::from_iter(by_group);
    let all = |part: &TransactionTrouble| part.open.saturating_add(part.given_up);
    groups.sort_by_key(|(_, parts)| std::cmp::Reverse(sum(parts, all)));
    let shown = groups.iter().take(SHOWN_MAX);
    let mut findings = Vec::from_iter(shown.map(|(group, parts)| finding(group, parts)));
    if let Some(last) = findings.last_mut().filter(|_| groups.len() > SHOWN_MAX) {
        last.message += &format!("; the same is true of {} more", groups.len() - SHOWN_MAX);
    }
    findings
}

fn finding(group: &str, parts: &[&TransactionTrouble]) -> Finding {
    let (open, given_up) = (sum(parts, |one| one.open), sum(parts, |one| one.given_up));
    let mut topics = BTreeSet::from_iter(parts.iter().map(|part| part.topic.as_str()));
    topics.remove("");
    let of = match topics.len() {
        0 => String::new(),
        1..=TOPICS_MAX => format!(" of {}", Vec::from_iter(topics).join(", ")),
        many => format!(" of {many} topics"),
    };
    let age = span(parts.iter().map(|part| part.seconds).max().unwrap_or(0));
    let states = [
        (open > 0).then(|| format!("{open} open for up to {age}")),
        (given_up > 0).then(|| format!("{given_up} given up in the last hour")),
    ];
    let (who, option) = match group {
        "" => ("a producer group".to_owned(), String::new()),
        _ => (
            format!("producer group {group}"),
            format!(" --producer-group {}", shell_word(group)),
        ),
    };
    let message = format!(
        "{who} has not decided {}{of}: {}",
        counted(open.saturating_add(given_up), "transaction"),
        Vec::from_iter(states.into_iter().flatten()).join(", and ")
    );
    let advice = format!(
        "`raftmq transaction list{option}` shows them. Start or repair its producers, or decide by hand; see \"A transaction \
         hangs\" in the manual"
    );
    Finding::new(Cause::TransactionsHang, message, advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_transactions_of_a_producer_group_are_added_up_over_topics_and_broker_names() {
        let part = |topic, open, given_up, seconds| TransactionTrouble {
            open,
            given_up,
            seconds,
            ..TransactionTrouble::new("a|b", topic)
        };
        let parts = [
            part("T", 1, 0, 600),
            part("T", 1, 0, 900),
            part("U", 0, 1, 0),
        ];
        let [finding] = &findings(parts.iter())[..] else {
            panic!("one producer group has one finding")
        };
        assert_eq!(
            finding.message,
            "producer group a|b has not decided 3 transactions of T, U: 2 open for up to 15 min, and 1 given up in the last hour"
        );
        assert!(finding.advice.contains("--producer-group 'a|b'`"));
    }
}
