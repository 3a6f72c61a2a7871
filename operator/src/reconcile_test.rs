//! Tests of passes over a resource.

use axum::Router;
use kube::Client;
use kube::core::DeserializeGuard;
use kube::runtime::reflector;
use kube::runtime::watcher::Event;
use serde_json::json;
use tokio::task::JoinSet;

use super::*;
use crate::brokers::BrokerError;
use crate::cache::{Cache, Members, Part, Phase, WatchState};
use crate::names::GroupId;
use crate::streams::{self, Scope};
use crate::validate::tests::{defaults, resource};

/// Returns the state of an operator that knows a valid specification of the cluster `orders`, but has no objects.
fn context() -> Context {
    let server: Router = Router::new();
    let client = Client::new(server, "mq");
    let metrics = Arc::new(Metrics::new());
    let mut watches = JoinSet::new();
    let signals = Signals::default();
    let caches = streams::start(&client, &Scope::All, &signals, &metrics, &mut watches);
    let valid = validate(&orders(), &defaults()).unwrap();
    let name = (valid.namespace.clone(), valid.name.clone());
    Context {
        caches,
        views: Views::default(),
        applier: Applier::new(client.clone()),
        keyring: Keyring::default(),
        secrets: SecretStore::new(client.clone()),
        refusals: Refusals::new(client.clone()),
        restores: Restores::default(),
        tenants: Tenants::default(),
        events: Events::new(client.clone(), "me".to_owned()),
        owner: Owner::new(client.clone(), "mq", "raftmq"),
        metrics,
        defaults: defaults(),
        topics: Topics {
            client,
            scope: Scope::All,
            resync: RETRY_MAX,
        },
        failures: Mutex::default(),
        buildable: Mutex::new(HashMap::from([(name, valid)])),
        failed_steps: Mutex::default(),
        calm: LeaderTenures::default(),
    }
}

fn orders() -> RaftCluster {
    resource(json!({"storage": {"size": "10Gi"}}))
}

#[tokio::test]
async fn what_was_valid_before_another_operator_held_the_lease_is_forgotten() {
    let context = Arc::new(context());
    let (_stopper, stop) = watch::channel(false);
    let _begun = run(Arc::clone(&context), Signals::default(), stop).now_or_never();
    assert!(context.buildable().is_empty());
}

#[tokio::test]
async fn a_resource_that_only_another_watch_has_is_not_forgotten() {
    let mut context = context();
    let (store, mut writer) = reflector::store::<Guarded>();
    let (_, state) = watch::channel(WatchState::new(Phase::Current));
    context.caches.clusters = Cache::new(vec![Part {
        namespace: Some("mq".to_owned()),
        store,
        members: Members::default(),
        state,
    }]);
    let cluster = || DeserializeGuard(Ok(orders()));
    writer.apply_watcher_event(&Event::Apply(cluster()));
    // The queue of another namespace has not found it.
    context.forget("mq", "orders");
    assert_eq!(context.buildable().len(), 1);
    writer.apply_watcher_event(&Event::Delete(cluster()));
    context.forget("mq", "orders");
    assert!(context.buildable().is_empty());
}

#[test]
fn a_step_that_fails_lets_others_go_first_until_it_is_taken() {
    let evict = |group: &str| Step::Evict {
        group: GroupId {
            namespace: "n".to_owned(),
            cluster: "c".to_owned(),
            group: group.to_owned(),
        },
        pod: "p".to_owned(),
        uid: "u".to_owned(),
    };
    let failure = |group: &str| Failure {
        group: group.to_owned(),
        step: "evict",
        refused: None,
    };
    let plan = |group, failures| Plan {
        secrets: vec![],
        apply: vec![],
        remove: vec![],
        step: Some(evict(group)),
        failures,
        status: RaftClusterStatus::default(),
        notices: vec![],
        again: RETRY_MAX,
    };
    let first = plan("a", vec![failure("a"), failure("b")]);
    let after = failures_after(&first, &Err(ApplyError::Conflict));
    assert_eq!(after, [failure("b"), failure("a")]);
    assert_eq!(failures_after(&first, &Ok(())), [failure("b")]);
}

#[test]
fn a_group_that_declines_a_change_again_and_again_is_told_of() {
    let declined = BrokerError::Otherwise {
        address: std::net::SocketAddr::from(([10, 0, 0, 1], 5557)),
        message: "no majority of the new voters answers".to_owned(),
    };
    let declined = ReconcileError::from(ApplyError::Declined(declined));
    assert!(!is_told(&declined, 0) && is_told(&declined, EVENT_AFTER_FAILURES));
    assert!(declined.to_string().contains("no majority"), "{declined}");
    let conflict = ReconcileError::from(ApplyError::Conflict);
    assert!(!is_told(&conflict, u32::MAX));
}

#[test]
fn waits_double_after_conflicts_too_and_have_an_end() {
    assert_eq!(wait_after(true, 1), CONFLICT_AGAIN);
    assert_eq!(wait_after(true, 4), CONFLICT_AGAIN * 8);
    assert_eq!(wait_after(false, 1), RETRY_MIN);
    assert_eq!(wait_after(false, 2), RETRY_MIN * 2);
    for is_conflict in [true, false] {
        assert_eq!(wait_after(is_conflict, u32::MAX), RETRY_MAX);
    }
}

#[test]
fn an_operator_that_cannot_see_that_another_one_is_gone_says_how_to_go_on() {
    let note = managed_by(Some("old/raftmq"), "new/raftmq", &orders()).note;
    let command = "`kubectl patch raft orders --subresource=status --type=merge -p \
                   '{\"status\":{\"operator\":null}}' -n mq`";
    assert!(note.contains(command), "{note}");
}
