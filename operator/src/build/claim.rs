//! The claim template of a StatefulSet, and how claims and templates differ from `spec.storage`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use crate::crd::{InheritedMetadata, Quantity, Storage};
use crate::names::{DATA_VOLUME, GroupId};

/// Annotation with the class from the specification. A class without it may come from an admission webhook, which
/// would add it to every new template.
const OWN_CLASS: &str = "raftmq.io/storage-class";

/// What a claim or a claim template has besides its size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClaimSettings {
    /// The storage class.
    pub(crate) class: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

impl ClaimSettings {
    /// Returns the settings of an existing claim or template.
    pub(crate) fn of(claim: &PersistentVolumeClaim) -> Self {
        Self {
            class: claim
                .spec
                .as_ref()
                .and_then(|spec| spec.storage_class_name.clone()),
            labels: claim.metadata.labels.clone().unwrap_or_default(),
            annotations: claim.metadata.annotations.clone().unwrap_or_default(),
        }
    }

    /// Returns the settings of a new template.
    pub(crate) fn wanted(storage: &Storage) -> Self {
        let class = storage.storage_class_name.clone();
        let mut annotations = entries(storage).listed_annotations();
        annotations.extend(class.clone().map(|class| (OWN_CLASS.to_owned(), class)));
        Self {
            class,
            labels: storage.labels.clone(),
            annotations,
        }
    }

    /// Whether this was made with the class that `storage` asks for.
    pub(crate) fn has_class_of(&self, storage: &Storage) -> bool {
        match storage.storage_class_name {
            Some(_) => self.class == storage.storage_class_name,
            None => !self.annotations.contains_key(OWN_CLASS),
        }
    }

    /// Returns the merge patch of `metadata` that leads to the labels and annotations of `storage`, if they differ.
    pub(crate) fn metadata_patch(&self, storage: &Storage) -> Option<Value> {
        entries(storage).patch(&ObjectMeta {
            labels: Some(self.labels.clone()),
            annotations: Some(self.annotations.clone()),
            ..ObjectMeta::default()
        })
    }

    /// Builds the claim template. Claims have no owner, so they outlive the `RaftCluster`.
    pub(crate) fn template(&self, group: &GroupId, size: Quantity) -> PersistentVolumeClaim {
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(DATA_VOLUME.to_owned()),
                labels: Some(
                    self.labels
                        .clone()
                        .into_iter()
                        .chain(group.labels())
                        .collect(),
                ),
                annotations: (!self.annotations.is_empty()).then(|| self.annotations.clone()),
                ..ObjectMeta::default()
            },
            spec: Some(PersistentVolumeClaimSpec {
                access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
                storage_class_name: self.class.clone(),
                resources: Some(VolumeResourceRequirements {
                    requests: Some(BTreeMap::from([("storage".to_owned(), size)])),
                    limits: None,
                }),
                volume_mode: Some("Filesystem".to_owned()),
                ..PersistentVolumeClaimSpec::default()
            }),
            ..PersistentVolumeClaim::default()
        }
    }
}

/// Returns the labels and annotations that claims get from the specification.
fn entries(storage: &Storage) -> InheritedMetadata {
    InheritedMetadata {
        labels: storage.labels.clone(),
        annotations: storage.annotations.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::inherited::{OWN_ANNOTATIONS, OWN_LABELS};
    use super::*;

    fn storage(mut fields: Value) -> Storage {
        fields["size"] = json!("1Gi");
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn only_labels_and_annotations_from_the_specification_are_removed() {
        let first = storage(json!({"labels": {"a": "1", "b": "1"}, "annotations": {"c": "1"}}));
        let mut claim = ClaimSettings::wanted(&first);
        claim.labels.insert("by-hand".to_owned(), "1".to_owned());
        assert_eq!(claim.metadata_patch(&first), None);
        let expected = json!({
            "labels": {"a": "2", "b": null},
            "annotations": {"c": null, OWN_LABELS: "a", OWN_ANNOTATIONS: null},
        });
        assert_eq!(
            claim.metadata_patch(&storage(json!({"labels": {"a": "2"}}))),
            Some(expected)
        );
    }

    #[test]
    fn a_class_that_a_webhook_has_added_is_no_reason_for_a_new_template() {
        let mut template = ClaimSettings::wanted(&storage(json!({"storageClassName": "fast"})));
        assert!(!template.has_class_of(&storage(json!({}))));
        template.annotations.clear();
        assert!(template.has_class_of(&storage(json!({}))));
    }
}
