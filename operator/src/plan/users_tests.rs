//! Tests of the decisions about users.

use serde_json::json;

use super::*;
use crate::plan::user_keys::Key;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;
const RESYNC: Duration = Duration::from_mins(2);

fn shop() -> RaftUser {
    let spec = json!({"clusterRef": {"name": "orders"}});
    RaftUser::new("shop", serde_json::from_value(spec).unwrap())
}

fn key() -> Key {
    Key("key".to_owned())
}

fn progress(of_b: Result<(), Problem>, secret: Result<(), Problem>) -> Progress {
    Progress {
        brokers: Outcome::Asked([("a".to_owned(), Ok(())), ("b".to_owned(), of_b)].into()),
        keyring: Some(UserKeys::new(key(), "")),
        secret: Some(secret),
        has_newer_key: false,
        refusal: None,
    }
}

/// Stores the status in the resource, and returns it as `kubectl get` shows it.
fn report(user: &mut RaftUser, progress: &Progress, is_enforced: bool) -> String {
    let after = status(user, progress, is_enforced, NOW);
    let after = user.status.insert(after);
    let (ready, applied) = (after.declared.ready().unwrap(), &after.declared.applied);
    let secret = after.secret_name.as_deref().unwrap_or("-");
    format!("{secret} {} {applied} {}", ready.status, ready.reason)
}

#[test]
fn permissions_add_up_unless_decision_or_addresses_differ() {
    let permissions = json!([
        {"topics": ["t"], "actions": ["Pub"]},
        {"topics": ["t"], "groups": ["g-*"], "actions": ["Sub"]},
        {"topics": ["t"], "actions": ["Pub"], "decision": "Deny", "sourceIps": ["10.0.0.0/8"]},
        {"cluster": true, "actions": ["Get"]},
    ]);
    let permissions: Vec<Permission> = serde_json::from_value(permissions).unwrap();
    let entries = policies(&permissions).into_iter().map(|entry| {
        let (actions, sources) = (entry.actions.join("+"), entry.source_ips.concat());
        format!("{} {actions} {} [{sources}]", entry.resource, entry.deny)
    });
    let expected = [
        "Cluster:* Get false []",
        "Group:g-* Sub false []",
        "Topic:t Pub+Sub false []",
        "Topic:t Pub true [10.0.0.0/8]",
    ];
    assert_eq!(entries.collect::<Vec<_>>(), expected);
}

#[test]
fn only_an_own_user_is_written_and_nothing_prevents_that() {
    let (ours, by_hand) = (Some("RaftUser/shop"), Some(""));
    let younger = Standing::Younger("other".to_owned());
    for (standing, owners, expected) in [
        (&Standing::Only, [None, None], ["", ""]),
        (&Standing::Only, [None, by_hand], ["UserTaken"; 2]),
        (&Standing::Only, [ours, by_hand], ["", "UserTaken"]),
        (&younger, [None, Some("RaftUser/other")], ["Conflict"; 2]),
        (&younger, [ours, None], ["", ""]),
    ] {
        let found = owners.map(|owner| Ok(owner.map(str::to_owned)));
        let found = ["a", "b"].map(str::to_owned).into_iter().zip(found);
        let results = writable(&shop(), standing, &found.collect()).into_values();
        let reasons = results.map(|result| result.err().map_or("", |problem| problem.reason));
        assert_eq!(reasons.collect::<Vec<_>>(), expected, "{owners:?}");
    }
}

#[test]
fn the_status_claims_only_what_the_pass_has_seen() {
    let (mut user, well) = (shop(), progress(Ok(()), Ok(())));
    assert_eq!(report(&mut user, &well, true), "shop True 2/2 Applied");
    let away = progress(Err(Problem::away("b")), Ok(()));
    assert_eq!(
        report(&mut user, &away, true),
        "shop False 1/2 BrokersUnreachable"
    );
    let taken = progress(Ok(()), Err(Problem::new("SecretTaken", "")));
    assert_eq!(report(&mut user, &taken, true), "- False 2/2 SecretTaken");
    user.spec.disabled = true;
    assert_eq!(report(&mut user, &well, true), "shop True 2/2 Disabled");
    assert_eq!(report(&mut user, &well, false), "shop True 2/2 NotEnforced");
    user.spec.rotation.trigger = "1".to_owned();
    assert_eq!(
        report(&mut user, &well, true),
        "shop False 2/2 RotationPending"
    );
}

#[test]
fn the_next_pass_comes_early_after_a_problem_and_for_the_end_of_the_grace_period() {
    let mut user = shop();
    user.spec.rotation.trigger = "1".to_owned();
    user.spec.rotation.grace_seconds = 9;
    let wait = |progress: &Progress| {
        let status = status(&user, progress, true, NOW);
        again(&user, progress, &status, RESYNC, NOW).as_secs()
    };
    assert_eq!(wait(&progress(Err(Problem::away("b")), Ok(()))), 2);
    let mut well = progress(Ok(()), Ok(()));
    assert_eq!(wait(&well), RESYNC.as_secs());
    let next = |keyring: &UserKeys| keyring.next(&user.spec.rotation, true, key(), NOW);
    well.keyring = std::iter::successors(well.keyring, next).last();
    assert_eq!(wait(&well), 10);
}

#[test]
fn topics_wait_only_for_users_that_will_arrive() {
    let mut user = shop();
    assert!(!is_expected_at(&user, "b"));
    report(&mut user, &progress(Ok(()), Ok(())), true);
    assert!(is_expected_at(&user, "c") && !is_expected_at(&user, "b"));
    report(&mut user, &progress(Err(Problem::away("b")), Ok(())), true);
    assert!(is_expected_at(&user, "b"));
    report(
        &mut user,
        &progress(Err(Problem::refused("b", "")), Ok(())),
        true,
    );
    assert!(!is_expected_at(&user, "b"));
}

#[test]
fn a_key_that_waits_for_the_grace_period_is_not_applied() {
    let waiting = Progress {
        has_newer_key: true,
        ..progress(Ok(()), Ok(()))
    };
    let user: RaftUser = serde_json::from_str(
        r#"{"metadata": {"name": "u"}, "spec": {"clusterRef": {"name": "c"}}}"#,
    )
    .unwrap();
    let (is_ready, reason, _) = verdict(&user, &waiting, true);
    assert_eq!((is_ready, reason), (false, "RotationPending"));
}
