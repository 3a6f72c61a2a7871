//! What a pod was created from, and the progress of in-place resizes since.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::drift::{is_smaller, same_quantity};
use crate::names::{
    ANNOTATION_AUTH, ANNOTATION_RESOURCES, ANNOTATION_RESTORE, ANNOTATION_TEMPLATE, ANNOTATION_TLS,
};

/// The template of a pod, or of the next pods of a StatefulSet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// Hash of the template without the resources of its containers.
    pub(crate) template: Option<String>,
    /// These resources, as JSON by container.
    pub(crate) resources: Option<String>,
    pub(crate) secured: Secured,
    /// Hash of where and what its broker would restore; `None` without `spec.restoreFrom`.
    pub(crate) restore: Option<String>,
}

/// Which Secrets a broker was started with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Secured {
    pub(crate) tls: bool,
    pub(crate) auth: bool,
}

/// Resources by container.
type Resources = BTreeMap<String, ResourceRequirements>;

/// Requests or limits.
type Amounts = Option<BTreeMap<String, Quantity>>;

impl Origin {
    /// Reads the annotations of a pod or a template.
    #[must_use]
    pub(crate) fn of(annotations: Option<&BTreeMap<String, String>>) -> Self {
        let annotation = |key: &str| annotations?.get(key).cloned();
        Self {
            template: annotation(ANNOTATION_TEMPLATE),
            resources: annotation(ANNOTATION_RESOURCES),
            restore: annotation(ANNOTATION_RESTORE),
            secured: Secured {
                tls: annotation(ANNOTATION_TLS).is_some(),
                auth: annotation(ANNOTATION_AUTH).is_some(),
            },
        }
    }

    fn by_container(&self) -> Option<Resources> {
        serde_json::from_str(self.resources.as_ref()?).ok()
    }

    /// Whether a pod with this origin differs from `newest` only in resources, and in a way that allows an in-place
    /// resize.
    #[must_use]
    pub(crate) fn can_become(&self, newest: &Self) -> bool {
        let is_same = self.template.is_some() && self.template == newest.template;
        match (self.by_container(), newest.by_container()) {
            (Some(old), Some(new)) if is_same && old != new => may_change(&old, &new),
            _ => false,
        }
    }
}

/// Whether containers can be resized in place. Kubernetes allows changed amounts of cpu and memory, but neither a
/// removed amount nor another QoS class. A memory limit must not shrink either, because a broker sizes its buffers by
/// the limit it has at startup.
fn may_change(old: &Resources, new: &Resources) -> bool {
    let container_may = |(name, old): (&String, &ResourceRequirements)| {
        new.get(name).is_some_and(|new| {
            old.claims == new.claims
                && may_replace(&old.requests, &new.requests)
                && may_replace(&old.limits, &new.limits)
                && !memory_shrinks(&old.limits, &new.limits)
        })
    };
    old.len() == new.len()
        && is_guaranteed(old) == is_guaranteed(new)
        && old.iter().all(container_may)
}

fn amount<'a>(amounts: &'a Amounts, name: &str) -> Option<&'a Quantity> {
    amounts.as_ref()?.get(name)
}

fn may_replace(old: &Amounts, new: &Amounts) -> bool {
    let mut names = old.iter().chain(new).flat_map(BTreeMap::keys);
    names.all(|name| match (amount(old, name), amount(new, name)) {
        (Some(_), None) => false,
        (old, new) => ["cpu", "memory"].contains(&name.as_str()) || old == new,
    })
}

fn memory_shrinks(old: &Amounts, new: &Amounts) -> bool {
    match (amount(old, "memory"), amount(new, "memory")) {
        (Some(old), Some(new)) => is_smaller(new, old),
        (None, Some(_)) => true,
        (_, None) => false,
    }
}

/// Whether every container has limits of cpu and memory, and requests of the same amounts.
fn is_guaranteed(resources: &Resources) -> bool {
    resources.values().all(|one| {
        ["cpu", "memory"].iter().all(|name| {
            let request = amount(&one.requests, name);
            amount(&one.limits, name)
                .is_some_and(|limit| request.is_none_or(|request| same_quantity(request, limit)))
        })
    })
}

/// Progress of an in-place resize.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Resize {
    /// The pod has the resources, or was never resized.
    #[default]
    Done,
    /// The node is working on it, or has no room at present; holds the kubelet's message.
    Pending(String),
    /// The node is too small.
    Impossible,
}

impl Resize {
    /// Reads the status of a pod.
    #[must_use]
    pub(crate) fn of(pod: &Pod) -> Self {
        let Some(status) = &pod.status else {
            return Self::Done;
        };
        let conditions = status.conditions.iter().flatten();
        let mut open = conditions.filter(|condition| {
            let kinds = ["PodResizePending", "PodResizeInProgress"];
            condition.status == "True" && kinds.contains(&condition.type_.as_str())
        });
        if let Some(condition) = open.next() {
            let reason = condition.reason.as_deref().unwrap_or_default();
            if reason == "Infeasible" {
                return Self::Impossible;
            }
            let message = condition.message.as_deref().unwrap_or_default();
            let words = [reason, message].map(str::trim);
            let words = words.iter().filter(|word| !word.is_empty());
            let words: Vec<&str> = words.copied().collect();
            return Self::Pending(words.join(": "));
        }
        // Kubelets of Kubernetes 1.33 do not report the generation that they have seen.
        let seen = status.observed_generation.zip(pod.metadata.generation);
        match seen.is_some_and(|(seen, newest)| seen < newest) {
            true => Self::Pending(String::new()),
            false => Self::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn origin(resources: &Value) -> Origin {
        Origin {
            template: Some("t".to_owned()),
            resources: Some(resources.to_string()),
            ..Origin::default()
        }
    }

    /// Whether a running broker with `old` can be resized to `new`.
    fn can(old: &Value, new: &Value) -> bool {
        let of_broker = |resources: &Value| origin(&json!({"broker": resources}));
        of_broker(old).can_become(&of_broker(new))
    }

    #[test]
    fn a_running_broker_is_given_what_kubernetes_can_change_and_does_it_no_harm() {
        let of = |cpu: &str, memory: &str| json!({"cpu": cpu, "memory": memory});
        let old = json!({"requests": of("100m", "256Mi"), "limits": {"memory": "1Gi"}});
        for (new, expected) in [
            (
                json!({"requests": of("2", "512Mi"), "limits": {"memory": "2Gi"}}),
                true,
            ),
            (
                json!({"requests": of("50m", "256Mi"), "limits": {"memory": "1Gi"}}),
                true,
            ),
            (
                json!({"requests": of("100m", "256Mi"), "limits": of("1", "1Gi")}),
                true,
            ),
            // Nothing has changed.
            (old.clone(), false),
            // The buffers are sized for the old memory limit.
            (
                json!({"requests": of("100m", "256Mi"), "limits": {"memory": "512Mi"}}),
                false,
            ),
            // An amount was removed.
            (json!({"requests": of("100m", "256Mi")}), false),
            (
                json!({"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}}),
                false,
            ),
            // Another QoS class.
            (
                json!({"requests": of("1", "1Gi"), "limits": of("1", "1Gi")}),
                false,
            ),
        ] {
            assert_eq!(can(&old, &new), expected, "{new}");
        }
        assert!(!can(&json!({}), &json!({"limits": {"memory": "1Gi"}})));
        let huge = json!({"requests": {"hugepages-2Mi": "2Mi"}});
        assert!(!can(&json!({}), &huge));
    }

    #[test]
    fn another_container_or_template_is_another_pod() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let old = origin(&json!({"broker": cpu("1")}));
        let new = origin(&json!({"broker": cpu("2")}));
        assert!(old.can_become(&new));
        assert!(!old.can_become(&origin(&json!({"broker": cpu("2"), "log": cpu("1")}))));
        let other = Origin {
            template: Some("other".to_owned()),
            ..new.clone()
        };
        assert!(!old.can_become(&other));
        assert!(!Origin::default().can_become(&new));
    }

    #[test]
    fn a_node_says_when_it_has_no_room() {
        let of = |conditions: Value, generation: i64| {
            let status = json!({"conditions": conditions, "observedGeneration": 4});
            let pod = json!({"metadata": {"generation": generation}, "status": status});
            Resize::of(&serde_json::from_value(pod).unwrap())
        };
        let pending = |reason: &str| json!([{"type": "PodResizePending", "status": "True", "reason": reason, "message": "no cpu"}]);
        assert_eq!(of(json!([]), 4), Resize::Done);
        assert_eq!(of(json!([]), 5), Resize::Pending(String::new()));
        let words = Resize::Pending("Deferred: no cpu".to_owned());
        assert_eq!(of(pending("Deferred"), 4), words);
        assert_eq!(of(pending("Infeasible"), 4), Resize::Impossible);
    }
}
