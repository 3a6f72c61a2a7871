//! The endpoints of gRPC clients, as far as they are known, and what is left to do for their listeners. Pure.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Step;
use super::group::Finding;
use super::listeners::{awaits_balancer, balancer_host, host_port, is_of_kind};
use super::objects::other_owner;
use crate::build;
use crate::crd::{GroupStatus, GrpcListener, GrpcListenerStatus, ListenerKind};
use crate::names::{LABEL_GRPC_LISTENER, grpc_endpoint, grpc_external};
use crate::observe::World;
use crate::validate::ValidCluster;

/// Returns the endpoint for clients inside, unless the port is off.
pub(super) fn endpoint(cluster: &ValidCluster) -> Option<String> {
    build::grpc::port(cluster).map(|_| grpc_endpoint(&cluster.name, &cluster.namespace))
}

/// Returns the endpoint of each listener. Node ports without a `host` are named at the nodes of the first group.
pub(super) fn statuses(
    cluster: &ValidCluster,
    world: &World,
    groups: &[GroupStatus],
) -> Vec<GrpcListenerStatus> {
    let members = groups.iter().take(1).flat_map(|group| &group.members);
    let nodes: BTreeSet<String> = members
        .filter_map(|member| member.node_address.clone())
        .collect();
    let status = |listener: &GrpcListener| GrpcListenerStatus {
        name: listener.name.clone(),
        endpoint: service(cluster, listener, world)
            .filter(|service| is_of_kind(service, listener.kind))
            .and_then(|service| outside(listener, service, &nodes)),
    };
    cluster.spec.grpc_listeners.iter().map(status).collect()
}

fn outside(listener: &GrpcListener, service: &Value, nodes: &BTreeSet<String>) -> Option<String> {
    let (field, found) = match listener.kind {
        ListenerKind::NodePort => ("nodePort", nodes.clone()),
        ListenerKind::LoadBalancer => ("port", balancer_host(service).into_iter().collect()),
    };
    let port = u16::try_from(service["spec"]["ports"][0][field].as_u64()?).ok()?;
    let hosts = listener.host.clone().map_or(found, |host| [host].into());
    let addresses: Vec<String> = hosts.iter().map(|host| host_port(host, port)).collect();
    (!addresses.is_empty()).then(|| addresses.join(";"))
}

fn service<'a>(
    cluster: &ValidCluster,
    listener: &GrpcListener,
    world: &'a World,
) -> Option<&'a Value> {
    world.children.get(&(
        "Service".to_owned(),
        grpc_external(&cluster.name, &listener.name),
    ))
}

/// Returns the load balancers that have no address yet, and need one.
pub(super) fn pending(cluster: &ValidCluster, world: &World) -> Vec<Finding> {
    let waiting = cluster.spec.grpc_listeners.iter().filter(|listener| {
        listener.kind == ListenerKind::LoadBalancer
            && listener.host.is_none()
            && !cluster.spec.hibernate
            && service(cluster, listener, world)
                .and_then(balancer_host)
                .is_none()
    });
    waiting
        .map(|listener| {
            awaits_balancer(
                &listener.name,
                &grpc_external(&cluster.name, &listener.name),
            )
        })
        .collect()
}

/// Deletes the Service of a listener that was removed.
pub(super) fn close(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let mut services = world
        .children
        .iter()
        .filter(|((kind, _), _)| kind == "Service");
    services.find_map(|((_, name), service)| {
        let metadata = &service["metadata"];
        let listener = metadata["labels"][LABEL_GRPC_LISTENER].as_str()?;
        let is_wanted = cluster
            .spec
            .grpc_listeners
            .iter()
            .any(|wanted| wanted.name == listener);
        if is_wanted
            || !metadata["deletionTimestamp"].is_null()
            || other_owner(cluster, service).is_some()
        {
            return None;
        }
        Some(Step::DeleteService {
            group: cluster.namesrv_group()?.clone(),
            name: name.clone(),
            uid: metadata["uid"].as_str()?.to_owned(),
        })
    })
}
