//! Messages: the newest of a topic, search by id or key, and the page of one message.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use bytes::Bytes;
use raftmq_remoting::{RemotingCommand, ResponseCode, message::MessageRecord, message_id, request};
use serde::Deserialize;

use super::{Console, Frame, Problem, render, requests, trace};
use crate::{
    access::{Access, Recipient},
    read::{
        groups,
        messages::{Body, Form, MESSAGES_MAX, MessageRow, Wanted, newest, whole_body},
        topics::{self, Kind},
    },
    text::{Size, Time, parse_time},
};

/// Start of the broker's remark if there is no message at an offset.
const NOT_FOUND_REMARK: &str = "can not find message";

/// Most topics suggested in the search form.
const SUGGESTED_MAX: usize = 200;

/// Query of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListOptions {
    topic: String,
    /// A message id or a key.
    find: String,
    /// Time in UTC.
    until: String,
    queue: String,
    before: Option<u64>,
}

#[derive(Template)]
#[template(path = "messages.html")]
struct MessagesPage {
    frame: Frame,
    options: ListOptions,
    suggested: Vec<String>,
    messages: Vec<MessageRow>,
    /// Physical offset before which older messages lie.
    older: Option<u64>,
    /// Why the list is empty, or what to do next.
    hint: Option<String>,
}

pub(super) async fn list(
    Extension(console): Extension<Console>,
    Query(mut options): Query<ListOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    options.topic = options.topic.trim().to_owned();
    options.find = options.find.trim().to_owned();
    let mut page = MessagesPage {
        frame: {
            let overview = console.overview().await;
            Frame::new(&console, &headers, &overview, ("/messages", "Messages"))
        },
        suggested: console.read(suggested).await?,
        messages: Vec::new(),
        older: None,
        hint: None,
        options,
    };
    let options = &page.options;
    if !options.find.is_empty() {
        let wanted = wanted(options)?;
        match by_id(&console, &options.find).await {
            Ok(Some(message)) => {
                let at = format!("/message?at={}", message.physical_offset);
                return Ok(Redirect::to(&at).into_response());
            }
            // The text may be a key that looks like an id.
            Err(problem) if options.topic.is_empty() => return Err(problem),
            Ok(None) | Err(_) => {}
        }
        let broker = &page.frame.settings.broker;
        if options.topic.is_empty() {
            page.hint = Some(unknown_id(broker, &options.find));
        } else {
            page.messages = by_key(&console, &options.topic, &options.find, wanted).await?;
            let narrowed = match (wanted.queue_id, wanted.until_ms) {
                (None, None) => "",
                _ => " in this queue and time",
            };
            page.hint = page.messages.is_empty().then(|| {
                format!(
                    "No message of {} at {broker} has this id or key{narrowed}, or it has expired.",
                    options.topic
                )
            });
        }
    } else if !options.topic.is_empty() {
        let topic = options.topic.clone();
        console.check_readable(&topic)?;
        if topics::config(console.access(), &topic).is_none() {
            return Err(Problem::not_found("topic", &topic));
        }
        let wanted = wanted(options)?;
        let read = console.read(move |access| newest(access, &topic, wanted));
        let (messages, has_more) = read.await??;
        page.older = messages
            .last()
            .map(|last| last.physical_offset)
            .filter(|_| has_more);
        page.hint = messages
            .is_empty()
            .then(|| "There is no message here.".to_owned());
        page.messages = messages;
    }
    render(&page.frame, &page)
}

/// Explains that an id was not found here.
fn unknown_id(broker: &str, id: &str) -> String {
    let elsewhere = match message_id::decode(id) {
        Ok((host, _)) => {
            format!(
                " The id points to the broker at {host}: if that broker has another name, look in its own console."
            )
        }
        Err(_) => String::new(),
    };
    format!(
        "{broker} has no message with this id.{elsewhere} To search for a key, give its topic too."
    )
}

fn suggested(access: &dyn Access) -> Vec<String> {
    let settings = access.settings();
    let names = topics::names(access);
    let normal =
        names.filter(|name| Kind::of(name, &settings) == Kind::Normal && access.may_read(name));
    normal.take(SUGGESTED_MAX).collect()
}

fn wanted(options: &ListOptions) -> Result<Wanted, Problem> {
    let queue = Some(options.queue.trim()).filter(|queue| !queue.is_empty());
    let queue = queue.map(str::parse).transpose();
    let queue_id = queue.map_err(|_| Problem::bad("A queue is a number, from 0."))?;
    let until_ms = match options.until.trim() {
        "" => None,
        until => Some(parse_time(until).ok_or_else(|| {
            let text = "A time looks like 2026-12-18 00:04:16, in UTC.";
            Problem::bad(text)
        })?),
    };
    Ok(Wanted {
        queue_id,
        until_ms,
        before: options.before,
    })
}

/// Returns the message with this id, if this group has it.
async fn by_id(console: &Console, id: &str) -> Result<Option<MessageRecord>, Problem> {
    let Ok((_, physical_offset)) = message_id::decode(id) else {
        return Ok(None);
    };
    let message = match find(console, physical_offset).await {
        Err(problem) if problem.status == StatusCode::NOT_FOUND => return Ok(None),
        found => found?,
    };
    // A unique key may look like a message id, and then point to another message.
    let own = message_id::encode(message.store_host, message.physical_offset);
    Ok(own.eq_ignore_ascii_case(id).then_some(message))
}

async fn by_key(
    console: &Console,
    topic: &str,
    key: &str,
    wanted: Wanted,
) -> Result<Vec<MessageRow>, Problem> {
    let request = key_request(topic, key, wanted.until_ms);
    let found = with_key(console, request).await?;
    // Decompression may be expensive, so keep it off the threads that serve connections.
    let rows = console.read(move |_| found.iter().map(MessageRow::of).collect::<Vec<_>>());
    let mut rows = rows.await?;
    rows.retain(|row| wanted.queue_id.is_none_or(|only| only == row.queue_id));
    rows.sort_by_key(|row| std::cmp::Reverse(row.physical_offset));
    Ok(rows)
}

/// Builds a request for the newest messages with a key that were stored up to `until_ms`.
pub(super) fn key_request(topic: &str, key: &str, until_ms: Option<u64>) -> RemotingCommand {
    request::messages_by_key(topic, key, MESSAGES_MAX, (0, until_ms.unwrap_or(u64::MAX)))
}

/// Returns the messages that a [`key_request`] finds on this broker.
pub(super) async fn with_key(
    console: &Console,
    request: RemotingCommand,
) -> Result<Vec<MessageRecord>, Problem> {
    let answer = console.access().call(Recipient::Usual, request).await;
    let answer = answer.ok_or_else(requests::unanswered)?;
    match ResponseCode(answer.code) {
        ResponseCode::SUCCESS => Ok(records(answer.body)),
        ResponseCode::QUERY_NOT_FOUND => Ok(Vec::new()),
        ResponseCode::NO_PERMISSION => Err(Problem::denied(answer.remark.unwrap_or_default())),
        _ => Err(Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The search was not done",
            answer.remark.unwrap_or_default(),
        )),
    }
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

/// Returns the message at a physical offset.
pub(super) async fn find(
    console: &Console,
    physical_offset: u64,
) -> Result<MessageRecord, Problem> {
    let request = request::message_at(physical_offset);
    let answer = console.access().call(Recipient::Usual, request).await;
    let answer = answer.ok_or_else(requests::unanswered)?;
    let remark = answer.remark.unwrap_or_default();
    if ResponseCode(answer.code) == ResponseCode::SUCCESS {
        return MessageRecord::decode(&answer.body).map_err(|error| {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            Problem::new(status, "The message cannot be read", error.to_string())
        });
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
}

/// Serves the whole decompressed body as a download. It may contain anything, so browsers must not display it.
pub(super) async fn save(
    Extension(console): Extension<Console>,
    Query(Saved { at }): Query<Saved>,
) -> Result<Response, Problem> {
    let message = find(&console, at).await?;
    let body = console.read(move |_| whole_body(&message)).await?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"message-{at}\""),
        ),
    ];
    Ok((headers, body).into_response())
}

/// Query of a message's page.
#[derive(Debug, Deserialize)]
pub(super) struct ShowOptions {
    at: u64,
    form: Option<Form>,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "message.html")]
struct MessagePage {
    frame: Frame,
    message: MessageRecord,
    id: String,
    /// URL of the page that traces it; empty if it has no unique key.
    trace: String,
    origin_topic: Option<String>,
    body: Body,
    /// Each group, with how many messages of the queue it must still consume before it has consumed
    /// this one; 0 if it has.
    groups: Vec<(String, u64)>,
}

impl MessagePage {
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
    let message = find(&console, options.at).await?;
    let overview = console.overview().await;
    let frame = Frame::new(&console, &headers, &overview, ("/messages", "Message"));
    let (topic, place) = (
        message.topic.clone(),
        (message.queue_id, message.queue_offset),
    );
    let groups = console.read(move |access| groups::before_message(access, &topic, place));
    let page = MessagePage {
        frame: frame.with_notice(options.done.as_deref()),
        id: message_id::encode(message.store_host, message.physical_offset),
        trace: trace::address(&message),
        origin_topic: message.origin_topic().map(str::to_owned),
        body: Body::of(&message, options.form),
        groups: groups.await?,
        message,
    };
    render(&page.frame, &page)
}
