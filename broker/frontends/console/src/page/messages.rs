//! Messages: the newest of a topic, search by id or key, and the page of one message.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use bytes::Bytes;
use futures::stream;
use raftmq_consume::messages::listed;
use raftmq_node::lookup::guarding_topic;
use raftmq_remoting::{
    RemotingCommand, ResponseCode,
    body::{MessageSelection, TraceOutcome},
    message::MessageRecord,
    message_id,
    properties::PROPERTY_TAGS,
    request,
};
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    download::{Content, Download},
    listing::{Listing, MESSAGES_MAX, Row, message_link},
    names::Names,
    render, trace,
};
use crate::{
    access::Access,
    read::{
        messages::{Body, Form},
        pieces::{Encoding, Pieces},
        topics::{self, Kind},
    },
    text::{Size, Time, encoded, parse_time},
};

/// Start of the broker's remark if there is no message at an offset.
const NOT_FOUND_REMARK: &str = "can not find message";

/// Most bytes of a decompressed body that can be downloaded. A longer one is served as it is stored.
const SAVED_BYTES_MAX: usize = 64 << 20;
/// Room in which a message of unknown length is read for a download: the default `maxMessageSize`. Unit: bytes.
const EXPECTED_BYTES: usize = 4 << 20;

/// Most topics suggested in the search form.
const SUGGESTED_MAX: usize = 200;

/// Query of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListOptions {
    topic: String,
    /// A message id or a key.
    find: String,
    /// Times in UTC.
    from: String,
    until: String,
    queue: String,
    /// A text that bodies must contain.
    body: String,
    tag: String,
    before: String,
    /// Whether the page keeps showing the newest messages.
    follow: bool,
}

#[derive(Template)]
#[template(path = "messages.html")]
struct MessagesPage {
    frame: Frame,
    options: ListOptions,
    suggested: Vec<String>,
    listing: Listing,
    /// Why the list is empty, or what to do next.
    hint: Option<String>,
}

impl MessagesPage {
    /// Selects the same messages in a URL.
    fn query(&self) -> String {
        let options = &self.options;
        let fields = [
            ("topic", &options.topic),
            ("queue", &options.queue),
            ("tag", &options.tag),
            ("body", &options.body),
            ("from", &options.from),
            ("until", &options.until),
        ];
        Vec::from_iter(fields.map(|(name, value)| format!("{name}={}", encoded(value)))).join("&")
    }

    /// Whether the list begins with the newest message, so that new ones would appear in it.
    fn may_follow(&self) -> bool {
        let options = &self.options;
        !options.topic.is_empty()
            && [&options.find, &options.until, &options.before]
                .iter()
                .all(|text| text.is_empty())
    }
}

pub(super) async fn list(
    Extension(console): Extension<Console>,
    Query(mut options): Query<ListOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    options.topic = options.topic.trim().to_owned();
    options.find = options.find.trim().to_owned();
    let (topic, find) = (options.topic.as_str(), options.find.as_str());
    let (wanted, mut listing, mut hint) = (wanted(&options)?, Listing::default(), String::new());
    if !find.is_empty() {
        if !wanted.containing.is_empty() {
            return Err(Problem::bad(
                "Search for a key or for a text in the body, not for both.",
            ));
        }
        let names = Names::of(&console).await;
        match by_id(&console, &names, find).await {
            Ok(Some(link)) => return Ok(Redirect::to(&link).into_response()),
            // The text may be a key that looks like an id.
            Err(problem) if topic.is_empty() => return Err(problem),
            Ok(None) | Err(_) => {}
        }
        hint = "No message has this id. To search for a key, give its topic too.".to_owned();
        if !topic.is_empty() {
            listing = by_key(&console, &names, (topic, find), wanted.clone()).await?;
            let narrowed = match (wanted.queue_id, wanted.from_ms.or(wanted.until_ms)) {
                _ if !wanted.tag.is_empty() => " with this tag",
                (None, None) => "",
                _ => " in this queue and time",
            };
            hint =
                format!("No message of {topic} has this id or key{narrowed}, or it has expired.");
        }
    } else if !topic.is_empty() {
        console.check_readable(topic)?;
        listing = Listing::of(&console, topic, &wanted, &options.before).await?;
        if listing.is_missing {
            return Err(Problem::not_found("topic", topic));
        }
        hint = "There is no message here.".to_owned();
    }
    let overview = console.overview().await;
    let page = MessagesPage {
        frame: Frame::new(&console, &headers, &overview, ("/messages", "Messages")),
        suggested: console.read(suggested).await?,
        hint: Some(hint).filter(|hint| !hint.is_empty() && listing.rows.is_empty()),
        listing,
        options,
    };
    render(&page.frame, &page)
}

fn suggested(access: &Access) -> Vec<String> {
    let settings = access.settings();
    let names = topics::names(access);
    let normal =
        names.filter(|name| Kind::of(name, &settings) == Kind::Normal && access.may_read(name));
    normal.take(SUGGESTED_MAX).collect()
}

fn wanted(options: &ListOptions) -> Result<MessageSelection, Problem> {
    let queue = Some(options.queue.trim()).filter(|queue| !queue.is_empty());
    let queue = queue.map(str::parse).transpose();
    let queue_id = queue.map_err(|_| Problem::bad("A queue is a number, from 0."))?;
    let time = |text: &str| {
        let wrong = || Problem::bad("A time looks like 2026-12-18 00:04:16, in UTC.");
        let given = Some(text.trim()).filter(|text| !text.is_empty());
        given
            .map(|text| parse_time(text).ok_or_else(wrong))
            .transpose()
    };
    let mut wanted = MessageSelection::default();
    (wanted.queue_id, wanted.from_ms, wanted.until_ms) =
        (queue_id, time(&options.from)?, time(&options.until)?);
    wanted.containing.clone_from(&options.body);
    options.tag.trim().clone_into(&mut wanted.tag);
    Ok(wanted)
}

/// Returns the URL of the message with this id, if a broker name has it. Fails if one that may have it does not say.
async fn by_id(console: &Console, names: &Names, id: &str) -> Result<Option<String>, Problem> {
    let Ok((host, physical_offset)) = message_id::decode(id) else {
        return Ok(None);
    };
    let mut failure = None;
    for name in names.all() {
        match find(console, names, name, physical_offset).await {
            // A unique key may look like a message id, and then point to another message.
            Ok(message) if message.store_host == host => {
                let broker = if *name == names.own { "" } else { name };
                return Ok(Some(message_link(broker, physical_offset)));
            }
            Err(problem) if problem.status != StatusCode::NOT_FOUND => {
                failure = failure.or(Some(problem))
            }
            Ok(_) | Err(_) => {}
        }
    }
    failure.map_or(Ok(None), Err)
}

async fn by_key(
    console: &Console,
    names: &Names,
    (topic, key): (&str, &str),
    wanted: MessageSelection,
) -> Result<Listing, Problem> {
    let request = key_request(topic, key, wanted.until_ms);
    let found = names
        .gather(
            console,
            |_| Some(request.clone()),
            |answer| Some(records(answer.body)),
        )
        .await?;
    let own = names.own.clone();
    // Decompression may be expensive, so keep it off the threads that serve connections.
    let read = console.read(move |_| {
        let mut listing = Listing {
            notes: found.notes,
            has_several_names: found.has_several,
            ..Listing::default()
        };
        for (broker, messages) in found.answers {
            let is_wanted = |one: &&MessageRecord| {
                wanted.queue_id.is_none_or(|only| only == one.queue_id)
                    && Some(one.store_timestamp_ms) >= wanted.from_ms
                    && (wanted.tag.is_empty()
                        || one.properties.get(PROPERTY_TAGS) == Some(&wanted.tag))
            };
            let row = |one| Row {
                broker: broker.clone(),
                is_own: broker == own,
                message: listed(one),
            };
            listing
                .rows
                .extend(messages.iter().filter(is_wanted).map(row));
        }
        listing.keep_newest();
        listing
    });
    read.await
}

/// Builds a request for the newest messages with a key that were stored up to `until_ms`.
pub(super) fn key_request(topic: &str, key: &str, until_ms: Option<u64>) -> RemotingCommand {
    request::messages_by_key(topic, key, MESSAGES_MAX, (0, until_ms.unwrap_or(u64::MAX)))
}

/// Decodes concatenated records.
pub(super) fn records(mut bytes: Bytes) -> Vec<MessageRecord> {
    let mut records = Vec::new();
    while let Some(size) = bytes.first_chunk::<4>() {
        let size = u32::from_be_bytes(*size) as usize;
        let Some(message) = (4..=bytes.len())
            .contains(&size)
            .then(|| bytes.split_to(size))
            .and_then(|record| MessageRecord::decode(&record).ok())
        else {
            break;
        };
        records.push(message);
    }
    records
}

/// Returns the message at a physical offset of a broker name. The empty one is the own.
pub(super) async fn find(
    console: &Console,
    names: &Names,
    broker: &str,
    physical_offset: u64,
) -> Result<MessageRecord, Problem> {
    let answer = names
        .ask(console, broker, request::message_at(physical_offset))
        .await?;
    let remark = answer.remark.unwrap_or_default();
    if ResponseCode(answer.code) == ResponseCode::SUCCESS {
        let message = MessageRecord::decode(&answer.body).map_err(|error| {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            Problem::new(status, "The message cannot be read", error.to_string())
        })?;
        console.check_readable(&guarding_topic(&message.topic, |name| {
            message.properties.get(name)
        }))?;
        return Ok(message);
    }
    if ResponseCode(answer.code) == ResponseCode::NO_PERMISSION {
        return Err(Problem::denied(remark));
    }
    // RocketMQ uses the same code for a missing message and a failed read.
    if remark.starts_with(NOT_FOUND_REMARK) {
        let text = "It has expired, or this broker has not received it yet.";
        let status = StatusCode::NOT_FOUND;
        return Err(Problem::new(status, "The message is not there", text));
    }
    let status = StatusCode::SERVICE_UNAVAILABLE;
    Err(Problem::new(status, "The message was not read", remark))
}

/// Selects the message to download.
#[derive(Debug, Deserialize)]
pub(super) struct Saved {
    at: u64,
    #[serde(default)]
    broker: String,
}

/// Serves the whole decompressed body as a download. It may contain anything, so browsers must not display it.
pub(super) async fn save(
    Extension(console): Extension<Console>,
    Query(Saved { at, broker }): Query<Saved>,
) -> Result<Response, Problem> {
    let names = Names::including(&console, &broker).await;
    let whole = |message: &MessageRecord| Content {
        before: Vec::new(),
        body: Pieces::plain(message, SAVED_BYTES_MAX)
            .map_or_else(|| Pieces::stored(message), |(plain, _)| plain),
        encoding: Encoding::Raw,
        after: Vec::new(),
    };
    let download = Download::begin(&console).await?;
    let loaded = download
        .load(&names, (&broker, at), EXPECTED_BYTES, whole)
        .await?;
    let headers = [
        (
            header::CONTENT_LENGTH,
            loaded.content.body.bytes_left().to_string(),
        ),
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"message-{at}\""),
        ),
    ];
    Ok((headers, download.body(stream::iter([Ok(loaded)]))).into_response())
}

/// Query of a message's page.
#[derive(Debug, Deserialize)]
pub(super) struct ShowOptions {
    at: u64,
    #[serde(default)]
    broker: String,
    form: Option<Form>,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "message.html")]
struct MessagePage {
    frame: Frame,
    message: MessageRecord,
    id: String,
    /// Its broker name, if that is not the own one.
    broker: String,
    /// URL of the page that traces it.
    trace: String,
    origin_topic: Option<String>,
    body: Body,
    /// The topic to which it was first sent.
    topic: String,
    outcomes: Vec<TraceOutcome>,
    /// What may be missing of those.
    notes: Vec<String>,
}

impl MessagePage {
    /// Selects this message in a URL.
    fn query(&self) -> String {
        match self.broker.as_str() {
            "" => format!("at={}", self.message.physical_offset),
            broker => format!(
                "at={}&broker={}",
                self.message.physical_offset,
                encoded(broker)
            ),
        }
    }

    fn size(&self) -> Size {
        Size(self.message.body.len() as u64)
    }

    fn born(&self) -> Time {
        Time(u64::try_from(self.message.born_timestamp_ms).unwrap_or(0))
    }

    fn forms(&self) -> impl Iterator<Item = &'static (Form, &'static str, &'static str)> {
        let forms = &self.body.forms;
        Form::ALL.iter().filter(|(form, _, _)| forms.contains(form))
    }
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<ShowOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let names = Names::including(&console, &options.broker).await;
    let message = find(&console, &names, &options.broker, options.at).await?;
    let overview = console.overview().await;
    let frame = Frame::new(&console, &headers, &overview, ("/messages", "Message"));
    let (topic, id) = trace::subject(&message);
    let (outcomes, notes) =
        trace::outcomes(&console, &names, &options.broker, (topic, &id, "")).await;
    let page = MessagePage {
        frame: frame.with_notice(options.done.as_deref()),
        trace: trace::address(&message),
        origin_topic: message.origin_topic().map(str::to_owned),
        body: Body::of(&message, options.form),
        topic: topic.to_owned(),
        broker: options.broker,
        id,
        outcomes,
        notes,
        message,
    };
    render(&page.frame, &page)
}
