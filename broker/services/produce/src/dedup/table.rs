//! The addresses of recent messages, by topic and the hash of their key. Times are arguments.
//!
//! Keys are kept in generations, which are dropped whole, so a key needs no time or place in a list of its own.

use std::collections::{BTreeMap, VecDeque};

use foldhash::{HashMap, HashSet};
use raftmq_node::local::time::TOLERANCE_MS;

use super::Keys;

/// A generation takes this part of the most keys, or of its topic's window.
const GENERATIONS: usize = 8;

/// A stored message with a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub hash: u64,
    pub address: u64,
    /// Unit: ms since 1970.
    pub stored_ms: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// The address of the newest message with each key.
    Candidates(Vec<Option<u64>>),
    /// A command with one of the keys is on its way, or the table is not up to date for this term or topic.
    NotYet,
}

#[derive(Debug, Default)]
pub(super) struct KeyTable {
    /// The term in which this member leads and has indexed all earlier ones.
    term: Option<u64>,
    topics: BTreeMap<String, TopicKeys>,
}

#[derive(Debug, Default)]
struct TopicKeys {
    window_ms: u64,
    /// Oldest first.
    generations: VecDeque<Generation>,
    /// Keys of commands that were proposed in this term, and are not indexed yet.
    pending: HashSet<u64>,
    /// Keys of earlier messages may be missing. Unit: ms since 1970.
    complete_since_ms: u64,
}

#[derive(Debug)]
struct Generation {
    addresses: HashMap<u64, u64>,
    oldest_ms: u64,
    newest_ms: u64,
}

impl Generation {
    fn new(at_ms: u64) -> Self {
        Self {
            addresses: HashMap::default(),
            oldest_ms: at_ms,
            newest_ms: at_ms,
        }
    }

    fn takes(&self, seen: Seen, window_ms: u64, keys_max: usize) -> bool {
        let span_ms = self.newest_ms.max(seen.stored_ms) - self.oldest_ms.min(seen.stored_ms);
        self.addresses.len() < keys_max.div_ceil(GENERATIONS)
            && span_ms <= window_ms / GENERATIONS as u64
    }

    fn extend_to(&mut self, at_ms: u64) {
        (self.oldest_ms, self.newest_ms) = (self.oldest_ms.min(at_ms), self.newest_ms.max(at_ms));
    }
}

impl TopicKeys {
    fn count(&self) -> usize {
        self.generations.iter().map(|one| one.addresses.len()).sum()
    }

    fn address(&self, hash: u64) -> Option<u64> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find_map(|one| one.addresses.get(&hash).copied())
    }

    fn drop_oldest(&mut self) -> usize {
        let Some(oldest) = self.generations.pop_front() else {
            return 0;
        };
        self.complete_since_ms = self.complete_since_ms.max(oldest.newest_ms);
        oldest.addresses.len()
    }
}

impl KeyTable {
    /// Makes these the topics with a window. A new one has the keys from `now_ms` on.
    pub(super) fn set_windows(&mut self, windows: &BTreeMap<String, u64>, now_ms: u64) {
        self.topics.retain(|name, _| windows.contains_key(name));
        for (name, window_ms) in windows {
            let new = || TopicKeys {
                complete_since_ms: now_ms,
                ..TopicKeys::default()
            };
            self.topics
                .entry(name.clone())
                .or_insert_with(new)
                .window_ms = *window_ms;
        }
    }

    pub(super) fn set_term(&mut self, term: Option<u64>) {
        if std::mem::replace(&mut self.term, term) != term {
            self.forget_pending();
        }
    }

    pub(super) fn forget_pending(&mut self) {
        for topic in self.topics.values_mut() {
            topic.pending = HashSet::default();
        }
    }

    /// Adds messages that are newer than all others, oldest first.
    pub(super) fn add_newer(&mut self, topic: &str, messages: &[Seen], keys_max: usize) {
        let Some(topic) = self.topics.get_mut(topic) else {
            return;
        };
        for seen in messages {
            topic.pending.remove(&seen.hash);
            if !topic
                .generations
                .back()
                .is_some_and(|last| last.takes(*seen, topic.window_ms, keys_max))
            {
                // A table that grows moves all of its keys.
                let expected = topic
                    .generations
                    .back()
                    .map_or(0, |last| last.addresses.len());
                let mut next = Generation::new(seen.stored_ms);
                next.addresses.reserve(expected);
                topic.generations.push_back(next);
            }
            if let Some(last) = topic.generations.back_mut() {
                last.addresses.insert(seen.hash, seen.address);
                last.extend_to(seen.stored_ms);
            }
        }
    }

    /// Adds messages that are older than all others, oldest first. With them the keys are complete since `since_ms`.
    pub(super) fn add_older(
        &mut self,
        topic: &str,
        messages: &[Seen],
        since_ms: u64,
        keys_max: usize,
    ) {
        let Some(topic) = self.topics.get_mut(topic) else {
            return;
        };
        for seen in messages.iter().rev() {
            if !topic
                .generations
                .front()
                .is_some_and(|first| first.takes(*seen, topic.window_ms, keys_max))
            {
                topic
                    .generations
                    .push_front(Generation::new(seen.stored_ms));
            }
            if let Some(first) = topic.generations.front_mut() {
                first.addresses.entry(seen.hash).or_insert(seen.address);
                first.extend_to(seen.stored_ms);
            }
        }
        topic.complete_since_ms = topic.complete_since_ms.min(since_ms);
    }

    /// Drops the keys that have left their window, and then the oldest of the topics with the most. Returns whether the
    /// table was too full.
    pub(super) fn trim(&mut self, now_ms: u64, keys_max: usize) -> bool {
        for topic in self.topics.values_mut() {
            let since_ms = now_ms.saturating_sub(topic.window_ms);
            // Stamped by a clock that was ahead: they would count again when their time has come.
            let before = topic.generations.len();
            topic
                .generations
                .retain(|one| one.newest_ms <= now_ms + TOLERANCE_MS);
            if topic.generations.len() < before || topic.complete_since_ms > now_ms {
                topic.complete_since_ms = now_ms;
            }
            while topic
                .generations
                .front()
                .is_some_and(|first| first.newest_ms < since_ms)
            {
                topic.drop_oldest();
            }
        }
        let mut count: usize = self.topics.values().map(TopicKeys::count).sum();
        let is_full = count > keys_max;
        while count > keys_max
            && let Some(largest) = self.topics.values_mut().max_by_key(|topic| topic.count())
        {
            count -= largest.drop_oldest();
        }
        is_full
    }

    /// Returns each topic with its number of keys, and the time for which it has all. Unit: ms.
    pub(super) fn coverage(&self, now_ms: u64) -> impl Iterator<Item = (&str, usize, u64)> {
        self.topics.iter().map(move |(name, topic)| {
            let covered_ms = now_ms.saturating_sub(topic.complete_since_ms);
            (
                name.as_str(),
                topic.count(),
                covered_ms.min(topic.window_ms),
            )
        })
    }

    fn decidable(&self, term: u64, keys: &Keys) -> Option<&TopicKeys> {
        let topic = self
            .topics
            .get(&keys.topic)
            .filter(|_| self.term == Some(term))?;
        (!keys.hashes.iter().any(|hash| topic.pending.contains(hash))).then_some(topic)
    }

    pub(super) fn lookup(&self, term: u64, keys: &Keys) -> Lookup {
        self.decidable(term, keys).map_or(Lookup::NotYet, |topic| {
            Lookup::Candidates(
                keys.hashes
                    .iter()
                    .map(|hash| topic.address(*hash))
                    .collect(),
            )
        })
    }

    /// Marks keys as pending, if they have no other candidates than those that were `compared`.
    pub(super) fn claim(&mut self, term: u64, keys: &Keys, compared: &[Option<u64>]) -> bool {
        let is_free = self.decidable(term, keys).is_some_and(|topic| {
            let mut hashes = keys.hashes.iter().enumerate();
            hashes.all(|(at, hash)| topic.address(*hash) == compared.get(at).copied().flatten())
        });
        if is_free && let Some(topic) = self.topics.get_mut(&keys.topic) {
            topic.pending.extend(&keys.hashes);
        }
        is_free
    }

    pub(super) fn release(&mut self, keys: &Keys) {
        if let Some(topic) = self.topics.get_mut(&keys.topic) {
            for hash in &keys.hashes {
                topic.pending.remove(hash);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_MS: u64 = 80_000;

    fn table() -> KeyTable {
        let mut table = KeyTable::default();
        let windows = ["busy", "quiet"].map(|topic| (topic.to_owned(), WINDOW_MS));
        table.set_windows(&windows.into(), 0);
        table.set_term(Some(1));
        table
    }

    fn key(topic: &str, hash: u64) -> Keys {
        Keys {
            topic: topic.to_owned(),
            hashes: vec![hash],
        }
    }

    /// A message whose address is its store time.
    fn seen(hash: u64, stored_ms: u64) -> Seen {
        Seen {
            hash,
            address: stored_ms,
            stored_ms,
        }
    }

    fn found(address: Option<u64>) -> Lookup {
        Lookup::Candidates(vec![address])
    }

    #[test]
    fn a_repeat_waits_until_the_first_send_is_indexed_or_has_failed_or_its_term_has_ended() {
        let (mut table, key) = (table(), key("busy", 7));
        assert!(table.claim(1, &key, &[]) && !table.claim(1, &key, &[]));
        assert_eq!(table.lookup(1, &key), Lookup::NotYet);
        table.release(&key);
        assert!(table.claim(1, &key, &[]) && !table.claim(2, &key, &[]));
        table.set_term(Some(2));
        assert!(table.claim(2, &key, &[]));
        table.add_newer("busy", &[seen(7, 5)], 100);
        assert_eq!(table.lookup(2, &key), found(Some(5)));
        assert!(!table.claim(2, &key, &[]) && table.claim(2, &key, &[Some(5)]));
    }

    #[test]
    fn the_newest_message_of_a_key_counts_in_whatever_order_the_log_is_read() {
        let mut table = table();
        table.add_newer("busy", &[seen(1, 50_000), seen(1, 50_001)], 100);
        table.add_older(
            "busy",
            &[seen(1, 9), seen(2, 10), seen(2, 11), seen(1, 49_999)],
            9,
            100,
        );
        assert_eq!(table.lookup(1, &key("busy", 1)), found(Some(50_001)));
        assert_eq!(table.lookup(1, &key("busy", 2)), found(Some(11)));
        assert!(!table.trim(WINDOW_MS + 12, 100));
        assert_eq!(table.lookup(1, &key("busy", 2)), found(None));
    }

    #[test]
    fn keys_that_were_stamped_ahead_are_forgotten() {
        let mut table = table();
        table.add_newer("busy", &[seen(1, 10), seen(2, 3_600_000)], 100);
        table.trim(20, 100);
        assert_eq!(table.lookup(1, &key("busy", 1)), found(Some(10)));
        assert_eq!(table.lookup(1, &key("busy", 2)), found(None));
    }

    #[test]
    fn a_full_table_shortens_the_window_of_the_topic_that_fills_it() {
        let mut table = table();
        table.add_newer("quiet", &[seen(0, 1)], 80);
        table.add_newer(
            "busy",
            &Vec::from_iter((1..=200).map(|at| seen(at, at))),
            80,
        );
        assert!(table.trim(200, 80));
        assert_eq!(
            Vec::from_iter(table.coverage(200)),
            [("busy", 70, 70), ("quiet", 1, 200)]
        );
        assert_eq!(table.lookup(1, &key("busy", 130)), found(None));
        assert_eq!(table.lookup(1, &key("busy", 131)), found(Some(131)));
    }
}
