//! `raftmq restore --topic`: replays the archive in memory, and sends the messages of one topic to a running cluster.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use raftmq_archive::{Base, Goal, Plan, Replay, Source};
use raftmq_cli::Moment;
use raftmq_config::BrokerConfig;
use raftmq_remoting::{
    body::TopicConfig,
    message::{MessageRecord, MessageView},
    name,
};
use serde::{Deserialize, Serialize};

use super::{RestoreArgs, RestoreError, copies::Copies, say};
use crate::progress::Progress;

const HEADING: &str = "One topic";
/// Messages are collected up to this size, so that the batches of many queues are not tiny. Unit: bytes.
const ROUND_BYTES: usize = 16 << 20;

/// The options of a restore of one topic.
#[derive(Debug, Args)]
pub(super) struct TopicArgs {
    /// Send the messages of this topic to the running cluster of --namesrv, and restore no data folder.
    #[arg(long, help_heading = HEADING)]
    pub(super) topic: Option<String>,
    /// Send them to a topic of this name.
    #[arg(long, value_name = "TOPIC", requires = "topic", help_heading = HEADING)]
    into: Option<String>,
    /// Send them to this broker name [default: that of the archive].
    #[arg(long, value_name = "NAME", requires = "topic", help_heading = HEADING)]
    into_broker: Option<String>,
    /// Send them although the topic has messages.
    #[arg(long, requires = "topic", help_heading = HEADING)]
    append: bool,
    /// File that says what was sent, until the restore is complete [default: raftmq-restore-BROKER-TOPIC.json].
    #[arg(long, value_name = "FILE", requires = "topic", help_heading = HEADING)]
    progress_file: Option<PathBuf>,
}

/// What an unfinished restore has sent.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Note {
    /// Describes the command, which must be the same to continue.
    request: String,
    timeline: String,
    /// Where the archive ended at the first attempt. Unit: physical offset.
    log_end: u64,
    from_ms: u64,
    /// Whether the topic was created by this restore.
    is_own: bool,
    messages: u64,
    /// Physical offset of the last message that was sent, by its queue in the archive.
    sent: BTreeMap<u32, u64>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Done<'a> {
    timeline: &'a str,
    topic: &'a str,
    broker_name: &'a str,
    messages: u64,
}

impl TopicArgs {
    /// Returns the topic that gets the messages of `topic`.
    fn target<'a>(&'a self, topic: &'a str) -> Result<&'a str, RestoreError> {
        let into = self.into.as_deref().unwrap_or(topic);
        name::check_topic(into).map_err(|error| RestoreError::Refused(error.to_string()))?;
        if name::is_send_forbidden(into) || name::is_retry_topic(into) {
            return Err(RestoreError::Refused(format!(
                "{into} is a topic of the broker itself; give another with --into"
            )));
        }
        Ok(into)
    }
}

impl Note {
    /// Makes the source that of the first attempt: a time such as `2h` means another one by now.
    fn resume(&self, request: &str, path: &Path, source: &mut Source) -> Result<(), RestoreError> {
        let (sent, path) = (self.messages, path.display());
        if self.request != request {
            let other = self.request.escape_debug();
            return Err(RestoreError::Refused(format!(
                "{path} is about another restore: {other}"
            )));
        }
        source.timeline = Some(self.timeline.clone());
        (source.goal, source.since_ms) = (Goal::Offset(self.log_end), Some(self.from_ms));
        say(format_args!(
            "continuing after {sent} messages, between the same times; delete {path} to begin anew"
        ));
        Ok(())
    }

    fn read(path: &Path) -> Result<Option<Self>, RestoreError> {
        let read = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| file_error(path, &error)),
        }
    }

    fn save(&self, path: &Path) -> Result<(), RestoreError> {
        let mut new = path.as_os_str().to_owned();
        new.push(".new");
        let written = fs::write(&new, serde_json::to_vec(self).expect("plain data"));
        written
            .and_then(|()| fs::rename(&new, path))
            .map_err(|error| file_error(path, &error))
    }
}

fn file_error(path: &Path, error: &io::Error) -> RestoreError {
    RestoreError::Refused(format!(
        "the progress file {}: {error}; see --progress-file",
        path.display()
    ))
}

pub(super) async fn run(
    topic: &str,
    args: &RestoreArgs,
    config: &BrokerConfig,
    mut source: Source,
) -> Result<(), RestoreError> {
    let into = args.topic.target(topic)?;
    let own = config
        .restore
        .broker_name
        .as_ref()
        .unwrap_or(&config.broker_name);
    let broker = args.topic.into_broker.as_ref().unwrap_or(own);
    let file = format!("raftmq-restore-{broker}-{into}.json").replace('/', "_");
    let path = args.topic.progress_file.clone().unwrap_or(file.into());
    let request = format!(
        "{topic} of {} into {into} of {broker}",
        source.archive.place()
    );
    let begun = Note::read(&path)?;
    if let Some(note) = &begun {
        note.resume(&request, &path, &mut source)?;
    }
    let from_ms = *source.since_ms.get_or_insert(0);
    let plan = source.plan().await?;
    let mut copies = Copies::open(args.connect.cluster()?, broker, into).await?;
    if begun.is_none() && !args.topic.append && copies.has_messages().await? {
        return Err(RestoreError::Refused(format!(
            "topic {into} has messages on {broker}; restore into another one with --into, or add to it with --append"
        )));
    }
    let (id, end) = (&plan.outline.timeline.id, plan.end.at.physical);
    let base = first_base(&source, &plan, from_ms)?;
    let note = begun.unwrap_or_else(|| Note {
        request,
        timeline: id.clone(),
        log_end: end,
        from_ms,
        is_own: !copies.exists(),
        ..Note::default()
    });
    let replay = Replay::open(&source.archive, id, base, end).await?;
    let mut work = Work {
        topic,
        copies,
        note,
        path: &path,
    };
    work.send_all(replay).await?;
    let messages = work.note.messages;
    if messages == 0 {
        let (topic, time) = (topic.escape_debug(), Moment(plan.end.time_ms));
        return Err(RestoreError::Refused(format!(
            "the archive has no message of topic {topic} up to {time}"
        )));
    }
    fs::remove_file(&path).map_err(|error| file_error(&path, &error))?;
    let done = Done {
        timeline: id,
        topic: into,
        broker_name: broker,
        messages,
    };
    let _ = args.connect.print(
        &done,
        &format!("restored: {messages} messages into topic {into} of {broker}"),
    );
    Ok(())
}

/// Returns where the replay begins, and says so if the archive has lost or expired older messages.
fn first_base(source: &Source, plan: &Plan, from_ms: u64) -> Result<Base, RestoreError> {
    let base = source.base_for(plan, u64::MAX);
    let base =
        base.ok_or_else(|| RestoreError::Refused("no base leads to that point".to_owned()))?;
    if base.newest_ms > from_ms {
        say(format_args!(
            "the archive leads to that point from {}; older messages are not read",
            Moment(base.newest_ms)
        ));
    }
    Ok(base)
}

struct Work<'a> {
    topic: &'a str,
    copies: Copies,
    note: Note,
    path: &'a Path,
}

impl Work<'_> {
    async fn send_all(&mut self, mut replay: Replay) -> Result<(), RestoreError> {
        let mut progress = Progress::new(replay.at().physical..self.note.log_end, true);
        let (mut queues, mut bytes) = (BTreeMap::<u32, Vec<MessageRecord>>::new(), 0);
        let mut config = None;
        loop {
            let advanced = replay.advance(|state, physical_offset, record| {
                let Some(mut message) = self.unsent(physical_offset, &record) else {
                    return;
                };
                message.physical_offset = physical_offset;
                bytes += record.len();
                queues.entry(message.queue_id).or_default().push(message);
                // The topic may be gone at the end.
                if let Some(topic) = state
                    .topic(self.topic)
                    .filter(|topic| config.as_ref() != Some(&topic.config))
                {
                    config = Some(topic.config.clone());
                }
            });
            let has_more = advanced.await?;
            if bytes >= ROUND_BYTES || !has_more {
                let config = config.clone().unwrap_or_default();
                for (queue_id, messages) in std::mem::take(&mut queues) {
                    self.send(&config, queue_id, &messages).await?;
                }
                bytes = 0;
            }
            if !has_more {
                return Ok(());
            }
            progress.show(replay.at().physical);
        }
    }

    /// Returns a message that is still to be sent.
    fn unsent(&self, physical: u64, record: &[u8]) -> Option<MessageRecord> {
        // The state machine has checked the record.
        let view = MessageView::new(record).ok()?;
        let is_wanted =
            view.topic() == self.topic && view.store_timestamp_ms() >= self.note.from_ms;
        let is_sent = self
            .note
            .sent
            .get(&view.queue_id())
            .is_some_and(|sent| physical <= *sent);
        // A copy, because a part of a slice would keep all of it in memory.
        (is_wanted && !is_sent).then(|| MessageRecord::decode(&record.to_vec().into()).ok())?
    }

    async fn send(
        &mut self,
        config: &TopicConfig,
        queue_id: u32,
        mut messages: &[MessageRecord],
    ) -> Result<(), RestoreError> {
        self.note.save(self.path)?;
        if self.note.is_own {
            self.copies.provide(config, queue_id).await?;
        }
        while !messages.is_empty() {
            let (sent, rest) = messages.split_at(self.copies.send_some(queue_id, messages).await?);
            self.note.messages += sent.len() as u64;
            self.note
                .sent
                .extend(sent.last().map(|last| (queue_id, last.physical_offset)));
            self.note.save(self.path)?;
            messages = rest;
        }
        Ok(())
    }
}
