//! Tests of the arithmetic, and of how answers are read. `tests/kube/platform_rules.py` asks a real API server.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::usage::ONE;
use super::*;

const MI: f64 = 1024.0 * 1024.0 * ONE;

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn container(name: &str, memory: &str) -> Value {
    json!({"name": name, "resources": {"requests": {"memory": memory}}})
}

fn pod(spec: Value) -> Pod {
    typed(json!({"metadata": {}, "spec": spec}))
}

fn broker(memory: &str) -> Usage {
    Usage::of_pod(&pod(json!({"containers": [container("broker", memory)]})))
}

fn quota_of(resource: &str, used: &str, hard: &str, spec: Value) -> [Quota; 1] {
    let status = json!({"hard": {resource: hard}, "used": {resource: used}});
    let quota = json!({"metadata": {"name": "team"}, "spec": spec, "status": status});
    [Quota::of(&typed(quota))]
}

fn memory(used: &str, hard: &str) -> [Quota; 1] {
    quota_of("requests.memory", used, hard, json!({}))
}

fn swaps(count: usize, old: Option<&str>, new: Option<&str>) -> Vec<Swap> {
    let swap = |_| Swap {
        old: old.map(broker),
        new: new.map(broker),
        is_counted: true,
    };
    (0..count).map(swap).collect()
}

#[test]
fn what_the_old_pod_frees_counts() {
    let (full, old) = (memory("3Gi", "3Gi"), broker("1Gi"));
    assert_eq!(quota::allow_one(&full, &old, &old), Ok(()));
    assert_eq!(
        quota::allow_one(&full, &old, &broker("1025Mi")).unwrap_err(),
        "exceeded quota: team limits requests.memory to 3Gi; the namespace uses 3Gi, and would need 3073Mi"
    );
    let pods = quota_of("pods", "3", "3", json!({}));
    assert_eq!(quota::allow_one(&pods, &old, &old), Ok(()));
}

#[test]
fn a_lowered_quota_keeps_every_pod_but_takes_a_smaller_template() {
    let (lowered, old) = (memory("3Gi", "2560Mi"), broker("1Gi"));
    assert!(quota::allow_one(&lowered, &old, &old).is_err());
    assert_eq!(quota::allow_one(&lowered, &old, &broker("512Mi")), Ok(()));
    let smaller = swaps(3, Some("1Gi"), Some("900Mi"));
    assert_eq!(quota::allow_all(&lowered, &smaller), Ok(()));
    // It does not stop what does not use the resource.
    let other = quota_of("limits.cpu", "9", "1", json!({}));
    assert_eq!(quota::allow_one(&other, &old, &old), Ok(()));
}

#[test]
fn a_template_needs_room_for_all_of_its_pods() {
    let quotas = memory("768Mi", "3Gi");
    let mut all = swaps(3, Some("256Mi"), Some("1Gi"));
    assert_eq!(quota::allow_all(&quotas, &all), Ok(()));
    all.extend(swaps(2, None, Some("256Mi")));
    assert!(quota::allow_all(&quotas, &all).is_err());
    all.extend(swaps(1, Some("512Mi"), None));
    assert_eq!(quota::allow_all(&quotas, &all), Ok(()));
    all.extend(swaps(1, Some("1Gi"), Some("1Mi")));
    all.extend(swaps(1, None, Some("1Mi")));
    assert!(quota::allow_all(&quotas, &all).is_err());
}

#[test]
fn a_missing_pod_leaves_no_room_for_a_larger_template() {
    let with_missing = |of_template: &str, new: &str| {
        let mut all = swaps(2, Some("256Mi"), Some(new));
        all.push(Swap {
            old: Some(broker(of_template)),
            new: Some(broker(new)),
            is_counted: false,
        });
        all
    };
    let quotas = memory("512Mi", "3Gi");
    assert_eq!(
        quota::allow_all(&quotas, &with_missing("256Mi", "1Gi")),
        Ok(())
    );
    assert!(quota::allow_all(&quotas, &with_missing("256Mi", "1025Mi")).is_err());
    // The way back from a template that is too large is open.
    let full = memory("512Mi", "512Mi");
    assert_eq!(
        quota::allow_all(&full, &with_missing("9Gi", "256Mi")),
        Ok(())
    );
}

#[test]
fn a_pod_frees_and_needs_room_only_in_the_quotas_of_its_scopes() {
    let of_class = |class: &str| {
        let containers = [container("broker", "1Gi")];
        Usage::of_pod(&pod(
            json!({"containers": containers, "priorityClassName": class}),
        ))
    };
    let selected = |operator: &str, values: Value| {
        let scope = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
        json!({"scopeSelector": {"matchExpressions": [scope]}})
    };
    for (spec, old, new, fits) in [
        (selected("In", json!(["high"])), "high", "high", true),
        (selected("In", json!(["high"])), "low", "high", false),
        (selected("In", json!(["high"])), "high", "low", true),
        (selected("NotIn", json!(["high"])), "high", "", false),
        (selected("Exists", Value::Null), "", "low", false),
        (selected("DoesNotExist", Value::Null), "low", "", false),
    ] {
        let full = quota_of("pods", "1", "1", spec.clone());
        let found = quota::allow_one(&full, &of_class(old), &of_class(new));
        assert_eq!(found.is_ok(), fits, "{spec} from {old} to {new}");
    }
    for (scope, is_in) in [
        ("BestEffort", false),
        ("NotBestEffort", true),
        ("Terminating", false),
        ("NotTerminating", true),
        ("CrossNamespacePodAffinity", false),
    ] {
        let lowered = quota_of("pods", "2", "1", json!({"scopes": [scope]}));
        let found = quota::allow_one(&lowered, &broker("1Gi"), &broker("1Gi"));
        assert_eq!(found.is_err(), is_in, "{scope}");
    }
}

#[test]
fn sidecars_add_up_and_other_init_containers_count_only_if_they_need_more() {
    let needed = |init: &str| {
        let mut sidecar = container("keeper", "16Mi");
        sidecar["restartPolicy"] = json!("Always");
        let spec = json!({
            "initContainers": [sidecar, container("init", init)],
            "containers": [container("broker", "256Mi"), container("log", "8Mi")],
            "overhead": {"memory": "1Mi"},
        });
        Usage::of_pod(&pod(spec)).amounts["requests.memory"] / MI
    };
    assert_eq!((needed("100Mi"), needed("500Mi")), (281.0, 517.0));
}

#[test]
fn defaults_and_injected_containers_count_and_removed_ones_do_not() {
    let item = json!({"type": "Container", "default": {"memory": "512Mi"}, "defaultRequest": {"memory": "64Mi"}});
    let ranges = [typed(json!({"metadata": {}, "spec": {"limits": [item]}}))];
    let limited = json!({"name": "broker", "resources": {"limits": {"memory": "1Gi"}}});
    let new = pod(json!({"containers": [limited, {"name": "bare"}]}));
    let containers = ["broker", "removed", "mesh"].map(|name| container(name, "10Mi"));
    let mut old = pod(json!({"containers": containers}));
    let of_template = json!({"broker": {}, "removed": {}}).to_string();
    old.annotations_mut()
        .insert(crate::names::ANNOTATION_RESOURCES.to_owned(), of_template);
    let amounts = Usage::of_pod(&successor::as_admitted(new, &old, &ranges)).amounts;
    assert_eq!(amounts["requests.memory"] / MI, 1024.0 + 64.0 + 10.0);
    assert_eq!(amounts["limits.memory"] / MI, 1024.0 + 512.0);
}

#[test]
fn a_claim_of_another_class_frees_nothing_in_the_quota_of_that_class() {
    let claim = |class: &str| {
        let spec =
            json!({"storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}});
        Usage::of_claim(&typed(json!({"metadata": {}, "spec": spec})))
    };
    let (slow, fast) = (claim("slow"), claim("fast"));
    let any = quota_of("requests.storage", "3Gi", "3Gi", json!({}));
    assert_eq!(quota::allow_one(&any, &slow, &fast), Ok(()));
    let resource = "fast.storageclass.storage.k8s.io/requests.storage";
    let of_class = quota_of(resource, "1Gi", "1Gi", json!({}));
    assert!(quota::allow_one(&of_class, &slow, &fast).is_err());
}

fn answered(code: u16, reason: &str, message: &str) -> Result<Option<Exceeded>, Obstacle> {
    verdict(&Status::failure(message, reason).with_code(code))
}

#[test]
fn the_figures_of_the_api_server_outweigh_the_estimate() {
    let message = "pods \"a\" is forbidden: exceeded quota: all, requested: pods=1,requests.memory=2Gi, \
                   used: pods=3,requests.memory=3Gi, limited: pods=3,requests.memory=3Gi";
    let exceeded = answered(403, "Forbidden", message).unwrap().unwrap();
    let (mut new, mut quotas) = (broker("1Gi"), Vec::new());
    exceeded.correct(&mut new, &mut quotas);
    assert!(quota::allow_one(&quotas, &broker("1Gi"), &new).is_err());
    assert_eq!(quota::allow_one(&quotas, &broker("2Gi"), &new), Ok(()));
}

#[test]
fn only_a_taken_name_is_a_yes_and_only_a_rule_says_no() {
    assert_eq!(answered(409, "AlreadyExists", "exists"), Ok(None));
    for (code, message) in [
        (
            403,
            "failed quota: team: must specify limits.cpu for: broker",
        ),
        (400, "admission webhook denied the request"),
        (422, "ValidatingAdmissionPolicy denied request"),
    ] {
        let refused = Obstacle::Refused(message.to_owned());
        assert_eq!(answered(code, "Other", message), Err(refused));
    }
    for (code, message) in [
        (403, "User \"operator\" cannot create resource \"pods\""),
        (409, "the quota has changed"),
        (429, "too many requests"),
        (500, "failed calling webhook"),
    ] {
        let unknown = Obstacle::Unknown(message.to_owned());
        assert_eq!(answered(code, "Other", message), Err(unknown));
    }
}

#[tokio::test(start_paused = true)]
async fn silence_is_no_consent() {
    let silent = std::future::pending::<Result<(), kube::Error>>();
    assert!(matches!(answer(silent).await, Err(Obstacle::Unknown(_))));
}
