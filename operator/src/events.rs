//! Events on our resources, as `kubectl describe` shows them.
//!
//! kube's recorder merges all Events with the same reason, so that a later one shows the text of an earlier one. Here,
//! the same text is only repeated after a while, and a different text becomes a new Event.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use k8s_openapi::{
    api::events::v1::Event,
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
    jiff::Timestamp,
};
use kube::{Api, Client, Resource, ResourceExt as _, api::PostParams};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{apply::API_TIMEOUT, names::OPERATOR, plan::Notice};

/// Longest note that the API server accepts. Unit: bytes.
const NOTE_BYTES_MAX: usize = 1024;
/// Longest reporter name that the API server accepts. Unit: bytes.
const INSTANCE_BYTES_MAX: usize = 128;
/// Shortest time before the same text about the same object is repeated.
const REPEATED_AFTER: Duration = Duration::from_mins(10);
/// Number of texts that are remembered. Beyond it, some are repeated early.
const SAID_MAX: usize = 8_192;

/// Namespace, name and uid of an object, and a reason.
type About = (String, String, String, String);

/// Publishes Events. There is one instance per process, because it suppresses repetitions.
#[derive(Clone)]
pub(crate) struct Events {
    client: Client,
    instance: String,
    /// The last text, and when it was published.
    said: Arc<Mutex<HashMap<About, (String, Instant)>>>,
}

impl std::fmt::Debug for Events {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Events")
    }
}

impl Events {
    /// Creates a publisher whose Events name `instance` as their reporter.
    #[must_use]
    pub(crate) fn new(client: Client, mut instance: String) -> Self {
        instance.truncate(instance.floor_char_boundary(INSTANCE_BYTES_MAX));
        Self {
            client,
            instance,
            said: Arc::default(),
        }
    }

    /// Publishes an Event. A failure is only logged, as nothing depends on it.
    pub(crate) async fn publish<K: Resource<DynamicType = ()>>(&self, about: &K, notice: &Notice) {
        let mut note = notice.note.clone();
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
        let key = (
            about.namespace().unwrap_or_default(),
            about.name_any(),
            about.uid().unwrap_or_default(),
            notice.reason.clone(),
        );
        if !is_news(&self.said, key, &note, Instant::now()) {
            return;
        }
        let event = self.event(about, notice, note);
        let namespace = event.metadata.namespace.clone().unwrap_or_default();
        let api: Api<Event> = Api::namespaced(self.client.clone(), &namespace);
        match timeout(API_TIMEOUT, api.create(&PostParams::default(), &event)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, reason = notice.reason, "publish event"),
            Err(_) => tracing::warn!(
                reason = notice.reason,
                "publish event: the API server does not answer"
            ),
        }
    }

    fn event<K>(&self, about: &K, notice: &Notice, note: String) -> Event
    where
        K: Resource<DynamicType = ()>,
    {
        let kind = if notice.warning { "Warning" } else { "Normal" };
        Event {
            metadata: ObjectMeta {
                namespace: about.namespace(),
                generate_name: Some(format!("{}-", about.name_any())),
                ..ObjectMeta::default()
            },
            action: Some("Reconcile".to_owned()),
            event_time: Some(MicroTime(Timestamp::now())),
            note: Some(note),
            reason: Some(notice.reason.clone()),
            regarding: Some(about.object_ref(&())),
            reporting_controller: Some(OPERATOR.to_owned()),
            reporting_instance: Some(self.instance.clone()),
            type_: Some(kind.to_owned()),
            ..Event::default()
        }
    }
}

/// Whether this text has not been published about the object lately. Records it as published.
fn is_news(
    said: &Mutex<HashMap<About, (String, Instant)>>,
    about: About,
    note: &str,
    now: Instant,
) -> bool {
    let mut said = said.lock();
    let is_repeated = said
        .get(&about)
        .is_some_and(|(text, at)| text == note && now.duration_since(*at) < REPEATED_AFTER);
    if is_repeated {
        return false;
    }
    if said.len() >= SAID_MAX {
        said.clear();
    }
    said.insert(about, (note.to_owned(), now));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_text_is_another_event_and_the_same_comes_once_in_a_while() {
        let said = Mutex::default();
        let about = |reason: &str| {
            let [namespace, name, uid] = ["default", "orders", "u"].map(str::to_owned);
            (namespace, name, uid, reason.to_owned())
        };
        let now = Instant::now();
        assert!(is_news(&said, about("LeaderElected"), "term 1", now));
        assert!(!is_news(&said, about("LeaderElected"), "term 1", now));
        assert!(is_news(&said, about("Degraded"), "term 1", now));
        assert!(is_news(&said, about("LeaderElected"), "term 2", now));
        let later = now + REPEATED_AFTER;
        assert!(is_news(&said, about("LeaderElected"), "term 2", later));
    }
}
