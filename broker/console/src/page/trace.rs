//! The history of a message, as a timeline.

use std::time::Duration;

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use futures::future::join_all;
use raftmq_remoting::{
    RemotingCommand, ResponseCode,
    body::{self, TopicRouteData},
    message::MessageRecord,
    name::{self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{PROPERTY_REAL_TOPIC, PROPERTY_UNIQ_KEY},
    request,
};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use super::{
    Console, Frame, Problem, brokers,
    messages::{key_request, records, with_key},
    render,
};
use crate::{
    access::{Access, Settings},
    read::{
        groups, topics,
        trace::{self, Event, Told},
    },
    text::{Latency, Span, Time, encoded},
};

/// Most consumer groups whose retries and dead letters are searched.
const GROUPS_MAX: usize = 25;
/// Topics searched concurrently: each search may need some megabytes.
const SEARCHES_MAX: usize = 4;
/// Time limit for all searches together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Most events on the page.
const EVENTS_MAX: usize = 200;

/// A topic that may contain copies of a message, with the group if it holds that group's retries or dead letters.
type Place = (String, Option<String>);

/// Selects the message by its original topic and its unique key.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    topic: String,
    id: String,
}

#[derive(Template)]
#[template(path = "trace.html")]
struct TracePage {
    frame: Frame,
    topic: String,
    has_topic: bool,
    id: String,
    /// Oldest first.
    events: Vec<Event>,
    /// What is missing from the page, and why.
    notes: Vec<String>,
}

impl TracePage {
    /// Formats the time since the first event.
    fn after(&self, at: &Time) -> String {
        let begun = self.events.first().map_or(*at, |first| first.at);
        match at.0.saturating_sub(begun.0) {
            0 => String::new(),
            ms @ 1..60_000 => format!("+{}", Latency(ms * 1_000)),
            ms => format!("+{}", Span(ms)),
        }
    }
}

/// Returns the URL of this page for a message; empty if it has no unique key to search for.
pub(super) fn address(message: &MessageRecord) -> String {
    let property = |name| message.properties.get(name);
    let Some(id) = property(PROPERTY_UNIQ_KEY) else {
        return String::new();
    };
    let topic = message.origin_topic();
    let topic = topic.or_else(|| property(PROPERTY_REAL_TOPIC));
    let topic = topic.unwrap_or(&message.topic);
    format!("/trace?topic={}&id={}", encoded(topic), encoded(id))
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Options { topic, id } = options;
    if topic.is_empty() || id.is_empty() {
        return Err(Problem::bad("A message is found by its topic and its id."));
    }
    console.check_readable(&topic)?;
    let (copies, told) = tokio::join!(copies(&console, &topic, &id), told(&console, &id));
    let ((mut events, is_whole), (told, silent)) = (copies?, told);
    let mut notes = Vec::new();
    if !is_whole {
        notes.push(
            "Some copies may be missing: a search for all of them would take too long.".to_owned(),
        );
    }
    if console.access().visitor().user.is_some() {
        notes.push(
            "Only topics that you may read were searched for retries and other copies.".to_owned(),
        );
    }
    if !silent.is_empty() {
        let text = format!(
            "Trace data of {} is missing: it does not answer, or refuses.",
            silent.join(" and ")
        );
        notes.push(text);
    }
    let told = trace::told(&told, &id);
    if told.is_empty() {
        notes.push(why_nothing_is_told(&console));
    }
    events.extend(told);
    events.sort_by_key(|event| event.at);
    if events.len() > EVENTS_MAX {
        notes.push(format!("These are the first {EVENTS_MAX} events."));
        events.truncate(EVENTS_MAX);
    }
    let overview = console.overview().await;
    let page = TracePage {
        frame: Frame::new(
            &console,
            &headers,
            &overview,
            ("/messages", "Message trace"),
        ),
        has_topic: link_groups(&console, &mut events, &topic),
        topic,
        id,
        events,
        notes,
    };
    render(&page.frame, &page)
}

fn why_nothing_is_told(console: &Console) -> String {
    let topic = console.access().settings().trace_topic;
    if !console.access().may_read(&topic) {
        return format!(
            "What clients have reported is left out: you may not read the topic {topic}."
        );
    }
    if topics::config(console.access(), &topic).is_some() {
        let text = "No client has reported what it did with the message. Enable message tracing in your clients.";
        return text.to_owned();
    }
    format!(
        "There is no topic {topic} yet, where clients report what they do with messages. Enable message tracing \
        in your clients, and traceTopicEnable in the broker's configuration."
    )
}

/// Removes links to groups that do not exist. Returns whether the topic exists.
fn link_groups(console: &Console, events: &mut [Event], topic: &str) -> bool {
    let access = console.access();
    for event in events {
        if !event.group.is_empty() && groups::config(access, &event.group).is_none() {
            event.text = format!("{} {}", event.group, event.text);
            event.group.clear();
        }
    }
    topics::config(access, topic).is_some()
}

/// Returns events from the copies of a message in the log, and whether the search was complete.
async fn copies(console: &Console, topic: &str, id: &str) -> Result<(Vec<Event>, bool), Problem> {
    let asked = topic.to_owned();
    let places = console.read(move |access| places(access, &asked));
    let (mut places, has_all) = places.await?;
    places.retain(|(place, _)| console.access().may_read(place));
    let delays_ms = console.access().settings().delay_levels_ms;
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let (mut events, mut is_whole) = (Vec::new(), has_all);
    for some in places.chunks(SEARCHES_MAX) {
        let searches = some.iter().map(|(place, _)| {
            let request = key_request(place, id, None);
            with_key(console, request)
        });
        let Ok(found) = timeout_at(deadline, join_all(searches)).await else {
            return Ok((events, false));
        };
        for ((_, group), found) in some.iter().zip(found) {
            let Ok(found) = found else {
                is_whole = false;
                continue;
            };
            // Other messages may have the id among their keys.
            let is_copy =
                |message: &&MessageRecord| message.properties.get(PROPERTY_UNIQ_KEY) == Some(id);
            for message in found.iter().filter(is_copy) {
                if message.topic == topic {
                    events.push(trace::made(message));
                }
                events.push(trace::stored(message, group.as_deref(), &delays_ms));
            }
        }
    }
    Ok((events, is_whole))
}

/// Returns the topics that may contain copies of a message of `topic`, and whether the list is complete.
fn places(access: &dyn Access, topic: &str) -> (Vec<Place>, bool) {
    let mut groups = groups::names_of_topic(access, topic);
    groups.retain(|group| !name::is_system_group(group));
    let has_all = groups.len() <= GROUPS_MAX;
    groups.truncate(GROUPS_MAX);
    let waiting = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC];
    let mut places: Vec<Place> = vec![(topic.to_owned(), None)];
    places.extend(waiting.map(|place| (place.to_owned(), None)));
    for group in groups {
        let of_group = [
            name::retry_topic(&group),
            name::pop_retry_topic_v1(topic, &group),
            name::pop_retry_topic_v2(topic, &group),
            name::dlq_topic(&group),
        ];
        places.extend(of_group.map(|place| (place, Some(group.clone()))));
    }
    places.retain(|(place, _)| topics::is_used(access, place));
    (places, has_all)
}

/// Returns the traces that clients sent about a message, and the brokers that may have more but do not respond.
async fn told(console: &Console, id: &str) -> (Vec<Told>, Vec<String>) {
    let settings = console.access().settings();
    if !console.access().may_read(&settings.trace_topic) {
        return Default::default();
    }
    let request = key_request(&settings.trace_topic, id, None);
    let here = with_key(console, request.clone());
    let elsewhere = elsewhere(console, &settings, (request, id));
    let (here, (mut told, mut silent)) = tokio::join!(here, elsewhere);
    let here = match here {
        Ok(found) => read(console, found, id).await,
        Err(problem) => Err(problem),
    };
    match here {
        Ok(found) => told.extend(found),
        Err(_) => silent.push(settings.broker),
    }
    (told, silent)
}

/// Decodes trace messages. Decompression may be expensive, so it runs on another thread.
async fn read(
    console: &Console,
    found: Vec<MessageRecord>,
    id: &str,
) -> Result<Vec<Told>, Problem> {
    let id = id.to_owned();
    let read = console.read(move |_| {
        let told = found.iter().filter_map(|message| Told::of(message, &id));
        told.collect::<Vec<_>>()
    });
    read.await
}

/// Collects traces from other broker names: clients spread them over all that have the trace topic.
async fn elsewhere(
    console: &Console,
    settings: &Settings,
    (request, id): (RemotingCommand, &str),
) -> (Vec<Told>, Vec<String>) {
    let access = console.access();
    let route = request::route(&settings.trace_topic);
    let routes = access.ask_name_servers(route).await;
    let route = routes.into_iter().find_map(|(_, answer)| {
        let answer = answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0)?;
        body::decode::<TopicRouteData>(&answer.body).ok()
    });
    let mut leaders = brokers::leaders(route.unwrap_or_default().broker_datas);
    leaders.retain(|(name, _)| *name != settings.broker);
    let (mut told, mut silent) = (Vec::new(), Vec::new());
    for some in leaders.chunks(SEARCHES_MAX) {
        let asked = some.iter().map(|(_, address)| {
            let request = request.clone();
            access.ask_broker(address.clone(), request)
        });
        let answers = join_all(asked).await;
        for ((name, _), answer) in some.iter().zip(answers) {
            match answer {
                Some(answer) if answer.code == ResponseCode::SUCCESS.0 => {
                    match read(console, records(answer.body), id).await {
                        Ok(found) => told.extend(found),
                        Err(_) => silent.push(name.clone()),
                    }
                }
                Some(answer) if answer.code == ResponseCode::NO_PERMISSION.0 => {
                    silent.push(name.clone())
                }
                // It has no traces of the message.
                Some(_) => {}
                None => silent.push(name.clone()),
            }
        }
    }
    (told, silent)
}
