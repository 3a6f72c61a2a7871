//! The Services of a cluster: `-peers` for the brokers themselves, `-leader` without a selector (`endpoints` writes its
//! EndpointSlice), `-namesrv` for clients, and one for each external listener.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{cluster_metadata, group_metadata};
use crate::crd::Listener;
use crate::names::{
    GroupId, LABEL_LISTENER, LEADER_PORT, PORT_HTTP, PORT_NAMESRV, PORT_RAFT, PORT_REMOTING,
    PORT_REMOTING_VIP, member_port, namesrv,
};
use crate::validate::ValidCluster;

fn port(name: &str, number: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: i32::from(number),
        target_port: Some(IntOrString::Int(i32::from(number))),
        protocol: Some("TCP".to_owned()),
        ..ServicePort::default()
    }
}

/// Builds the headless Service that gives every pod a DNS name, even before it is ready: a group only becomes ready
/// once its members find each other.
#[must_use]
pub(crate) fn peers_service(cluster: &ValidCluster, group: &GroupId) -> Service {
    Service {
        metadata: group_metadata(cluster, group, group.peers()),
        spec: Some(ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            publish_not_ready_addresses: Some(true),
            selector: Some(group.selector_labels()),
            ports: Some(vec![
                port("raft", PORT_RAFT),
                port("http", PORT_HTTP),
                port("remoting", PORT_REMOTING),
            ]),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// Builds the leader Service. It has no selector, so that no other controller publishes endpoints. `recorded` is the
/// address that the Service had before it was deleted; brokers and clients still use it.
#[must_use]
pub(crate) fn leader_service(
    cluster: &ValidCluster,
    group: &GroupId,
    recorded: Option<IpAddr>,
) -> Service {
    Service {
        metadata: group_metadata(cluster, group, group.leader()),
        spec: Some(ServiceSpec {
            cluster_ip: recorded.map(|ip| ip.to_string()),
            ports: Some(vec![
                port("remoting", PORT_REMOTING),
                port("remoting-vip", PORT_REMOTING_VIP),
            ]),
            type_: Some("ClusterIP".to_owned()),
            ip_family_policy: Some(cluster.spec.ip_family_policy.name().to_owned()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// Builds the Service that clients use as `namesrvAddr`. It selects the ready pods of the first group, or all of them
/// if `is_dark`, which means that none is ready. A broker is ready only while its group has a leader, but its name
/// server serves every group.
#[must_use]
pub(crate) fn namesrv_service(cluster: &ValidCluster, group: &GroupId, is_dark: bool) -> Service {
    Service {
        metadata: cluster_metadata(cluster, namesrv(&cluster.name)),
        spec: Some(ServiceSpec {
            selector: Some(group.selector_labels()),
            ports: Some(vec![port("namesrv", PORT_NAMESRV)]),
            publish_not_ready_addresses: is_dark.then_some(true),
            type_: Some("ClusterIP".to_owned()),
            ip_family_policy: Some(cluster.spec.ip_family_policy.name().to_owned()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// Builds the Service through which external clients reach the leader and each broker, on a port each, so that a group
/// needs only one load balancer. It has no selector either; `endpoints` writes its slices too. `pods` is the number of
/// pods that the group should have.
#[must_use]
pub(crate) fn external_service(
    cluster: &ValidCluster,
    group: &GroupId,
    listener: &Listener,
    pods: u32,
) -> Service {
    let mut metadata = group_metadata(cluster, group, group.external(&listener.name));
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(LABEL_LISTENER.to_owned(), listener.name.clone());
    metadata.annotations = Some(listener.annotations.clone());
    let members = (0..pods).map(member_port);
    let names = std::iter::once(LEADER_PORT.to_owned()).chain(members);
    let first_node_port = listener.node_ports.get(&group.group).copied();
    let ports = (listener.port..)
        .zip(names)
        .map(|(number, name)| ServicePort {
            node_port: first_node_port
                .map(|first| i32::from(first) + i32::from(number - listener.port)),
            target_port: Some(IntOrString::Int(i32::from(listener.port))),
            ..port(&name, number)
        });
    let ranges = &listener.load_balancer_source_ranges;
    Service {
        metadata,
        spec: Some(ServiceSpec {
            ports: Some(ports.collect()),
            type_: Some(listener.kind.name().to_owned()),
            ip_family_policy: Some(cluster.spec.ip_family_policy.name().to_owned()),
            load_balancer_source_ranges: (!ranges.is_empty()).then(|| ranges.clone()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}
