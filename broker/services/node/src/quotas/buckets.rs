//! Token buckets by name. A bucket holds the tokens of one second, and may be overdrawn: a message that is larger than
//! that still passes, and those after it wait until the debt is paid.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// Number of buckets below which none is removed.
const KEPT_MIN: usize = 64;

#[derive(Debug)]
struct Bucket {
    /// Tokens per second.
    rate: f64,
    tokens: f64,
    counted: Instant,
}

impl Bucket {
    fn tokens_at(&self, now: Instant) -> f64 {
        let earned = now.duration_since(self.counted).as_secs_f64() * self.rate;
        (self.tokens + earned).min(self.rate)
    }
}

/// A missing bucket is a full one, so the table holds only the users or topics that were active lately.
#[derive(Debug, Default)]
pub(super) struct Buckets {
    by_name: BTreeMap<String, Bucket>,
    /// Size of the table when the full buckets were last removed.
    kept: usize,
}

impl Buckets {
    /// Returns the time until a bucket has a token.
    pub(super) fn wait(&mut self, name: &str, rate: u64, now: Instant) -> Duration {
        let Some(bucket) = self.by_name.get_mut(name) else {
            return Duration::ZERO;
        };
        bucket.rate = rate as f64;
        let missing = (1.0 - bucket.tokens_at(now)).max(0.0);
        Duration::try_from_secs_f64(missing / bucket.rate).unwrap_or(Duration::MAX)
    }

    /// Takes tokens, or gives them back if the number is negative.
    pub(super) fn take(&mut self, name: &str, rate: u64, tokens: f64, now: Instant) {
        if let Some(bucket) = self.by_name.get_mut(name) {
            (bucket.tokens, bucket.counted) = (bucket.tokens_at(now) - tokens, now);
            return;
        }
        if self.by_name.len() >= KEPT_MIN.max(2 * self.kept) {
            self.by_name
                .retain(|_, bucket| bucket.tokens_at(now) < bucket.rate);
            self.kept = self.by_name.len();
        }
        let bucket = Bucket {
            rate: rate as f64,
            tokens: rate as f64 - tokens,
            counted: now,
        };
        self.by_name.insert(name.to_owned(), bucket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_idle_name_saves_up_one_second() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        buckets.take("a", 4, 1.0, start);
        let later = start + 100 * SECOND;
        for _ in 0..4 {
            assert_eq!(buckets.wait("a", 4, later), Duration::ZERO);
            buckets.take("a", 4, 1.0, later);
        }
        assert_eq!(buckets.wait("a", 4, later), SECOND / 4);
    }

    #[test]
    fn a_debt_is_paid_at_the_current_rate() {
        let (mut buckets, now) = (Buckets::default(), Instant::now());
        buckets.take("a", 1, 100.0, now);
        assert_eq!(buckets.wait("a", 1, now), 100 * SECOND);
        assert_eq!(buckets.wait("a", 100, now), SECOND);
    }

    #[test]
    fn only_full_buckets_are_forgotten() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        buckets.take("debtor", 1, 2_000.0, start);
        for number in 0..1_000 {
            buckets.take(&number.to_string(), 1, 1.0, start + number * SECOND);
        }
        assert!(buckets.by_name.len() <= KEPT_MIN);
        assert_eq!(
            buckets.wait("debtor", 1, start + 1_000 * SECOND),
            1_000 * SECOND
        );
    }
}
