//! A watch against scripted answers, on a clock that the tests advance. `tests/kube/tenants.py` has a real API server.

use std::collections::VecDeque;

use axum::{
    Router,
    body::Body,
    http::{Response, Uri},
};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::{
    cache::Cache,
    names::LABEL_CLUSTER,
    streams::{Guarded, declared, managed},
};

/// A part of the expected request, the HTTP status, and the body. A successful watch stays open after its body.
type Answer = (&'static str, u16, String);

const LIST: &str = "limit=100";
const SINGLE: &str = "limit=1&";
const WATCH: &str = "watch=true";

/// Starts a watch in namespace `mq`. Requests beyond the script get no answer.
fn started<K: Watched>(selection: Selection<K>, script: Vec<Answer>) -> (Cache<K>, Arc<Metrics>) {
    let script = Arc::new(Mutex::new(VecDeque::from(script)));
    let server: Router = Router::new().fallback(move |uri: Uri| {
        let next = script.lock().pop_front();
        async move {
            let Some((expected, code, body)) = next else {
                return std::future::pending().await;
            };
            assert!(format!("{uri}&").contains(expected), "{uri} for {expected}");
            let body = match (expected, code) {
                (WATCH, 200) => {
                    let lines = stream::iter([Ok::<_, Infallible>(body)]);
                    Body::from_stream(lines.chain(stream::pending()))
                }
                _ => Body::from(body),
            };
            Response::builder().status(code).body(body).unwrap()
        }
    });
    let (client, metrics) = (Client::new(server, "mq"), Arc::new(Metrics::new()));
    let namespace = Some("mq".to_owned());
    let (part, changes) = follow(client, namespace, selection, Arc::clone(&metrics));
    tokio::spawn(changes.count());
    (Cache::new(vec![part]), metrics)
}

fn pod(name: &str, cluster: &str, started: &str) -> Value {
    let labels = json!({LABEL_CLUSTER: cluster});
    let metadata =
        json!({"namespace": "mq", "name": name, "labels": labels, "resourceVersion": "1"});
    json!({"metadata": metadata, "status": {"startTime": started}})
}

const TIME: &str = "2026-12-01T03:00:00Z";

fn page(expected: &'static str, items: &[&Value], next: &str) -> Answer {
    let list = json!({"metadata": {"resourceVersion": "7", "continue": next}, "items": items});
    (expected, 200, list.to_string())
}

fn event(kind: &str, object: &Value) -> Answer {
    (
        WATCH,
        200,
        format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n"),
    )
}

fn refusal(expected: &'static str) -> Answer {
    let status = json!({"status": "Failure", "code": 403, "message": "no right"});
    (expected, 403, status.to_string())
}

fn failing(metrics: &Metrics) -> bool {
    let line = "raftmq_operator_watch_failing{namespace=\"mq\",resource=\"pods\"} 1";
    metrics.scrape().unwrap().contains(line)
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_list_that_cannot_be_followed_is_unknown_until_a_watch_opens_even_without_events() {
    let one = pod("a", "orders", TIME);
    let mut script = vec![refusal(LIST)];
    for _ in 0..5 {
        script.extend([page(LIST, &[&one], ""), refusal(WATCH)]);
    }
    script.extend([page(LIST, &[], ""), (WATCH, 200, String::new())]);
    let (cache, metrics) = started::<Pod>(managed(), script);
    let gap = || cache.gap("mq", "orders", Duration::ZERO);
    assert!(gap().is_some() && !cache.is_listed("mq"));
    pass(2).await;
    assert!(failing(&metrics) && !gap().unwrap().is_lasting);
    assert_eq!(cache.of_cluster("mq", "orders").len(), 1);
    pass(7).await;
    assert!(gap().unwrap().is_lasting);
    assert_eq!(
        gap().unwrap().message,
        "the operator cannot watch pods: no right"
    );
    pass(5).await;
    assert!(gap().is_none() && !failing(&metrics) && cache.all().is_empty());
}

#[tokio::test(start_paused = true)]
async fn silence_is_reported_only_once_the_api_server_is_known_to_work() {
    let script = vec![page(LIST, &[], ""), (WATCH, 200, String::new())];
    let (cache, metrics) = started::<Pod>(managed(), script);
    pass(120).await;
    let is_lasting = |reachable_for| cache.gap("mq", "orders", reachable_for).unwrap().is_lasting;
    assert!(failing(&metrics) && !is_lasting(RETRY_MAX) && is_lasting(Duration::MAX));
}

#[tokio::test(start_paused = true)]
async fn an_expired_version_leads_to_a_new_list_and_is_no_failure() {
    let gone = json!({"status": "Failure", "code": GONE, "message": "too old"});
    let (cache, metrics) =
        started::<Pod>(managed(), vec![page(LIST, &[], ""), event("ERROR", &gone)]);
    pass(1).await;
    assert!(!failing(&metrics) && cache.current_for("mq").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_busy_api_server_is_a_failure_only_from_the_second_time_on() {
    let busy = json!({"status": "Failure", "code": 429, "message": "storage is (re)initializing"});
    for times in [1, 2] {
        let attempt = [page(LIST, &[], ""), (WATCH, 429, busy.to_string())];
        let mut script = vec![attempt; times].concat();
        script.extend([page(LIST, &[], ""), (WATCH, 200, String::new())]);
        let (cache, metrics) = started::<Pod>(managed(), script);
        pass(2).await;
        let counted = "raftmq_operator_watch_failures_total{kind=\"Pod\"} 1";
        assert_eq!(metrics.scrape().unwrap().contains(counted), times == 2);
        assert_eq!(cache.gap("mq", "orders", Duration::ZERO), None);
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_cannot_be_decoded_concerns_its_own_cluster_alone() {
    let (good, bad) = (pod("a", "orders", TIME), pod("b", "bills", "never"));
    for (last, is_unknown) in [
        (event("MODIFIED", &bad), true),
        (event("DELETED", &bad), false),
        (event("MODIFIED", &pod("b", "bills", TIME)), false),
    ] {
        let script = vec![
            page(LIST, &[&bad, &good], ""),
            page(SINGLE, &[&bad], "next"),
            page("continue=next", &[&good], ""),
            last,
        ];
        let (cache, metrics) = started::<Pod>(managed(), script);
        pass(1).await;
        assert!(!failing(&metrics) && cache.get("mq", "a").is_some());
        assert_eq!(cache.gap("mq", "orders", Duration::ZERO), None);
        assert_eq!(cache.gap("other", "bills", Duration::ZERO), None);
        let gap = cache.gap("mq", "bills", Duration::ZERO);
        assert_eq!(
            gap.is_some_and(|gap| gap.message.contains("read Pod b")),
            is_unknown
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_resource_that_is_nested_too_deeply_is_kept_as_unreadable() {
    let nested = (0..200).fold(json!(1), |inner, _| json!([inner]));
    let metadata = json!({"namespace": "mq", "name": "deep", "uid": "u"});
    let deep = json!({"metadata": metadata, "spec": {"podTemplate": nested}});
    let script = vec![page(LIST, &[], ""), event("ADDED", &deep)];
    let (cache, _): (Cache<Guarded>, _) = started(declared(), script);
    pass(1).await;
    let found = cache.get("mq", "deep").unwrap();
    assert!(found.0.is_err() && found.uid().is_some() && cache.current_for("mq").is_some());
}

#[test]
fn a_watch_waits_longer_each_time_up_to_a_bound() {
    let waits = [1, 2, 3, 5, 6, u32::MAX].map(|failures| wait_after(failures).as_millis());
    assert_eq!(waits, [200, 400, 800, 3200, 5000, 5000]);
}
