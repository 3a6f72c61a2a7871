//! Slows the guessing of secrets at the HTTP port, for each address.
//!
//! A throttled address is refused even with the right secret: otherwise the answer would still tell right from wrong.
//! Repeating a failed attempt is no new guess, so a script with an old secret does not lock out its neighbours.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    time::Duration,
};

use parking_lot::Mutex;
use raftmq_auth::Credentials;
use raftmq_host::lobby::source_of;
use tokio::time::Instant;

/// An address may fail this often in a row, and then once in each interval.
const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(3);
/// Most addresses. That with the fewest recent failures gives way to a new one.
const ADDRESSES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct SignInThrottle {
    failures: Mutex<BTreeMap<IpAddr, Failures>>,
    hasher: RandomState,
}

#[derive(Debug)]
struct Failures {
    /// When all are forgiven.
    until: Instant,
    /// Keyed hashes of the latest attempts.
    latest: VecDeque<u64>,
}

impl SignInThrottle {
    pub fn allows(&self, address: IpAddr) -> bool {
        let all = self.failures.lock();
        all.get(&source_of(address))
            .is_none_or(|failures| failures.until <= Instant::now() + INTERVAL * (BURST - 1))
    }

    pub fn note_failure(&self, address: IpAddr, credentials: &Credentials) {
        let attempt = self
            .hasher
            .hash_one((&credentials.access_key, credentials.secret_key.expose()));
        let (source, now) = (source_of(address), Instant::now());
        let mut all = self.failures.lock();
        if all.len() >= ADDRESSES_MAX
            && !all.contains_key(&source)
            && let Some((&least, _)) = all.iter().min_by_key(|(_, failures)| failures.until)
        {
            all.remove(&least);
        }
        let failures = all.entry(source).or_insert_with(|| Failures {
            until: now,
            latest: VecDeque::new(),
        });
        if !failures.latest.contains(&attempt) {
            failures.until = failures.until.max(now) + INTERVAL;
            failures.latest.push_front(attempt);
            failures.latest.truncate(BURST as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_auth::{Secret, User};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_guesser_gets_one_attempt_in_each_interval_however_many_others_fail() {
        let throttle = SignInThrottle::default();
        let guess = |number: u32| User::new("root", Secret::new(&number.to_string())).credentials();
        let guesser = IpAddr::from([10, 0, 0, 1]);
        for number in 0..BURST {
            assert!(throttle.allows(guesser));
            throttle.note_failure(guesser, &guess(number));
        }
        for other in 0..2000_u32 {
            throttle.note_failure(IpAddr::from(other.to_be_bytes()), &guess(0));
        }
        assert_eq!(throttle.failures.lock().len(), ADDRESSES_MAX);
        assert!(!throttle.allows(guesser));
        tokio::time::advance(INTERVAL).await;
        assert!(throttle.allows(guesser));
        throttle.note_failure(guesser, &guess(BURST));
        assert!(!throttle.allows(guesser));
    }
}
