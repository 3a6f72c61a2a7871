//! One watch: lists a kind, follows its changes, and records whether its cache can be believed.
//!
//! kube's watcher does not tell when a watch works again, and a single object that it cannot decode fails its whole
//! list. Here every failure leads to a new list, so a cache that counts as current has missed nothing.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::{AsyncBufReadExt as _, SinkExt as _, Stream, StreamExt as _, pin_mut, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta};
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::Request;
use kube::core::error_boundary::InvalidObject;
use kube::runtime::reflector::{self, ObjectRef, store::Writer};
use kube::runtime::watcher::Event;
use kube::{Client, Resource, ResourceExt as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cache::{Members, Part, Phase, WatchState};
use crate::metrics::Metrics;

/// Time after which the API server ends a watch, which is then reopened. Unit: seconds.
const WATCH_SECONDS: u32 = 30;
/// Longest wait for an answer or an event. So long can a connection that has died silently go unnoticed.
const SILENCE_MAX: Duration = Duration::from_secs(WATCH_SECONDS as u64 + 5);

/// Number of objects per page of a list.
const PAGE_SIZE: u32 = 100;

/// Bounds of the back-off after a failure. An operator that has outlived its API server misses new pods meanwhile.
const RETRY_MIN: Duration = Duration::from_millis(200);
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(5);

/// Status with which the API server asks for a new list.
const GONE: u16 = 410;
/// Status with which it asks for patience. It gives that to the first watch of a kind, while it fills its own cache.
const TOO_MANY_REQUESTS: u16 = 429;

/// A kind that can be watched.
pub(crate) trait Watched:
    Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}

impl<K> Watched for K where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
}

/// Which objects of a kind are kept, and in what form.
pub(crate) struct Selection<K> {
    pub(crate) labels: Option<&'static str>,
    pub(crate) trim: fn(&mut K),
    /// Returns what is kept of an object that cannot be decoded, if the type has room for that.
    pub(crate) salvage: fn(InvalidObject) -> Option<K>,
}

/// What has happened to a cache.
#[derive(Debug)]
pub(crate) enum Change<K> {
    Applied(K),
    Deleted(K),
    /// The first list has arrived, or a later one with other contents.
    Listed,
    /// The cache can be believed again, or no longer.
    State,
}

/// Returns the cache of a kind in one namespace or in all, and the endless stream that fills it while it is polled.
pub(crate) fn follow<K: Watched>(
    client: Client,
    namespace: Option<String>,
    selection: Selection<K>,
    metrics: Arc<Metrics>,
) -> (Part<K>, impl Stream<Item = Change<K>> + Send) {
    let (store, writer) = reflector::store();
    let (state, receiver) = watch::channel(WatchState::new(Phase::Listing));
    let part = Part {
        namespace,
        store,
        members: Members::default(),
        state: receiver,
    };
    let (changes, received) = mpsc::channel(0);
    let watch = Watch {
        client,
        request: Request::new(K::url_path(&(), part.namespace.as_deref())),
        selection,
        part: part.clone(),
        writer,
        state,
        changes,
        metrics,
        failures: 0,
    };
    let running = stream::once(watch.run()).map(|never| match never {});
    (part, stream::select(received, running))
}

/// Why a list or a watch has ended.
enum Failure {
    /// The version to continue from is too old, which is no fault.
    Expired,
    /// A fault only if it happens again.
    Busy(String),
    Refused(String),
    Unanswered(String),
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if status.code == GONE => Self::Expired,
            kube::Error::Api(status) if status.code == TOO_MANY_REQUESTS => {
                Self::Busy(status.message)
            }
            kube::Error::Api(status) => Self::Refused(status.message),
            other => Self::Unanswered(other.to_string()),
        }
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::Unanswered(format!("the answer cannot be decoded: {error}"))
    }
}

async fn in_time<T>(answer: impl Future<Output = T>) -> Result<T, Failure> {
    let answer = timeout(SILENCE_MAX, answer).await;
    answer.map_err(|_| Failure::Unanswered("the API server does not answer".to_owned()))
}

#[derive(Deserialize)]
struct Page<T> {
    metadata: ListMeta,
    items: Option<Vec<T>>,
}

/// The part of an object that can always be decoded. It has no times, which may be out of range.
#[derive(Deserialize)]
struct Head {
    metadata: Identity,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    namespace: Option<String>,
    name: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    labels: Option<BTreeMap<String, String>>,
}

impl Head {
    fn invalid(self, error: &serde_json::Error) -> InvalidObject {
        let Self { metadata } = self;
        InvalidObject {
            error: error.to_string(),
            metadata: ObjectMeta {
                namespace: metadata.namespace,
                name: metadata.name,
                uid: metadata.uid,
                resource_version: metadata.resource_version,
                labels: metadata.labels,
                ..ObjectMeta::default()
            },
        }
    }
}

type Decoded<K> = Result<K, Box<InvalidObject>>;

fn metadata<K: Watched>(object: &Decoded<K>) -> &ObjectMeta {
    object.as_ref().map_or_else(|bad| &bad.metadata, K::meta)
}

fn key(metadata: &ObjectMeta) -> (String, String) {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    (text(&metadata.namespace), text(&metadata.name))
}

struct Watch<K: Watched> {
    client: Client,
    request: Request,
    selection: Selection<K>,
    part: Part<K>,
    writer: Writer<K>,
    state: watch::Sender<WatchState>,
    changes: mpsc::Sender<Change<K>>,
    metrics: Arc<Metrics>,
    /// Consecutive attempts that have ended early.
    failures: u32,
}

impl<K: Watched> Drop for Watch<K> {
    fn drop(&mut self) {
        self.show(None);
    }
}

impl<K: Watched> Watch<K> {
    async fn run(mut self) -> Infallible {
        self.show(Some(false));
        loop {
            let Err(failure) = self.attempt().await;
            if self.has_worked() {
                self.failures = 0;
            }
            self.failures = self.failures.saturating_add(1);
            let phase = match failure {
                Failure::Expired => Phase::Listing,
                Failure::Busy(_) if self.failures == 1 => Phase::Listing,
                Failure::Busy(why) | Failure::Refused(why) => Phase::Refused(why),
                Failure::Unanswered(why) => Phase::Unanswered(why),
            };
            if let Some(error) = phase.failure() {
                let (kind, namespace) = (&*K::kind(&()), &self.part.namespace);
                self.metrics.watch_failed(kind);
                // Logged less and less often: a missing definition may never be installed.
                if self.failures.is_power_of_two() {
                    let failures = self.failures;
                    tracing::warn!(kind, namespace, error, failures, "watch: trying again");
                }
            }
            self.enter(phase).await;
            sleep(wait_after(self.failures)).await;
        }
    }

    /// Lists, and follows the changes until something fails.
    async fn attempt(&mut self) -> Result<Infallible, Failure> {
        let (objects, mut version) = self.list().await?;
        self.replace(objects).await;
        let parameters = WatchParams {
            label_selector: self.selection.labels.map(str::to_owned),
            ..WatchParams::default().timeout(WATCH_SECONDS)
        };
        loop {
            let request = self.request.watch(&parameters, &version);
            let request = request.map_err(kube::Error::BuildRequest)?;
            let lines = in_time(self.client.request_stream(request)).await??.lines();
            pin_mut!(lines);
            let opened = Instant::now();
            self.enter(Phase::Current).await;
            while let Some(line) = in_time(lines.next()).await? {
                let line = line.map_err(|error| Failure::Unanswered(error.to_string()))?;
                version = self.take(&line).await?.unwrap_or(version);
            }
            // A proxy that closes every watch at once must not be asked without a pause.
            sleep_until(opened + RETRY_MIN).await;
        }
    }

    /// Whether the watch has been open for long enough to forget earlier failures.
    fn has_worked(&self) -> bool {
        let state = self.state.borrow();
        state.phase == Phase::Current && state.since.elapsed() > RETRY_MAX
    }

    /// Returns all objects and the version of their list. A page with an object that cannot be decoded is read again one
    /// object at a time.
    async fn list(&self) -> Result<(Vec<Decoded<K>>, String), Failure> {
        let mut parameters = ListParams {
            label_selector: self.selection.labels.map(str::to_owned),
            ..ListParams::default()
        };
        let (mut objects, mut singly) = (Vec::new(), 0);
        loop {
            parameters.limit = Some(if singly > 0 { 1 } else { PAGE_SIZE });
            let request = self.request.list(&parameters);
            let request = request.map_err(kube::Error::BuildRequest)?;
            let text = in_time(self.client.request_text(request)).await??;
            let list = match serde_json::from_str::<Page<K>>(&text) {
                Ok(page) => {
                    objects.extend(page.items.into_iter().flatten().map(|one| self.kept(one)));
                    page.metadata
                }
                Err(_) if singly == 0 => {
                    singly = PAGE_SIZE;
                    continue;
                }
                Err(error) => {
                    let page: Page<Head> = serde_json::from_str(&text)?;
                    let heads = page.items.into_iter().flatten();
                    objects.extend(heads.map(|head| self.salvaged(head, &error)));
                    page.metadata
                }
            };
            singly = singly.saturating_sub(1);
            parameters.continue_token = list.continue_.filter(|token| !token.is_empty());
            if parameters.continue_token.is_none() {
                return Ok((objects, list.resource_version.unwrap_or_default()));
            }
        }
    }

    fn kept(&self, mut object: K) -> Decoded<K> {
        object.meta_mut().managed_fields = None;
        (self.selection.trim)(&mut object);
        Ok(object)
    }

    fn salvaged(&self, head: Head, error: &serde_json::Error) -> Decoded<K> {
        let invalid = head.invalid(error);
        (self.selection.salvage)(invalid.clone()).ok_or_else(|| Box::new(invalid))
    }

    /// Replaces the contents of the cache.
    async fn replace(&mut self, objects: Vec<Decoded<K>>) {
        let (store, members) = (&self.part.store, Members::default());
        let (mut undecodable, mut count, mut differs) = (BTreeMap::new(), 0, false);
        self.writer.apply_watcher_event(&Event::Init);
        for object in objects {
            match object {
                Ok(object) => {
                    let known = store.get(&ObjectRef::from_obj(&object));
                    let known = known.and_then(|known| known.resource_version());
                    differs |= known != object.resource_version();
                    count += 1;
                    members.add(&object);
                    self.writer.apply_watcher_event(&Event::InitApply(object));
                }
                Err(invalid) => {
                    undecodable.insert(key(&invalid.metadata), *invalid);
                }
            }
        }
        differs |= count != store.len();
        // The index comes first, because the store wakes those who wait for the list.
        self.part.members.begin_anew(&members);
        self.writer.apply_watcher_event(&Event::InitDone);
        self.state.send_modify(|state| {
            differs |= !state.is_listed;
            (state.is_listed, state.undecodable) = (true, undecodable);
        });
        if differs {
            self.tell(Change::Listed).await;
        }
    }

    /// Applies one line of a watch. Returns the version from which to continue.
    async fn take(&mut self, line: &str) -> Result<Option<String>, Failure> {
        let (object, is_deleted) = match serde_json::from_str::<WatchEvent<K>>(line) {
            Ok(WatchEvent::Added(one) | WatchEvent::Modified(one)) => (self.kept(one), false),
            Ok(WatchEvent::Deleted(one)) => (self.kept(one), true),
            Ok(WatchEvent::Bookmark(mark)) => return Ok(Some(mark.metadata.resource_version)),
            Ok(WatchEvent::Error(status)) => return Err(kube::Error::Api(status).into()),
            Err(error) => match serde_json::from_str::<WatchEvent<Head>>(line)? {
                WatchEvent::Added(head) | WatchEvent::Modified(head) => {
                    (self.salvaged(head, &error), false)
                }
                WatchEvent::Deleted(head) => (self.salvaged(head, &error), true),
                WatchEvent::Bookmark(_) | WatchEvent::Error(_) => return Err(error.into()),
            },
        };
        self.metrics.watch_event(&K::kind(&()));
        let version = metadata(&object).resource_version.clone();
        let (namespace, name) = key(metadata(&object));
        let invalid = object.as_ref().err().filter(|_| !is_deleted);
        let is_news = self.state.send_if_modified(|state| {
            let key = (namespace.clone(), name.clone());
            match invalid {
                Some(bad) => state.undecodable.insert(key, (**bad).clone()).is_none(),
                None => state.undecodable.remove(&key).is_some(),
            }
        });
        // The last version that could be decoded stays until the object is deleted: a pod is still published from it.
        let last = || {
            self.part
                .store
                .get(&ObjectRef::new(&name).within(&namespace))
        };
        match (object, is_deleted) {
            (Ok(object), false) => self.apply(object).await,
            (Ok(object), true) => self.delete(object).await,
            (Err(_), true) => {
                if let Some(last) = last() {
                    self.delete(K::clone(&last)).await;
                }
            }
            (Err(_), false) => {}
        }
        if is_news {
            self.tell(Change::State).await;
        }
        Ok(version)
    }

    async fn apply(&mut self, object: K) {
        self.writer
            .apply_watcher_event(&Event::Apply(object.clone()));
        self.part.members.add(&object);
        self.tell(Change::Applied(object)).await;
    }

    async fn delete(&mut self, object: K) {
        self.writer
            .apply_watcher_event(&Event::Delete(object.clone()));
        self.part.members.remove(&object);
        self.tell(Change::Deleted(object)).await;
    }

    async fn enter(&mut self, phase: Phase) {
        self.show(Some(phase.failure().is_some()));
        let was_current = self.state.borrow().phase == Phase::Current;
        let is_news = was_current != (phase == Phase::Current);
        self.state.send_modify(|state| state.enter(phase));
        if is_news {
            self.tell(Change::State).await;
        }
    }

    async fn tell(&mut self, change: Change<K>) {
        // The receiver is a part of the same stream, and so lives as long.
        let _ = self.changes.send(change).await;
    }

    fn show(&self, is_failing: Option<bool>) {
        let namespace = self.part.namespace.as_deref().unwrap_or_default();
        self.metrics
            .watch_failing(namespace, &K::plural(&()), is_failing);
    }
}

/// Returns the back-off after this many consecutive failures, 1 or more.
fn wait_after(failures: u32) -> Duration {
    let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
    RETRY_MIN.saturating_mul(doubled).min(RETRY_MAX)
}

#[cfg(test)]
#[path = "watch_tests.rs"]
mod tests;
