//! Turning TLS and authentication on and off, rotations, and Secrets that are missing or bad.

use k8s_openapi::jiff::SignedDuration;

use super::secured::{Broker, CA, Model, PEER, SHARED, USER};
use super::*;
use crate::crd::{AuthMode, TlsStage};
use crate::pki::{Identity, issue};
use crate::secrets::{CERTIFICATE, CLIENT_CA, Data, InnerUser, PEER_CA, PRIVATE_KEY, SERVER_CA};

const ENFORCING: &str = "TLS is Enforcing and authentication is Enforcing";
const HOST: &str = "orders-namesrv.mq.svc";

fn both() -> Value {
    json!({"tls": {}, "auth": {}})
}

fn days(count: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * count)
}

/// A user's Secret with a certificate from a CA of its own.
fn provided(name: &str, issued: Timestamp) -> Data {
    let ca = issue::ca("company", issued).unwrap();
    let mut data = issue::server(&ca, &[name.to_owned()].into(), issued).unwrap();
    data.set(SERVER_CA, ca.text(CERTIFICATE));
    data
}

fn published(model: &Model) -> &str {
    model.child("ConfigMap", CA)["data"][SERVER_CA]
        .as_str()
        .unwrap()
}

#[test]
fn a_new_cluster_enforces_from_its_first_pod_and_mounts_no_key_of_the_ca() {
    let mut model = Model::new(both());
    model.ends_in("Applied", ENFORCING);
    assert!(model.brokers.iter().all(Broker::enforces));
    assert_eq!(model.restarts, 0);
    let volumes = model.template()["spec"]["volumes"]
        .as_array()
        .unwrap()
        .iter();
    let secrets: Vec<_> = volumes
        .filter_map(|volume| volume["secret"]["secretName"].as_str())
        .collect();
    assert_eq!(secrets, [SHARED, PEER, USER]);
    assert_eq!(published(&model), model.secret(CA).text(CERTIFICATE));
    let peer = Identity::read(&model.secret(PEER)).unwrap();
    assert_eq!(peer.names, ["raftmq://orders/broker-a/*".to_owned()].into());
    let shown = format!("{:?} {:?}", model.world, model.plan());
    let password = InnerUser::read(&model.secret(USER)).unwrap().secret_key;
    assert!(!shown.contains("PRIVATE KEY") && !shown.contains(&password));
}

#[test]
fn a_running_cluster_is_secured_with_one_roll_and_gets_its_old_pods_back() {
    let mut model = Model::new(json!({}));
    let open = model.template().clone();
    model.specify(both());
    model.advance();
    assert_eq!(model.stages(), Some((TlsStage::Offered, AuthMode::Audit)));
    assert_eq!(condition(&model.status, "Ready").1, "ChangingSecurity");
    model.ends_in("Applied", ENFORCING);
    assert_eq!(model.restarts, 3);
    model.specify(json!({"tls": {"mode": "Disabled"}, "auth": {"mode": "Disabled"}}));
    model.settle();
    assert_eq!((model.stages(), model.template()), (None, &open));
    assert!(
        model
            .status
            .conditions
            .iter()
            .all(|one| one.type_ != "SecurityApplied")
    );
}

#[test]
fn a_change_of_mind_at_any_point_separates_no_brokers() {
    let off = json!({"tls": {"mode": "Disabled"}, "auth": {"mode": "Disabled"}});
    for moves in [1, 4, 7] {
        for (from, to) in [(off.clone(), both()), (both(), off.clone())] {
            let mut model = Model::new(from.clone());
            let stages = model.stages();
            model.specify(to);
            assert!((0..moves).all(|_| model.advance()));
            model.specify(from);
            model.settle();
            assert_eq!(model.stages(), stages);
        }
    }
}

#[test]
fn neither_a_lost_status_nor_a_lost_field_opens_a_cluster() {
    for fields in [both(), json!({})] {
        let mut model = Model::new(both());
        model.status.security = None;
        model.specify(fields);
        assert!(!model.advance(), "a broker got other files");
        model.ends_in("Applied", ENFORCING);
    }
}

#[test]
fn an_old_image_keeps_running_as_it_is() {
    let mut model = Model::new(json!({}));
    let open = model.template().clone();
    model.is_old_release = true;
    model.specify(both());
    model.ends_in("ImageTooOld", "orders-broker-a-0");
    assert_eq!(model.template(), &open);
    model.is_old_release = false;
    model.ends_in("Applied", ENFORCING);
}

#[test]
fn a_new_ca_waits_for_applications_and_for_every_broker() {
    let mut model = Model::new(both());
    let old = model.secret(SHARED);
    model.cluster.requests.rotate_ca = Some("1".to_owned());
    model.ends_in("Rotating", "by 2023-11-15T22:13:20Z");
    assert_eq!(published(&model).matches("BEGIN").count(), 2);
    assert_eq!(condition(&model.status, "Ready").0, "True");
    (model.now, model.silent) = (model.now + days(1), Some(2));
    model.settle();
    assert_eq!(
        model.secret(SHARED).text(CERTIFICATE),
        old.text(CERTIFICATE)
    );
    assert_eq!(model.status.security.as_ref().unwrap().ca_rotated, None);
    model.silent = None;
    model.ends_in("Applied", ENFORCING);
    assert_ne!(published(&model), old.text(SERVER_CA));
    for key in [SERVER_CA, PEER_CA, CLIENT_CA] {
        assert_eq!(
            model.secret(SHARED).text(key),
            model.secret(CA).text(CERTIFICATE)
        );
    }
    assert_eq!(
        (
            model.status.security.unwrap().ca_rotated.as_deref(),
            model.restarts
        ),
        (Some("1"), 0)
    );
}

#[test]
fn certificates_and_the_ca_renew_by_themselves_for_eleven_years() {
    let mut model = Model::new(both());
    let first = model.secret(CA);
    for _ in 0..12 {
        model.now += days(340);
        model.settle();
        model.now += days(2);
        model.ends_in("Applied", ENFORCING);
    }
    assert_ne!(model.secret(CA), first);
}

#[test]
fn a_silent_broker_holds_up_a_new_password_but_no_renewal() {
    let mut model = Model::new(both());
    let old = [SHARED, PEER, USER].map(|name| model.secret(name));
    model.cluster.requests.renew_certificates = Some("a".to_owned());
    model.cluster.requests.rotate_credentials = Some("b".to_owned());
    model.silent = Some(0);
    model.settle();
    assert_ne!(
        model.secret(SHARED).text(PRIVATE_KEY),
        old[0].text(PRIVATE_KEY)
    );
    assert_ne!(
        model.secret(PEER).text(PRIVATE_KEY),
        old[1].text(PRIVATE_KEY)
    );
    assert_eq!(model.secret(USER), old[2]);
    model.silent = None;
    model.ends_in("Applied", ENFORCING);
    let user = InnerUser::read(&model.secret(USER)).unwrap();
    assert_ne!(
        user.secret_key,
        InnerUser::read(&old[2]).unwrap().secret_key
    );
    assert_eq!(user.alternate_secret_key, None);
    let status = model.status.security.unwrap();
    assert_eq!(status.certificates_renewed.as_deref(), Some("a"));
    assert_eq!(status.credentials_rotated.as_deref(), Some("b"));
}

#[test]
fn a_pod_without_a_node_holds_up_no_rotation() {
    let mut model = Model::new(both());
    model.cluster.requests.rotate_credentials = Some("1".to_owned());
    model.silent = Some(0);
    model.observe();
    assert_eq!(model.plan().secrets, []);
    let pods = &mut model.world.groups.get_mut("broker-a").unwrap().pods;
    pods.get_mut(&pod(0)).unwrap().never_ran = true;
    assert_eq!(model.plan().secrets[0].name, USER);
}

#[test]
fn a_bad_secret_of_the_user_is_named_and_reaches_no_broker() {
    let mut model = Model::new(both());
    let before = model.secret(SHARED);
    model.specify(json!({"tls": {"secretName": "mine", "caOverlapSeconds": 0}, "auth": {}}));
    model.ends_in("SecretMissing", "Secret mine does not exist");
    let good = provided(HOST, now());
    let with = |key, text: &str| {
        let mut data = good.clone();
        data.set(key, text);
        data
    };
    for (data, words) in [
        (Data::default(), "tls.crt is missing"),
        (
            with(PRIVATE_KEY, "nonsense"),
            "tls.key has no unencrypted private key",
        ),
        (
            with(PRIVATE_KEY, before.text(PRIVATE_KEY)),
            "tls.key does not fit tls.crt",
        ),
        (with(SERVER_CA, ""), "ca.crt has no certificate"),
        (with(SERVER_CA, before.text(SERVER_CA)), "from another CA"),
        (provided(HOST, now() - days(400)), "has expired"),
        (provided("other.example", now()), HOST),
    ] {
        model.provide("mine", data);
        model.ends_in("SecretInvalid", words);
        assert_eq!(model.secret(SHARED), before);
    }
    model.provide("mine", good.clone());
    model.ends_in("Applied", ENFORCING);
    assert_eq!(
        model.secret(SHARED).text(CERTIFICATE),
        good.text(CERTIFICATE)
    );
    assert_eq!(published(&model), good.text(SERVER_CA));
    assert_eq!(model.secret(SHARED).text(PEER_CA), before.text(PEER_CA));
}

#[test]
fn a_new_cluster_has_no_pods_until_cert_manager_has_issued() {
    let name = "orders-issued-tls";
    let tls = json!({"issuerRef": {"name": "company"}, "extraNames": ["192.0.2.1"]});
    let mut model = Model::new(json!({"tls": tls, "auth": {}}));
    model.ends_in("CertificatePending", name);
    assert_eq!(
        model.child("Certificate", name)["spec"]["ipAddresses"],
        json!(["192.0.2.1"])
    );
    model.provide(name, provided(HOST, now()));
    model.ends_in("NameTaken", name);
    assert!(model.template().is_null());
    let stored = model
        .world
        .secrets
        .found
        .get_mut(name)
        .unwrap()
        .as_mut()
        .unwrap();
    stored.metadata.annotations = Some(
        [(
            "cert-manager.io/certificate-name".to_owned(),
            name.to_owned(),
        )]
        .into(),
    );
    model.ends_in("Applied", "TLS is Enforcing");
}

#[test]
fn client_certificates_are_asked_for_only_once_their_ca_is_there() {
    let mut model = Model::new(both());
    let before = model.template().clone();
    model.specify(json!({"tls": {"clientCaSecretName": "apps"}, "auth": {}}));
    model.ends_in("SecretMissing", "apps");
    assert_eq!(model.template(), &before);
    model.provide("apps", provided("app", now()));
    model.ends_in("Applied", ENFORCING);
    assert_ne!(model.template(), &before);
    model.world.secrets.found.remove("apps");
    model.ends_in("SecretMissing", "apps");
    assert_eq!(
        model
            .secret(SHARED)
            .text(CLIENT_CA)
            .matches("BEGIN")
            .count(),
        2
    );
    assert!(model.status.security.unwrap().client_certificates);
}

#[test]
fn a_foreign_secret_is_neither_written_nor_mounted() {
    for name in [CA, SHARED, PEER, USER] {
        let mut model = Model::new(json!({}));
        model.provide(name, Data::default());
        model.specify(both());
        model.ends_in("NameTaken", name);
        assert_eq!((model.secret(name), model.restarts), (Data::default(), 0));
    }
}

#[test]
fn lost_secrets_come_back_but_a_lost_ca_waits_for_a_person() {
    let mut model = Model::new(json!({"tls": {"caOverlapSeconds": 0}, "auth": {}}));
    let user = model.secret(USER);
    model
        .world
        .secrets
        .remembered
        .insert(USER.to_owned(), user.clone());
    model.world.secrets.found.retain(|name, _| name == CA);
    model.ends_in("Applied", ENFORCING);
    assert_eq!(model.secret(USER), user);
    model.world.secrets.found.remove(CA);
    assert!(!model.advance());
    model.ends_in("SecretMissing", "raftmq.io/rotate-ca");
    model.cluster.requests.rotate_ca = Some("1".to_owned());
    model.ends_in("Applied", ENFORCING);
}

#[test]
fn no_broker_is_stopped_while_its_successor_may_lack_a_secret() {
    let mut model = Model::new(both());
    let pods = &mut model.world.groups.get_mut("broker-a").unwrap().pods;
    pods.get_mut(&pod(0)).unwrap().revision = Some("older".to_owned());
    assert!(matches!(model.plan().step, Some(Step::Evict { .. })));
    model
        .world
        .secrets
        .found
        .insert(USER.to_owned(), Err("forbidden".to_owned()));
    let plan = model.plan();
    assert_eq!(condition(&plan.status, "Ready").1, "SecretUnreadable");
    assert_eq!(
        (plan.step, plan.secrets, plan.apply),
        (None, vec![], vec![])
    );
}

#[test]
fn a_paused_cluster_keeps_its_stages_and_secrets() {
    let mut model = Model::new(both());
    model.specify(json!({"tls": {"mode": "Disabled"}, "auth": {"mode": "Audit"}, "paused": true}));
    model.cluster.requests.rotate_credentials = Some("1".to_owned());
    assert!(!model.advance());
    assert_eq!(
        model.stages(),
        Some((TlsStage::Enforcing, AuthMode::Enforcing))
    );
}

#[test]
fn a_broker_that_restarts_is_no_change_of_security() {
    let mut model = Model::new(both());
    model.silent = Some(0);
    model.observe();
    let status = model.plan().status;
    assert_eq!(condition(&status, "SecurityApplied").1, "Applied");
    assert_eq!(condition(&status, "Ready").1, "MemberUnreachable");
}
