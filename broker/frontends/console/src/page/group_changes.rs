//! Changes the settings of consumer groups, and deletes groups, under all broker names.

use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{CatalogRequest, SubscriptionGroupConfig},
    name, request,
};
use raftmq_telemetry::advice::shell_word;
use serde::Deserialize;

use super::{Console, Frame, Problem, confirm::Confirmation, done, names::Names, requests};
use crate::{
    guard::Change,
    read::groups,
    text::{Count, encoded, plural},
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
    tracing::info!(
        group = name,
        attempts = form.attempts,
        consumes = form.consumes,
        "console: change a group"
    );
    let names = Names::of(&console).await;
    let put = async |broker: &str| {
        let get = RemotingCommand::request(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG)
            .with_ext("group", name);
        let present = match broker == names.own {
            true => None,
            false => names.read(&console, broker, get).await?,
        };
        // Keep the settings that are not in the form.
        let mut config = present.unwrap_or_else(|| known.clone());
        config.retry_max_times = form.attempts;
        config.consume_enable = form.consumes.unwrap_or(config.consume_enable);
        let request = request::put_group(&config).with_ext("group", name);
        let put = requests::change_at(&console, &names, broker, request).await;
        put.map(drop)
    };
    // The own name takes the change to its catalog.
    let is_meant = |broker: &String| *broker == names.own || !names.shares(broker);
    names.change_each(is_meant, put).await?;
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
    let (names, overview) = (Names::of(&console).await, console.overview().await);
    let totals = names.group_totals(&console, &name).await?;
    let sum = totals.summed().pop().unwrap_or_default();
    let members = names.member_ids(&console, &name).await.len();
    let (members, dead) = (members.max(sum.members) as u64, sum.dead);
    let warning = format!(
        "{members} {} connected, and may create it again: stop the consumers first.",
        if members == 1 {
            "member is"
        } else {
            "members are"
        }
    );
    let all = Vec::from_iter(names.all().map(String::as_str)).join(", ");
    let title = format!("Delete {name}?");
    let page = Confirmation {
        frame: Frame::new(&console, &headers, &overview, ("/groups", title.clone())),
        question: title,
        effects: vec![format!(
            "Its offsets, its retries and {} {} are gone from {all}.",
            Count(dead),
            plural(dead, "dead letter")
        )],
        warnings: Vec::from_iter(
            (members > 0)
                .then_some(warning)
                .into_iter()
                .chain((sum.lag > 0).then(|| {
                    format!(
                        "It gives up {} unconsumed {}.",
                        Count(sum.lag),
                        plural(sum.lag, "message")
                    )
                }))
                .chain(totals.notes),
        ),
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
    let names = Names::of(&console).await;
    let change = CatalogRequest::DeleteGroup {
        group: name.clone(),
        clean_offset: true,
    };
    let late = names.change_catalog(&console, &change).await?;
    // No catalog has the dead letters, so each name is told to delete its own.
    let topics = [name::retry_topic(&name), name::dlq_topic(&name)];
    let delete = async |broker| {
        let group = request::delete_group(&name, true).with_ext("group", &name);
        requests::change_at(&console, &names, broker, group).await?;
        for topic in &topics {
            requests::change_at(&console, &names, broker, request::delete_topic(topic)).await?;
        }
        Ok(())
    };
    names
        .change_each(|broker| !late.contains(broker), delete)
        .await?;
    if !late.is_empty() {
        return Err(Problem::partial(format!(
            "The group is deleted, and {} will delete it on its return. Its dead letters there stay until you delete the topic {}.",
            late.join(", "),
            name::dlq_topic(&name)
        )));
    }
    for topic in &topics {
        console.access().forget_route(topic).await;
    }
    Ok(done("/groups", &[("done", "group-deleted")]))
}
