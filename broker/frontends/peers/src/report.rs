//! Reports: small requests of tools whose responses grow with the broker's state, and can take milliseconds to build.

use std::time::Duration;

use raftmq_remoting::{RequestCode, ResponseCode, frame::FRAME_BYTES_MAX};
use tokio::{sync::Mutex, task::yield_now, time::timeout};

use crate::refusal::Refusal;

/// How long a report waits for earlier ones.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

pub fn is_report(code: RequestCode) -> bool {
    answer_bytes_max(code).is_some()
        || matches!(
            code,
            RequestCode::GET_CONSUMER_CONNECTION_LIST
                | RequestCode::GET_PRODUCER_CONNECTION_LIST
                | RequestCode::GET_TOPIC_STATS_INFO
                | RequestCode::GET_CONSUME_STATS
                | RequestCode::QUERY_TOPIC_CONSUME_BY_WHO
                | RequestCode::QUERY_TOPICS_BY_CONSUMER
                | RequestCode::QUERY_SUBSCRIPTION_BY_CONSUMER
                | RequestCode::QUERY_CONSUME_TIME_SPAN
                | RequestCode::QUERY_CONSUME_QUEUE
                | RequestCode::RAFTMQ_LIST_TRANSACTIONS
                | RequestCode::AUTH_LIST_USER
                | RequestCode::AUTH_LIST_ACL
                | RequestCode::GET_BROKER_LITE_INFO
                | RequestCode::GET_LITE_CLIENT_INFO
                | RequestCode::GET_LITE_GROUP_INFO
        )
}

/// Memory to reserve for responses whose size is unknown until they are built; `None` for those
/// that are small or reserve their own.
pub fn answer_bytes_max(code: RequestCode) -> Option<usize> {
    match code {
        RequestCode::GET_ALL_TOPIC_CONFIG
        | RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG
        | RequestCode::GET_ALL_CONSUMER_OFFSET
        | RequestCode::GET_BROKER_CONSUME_STATS
        | RequestCode::GET_ALL_PRODUCER_INFO
        | RequestCode::GET_ALL_MESSAGE_REQUEST_MODE => Some(FRAME_BYTES_MAX),
        _ => None,
    }
}

/// Lets reports begin one by one, with a look at the sockets in between. A busy worker looks at them only after dozens
/// of tasks, so a burst of reports would otherwise hold up sends for seconds.
///
/// A report holds nothing once it has begun, so one that waits for its client or the disk delays no other.
#[derive(Debug, Default)]
pub struct Turnstile(Mutex<()>);

impl Turnstile {
    pub async fn pass(&self) -> Result<(), Refusal> {
        let busy = |_| {
            Refusal::new(
                ResponseCode::SYSTEM_BUSY,
                "[OVERLOAD]too many reports are requested",
            )
        };
        let _turn = timeout(TURN_TIMEOUT, self.0.lock()).await.map_err(busy)?;
        yield_now().await;
        Ok(())
    }
}
