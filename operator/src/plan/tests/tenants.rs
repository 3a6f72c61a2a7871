//! What the status says about tenants, and the limits of shared topics.

use super::listeners::pass_over;
use super::*;
use crate::crd::{StoppedGroup, Tenant};
use crate::plan::tenants::{limits, pending, topics};

fn shop() -> Tenant {
    let shares = json!([{"topic": "events", "actions": ["Sub"], "unreadRetention": "7d"}]);
    serde_json::from_value(json!({"namespace": "shop", "prefix": "shop-", "shares": shares}))
        .unwrap()
}

#[test]
fn a_removed_tenant_is_remembered_until_the_brokers_follow() {
    let (mut cluster, mut status, mut world) =
        (cluster(), settled(), world(&leader_and_followers()));
    cluster.spec.tenants = vec![shop()];
    let stopped = |group: &str| StoppedGroup {
        topic: "events".to_owned(),
        group: group.to_owned(),
    };
    world.tenants.outcome = Some(Ok([stopped("billing"), stopped("shop-billing")].into()));
    pass_over(&cluster, &mut status, &mut world);
    assert_eq!(status.tenants[0].stopped_groups, [stopped("shop-billing")]);
    cluster.spec.tenants.clear();
    world.tenants.outcome = Some(Err("broker-a has no reachable leader".to_owned()));
    pass_over(&cluster, &mut status, &mut world);
    let (truth, _, message) = condition(&status, "ConfigApplied");
    assert!(
        truth == "False" && message.contains("shop") && message.contains("no reachable leader"),
        "{message}"
    );
    assert_eq!(Vec::from_iter(topics(&[], &status)), ["events"]);
    world.tenants.outcome = Some(Ok(BTreeSet::new()));
    pass_over(&cluster, &mut status, &mut world);
    assert!(status.tenants.is_empty() && pending(&cluster, &status, &world).is_none());
}

#[test]
fn a_topic_has_the_limits_of_its_shares_and_no_others() {
    let changes = |tenants: &[Tenant], present: Value| {
        json!(limits(
            tenants,
            "events",
            &serde_json::from_value(present).unwrap()
        ))
    };
    let limited = json!({"retention.unread.shop-": "7d"});
    assert_eq!(changes(&[shop()], json!({"retention.time": "1d"})), limited);
    assert_eq!(
        changes(&[shop()], json!({"retention.unread.shop-": "1d"})),
        limited
    );
    assert_eq!(changes(&[shop()], limited.clone()), json!({}));
    assert_eq!(
        changes(&[], limited),
        json!({"-retention.unread.shop-": ""})
    );
}
