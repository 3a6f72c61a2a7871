//! Serves the dead letters of a group as JSON lines, from all broker names and newest first.

use std::{collections::VecDeque, io};

use axum::{
    body::Body,
    extract::{Extension, Query},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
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
use serde_json::{Map, json};

use super::{
    Console, Problem,
    listing::{Listing, Row},
    messages::find,
    names::Names,
};

/// Longest body that is decompressed. Unit: bytes.
const BODY_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Deserialize)]
pub(super) struct Options {
    group: String,
}

struct Export {
    console: Console,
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

    async fn next_line(&mut self) -> Result<Option<String>, Problem> {
        loop {
            let Some(row) = self.rows.pop_front() else {
                match self.older.take() {
                    Some(before) => self.turn_page(&before).await?,
                    None => return Ok(None),
                }
                continue;
            };
            match find(
                &self.console,
                &self.names,
                &row.broker,
                row.message.physical_offset,
            )
            .await
            {
                Ok(message) => return self.console.read(move |_| Some(line(&row, &message))).await,
                // It has expired since it was listed.
                Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
                Err(problem) => return Err(problem),
            }
        }
    }
}

/// The fields have the names that `raftmq consume --output json` gives them.
fn line(row: &Row, message: &MessageRecord) -> String {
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
    let plain = compression::plain_body(&message.body, message.sys_flag, BODY_BYTES_MAX);
    match plain
        .filter(|plain| !plain.is_cut)
        .map(|plain| String::from_utf8(plain.bytes))
    {
        Some(Ok(text)) => line["body"] = text.into(),
        Some(Err(binary)) => line["bodyBase64"] = STANDARD.encode(binary.as_bytes()).into(),
        None => {
            line["bodyBase64"] = STANDARD.encode(&message.body).into();
            line["compression"] = compression::name(message.sys_flag).into();
        }
    }
    format!("{line}\n")
}

pub(super) async fn dead_letters(
    Extension(console): Extension<Console>,
    Query(Options { group }): Query<Options>,
) -> Result<Response, Problem> {
    name::check_group(&group).map_err(|error| Problem::bad(error.to_string()))?;
    let topic = name::dlq_topic(&group);
    console.check_readable(&topic)?;
    let mut export = Export {
        names: Names::of(&console).await,
        rows: VecDeque::new(),
        older: None,
        console,
        topic,
    };
    export.turn_page("").await?;
    // An error ends the response early, so that the browser reports a failed download.
    let lines = stream::try_unfold(export, |mut export| async move {
        let line = export
            .next_line()
            .await
            .map_err(|problem| io::Error::other(problem.text))?;
        Ok::<_, io::Error>(line.map(|line| (line, export)))
    });
    let file = format!("attachment; filename=\"dead-letters-{group}.jsonl\"");
    let headers = [
        (header::CONTENT_TYPE, "application/jsonl".to_owned()),
        (header::CONTENT_DISPOSITION, file),
    ];
    Ok((headers, Body::from_stream(lines)).into_response())
}
