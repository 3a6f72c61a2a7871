//! Tests of the requests that steps make to the API server.

use std::sync::Arc;

use axum::{Router, body::to_bytes, extract::Request, http::StatusCode};
use parking_lot::Mutex;

use super::*;

/// Method, query and body of a request.
type Asked = (String, String, Value);

fn group() -> GroupId {
    GroupId {
        namespace: "n".to_owned(),
        cluster: "orders".to_owned(),
        group: "a".to_owned(),
    }
}

/// Carries out a `RemakeSet` step.
async fn remake(answer_to_make: StatusCode) -> (Result<(), ApplyError>, Vec<Asked>) {
    let step = Step::RemakeSet {
        group: group(),
        uid: "u1".to_owned(),
        size: "2Gi".to_owned(),
    };
    carry_out(&step, answer_to_make).await
}

/// Carries out a step with an API server that answers creations with the given code. Returns the result and the
/// requests.
async fn carry_out(
    step: &Step,
    answer_to_make: StatusCode,
) -> (Result<(), ApplyError>, Vec<Asked>) {
    let claim = |name: &str| {
        let spec = json!({"resources": {"requests": {"storage": "1Gi"}}});
        json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Pending"}})
    };
    let there = json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "orders-a", "uid": "u1", "resourceVersion": "7", "labels": {"x": "y"}},
        "spec": {"selector": {}, "template": {}, "volumeClaimTemplates": [claim(DATA_VOLUME), claim("logs")]},
        "status": {"replicas": 3},
    });
    let asked = Arc::new(Mutex::new(Vec::<Asked>::new()));
    let noted = Arc::clone(&asked);
    let server: Router = Router::new().fallback(move |request: Request| {
        let (noted, there) = (Arc::clone(&noted), there.to_string());
        async move {
            let (head, body) = request.into_parts();
            let body = to_bytes(body, usize::MAX).await.unwrap();
            let (method, query) = (head.method.to_string(), head.uri.query());
            let answer = match method.as_str() {
                "GET" if head.uri.path().ends_with("/pods") => {
                    (StatusCode::OK, r#"{"metadata":{},"items":[]}"#.to_owned())
                }
                "GET" => (StatusCode::OK, there),
                "POST" => (answer_to_make, "the server's reason".to_owned()),
                "PATCH" => (StatusCode::CONFLICT, "there is a newer one".to_owned()),
                _ => (StatusCode::OK, r#"{"kind":"Status"}"#.to_owned()),
            };
            let body = serde_json::from_slice(&body).unwrap_or_default();
            let query = query.unwrap_or_default().to_owned();
            noted.lock().push((method, query, body));
            answer
        }
    });
    let done = take(
        &Client::new(server, "n"),
        &Keyring::default(),
        step,
        &Metrics::new(),
    )
    .await;
    let asked = asked.lock().clone();
    (done, asked)
}

#[tokio::test]
async fn a_stateful_set_goes_only_if_the_next_one_would_be_taken() {
    // The dry run fails only for the name, which is free once the old StatefulSet is gone.
    let (done, asked) = remake(StatusCode::CONFLICT).await;
    done.unwrap();
    let [_, (_, query, next), _, (method, _, options)] = &asked[..] else {
        panic!("{asked:?}");
    };
    assert!(query.contains("dryRun=All"), "{query}");
    let metadata = json!({"name": "orders-a", "labels": {"x": "y"}});
    assert_eq!((&next["metadata"], next.get("status")), (&metadata, None));
    let claims = &next["spec"]["volumeClaimTemplates"];
    let size = |at: usize| &claims[at]["spec"]["resources"]["requests"]["storage"];
    assert_eq!((size(0), size(1)), (&json!("2Gi"), &json!("1Gi")));
    assert_eq!(claims[0].get("status"), None);
    assert_eq!(method, "DELETE");
    assert_eq!(options["preconditions"]["uid"], "u1");

    let (done, asked) = remake(StatusCode::FORBIDDEN).await;
    let reason = done.unwrap_err().to_string();
    assert!(reason.contains("the server's reason"), "{reason}");
    assert!(asked.iter().all(|(method, ..)| method != "DELETE"));
}

#[tokio::test]
async fn a_term_is_forgotten_in_the_slice_that_was_read_and_no_newer_one() {
    let step = Step::ForgetTerm {
        group: group(),
        slice: ("orders-a-leader-ipv4".to_owned(), "7".to_owned()),
    };
    let (done, asked) = carry_out(&step, StatusCode::OK).await;
    done.unwrap();
    let [(method, _, change)] = &asked[..] else {
        panic!("{asked:?}");
    };
    let annotations = json!({"raftmq.io/term": "0", "raftmq.io/leader": "0"});
    let metadata = json!({"resourceVersion": "7", "annotations": annotations});
    assert_eq!(
        (&**method, change),
        ("PATCH", &json!({"metadata": metadata}))
    );
}

#[tokio::test]
async fn a_pod_that_is_not_given_its_resources_is_not_said_to_have_them() {
    let step = Step::ResizePod {
        group: group(),
        pod: "orders-a-1".to_owned(),
        uid: "u1".to_owned(),
        resources: r#"{"broker":{"requests":{"cpu":"2"}}}"#.to_owned(),
        revision: "r2".to_owned(),
    };
    let (done, asked) = carry_out(&step, StatusCode::OK).await;
    assert!(matches!(done, Err(ApplyError::Conflict)), "{done:?}");
    let [(method, _, change)] = &asked[..] else {
        panic!("{asked:?}");
    };
    let broker = json!({"name": "broker", "resources": {"requests": {"cpu": "2"}}});
    let expected = json!({"spec": {"containers": [broker]}});
    assert_eq!((&**method, change), ("PATCH", &expected));
}

#[test]
fn only_who_is_refused_for_good_counts_as_refused() {
    let is_refused = |code: u16, name: &str| {
        let status = json!({"code": code, "details": {"name": name}});
        is_refusal(&kube::Error::Api(serde_json::from_value(status).unwrap()))
    };
    assert!(is_refused(422, "p") && is_refused(403, "p") && is_refused(404, ""));
    assert!(!is_refused(404, "p") && !is_refused(409, "p") && !is_refused(503, ""));
}

#[test]
fn an_eviction_names_the_pod_that_is_meant_as_the_api_server_reads_it() {
    let written = serde_json::to_value(eviction("orders-broker-a-1", "u7")).unwrap();
    assert_eq!(written["deleteOptions"]["preconditions"]["uid"], "u7");
    assert_eq!(written["metadata"]["name"], "orders-broker-a-1");
    assert_eq!(written["kind"], "Eviction");
}
