//! `raftmq-operator check`, which `helm test` runs with the operators' service account. It checks that the installed
//! definitions match this release, that the account has its rights, and that an operator renews the lease.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use axum::http::Request;
use k8s_openapi::api::{
    authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec},
    coordination::v1::Lease,
    rbac::v1::PolicyRule,
};
use kube::{
    Api, Client, Config, CustomResourceExt as _, api::PostParams, config::InferConfigError,
};
use serde_json::Value;
use thiserror::Error;
use tokio::time::sleep;

use crate::{
    apply::{ApplyError, answered},
    cli::InstallationArgs,
    crd::{RaftBackup, RaftCluster, RaftGroup, RaftTopic, RaftUser},
    streams::Scope,
};

/// The rules that the chart gives the operators. The file is a link into the chart, which `cargo package` follows.
const RULES: &str = include_str!("rules.yaml");

/// Path of the OpenAPI schemas of our custom resources.
const SCHEMAS: &str = "/openapi/v3/apis/raftmq.io/v1alpha1";

/// Number of looks at the lease. An operator renews it every 2 s, and a lease whose holder is gone is taken over 15 s
/// later.
const LEASE_LOOKS: u32 = 10;
/// Pause between two looks.
const LEASE_PAUSE: Duration = Duration::from_secs(2);

/// Number of missing fields that are listed. More of them mean a definition from another release.
const FIELDS_MAX: usize = 5;

/// Why operators cannot work, or why the check could not find out.
#[derive(Debug, Error)]
pub enum CheckError {
    /// Neither a pod's service account nor a kubeconfig was found.
    #[error("find the API server: {0}; run in a cluster, or set KUBECONFIG")]
    Config(#[from] InferConfigError),
    /// The client could not be created.
    #[error("prepare the client of the API server: {0}")]
    Client(#[from] kube::Error),
    /// The API server did not answer a question.
    #[error(transparent)]
    Asked(#[from] ApplyError),
    /// The embedded rules cannot be parsed, which a test rules out.
    #[error("read the rules: {0}")]
    Rules(#[from] serde_yaml::Error),
    /// Something is missing; one line for each problem.
    #[error("{}", .0.join("\n"))]
    Missing(Vec<String>),
}

/// Runs all checks.
///
/// # Errors
/// Fails when something is missing, or the API server does not answer.
pub async fn run(arguments: InstallationArgs) -> Result<(), CheckError> {
    let config = Config::infer().await?;
    let own_namespace = config.default_namespace.clone();
    let client = Client::try_from(config)?;
    let namespace = arguments.lease_namespace.unwrap_or(own_namespace);
    let mut missing = definitions(&client).await?;
    missing.extend(rights(&client, &Scope::of(&arguments.namespaces)).await?);
    missing.extend(lease(&client, &namespace, &arguments.lease_name).await?);
    if !missing.is_empty() {
        return Err(CheckError::Missing(missing));
    }
    let text = "the definitions, permissions and lease are in order\n";
    // A closed output needs no answer.
    let _ = io::stdout().write_all(text.as_bytes());
    Ok(())
}

/// Returns which definitions are missing or lack fields of this release.
async fn definitions(client: &Client) -> Result<Vec<String>, CheckError> {
    let request = Request::get(SCHEMAS).body(Vec::new());
    let request = request.map_err(kube::Error::HttpError)?;
    let known = answered("definitions of", "raftmq.io", client.request(request)).await;
    let known: Value = match known {
        Err(ApplyError::Api { source, .. }) if is_not_found(&source) => Value::Null,
        known => known?,
    };
    let schemas = known["components"]["schemas"].as_object();
    let definitions = [
        RaftBackup::crd(),
        RaftCluster::crd(),
        RaftGroup::crd(),
        RaftTopic::crd(),
        RaftUser::crd(),
    ];
    let problems = definitions.into_iter().filter_map(|definition| {
        let kind = definition.spec.names.kind;
        let ours = definition.spec.versions.into_iter().next()?.schema;
        let ours = serde_json::to_value(ours?.open_api_v3_schema?).ok()?;
        let name = format!(".{kind}");
        let mut schemas = schemas.into_iter().flatten();
        let Some((_, theirs)) = schemas.find(|(schema, _)| schema.ends_with(&name)) else {
            return Some(format!("there is no definition of {kind}: install crds/"));
        };
        let mut lacking = Vec::new();
        compare(&ours, theirs, "", &mut lacking);
        let rest = lacking.len().saturating_sub(FIELDS_MAX);
        lacking.truncate(FIELDS_MAX);
        let rest = match rest {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (!lacking.is_empty()).then(|| {
            format!(
                "the definition of {kind} is from another release and lacks {}{rest}: install crds/ \
                 of this release",
                lacking.join(", ")
            )
        })
    });
    Ok(problems.collect())
}

fn is_not_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

/// Collects the paths of the fields that our schema has and the other one lacks. Additional fields of the API server
/// are ignored.
fn compare(ours: &Value, theirs: &Value, path: &str, lacking: &mut Vec<String>) {
    for (name, ours) in ours["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        match theirs["properties"].get(name) {
            Some(theirs) => compare(ours, theirs, &path, lacking),
            None => lacking.push(path),
        }
    }
    for below in ["items", "additionalProperties"] {
        if ours[below].is_object() {
            compare(&ours[below], &theirs[below], path, lacking);
        }
    }
}

/// Returns the rights that the account of this program lacks.
async fn rights(client: &Client, scope: &Scope) -> Result<Vec<String>, CheckError> {
    let reviews: Api<SelfSubjectAccessReview> = Api::all(client.clone());
    let rules: Vec<PolicyRule> = serde_yaml::from_str(RULES)?;
    let mut missing = Vec::new();
    for namespace in scope.parts() {
        let place = match &namespace {
            Some(namespace) => format!("in namespace {namespace}"),
            None => "in all namespaces".to_owned(),
        };
        for wanted in rules.iter().flat_map(attributes) {
            let spec = SelfSubjectAccessReviewSpec {
                resource_attributes: Some(ResourceAttributes {
                    namespace: namespace.clone(),
                    ..wanted.clone()
                }),
                ..SelfSubjectAccessReviewSpec::default()
            };
            let review = SelfSubjectAccessReview {
                spec,
                ..SelfSubjectAccessReview::default()
            };
            let parameters = PostParams::default();
            let asked = reviews.create(&parameters, &review);
            let answer = answered("SelfSubjectAccessReview", "", asked).await?;
            if !answer.status.is_some_and(|status| status.allowed) {
                missing.push(format!("the operators may not {} {place}", words(&wanted)));
            }
        }
    }
    Ok(missing)
}

/// Returns each right that a rule grants.
fn attributes(rule: &PolicyRule) -> Vec<ResourceAttributes> {
    let mut rights = Vec::new();
    for group in rule.api_groups.iter().flatten() {
        for resource in rule.resources.iter().flatten() {
            let (resource, subresource) = match resource.split_once('/') {
                Some((resource, subresource)) => (resource, Some(subresource.to_owned())),
                None => (resource.as_str(), None),
            };
            rights.extend(rule.verbs.iter().map(|verb| ResourceAttributes {
                group: Some(group.clone()),
                resource: Some(resource.to_owned()),
                subresource: subresource.clone(),
                verb: Some(verb.clone()),
                ..ResourceAttributes::default()
            }));
        }
    }
    rights
}

fn words(right: &ResourceAttributes) -> String {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    let below = right.subresource.as_ref();
    let below = below.map_or_else(String::new, |below| format!("/{below}"));
    format!("{} {}{below}", text(&right.verb), text(&right.resource))
}

/// Returns a problem if the lease is not being renewed.
async fn lease(client: &Client, namespace: &str, name: &str) -> Result<Option<String>, CheckError> {
    let leases: Api<Lease> = Api::namespaced(client.clone(), namespace);
    let mut before = None;
    for _ in 0..LEASE_LOOKS {
        let found = answered("Lease", name, leases.get_opt(name)).await?;
        let held = found.and_then(|lease| {
            let holder = lease.spec?.holder_identity?;
            let version = lease.metadata.resource_version;
            version.filter(|_| !holder.is_empty())
        });
        if before.is_some() && held.is_some() && held != before {
            return Ok(None);
        }
        before = held;
        sleep(LEASE_PAUSE).await;
    }
    Ok(Some(format!(
        "no operator renews the lease {namespace}/{name}: look at the logs of the operators"
    )))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::{Router, body::to_bytes};
    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;

    /// A client of an API server that serves `schemas` and denies requests containing one of the `refused` words.
    fn client(schemas: &Value, refused: &'static [&'static str]) -> (Client, Arc<Mutex<usize>>) {
        let (schemas, asked) = (schemas.to_string(), Arc::new(Mutex::new(0)));
        let counted = Arc::clone(&asked);
        let server: Router = Router::new().fallback(move |request: axum::extract::Request| {
            let (schemas, counted) = (schemas.clone(), Arc::clone(&counted));
            async move {
                if request.method() == "GET" {
                    return schemas;
                }
                *counted.lock() += 1;
                let body = to_bytes(request.into_body(), usize::MAX).await.unwrap();
                let mut review: Value = serde_json::from_slice(&body).unwrap();
                let text = review["spec"].to_string();
                let is_refused = refused.iter().any(|word| text.contains(word));
                review["status"] = json!({"allowed": !is_refused});
                review.to_string()
            }
        });
        (Client::new(server, "n"), asked)
    }

    #[tokio::test]
    async fn each_right_of_the_chart_is_asked_for_and_a_missing_one_is_named() {
        let (client, asked) = client(&json!({}), &["\"resize\"", "\"evil\""]);
        let two = Scope::of(&["good".to_owned(), "evil".to_owned()]);
        let missing = rights(&client, &two).await.unwrap();
        let all = *asked.lock() / 2;
        assert!(all > 40, "{all}");
        assert_eq!(missing.len(), all + 1);
        assert_eq!(
            missing[0],
            "the operators may not patch pods/resize in namespace good"
        );
    }

    #[tokio::test]
    async fn a_definition_of_another_release_is_found() {
        let schema = |definition: Value| {
            definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone()
        };
        let crd = |value| schema(serde_json::to_value(value).unwrap());
        let name = |kind: &str| format!("io.raftmq.v1alpha1.{kind}");
        let mut schemas = json!({
            name("RaftBackup"): crd(RaftBackup::crd()),
            name("RaftCluster"): crd(RaftCluster::crd()),
            name("RaftGroup"): crd(RaftGroup::crd()),
            name("RaftTopic"): crd(RaftTopic::crd()),
            name("RaftUser"): crd(RaftUser::crd()),
        });
        let found = async |schemas: &Value| {
            let (client, _) = client(&json!({"components": {"schemas": schemas}}), &[]);
            definitions(&client).await.unwrap()
        };
        assert_eq!(found(&schemas).await, Vec::<String>::new());
        let spec = &mut schemas[name("RaftCluster")]["properties"]["spec"]["properties"];
        spec.as_object_mut().unwrap().remove("hibernate");
        let group = &mut spec["groups"]["items"]["properties"];
        group.as_object_mut().unwrap().remove("drain");
        schemas.as_object_mut().unwrap().remove(&name("RaftTopic"));
        let problems = found(&schemas).await;
        let [cluster, topic] = &problems[..] else {
            panic!("{problems:?}");
        };
        assert!(
            cluster.contains("lacks .spec.groups.drain, .spec.hibernate:"),
            "{cluster}"
        );
        assert!(topic.contains("no definition of RaftTopic"), "{topic}");
    }
}
