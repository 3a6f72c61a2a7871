//! Object storage in memory, with every freedom that `raftmq_host::bucket` leaves: a call that fails may have taken
//! effect or take it later, a failed deletion may be done in part, and a listing is read in pages.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use raftmq_host::bucket::{Bucket, Listed};
use tokio::time::sleep;

use super::net::HostId;
use super::node::BEGIN_MS;
use super::random::Random;

/// Shortest way to the bucket: more than a step of a fast clock, so that a process that has ended writes nothing.
/// Unit: ms.
const WAY_MS: u64 = 5;
/// Longest delay of a slow bucket. Unit: ms.
const SLOW_MS: u64 = 1_500;
/// Time after which a call that hangs fails. Unit: ms.
const TIMEOUT_MS: u64 = 15_000;
/// Longest time after which a failed call takes effect. Unit: ms.
const LATE_MS: u64 = 30_000;
/// Most pages of a listing.
const PAGES_MAX: u64 = 4;

/// What is wrong with the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// Every call fails, without an effect.
    Outage,
    /// Some calls fail, before or after their effect.
    Errors,
    /// Calls, and the pages of listings, take long.
    Slow,
    /// Some calls end only with a timeout, before or after their effect.
    Hangs,
    /// Some calls fail, and take effect later.
    Late,
}

impl Trouble {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Outage,
        Self::Errors,
        Self::Slow,
        Self::Hangs,
        Self::Late,
    ];
}

/// The course of one call.
#[derive(Debug, Clone, Copy)]
struct Fate {
    /// Duration of the way there, of each page, and of the way back.
    way: Duration,
    /// When it takes effect after its arrival; `None`: never. Unit: ms.
    effect_ms: Option<u64>,
    /// After how long it fails; `None` if it succeeds.
    fails: Option<Duration>,
}

#[derive(Debug, Clone)]
enum Change {
    Put(String, Bytes),
    Delete(String),
}

/// A bucket; clones share it.
#[derive(Debug, Clone)]
pub struct SimBucket {
    inner: Arc<Mutex<Inner>>,
    /// The machine that calls.
    host: HostId,
}

#[derive(Debug)]
struct Inner {
    /// Content, and when it was written. Unit: ms since 1970.
    objects: BTreeMap<String, (Bytes, u64)>,
    /// Simulated time. Unit: ms.
    now_ms: u64,
    random: Random,
    /// The trouble, and the only machine that has it, if not all do.
    trouble: Option<(Trouble, Option<HostId>)>,
    /// Changes by the time at which they take effect, and a random number.
    late: BTreeMap<(u64, u64), Change>,
    /// Writes to keys with one of these texts fail, and wait in `held`.
    holds: Vec<String>,
    held: Vec<(String, Bytes)>,
    /// Keys whose upload has begun, each with the simulated time.
    begun: Vec<(u64, String)>,
    /// Number of changes outside of the folders with slices.
    meta_changes: u64,
    /// Checksum of all changes and their times.
    trace: u32,
    problems: Vec<String>,
}

/// Returns what must be equal in two versions of an object. Two leaders may both describe the first timeline of their
/// log, each with the time of its own clock.
fn essence<'a>(key: &str, content: &'a [u8]) -> Vec<&'a [u8]> {
    if !key.contains("/timelines/") {
        return vec![content];
    }
    let lines = content.split(|byte| *byte == b'\n');
    let is_time = |line: &[u8]| line.trim_ascii_start().starts_with(b"\"createdMs\"");
    lines.filter(|line| !is_time(line)).collect()
}

impl Inner {
    /// B1: an object is never replaced by other content.
    fn apply(&mut self, change: Change) {
        let (Change::Put(key, _) | Change::Delete(key)) = &change;
        tracing::debug!(key, put = matches!(change, Change::Put(..)), "bucket");
        self.meta_changes += u64::from(!key.contains("/log/"));
        self.trace = crc32c::crc32c_append(self.trace, key.as_bytes());
        self.trace = crc32c::crc32c_append(self.trace, &self.now_ms.to_le_bytes());
        match change {
            Change::Delete(key) => drop(self.objects.remove(&key)),
            Change::Put(key, content) => {
                if let Some((old, _)) = self.objects.get(&key)
                    && essence(&key, old) != essence(&key, &content)
                {
                    let problem = format!("B1: {key} gets other content at {} ms", self.now_ms);
                    self.problems.push(problem);
                }
                self.objects.insert(key, (content, BEGIN_MS + self.now_ms));
            }
        }
    }

    fn fate(&mut self, host: HostId) -> Fate {
        let random = &mut self.random;
        let mut fate = Fate {
            way: Duration::from_millis(WAY_MS + random.below(2 * WAY_MS)),
            effect_ms: Some(0),
            fails: None,
        };
        let is_meant = |(_, only): &(Trouble, Option<HostId>)| only.is_none_or(|only| only == host);
        let Some((trouble, _)) = self.trouble.filter(is_meant) else {
            return fate;
        };
        let perhaps = random.once_in(2).then_some(0);
        let (effect_ms, fails_ms) = match trouble {
            Trouble::Outage => (None, 0),
            Trouble::Slow => {
                fate.way += Duration::from_millis(random.below(SLOW_MS));
                return fate;
            }
            _ if !random.once_in(3) => return fate,
            Trouble::Errors => (perhaps, 0),
            Trouble::Hangs => (perhaps, TIMEOUT_MS),
            Trouble::Late => (Some(1 + random.below(LATE_MS)), random.below(SLOW_MS)),
        };
        Fate {
            effect_ms,
            fails: Some(Duration::from_millis(fails_ms)),
            ..fate
        }
    }

    fn arrive(&mut self, mut changes: Vec<Change>, fate: Fate) {
        if fate.fails.is_some() && changes.len() > 1 {
            changes.retain(|_| self.random.once_in(2));
        }
        for change in changes {
            match fate.effect_ms {
                None => {}
                Some(0) => self.apply(change),
                Some(ms) => {
                    let place = (self.now_ms + ms, self.random.number());
                    self.late.insert(place, change);
                }
            }
        }
    }

    /// Returns the objects whose names after `prefix` are in a range.
    fn page(&self, prefix: &str, names: &Range<String>) -> Vec<Listed> {
        let objects = self.objects.range(format!("{prefix}{}", names.start)..);
        let named = objects.map_while(|(key, object)| Some((key.strip_prefix(prefix)?, object)));
        named
            .take_while(|(name, _)| *name < names.end.as_str())
            .map(|(name, (content, stored_ms))| Listed {
                name: name.to_owned(),
                bytes: content.len() as u64,
                stored_ms: *stored_ms,
            })
            .collect()
    }
}

impl SimBucket {
    /// Creates an empty bucket without trouble.
    pub fn new(seed: u64) -> Self {
        let inner = Inner {
            objects: BTreeMap::new(),
            now_ms: 0,
            random: Random::new(seed),
            trouble: None,
            late: BTreeMap::new(),
            holds: Vec::new(),
            held: Vec::new(),
            begun: Vec::new(),
            meta_changes: 0,
            trace: 0,
            problems: Vec::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(inner)),
            host: 0,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a panic ends the simulation")
    }

    /// Returns the same bucket, as a machine reaches it.
    pub fn seen_from(&self, host: HostId) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            host,
        }
    }

    /// Returns an independent copy of the objects, without trouble.
    pub fn frozen(&self) -> Self {
        let (own, copy) = (self.lock(), Self::new(0));
        copy.lock().objects.clone_from(&own.objects);
        copy.lock().now_ms = own.now_ms;
        copy
    }

    /// Advances its clock, and carries out the late changes that are due.
    pub fn advance_to(&self, now_ms: u64) {
        let mut inner = self.lock();
        inner.now_ms = inner.now_ms.max(now_ms);
        while let Some(entry) = inner.late.first_entry().filter(|due| due.key().0 <= now_ms) {
            let change = entry.remove();
            inner.apply(change);
        }
    }

    /// Returns its clock. Unit: ms since 1970.
    pub fn clock_ms(&self) -> u64 {
        BEGIN_MS + self.lock().now_ms
    }

    /// Begins a trouble for one machine, or for all.
    pub fn trouble(&self, trouble: Trouble, only: Option<HostId>) {
        self.lock().trouble = Some((trouble, only));
    }

    /// Ends the trouble. Late changes still take effect.
    pub fn heal(&self) {
        self.lock().trouble = None;
    }

    /// Makes writes fail whose keys contain this text. They take effect with [`Self::release`].
    pub fn hold(&self, part: &str) {
        self.lock().holds.push(part.to_owned());
    }

    /// Lets new writes of this kind pass, while those that were held go on waiting.
    pub fn let_pass(&self, part: &str) {
        self.lock().holds.retain(|other| other != part);
    }

    /// Carries out the held writes whose keys contain this text, and returns their number.
    pub fn release(&self, part: &str) -> usize {
        let mut inner = self.lock();
        let due = inner.held.extract_if(.., |(key, _)| key.contains(part));
        let due: Vec<Change> = due
            .map(|(key, content)| Change::Put(key, content))
            .collect();
        let count = due.len();
        due.into_iter().for_each(|change| inner.apply(change));
        count
    }

    /// Returns the keys that contain a text, each with the time of its write. Unit: ms since 1970.
    pub fn keys(&self, part: &str) -> Vec<(String, u64)> {
        let inner = self.lock();
        let found = inner.objects.iter().filter(|(key, _)| key.contains(part));
        found.map(|(key, (_, ms))| (key.clone(), *ms)).collect()
    }

    /// Deletes the objects whose keys contain a text, as a person would; returns their number.
    pub fn remove(&self, part: &str) -> usize {
        let mut inner = self.lock();
        let gone = inner.objects.extract_if(.., |key, _| key.contains(part));
        gone.count()
    }

    /// Returns the keys whose upload has begun since the last call, each with the simulated time.
    pub fn take_begun(&self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.lock().begun)
    }

    /// Returns the number of changes to other objects than slices, and the number of all objects.
    pub fn counts(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.meta_changes, inner.objects.len() as u64)
    }

    /// Returns a checksum of all changes and their times: the same for equal runs.
    pub fn trace(&self) -> u32 {
        self.lock().trace
    }

    /// Returns the violations since the last call.
    pub fn take_problems(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().problems)
    }

    /// Takes the way to the bucket.
    async fn call(&self) -> Fate {
        let fate = self.lock().fate(self.host);
        sleep(fate.way).await;
        fate
    }
}

/// Takes the way back.
async fn answer<T>(fate: Fate, result: T) -> io::Result<T> {
    sleep(fate.way + fate.fails.unwrap_or_default()).await;
    match fate.fails {
        None => Ok(result),
        Some(_) => Err(io::Error::other("a simulated failure")),
    }
}

impl Bucket for SimBucket {
    fn put(&self, key: String, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let now_ms = self.lock().now_ms;
            self.lock().begun.push((now_ms, key.clone()));
            let mut fate = self.call().await;
            if self.lock().holds.iter().any(|part| key.contains(part)) {
                self.lock().held.push((key, content));
                fate.fails = Some(Duration::ZERO);
            } else {
                self.lock().arrive(vec![Change::Put(key, content)], fate);
            }
            answer(fate, ()).await
        })
    }

    fn get(&self, key: String) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async move {
            let fate = self.call().await;
            let found = self.lock().objects.get(&key).cloned();
            answer(fate, found.map(|(content, _)| content)).await
        })
    }

    fn list(
        &self,
        folder: String,
        mut names: Range<String>,
    ) -> BoxFuture<'_, io::Result<Vec<Listed>>> {
        Box::pin(async move {
            let (fate, prefix) = (self.call().await, format!("{folder}/"));
            let mut listing = Vec::new();
            let pages = 1 + self.lock().random.below(PAGES_MAX);
            for _ in 1..pages {
                let mut page = self.lock().page(&prefix, &names);
                page.truncate(self.lock().random.below(page.len() as u64 + 1) as usize);
                if let Some(last) = page.last() {
                    names.start = format!("{}\0", last.name);
                }
                listing.append(&mut page);
                sleep(fate.way).await;
            }
            listing.append(&mut self.lock().page(&prefix, &names));
            answer(fate, listing).await
        })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let fate = self.call().await;
            let changes = keys.into_iter().map(Change::Delete).collect();
            self.lock().arrive(changes, fate);
            answer(fate, ()).await
        })
    }

    fn folders(&self, _folder: String) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join;

    use super::*;

    async fn put(bucket: &SimBucket, key: &str, content: &'static str) -> bool {
        bucket.put(key.to_owned(), content.into()).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_that_gets_other_content_is_found() {
        let bucket = SimBucket::new(1);
        for (key, content, problems) in [
            ("b/log/1", "a", 0),
            ("b/log/1", "a", 0),
            ("b/log/1", "b", 1),
            ("b/timelines/1", "a\n \"createdMs\": 1", 0),
            ("b/timelines/1", "a\n \"createdMs\": 2", 0),
            ("b/timelines/1", "b\n \"createdMs\": 2", 1),
        ] {
            assert!(put(&bucket, key, content).await);
            assert_eq!(bucket.take_problems().len(), problems, "{key} {content}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_failed_may_take_effect_later() {
        let bucket = SimBucket::new(1);
        bucket.trouble(Trouble::Late, None);
        let mut done = 0;
        for key in 0..20 {
            done += usize::from(put(&bucket, &key.to_string(), "").await);
        }
        assert!(done < 20 && bucket.keys("").len() == done);
        bucket.advance_to(LATE_MS);
        assert_eq!(bucket.keys("").len(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_may_miss_both_an_object_and_the_one_that_replaces_it() {
        let mut missed = 0;
        for seed in 0..100 {
            let bucket = SimBucket::new(seed);
            for key in ["f/b", "f/c", "g/b"] {
                put(&bucket, key, "").await;
            }
            let replace = async {
                put(&bucket, "f/a", "").await;
                bucket.remove("f/c");
            };
            let listing = bucket.list("f".to_owned(), String::new().."z".to_owned());
            let listing = join(listing, replace).await.0.unwrap();
            let names: String = listing.into_iter().map(|listed| listed.name).collect();
            assert!(["bc", "abc", "ab", "b"].contains(&&*names), "{names}");
            missed += u32::from(names == "b");
        }
        assert!(missed > 0);
    }
}
