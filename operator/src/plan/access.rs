//! The access port of the brokers, and the shared listener that leads there. Pure.
//!
//! Routes and the status name a port of the listener only once its Service has it. Kubernetes refuses a node port that
//! another Service has, and clients would then send to another cluster.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use serde_json::Value;

use super::group::Finding;
use super::listeners::{balancer_host, host_port};
use super::objects::other_owner;
use super::{Input, Step};
use crate::build::access::{self, ADDRESS_KEY};
use crate::crd::SharedListenerStatus;
use crate::names::{GroupId, shared};
use crate::observe::World;
use crate::validate::ValidCluster;

/// Ports of the listener by the name of their group.
type Ports = BTreeMap<String, u16>;

/// Adds the keys of the port to a group's ConfigMap `nodes`.
pub(super) fn open(input: Input<'_>, group: &GroupId, nodes: &mut ConfigMap) {
    let cluster = input.cluster;
    let Some(port) = access::port(cluster) else {
        return;
    };
    let of_listener = address(input, group);
    let given = cluster.spec.config.get(ADDRESS_KEY).cloned();
    access::add_keys(nodes, port, of_listener.or(given));
}

fn recorded_ports(input: Input<'_>) -> Option<&Ports> {
    Some(&input.status.shared_listener.as_ref()?.ports)
}

fn observed_service<'a>(cluster: &ValidCluster, world: &'a World) -> Option<&'a Value> {
    let key = ("Service".to_owned(), shared(&cluster.name));
    world.children.get(&key)
}

/// Returns the port by which the Service leads to a group at present.
fn served_port(input: Input<'_>, group: &GroupId) -> Option<u16> {
    let service = observed_service(input.cluster, input.world)?;
    if other_owner(input.cluster, service).is_some() {
        return None;
    }
    let mut ports = service["spec"]["ports"].as_array()?.iter();
    let port = ports.find(|port| port["name"] == group.shared_port())?;
    u16::try_from(port["port"].as_u64()?).ok()
}

/// Returns the `host:port` at which the listener leads to a group.
fn address(input: Input<'_>, group: &GroupId) -> Option<String> {
    let listener = input.cluster.spec.shared_listener.as_ref()?;
    // The host of one type does not go with the ports of the other.
    let service = observed_service(input.cluster, input.world)
        .filter(|service| service["spec"]["type"] == listener.kind.name())?;
    let host = listener.host.clone().or_else(|| balancer_host(service))?;
    Some(host_port(&host, served_port(input, group)?))
}

/// Returns the ports that clients may have been given. The status remembers those of groups that are being removed, and
/// all of them while the Service is missing.
fn present_ports(input: Input<'_>) -> Ports {
    let cluster = input.cluster;
    let has_service = observed_service(cluster, input.world).is_some();
    let port_of = |group: &GroupId| {
        let is_remembered = !has_service || cluster.former.contains(group);
        let recorded = recorded_ports(input).filter(|_| is_remembered);
        let port = served_port(input, group).or_else(|| recorded?.get(&group.group).copied())?;
        Some((group.group.clone(), port))
    };
    let known = cluster.groups.iter().chain(&cluster.former);
    known.filter_map(port_of).collect()
}

/// Returns the ports if the first group has `lowest`. A group keeps its distance from the first group's port until nothing
/// is left of it, and a new one gets the lowest free port.
fn ports_from(cluster: &ValidCluster, present: &Ports, lowest: u16) -> Option<Ports> {
    let first = present.get(&cluster.namesrv_group()?.group);
    let moved = present.iter().filter_map(|(group, port)| {
        let distance = port.checked_sub(*first?)?;
        Some((group.clone(), lowest.checked_add(distance)?))
    });
    let mut ports = Ports::from_iter(moved);
    for group in &cluster.groups {
        if !ports.contains_key(&group.group) {
            let free = (lowest..=u16::MAX).find(|port| ports.values().all(|used| used != port))?;
            ports.insert(group.group.clone(), free);
        }
    }
    ports.retain(|name, _| cluster.groups.iter().any(|group| group.group == *name));
    Some(ports)
}

/// The ports that the Service should have.
struct Wanted {
    ports: Ports,
    /// Why they do not follow `spec.sharedListener.port`.
    held: Option<String>,
}

/// Clients keep their routes for a time that nobody here knows, so no port goes straight from one group to another.
fn wanted(input: Input<'_>) -> Option<Wanted> {
    let (cluster, present) = (input.cluster, present_ports(input));
    let asked = cluster.spec.shared_listener.as_ref()?.port;
    let ports = ports_from(cluster, &present, asked)?;
    let handed_on = ports.iter().find_map(|(group, port)| {
        let mut holders = present.iter();
        let (holder, _) = holders.find(|(holder, had)| *had == port && *holder != group)?;
        Some(format!(
            "the shared listener keeps its ports, because with spec.sharedListener.port {asked}, port {port} would lead the \
             clients of group {holder} to {group}; move to ports that it does not use now, and from there on once all clients \
             have new routes"
        ))
    });
    let kept = present.get(&cluster.namesrv_group()?.group);
    let ports = match kept.filter(|_| handed_on.is_some()) {
        Some(lowest) => ports_from(cluster, &present, *lowest)?,
        None => ports,
    };
    Some(Wanted {
        ports,
        held: handed_on,
    })
}

/// Returns the desired Service of the listener.
pub(super) fn service(input: Input<'_>) -> Option<Service> {
    access::service(input.cluster, &wanted(input)?.ports)
}

/// Returns the status of the listener.
pub(super) fn status(input: Input<'_>) -> Option<SharedListenerStatus> {
    input.cluster.spec.shared_listener.as_ref()?;
    Some(SharedListenerStatus {
        address: address(input, input.cluster.namesrv_group()?),
        ports: present_ports(input),
    })
}

/// Returns what the shared listener still waits for.
pub(super) fn pending(input: Input<'_>) -> Option<Finding> {
    let cluster = input.cluster;
    access::port(cluster).filter(|_| !cluster.spec.hibernate)?;
    let (Wanted { ports, held }, service) = (wanted(input)?, shared(&cluster.name));
    let is_served = |group: &GroupId| served_port(input, group) == ports.get(&group.group).copied();
    let message = if let Some(message) = held {
        message
    } else if !cluster.groups.iter().all(is_served) {
        format!("the shared listener waits for the ports of Service {service}")
    } else if address(input, cluster.namesrv_group()?).is_none() {
        format!(
            "the shared listener waits for the load balancer of Service {service} to get an address"
        )
    } else {
        return None;
    };
    Some(Finding {
        reason: "ListenerPending",
        message,
    })
}

/// Deletes the Service of a listener that was removed. Its slices are deleted with it.
pub(super) fn close(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let service = observed_service(cluster, world)?;
    let metadata = &service["metadata"];
    if cluster.spec.shared_listener.is_some()
        || !metadata["deletionTimestamp"].is_null()
        || other_owner(cluster, service).is_some()
    {
        return None;
    }
    Some(Step::DeleteService {
        group: cluster.namesrv_group()?.clone(),
        name: shared(&cluster.name),
        uid: metadata["uid"].as_str()?.to_owned(),
    })
}
