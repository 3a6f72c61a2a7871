//! Serves the dead letters of a group as JSON lines, from all broker names and newest first.

use std::{collections::VecDeque, sync::Arc};

use axum::{
    extract::{Extension, Query},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::stream;
use raftmq_host::clock::iso_utc;
use raftmq_remoting::{
    body::MessageSelection,
    compression,
    message::MessageRecord,
    message_id, name,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{
    Console, Problem,
    download::{Content, Download, Loaded},
    listing::{Listing, Row},
    names::Names,
};
use crate::read::pieces::{Encoding, Pieces};

/// Longest body that is decompressed. Unit: bytes.
const BODY_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Deserialize)]
pub(super) struct Options {
    group: String,
}

struct Export {
    console: Console,
    download: Download,
    names: Names,
    topic: String,
    rows: VecDeque<Row>,
    /// Where the next page begins.
    older: Option<String>,
}

impl Export {
    /// Fails if a broker name is missing, because a file cannot say that it is incomplete.
    async fn turn_page(&mut self, before: &str) -> Result<(), Problem> {
        let listing = Listing::of(
            &self.console,
            &self.topic,
            &MessageSelection::default(),
            before,
        )
        .await?;
        if !listing.notes.is_empty() {
            let title = "The export would be incomplete";
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                title,
                listing.notes.join(" "),
            ));
        }
        (self.rows, self.older) = (listing.rows.into(), listing.older);
        Ok(())
    }

    async fn next_line(&mut self) -> Result<Option<Loaded>, Problem> {
        loop {
            let Some(row) = self.rows.pop_front() else {
                match self.older.take() {
                    Some(before) => self.turn_page(&before).await?,
                    None => return Ok(None),
                }
                continue;
            };
            let (row, download) = (Arc::new(row), &self.download);
            let (place, listed) = (
                (&*row.broker, row.message.physical_offset),
                Arc::clone(&row),
            );
            let line = move |message: &MessageRecord| line(&listed, message);
            match download
                .load(&self.names, place, row.message.bytes as usize, line)
                .await
            {
                Ok(line) => return Ok(Some(line)),
                // It has expired since it was listed.
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                Err(problem) => return Err(problem),
            }
        }
    }
}

/// The fields have the names that `raftmq consume --output json` gives them.
fn line(row: &Row, message: &MessageRecord) -> Content {
    let property = |name| message.properties.get(name);
    let properties = message
        .properties
        .iter()
        .map(|(name, value)| (name.to_owned(), value.into()));
    let mut line = json!({
        "topic": message.topic,
        "originTopic": message.origin_topic(),
        "broker": row.broker,
        "queue": message.queue_id,
        "offset": message.queue_offset,
        "messageId": message_id::encode(message.store_host, message.physical_offset),
        "uniqueKey": property(PROPERTY_UNIQ_KEY),
        "keys": Vec::from_iter(property(PROPERTY_KEYS).unwrap_or_default().split_whitespace()),
        "tag": property(PROPERTY_TAGS),
        "stored": iso_utc(message.store_timestamp_ms),
        "reconsumeTimes": message.reconsume_times,
        "redriven": row.message.is_redriven,
        "properties": Map::from_iter(properties),
        "body": null,
    });
    let plain = Pieces::plain(message, BODY_BYTES_MAX);
    let is_plain = plain.is_some();
    let (body, encoding) = match plain {
        Some((text, true)) => (text, Encoding::Json),
        Some((binary, false)) => (binary, Encoding::Base64),
        None => (Pieces::stored(message), Encoding::Base64),
    };
    let field = if encoding == Encoding::Json {
        "body"
    } else {
        "bodyBase64"
    };
    line[field] = "".into();
    if !is_plain {
        line["compression"] = compression::name(message.sys_flag).into();
    }
    let (before, after) = around(&line, field);
    Content {
        before,
        body,
        encoding,
        after,
    }
}

/// Returns the line of an object before and after the inside of the string in `field`.
fn around(object: &Value, field: &str) -> (Vec<u8>, Vec<u8>) {
    let (mut before, mut text) = (String::new(), String::new());
    for (at, (name, value)) in object.as_object().into_iter().flatten().enumerate() {
        text.push(if at == 0 { '{' } else { ',' });
        text += &format!("\"{name}\":{value}");
        if name == field {
            before = text;
            text = before.split_off(before.len() - 1);
        }
    }
    (before.into_bytes(), (text + "}\n").into_bytes())
}

pub(super) async fn dead_letters(
    Extension(console): Extension<Console>,
    Query(Options { group }): Query<Options>,
) -> Result<Response, Problem> {
    name::check_group(&group).map_err(|error| Problem::bad(error.to_string()))?;
    let topic = name::dlq_topic(&group);
    console.check_readable(&topic)?;
    let download = Download::begin(&console).await?;
    let mut export = Export {
        download: download.clone(),
        names: Names::of(&console).await,
        rows: VecDeque::new(),
        older: None,
        console,
        topic,
    };
    export.turn_page("").await?;
    let lines = stream::try_unfold(export, |mut export| async move {
        Ok(export.next_line().await?.map(|line| (line, export)))
    });
    let file = format!("attachment; filename=\"dead-letters-{group}.jsonl\"");
    let headers = [
        (header::CONTENT_TYPE, "application/jsonl".to_owned()),
        (header::CONTENT_DISPOSITION, file),
    ];
    Ok((headers, download.body(lines)).into_response())
}
