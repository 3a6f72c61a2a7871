//! Creates, changes and deletes users and their rules, with the requests of `raftmq user` and `raftmq acl`.

use askama::Template;
use axum::{extract::Extension, http::HeaderMap, response::Response};
use raftmq_auth::{
    Action, Entry, Permission, PolicyType, Secret, User,
    wire::{AclInfo, EntryInfo, UserInfo, subject_of},
};
use raftmq_remoting::{RemotingCommand, RequestCode, body};
use serde::Deserialize;

use super::{Console, Frame, Problem, done, names::Names, render, requests};
use crate::guard::Change;

/// The fields of all forms. `step` says which of them count.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    name: String,
    step: String,
    /// The name once more, to delete the user.
    typed: String,
    resource: String,
    /// Separated by commas, like `sources`.
    actions: String,
    sources: String,
    decision: String,
    policy: String,
}

/// Shows a new secret once.
#[derive(Template)]
#[template(path = "secret.html")]
struct SecretPage {
    frame: Frame,
    name: String,
    secret: String,
    is_rotation: bool,
    /// Why not every broker name has it.
    failure: Option<String>,
}

pub(super) async fn change(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
    Change(mut form): Change<Form>,
) -> Result<Response, Problem> {
    console.require(Permission::cluster(Action::Update))?;
    if console.access().visitor().user.is_none() {
        return Err(Problem::bad(
            "Users are managed with authentication on, after signing in.",
        ));
    }
    form.name = form.name.trim().to_owned();
    let users = console
        .read(|access| access.users())
        .await?
        .map_err(Problem::denied)?;
    let present = users.iter().find(|user| user.name == form.name);
    let secret =
        Secret::random().ok_or_else(|| Problem::bad("The system gives no random numbers."))?;
    let request = match (form.step.as_str(), present) {
        ("create", Some(_)) => return Err(Problem::exists("user", &form.name)),
        ("create", None) => put(
            RequestCode::AUTH_CREATE_USER,
            &form.name,
            UserInfo {
                password: Some(secret.clone()),
                ..UserInfo::default()
            },
        ),
        (_, None) => return Err(Problem::not_found("user", &form.name)),
        (_, Some(user)) if !user.owner.is_empty() => {
            return Err(Problem::bad(
                "This user is managed. Change its RaftUser instead.",
            ));
        }
        (_, Some(user)) => request_for(&form, user, &secret)?,
    };
    let names = Names::of(&console).await;
    requests::change_at(&console, &names, "", request.clone()).await?;
    let failure = spread(&console, &names, &request).await;
    if !["create", "rotate"].contains(&form.step.as_str()) {
        return match (failure, form.step.as_str()) {
            (Some(text), _) => Err(Problem {
                title: "Only some broker names have the change".to_owned(),
                ..Problem::bad(text)
            }),
            (None, "delete") => Ok(done("/users", &[("done", "user-deleted")])),
            (None, _) => Ok(done(
                "/users",
                &[("name", &form.name), ("done", "user-put")],
            )),
        };
    }
    console.access().catch_up().await;
    let overview = console.overview().await;
    let page = SecretPage {
        frame: Frame::new(&console, &headers, &overview, ("/users", "New secret")),
        secret: secret.expose().to_owned(),
        is_rotation: form.step == "rotate",
        name: form.name,
        failure,
    };
    render(&page.frame, &page)
}

/// Sends a change to the broker names to which no catalog brings it. Returns why some do not have it.
async fn spread(console: &Console, names: &Names, request: &RemotingCommand) -> Option<String> {
    let is_apart = |name: &String| *name != names.own && !names.shares(name);
    let change = async |name| {
        let changed = requests::change_at(console, names, name, request.clone()).await;
        changed.map(drop)
    };
    let changed = names.change_each(is_apart, change).await;
    let mut failures = Vec::from_iter(changed.err().map(|problem| problem.text));
    if names.in_catalog.is_empty() {
        failures.extend(names.notes.iter().cloned());
    }
    let advice = "`raftmq cluster diff` shows where the broker names differ.";
    (!failures.is_empty()).then(|| format!("{} {advice}", failures.join(" ")))
}

fn put(code: RequestCode, name: &str, info: UserInfo) -> RemotingCommand {
    let info = UserInfo {
        username: name.to_owned(),
        ..info
    };
    RemotingCommand::request(code)
        .with_ext("username", name)
        .with_body(body::encode(&info))
}

fn request_for(form: &Form, user: &User, secret: &Secret) -> Result<RemotingCommand, Problem> {
    let mut info = UserInfo::default();
    match form.step.as_str() {
        "enable" | "disable" => info.user_status = Some(form.step.clone()),
        "rotate" => (info.password, info.retain_password) = (Some(secret.clone()), true),
        "finish" => info.discard_old_password = true,
        "delete" if form.typed.trim() == user.name => {
            return Ok(RemotingCommand::request(RequestCode::AUTH_DELETE_USER)
                .with_ext("username", &user.name));
        }
        "delete" => return Err(Problem::bad("Type the name of the user to delete it.")),
        "add-rule" | "remove-rule" => return rule_request(form, user),
        _ => return Err(Problem::bad("The form names no change.")),
    }
    Ok(put(RequestCode::AUTH_UPDATE_USER, &user.name, info))
}

/// A request replaces all entries of its resource, so it repeats those that stay.
fn rule_request(form: &Form, user: &User) -> Result<RemotingCommand, Problem> {
    let words = |text: &str| {
        Vec::from_iter(
            text.split([',', ' '])
                .filter(|word| !word.is_empty())
                .map(str::to_owned),
        )
    };
    let typed = EntryInfo {
        resource: form.resource.trim().to_owned(),
        actions: words(&form.actions),
        source_ips: words(&form.sources),
        decision: form.decision.clone(),
    };
    let entry = form
        .policy
        .parse()
        .and_then(|policy: PolicyType| typed.parse(policy));
    let entry = entry.map_err(|invalid| Problem::bad(invalid.0))?;
    let of_resource = |one: &&Entry| (one.policy, &one.resource) == (entry.policy, &entry.resource);
    let others = user
        .entries
        .iter()
        .filter(of_resource)
        .filter(|one| **one != entry);
    let mut entries = Vec::from_iter(others.cloned());
    if form.step == "add-rule" {
        entries.push(entry.clone());
    }
    let request = |code| RemotingCommand::request(code).with_ext("subject", subject_of(&user.name));
    Ok(match entries.is_empty() {
        true => request(RequestCode::AUTH_DELETE_ACL)
            .with_ext("policyType", entry.policy.name())
            .with_ext("resource", &entry.resource),
        false => request(RequestCode::AUTH_UPDATE_ACL)
            .with_body(body::encode(&AclInfo::of(&user.name, &entries))),
    })
}
