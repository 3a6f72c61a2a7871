//! Unique keys of messages in RocketMQ's form, from which tools read the time of a message.
//! Producers make them, and brokers for messages without one.

use std::{
    fmt::Write as _,
    net::IpAddr,
    sync::atomic::{AtomicU16, Ordering},
};

use crate::{
    clock::{self, Clock},
    process::random_number,
};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Generates keys: upper-case hexadecimal digits of the address (4 or 16 bytes), a number of this
/// process (6 bytes), the time since the first of the month (int32, ms) and a counter (int16).
#[derive(Debug)]
pub struct UniqueKeys {
    head: String,
    counter: AtomicU16,
}

impl UniqueKeys {
    /// Creates a generator for a process at `ip`.
    #[must_use]
    pub fn new(ip: IpAddr) -> Self {
        let mut head = match ip.to_canonical() {
            IpAddr::V4(ip) => format!("{:08X}", ip.to_bits()),
            IpAddr::V6(ip) => format!("{:032X}", ip.to_bits()),
        };
        let process = random_number() >> 16;
        write!(head, "{process:012X}").expect("a String takes every text");
        Self {
            head,
            counter: AtomicU16::new(0),
        }
    }

    /// Returns the next key.
    pub fn make(&self, clock: &dyn Clock) -> String {
        let local_ms = clock.now_ms().saturating_add(clock.local_offset_ms());
        let day = clock::day_of_month(local_ms).saturating_sub(1);
        let time_ms = u64::from(day) * DAY_MS + local_ms % DAY_MS;
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        format!("{}{time_ms:08X}{counter:04X}", self.head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct At(u64);

    impl Clock for At {
        fn now_ms(&self) -> u64 {
            self.0
        }

        fn local_offset_ms(&self) -> u64 {
            3_600_000
        }
    }

    #[test]
    fn a_key_tells_the_time_since_the_first_of_the_month() {
        let keys = UniqueKeys::new("10.0.0.1".parse().unwrap());
        // 2024-02-29 23:30 UTC is 2024-03-01 00:30 one hour further east.
        let key = keys.make(&At(1_709_249_400_000));
        assert_eq!(key.len(), 32);
        assert!(key.starts_with("0A000001"));
        assert_eq!(&key[20..], format!("{:08X}0000", 30 * 60 * 1000));
        let next = keys.make(&At(1_709_249_400_000));
        assert_eq!(next[..28], key[..28]);
        assert!(next.ends_with("0001"));
        let v6 = UniqueKeys::new("fd00::2".parse().unwrap());
        assert_eq!(v6.make(&At(0)).len(), 56);
    }
}
