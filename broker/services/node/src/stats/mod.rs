//! Counters in RocketMQ's format, as `mqadmin`, the dashboard and the exporter request them.
//!
//! Counting is an atomic addition under a shared read lock. Rates are differences between the current value
//! and past samples, which a task takes every [`SAMPLE_INTERVAL`]. Volatile: counters start at zero after a
//! restart, as in RocketMQ.

mod longest;
mod summary;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard, RwLock};
use raftmq_remoting::{
    body::{BrokerStatsData, BrokerStatsItem},
    name::SCHEDULE_TOPIC,
};
use raftmq_state::limits::NAME_BYTES_MAX;

pub use self::summary::Summary;

/// Interval between samples of the broker's totals.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of samples of the totals, enough for a rate over ten minutes.
const TOTAL_SAMPLES: usize = 601;
/// Maximum number of keys (topics, or topics of groups) with their own counters. Messages of further keys
/// count in the totals only. A key with its samples takes about 1.5 KiB.
const KEYS_MAX: usize = 20_000;
/// Longest key, of a topic and a group. A property of a message can name a longer topic, which does not exist.
const KEY_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 1;
/// Upper bounds of RocketMQ's histogram of sizes. Unit: bytes.
pub const SIZE_BOUNDS: [u64; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];
pub const MS_PER_DAY: u64 = 86_400_000;

/// Sampling of one key for one period. Source: RocketMQ `StatsItem`.
#[derive(Clone, Copy, Debug)]
struct Period {
    /// Interval between samples, in samples of the totals. Unit: seconds.
    every: u64,
    /// Number of samples kept; the oldest is one period ago.
    samples: usize,
}

const MINUTE: Period = Period {
    every: 10,
    samples: 7,
};
const HOUR: Period = Period {
    every: 600,
    samples: 7,
};
const DAY: Period = Period {
    every: 3600,
    samples: 25,
};
const PERIODS: [Period; 3] = [MINUTE, HOUR, DAY];

/// Counters of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    messages: u64,
    bytes: u64,
    /// Number of requests that stored or returned these messages.
    times: u64,
}

#[derive(Debug, Default)]
struct Counter {
    messages: AtomicU64,
    bytes: AtomicU64,
    times: AtomicU64,
    /// Messages that are longer than each of [`SIZE_BOUNDS`]. Those of one request count with their mean size.
    longer: [AtomicU64; SIZE_BOUNDS.len()],
}

impl Counter {
    fn add(&self, messages: u64, bytes: u64) {
        self.messages.fetch_add(messages, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.times.fetch_add(1, Ordering::Relaxed);
        let exceeded = SIZE_BOUNDS
            .iter()
            .take_while(|bound| bytes > **bound * messages);
        for (_, longer) in exceeded.zip(&self.longer) {
            longer.fetch_add(messages, Ordering::Relaxed);
        }
    }

    fn read(&self) -> Counts {
        Counts {
            messages: self.messages.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            times: self.times.load(Ordering::Relaxed),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at_ms: u64,
    counts: Counts,
}

/// One key with its past samples. Only the sampler and tools access the samples.
#[derive(Debug)]
struct Item {
    counter: Counter,
    /// One ring for each of [`PERIODS`], never empty.
    past: Mutex<[VecDeque<Sample>; 3]>,
}

impl Item {
    fn new(now_ms: u64) -> Self {
        let birth = Sample {
            at_ms: now_ms,
            counts: Counts::default(),
        };
        let past = Mutex::new(std::array::from_fn(|_| VecDeque::from([birth])));
        Self {
            counter: Counter::default(),
            past,
        }
    }

    fn sample(&self, tick: u64, now_ms: u64) {
        let sample = Sample {
            at_ms: now_ms,
            counts: self.counter.read(),
        };
        for (ring, period) in lock(&self.past).iter_mut().zip(PERIODS) {
            if tick.is_multiple_of(period.every) {
                push(ring, period.samples, sample);
            }
        }
    }

    /// Whether nothing was counted for a whole day.
    fn is_idle(&self) -> bool {
        let past = lock(&self.past);
        let [.., day] = &*past;
        let now = self.counter.read();
        day.len() >= DAY.samples && day.front().is_some_and(|oldest| oldest.counts == now)
    }

    fn view(&self, now_ms: u64, of: impl Fn(&Counts) -> u64) -> BrokerStatsData {
        // In this order, so that no sample is ahead of the current value.
        let past = lock(&self.past);
        let now = self.counter.read();
        let [minute, hour, day] = &*past;
        let over = |ring: &VecDeque<Sample>| {
            let Some(first) = ring.front() else {
                return BrokerStatsItem::default();
            };
            let sum = of(&now) - of(&first.counts);
            let times = now.times - first.counts.times;
            BrokerStatsItem {
                avgpt: ratio(sum, times),
                sum,
                // One message in the first moment of a key is no rate yet.
                tps: rate(
                    sum,
                    first.at_ms,
                    now_ms.max(first.at_ms + MINUTE.every * 1_000),
                ),
            }
        };
        BrokerStatsData {
            stats_day: over(day),
            stats_hour: over(hour),
            stats_minute: over(minute),
        }
    }
}

/// Items by key. Its lock is taken for writing only when a key is added, or removed.
#[derive(Debug, Default)]
struct Table {
    items: RwLock<BTreeMap<String, Box<Item>>>,
}

impl Table {
    fn add(&self, key: &str, messages: u64, bytes: u64, now_ms: u64) {
        {
            let items = self.items.read();
            if let Some(item) = items.get(key) {
                item.counter.add(messages, bytes);
                return;
            }
            if items.len() >= KEYS_MAX || key.len() > KEY_BYTES_MAX {
                return;
            }
        }
        let mut items = self.items.write();
        items
            .entry(key.to_owned())
            .or_insert_with(|| Box::new(Item::new(now_ms)))
            .counter
            .add(messages, bytes);
    }

    fn view(&self, key: &str, now_ms: u64, of: impl Fn(&Counts) -> u64) -> Option<BrokerStatsData> {
        let items = self.items.read();
        items.get(key).map(|item| item.view(now_ms, of))
    }

    /// Calls `note` with messages and bytes of every key, in key order.
    fn read(&self, mut note: impl FnMut(&str, [u64; 2])) {
        // `note` runs after the lock is released, because counting a new key needs the lock.
        let read: Vec<(String, Counts)> = {
            let items = self.items.read();
            let read = items.iter();
            let read = read.map(|(key, item)| (key.clone(), item.counter.read()));
            read.collect()
        };
        for (key, counts) in &read {
            note(key, [counts.messages, counts.bytes]);
        }
    }

    fn remove(&self, is_gone: impl Fn(&str) -> bool) {
        self.read(|key, _| {
            if is_gone(key) {
                let mut items = self.items.write();
                items.remove(key);
            }
        });
    }

    fn sample(&self, tick: u64, now_ms: u64) {
        {
            let items = self.items.read();
            for item in items.values() {
                item.sample(tick, now_ms);
            }
        }
        if tick.is_multiple_of(DAY.every) {
            let mut items = self.items.write();
            items.retain(|_, item| !item.is_idle());
        }
    }
}

/// How a group has got messages.
#[derive(Clone, Copy, Debug)]
pub enum Delivery {
    Pull,
    Pop,
    /// A pop from the group's retries of the topic.
    PopRetry,
}

/// The broker's totals at a point in time.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    at_ms: u64,
    put: u64,
    /// Pulls that returned messages.
    found: u64,
    /// Pulls that returned no message.
    missed: u64,
    /// Messages returned by pulls.
    transferred: u64,
}

/// Past totals, and the totals at the last two midnights.
#[derive(Debug)]
struct Past {
    tick: u64,
    samples: VecDeque<Totals>,
    /// Local day of the last sample. Unit: days since 1970.
    day: u64,
    today_morning: Totals,
    yesterday_morning: Totals,
}

/// Rates over 10 s, 60 s and 600 s. Unit: 1/s.
pub type Rates = [f64; 3];

/// The counters of one broker process.
#[derive(Debug)]
pub struct Stats {
    pub longest_send: longest::Longest,
    pub longest_read: longest::Longest,
    stored: Item,
    pulled: Item,
    missed_pulls: AtomicU64,
    stored_by_topic: Table,
    /// Keyed by `topic@group`, as tools request it.
    pulled_by_group: Table,
    /// The same by [`Delivery`], if the metrics with RocketMQ's names are exported.
    delivered_by_group: [Table; 3],
    /// Messages that consumers sent back, with the same keys.
    returned_by_group: Table,
    /// Messages stored in a delay level. They also count for their real topic; tools request them under the
    /// topic of the delay levels.
    delayed: Item,
    /// Time of the last sample, so that counting does not read the clock. Unit: ms since the start of the
    /// process, as for all times here.
    sampled_ms: AtomicU64,
    past: Mutex<Past>,
}

impl Stats {
    /// Creates counters at zero.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        let birth = Totals {
            at_ms: now_ms,
            ..Totals::default()
        };
        Self {
            longest_send: longest::Longest::default(),
            longest_read: longest::Longest::default(),
            stored: Item::new(now_ms),
            pulled: Item::new(now_ms),
            missed_pulls: AtomicU64::new(0),
            stored_by_topic: Table::default(),
            pulled_by_group: Table::default(),
            delivered_by_group: Default::default(),
            returned_by_group: Table::default(),
            delayed: Item::new(now_ms),
            sampled_ms: AtomicU64::new(now_ms),
            past: Mutex::new(Past {
                tick: 0,
                samples: VecDeque::from([birth]),
                day: now_ms / MS_PER_DAY,
                today_morning: birth,
                yesterday_morning: birth,
            }),
        }
    }

    /// Counts a request that stored `messages` messages of `bytes` bytes in `topic`.
    pub fn message_stored(&self, topic: &str, messages: usize, bytes: usize) {
        let (messages, bytes) = (messages as u64, bytes as u64);
        self.stored.counter.add(messages, bytes);
        let now_ms = self.sampled_ms.load(Ordering::Relaxed);
        self.stored_by_topic.add(topic, messages, bytes, now_ms);
    }

    /// Counts a pull of `group` that returned `messages` messages. Zero messages count as a miss.
    pub fn messages_pulled(&self, group: &str, topic: &str, messages: usize, bytes: usize) {
        if messages == 0 {
            self.missed_pulls.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let (messages, bytes) = (messages as u64, bytes as u64);
        self.pulled.counter.add(messages, bytes);
        let now_ms = self.sampled_ms.load(Ordering::Relaxed);
        self.pulled_by_group
            .add(&group_key(group, topic), messages, bytes, now_ms);
    }

    /// Counts messages and bytes that a group has got, for [`Self::delivered_to_groups`].
    pub fn messages_delivered(
        &self,
        delivery: Delivery,
        (group, topic): (&str, &str),
        [messages, bytes]: [usize; 2],
    ) {
        if messages > 0 {
            let now_ms = self.sampled_ms.load(Ordering::Relaxed);
            let table = &self.delivered_by_group[delivery as usize];
            table.add(
                &group_key(group, topic),
                messages as u64,
                bytes as u64,
                now_ms,
            );
        }
    }

    /// Calls `note` with each group and topic, and their messages and bytes.
    pub fn delivered_to_groups(
        &self,
        delivery: Delivery,
        mut note: impl FnMut(&str, &str, [u64; 2]),
    ) {
        self.delivered_by_group[delivery as usize].read(|key, counts| {
            if let Some((topic, group)) = key.split_once('@') {
                note(group, topic, counts);
            }
        });
    }

    /// Counts a message of `topic` that a consumer of `group` sent back.
    pub fn message_returned(&self, group: &str, topic: &str) {
        let now_ms = self.sampled_ms.load(Ordering::Relaxed);
        self.returned_by_group
            .add(&group_key(group, topic), 1, 0, now_ms);
    }

    /// Drops the counters of groups that are gone. Others stay until they have been idle for a day.
    pub fn forget_groups(&self, is_gone: impl Fn(&str) -> bool) {
        let tables = [&self.pulled_by_group, &self.returned_by_group];
        for table in tables.into_iter().chain(&self.delivered_by_group) {
            table.remove(|key| key.split_once('@').is_some_and(|(_, group)| is_gone(group)));
        }
    }

    /// Counts a message of `bytes` bytes that was stored in a delay level.
    pub fn message_delayed(&self, bytes: usize) {
        self.delayed.counter.add(1, bytes as u64);
    }

    /// Returns the counter that tools request as `name` for `key`, if it exists.
    pub fn view(&self, name: &str, key: &str, now_ms: u64) -> Option<BrokerStatsData> {
        let messages = |counts: &Counts| counts.messages;
        let bytes = |counts: &Counts| counts.bytes;
        match name {
            "TOPIC_PUT_NUMS" if key == SCHEDULE_TOPIC => Some(self.delayed.view(now_ms, messages)),
            "TOPIC_PUT_SIZE" if key == SCHEDULE_TOPIC => Some(self.delayed.view(now_ms, bytes)),
            "TOPIC_PUT_NUMS" => self.stored_by_topic.view(key, now_ms, messages),
            "TOPIC_PUT_SIZE" => self.stored_by_topic.view(key, now_ms, bytes),
            "GROUP_GET_NUMS" => self.pulled_by_group.view(key, now_ms, messages),
            "GROUP_GET_SIZE" => self.pulled_by_group.view(key, now_ms, bytes),
            "SNDBCK_PUT_NUMS" => self.returned_by_group.view(key, now_ms, messages),
            "BROKER_PUT_NUMS" => Some(self.stored.view(now_ms, messages)),
            "BROKER_GET_NUMS" => Some(self.pulled.view(now_ms, messages)),
            _ => None,
        }
    }

    /// Returns the messages per second stored in `topic` over the last minute.
    pub fn topic_put_tps(&self, topic: &str, now_ms: u64) -> f64 {
        self.view("TOPIC_PUT_NUMS", topic, now_ms)
            .map_or(0.0, |data| data.stats_minute.tps)
    }

    /// Returns the messages per second that `group` pulled from `topic` over the last minute.
    pub fn group_get_tps(&self, group: &str, topic: &str, now_ms: u64) -> f64 {
        self.view("GROUP_GET_NUMS", &group_key(group, topic), now_ms)
            .map_or(0.0, |data| data.stats_minute.tps)
    }

    /// Calls `note` with messages and bytes stored in each topic.
    pub fn stored_in_topics(&self, note: impl FnMut(&str, [u64; 2])) {
        self.stored_by_topic.read(note);
    }

    /// Returns each topic with its messages and bytes, and how many messages were longer than each of [`SIZE_BOUNDS`].
    pub fn sizes_in_topics(&self) -> Vec<(String, [u64; 2], [u64; SIZE_BOUNDS.len()])> {
        let items = self.stored_by_topic.items.read();
        let read = items.iter().map(|(topic, item)| {
            let longer = item
                .counter
                .longer
                .each_ref()
                .map(|count| count.load(Ordering::Relaxed));
            let counts = item.counter.read();
            (topic.clone(), [counts.messages, counts.bytes], longer)
        });
        read.collect()
    }

    /// Calls `note` with messages and bytes that each group has pulled from each topic: group, topic, counts.
    pub fn pulled_by_groups(&self, mut note: impl FnMut(&str, &str, [u64; 2])) {
        self.pulled_by_group.read(|key, counts| {
            // No topic has an @ in its name.
            if let Some((topic, group)) = key.split_once('@') {
                note(group, topic, counts);
            }
        });
    }

    /// Returns the totals for the runtime information.
    pub fn summary(&self, now_ms: u64) -> Summary {
        // In this order, so that no sample is ahead of the current value.
        let past = lock(&self.past);
        let now = self.totals(now_ms);
        let rates = |of: fn(&Totals) -> u64| {
            [10_000, 60_000, 600_000].map(|span_ms| {
                let first = past.before(now_ms.saturating_sub(span_ms));
                rate(of(&now) - of(&first), first.at_ms, now_ms)
            })
        };
        Summary {
            put_messages: now.put,
            put_bytes: self.stored.counter.read().bytes,
            put_today_morning: past.today_morning.put,
            put_yesterday_morning: past.yesterday_morning.put,
            get_messages: now.transferred,
            get_today_morning: past.today_morning.transferred,
            get_yesterday_morning: past.yesterday_morning.transferred,
            put_rates: rates(|totals| totals.put),
            found_rates: rates(|totals| totals.found),
            missed_rates: rates(|totals| totals.missed),
            pull_rates: rates(|totals| totals.found + totals.missed),
            transferred_rates: rates(|totals| totals.transferred),
        }
    }

    /// Takes the sample of one second. `day` is the number of the local day.
    pub fn sample(&self, now_ms: u64, day: u64) {
        self.sampled_ms.store(now_ms, Ordering::Relaxed);
        let totals = self.totals(now_ms);
        let tick = {
            let mut past = lock(&self.past);
            past.tick += 1;
            push(&mut past.samples, TOTAL_SAMPLES, totals);
            if past.day != day {
                past.day = day;
                past.yesterday_morning = past.today_morning;
                past.today_morning = totals;
            }
            past.tick
        };
        if tick.is_multiple_of(MINUTE.every) {
            self.stored.sample(tick, now_ms);
            self.pulled.sample(tick, now_ms);
            self.stored_by_topic.sample(tick, now_ms);
            self.pulled_by_group.sample(tick, now_ms);
            for table in &self.delivered_by_group {
                table.sample(tick, now_ms);
            }
            self.returned_by_group.sample(tick, now_ms);
            self.delayed.sample(tick, now_ms);
        }
    }

    fn totals(&self, at_ms: u64) -> Totals {
        let pulled = self.pulled.counter.read();
        Totals {
            at_ms,
            put: self.stored.counter.read().messages,
            found: pulled.times,
            missed: self.missed_pulls.load(Ordering::Relaxed),
            transferred: pulled.messages,
        }
    }
}

impl Past {
    /// Returns the newest sample taken at or before `at_ms`, or else the oldest one.
    fn before(&self, at_ms: u64) -> Totals {
        let after = self.samples.partition_point(|totals| totals.at_ms <= at_ms);
        self.samples
            .get(after.saturating_sub(1))
            .copied()
            .unwrap_or_default()
    }
}

/// Returns the key of a group's counters for a topic.
fn group_key(group: &str, topic: &str) -> String {
    format!("{topic}@{group}")
}

fn push<T>(ring: &mut VecDeque<T>, most: usize, sample: T) {
    if ring.len() >= most {
        ring.pop_front();
    }
    ring.push_back(sample);
}

fn ratio(sum: u64, parts: u64) -> f64 {
    if parts == 0 {
        0.0
    } else {
        sum as f64 / parts as f64
    }
}

/// Returns `sum` per second.
fn rate(sum: u64, from_ms: u64, to_ms: u64) -> f64 {
    ratio(sum.saturating_mul(1000), to_ms.saturating_sub(from_ms))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
#[path = "stats_test.rs"]
mod tests;
