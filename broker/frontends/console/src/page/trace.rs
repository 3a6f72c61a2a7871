//! The life of a message: what the brokers know, with what its clients have reported.

use std::collections::BTreeSet;

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_node::lookup::real_topic;
use raftmq_remoting::{
    body::{MessageTrace, TraceEvent, TraceOutcome, Traces},
    message::MessageRecord,
    message_id,
    properties::PROPERTY_REAL_TOPIC,
    request,
};
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    listing::message_link,
    messages::{key_request, records},
    names::{Names, json},
    render,
};
use crate::{
    read::{
        topics,
        trace::{self, Event, Told},
    },
    text::{Latency, Span, Time, encoded},
};

/// Most messages whose clients' reports are searched, the newest ones.
const REPORTED_MAX: usize = 4;
/// Most reports on one message.
const EVENTS_MAX: usize = 200;

/// Selects messages by their original topic, and a key, a unique key or an id.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    topic: String,
    #[serde(alias = "find")]
    id: String,
    group: String,
}

#[derive(Template)]
#[template(path = "trace.html")]
struct TracePage {
    frame: Frame,
    topic: String,
    has_topic: bool,
    id: String,
    /// Newest first.
    messages: Vec<Traced>,
    /// What may be missing from the answer of the brokers.
    warnings: Vec<String>,
    /// What is missing of the clients' reports.
    notes: BTreeSet<String>,
}

struct Traced {
    message: MessageTrace,
    /// Oldest first.
    events: Vec<Event>,
}

impl Traced {
    fn of(message: MessageTrace, own: &str) -> Self {
        let broker = if message.broker == own {
            ""
        } else {
            &message.broker
        };
        let event = |event: &TraceEvent| Event {
            at: Time(event.time_ms),
            class: match event.kind.as_str() {
                "stored" | "acknowledged" => "good",
                "retried" | "filtered" => "warn",
                "dead" => "bad",
                _ => "",
            },
            group: event.group.clone(),
            text: event.text.clone(),
            client: event.client.clone(),
            copy: event.copy.map(|at| message_link(broker, at)),
        };
        let events = message.events.iter().map(event).collect();
        Self { message, events }
    }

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

/// Returns the topic to which a message was first sent, and the id of this copy.
pub(super) fn subject(message: &MessageRecord) -> (&str, String) {
    let real = real_topic(&message.topic, message.properties.get(PROPERTY_REAL_TOPIC));
    let id = message_id::encode(message.store_host, message.physical_offset);
    (message.origin_topic().unwrap_or(real), id)
}

/// Returns the URL of this page for a message.
pub(super) fn address(message: &MessageRecord) -> String {
    let (topic, id) = subject(message);
    format!("/trace?topic={}&id={id}", encoded(topic))
}

/// Whether traces show a group to the visitor. Another broker name judges by this broker's address instead of the browser's.
fn shows(console: &Console, group: &str) -> bool {
    let to_see = Permission::group(Action::Get, group).or(&[Action::Subscribe]);
    group.is_empty() || console.access().may(to_see)
}

/// Asks the broker names that are selected.
async fn gather(
    console: &Console,
    names: &Names,
    (topic, id, group): (&str, &str, &str),
    is_selected: impl Fn(&str) -> bool,
) -> Result<Traces, Problem> {
    let request_for = |name: &str| is_selected(name).then(|| request::trace(topic, id, group));
    let gathered = names.gather(console, request_for, json::<Traces>).await?;
    let mut all = Traces {
        notes: gathered.notes,
        ..Traces::default()
    };
    for (_, traces) in gathered.answers {
        all.messages.extend(traces.messages);
        all.notes.extend(traces.notes);
    }
    Ok(all)
}

/// Returns the messages that the selected broker names have, with their copies under all names, and what may be missing.
async fn ask(
    console: &Console,
    names: &Names,
    (topic, id, group): (&str, &str, &str),
    is_selected: impl Fn(&str) -> bool,
) -> Result<Traces, Problem> {
    let mut all = gather(console, names, (topic, id, group), is_selected).await?;
    if let Some((home, unique_key)) = all.found_by_id(id) {
        let others = gather(console, names, (topic, unique_key, group), |name| {
            name != home
        })
        .await?;
        all.continue_with(others);
    }
    all.join();
    for message in &mut all.messages {
        message.outcomes.retain(|one| shows(console, &one.group));
        message.events.retain(|one| shows(console, &one.group));
    }
    Ok(all)
}

/// Returns where the message with an id of a broker name is, and what may be missing of that.
pub(super) async fn outcomes(
    console: &Console,
    names: &Names,
    broker: &str,
    subject: (&str, &str, &str),
) -> (Vec<TraceOutcome>, Vec<String>) {
    if !console.access().may_read(subject.0) {
        return (
            Vec::new(),
            vec!["Where it is now is shown to those who may read its first topic.".to_owned()],
        );
    }
    let broker = if broker.is_empty() {
        &names.own
    } else {
        broker
    };
    match ask(console, names, subject, |name| name == broker).await {
        Ok(mut traces) => (
            traces.messages.pop().unwrap_or_default().outcomes,
            traces.notes,
        ),
        Err(problem) => (Vec::new(), vec![problem.text]),
    }
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (topic, id) = (options.topic.trim(), options.id.trim());
    if topic.is_empty() || id.is_empty() {
        return Err(Problem::bad(
            "A trace needs a topic, and the key or the id of a message.",
        ));
    }
    console.check_readable(topic)?;
    let names = Names::of(&console).await;
    let traces = ask(&console, &names, (topic, id, &options.group), |_| true).await?;
    let mut messages = Vec::from_iter(
        traces
            .messages
            .into_iter()
            .map(|one| Traced::of(one, &names.own)),
    );
    messages.sort_by_key(|one| std::cmp::Reverse(one.events.first().map(|first| first.at)));
    let mut notes = BTreeSet::new();
    for traced in messages.iter_mut().take(REPORTED_MAX) {
        let mut told = reported(&console, &names, &traced.message.unique_key, &mut notes).await?;
        told.retain(|event| shows(&console, &event.group));
        traced.events.extend(told.into_iter().take(EVENTS_MAX));
        traced.events.sort_by_key(|event| event.at);
    }
    let overview = console.overview().await;
    let page = TracePage {
        frame: Frame::new(
            &console,
            &headers,
            &overview,
            ("/messages", "Message trace"),
        ),
        has_topic: topics::config(console.access(), topic).is_some(),
        topic: topic.to_owned(),
        id: id.to_owned(),
        messages,
        warnings: traces.notes,
        notes,
    };
    render(&page.frame, &page)
}

/// Returns what clients have written about a message to the trace topic, which they spread over all broker names.
async fn reported(
    console: &Console,
    names: &Names,
    id: &str,
    notes: &mut BTreeSet<String>,
) -> Result<Vec<Event>, Problem> {
    let topic = console.access().settings().trace_topic;
    if id.is_empty() {
        return Ok(Vec::new());
    }
    if !console.access().may_read(&topic) {
        notes.insert(format!(
            "What clients have reported is left out: you may not read the topic {topic}."
        ));
        return Ok(Vec::new());
    }
    let request = key_request(&topic, id, None);
    let gathered = names
        .gather(
            console,
            |_| Some(request.clone()),
            |answer| Some(records(answer.body)),
        )
        .await?;
    notes.extend(
        gathered
            .notes
            .iter()
            .map(|note| format!("In the reports of clients, {note}")),
    );
    let id = id.to_owned();
    // Decompression may be expensive, so it runs on another thread.
    let events = console.read(move |_| {
        let found = gathered.answers.iter().flat_map(|(_, found)| found);
        let (told, is_all) = Told::among(found, &id);
        (trace::told(&told, &id), is_all)
    });
    let (events, is_all) = events.await?;
    if !is_all {
        notes.insert("Clients have reported more than this page can show.".to_owned());
    }
    if events.is_empty() && topics::config(console.access(), &topic).is_none() {
        notes.insert(format!(
            "There is no topic {topic}, where clients with message tracing report how long they took and why they failed. \
             traceTopicEnable creates it."
        ));
    }
    Ok(events)
}
