//! Measures how long a lookup takes among many keys, and how much disk space a message takes, and prints
//! the figures. With a hundred million messages, which takes some minutes and 2 GB:
//!
//!     RAFTMQ_KEYS_MESSAGES=100000000 cargo test --release -p raftmq-store --lib keys::large -- --nocapture

use std::time::{Duration, Instant};

use super::*;
use crate::RealDisk;

const MESSAGES_VARIABLE: &str = "RAFTMQ_KEYS_MESSAGES";
const MESSAGES_DEFAULT: u64 = 200_000;
/// Messages of an entry, and bytes of each.
const ENTRY_MESSAGES: u64 = 100;
const MESSAGE_BYTES: u64 = 500;
const QUESTIONS: u64 = 20_000;

/// The hashes of a message: of its unique key, of a key of its own and of one of ten tags.
fn hashes(message: u64) -> [u32; 3] {
    let topic = key_hash(0, "topic");
    let own =
        |kind: u64| crc32c::crc32c_append(topic, &[message, kind].map(u64::to_le_bytes).concat());
    [own(1), own(2), (message % 10) as u32]
}

fn address(message: u64) -> u64 {
    message * MESSAGE_BYTES
}

fn build(index: &KeyIndex, messages: u64) {
    let mut units = Vec::new();
    for first in (0..messages).step_by(ENTRY_MESSAGES as usize) {
        units.clear();
        let end = (first + ENTRY_MESSAGES).min(messages);
        for message in first..end {
            let address = address(message);
            units.extend(hashes(message).map(|hash| KeyUnit { hash, address }));
        }
        let number = first / ENTRY_MESSAGES;
        let covered = Covered {
            first_index: number,
            last: LogId {
                term: 1,
                node: 1,
                index: number,
            },
            begin: address(first),
            end: address(end),
            oldest_ms: number,
            newest_ms: number,
            newest_message: address(end - 1),
        };
        index.add(covered, &units).unwrap();
    }
}

#[test]
fn a_key_is_found_at_once_among_many() {
    let variable = std::env::var(MESSAGES_VARIABLE).ok();
    let messages = variable.map_or(MESSAGES_DEFAULT, |messages| messages.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let limits = KeyLimits::default();
    let index = KeyIndex::open(Arc::new(RealDisk), dir.path(), limits, 0, |_| true).unwrap();
    let begin = Instant::now();
    let merging = std::thread::scope(|scope| {
        let builder = scope.spawn(|| build(&index, messages));
        let mut merging = Duration::ZERO;
        while !builder.is_finished() {
            let begin = Instant::now();
            match index.merge_step(0).unwrap() {
                true => merging += begin.elapsed(),
                false => std::thread::sleep(Duration::from_millis(10)),
            }
        }
        merging
    });
    while index.merge_step(0).unwrap() {}
    let (units, bytes) = index.size();
    println!(
        "{messages} messages, {units} units in {} runs: {:.1} bytes a message, built in {:?}, {merging:?} of it merges beside it",
        index.read().runs.len(),
        bytes as f64 / messages as f64,
        begin.elapsed(),
    );
    let mut times = Vec::new();
    let mut message = 1_u64;
    for _ in 0..QUESTIONS {
        message = message
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let asked = message % messages;
        let [own, ..] = hashes(asked);
        let begin = Instant::now();
        let mut found = Vec::new();
        loop {
            let below = found.last().copied().unwrap_or(u64::MAX);
            let more = index.before(own, below, 0).unwrap();
            if more.is_empty() {
                break;
            }
            found.extend(more);
        }
        times.push(begin.elapsed());
        assert!(found.contains(&address(asked)));
        // With 32-bit hashes there are a few false matches, but never many.
        assert!(found.len() < 10, "{found:?}");
    }
    times.sort_unstable();
    let at = |percent: usize| times[times.len() * percent / 100];
    println!("all messages of a key: p50 {:?}, p99 {:?}", at(50), at(99));
}
