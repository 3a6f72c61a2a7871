//! `raftmq log dump`: prints the entries of a log.

use std::{
    io::{self, BufWriter, Write},
    ops::ControlFlow,
};

use clap::Args;
use raftmq_host::{clock::utc, terminal::harmless_json};
use raftmq_remoting::{
    message::MessageView,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use raftmq_state::{store_timestamp_of, visit_records};
use raftmq_store::{DamagedRange, EntryKind, EntryView, HEADER_BYTES, ReadOn};
use serde::Serialize;

use super::{FolderArgs, LogError, STEP_BYTES, folder::DataFolder};
use crate::form::Form;

/// `raftmq log dump`.
#[derive(Debug, Args)]
pub struct DumpArgs {
    #[command(flatten)]
    folder: FolderArgs,
    /// Start with the entry of this index.
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
    /// Stop after this many entries.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Only entries with messages of this topic, and only those messages.
    #[arg(long)]
    topic: Option<String>,
    /// `json`: one object per line.
    #[arg(long, value_enum, default_value_t = Form::Text)]
    output: Form,
}

pub(super) fn run(args: &DumpArgs) -> Result<(), LogError> {
    let mut log = DataFolder::find(&args.folder.folder)?.open()?;
    log.go_to_index(args.from)?;
    let mut out = BufWriter::new(io::stdout().lock());
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut damaged = 0;
    while left > 0 {
        let mut written = Ok(());
        let read = log.read_on(STEP_BYTES, |view| {
            let Some(entry) = Entry::wanted(&view, args) else {
                return ControlFlow::Continue(());
            };
            written = entry.write(&mut out, args.output);
            left -= 1;
            match &written {
                Ok(()) if left > 0 => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            }
        })?;
        written?;
        match read {
            ReadOn::More => {}
            ReadOn::End => break,
            ReadOn::Damaged(range) => {
                damaged += 1;
                write_damage(&mut out, &range, args.output)?;
            }
        }
    }
    out.flush()?;
    match damaged {
        0 => Ok(()),
        _ => Err(LogError::Incomplete(damaged)),
    }
}

/// An entry in the output.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry<'a> {
    index: u64,
    term: u64,
    /// Node id of the leader that proposed it.
    node: u64,
    kind: &'static str,
    /// Number of commands. A message counts as one, and so does a batch.
    commands: u32,
    physical_offset: u64,
    /// Size including the header.
    bytes: usize,
    /// Unit: ms since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    store_timestamp: Option<u64>,
    messages: Vec<Message<'a>>,
    /// Why the entry cannot be decoded although its checksums are right.
    #[serde(skip_serializing_if = "Option::is_none")]
    unknown: Option<String>,
}

/// A message in an entry.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Message<'a> {
    topic: &'a str,
    queue_id: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<&'a str>,
    /// The unique key set by the producer.
    #[serde(skip_serializing_if = "Option::is_none")]
    msg_id: Option<&'a str>,
    physical_offset: u64,
    bytes: u32,
}

impl<'a> Entry<'a> {
    /// Returns the entry, unless the arguments filter it out.
    fn wanted(view: &EntryView<'a>, args: &DumpArgs) -> Option<Self> {
        if view.id.index < args.from {
            return None;
        }
        let mut entry = Self::of(view);
        if let Some(topic) = &args.topic {
            entry.messages.retain(|message| message.topic == topic);
            if entry.messages.is_empty() {
                return None;
            }
        }
        Some(entry)
    }

    fn of(view: &EntryView<'a>) -> Self {
        let mut entry = Self {
            index: view.id.index,
            term: view.id.term,
            node: view.id.node,
            kind: match view.kind {
                EntryKind::Blank => "blank",
                EntryKind::Normal => "normal",
                EntryKind::Membership => "membership",
            },
            commands: view.count,
            physical_offset: view.physical_offset,
            bytes: HEADER_BYTES + view.payload.len(),
            store_timestamp: None,
            messages: Vec::new(),
            unknown: None,
        };
        if view.kind == EntryKind::Normal {
            entry.store_timestamp = store_timestamp_of(view.payload).ok();
            let begin = view.physical_offset + HEADER_BYTES as u64;
            let visited = visit_records(view.payload, |position, record| {
                let message = MessageView::new(record);
                let physical_offset = begin + position as u64;
                entry.messages.extend(message.ok().map(|message| Message {
                    topic: message.topic(),
                    queue_id: message.queue_id(),
                    keys: message.property(PROPERTY_KEYS),
                    tags: message.property(PROPERTY_TAGS),
                    msg_id: message.property(PROPERTY_UNIQ_KEY),
                    physical_offset,
                    bytes: message.total_size(),
                }));
            });
            entry.unknown = visited.err().map(|error| error.to_string());
        }
        entry
    }

    fn write(&self, out: &mut impl Write, form: Form) -> io::Result<()> {
        if form == Form::Json {
            return write_json(out, self);
        }
        let Self {
            index,
            term,
            kind,
            commands,
            physical_offset,
            bytes,
            ..
        } = self;
        write!(
            out,
            "{index} term {term} {kind} commands {commands} offset {physical_offset} bytes {bytes}"
        )?;
        if let Some(time) = self.store_timestamp.filter(|time| *time > 0) {
            write!(out, " stored {}", utc(time))?;
        }
        if let Some(reason) = &self.unknown {
            write!(out, " unknown: {reason}")?;
        }
        writeln!(out)?;
        for message in &self.messages {
            message.write(out)?;
        }
        Ok(())
    }
}

impl Message<'_> {
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let Self {
            topic,
            queue_id,
            physical_offset,
            bytes,
            ..
        } = self;
        write!(
            out,
            "  {topic} queue {queue_id} offset {physical_offset} bytes {bytes}"
        )?;
        for (name, value) in [
            ("keys", self.keys),
            ("tags", self.tags),
            ("id", self.msg_id),
        ] {
            if let Some(value) = value {
                // Producers may put anything into these.
                write!(out, " {name} {}", value.escape_debug())?;
            }
        }
        writeln!(out)
    }
}

/// Writes a JSON object and a line feed.
pub(super) fn write_json(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    writeln!(out, "{}", harmless_json(serde_json::to_string(value)?))
}

fn write_damage(out: &mut impl Write, range: &DamagedRange, form: Form) -> io::Result<()> {
    let DamagedRange {
        from, to, reason, ..
    } = range;
    if form == Form::Json {
        let damaged = serde_json::json!({ "from": from, "to": to, "reason": reason });
        return write_json(out, &serde_json::json!({ "damaged": damaged }));
    }
    writeln!(out, "damaged: physical offset {from} to {to}: {reason}")
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::{Bytes, BytesMut};
    use raftmq_remoting::{message::MessageRecord, properties::Properties};
    use raftmq_state::{EncodedCommand, PayloadBuilder};
    use raftmq_store::LogId;

    use super::*;

    /// Returns the payload of an entry with a message of each topic.
    pub(in crate::log) fn payload_of(topics: &[&str]) -> Bytes {
        let mut payload = PayloadBuilder::new(1_700_000_000_000);
        for topic in topics {
            let mut properties = Properties::new();
            properties.set(PROPERTY_KEYS, "a\tb");
            let record = MessageRecord {
                topic: (*topic).to_owned(),
                queue_id: 3,
                properties,
                ..MessageRecord::default()
            };
            let mut bytes = BytesMut::new();
            record.encode(&mut bytes).unwrap();
            payload.push(&EncodedCommand::append(0, &bytes));
        }
        payload.finish()
    }

    fn text(args: &DumpArgs, payload: &[u8]) -> String {
        let view = EntryView {
            id: LogId {
                term: 2,
                node: 1,
                index: 7,
            },
            kind: EntryKind::Normal,
            count: 2,
            physical_offset: 1000,
            payload,
        };
        let mut out = Vec::new();
        if let Some(entry) = Entry::wanted(&view, args) {
            entry.write(&mut out, args.output).unwrap();
        }
        String::from_utf8(out).unwrap()
    }

    fn arguments(topic: Option<&str>, output: Form) -> DumpArgs {
        DumpArgs {
            folder: FolderArgs { folder: "x".into() },
            from: 0,
            limit: None,
            topic: topic.map(str::to_owned),
            output,
        }
    }

    #[test]
    fn an_entry_is_a_line_and_each_message_one_more() {
        let payload = payload_of(&["orders", "bills"]);
        let shown = text(&arguments(None, Form::Text), &payload);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(
            lines[0],
            format!(
                "7 term 2 normal commands 2 offset 1000 bytes {} stored 2023-11-14 22:13:20 UTC",
                64 + payload.len()
            )
        );
        assert!(
            lines[1].starts_with("  orders queue 3 offset 10"),
            "{shown}"
        );
        assert!(lines[1].ends_with(r" keys a\tb"), "{shown}");
        assert_eq!(lines.len(), 3);
    }

    #[test]
    fn a_topic_leaves_out_the_messages_of_others() {
        let payload = payload_of(&["orders", "bills"]);
        let shown = text(&arguments(Some("bills"), Form::Json), &payload);
        let entry: serde_json::Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(entry["messages"].as_array().unwrap().len(), 1);
        assert_eq!(entry["messages"][0]["topic"], "bills");
        assert_eq!(text(&arguments(Some("other"), Form::Text), &payload), "");
    }

    #[test]
    fn a_content_that_is_not_known_is_said_to_be() {
        let shown = text(&arguments(None, Form::Text), b"\x09\x00\x00\x00");
        assert!(shown.contains("unknown: "), "{shown}");
    }
}
