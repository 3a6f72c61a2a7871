//! Network access to the brokers of a `RaftCluster`.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Largest number of peers in a list; the network plugin of every node has a rule for each.
const PEERS_MAX: usize = 64;

/// Who may reach the brokers, besides the brokers themselves and the operator. Peers are written as in a NetworkPolicy.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NetworkAccess {
    /// Who may send, consume and query the name servers. When absent, everybody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "peers_schema")]
    pub(crate) clients: Vec<NetworkPolicyPeer>,

    /// Who may reach the HTTP port with metrics, the console and the admin service, such as Prometheus. When absent,
    /// nobody else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "peers_schema")]
    pub(crate) http: Vec<NetworkPolicyPeer>,
}

/// The IP families of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(clippy::enum_variant_names, reason = "the names of Kubernetes")]
pub(crate) enum IpFamilyPolicy {
    /// The first family of the Kubernetes cluster.
    #[default]
    SingleStack,
    /// Both, if the Kubernetes cluster has both.
    PreferDualStack,
    /// Both, or else the Service is refused.
    RequireDualStack,
}

impl IpFamilyPolicy {
    /// Returns the value as Kubernetes spells it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::SingleStack => "SingleStack",
            Self::PreferDualStack => "PreferDualStack",
            Self::RequireDualStack => "RequireDualStack",
        }
    }
}

/// The schema of a list of peers, without the pages of description that come with the type. An empty list is not
/// allowed: it looks like "no peer", but Kubernetes reads it as "any peer".
fn peers_schema(_: &mut SchemaGenerator) -> Schema {
    let text = json!({"type": "string"});
    let selector = json!({
        "type": "object",
        "x-kubernetes-map-type": "atomic",
        "properties": {
            "matchLabels": {"type": "object", "additionalProperties": text},
            "matchExpressions": {
                "type": "array",
                "items": {
                    "type": "object",
                    "required": ["key", "operator"],
                    "properties": {
                        "key": text,
                        "operator": text,
                        "values": {"type": "array", "items": text}
                    }
                }
            }
        }
    });
    json_schema!({
        "type": "array",
        "minItems": 1,
        "maxItems": PEERS_MAX,
        "items": {
            "type": "object",
            "minProperties": 1,
            "properties": {
                "ipBlock": {
                    "type": "object",
                    "required": ["cidr"],
                    "properties": {
                        "cidr": text,
                        "except": {"type": "array", "items": text}
                    }
                },
                "namespaceSelector": selector,
                "podSelector": selector
            }
        }
    })
}
