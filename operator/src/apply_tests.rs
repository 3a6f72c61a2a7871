//! Tests of writes that the API server refuses or does not answer.

use std::sync::Arc;

use axum::{Router, body::to_bytes, extract::Request, http::StatusCode};

use super::*;
use crate::{
    build,
    validate::{
        tests::{defaults, resource},
        validate,
    },
};

enum Answer {
    Refusal,
    Silence,
}

/// Applies objects that all exist, at a server that accepts those without an [`Answer`]. Returns the reasons of the
/// errors, and the names that the server was asked for.
async fn apply_with(
    cluster: &ValidCluster,
    objects: &[Desired],
    answer: impl Fn(&str) -> Option<Answer> + Clone + Send + Sync + 'static,
) -> (Vec<&'static str>, Vec<String>) {
    let mut world = World::default();
    for object in objects {
        let key = (object.resource.kind.clone(), object.name.clone());
        let there = json!({"metadata": {"resourceVersion": "1"}});
        world.children.insert(key, there);
    }
    let asked = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&asked);
    let server: Router = Router::new().fallback(move |request: Request| {
        let name = request.uri().path().rsplit('/').next().unwrap();
        noted.lock().push(name.to_owned());
        let answer = answer(name);
        async move {
            match answer {
                None => Ok(to_bytes(request.into_body(), usize::MAX).await.unwrap()),
                Some(Answer::Refusal) => Err(StatusCode::FORBIDDEN),
                Some(Answer::Silence) => std::future::pending().await,
            }
        }
    });
    let applier = Applier::new(Client::new(server, "mq"));
    let metrics = Metrics::new();
    let written = applier.apply_all(cluster, objects, &world, &metrics);
    let refused = written.await.unwrap().refused;
    let asked = asked.lock().clone();
    (refused.iter().map(ApplyError::reason).collect(), asked)
}

#[tokio::test(start_paused = true)]
async fn a_webhook_that_hangs_keeps_nothing_else_from_being_written() {
    let spec = json!({"storage": {"size": "10Gi"}});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let group = cluster.groups[0].clone();
    let objects = [
        Desired::new(&build::peers_service(&cluster, &group)),
        Desired::new(&build::leader_service(&cluster, &group, None)),
        Desired::new(&build::service_account(&cluster)),
    ];
    let objects = objects.map(Result::unwrap);
    let hangs = |name: &str| {
        name.starts_with("orders-broker-a")
            .then_some(Answer::Silence)
    };
    let (refused, asked) = apply_with(&cluster, &objects, hangs).await;
    assert_eq!(refused, ["NoAnswer"]);
    // One Service, because its kind is skipped after the first timeout, and the account after it.
    assert_eq!(asked, ["orders-broker-a-peers", "orders-broker"]);
}

#[tokio::test]
async fn a_refused_config_map_holds_back_only_the_stateful_set_of_its_group() {
    let groups = json!([{"name": "a"}, {"name": "b"}]);
    let spec = json!({"storage": {"size": "10Gi"}, "groups": groups});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let mut objects = Vec::new();
    for group in &cluster.groups {
        let input = build::GroupInput {
            template: None,
            id: group.clone(),
            members: vec![(group.pod(0), 1)],
            leader_ip: [10, 96, 0, 7].into(),
            pods: 1,
            claim_size: None,
            claim_settings: None,
            external: Default::default(),
            survivor: None,
            restorer: None,
        };
        let config = build::config_map(&cluster, &input);
        objects.push(Desired::new(&config).unwrap());
        objects.push(Desired::new(&build::nodes_map(&cluster, &input)).unwrap());
        objects.push(Desired::new(&build::stateful_set(&cluster, &input, &config)).unwrap());
    }
    let refused = objects[0].name.clone();
    let (_, asked) = apply_with(&cluster, &objects, move |name| {
        (name == refused).then_some(Answer::Refusal)
    })
    .await;
    objects.remove(2);
    let expected: Vec<String> = objects.into_iter().map(|object| object.name).collect();
    assert_eq!(asked, expected);
}

#[test]
fn a_refusal_is_told_in_the_words_of_the_api_server() {
    let status = kube::core::Status {
        message: "pods \"a\" is forbidden: exceeded quota".to_owned(),
        code: 403,
        ..kube::core::Status::default()
    };
    let error = ApplyError::Api {
        kind: "StatefulSet".to_owned(),
        name: "a".to_owned(),
        source: Box::new(kube::Error::Api(Box::new(status))),
    };
    assert_eq!(
        error.to_string(),
        "write StatefulSet a: pods \"a\" is forbidden: exceeded quota"
    );
}

#[tokio::test(start_paused = true)]
async fn an_api_server_that_does_not_answer_is_not_waited_for() {
    let silent = std::future::pending::<Result<(), kube::Error>>();
    let begin = tokio::time::Instant::now();
    let error = answered("Service", "orders-leader", silent)
        .await
        .unwrap_err();
    assert_eq!(begin.elapsed(), API_TIMEOUT);
    assert_eq!(error.reason(), "NoAnswer");
    assert_eq!(
        error.to_string(),
        "write Service orders-leader: the API server does not answer within 10s"
    );
}
