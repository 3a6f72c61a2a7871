//! External listeners: how clients outside Kubernetes reach the brokers.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{GROUPS_MAX, rules};
use crate::names::PORT_GRPC;

/// Largest number of listeners in a cluster. Each one takes a Service per group and a port per broker.
pub(crate) const LISTENERS_MAX: usize = 8;

/// Longest name of a listener. It is part of the Service name `<cluster>-<group>-<listener>`, which may have at most 63
/// characters.
pub(crate) const LISTENER_NAME_LENGTH_MAX: usize = 11;

/// Largest number of address ranges of a listener.
const SOURCE_RANGES_MAX: usize = 100;

/// Access for clients outside of Kubernetes.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Listener {
    /// Name of the listener. The names of its Services end with it.
    #[schemars(length(min = 1, max = LISTENER_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::listener_name())]
    pub(crate) name: String,

    /// How clients outside reach the brokers.
    #[serde(rename = "type")]
    pub(crate) kind: ListenerKind,

    /// Port of the brokers for this listener; they also use the port below it. A load balancer has the leader on the
    /// same port, and each broker on one of those that follow. On the nodes, Kubernetes chooses free ports, unless
    /// `nodePorts` does.
    #[serde(default = "default_port")]
    #[schemars(range(min = 1025, max = 65_000), extend("format" = "int32"))]
    #[x_kube(validation = rules::listener_port())]
    pub(crate) port: u16,

    /// With type NodePort, by name of a group: the first of its ten ports on the nodes. That one leads to the leader, and
    /// the following ones to each broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "node_ports_schema")]
    pub(crate) node_ports: BTreeMap<String, u16>,

    /// Name or address by which clients reach the nodes or the load balancer, without a port. `{group}` is replaced
    /// with the name of the group. Defaults to the addresses of the nodes that brokers run on, or to that of the load
    /// balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::listener_host())]
    pub(crate) host: Option<String>,

    /// Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all;
    /// without users, so do the brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SOURCE_RANGES_MAX), inner(length(min = 1, max = 64)))]
    pub(crate) load_balancer_source_ranges: Vec<String>,

    /// Annotations of its Services, for example to make the load balancer of a cloud internal, or for a DNS controller
    /// that gives it a name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "super::labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// Access for gRPC clients outside of Kubernetes, through one Service for all groups.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GrpcListener {
    /// Name of the listener. The name of its Service ends with it.
    #[schemars(length(min = 1, max = LISTENER_NAME_LENGTH_MAX))]
    #[x_kube(validation = rules::listener_name())]
    pub(crate) name: String,

    /// Type of its Service.
    #[serde(rename = "type")]
    pub(crate) kind: ListenerKind,

    /// Port of the load balancer. On the nodes, Kubernetes chooses a free port, unless `nodePort` does.
    #[serde(default = "default_grpc_port")]
    #[schemars(range(min = 1, max = 65_535), extend("format" = "int32"))]
    pub(crate) port: u16,

    /// With type NodePort: the port on the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535), extend("format" = "int32"))]
    pub(crate) node_port: Option<u16>,

    /// Name or address by which clients reach the nodes or the load balancer, without a port. It goes into the status
    /// and, with `tls`, into the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::grpc_host())]
    pub(crate) host: Option<String>,

    /// Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all;
    /// without users, so do the brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SOURCE_RANGES_MAX), inner(length(min = 1, max = 64)))]
    pub(crate) load_balancer_source_ranges: Vec<String>,

    /// Annotations of its Service, for example to make the load balancer of a cloud internal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "super::labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// Access for clients of both protocols outside of Kubernetes, through one Service with a port for each group.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SharedListener {
    /// Type of its Service. NodePort needs a `host`, and a `port` in the range of node ports.
    #[serde(rename = "type", default = "default_shared_kind")]
    pub(crate) kind: ListenerKind,

    /// Port that clients are configured with. It leads to the first group, and each other group gets one of the ports
    /// that follow.
    #[serde(default = "default_shared_port")]
    #[schemars(range(min = 1, max = 65_000), extend("format" = "int32"))]
    pub(crate) port: u16,

    /// Name or address by which clients reach the load balancer or the nodes, without a port. With `tls`, it goes into
    /// the certificate. When absent, clients are given the address of the load balancer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = rules::grpc_host())]
    pub(crate) host: Option<String>,

    /// Address ranges from which a load balancer accepts clients, such as `192.0.2.0/24`. When absent, it accepts all;
    /// without users, so do the brokers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SOURCE_RANGES_MAX), inner(length(min = 1, max = 64)))]
    pub(crate) load_balancer_source_ranges: Vec<String>,

    /// Annotations of its Service, for example to make the load balancer of a cloud internal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "super::labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// How clients outside reach the brokers.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// Ports on every node.
    NodePort,
    /// A load balancer for each group, from the provider of the Kubernetes cluster.
    LoadBalancer,
}

impl ListenerKind {
    /// Returns the value as Kubernetes spells it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
        }
    }
}

fn node_ports_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": GROUPS_MAX,
        "additionalProperties": {"type": "integer", "format": "int32", "minimum": 1, "maximum": 65_000}
    })
}

fn default_port() -> u16 {
    10_921
}

fn default_shared_kind() -> ListenerKind {
    ListenerKind::LoadBalancer
}

/// That of RocketMQ's proxy.
fn default_shared_port() -> u16 {
    8080
}

fn default_grpc_port() -> u16 {
    PORT_GRPC
}
