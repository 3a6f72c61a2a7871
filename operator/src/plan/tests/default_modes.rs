//! What a cluster gets whose specification names neither TLS nor users.

use super::secured::Model;
use super::*;
use crate::crd::{AuthMode, TlsMode};

type Modes = (Option<TlsMode>, Option<AuthMode>);

const CLOSED: Modes = (Some(TlsMode::Permissive), Some(AuthMode::Enforcing));

fn filled(mut fields: Value, world: &World) -> Result<ValidCluster, Invalid> {
    fields["storage"] = json!({"size": "10Gi"});
    let cluster = validate(&resource(fields), &defaults()).unwrap();
    fill_modes(cluster, &RaftClusterStatus::default(), world)
}

fn modes(fields: Value, world: &World) -> Modes {
    let spec = filled(fields, world).unwrap().spec;
    (
        spec.tls.map(|tls| tls.mode),
        spec.auth.map(|auth| auth.mode),
    )
}

fn group(world: &mut World) -> &mut GroupWorld {
    world.groups.get_mut("broker-a").unwrap()
}

/// The claims of a deleted cluster, without a note of its modes.
fn volumes() -> World {
    let mut world = world(&[]);
    let group = group(&mut world);
    schedule(group);
    (group.set, group.pods) = (None, BTreeMap::new());
    world
}

/// The claims that this cluster leaves behind.
fn volumes_of(cluster: &ValidCluster) -> World {
    let mut world = volumes();
    while let Some(Step::AnnotateClaim { pod, patch, .. }) =
        crate::plan::security::mark_claim(cluster, &world)
    {
        let claim = group(&mut world).claims.get_mut(&pod).unwrap();
        claim.settings.annotations = serde_json::from_value(patch["annotations"].clone()).unwrap();
    }
    world
}

#[test]
fn a_new_cluster_has_users_and_keeps_them_when_it_is_created_again() {
    assert_eq!(modes(json!({}), &World::default()), CLOSED);
    let own_tls = json!({"config": {"useTLS": "true"}});
    assert_eq!(modes(own_tls.clone(), &World::default()), (None, CLOSED.1));
    let first = filled(json!({}), &World::default()).unwrap();
    assert_eq!(modes(json!({}), &volumes_of(&first)), CLOSED);
    let refusal = filled(own_tls, &volumes_of(&first)).unwrap_err();
    assert_eq!(refusal.field, "spec.config.useTLS");
}

#[test]
fn an_open_cluster_stays_open_unless_its_volumes_are_deleted() {
    let mut running = world(&[]);
    schedule(group(&mut running));
    assert_eq!(modes(json!({}), &running), (None, None));
    let left = volumes_of(&filled(json!({}), &running).unwrap());
    assert_eq!(modes(json!({}), &left), (None, None));
    for claim in group(&mut running).claims.values_mut() {
        claim.terminating = true;
    }
    assert_eq!(modes(json!({}), &running), CLOSED);
}

#[test]
fn data_of_an_unknown_mode_waits_for_the_owner() {
    let restored = json!({"restoreFrom": {"url": "s3://bucket"}});
    for (mut fields, world) in [(json!({}), volumes()), (restored, World::default())] {
        let refusal = filled(fields.clone(), &world).unwrap_err();
        assert_eq!(refusal.field, "spec.auth.mode");
        fields["auth"] = json!({"mode": "Audit"});
        assert_eq!(modes(fields, &world).1, Some(AuthMode::Audit));
    }
}

#[test]
fn an_open_cluster_says_so_and_gets_no_new_listener() {
    let mut model = Model::new(json!({}));
    model.ends_in("Open", "spec.auth.mode");
    assert_eq!(condition(&model.status, "Ready").0, "True");
    let outside = json!([{"name": "outside", "type": "NodePort"}]);
    let open = json!({"listeners": outside, "grpcListeners": outside, "sharedListener": {}});
    let services = [
        "orders-broker-a-outside",
        "orders-grpc-outside",
        "orders-shared",
    ];
    let exist = |model: &Model| services.map(|name| !model.child("Service", name).is_null());
    model.specify(open.clone());
    model.ends_in(
        "AuthModeNeeded",
        "listener outside, gRPC listener outside, the shared",
    );
    assert_eq!(exist(&model), [false; 3]);
    let mut chosen = open.clone();
    chosen["auth"] = json!({"mode": "Disabled"});
    model.specify(chosen);
    model.settle();
    assert_eq!(exist(&model), [true; 3]);
    model.specify(open);
    model.ends_in("Open", "spec.auth.mode");
}
