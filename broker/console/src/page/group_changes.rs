//! Changes the settings of consumer groups, and deletes groups.

use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{body::SubscriptionGroupConfig, name, request};
use serde::Deserialize;

use super::{Console, Frame, Problem, confirm::Confirmation, done, groups::online, requests};
use crate::{
    guard::Change,
    read::groups,
    text::{Count, encoded, plural, shell_word},
};

/// Form for a group's configuration. The broker validates it.
#[derive(Debug, Deserialize)]
pub(super) struct Put {
    name: String,
    /// Retries before a message becomes a dead letter.
    attempts: i32,
    /// Whether it may consume; `None` leaves this unchanged.
    consumes: Option<bool>,
    /// Whether to create a group, which fails if it exists.
    #[serde(default)]
    is_new: bool,
}

pub(super) async fn put(
    Extension(console): Extension<Console>,
    Change(form): Change<Put>,
) -> Result<Response, Problem> {
    let name = form.name.trim();
    console.require(Permission::group(Action::Create, name))?;
    let known = groups::config(console.access(), name);
    if form.is_new && known.is_some() {
        return Err(Problem::exists("consumer group", name));
    }
    let known = known.unwrap_or_else(|| SubscriptionGroupConfig::new(name));
    // Keep the settings that are not in the form.
    let config = SubscriptionGroupConfig {
        retry_max_times: form.attempts,
        consume_enable: form.consumes.unwrap_or(known.consume_enable),
        ..known
    };
    tracing::info!(
        group = name,
        attempts = config.retry_max_times,
        consumes = config.consume_enable,
        "console: change a group"
    );
    let request = request::put_group(&config);
    requests::change(&console, request).await?;
    Ok(done("/group", &[("name", name), ("done", "group-put")]))
}

/// Selects the group to delete.
#[derive(Debug, Deserialize)]
pub(super) struct Delete {
    name: String,
}

pub(super) async fn question(
    Extension(console): Extension<Console>,
    Query(Delete { name }): Query<Delete>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    console.require(Permission::group(Action::Get, &name))?;
    if groups::config(console.access(), &name).is_none() {
        return Err(Problem::not_found("consumer group", &name));
    }
    let group = name.clone();
    let read = console.read(move |access| {
        let topics = groups::by_topic(access, &group).len() as u64;
        (topics, groups::dead_letters(access, &group))
    });
    let (topics, dead) = read.await?;
    let overview = console.overview().await;
    let members = online(&console, &overview, vec![name.clone()]).await;
    let members = members.and_then(|online| online.get(&name).copied());
    let members = members.unwrap_or(0) as u64;
    let warning = format!(
        "{members} {} connected, and may create it again: stop the consumers first.",
        if members == 1 {
            "member is"
        } else {
            "members are"
        }
    );
    let broker = &console.access().settings().broker;
    let title = format!("Delete {name}?");
    let page = Confirmation {
        frame: Frame::new(&console, &headers, &overview, ("/groups", title.clone())),
        question: title,
        effects: vec![
            format!(
                "Its offsets in {} {}, its retries and {} {} are gone from {broker}.",
                Count(topics),
                plural(topics, "topic"),
                Count(dead),
                plural(dead, "dead letter")
            ),
            "Brokers of other names keep theirs; the command below asks all of them.".to_owned(),
        ],
        warnings: (members > 0).then_some(warning).into_iter().collect(),
        refusal: None,
        command: format!("raftmq group delete {} --yes", shell_word(&name)),
        button: format!("Delete {name}"),
        is_danger: true,
        action: "/group/delete",
        back: format!("/group?name={}", encoded(&name)),
        fields: vec![("name", name)],
    };
    page.page()
}

pub(super) async fn delete(
    Extension(console): Extension<Console>,
    Change(Delete { name }): Change<Delete>,
) -> Result<Response, Problem> {
    // Both now, so that a denial does not leave half of the group.
    console.require(Permission::group(Action::Delete, &name))?;
    console.require(Permission::topic(Action::Delete, &name::dlq_topic(&name)))?;
    tracing::info!(group = name, "console: delete a group");
    let request = request::delete_group(&name, true);
    requests::change(&console, request).await?;
    for topic in [name::retry_topic(&name), name::dlq_topic(&name)] {
        let request = request::delete_topic(&topic);
        requests::change(&console, request).await?;
        console.access().forget_route(&topic).await;
    }
    Ok(done("/groups", &[("done", "group-deleted")]))
}
