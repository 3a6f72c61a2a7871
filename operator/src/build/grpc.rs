//! The Services for gRPC clients. Any broker takes any call, so each leads to the ready pods of all groups.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::cluster_metadata;
use crate::crd::GrpcListener;
use crate::names::{self, GRPC_PORT, LABEL_GRPC_LISTENER, LEADER_PORT_DISTANCE, PORT_GRPC};
use crate::validate::ValidCluster;

/// Returns the gRPC port of the pods; `None` if it is turned off, or a listener or a sidecar has taken it.
pub(crate) fn port(cluster: &ValidCluster) -> Option<u16> {
    let given = cluster.spec.config.get("grpcServerPort");
    let port = given.map_or(Some(PORT_GRPC), |text| text.trim().parse().ok())?;
    (port != 0 && !is_of_listener_or_sidecar(cluster, port)).then_some(port)
}

pub(super) fn is_of_listener_or_sidecar(cluster: &ValidCluster, port: u16) -> bool {
    let mut listeners = cluster.spec.listeners.iter();
    listeners.any(|listener| [listener.port, listener.port - LEADER_PORT_DISTANCE].contains(&port))
        || is_of_sidecar(cluster, port)
}

fn is_of_sidecar(cluster: &ValidCluster, port: u16) -> bool {
    let pod = cluster.pod_override.spec.iter();
    pod.flat_map(|pod| pod.init_containers.iter().flatten().chain(&pod.containers))
        .filter(|container| container.name != names::CONTAINER)
        .flat_map(|container| container.ports.iter().flatten())
        .any(|declared| declared.container_port == i32::from(port))
}

/// Builds the Service for clients inside, and one for each listener.
pub(crate) fn services(cluster: &ValidCluster) -> Vec<Service> {
    let inside = port(cluster).map(|_| Service {
        metadata: cluster_metadata(cluster, names::grpc(&cluster.name)),
        spec: Some(spec(cluster, "ClusterIP", PORT_GRPC, None)),
        ..Service::default()
    });
    let outside = cluster
        .spec
        .grpc_listeners
        .iter()
        .map(|listener| external(cluster, listener));
    inside.into_iter().chain(outside).collect()
}

fn external(cluster: &ValidCluster, listener: &GrpcListener) -> Service {
    let mut metadata =
        cluster_metadata(cluster, names::grpc_external(&cluster.name, &listener.name));
    let labels = metadata.labels.get_or_insert_default();
    labels.insert(LABEL_GRPC_LISTENER.to_owned(), listener.name.clone());
    metadata.annotations = Some(listener.annotations.clone());
    let ranges = &listener.load_balancer_source_ranges;
    Service {
        metadata,
        spec: Some(ServiceSpec {
            load_balancer_source_ranges: (!ranges.is_empty()).then(|| ranges.clone()),
            ..spec(
                cluster,
                listener.kind.name(),
                listener.port,
                listener.node_port,
            )
        }),
        ..Service::default()
    }
}

fn spec(cluster: &ValidCluster, kind: &str, port: u16, node_port: Option<u16>) -> ServiceSpec {
    ServiceSpec {
        type_: Some(kind.to_owned()),
        ip_family_policy: Some(cluster.spec.ip_family_policy.name().to_owned()),
        selector: Some(names::cluster_selector_labels(&cluster.name)),
        ports: Some(vec![ServicePort {
            name: Some(GRPC_PORT.to_owned()),
            port: i32::from(port),
            // By name, which leaves out pods that do not have the port yet.
            target_port: Some(IntOrString::String(GRPC_PORT.to_owned())),
            protocol: Some("TCP".to_owned()),
            // A service mesh would conclude plain HTTP/2 from the name, but clients may use TLS.
            app_protocol: Some("tcp".to_owned()),
            node_port: node_port.map(i32::from),
        }]),
        ..ServiceSpec::default()
    }
}
