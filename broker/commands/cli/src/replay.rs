//! Warns of what limits a replay from a time: deleted messages, and the resize of an ordered topic.

use raftmq_client::Start;
use raftmq_host::clock::iso_utc;
use raftmq_remoting::body::ReplayLimits;
use raftmq_remoting::request;
use raftmq_telemetry::advice::{replay_is_incomplete, replay_is_unordered};

use crate::context::Context;
use crate::output::note;

/// RocketMQ and releases before 0.6.0 tell of no limits. An error is left to the replay itself, which asks the same brokers.
pub(crate) async fn warn_of_limits(
    context: &mut Context,
    brokers: &[String],
    (topic, queue_id): (&str, Option<u32>),
    start: Start,
) {
    let time_ms = match start {
        Start::Time(time_ms) => time_ms,
        Start::First => 0,
        Start::Last | Start::Offset(_) => return,
    };
    let request = request::replay_limits(topic, queue_id, time_ms);
    let mut limits = ReplayLimits::default();
    for broker in brokers {
        let answered = context.cluster.ask_leader(broker, &request).await;
        let told = answered.and_then(|answered| answered.success()?.body());
        limits.add(told.unwrap_or_default());
    }
    // Whoever asks for the oldest message expects no older one.
    if let Some(until_ms) = limits.deleted_until_ms.filter(|_| start != Start::First) {
        let text = replay_is_incomplete(topic, iso_utc(until_ms));
        note(&format!("warning: {text}"));
    }
    if let Some(resized_ms) = limits.resized_ms {
        let text = replay_is_unordered(topic, iso_utc(resized_ms));
        note(&format!("warning: {text}"));
    }
}
