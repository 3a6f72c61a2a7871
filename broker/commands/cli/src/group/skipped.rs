//! The messages that a group has skipped while its members had different filters, and their replay.

use std::collections::BTreeSet;

use raftmq_remoting::body::{GroupFilters, SkippedReplay};
use raftmq_remoting::{ResponseCode, request};
use serde::Serialize;

use super::offsets::{Move, Moves, ONLY_SHOWN};
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table, note};

/// What the members with one filter have skipped in a topic, under all broker names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Skipped {
    pub topic: String,
    pub expression_type: String,
    pub expression: String,
    pub messages: u64,
    /// When the last one was skipped. Unit: ms since 1970.
    pub last_ms: u64,
    /// False if no member selects more than that filter any longer.
    pub replayable: bool,
}

impl Skipped {
    /// Adds what one broker name has told to the rows of the others.
    pub(super) fn add(rows: &mut Vec<Self>, told: &GroupFilters) {
        for part in &told.skipped {
            let new = Self {
                topic: part.topic.clone(),
                expression_type: part.expression_type.clone(),
                expression: part.expression.clone(),
                messages: part.messages,
                last_ms: part.last_ms,
                replayable: part.replayable,
            };
            match rows.iter_mut().find(|row| row.key() == new.key()) {
                Some(row) => {
                    row.messages = row.messages.saturating_add(new.messages);
                    row.last_ms = row.last_ms.max(new.last_ms);
                }
                None => rows.push(new),
            }
        }
        rows.sort_by(|one, other| one.key().cmp(&other.key()));
    }

    fn key(&self) -> (&str, &str, &str, bool) {
        (
            &self.topic,
            &self.expression_type,
            &self.expression,
            self.replayable,
        )
    }
}

/// Asks a broker name for the filters of a group. Returns `None` from RocketMQ, and from RaftMQ before 0.6.0.
pub(crate) async fn ask_filters(
    context: &mut Context,
    broker: &str,
    group: &str,
) -> Result<Option<GroupFilters>, CliError> {
    let request = request::group_filters(group);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    match answered.code() {
        // A broker with access control may refuse a request that it does not know.
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED | ResponseCode::NO_PERMISSION => Ok(None),
        _ => Ok(Some(answered.success()?.body()?)),
    }
}

/// Returns the lanes of a group that have not ended.
pub(super) async fn lanes_of(
    context: &mut Context,
    brokers: &[String],
    group: &str,
) -> Result<BTreeSet<String>, CliError> {
    let mut lanes = BTreeSet::new();
    for broker in brokers {
        lanes.extend(
            ask_filters(context, broker, group)
                .await?
                .unwrap_or_default()
                .lanes,
        );
    }
    Ok(lanes)
}

/// A replay that was made, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(super) struct Replay {
    #[serde(flatten)]
    moves: Moves,
    skipped: u64,
    /// At most this many other messages come a second time.
    repeated: u64,
    #[serde(skip)]
    gone: u64,
    #[serde(skip)]
    is_stopped: bool,
}

impl Report for Replay {
    fn table(&self) -> Table {
        self.moves.table()
    }
}

/// `raftmq group reset GROUP TOPIC --to skipped`.
pub(super) async fn replay(
    context: &mut Context,
    (group, topic): (&str, &str),
    selected: &BrokerArgs,
    is_confirmed: bool,
) -> Result<(), CliError> {
    let brokers = context.brokers_of_topic(topic, selected).await?;
    // Any broker name may refuse, so all are asked before the first is changed.
    let mut replay = ask_all(context, &brokers, (group, topic), true).await?;
    if is_confirmed && !replay.moves.queues.is_empty() {
        replay = ask_all(context, &brokers, (group, topic), false).await?;
    }
    replay.moves.applied = is_confirmed;
    if replay.moves.queues.is_empty() {
        note(&format!(
            "Group {group} has no skipped messages of {topic} that a replay would bring."
        ));
    } else {
        note(&format!(
            "Skipped messages of {topic} to replay: {}. Other messages that may come a second time: {}.",
            replay.skipped, replay.repeated
        ));
        if replay.gone > 0 {
            note(&format!(
                "warning: messages that were deleted since, and may include skipped ones: {}",
                replay.gone
            ));
        }
        if replay.is_stopped {
            note(
                "warning: no consumer is connected. Start only new ones: an old one that runs alone passes these messages again, and they are not counted a second time",
            );
        }
        if !is_confirmed {
            note(ONLY_SHOWN);
        }
    }
    context.print(&replay)?;
    match is_confirmed {
        true => context.check_whole(selected),
        false => Ok(()),
    }
}

async fn ask_all(
    context: &mut Context,
    brokers: &[String],
    (group, topic): (&str, &str),
    is_dry_run: bool,
) -> Result<Replay, CliError> {
    let (request, mut all) = (
        request::replay_skipped(group, topic, is_dry_run),
        Replay::default(),
    );
    group.clone_into(&mut all.moves.group);
    for broker in brokers {
        let answered = context.cluster.ask_leader(broker, &request).await?;
        if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
            return Err(CliError::Failed(format!(
                "broker {broker} does not count skipped messages, which needs RaftMQ 0.6.0: choose the others with --broker"
            )));
        }
        let told: SkippedReplay = answered.success()?.body()?;
        all.skipped = all.skipped.saturating_add(told.skipped);
        all.repeated = all.repeated.saturating_add(told.repeated);
        all.gone = all.gone.saturating_add(told.gone);
        all.is_stopped |= told.stopped;
        all.moves
            .queues
            .extend(told.queues.iter().map(|queue| Move {
                topic: topic.to_owned(),
                broker: broker.clone(),
                queue: queue.queue_id,
                from_offset: queue.from_offset,
                to_offset: queue.to_offset,
            }));
    }
    all.moves
        .queues
        .sort_by_key(|row| (row.broker.clone(), row.queue));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body;

    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_skips_of_one_filter_are_added_up_over_the_broker_names() {
        let told = |expression: &str, last_ms: u64| {
            let row = format!(
                r#"{{"topic":"T","expression":"{expression}","messages":2,"lastMs":{last_ms}}}"#
            );
            body::decode(format!(r#"{{"skipped":[{row}]}}"#).as_bytes()).unwrap()
        };
        let mut rows = Vec::new();
        for part in [told("B", 1), told("A", 9), told("A", 5)] {
            Skipped::add(&mut rows, &part);
        }
        let rows = Vec::from_iter(
            rows.iter()
                .map(|row| (&*row.expression, row.messages, row.last_ms)),
        );
        assert_eq!(rows, [("A", 4, 9), ("B", 2, 1)]);
    }

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`group show`, each of `skipped`", &Skipped::default());
        assert_documented("`group reset --to skipped`", &Replay::default());
    }
}
