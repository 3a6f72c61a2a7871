//! The four rates of one direction: messages and bytes, per user and per topic. A call counts against all or none.

use std::time::Duration;

use raftmq_config::{BrokerConfig, Quota, RateQuotas};
use tokio::time::Instant;

use super::buckets::Buckets;

/// Some messages, and the size of their stored records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub messages: usize,
    pub bytes: usize,
}

impl Amount {
    pub fn new(messages: usize, bytes: usize) -> Self {
        Self { messages, bytes }
    }

    fn in_unit(self, unit: Unit) -> f64 {
        match unit {
            Unit::Messages => self.messages as f64,
            Unit::Bytes => self.bytes as f64,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Messages,
    Bytes,
}

/// The limit of one user or topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit<'a> {
    /// The configuration key.
    pub key: &'static str,
    pub name: &'a str,
    /// Units per second.
    pub rate: u64,
    unit: Unit,
}

/// The limits that apply to a call; at least one.
#[derive(Debug)]
pub(super) struct Limits<'a>([Option<Limit<'a>>; 4]);

impl<'a> Limits<'a> {
    pub(super) fn to_send(
        config: &BrokerConfig,
        user: Option<&'a str>,
        topic: &'a str,
    ) -> Option<Self> {
        let keys = [
            "quotaSendMessagesPerUser",
            "quotaSendBytesPerUser",
            "quotaSendMessagesPerTopic",
            "quotaSendBytesPerTopic",
        ];
        Self::of(&config.quotas.send, keys, user, topic)
    }

    pub(super) fn to_receive(
        config: &BrokerConfig,
        user: Option<&'a str>,
        topic: &'a str,
    ) -> Option<Self> {
        let keys = [
            "quotaReceiveMessagesPerUser",
            "quotaReceiveBytesPerUser",
            "quotaReceiveMessagesPerTopic",
            "quotaReceiveBytesPerTopic",
        ];
        Self::of(&config.quotas.receive, keys, user, topic)
    }

    fn of(
        quotas: &RateQuotas,
        keys: [&'static str; 4],
        user: Option<&'a str>,
        topic: &'a str,
    ) -> Option<Self> {
        let limit = |key, quota: &Quota<String>, name: Option<&'a str>, unit| {
            let name = name?;
            quota.of(name).map(|rate| Limit {
                key,
                name,
                rate,
                unit,
            })
        };
        let limits = [
            limit(keys[0], &quotas.messages_per_user, user, Unit::Messages),
            limit(keys[1], &quotas.bytes_per_user, user, Unit::Bytes),
            limit(
                keys[2],
                &quotas.messages_per_topic,
                Some(topic),
                Unit::Messages,
            ),
            limit(keys[3], &quotas.bytes_per_topic, Some(topic), Unit::Bytes),
        ];
        limits.iter().any(Option::is_some).then_some(Self(limits))
    }

    pub(super) fn lowest_rate(&self, unit: Unit) -> Option<u64> {
        let limits = self.0.iter().flatten().filter(|limit| limit.unit == unit);
        limits.map(|limit| limit.rate).min()
    }
}

/// What was used lately, in the order of [`Limits`].
#[derive(Debug, Default)]
pub(super) struct Rates([Buckets; 4]);

impl Rates {
    /// Counts `amount`, and returns how long the caller has to wait for it, and for which limit.
    ///
    /// # Errors
    /// The limit for which it would wait longer than `patience`. Nothing is counted.
    pub(super) fn take<'a>(
        &mut self,
        limits: &Limits<'a>,
        amount: Amount,
        patience: Duration,
    ) -> Result<Option<(Duration, Limit<'a>)>, Limit<'a>> {
        let now = Instant::now();
        let waits = self
            .0
            .iter_mut()
            .zip(limits.0)
            .filter_map(|(buckets, limit)| {
                limit.map(|limit| (buckets.wait(limit.name, limit.rate, now), limit))
            });
        let longest = waits.max_by_key(|(wait, _)| *wait);
        if let Some((_, limit)) = longest.filter(|(wait, _)| *wait > patience) {
            return Err(limit);
        }
        self.correct(limits, Amount::default(), amount);
        Ok(longest.filter(|(wait, _)| !wait.is_zero()))
    }

    /// Counts `used` in place of `counted`.
    pub(super) fn correct(&mut self, limits: &Limits<'_>, counted: Amount, used: Amount) {
        let now = Instant::now();
        for (buckets, limit) in self.0.iter_mut().zip(limits.0) {
            if let Some(limit) = limit {
                let tokens = used.in_unit(limit.unit) - counted.in_unit(limit.unit);
                buckets.take(limit.name, limit.rate, tokens, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_one_limit_refuses_does_not_count_against_another() {
        let text = "quotaSendMessagesPerUser=1\nquotaSendBytesPerTopic=T=200";
        let (config, _) = BrokerConfig::parse(text, "f").unwrap();
        assert!(Limits::to_send(&config, None, "other").is_none());
        let mut rates = Rates::default();
        let refusals = ["a", "a", "b", "c"].map(|user| {
            let limits = Limits::to_send(&config, Some(user), "T").unwrap();
            let taken = rates.take(&limits, Amount::new(1, 100), Duration::ZERO);
            taken.err().map(|limit| limit.name)
        });
        assert_eq!(refusals, [None, Some("a"), None, Some("T")]);
    }
}
