//! Checks `spec.inheritedMetadata`. A mistake there would make the API server refuse every object, or make other
//! programs take them for their own.

use super::{Invalid, invalid};
use crate::crd::{InheritedMetadata, RaftClusterSpec};
use crate::names::cluster_labels;

/// Keys, and prefixes that end in a slash, by which tools recognize the objects that they may prune.
const TRACKING: [&str; 9] = [
    "applyset.kubernetes.io/",
    "argocd.argoproj.io/instance",
    "argocd.argoproj.io/tracking-id",
    "helm.toolkit.fluxcd.io/name",
    "helm.toolkit.fluxcd.io/namespace",
    "kubectl.kubernetes.io/last-applied-configuration",
    "kustomize.toolkit.fluxcd.io/name",
    "kustomize.toolkit.fluxcd.io/namespace",
    "meta.helm.sh/",
];

/// The same for those that the operator or Kubernetes sets, and that decide where clients and volumes go.
const RESERVED: [&str; 12] = [
    "apps.kubernetes.io/",
    "controller-revision-hash",
    "endpointslice.kubernetes.io/",
    "kubernetes.io/service-name",
    "pv.kubernetes.io/",
    "raftmq.io/",
    "service.kubernetes.io/headless",
    "service.kubernetes.io/service-proxy-name",
    "statefulset.kubernetes.io/",
    "topology.kubernetes.io/",
    "volume.beta.kubernetes.io/",
    "volume.kubernetes.io/",
];

/// Longest value of a label, and longest name in a key. Unit: characters.
const NAME_LENGTH_MAX: usize = 63;
/// Longest prefix of a key. Unit: characters.
const PREFIX_LENGTH_MAX: usize = 253;

const NAME: &str =
    "at most 63 letters, digits, '-', '_' and '.', which begin and end with a letter or digit";

pub(super) fn check(inherited: &InheritedMetadata) -> Result<(), Invalid> {
    let labels = inherited.labels.iter();
    let labels = labels.map(|(key, value)| ("labels", key, Some(value)));
    let annotations = inherited.annotations.keys();
    for (list, key, value) in labels.chain(annotations.map(|key| ("annotations", key, None))) {
        if let Some(problem) = problem(key, value) {
            let field = format!("spec.inheritedMetadata.{list}[{key}]");
            return Err(invalid(&field, problem));
        }
    }
    Ok(())
}

/// Only a label has a `value` to check.
fn problem(key: &str, value: Option<&String>) -> Option<String> {
    let is_among = |keys: &[&str]| {
        let mut keys = keys.iter();
        keys.any(|one| key == *one || one.ends_with('/') && key.starts_with(one))
    };
    if is_among(&TRACKING) {
        Some(
            "cannot be inherited: the tool that sets it would prune volumes and Secrets".to_owned(),
        )
    } else if is_among(&RESERVED) || cluster_labels("").contains_key(key) {
        Some("cannot be inherited: it belongs to the operator or to Kubernetes".to_owned())
    } else if !is_key(key) {
        Some(format!(
            "the key must be an optional DNS name with '/', and {NAME}"
        ))
    } else if value.is_some_and(|value| !value.is_empty() && !is_name(value)) {
        Some(format!("the value must be {NAME}"))
    } else {
        None
    }
}

fn is_key(key: &str) -> bool {
    let Some((prefix, name)) = key.split_once('/') else {
        return is_name(key);
    };
    let is_part = |part: &str| is_word(part, "-") && part == part.to_ascii_lowercase();
    prefix.len() <= PREFIX_LENGTH_MAX && prefix.split('.').all(is_part) && is_name(name)
}

fn is_name(text: &str) -> bool {
    text.len() <= NAME_LENGTH_MAX && is_word(text, "-_.")
}

/// Whether a text has letters and digits, and between them only these `signs`.
fn is_word(text: &str, signs: &str) -> bool {
    let is_plain = |char: char| char.is_ascii_alphanumeric();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text
            .chars()
            .all(|char| is_plain(char) || signs.contains(char))
}

/// Adds what claims inherit to `storage`, whose labels and annotations reach existing claims and new ones.
pub(super) fn pass_to_claims(spec: &mut RaftClusterSpec) {
    let (mut all, storage) = (spec.inherited_metadata.for_data(), &mut spec.storage);
    all.labels.append(&mut storage.labels);
    all.annotations.append(&mut storage.annotations);
    (storage.labels, storage.annotations) = (all.labels, all.annotations);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn checked(list: &str, key: &str, value: &str) -> String {
        let found = check(&serde_json::from_value(json!({list: {key: value}})).unwrap());
        found.err().map(|one| one.message).unwrap_or_default()
    }

    #[test]
    fn what_kubernetes_would_refuse_or_misread_is_invalid() {
        let long = "a".repeat(64);
        for (key, value, expected) in [
            ("argocd.argoproj.io/instance", "shop", "would prune"),
            ("applyset.kubernetes.io/part-of", "a", "would prune"),
            ("app.kubernetes.io/instance", "shop", "belongs to"),
            ("kubernetes.io/service-name", "other", "belongs to"),
            ("cost center", "1", "the key must"),
            ("a,b", "1", "the key must"),
            ("Example.com/a", "1", "the key must"),
            ("a/b/c", "1", "the key must"),
            ("", "1", "the key must"),
            ("owner", "me@example.com", "the value must"),
            ("owner", long.as_str(), "the value must"),
        ] {
            let found = checked("labels", key, value);
            assert!(found.contains(expected), "{key}: {found}");
        }
        assert_eq!(
            checked("labels", "app.kubernetes.io/part-of", "Shop_1.a"),
            ""
        );
        assert_eq!(checked("labels", "empty", ""), "");
        assert_eq!(checked("annotations", "owner", "me@example.com"), "");
    }
}
