//! Compares observed objects with desired ones. The API server adds fields, so an object matches if it has everything
//! that is desired. Fields that are no longer desired are found by the hash that every object carries. Pure.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Map, Value};

/// Whether `observed` has everything that `desired` asks for.
#[must_use]
pub(crate) fn matches(desired: &Value, observed: &Value) -> bool {
    matches_at(desired, observed, false)
}

/// `in_amounts` is true below a field whose leaves are quantities, which the API server normalizes.
fn matches_at(desired: &Value, observed: &Value, in_amounts: bool) -> bool {
    match (desired, observed) {
        (Value::Object(desired), Value::Object(observed)) => desired.iter().all(|(key, value)| {
            let amounts = in_amounts || ["requests", "limits", "capacity"].contains(&key.as_str());
            field_matches(value, key, observed, amounts)
        }),
        (Value::Array(desired), Value::Array(observed)) => {
            let mut pairs = desired.iter().zip(observed);
            desired.len() == observed.len()
                && pairs.all(|(desired, observed)| matches_at(desired, observed, in_amounts))
        }
        (desired, observed) => desired == observed || in_amounts && same_amount(desired, observed),
    }
}

fn field_matches(
    desired: &Value,
    key: &str,
    observed: &Map<String, Value>,
    in_amounts: bool,
) -> bool {
    match observed.get(key) {
        Some(found) => matches_at(desired, found, in_amounts),
        // The API server omits empty fields.
        None => is_empty(desired),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        Value::String(text) => text.is_empty(),
        // An omitted field gets the server's default, which may be true.
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Whether two quantities are the same amount.
#[must_use]
pub(crate) fn same_quantity(left: &Quantity, right: &Quantity) -> bool {
    let value = |quantity: &Quantity| Value::String(quantity.0.clone());
    left == right || same_amount(&value(left), &value(right))
}

/// Whether a quantity is less than another.
#[must_use]
pub(crate) fn is_smaller(quantity: &Quantity, other: &Quantity) -> bool {
    let value = |quantity: &Quantity| amount(&Value::String(quantity.0.clone()));
    !same_quantity(quantity, other) && value(quantity) < value(other)
}

/// Returns a size in whole bytes.
pub(crate) fn bytes(size: &Quantity) -> Option<u64> {
    let amount = amount(&Value::String(size.0.clone()))?;
    format!("{amount:.0}").parse().ok()
}

/// Returns a quantity in whole thousandths, the finest unit that quotas count.
pub(crate) fn thousandths(quantity: &str) -> Option<f64> {
    Some((amount(&Value::from(quantity))? * 1000.0).round())
}

/// Whether two quantities are the same amount, such as `1000m` and `1`.
fn same_amount(desired: &Value, observed: &Value) -> bool {
    match (amount(desired), amount(observed)) {
        (Some(desired), Some(observed)) => {
            let tolerance = desired.abs() * f64::EPSILON * 4.0;
            (desired - observed).abs() <= tolerance
        }
        _ => false,
    }
}

/// Parses a Kubernetes quantity. The crate `kube_quantity` is tied to one release of `k8s-openapi`, of which a program
/// can only link one, so it would decide when that may be updated.
fn amount(value: &Value) -> Option<f64> {
    let text = match value {
        Value::Number(number) => return number.as_f64(),
        Value::String(text) => text.trim(),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => return None,
    };
    if let Ok(plain) = text.parse() {
        return Some(plain);
    }
    let suffixes = [
        ("Ki", 1024.0),
        ("Mi", 1024f64.powi(2)),
        ("Gi", 1024f64.powi(3)),
        ("Ti", 1024f64.powi(4)),
        ("Pi", 1024f64.powi(5)),
        ("Ei", 1024f64.powi(6)),
        ("n", 1e-9),
        ("u", 1e-6),
        ("m", 1e-3),
        ("k", 1e3),
        ("M", 1e6),
        ("G", 1e9),
        ("T", 1e12),
        ("P", 1e15),
        ("E", 1e18),
    ];
    suffixes.iter().find_map(|(suffix, factor)| {
        let number: f64 = text.strip_suffix(suffix)?.parse().ok()?;
        Some(number * factor)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_that_the_server_adds_are_no_drift() {
        let desired = json!({"spec": {"ports": [{"port": 1}], "selector": {"a": "b"}}});
        let observed = json!({
            "spec": {"ports": [{"port": 1, "protocol": "TCP"}], "selector": {"a": "b"}, "x": 1},
            "status": {}
        });
        assert!(matches(&desired, &observed));
    }

    #[test]
    fn changed_missing_and_added_items_are_drift() {
        let desired = json!({"spec": {"ports": [{"port": 1}], "selector": {"a": "b"}}});
        for observed in [
            json!({"spec": {"ports": [{"port": 2}], "selector": {"a": "b"}}}),
            json!({"spec": {"ports": [{"port": 1}], "selector": {}}}),
            json!({"spec": {"ports": [{"port": 1}, {"port": 3}], "selector": {"a": "b"}}}),
            json!({"spec": {"selector": {"a": "b"}}}),
        ] {
            assert!(!matches(&desired, &observed), "{observed}");
        }
    }

    #[test]
    fn empty_fields_may_be_left_out() {
        let desired = json!({"a": {}, "b": [], "c": null, "e": {"f": ""}});
        assert!(matches(&desired, &json!({})));
        assert!(!matches(&json!({"a": true}), &json!({})));
        // For example automountServiceAccountToken, which is true when omitted.
        assert!(!matches(&json!({"a": false}), &json!({})));
    }

    #[test]
    fn quantities_are_compared_by_amount_and_only_where_they_stand() {
        let amounts = |cpu: &str, memory: &str| json!({"requests": {"cpu": cpu, "memory": memory}});
        assert!(matches(&amounts("1000m", "1024Mi"), &amounts("1", "1Gi")));
        assert!(matches(&amounts("0.1", "1e3"), &amounts("100m", "1k")));
        assert!(!matches(&amounts("100m", "1Gi"), &amounts("200m", "1Gi")));
        assert!(!matches(
            &json!({"args": ["1000m"]}),
            &json!({"args": ["1"]})
        ));
    }
}
