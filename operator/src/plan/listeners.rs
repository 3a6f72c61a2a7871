//! External listeners: the addresses by which clients outside reach each group, as far as they are known, and what is
//! left to do. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use serde_json::Value;

use crate::build::Desired;
use crate::crd::{GroupStatus, Listener, ListenerKind, ListenerStatus};
use crate::names::{
    ANNOTATION_DESIRED, GroupId, LABEL_GROUP, LABEL_LISTENER, LEADER_PORT, member_port,
};
use crate::observe::{GroupWorld, PodFacts, World};
use crate::validate::ValidCluster;

use super::Step;
use super::group::{Assessment, Finding};
use super::objects::other_owner;

/// A listener of one group, as its Service has it.
struct Entrance<'a> {
    listener: &'a Listener,
    /// Host name or address; `None` if it is that of a node, or if the load balancer has none yet.
    host: Option<String>,
    /// External ports, by port name in the Service.
    ports: BTreeMap<String, u16>,
}

impl<'a> Entrance<'a> {
    fn of(group: &GroupId, listener: &'a Listener, world: &World) -> Self {
        let service = service(group, listener, world).filter(|one| is_of_kind(one, listener.kind));
        let (field, balancer) = match listener.kind {
            ListenerKind::NodePort => ("nodePort", None),
            ListenerKind::LoadBalancer => ("port", service.and_then(balancer_host)),
        };
        let ports = service.and_then(|service| service["spec"]["ports"].as_array());
        let ports = ports.into_iter().flatten().filter_map(|port| {
            let number = u16::try_from(port[field].as_u64()?).ok()?;
            Some((port["name"].as_str()?.to_owned(), number))
        });
        let given = listener.host.as_ref();
        let given = given.map(|host| host.replace("{group}", &group.group));
        Self {
            listener,
            host: given.or(balancer),
            ports: ports.collect(),
        }
    }

    /// Returns the external `host:port` of a port of the Service. `node` is the address of a node to use if the
    /// listener has no other host.
    fn address(&self, port: &str, node: Option<&str>) -> Option<String> {
        let node = node.filter(|_| self.listener.kind == ListenerKind::NodePort);
        let host = self.host.as_deref().or(node)?;
        Some(host_port(host, *self.ports.get(port)?))
    }

    /// Returns a pod's entry in `externalListeners`.
    fn of_pod(&self, ordinal: u32, node: Option<&str>) -> String {
        let Listener { name, port, .. } = self.listener;
        let own = self.address(&member_port(ordinal), node);
        match own.zip(self.address(LEADER_PORT, node)) {
            Some((own, leader)) => format!("{name}:{port}={own},{leader}"),
            None => format!("{name}:{port}"),
        }
    }
}

/// Returns `host:port`, an IPv6 address in brackets.
pub(super) fn host_port(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{host}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

fn service<'a>(group: &GroupId, listener: &Listener, world: &'a World) -> Option<&'a Value> {
    let key = ("Service".to_owned(), group.external(&listener.name));
    world.children.get(&key)
}

/// Whether a Service has the ports of this kind of listener. A load balancer has node ports too.
pub(super) fn is_of_kind(service: &Value, kind: ListenerKind) -> bool {
    kind == ListenerKind::NodePort || service["spec"]["type"] != ListenerKind::NodePort.name()
}

/// Returns the address that a load balancer was given.
pub(super) fn balancer_host(service: &Value) -> Option<String> {
    let ingress = &service["status"]["loadBalancer"]["ingress"][0];
    let host = ingress["ip"].as_str().or(ingress["hostname"].as_str());
    host.map(str::to_owned)
}

/// Returns `externalListeners` of each pod of a group; empty without listeners.
pub(super) fn of_pods(
    cluster: &ValidCluster,
    group: &GroupId,
    world: &World,
    recorded: Option<&GroupStatus>,
    pods: u32,
) -> BTreeMap<String, String> {
    let listeners = cluster.spec.listeners.iter();
    let entrances = listeners.map(|listener| Entrance::of(group, listener, world));
    let entrances: Vec<Entrance<'_>> = entrances.collect();
    if entrances.is_empty() {
        return BTreeMap::new();
    }
    let of_pod = |ordinal: u32| {
        let pod = group.pod(ordinal);
        let member = recorded.and_then(|status| status.member(&pod));
        let node = member.and_then(|member| member.node_address.as_deref());
        let listeners = entrances.iter();
        let listeners = listeners.map(|entrance| entrance.of_pod(ordinal, node));
        let listeners: Vec<String> = listeners.collect();
        (pod, listeners.join(";"))
    };
    (0..pods).map(of_pod).collect()
}

/// Records which nodes clients use to reach brokers. A pod that is being replaced has no node for a moment, and must
/// not lose its external address.
pub(super) fn note_nodes(
    cluster: &ValidCluster,
    world: &GroupWorld,
    before: &GroupStatus,
    status: &mut GroupStatus,
) {
    let spec = &cluster.spec;
    let remoting = spec.listeners.iter().map(|one| (one.kind, &one.host));
    let mut all = remoting.chain(spec.grpc_listeners.iter().map(|one| (one.kind, &one.host)));
    if !all.any(|(kind, host)| kind == ListenerKind::NodePort && host.is_none()) {
        return;
    }
    for member in &mut status.members {
        let pod = world.pods.get(&member.pod);
        let now = pod.and_then(|pod| pod.node_address.clone());
        let recorded = before.member(&member.pod);
        let recorded = recorded.and_then(|member| member.node_address.clone());
        member.node_address = now.or(recorded);
    }
}

/// Returns what clients of each listener set as `namesrvAddr`: the name servers are in the first group, at the ports of
/// its brokers. The address of a node leads to the broker on that node. If all led to the leader, the loss of its node
/// would break every client's connection, and the next address might be that node's too.
pub(super) fn statuses(
    cluster: &ValidCluster,
    world: &World,
    groups: &[GroupStatus],
) -> Vec<ListenerStatus> {
    let first = cluster.namesrv_group().zip(groups.first());
    let status = |listener: &Listener| {
        let addresses = first.map(|(group, status)| {
            let entrance = Entrance::of(group, listener, world);
            let addresses = status.members.iter().filter_map(|member| {
                let port = match entrance.host {
                    Some(_) => LEADER_PORT.to_owned(),
                    None => member_port(group.ordinal(&member.pod)?),
                };
                entrance.address(&port, member.node_address.as_deref())
            });
            addresses.collect::<BTreeSet<String>>()
        });
        let addresses = addresses.filter(|addresses| !addresses.is_empty());
        ListenerStatus {
            name: listener.name.clone(),
            bootstrap: addresses.map(|addresses| Vec::from_iter(addresses).join(";")),
        }
    };
    cluster.spec.listeners.iter().map(status).collect()
}

/// Returns the load balancers that have no address yet. None is needed if a `host` is given, or while the group
/// hibernates.
pub(super) fn pending(
    cluster: &ValidCluster,
    world: &World,
    assessments: &[Assessment],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for listener in &cluster.spec.listeners {
        if listener.kind != ListenerKind::LoadBalancer || listener.host.is_some() {
            continue;
        }
        let groups = cluster.groups.iter().zip(assessments);
        for (group, _) in groups.filter(|(_, assessment)| !assessment.is_hibernating) {
            let host = service(group, listener, world).and_then(balancer_host);
            if host.is_none() {
                findings.push(awaits_balancer(
                    &listener.name,
                    &group.external(&listener.name),
                ));
            }
        }
    }
    findings
}

pub(super) fn awaits_balancer(listener: &str, service: &str) -> Finding {
    Finding {
        reason: "ListenerPending",
        message: format!(
            "listener {listener} waits for the load balancer of Service {service} to get an address"
        ),
    }
}

/// Deletes the Service of a listener that was removed. Its slices are deleted with it.
pub(super) fn close(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let children = world.children.iter();
    let mut services = children.filter(|((kind, _), _)| kind == "Service");
    services.find_map(|((_, name), service)| {
        let metadata = &service["metadata"];
        let listener = metadata["labels"][LABEL_LISTENER].as_str()?;
        let mut listeners = cluster.spec.listeners.iter();
        let is_wanted = listeners.any(|wanted| wanted.name == listener);
        let is_going = !metadata["deletionTimestamp"].is_null();
        if is_wanted || is_going || other_owner(cluster, service).is_some() {
            return None;
        }
        let group = metadata["labels"][LABEL_GROUP].as_str()?;
        let mut groups = cluster.groups.iter();
        Some(Step::DeleteService {
            group: groups.find(|known| known.group == group)?.clone(),
            name: name.clone(),
            uid: metadata["uid"].as_str()?.to_owned(),
        })
    })
}

/// Makes the kubelet refresh the files of a pod. Brokers reload their files often, but kubelets update them only now
/// and then. With external listeners, another address may matter soon; so do new keys of `spec.config` for the pods in
/// `behind`. `due` has the objects that are written in this pass.
pub(super) fn refresh(
    cluster: &ValidCluster,
    world: &World,
    due: &[Desired],
    behind: &[String],
) -> Option<Step> {
    let is_behind =
        |pod: &PodFacts| !cluster.spec.listeners.is_empty() || behind.contains(&pod.name);
    cluster.groups.iter().find_map(|group| {
        let key = ("ConfigMap".to_owned(), group.nodes());
        let is_key = |object: &Desired| (&object.resource.kind, &object.name) == (&key.0, &key.1);
        if due.iter().any(is_key) {
            return None;
        }
        let annotations = &world.children.get(&key)?["metadata"]["annotations"];
        let files = annotations[ANNOTATION_DESIRED].as_str()?;
        let mut pods = world.groups.get(&group.group)?.pods.values();
        let pod = pods.find(|pod| {
            let is_told = pod.files.as_deref() == Some(files);
            pod.is_owned && !pod.terminating && !is_told && is_behind(pod)
        })?;
        Some(Step::RefreshFiles {
            group: group.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            files: files.to_owned(),
        })
    })
}
