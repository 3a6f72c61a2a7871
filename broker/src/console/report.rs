//! Reports of this member to a console, its own or another member's.

use std::sync::Arc;

use raftmq_console::{Lag, Question, Report};
use raftmq_remoting::{RemotingCommand, ResponseCode, body};

use crate::broker::Broker;

/// Most names in one question: twice the rows of a page.
const NAMES_MAX: usize = 100;

/// Answers the console of another member. Returns `None` for an invalid question, or if there is no answer.
pub(crate) async fn answer_question(
    broker: &Arc<Broker>,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let question = body::decode(&command.body).ok()?;
    let report = answer(broker, &question).await?;
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&report)))
}

/// Answers a question; `None` if the disk did not report its free space in time.
pub(super) async fn answer(broker: &Arc<Broker>, question: &Question) -> Option<Report> {
    let reader = Arc::clone(broker);
    let most = question.busiest_topics.min(NAMES_MAX);
    let read = broker.node.cold_reads.run(move || {
        let space = reader.machine.log().look_at_space();
        (space, busiest_topics(&reader, most))
    });
    let (space, busy) = read.await.ok()?;
    let space = space.unwrap_or_default();
    let status = Arc::clone(&broker.consensus().status().borrow());
    let log = broker.machine.log();
    let (samples, elections) = broker.history.after(question.samples_after);
    let topics = question.topics.iter().take(NAMES_MAX);
    let groups = question.groups.iter().take(NAMES_MAX);
    let now_ms = broker.node.uptime_ms();
    Some(Report {
        node: status.node_id,
        raft_address: status.addresses.raft.clone(),
        incarnation: status.incarnation.clone(),
        role: status.role.name().to_owned(),
        term: status.term,
        // Not from the status, which may be older. The state counts entries from 1.
        applied_index: broker.machine.state().applied_index().checked_sub(1),
        has_quorum: status.has_quorum,
        not_ready: status.not_ready_reason.clone(),
        lags: status
            .peers
            .iter()
            .map(|peer| Lag {
                node: peer.id,
                entries: peer.lag_entries,
            })
            .collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: broker.boot_timestamp_ms,
        disk_bytes: space.total_bytes(),
        disk_free_bytes: space.available_bytes,
        is_disk_full: !broker.accepts_message(0),
        log_bytes: log.max_physical().saturating_sub(log.min_physical()),
        damaged_places: log.damage().count() as u64,
        timers_waiting: u64::try_from(broker.metrics.timers.waiting.get()).unwrap_or(0),
        broker_address: status.addresses.broker.clone(),
        http_address: status.addresses.http.clone(),
        samples,
        elections,
        repairs: broker.history.repairs(),
        busiest_topics: busy,
        topic_rates: topics
            .map(|topic| (topic.clone(), broker.stats.topic_put_tps(topic, now_ms)))
            .collect(),
        group_members: groups
            .map(|group| (group.clone(), broker.sessions.consumer_ids(group).len()))
            .collect(),
    })
}

/// Returns the topics in which most messages were stored over the last minute, with their rates.
fn busiest_topics(broker: &Broker, most: usize) -> Vec<(String, f64)> {
    if most == 0 {
        return Vec::new();
    }
    let mut topics = Vec::new();
    let stats = &broker.stats;
    stats.stored_in_topics(|topic, _| topics.push(topic.to_owned()));
    let now_ms = broker.node.uptime_ms();
    let rated = topics.into_iter().map(|topic| {
        let rate = stats.topic_put_tps(&topic, now_ms);
        (topic, rate)
    });
    let mut busy: Vec<(String, f64)> = rated.filter(|(_, rate)| *rate > 0.0).collect();
    busy.sort_by(|one, other| other.1.total_cmp(&one.1));
    busy.truncate(most);
    busy
}
