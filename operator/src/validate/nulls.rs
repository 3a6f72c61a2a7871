//! Checks the `null`s in `podTemplate.spec`, each of which removes a field from the operator's pod.

use k8s_openapi::api::core::v1::PodSpec;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{Invalid, invalid};
use crate::names::{CONTAINER, KEEPER_CONTAINER};

/// The operator's containers, each with the list that it is in.
const OWN_CONTAINERS: [(&str, &str); 2] = [
    ("containers", CONTAINER),
    ("initContainers", KEEPER_CONTAINER),
];
/// Fields without which no broker runs.
const OF_POD: [&str; 3] = ["containers", "initContainers", "volumes"];
/// The same in the operator's containers. Evictions and rolls depend on the readiness probe.
const OF_CONTAINER: [&str; 8] = [
    "args",
    "command",
    "env",
    "image",
    "ports",
    "readinessProbe",
    "restartPolicy",
    "volumeMounts",
];

/// Whether a value removes its field. A merge patch of the resource drops `null`, but keeps the directive.
pub(crate) fn is_null(value: &Value) -> bool {
    value.is_null() || *value == json!({"$patch": "delete"})
}

/// Returns the pod without its `null`s.
///
/// # Errors
/// Fails when one is for a field that is needed, or that pods do not have.
pub(super) fn check(spec: &Value) -> Result<Value, Invalid> {
    if let Some(path) = needed(&without_needed_nulls(spec)) {
        let message = "cannot be deleted, because the brokers need it";
        return Err(invalid(&format!("spec.podTemplate.spec.{path}"), message));
    }
    let (mut rest, mut nulls) = (spec.clone(), Vec::new());
    take_nulls(&mut rest, &Place::default(), &mut nulls);
    // The caller reports what else is wrong with the pod.
    if PodSpec::deserialize(&rest).is_ok()
        && let Some((at, key)) = nulls.iter().find(|(at, key)| !is_field(&rest, at, key))
    {
        let path = format!("spec.podTemplate.spec{}.{key}", at.path);
        return Err(invalid(
            &path,
            "is not a field of a pod; check its spelling",
        ));
    }
    Ok(rest)
}

/// Drops the plain `null`s for what brokers need. They mean that nothing is added: templates write them for empty lists.
pub(crate) fn without_needed_nulls(spec: &Value) -> Value {
    let drop_nulls = |object: &mut Value, keys: &[&str]| {
        if let Some(fields) = object.as_object_mut() {
            fields.retain(|key, value| !(value.is_null() && keys.contains(&key.as_str())));
        }
    };
    let mut spec = spec.clone();
    drop_nulls(&mut spec, &OF_POD);
    for (list, name) in OWN_CONTAINERS {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut);
        let own = containers
            .into_iter()
            .flatten()
            .filter(|one| one["name"] == name);
        own.for_each(|container| drop_nulls(container, &OF_CONTAINER));
    }
    spec
}

fn needed(spec: &Value) -> Option<String> {
    let null_in = |object: &Value, keys: &[&'static str]| {
        let mut keys = keys.iter().copied();
        keys.find(|key| object.get(key).is_some_and(is_null))
    };
    let of_container = OWN_CONTAINERS.into_iter().find_map(|(list, name)| {
        let mut own = spec[list]
            .as_array()?
            .iter()
            .filter(|one| one["name"] == name);
        let key = own.find_map(|container| null_in(container, &OF_CONTAINER))?;
        Some(format!("{list}[{name}].{key}"))
    });
    null_in(spec, &OF_POD).map(str::to_owned).or(of_container)
}

/// A place in the pod.
#[derive(Clone, Default)]
struct Place {
    pointer: String,
    /// The same as people write it.
    path: String,
}

/// Removes the `null`s below a place, and collects the object and the key of each.
fn take_nulls(value: &mut Value, at: &Place, nulls: &mut Vec<(Place, String)>) {
    let below = |step: &str, shown: &str| Place {
        pointer: format!(
            "{}/{}",
            at.pointer,
            step.replace('~', "~0").replace('/', "~1")
        ),
        path: format!("{}{shown}", at.path),
    };
    match value {
        Value::Object(fields) => fields.retain(|key, value| {
            if is_null(value) {
                nulls.push((at.clone(), key.clone()));
                return false;
            }
            take_nulls(value, &below(key, &format!(".{key}")), nulls);
            true
        }),
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                take_nulls(
                    item,
                    &below(&index.to_string(), &format!("[{index}]")),
                    nulls,
                );
            }
        }
        _ => {}
    }
}

/// Whether pods have this field. Parsing ignores an unknown field, but fails on a known one with a value of no
/// field's type.
fn is_field(spec: &Value, object: &Place, key: &str) -> bool {
    let mut spec = spec.clone();
    if let Some(object) = spec.pointer_mut(&object.pointer) {
        object[key] = json!([[[]]]);
    }
    PodSpec::deserialize(&spec).is_err()
}
