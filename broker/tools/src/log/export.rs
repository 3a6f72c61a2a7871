//! `raftmq log export`: writes the messages of a log for use by other programs.

use std::{
    collections::BTreeMap,
    io::{self, BufWriter, IsTerminal, Write},
    ops::ControlFlow,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::{Args, ValueEnum};
use raftmq_cli::{Moment, parse_moment};
use raftmq_remoting::{
    compression::plain_body,
    message::{MessageView, patch_physical_offset, patch_queue_offset},
    name::is_send_forbidden,
    properties::{PROPERTY_UNIQ_KEY, iter_properties},
};
use raftmq_store::ReadOn;
use serde::Serialize;

use super::{
    FolderArgs, LogError, STEP_BYTES,
    dump::write_json,
    folder::DataFolder,
    replay::{Replay, Stored},
};
use crate::progress::Progress;

/// Largest decompressed body: a small message may expand without end.
const BODY_BYTES_MAX: usize = 64 << 20;
/// Largest clock difference between brokers. Leaders stamp messages by their own clocks, so
/// messages within the time range may follow one that is too late. Unit: ms.
const CLOCKS_APART_MS: u64 = 3_600_000;

/// `raftmq log export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    folder: FolderArgs,
    /// Only messages of this topic; by default of all topics except those where messages wait for delivery.
    #[arg(long)]
    topic: Option<String>,
    /// Only messages stored at this time or later: '2026-12-18 18:20:05' in UTC, or '2h' for two hours ago.
    #[arg(long, value_name = "TIME", value_parser = parse_moment, default_value = "0")]
    from: Moment,
    /// Only messages stored before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    to: Option<Moment>,
    /// Format of the messages.
    #[arg(long, value_enum, default_value_t = ExportForm::Json)]
    output: ExportForm,
}

/// Format of the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExportForm {
    /// One JSON object per line.
    Json,
    /// RocketMQ's stored records one after the other, as in the response to a pull.
    Rocketmq,
}

pub(super) fn run(args: &ExportArgs) -> Result<(), LogError> {
    if args.output == ExportForm::Rocketmq && io::stdout().is_terminal() {
        return Err(LogError::Terminal);
    }
    let folder = DataFolder::find(&args.folder.folder)?;
    let mut log = folder.open()?;
    let mut replay = Replay::begin(&folder, &mut log, args.from.0)?;
    // Messages printed on a terminal show the progress by themselves.
    let mut progress = Progress::new(log.physical()..log.files_end(), !io::stdout().is_terminal());
    let mut out = BufWriter::new(io::stdout().lock());
    let mut damaged = 0;
    let mut is_over = false;
    while !is_over {
        let (mut written, mut applied) = (Ok(()), Ok(()));
        let read = log.read_on(STEP_BYTES, |entry| {
            applied = replay.apply(&entry, |stored| {
                if written.is_ok() {
                    written = args.write(&mut out, stored, &mut is_over);
                }
            });
            match (&applied, &written) {
                (Ok(()), Ok(())) if !is_over => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        })?;
        written?;
        applied?;
        match read {
            ReadOn::More => {}
            ReadOn::End => break,
            ReadOn::Damaged(range) => {
                damaged += 1;
                replay.miss(range.to)?;
            }
        }
        progress.show(log.physical());
    }
    out.flush()?;
    match damaged {
        0 => Ok(()),
        _ => Err(LogError::Incomplete(damaged)),
    }
}

impl ExportArgs {
    /// Writes a message if it matches the arguments. Sets `is_over` if it is so late that no later one can match.
    fn write(
        &self,
        out: &mut impl Write,
        stored: Stored<'_>,
        is_over: &mut bool,
    ) -> io::Result<()> {
        // The state machine refuses malformed records.
        let Ok(message) = MessageView::new(stored.record) else {
            return Ok(());
        };
        let stored_at = Moment(message.store_timestamp_ms());
        if let Some(to) = self.to
            && stored_at >= to
        {
            *is_over = stored_at.0 - to.0 > CLOCKS_APART_MS;
            return Ok(());
        }
        let topic = message.topic();
        let is_wanted = match &self.topic {
            Some(wanted) => wanted == topic,
            None => !is_send_forbidden(topic),
        };
        if !is_wanted || stored_at < self.from {
            return Ok(());
        }
        match self.output {
            ExportForm::Json => write_json(out, &Exported::of(&message, stored)),
            ExportForm::Rocketmq => {
                let mut record = stored.record.to_vec();
                // An unknown offset is -1 to Java.
                patch_queue_offset(&mut record, stored.queue_offset.unwrap_or(u64::MAX));
                patch_physical_offset(&mut record, stored.physical_offset);
                out.write_all(&record)
            }
        }
    }
}

/// A message with the field names of RocketMQ's `MessageExt`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Exported<'a> {
    topic: &'a str,
    queue_id: u32,
    queue_offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    msg_id: Option<&'a str>,
    commit_log_offset: u64,
    born_timestamp: i64,
    born_host: String,
    store_timestamp: u64,
    store_host: String,
    reconsume_times: i32,
    flag: i32,
    sys_flag: i32,
    properties: BTreeMap<&'a str, &'a str>,
    /// The decompressed body, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    /// Any other body.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

impl<'a> Exported<'a> {
    fn of(message: &MessageView<'a>, stored: Stored<'_>) -> Self {
        let plain = plain_body(message.body(), message.sys_flag(), BODY_BYTES_MAX);
        let plain = plain.filter(|plain| !plain.is_cut);
        let body = match plain.map(|plain| String::from_utf8(plain.bytes)) {
            Some(Ok(text)) => Ok(text),
            Some(Err(bytes)) => Err(STANDARD.encode(bytes.as_bytes())),
            // Left as stored, in the compression that `sysFlag` names.
            None => Err(STANDARD.encode(message.body())),
        };
        let (body, body_base64) = match body {
            Ok(text) => (Some(text), None),
            Err(encoded) => (None, Some(encoded)),
        };
        Self {
            topic: message.topic(),
            queue_id: message.queue_id(),
            queue_offset: stored.queue_offset,
            msg_id: message.property(PROPERTY_UNIQ_KEY),
            commit_log_offset: stored.physical_offset,
            born_timestamp: message.born_timestamp_ms(),
            born_host: message.born_host().to_string(),
            store_timestamp: message.store_timestamp_ms(),
            store_host: message.store_host().to_string(),
            reconsume_times: message.reconsume_times(),
            flag: message.flag(),
            sys_flag: message.sys_flag(),
            properties: iter_properties(message.properties()).collect(),
            body,
            body_base64,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use raftmq_remoting::message::MessageRecord;

    use super::*;

    #[test]
    fn messages_of_a_leader_whose_clock_is_behind_are_not_left_out() {
        let to_ms = 1_700_000_000_000;
        let args = ExportArgs {
            folder: FolderArgs { folder: "x".into() },
            topic: None,
            from: Moment(0),
            to: Some(Moment(to_ms)),
            output: ExportForm::Json,
        };
        let (mut out, mut is_over) = (Vec::new(), false);
        let mut write = |store_timestamp_ms| {
            let message = MessageRecord {
                topic: "orders".to_owned(),
                store_timestamp_ms,
                ..MessageRecord::default()
            };
            let mut record = BytesMut::new();
            message.encode(&mut record).unwrap();
            let stored = Stored {
                queue_offset: None,
                physical_offset: 0,
                record: &record,
            };
            let before = out.len();
            args.write(&mut out, stored, &mut is_over).unwrap();
            (out.len() > before, is_over)
        };
        assert_eq!(write(to_ms - 2), (true, false));
        assert_eq!(write(to_ms + 5), (false, false));
        // Another broker leads now, whose clock is behind.
        assert_eq!(write(to_ms - 1), (true, false));
        assert_eq!(write(to_ms + CLOCKS_APART_MS + 1), (false, true));
    }
}
