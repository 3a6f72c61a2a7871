//! Network policies: which clients may reach which port of the brokers, if `spec.networkPolicy` is set. Policies are
//! additive: others in the namespace can allow more, but cannot block what is allowed here.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort,
    NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{access, group_metadata, grpc};
use crate::names::{
    GroupId, LEADER_PORT_DISTANCE, PORT_HTTP, PORT_LEADER, PORT_NAMESRV, PORT_RAFT, PORT_REMOTING,
    PORT_REMOTING_VIP, cluster_selector_labels,
};
use crate::validate::ValidCluster;

/// Label with the name of a namespace, present on every namespace.
const LABEL_NAMESPACE: &str = "kubernetes.io/metadata.name";

/// Builds the policy of a group; `None` if none is requested. The kubelet can always probe the pods on its node.
#[must_use]
pub(crate) fn network_policy(cluster: &ValidCluster, group: &GroupId) -> Option<NetworkPolicy> {
    let access = cluster.spec.network_policy.as_ref()?;
    let members = pods(group.selector_labels());
    let operators = NetworkPolicyPeer {
        namespace_selector: Some(LabelSelector {
            match_labels: Some(BTreeMap::from([(
                LABEL_NAMESPACE.to_owned(),
                cluster.operator_namespace.clone(),
            )])),
            ..LabelSelector::default()
        }),
        ..NetworkPolicyPeer::default()
    };
    let mut http = vec![operators];
    http.extend(access.http.iter().cloned());
    let mut clients = access.clients.clone();
    if !clients.is_empty() {
        // Brokers of all groups register with the name servers, and `raftmq` commands run in any pod.
        clients.push(pods(cluster_selector_labels(&cluster.name)));
    }
    let mut client_ports = vec![PORT_REMOTING, PORT_LEADER, PORT_REMOTING_VIP];
    if cluster.namesrv_group() == Some(group) {
        client_ports.push(PORT_NAMESRV);
    }
    client_ports.extend(grpc::port(cluster));
    // A port-forward is not subject to policies.
    client_ports.extend(access::port(cluster).filter(|_| access::is_requested(cluster)));
    for listener in &cluster.spec.listeners {
        client_ports.extend([listener.port, listener.port - LEADER_PORT_DISTANCE]);
    }
    Some(NetworkPolicy {
        metadata: group_metadata(cluster, group, group.base()),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(group.selector()),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(vec![
                // Followers forward requests over the Raft port too.
                allow(&[PORT_RAFT, PORT_HTTP], vec![members]),
                allow(&[PORT_HTTP], http),
                allow(&client_ports, clients),
            ]),
            egress: None,
        }),
    })
}

fn pods(labels: BTreeMap<String, String>) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(LabelSelector {
            match_labels: Some(labels),
            ..LabelSelector::default()
        }),
        ..NetworkPolicyPeer::default()
    }
}

/// Allows access to `ports`. An empty `from` means any peer.
fn allow(ports: &[u16], from: Vec<NetworkPolicyPeer>) -> NetworkPolicyIngressRule {
    let port = |number: &u16| NetworkPolicyPort {
        port: Some(IntOrString::Int(i32::from(*number))),
        protocol: Some("TCP".to_owned()),
        end_port: None,
    };
    NetworkPolicyIngressRule {
        from: (!from.is_empty()).then_some(from),
        ports: Some(ports.iter().map(port).collect()),
    }
}
