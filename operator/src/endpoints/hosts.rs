//! Tells each pod the addresses of its group and of the name servers, because DNS may be cached for half a minute. They
//! are in an annotation, which the kubelet turns into the broker's hosts file.
//!
//! The names include the namespace, as in DNS, so a copy of a cluster learns nothing about its original.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;

use super::due::Due;
use super::write::{WriteError, answered};
use super::{group_of, pod_info};
use crate::names::{ANNOTATION_HOSTS, GroupId};

/// A new hosts file for a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hosts {
    pod: String,
    /// All pods come through one watch, so an operator that has this version knows all that the last writer knew.
    version: Option<String>,
    text: String,
}

/// Returns the files that are out of date in a cluster with these pods. The name servers are in group `first`.
pub(super) fn due(first: &GroupId, pods: &[Arc<Pod>]) -> Vec<Hosts> {
    let mut pods: Vec<_> = pods
        .iter()
        .filter_map(|pod| Some((group_of(pod)?, pod)))
        .collect();
    pods.sort_by_key(|(_, pod)| pod.name_any());
    let mut lines: BTreeMap<&GroupId, String> = BTreeMap::new();
    for (group, pod) in &pods {
        if let Some(pod) = pod_info(pod).filter(|pod| group.ordinal(&pod.name).is_some()) {
            let line = format!(
                "{} {} {}\n",
                pod.ip,
                group.pod_host(&pod.name),
                group.peers_host()
            );
            lines.entry(group).or_default().push_str(&line);
        }
    }
    let outdated = pods.iter().filter_map(|(group, pod)| {
        let present = pod.annotations().get(ANNOTATION_HOSTS)?;
        let needed = lines.iter().filter(|(of, _)| [group, first].contains(of));
        let text: String = needed.map(|(_, lines)| lines.as_str()).collect();
        (*present != text && pod.metadata.deletion_timestamp.is_none()).then(|| Hosts {
            pod: pod.name_any(),
            version: pod.resource_version(),
            text,
        })
    });
    outdated.collect()
}

impl Due for Hosts {
    const KIND: &'static str = "Pod";

    async fn write(&self, client: Client, namespace: &str) -> Result<bool, WriteError> {
        let metadata =
            json!({"resourceVersion": self.version, "annotations": {ANNOTATION_HOSTS: self.text}});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let pods: Api<Pod> = Api::namespaced(client, namespace);
        answered(pods.patch(&self.pod, &PatchParams::default(), &patch)).await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(group: &str, ip: Option<&str>, hosts: Option<&str>) -> Arc<Pod> {
        let metadata = json!({
            "name": format!("c-{group}-0"), "namespace": "mq", "uid": group,
            "labels": {"raftmq.io/cluster": "c", "raftmq.io/group": group},
            "annotations": hosts.map(|text| json!({ANNOTATION_HOSTS: text})),
        });
        Arc::new(
            serde_json::from_value(json!({"metadata": metadata, "status": {"podIP": ip}})).unwrap(),
        )
    }

    #[test]
    fn a_pod_learns_of_its_group_and_the_name_servers_once() {
        let of_a = "10.0.0.1 c-a-0.c-a-peers.mq.svc c-a-peers.mq.svc\n";
        let of_b = "fd00::2 c-b-0.c-b-peers.mq.svc c-b-peers.mq.svc\n";
        let pods = [
            pod("a", Some("10.0.0.1"), Some(of_a)),
            pod("b", Some("fd00::2"), Some("")),
            pod("new", None, Some("")),
            pod("old", Some("10.0.0.3"), None),
        ];
        let due = due(&group_of(&pods[0]).unwrap(), &pods);
        let due: Vec<_> = due
            .iter()
            .map(|hosts| (&*hosts.pod, &*hosts.text))
            .collect();
        assert_eq!(due, [("c-b-0", &*[of_a, of_b].concat()), ("c-new-0", of_a)]);
    }
}
