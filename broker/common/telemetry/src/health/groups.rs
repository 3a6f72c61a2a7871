//! What is wrong with consumer groups. Each broker name knows a part of a group, so the parts are added up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cause, Finding, Verdict, counted, span};
use crate::advice::shell_word;

/// Most findings about groups for one cause.
const SHOWN_MAX: usize = 10;
/// Most topics, and most consumers, that a finding names.
const TOPICS_MAX: usize = 3;

/// What the leader of one broker name finds wrong with a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupTrouble {
    /// The name of a [`Cause`].
    pub reason: String,
    /// Empty if the reader may not see it.
    pub group: String,
    /// Empty if it is not about a topic, or the reader may not see it.
    pub topic: String,
    /// The messages that wait, were given up, or were lost.
    pub messages: u64,
    /// How long the oldest of them has waited, or how long ago the last was lost.
    pub seconds: u64,
    /// The client ids of consumers that are at fault.
    pub consumers: Vec<String>,
    /// Whether somebody has paused the group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Whether `messages` is only an upper bound, because the group shares its topics with a lane or a base.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_estimate: bool,
    /// The filters of the members, if they differ in `topic`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<String>,
}

impl GroupTrouble {
    #[must_use]
    pub fn new(cause: Cause, (group, topic): (&str, &str), messages: u64, seconds: u64) -> Self {
        Self {
            reason: cause.name(),
            group: group.to_owned(),
            topic: topic.to_owned(),
            messages,
            seconds,
            consumers: Vec::new(),
            paused: false,
            is_estimate: false,
            filters: Vec::new(),
        }
    }

    /// Whether it can be harmless. A broker reports those apart, because earlier releases take every trouble for a problem.
    #[must_use]
    pub fn is_note(&self) -> bool {
        let notes = [
            Cause::ConsumerTypesDiffer,
            Cause::LaneOpen,
            Cause::LaneClosed,
        ];
        notes.iter().any(|cause| self.reason == cause.name())
    }
}

fn messages(parts: &[&GroupTrouble]) -> u64 {
    let each = parts.iter().map(|part| part.messages);
    each.fold(0, u64::saturating_add)
}

/// Returns words such as `3 messages` or `at most 3 messages`.
fn amount(parts: &[&GroupTrouble], noun: &str) -> String {
    let is_estimate = parts.iter().any(|part| part.is_estimate);
    let bound = if is_estimate { "at most " } else { "" };
    format!("{bound}{}", counted(messages(parts), noun))
}

/// Names the filters that differ, if any are known.
fn filters(parts: &[&GroupTrouble]) -> String {
    let part = parts.iter().find(|part| !part.filters.is_empty());
    part.map_or_else(String::new, |part| {
        let quoted = Vec::from_iter(part.filters.iter().map(|one| format!("\"{one}\"")));
        format!(" to {}: {}", part.topic, quoted.join(" and "))
    })
}

/// Returns one finding for each cause and group, those with the most messages first.
pub(super) fn findings<'a>(troubles: impl Iterator<Item = &'a GroupTrouble>) -> Vec<Finding> {
    let mut by_cause: BTreeMap<&str, BTreeMap<&str, Vec<&GroupTrouble>>> = BTreeMap::new();
    for trouble in troubles {
        let groups = by_cause.entry(&trouble.reason).or_default();
        groups.entry(&trouble.group).or_default().push(trouble);
    }
    let lagging = by_cause.get(&*Cause::ConsumerLagGrowing.name()).cloned();
    let is_behind = |group: &str| lagging.as_ref().is_some_and(|all| all.contains_key(group));
    let mut findings = Vec::new();
    for (reason, groups) in by_cause {
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, parts)| std::cmp::Reverse(messages(parts)));
        let left_out = groups.len().saturating_sub(SHOWN_MAX);
        let shown = groups.iter().take(SHOWN_MAX);
        findings.extend(shown.map(|(group, parts)| finding(reason, group, parts)));
        if let Some(last) = findings.last_mut().filter(|_| left_out > 0) {
            last.message += &format!("; the same is true of {left_out} more");
        }
    }
    // Pull consumers that read their share of the queues do no harm beside push consumers.
    for finding in &mut findings {
        if finding.is(Cause::ConsumerTypesDiffer)
            && !finding.group.as_deref().is_some_and(is_behind)
            || finding.is(Cause::LaneOpen)
            || finding.is(Cause::LaneClosed)
        {
            finding.severity = Verdict::Healthy;
        }
    }
    findings
}

fn topics(parts: &[&GroupTrouble]) -> String {
    let mut topics = Vec::from_iter(parts.iter().map(|part| part.topic.as_str()));
    topics.sort_unstable();
    topics.dedup();
    topics.retain(|topic| !topic.is_empty());
    match topics.len() {
        0 => String::new(),
        1..=TOPICS_MAX => format!(" of {}", topics.join(", ")),
        many => format!(" of {many} topics"),
    }
}

/// Returns `words`, followed by the consumers that are at fault, if any are known.
fn consumers(words: &str, parts: &[&GroupTrouble]) -> String {
    let all = parts.iter().flat_map(|part| &part.consumers);
    let mut ids = Vec::from_iter(all.map(String::as_str));
    ids.sort_unstable();
    ids.dedup();
    let more = if ids.len() > TOPICS_MAX {
        " and others"
    } else {
        ""
    };
    ids.truncate(TOPICS_MAX);
    match ids.is_empty() {
        true => String::new(),
        false => format!("{words} {}{more}", ids.join(", ")),
    }
}

fn finding(reason: &str, group: &str, parts: &[&GroupTrouble]) -> Finding {
    let (who, word) = match group {
        "" => (
            "a group that you may not see".to_owned(),
            "GROUP".to_owned(),
        ),
        _ => (format!("group {group}"), shell_word(group)),
    };
    let (count, of) = (messages(parts), topics(parts));
    let is = |cause: Cause| reason == cause.name();
    let (message, advice) = if is(Cause::MessagesLost) {
        let (lost, ago) = (
            amount(parts, "unread message"),
            parts.iter().map(|part| part.seconds).min(),
        );
        (
            format!("{who} has lost {lost}{of}, the last {} ago", span(ago.unwrap_or(0))),
            "they were deleted by a retention or a purge; send them again, or restore them from the \
             archive. Delete the group if it is no longer used"
                .to_owned(),
        )
    } else if is(Cause::MessagesHidden) {
        (
            format!(
                "{who} cannot get {}{of}, in queues that are no longer readable",
                counted(count, "unread message")
            ),
            format!(
                "`raftmq group lag {word}` shows the queues; make them readable with `raftmq topic update TOPIC \
                 --read-queues NUMBER` until they are consumed"
            ),
        )
    } else if is(Cause::ConsumerLagGrowing) {
        of_lag((&who, &word), parts)
    } else if is(Cause::DeadLetters) {
        (
            format!(
                "{who} has given up messages lately, and has {}",
                counted(count, "dead letter")
            ),
            format!("repair its consumers, and then run `raftmq group redrive {word}`"),
        )
    } else if let Some(words) = of_members(reason, (&who, &word), parts) {
        words
    } else if let Some(words) = of_lane(reason, (&who, &word), parts) {
        words
    } else {
        let advice = "a later release of this program knows more about it";
        (format!("{who} needs attention"), advice.to_owned())
    };
    Finding {
        reason: reason.to_owned(),
        group: Some(group.to_owned()),
        ..Finding::new(Cause::MessagesLost, message, advice)
    }
}

/// Returns the message and the advice for a group that is behind.
fn of_lag((who, word): (&str, &str), parts: &[&GroupTrouble]) -> (String, String) {
    let age = parts.iter().map(|part| part.seconds).max();
    let behind = format!(
        "behind by {}{}, and the oldest has waited for {}",
        amount(parts, "message"),
        topics(parts),
        span(age.unwrap_or(0))
    );
    if parts.iter().any(|part| part.paused) {
        return (
            format!("{who} is paused. It is {behind}"),
            format!(
                "resume it before its messages fill the disk, with `raftmq group update {word} --enabled true`"
            ),
        );
    }
    (
        format!("{who} is {behind}{}", consumers(" at consumer", parts)),
        format!(
            "start or repair its consumers; `raftmq group show {word}` lists them. Delete the group if it is no longer used"
        ),
    )
}

/// Returns the message and the advice if the members of a group differ, or have skipped messages for that reason. `who`
/// names the group in a sentence, and `word` in a command.
fn of_members(
    reason: &str,
    (who, word): (&str, &str),
    parts: &[&GroupTrouble],
) -> Option<(String, String)> {
    let is = |cause: Cause| reason == cause.name();
    Some(if is(Cause::MessagesSkipped) {
        let topic = match parts.first().map(|first| &first.topic) {
            Some(one) if !one.is_empty() && parts.iter().all(|part| part.topic == *one) => {
                shell_word(one)
            }
            _ => "TOPIC".to_owned(),
        };
        let ago = parts.iter().map(|part| part.seconds).min();
        (
            format!(
                "{who} has skipped {}{} while its members had different filters, the last {} ago",
                counted(messages(parts), "message"),
                topics(parts),
                span(ago.unwrap_or(0))
            ),
            format!(
                "finish the release. If the broker has not delivered them a minute later, run `raftmq group reset {word} \
                 {topic} --to skipped`"
            ),
        )
    } else if is(Cause::SubscriptionsDiffer) {
        (
            format!(
                "the members of {who} have different subscriptions{}{}",
                filters(parts),
                consumers(", above all", parts)
            ),
            format!(
                "give them the same ones; `raftmq group show {word}` lists them. A member with another filter holds \
                 messages up, and one without a topic leaves its share of the queues unread"
            ),
        )
    } else if is(Cause::ModelsDiffer) {
        (
            format!("{who} shares its queues among its members, but some broadcast{}", consumers(":", parts)),
            "move those to a group of their own, because the others leave a share of the queues to them".to_owned(),
        )
    } else if is(Cause::ConsumerTypesDiffer) {
        (
            format!("{who} has both push and pull consumers{}", consumers(", above all", parts)),
            "make sure that each pull consumer reads its share of the queues, or give it a group of its own".to_owned(),
        )
    } else if is(Cause::ClientIdShared) {
        (
            format!(
                "several members of {who} have one client id{}",
                consumers(":", parts)
            ),
            format!(
                "give each process its own instance name, because they take the same queues; `raftmq group show {word}` \
                 lists their addresses"
            ),
        )
    } else {
        return None;
    })
}

/// Returns the message and the advice for a group that is a lane.
fn of_lane(
    reason: &str,
    (who, word): (&str, &str),
    parts: &[&GroupTrouble],
) -> Option<(String, String)> {
    let is = |cause: Cause| reason == cause.name();
    let age = span(parts.iter().map(|part| part.seconds).max().unwrap_or(0));
    Some(if is(Cause::LaneOpen) {
        (
            format!("{who} is a lane, and has been open for {age}"),
            format!(
                "`raftmq lane close {word}` promotes the release, and `raftmq lane remove {word}` rolls it back"
            ),
        )
    } else if is(Cause::LaneClosed) {
        (
            format!("{who} is a closed lane that has not ended yet"),
            "`raftmq lane list` shows what it waits for".to_owned(),
        )
    } else if is(Cause::LaneForgotten) {
        (
            format!(
                "{who} is a lane with messages{} that no consumer reads, and its base does not get them",
                topics(parts)
            ),
            format!(
                "start its consumers, or hand them to the base with `raftmq lane remove {word}`"
            ),
        )
    } else if is(Cause::LaneConflict) {
        (
            format!("{who} is a lane, but its base has begun to broadcast or to consume in order"),
            format!(
                "close it with `raftmq lane close {word}`; until then, messages come twice or out of order"
            ),
        )
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_are_added_up_and_the_advice_names_their_topic() {
        let part = |messages| GroupTrouble::new(Cause::MessagesSkipped, ("g", "T"), messages, 3);
        let [finding] = &findings([part(2), part(3)].iter())[..] else {
            panic!("one group has one finding")
        };
        assert!(
            finding
                .message
                .starts_with("group g has skipped 5 messages of T ")
        );
        assert!(
            finding
                .advice
                .ends_with("`raftmq group reset g T --to skipped`")
        );
    }

    #[test]
    fn a_lane_is_a_note_until_it_is_forgotten() {
        let causes = [Cause::LaneClosed, Cause::LaneForgotten, Cause::LaneOpen];
        let troubles = causes.map(|cause| GroupTrouble::new(cause, ("g", ""), 0, 0));
        let severities = Vec::from_iter(findings(troubles.iter()).iter().map(|one| one.severity));
        assert_eq!(
            severities,
            [Verdict::Healthy, Verdict::Degraded, Verdict::Healthy]
        );
    }

    #[test]
    fn push_beside_pull_consumers_is_a_note_until_messages_wait() {
        let of = |cause, group| GroupTrouble::new(cause, (group, ""), 0, 0);
        let troubles = [
            of(Cause::ConsumerTypesDiffer, "behind"),
            of(Cause::ConsumerTypesDiffer, "idle"),
            of(Cause::ConsumerLagGrowing, "behind"),
        ];
        let all = findings(troubles.iter());
        let mixed = all.iter().filter(|one| one.is(Cause::ConsumerTypesDiffer));
        let severities = Vec::from_iter(mixed.map(|one| one.severity));
        assert_eq!(severities, [Verdict::Degraded, Verdict::Healthy]);
    }
}
