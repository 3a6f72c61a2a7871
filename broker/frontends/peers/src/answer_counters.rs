//! Counts answered requests. Those that come with every message do not look their counter up by its labels.

use std::sync::OnceLock;

use prometheus::IntCounter;
use raftmq_remoting::{RequestCode, ResponseCode};
use raftmq_telemetry::metrics::Metrics;

const FREQUENT: [RequestCode; 4] = [
    RequestCode::SEND_MESSAGE_V2,
    RequestCode::SEND_MESSAGE,
    RequestCode::ACK_MESSAGE,
    RequestCode::END_TRANSACTION,
];

/// The counters of successes of [`FREQUENT`] requests. Like any other, each appears with its first use.
#[derive(Debug, Default)]
pub struct AnswerCounters([OnceLock<IntCounter>; FREQUENT.len()]);

impl AnswerCounters {
    pub fn count(&self, metrics: &Metrics, code: RequestCode, result: ResponseCode) {
        let labels = || [code.name(), result.name()].map(|name| name.unwrap_or("UNKNOWN"));
        if result == ResponseCode::SUCCESS
            && let Some(at) = FREQUENT.iter().position(|frequent| *frequent == code)
        {
            self.0[at]
                .get_or_init(|| metrics.requests.total.with_label_values(&labels()))
                .inc();
        } else {
            let [code, result] = labels();
            metrics.request_answered(code, result);
        }
    }
}
