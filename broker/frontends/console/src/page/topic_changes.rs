//! Creates, changes and deletes topics, under all broker names.

use axum::{extract::Extension, http::HeaderMap, response::Response};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{
        ACCEPT_LOSS, CatalogRequest, PERM_INHERIT, Presence, TopicConfig, TopicPatch, TopicTotals,
        TopicUsage,
    },
    name, request,
};
use raftmq_state::retention;
use raftmq_telemetry::advice::shell_word;
use serde::Deserialize;

use super::{
    Console, Problem, done,
    names::{Names, json},
    requests, resize,
    topic::wanted,
};
use crate::{guard::Change, read::topics};

/// Form for a topic's configuration. The broker validates it.
#[derive(Debug, Deserialize)]
pub(super) struct Put {
    name: String,
    read_queues: u32,
    write_queues: u32,
    perm: i32,
    /// Used only for new topics.
    #[serde(default)]
    message_type: String,
    /// Whether to create a topic, which fails if it exists.
    #[serde(default)]
    is_new: bool,
    /// Whether a change that resizes an ordered topic is only shown, with a form to confirm it.
    #[serde(default)]
    previews: bool,
}

impl Put {
    /// Returns what the visitor has changed of the topic that the form showed. The rest may differ between broker names,
    /// and stays as it is under each.
    fn patch(&self, shown: Option<&TopicConfig>) -> TopicPatch {
        let mut patch = TopicPatch::default();
        let perm = self.perm | shown.map_or(0, |shown| shown.perm & PERM_INHERIT);
        self.name.trim().clone_into(&mut patch.topic);
        patch.read_queues = Some(self.read_queues)
            .filter(|count| shown.is_none_or(|shown| shown.read_queue_nums != *count));
        patch.write_queues = Some(self.write_queues)
            .filter(|count| shown.is_none_or(|shown| shown.write_queue_nums != *count));
        patch.perm = Some(perm).filter(|perm| shown.is_none_or(|shown| shown.perm != *perm));
        patch.in_order = patch.write_queues.is_some() && shown.is_some_and(TopicConfig::is_ordered);
        if self.is_new {
            patch.presence = Presence::New;
        }
        if shown.is_none() && !self.message_type.is_empty() {
            let kind = self.message_type.clone();
            patch.attributes.insert("+message.type".to_owned(), kind);
        }
        patch
    }
}

/// Retries and dead letters belong to each broker name, and are not in the catalog.
fn is_shared(topic: &str) -> bool {
    !name::is_retry_topic(topic) && !name::is_dlq_topic(topic)
}

pub(super) async fn put(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
    Change(form): Change<Put>,
) -> Result<Response, Problem> {
    let topic = form.name.trim();
    console.require(Permission::topic(Action::Create, topic))?;
    let names = Names::of(&console).await;
    let (by_name, missing) = present(&console, &names, topic).await?;
    let shown = wanted(&by_name);
    if form.is_new && shown.is_some() {
        return Err(Problem::exists("topic", topic));
    }
    if !form.is_new && shown.is_none() && !missing.is_empty() {
        return Err(Problem::not_found_among("topic", topic, &missing));
    }
    let mut patch = form.patch(shown);
    if shown.is_some() && patch.read_queues.is_some() && !missing.is_empty() {
        return Err(Problem::bad(format!(
            "Nothing was changed, because a broker name with more queues would have its messages hidden. {} To change the \
             queues anyway, run: raftmq topic update {topic_word} --queues {}",
            missing.join(" "),
            form.read_queues,
            topic_word = shell_word(topic)
        )));
    }
    check_nothing_shrinks_unseen(&patch, shown, &by_name)?;
    let asked = patch.read_queues;
    patch.read_queues = readable(&console, &names, asked, &by_name).await?;
    let moves_keys = by_name
        .iter()
        .any(|(_, one)| Some(one.config.write_queue_nums) != patch.write_queues);
    if form.previews && patch.in_order && moves_keys {
        let fields = vec![
            ("name", topic.to_owned()),
            ("read_queues", form.read_queues.to_string()),
            ("write_queues", form.write_queues.to_string()),
            ("perm", form.perm.to_string()),
        ];
        let wanted = (topic, form.write_queues);
        return resize::question(&console, &headers, (&names, &by_name), wanted, fields).await;
    }
    let is_late = apply(&console, &names, &patch, shown.is_none()).await?;
    let notice = match (patch.in_order && moves_keys, names.shares(&names.own)) {
        (true, true) => "topic-resizing",
        (true, false) => "topic-resized",
        _ if patch.read_queues != asked => "topic-put-readable",
        _ if is_late => "topic-put-later",
        _ => "topic-put",
    };
    Ok(done("/topic", &[("name", topic), ("done", notice)]))
}

/// Returns how many queues stay readable if a number is asked for: also those in which a group may be owed messages.
async fn readable(
    console: &Console,
    names: &Names,
    asked: Option<u32>,
    by_name: &[(String, TopicTotals)],
) -> Result<Option<u32>, Problem> {
    let Some(asked) = asked else { return Ok(None) };
    let larger = || {
        by_name
            .iter()
            .filter(|(_, one)| one.config.read_queue_nums > asked)
    };
    let request_for = |name: &str| {
        let (_, totals) = larger().find(|(holder, _)| holder == name)?;
        Some(request::hidden_by(&totals.config.topic_name, asked))
    };
    let told = names
        .gather(console, request_for, json::<TopicUsage>)
        .await?
        .answers;
    let needed = larger().map(|(name, one)| {
        let usage = told.iter().find(|(holder, _)| holder == name);
        let needed = usage.and_then(|(_, usage)| usage.read_queues_needed);
        needed.unwrap_or(u32::MAX).min(one.config.read_queue_nums)
    });
    Ok(Some(needed.fold(asked, u32::max)))
}

/// Returns the topic under each name that has it, and why other names are missing. A visitor who may create a topic need not
/// be able to see it.
async fn present(
    console: &Console,
    names: &Names,
    topic: &str,
) -> Result<(Vec<(String, TopicTotals)>, Vec<String>), Problem> {
    let gathered = names.topic_details(console, topic, "").await?;
    let mut by_name = gathered.answers;
    if let Some(config) = topics::config(console.access(), topic)
        .filter(|_| by_name.iter().all(|(name, _)| *name != names.own))
    {
        let totals = TopicTotals {
            config,
            ..TopicTotals::default()
        };
        by_name.insert(0, (names.own.clone(), totals));
    }
    Ok((by_name, gathered.notes))
}

/// Refuses more queues than the form has shown, if they are fewer than another name has: that would hide its messages.
fn check_nothing_shrinks_unseen(
    patch: &TopicPatch,
    shown: Option<&TopicConfig>,
    by_name: &[(String, TopicTotals)],
) -> Result<(), Problem> {
    let raised = patch
        .read_queues
        .filter(|count| shown.is_some_and(|shown| *count > shown.read_queue_nums));
    let larger = |count| {
        by_name
            .iter()
            .find(|(_, one)| one.config.read_queue_nums > count)
    };
    let Some((count, (name, totals))) = raised.and_then(|count| Some((count, larger(count)?)))
    else {
        return Ok(());
    };
    Err(Problem::bad(format!(
        "{name} has {} queues, so {count} for all names would hide messages there. To change one name alone, run: \
         raftmq topic update {} --queues {count} --broker {}",
        totals.config.read_queue_nums,
        shell_word(&patch.topic),
        shell_word(&by_name[0].0)
    )))
}

/// Brings a patch to all broker names. Returns whether one of them gets it only later.
async fn apply(
    console: &Console,
    names: &Names,
    patch: &TopicPatch,
    creates: bool,
) -> Result<bool, Problem> {
    let (is_shared, mut late) = (is_shared(&patch.topic), Vec::new());
    if is_shared {
        let change = CatalogRequest::PutTopic(patch.clone());
        late = names.change_catalog(console, &change).await?;
    }
    let is_apart = |name: &String| !is_shared || !names.shares(name);
    names
        .change_each(is_apart, |name| {
            put_at(console, names, name, patch, creates)
        })
        .await?;
    Ok(!late.is_empty())
}

/// Form for the retention and the deduplication of a topic. An empty field removes its attribute.
#[derive(Debug, Deserialize)]
pub(super) struct Attributes {
    name: String,
    retention_time: String,
    retention_bytes: String,
    dedup_window: String,
    #[serde(default)]
    accept_loss: bool,
}

pub(super) async fn set_attributes(
    Extension(console): Extension<Console>,
    Change(form): Change<Attributes>,
) -> Result<Response, Problem> {
    let topic = form.name.as_str();
    console.require(Permission::topic(Action::Create, topic))?;
    let names = Names::of(&console).await;
    let (by_name, missing) = present(&console, &names, topic).await?;
    let mut patch = TopicPatch::default();
    (patch.topic, patch.presence) = (topic.to_owned(), Presence::Existing);
    if by_name.is_empty() {
        return Err(Problem::not_found_among("topic", topic, &missing));
    }
    for (key, value) in [
        (retention::TIME, form.retention_time.trim()),
        (retention::BYTES, form.retention_bytes.trim()),
        ("dedup.window", form.dedup_window.trim()),
    ] {
        // In a request to a broker, these separate attributes.
        if value.contains([',', '=']) {
            return Err(Problem::bad(format!(
                "The value of {key} cannot contain a comma or an equals sign."
            )));
        }
        let differs = |(_, one): &(String, TopicTotals)| {
            one.config.attributes.get(key).map_or("", String::as_str) != value
        };
        if by_name.iter().any(differs) {
            let sign = if value.is_empty() { '-' } else { '+' };
            patch
                .attributes
                .insert(format!("{sign}{key}"), value.to_owned());
        }
    }
    if form.accept_loss && !patch.attributes.is_empty() {
        patch
            .attributes
            .insert(format!("+{ACCEPT_LOSS}"), "true".to_owned());
    }
    let is_late = apply(&console, &names, &patch, false).await?;
    Ok(done(
        "/topic",
        &[
            ("name", topic),
            (
                "done",
                if is_late {
                    "topic-put-later"
                } else {
                    "topic-put"
                },
            ),
        ],
    ))
}

/// Applies a patch under a name outside the catalog. A name that lacks the topic gets it only if it is to be created.
async fn put_at(
    console: &Console,
    names: &Names,
    name: &str,
    patch: &TopicPatch,
    creates: bool,
) -> Result<(), Problem> {
    let present = if name == names.own {
        topics::config(console.access(), &patch.topic)
    } else {
        let get = RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG)
            .with_ext("topic", &patch.topic)
            .with_ext("lo", true);
        names.read(console, name, get).await?
    };
    let mut config = match present {
        Some(_) if creates => {
            let text = "it has a topic of that name already, which stays as it is";
            return Err(Problem::bad(text));
        }
        Some(config) => config,
        None if creates => TopicConfig::new(&patch.topic, 0, 0),
        None => return Ok(()),
    };
    config.read_queue_nums = patch.read_queues.unwrap_or(config.read_queue_nums);
    config.write_queue_nums = patch.write_queues.unwrap_or(config.write_queue_nums);
    config.perm = patch.perm.unwrap_or(config.perm);
    let attributes = patch.attributes.iter();
    let attributes = Vec::from_iter(attributes.map(|(key, value)| match key.starts_with('-') {
        true => key.clone(),
        false => format!("{key}={value}"),
    }));
    let request = request::put_topic(&config, &attributes.join(","));
    let put = requests::change_at(console, names, name, request).await;
    put.map(drop)
}

/// Form to delete a topic, with its name typed as confirmation.
#[derive(Debug, Deserialize)]
pub(super) struct Delete {
    name: String,
    typed: String,
}

pub(super) async fn delete(
    Extension(console): Extension<Console>,
    Change(Delete { name: topic, typed }): Change<Delete>,
) -> Result<Response, Problem> {
    if typed.trim() != topic {
        let text = format!("To delete the topic, type its name: {topic}");
        return Err(Problem::bad(text));
    }
    console.require(Permission::topic(Action::Delete, &topic))?;
    let (names, mut late) = (Names::of(&console).await, Vec::new());
    if is_shared(&topic) {
        let change = CatalogRequest::DeleteTopic {
            topic: topic.clone(),
        };
        late = names.change_catalog(&console, &change).await?;
    }
    let is_apart = |name: &String| !is_shared(&topic) || !names.shares(name);
    let delete = async |name| {
        let deleted = requests::change_at(&console, &names, name, request::delete_topic(&topic));
        deleted.await.map(drop)
    };
    names.change_each(is_apart, delete).await?;
    let notice = match console.access().forget_route(&topic).await {
        _ if !late.is_empty() => "topic-deleted-later",
        Some(true) => "topic-deleted",
        Some(false) | None => "topic-deleted-unsure",
    };
    Ok(done("/topics", &[("done", notice)]))
}
