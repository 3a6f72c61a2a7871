//! The labels and annotations of `spec.inheritedMetadata`, and how objects get and lose them. Each object lists the keys
//! that it has inherited, so that those of others are never removed.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::{Desired, hash_of};
use crate::crd::InheritedMetadata;
use crate::names::ANNOTATION_DESIRED;

/// Annotation with the keys of the labels from the specification, separated by commas. Only these are ever removed.
pub(super) const OWN_LABELS: &str = "raftmq.io/labels";
/// The same for annotations.
pub(super) const OWN_ANNOTATIONS: &str = "raftmq.io/annotations";

/// Make Argo CD leave an object alone that it takes for one of its own.
const NEVER_PRUNED: [(&str, &str); 2] = [
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    (
        "argocd.argoproj.io/sync-options",
        "Prune=false,Delete=false",
    ),
];

type Entries = BTreeMap<String, String>;

impl InheritedMetadata {
    /// Returns what an object has inherited.
    pub(crate) fn of(metadata: &ObjectMeta) -> Self {
        let listed = |list: &str, entries: &Option<Entries>| {
            let keys = metadata.annotations.as_ref().and_then(|all| all.get(list));
            let keys = keys.into_iter().flat_map(|keys| keys.split(','));
            keys.filter_map(|key| Some((key.to_owned(), entries.as_ref()?.get(key)?.clone())))
                .collect()
        };
        Self {
            labels: listed(OWN_LABELS, &metadata.labels),
            annotations: listed(OWN_ANNOTATIONS, &metadata.annotations),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }

    /// Returns what claims and Secrets inherit. Any label may be the one by which Argo CD tracks an Application.
    pub(crate) fn for_data(&self) -> Self {
        let mut kept = self.clone();
        if !kept.labels.is_empty() {
            let options = NEVER_PRUNED.map(|(key, value)| (key.to_owned(), value.to_owned()));
            kept.annotations.extend(options);
        }
        kept
    }

    /// Returns the annotations, with the lists of all keys.
    pub(super) fn listed_annotations(&self) -> Entries {
        let mut annotations = self.annotations.clone();
        for (list, entries) in [
            (OWN_LABELS, &self.labels),
            (OWN_ANNOTATIONS, &self.annotations),
        ] {
            let keys: Vec<&str> = entries.keys().map(String::as_str).collect();
            if !keys.is_empty() {
                annotations.insert(list.to_owned(), keys.join(","));
            }
        }
        annotations
    }

    /// Adds the entries to a new object. Those that it has already stay.
    pub(crate) fn add_to(&self, metadata: &mut ObjectMeta) {
        fill(&mut metadata.labels, self.labels.clone());
        fill(&mut metadata.annotations, self.listed_annotations());
    }

    /// Like [`Self::add_to`], for a template. Its pods are replaced rather than changed, and need no lists.
    pub(super) fn add_to_template(&self, metadata: &mut ObjectMeta) {
        fill(&mut metadata.labels, self.labels.clone());
        fill(&mut metadata.annotations, self.annotations.clone());
    }

    /// Brings an existing object up to date.
    pub(crate) fn update(&self, metadata: &mut ObjectMeta) {
        let (labels, annotations) = self.changes(&metadata.labels, &metadata.annotations);
        for (entries, changes) in [
            (&mut metadata.labels, labels),
            (&mut metadata.annotations, annotations),
        ] {
            for (key, value) in changes {
                let entries = entries.get_or_insert_default();
                match value {
                    Some(value) => entries.insert(key, value),
                    None => entries.remove(&key),
                };
            }
        }
    }

    /// Returns the merge patch of `metadata` that brings an existing object up to date, if it is not.
    pub(crate) fn patch(&self, metadata: &ObjectMeta) -> Option<Value> {
        let (labels, annotations) = self.changes(&metadata.labels, &metadata.annotations);
        let differs = !labels.is_empty() || !annotations.is_empty();
        differs.then(|| json!({"labels": labels, "annotations": annotations}))
    }

    fn changes(
        &self,
        labels: &Option<Entries>,
        annotations: &Option<Entries>,
    ) -> (Changes, Changes) {
        let own = |list: &str| {
            let keys = annotations.as_ref().and_then(|all| all.get(list));
            keys.map_or("", String::as_str).split(',')
        };
        let removable = own(OWN_ANNOTATIONS).chain([OWN_LABELS, OWN_ANNOTATIONS]);
        (
            changes(labels.as_ref(), self.labels.clone(), own(OWN_LABELS)),
            changes(annotations.as_ref(), self.listed_annotations(), removable),
        )
    }
}

impl Desired {
    /// Adds inherited entries, and changes the hash with them: it reveals one that is no longer wanted.
    pub(crate) fn inherit(
        &mut self,
        inherited: &InheritedMetadata,
    ) -> Result<(), serde_json::Error> {
        if inherited.is_empty() {
            return Ok(());
        }
        let mut metadata = serde_json::from_value(self.body["metadata"].take())?;
        inherited.add_to(&mut metadata);
        self.body["metadata"] = serde_json::to_value(metadata)?;
        self.body["metadata"]["annotations"][ANNOTATION_DESIRED] = json!(hash_of(&self.body));
        Ok(())
    }
}

fn fill(entries: &mut Option<Entries>, more: Entries) {
    for (key, value) in more {
        entries.get_or_insert_default().entry(key).or_insert(value);
    }
}

/// The entries to set, and with `None` those to remove.
type Changes = BTreeMap<String, Option<String>>;

fn changes<'a>(
    present: Option<&Entries>,
    wanted: Entries,
    removable: impl Iterator<Item = &'a str>,
) -> Changes {
    let mut changes: Changes = removable.map(|key| (key.to_owned(), None)).collect();
    changes.extend(wanted.into_iter().map(|(key, value)| (key, Some(value))));
    changes.retain(|key, value| present.and_then(|all| all.get(key)) != value.as_ref());
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherited(value: Value) -> InheritedMetadata {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn an_object_loses_what_it_has_inherited_and_nothing_else() {
        let own = json!({"labels": {"own": "1"}, "annotations": {"by-hand": "1"}});
        let own: ObjectMeta = serde_json::from_value(own).unwrap();
        let first = inherited(json!({"labels": {"a": "1", "b": ""}, "annotations": {"c": "x,y"}}));
        let mut metadata = own.clone();
        first.add_to(&mut metadata);
        assert_eq!(InheritedMetadata::of(&metadata), first);
        assert_eq!(first.patch(&metadata), None);
        let second = inherited(json!({"labels": {"a": "2"}}));
        second.update(&mut metadata);
        assert_eq!(json!(metadata.labels), json!({"a": "2", "own": "1"}));
        InheritedMetadata::default().update(&mut metadata);
        assert_eq!(metadata, own);
    }

    #[test]
    fn data_with_an_inherited_label_is_never_pruned() {
        let options = "argocd.argoproj.io/sync-options";
        let given = json!({"labels": {"a": "1"}, "annotations": {options: "Replace=true"}});
        let kept = inherited(given).for_data();
        assert_eq!(kept.annotations[options], "Prune=false,Delete=false");
        assert!(InheritedMetadata::default().for_data().is_empty());
    }
}
