//! Labels and annotations that all objects of a cluster get.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{labels_schema, rules};

/// Labels and annotations of every object that the operator creates for a cluster.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InheritedMetadata {
    /// Additional labels. Those of the operator, of `storage` and of `podTemplate` take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) labels: BTreeMap<String, String>,
    /// Additional annotations. Those that other fields set take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    #[x_kube(validation = rules::labels_not_owned())]
    pub(crate) annotations: BTreeMap<String, String>,
}
