//! The half of a strategic merge that `DeepMerge` lacks: `null` removes a field.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use crate::validate::{is_null, without_needed_nulls};

/// The keys by which the items of the lists in a pod are merged. A mount and a port have a name too.
const MERGE_KEYS: [&str; 4] = ["mountPath", "containerPort", "topologyKey", "name"];

/// Removes the fields that are `null` in `patch`.
pub(super) fn remove(spec: &mut PodSpec, patch: &Value) {
    let mut fields = json!(spec);
    remove_below(&mut fields, &without_needed_nulls(patch));
    // Every field of a pod may be missing when it is parsed.
    if let Ok(rest) = serde_json::from_value(fields) {
        *spec = rest;
    }
}

fn remove_below(value: &mut Value, patch: &Value) {
    match (value, patch) {
        (Value::Object(fields), Value::Object(patch)) => fields.retain(|key, value| {
            let patch = patch.get(key);
            remove_below(value, patch.unwrap_or(&Value::Null));
            !patch.is_some_and(is_null)
        }),
        (Value::Array(items), Value::Array(patches)) => {
            for item in items {
                let key = MERGE_KEYS.into_iter().find(|key| item.get(key).is_some());
                let patch = key.and_then(|key| patches.iter().find(|one| one[key] == item[key]));
                remove_below(item, patch.unwrap_or(&Value::Null));
            }
        }
        _ => {}
    }
}
