//! Why a StatefulSet cannot create a pod, for example because of a quota. It says so only in an Event.
//!
//! These Events are listed while a pod is missing, and not watched: the API server has no cache of Events, so a watch
//! that rarely matches would expire and search those of the whole Kubernetes cluster every few minutes.

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::events::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, Client};
use tokio::time::timeout;

use crate::observe::{World, shortened};
use crate::validate::ValidCluster;

/// Longest wait for the Events. They only explain, so a pass goes on without them.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the Events of StatefulSets.
pub(crate) struct Refusals(Client);

impl Debug for Refusals {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Refusals")
    }
}

impl Refusals {
    /// Reads through `client`.
    #[must_use]
    pub(crate) fn new(client: Client) -> Self {
        Self(client)
    }

    /// Adds to the world of a cluster why its StatefulSets lack pods, as far as that can be found out.
    pub(crate) async fn note(&self, cluster: &ValidCluster, world: &mut World) {
        let groups = world.groups.values_mut();
        let lacking = groups.filter_map(|group| {
            let set = group.set.as_mut()?;
            let lacks = usize::try_from(set.replicas).is_ok_and(|count| group.pods.len() < count);
            lacks.then(|| (set, group.pods.values().filter_map(|pod| pod.created).max()))
        });
        let lacking: Vec<_> = lacking.collect();
        if lacking.is_empty() {
            return;
        }
        let events: Api<Event> = Api::namespaced(self.0.clone(), &cluster.namespace);
        let failures =
            ListParams::default().fields("reason=FailedCreate,regarding.kind=StatefulSet");
        match timeout(LIST_TIMEOUT, events.list(&failures)).await {
            Ok(Ok(events)) => {
                for (set, newest_pod) in lacking {
                    set.refusal = refusal(&events.items, &set.uid, newest_pod);
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "list the Events of StatefulSets"),
            Err(_) => tracing::debug!("list the Events of StatefulSets: no answer"),
        }
    }
}

/// Returns why the StatefulSet with this uid last failed to create a pod or a claim.
/// Events stay for an hour; those from before `since` are about something that has succeeded in the meantime.
fn refusal(events: &[Event], uid: &str, since: Option<Timestamp>) -> Option<String> {
    let of_set = events.iter().filter_map(|event| {
        let is_its = event.regarding.as_ref()?.uid.as_deref() == Some(uid);
        let last = event.deprecated_last_timestamp.as_ref();
        let last = last.or(event.metadata.creation_timestamp.as_ref())?.0;
        (is_its && Some(last) >= since).then_some((last, event.note.as_deref()?))
    });
    let (_, note) = of_set.max()?;
    let cause = note.split_once("failed error: ");
    Some(shortened(cause.map_or(note, |(_, cause)| cause).to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_newest_refusal_of_a_stateful_set_counts_unless_it_is_over() {
        let event = |uid: &str, minute: u8, cause: &str| {
            let event = json!({
                "metadata": {},
                "regarding": {"uid": uid},
                "deprecatedLastTimestamp": format!("2026-12-01T03:0{minute}:00Z"),
                "note": format!("create Pod p in StatefulSet s failed error: {cause}")
            });
            serde_json::from_value(event).unwrap()
        };
        let events = [
            event("set", 2, "exceeded quota"),
            event("set", 1, "violates PodSecurity"),
            event("other", 3, "not ours"),
        ];
        let since = |time: &str| refusal(&events, "set", time.parse().ok());
        assert_eq!(since("no pod").as_deref(), Some("exceeded quota"));
        assert_eq!(
            since("2026-12-01T03:02:00Z").as_deref(),
            Some("exceeded quota")
        );
        assert_eq!(since("2026-12-01T03:02:01Z"), None);
    }
}
