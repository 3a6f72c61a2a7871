//! Reads the settings of a client, and completes them. The values are those of RocketMQ's proxy.

use std::iter;

use raftmq_consume::pop::attempts::{Attempts, is_ordered_by_topic};
use raftmq_node::Node;
use raftmq_proto::{
    Duration,
    v2::{self, ClientType, Code, retry_policy::Strategy, settings::PubSub},
};
use raftmq_remoting::{LanguageCode, body::SubscriptionGroupConfig};
use raftmq_state::lite::GroupSettings;

use super::profile::{Profile, TOPICS_MAX, Topic};
use crate::{status::Failure, validation};

/// Delays between the deliveries of a message, unless its group has others. Unit: seconds.
const DELAYS: [i64; 18] = [
    1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200,
];
/// Longest invisible time that a consumer can ask for. Unit: ms.
const DELAY_MS_MAX: i64 = 12 * 3_600_000;
/// Most delays that a consumer is told. It repeats the last one.
const DELAYS_MAX: usize = 256;

/// What a consumer has to know of its group.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GroupPolicy {
    #[prost(bool, tag = "1")]
    is_fifo: bool,
    #[prost(int32, tag = "2")]
    attempts: i32,
    /// Never empty. Unit: ms.
    #[prost(int64, repeated, tag = "3")]
    delays: Vec<i64>,
    /// Set if the delays grow exponentially, from the first to the last.
    #[prost(int64, optional, tag = "4")]
    multiplier: Option<i64>,
    #[prost(int32, tag = "5")]
    lite_quota: i32,
    #[prost(bool, tag = "6")]
    pub is_lite: bool,
}

impl GroupPolicy {
    /// Returns the policy for a consumer, if its group exists. It consumes in order if all its topics ask for that.
    pub(super) fn of(node: &Node, client: &Profile) -> Option<Self> {
        let group = node.group(&client.group)?;
        let is_ordered = |one: &Topic| {
            node.topic(&one.name, |topic| is_ordered_by_topic(&group, topic)) == Some(true)
        };
        let mut policy = Self::of_group(&group);
        policy.is_fifo |= !client.topics.is_empty() && client.topics.iter().all(is_ordered);
        Some(policy)
    }

    fn of_group(group: &SubscriptionGroupConfig) -> Self {
        let retry = &group.group_retry_policy;
        let (delays, multiplier) = match (
            &*retry.kind,
            &retry.exponential_retry_policy,
            &retry.customized_retry_policy,
        ) {
            ("EXPONENTIAL", policy, _) => {
                let policy = policy.clone().unwrap_or_default();
                let or = |value: i64, default| if value > 0 { value } else { default };
                (
                    vec![or(policy.initial, 5_000), or(policy.max, 7_200_000)],
                    Some(or(policy.multiplier, 2)),
                )
            }
            (_, _, Some(policy)) if !policy.next.is_empty() => {
                (policy.next.iter().copied().take(DELAYS_MAX).collect(), None)
            }
            _ => (DELAYS.map(|seconds| seconds * 1000).to_vec(), None),
        };
        Self {
            is_fifo: group.consume_message_orderly,
            attempts: Attempts::of(group).max,
            delays,
            multiplier,
            lite_quota: i32::try_from(GroupSettings(group).client_quota()).unwrap_or(i32::MAX),
            is_lite: GroupSettings(group).parent().is_some(),
        }
    }

    /// The push consumer for Node.js reads only an exponential strategy, and that for Python only a list.
    fn strategy(&self, client: &Profile) -> Strategy {
        let [first, last] =
            [self.delays.first(), self.delays.last()].map(|delay| delay.copied().unwrap_or(0));
        match (self.multiplier, client.is_push().then(|| client.language())) {
            (Some(multiplier), Some(LanguageCode::PYTHON)) => {
                let next = |delay: &i64| {
                    (*delay < last).then(|| delay.saturating_mul(multiplier).min(last))
                };
                listed(iter::successors(Some(first), next).take(DELAYS_MAX))
            }
            (Some(multiplier), _) => exponential(first, last, multiplier),
            (None, Some(LanguageCode::NODE_JS)) => exponential(first, last, 2),
            (None, _) => listed(self.delays.iter().copied()),
        }
    }
}

fn duration(ms: i64) -> Duration {
    let ms = ms.clamp(0, DELAY_MS_MAX);
    Duration {
        seconds: ms / 1000,
        nanos: (ms % 1000) as i32 * 1_000_000,
    }
}

fn listed(delays: impl Iterator<Item = i64>) -> Strategy {
    Strategy::CustomizedBackoff(v2::CustomizedBackoff {
        next: delays.map(duration).collect(),
    })
}

fn exponential(first: i64, last: i64, multiplier: i64) -> Strategy {
    Strategy::ExponentialBackoff(v2::ExponentialBackoff {
        initial: Some(duration(first)),
        max: Some(duration(last)),
        multiplier: multiplier as f32,
    })
}

/// Returns the kind, group and topics that the settings declare.
pub(super) fn declared(settings: &v2::Settings) -> Result<Profile, Failure> {
    let mut profile = Profile::default();
    match (&settings.pub_sub, settings.client_type()) {
        (_, ClientType::PullConsumer) => {
            let text = "pull consumers are not served over gRPC; use a simple or a push consumer";
            return Err(Failure::new(Code::UnrecognizedClientType, text));
        }
        (Some(PubSub::Publishing(publishing)), _) => {
            profile.enter(ClientType::Producer, "");
            for topic in &publishing.topics {
                profile
                    .topics
                    .push(Topic::new(validation::topic(&Some(topic.clone()))?, None));
            }
        }
        (Some(PubSub::Subscription(subscription)), kind) => {
            profile.enter(kind, validation::group(&subscription.group)?);
            // An illegal topic fails only its own receives.
            for entry in &subscription.subscriptions {
                let topic = validation::topic(&entry.topic).ok();
                profile
                    .topics
                    .extend(topic.map(|topic| Topic::new(topic, entry.expression.as_ref())));
            }
        }
        (None, _) => {
            return Err(Failure::new(
                Code::BadRequest,
                "the settings have neither publishing nor subscription",
            ));
        }
    }
    if profile.topics.len() > TOPICS_MAX {
        return Err(Failure::new(
            Code::BadRequest,
            format!("a client can have at most {TOPICS_MAX} topics"),
        ));
    }
    Ok(profile)
}

/// Adds what the server decides.
pub(super) fn complete(
    settings: &mut v2::Settings,
    client: &Profile,
    policy: Option<&GroupPolicy>,
    body_max: i32,
    checks_types: bool,
) {
    settings.metric = Some(v2::Metric::default());
    let (max_attempts, strategy) = match (&mut settings.pub_sub, policy) {
        (Some(PubSub::Publishing(publishing)), _) => {
            publishing.max_body_size = body_max;
            publishing.validate_message_type = checks_types;
            (3, exponential(10, 1_000, 2))
        }
        (Some(PubSub::Subscription(subscription)), Some(policy)) => {
            subscription.fifo = Some(policy.is_fifo);
            subscription.receive_batch_size = Some(32);
            subscription.long_polling_timeout = Some(duration(20_000));
            subscription.lite_subscription_quota = Some(policy.lite_quota);
            subscription.max_lite_topic_size = Some(64);
            (policy.attempts, policy.strategy(client))
        }
        _ => return,
    };
    settings.backoff_policy = Some(v2::RetryPolicy {
        max_attempts,
        strategy: Some(strategy),
    });
}
