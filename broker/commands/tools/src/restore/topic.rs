//! `raftmq restore --topic`: replays the archive in memory, and sends the messages of one topic to a running cluster.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use raftmq_archive::{Base, Goal, Plan, Replay, Replayed, Source};
use raftmq_cli::Moment;
use raftmq_client::Cluster;
use raftmq_config::{BrokerConfig, name_servers};
use raftmq_remoting::{
    body::TopicConfig,
    message::{MessageRecord, MessageView},
    name,
};
use raftmq_state::State;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    RestoreArgs, RestoreError,
    copies::Copies,
    delayed::Delayed,
    present::{Present, Verdict},
    say,
};
use crate::progress::Progress;

const HEADING: &str = "One topic";
/// Messages are collected up to this size, so that the batches of many queues are not tiny. Unit: bytes.
const ROUND_BYTES: usize = 16 << 20;
/// Messages that are older than the archive are sorted in memory, up to this size. Unit: bytes.
const PACKED_BYTES_MAX: usize = 1 << 30;
/// How long a restore waits for the running broker's uploads, and the pause between two looks.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(30);
const UPLOAD_POLL: Duration = Duration::from_millis(500);
/// Added to the id of a queue for the delayed messages that the broker has dropped. They are numbered by themselves.
const DROPPED: u32 = 1 << 31;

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
    pub(super) into_broker: Option<String>,
    /// Do this for every broker name that the archive has of the cluster.
    #[arg(long, requires = "topic", help_heading = HEADING,
          conflicts_with_all = ["into_broker", "broker_name", "timeline", "to_offset", "progress_file"])]
    pub(super) all_brokers: bool,
    /// Send them although the topic has messages, except those that it still has.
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
    /// Where it begins and ends, as typed. Earlier releases wrote none, and did not mark their copies.
    #[serde(default)]
    goal: Option<String>,
    timeline: String,
    /// Where the archive ended at the first attempt. Unit: physical offset.
    log_end: u64,
    from_ms: u64,
    /// Whether the topic was missing or empty, so that it gets the queues and settings of the original.
    is_own: bool,
    messages: u64,
    /// Physical offset of the last message that was sent, by its queue in the archive.
    sent: BTreeMap<u32, u64>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Done<'a> {
    timeline: &'a str,
    /// The archive was read up to this moment.
    time: Moment,
    topic: &'a str,
    broker_name: &'a str,
    messages: u64,
    /// Not sent, because the topic has them.
    already_there: u64,
    /// Not sent, because they were still waiting for their time.
    not_due: usize,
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

fn goal_of(source: &Source, args: &RestoreArgs) -> String {
    let end = match (&source.goal, &args.to) {
        (Goal::End, _) => "the end".to_owned(),
        (Goal::Time(_), Some(time)) => time.text.clone(),
        (Goal::Time(time_ms), None) => Moment(*time_ms).to_string(),
        (Goal::Backup(name), _) => format!("backup {name}"),
        (Goal::Offset(physical), _) => format!("offset {physical}"),
    };
    let from = args
        .from
        .as_ref()
        .map(|from| format!(", from {}", from.text));
    end + &from.unwrap_or_default()
}

impl Note {
    /// Makes the source that of the first attempt: a time such as `2h` means another one by now.
    fn resume(
        &self,
        (request, wanted): (&str, &str),
        path: &Path,
        source: &mut Source,
    ) -> Result<(), RestoreError> {
        let (sent, path) = (self.messages, path.display());
        let goal = self.goal.as_deref().unwrap_or(wanted);
        if self.request != request || goal != wanted {
            let other = format!("{}, to {goal}", self.request);
            return Err(RestoreError::Refused(format!(
                "{path} is about another restore: {}; finish that, or delete the file",
                other.escape_debug()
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
    let restored = config.restore.broker_name.as_ref();
    let own = restored.unwrap_or(&config.broker_name);
    let broker = args.topic.into_broker.as_ref().unwrap_or(own);
    let file = format!("raftmq-restore-{broker}-{into}.json").replace('/', "_");
    let path = args.topic.progress_file.clone().unwrap_or(file.into());
    let request = format!(
        "{topic} of {} into {into} of {broker}",
        source.archive.place()
    );
    let (begun, goal) = (Note::read(&path)?, goal_of(&source, args));
    if let Some(note) = &begun {
        note.resume((&request, &goal), &path, &mut source)?;
    }
    let from_ms = *source.since_ms.get_or_insert(0);
    let plan = source.plan().await?;
    let mut copies = open(args, config, &plan, (broker, into)).await?;
    let plan = caught_up(&source, plan, &mut copies).await?;
    let has_messages = copies.has_messages().await?;
    if begun.is_none() && !args.topic.append && has_messages {
        return Err(RestoreError::Refused(format!(
            "topic {into} has messages on {broker}; restore into another one with --into, or add to it with --append"
        )));
    }
    let (id, end) = (&plan.outline.timeline.id, plan.end.at.physical);
    let base = first_base(&source, &plan, from_ms)?;
    let mut note = begun.unwrap_or_else(|| Note {
        request,
        goal: Some(goal),
        timeline: id.clone(),
        log_end: end,
        from_ms,
        is_own: copies.queues() == 0 || !has_messages && into == topic,
        ..Note::default()
    });
    let mut replay = Replay::open(&source.archive, id, base, end).await?;
    // The topic knows better than the file what has arrived: it may have been deleted since.
    if note.goal.is_some() || !has_messages {
        (note.messages, note.sent) = (0, BTreeMap::new());
        note.is_own |= copies.queues() == 0;
    }
    let present = copies.present().await?;
    let mut work = Work {
        topic,
        copies,
        note,
        path: &path,
        has_all_names: args.topic.all_brokers,
        found: Found {
            present,
            ..Found::default()
        },
    };
    work.send_packed(&source, base, replay.state()).await?;
    work.send_all(&mut replay).await?;
    let done = Done {
        timeline: id,
        time: Moment(plan.end.time_ms),
        topic: into,
        broker_name: broker,
        messages: work.note.messages,
        already_there: work.found.already_there,
        not_due: work.found.delayed.count(topic, replay.state()),
    };
    if done.messages == 0 {
        name_other_timelines(&source, &plan, from_ms).await;
    }
    work.finish(&done, args)
}

/// Names the timelines that have a part of the log since a time which this one lacks, as after a recovery or a restore.
async fn name_other_timelines(source: &Source, plan: &Plan, from_ms: u64) {
    let own = &plan.outline;
    let outlines = match source.archive.outlines().await {
        Ok(outlines) => outlines,
        Err(error) => {
            return say(format_args!(
                "warning: other timelines may have more: {error}"
            ));
        }
    };
    for other in outlines
        .iter()
        .filter(|other| other.timeline.id != own.timeline.id)
    {
        let (id, (end, until_ms)) = (&other.timeline.id, other.end());
        if end > 0 && until_ms >= from_ms {
            say(format_args!(
                "timeline {id} reaches to {}, and may have other messages of the topic; --timeline {id} reads it",
                Moment(until_ms)
            ));
        }
    }
}

pub(super) fn cluster_of(
    args: &RestoreArgs,
    config: &BrokerConfig,
) -> Result<Cluster, RestoreError> {
    let known = args.archive.config.has_file().then(|| name_servers(config));
    // Without the file of the inner user, the brokers' refusal says how to sign in.
    let credentials = config.auth.readable_credentials();
    let tls = crate::sign_in::tls_of(config);
    Ok(args
        .connect
        .cluster_at(&known.unwrap_or_default(), credentials, tls)?)
}

/// Finds the running broker. Unless the arguments name its cluster, that must be the one of the archive.
async fn open(
    args: &RestoreArgs,
    config: &BrokerConfig,
    plan: &Plan,
    (broker, into): (&str, &str),
) -> Result<Copies, RestoreError> {
    let mut copies = Copies::open(cluster_of(args, config)?, broker, into).await?;
    let (found, archived) = (copies.cluster_name().await?, &plan.outline.timeline.cluster);
    let is_other = |found: &String| {
        !args.connect.names_cluster() && found != archived && *found != config.cluster_name
    };
    match found.filter(is_other) {
        Some(found) => Err(RestoreError::Refused(format!(
            "the archive is of cluster {archived:?}, and the running {broker} belongs to {found:?}; if that is meant, name \
             its name servers with -n"
        ))),
        None => Ok(copies),
    }
}

/// Waits until the archive has what the running broker has stored by now, if its end is wanted and that broker writes it.
async fn caught_up(
    source: &Source,
    mut plan: Plan,
    copies: &mut Copies,
) -> Result<Plan, RestoreError> {
    let end = match source.goal {
        Goal::End => copies.end_of_log(&plan.outline.timeline.formation).await?,
        _ => None,
    };
    let deadline = Instant::now() + UPLOAD_PATIENCE;
    while end.is_some_and(|end| plan.end.at.physical < end) {
        if Instant::now() > deadline {
            let time_ms = plan.end.time_ms;
            return Err(RestoreError::Refused(format!(
                "the archive reaches only to {}, and the broker has not uploaded the rest; `raftmq status` says why. \
                 --to {time_ms} restores what is there",
                Moment(time_ms)
            )));
        }
        sleep(UPLOAD_POLL).await;
        plan = source.plan().await?;
    }
    Ok(plan)
}

/// Returns where the replay begins, and says so if the archive has lost or expired older messages.
fn first_base(source: &Source, plan: &Plan, from_ms: u64) -> Result<Base, RestoreError> {
    let base = source.base_for(plan, u64::MAX);
    let base =
        base.ok_or_else(|| RestoreError::Refused("no base leads to that point".to_owned()))?;
    if base.newest_ms > from_ms {
        say(format_args!(
            "the archive leads to that point from {}; older messages are not read, unless their topic keeps them",
            Moment(base.newest_ms)
        ));
    }
    Ok(base)
}

/// Returns the messages of a topic that are older than the beginning of a replay, by their physical offsets. The log has
/// them in packs, in any order.
async fn packed_before(
    mut replay: Replay,
    topic: &str,
) -> Result<BTreeMap<u64, Bytes>, RestoreError> {
    let (begin, mut packed, mut bytes, mut has_more) =
        (replay.at().physical, BTreeMap::new(), 0, true);
    while has_more {
        let take = |_: &State, step| {
            if let Replayed::Packed(physical, record) = step
                && physical < begin
                && MessageView::new(&record).is_ok_and(|view| view.topic() == topic)
                && packed
                    .insert(physical, Bytes::copy_from_slice(&record))
                    .is_none()
            {
                bytes += record.len();
            }
        };
        has_more = replay.advance_in_steps(take).await?;
        if bytes > PACKED_BYTES_MAX {
            return Err(RestoreError::Refused(format!(
                "topic {topic} has more than {} MiB that are older than the archive; restore a clone and read it there",
                PACKED_BYTES_MAX >> 20
            )));
        }
    }
    Ok(packed)
}

/// What the replay has found so far.
#[derive(Default)]
struct Found {
    /// The messages of the next round, by queue.
    queues: BTreeMap<u32, Vec<MessageRecord>>,
    bytes: usize,
    /// The newest settings of the topic, which may be gone at the end.
    config: Option<TopicConfig>,
    /// Its queues by broker name, if it is ordered.
    layout: BTreeMap<String, u32>,
    delayed: Delayed,
    dropped: u64,
    present: Present,
    already_there: u64,
    /// Whether a message is sent although a queue that is hidden now may still have it.
    may_repeat: bool,
}

struct Work<'a> {
    topic: &'a str,
    copies: Copies,
    note: Note,
    path: &'a Path,
    found: Found,
    /// Whether the same command restores the other broker names too.
    has_all_names: bool,
}

impl Work<'_> {
    /// Sends what the topic has kept from before a base, which has this state.
    async fn send_packed(
        &mut self,
        source: &Source,
        base: Base,
        state: &State,
    ) -> Result<(), RestoreError> {
        // The archive does not tell the broker's `unreadRetention`.
        let unread_ms = Some(raftmq_state::retention::FOREVER);
        if base.at.physical == 0 || !state.may_outlive_log(self.topic, unread_ms) {
            return Ok(());
        }
        let replay = Replay::open(
            &source.archive,
            &self.note.timeline,
            base,
            self.note.log_end,
        )
        .await?;
        for (physical, record) in packed_before(replay, self.topic).await? {
            self.take(state, Replayed::Message(physical, record));
            if self.found.bytes >= ROUND_BYTES {
                self.send_round().await?;
            }
        }
        Ok(())
    }

    async fn send_round(&mut self) -> Result<(), RestoreError> {
        let config = self.found.config.clone().unwrap_or_default();
        for (queue, messages) in std::mem::take(&mut self.found.queues) {
            self.send(&config, queue, &messages).await?;
        }
        self.found.bytes = 0;
        Ok(())
    }

    async fn send_all(&mut self, replay: &mut Replay) -> Result<(), RestoreError> {
        let mut progress = Progress::new(replay.at().physical..self.note.log_end, true);
        loop {
            let has_more = replay
                .advance_in_steps(|state, step| self.take(state, step))
                .await?;
            if !has_more {
                self.take(replay.state(), Replayed::Entry(0));
            }
            if self.found.bytes >= ROUND_BYTES || !has_more {
                self.send_round().await?;
            }
            if !has_more {
                break;
            }
            progress.show(replay.at().physical);
        }
        // It may have got more queues after its last message.
        if let Some(config) = self
            .found
            .config
            .as_ref()
            .filter(|_| self.note.is_own && self.note.messages + self.found.already_there > 0)
        {
            self.copies.provide(config, 0).await?;
        }
        Ok(())
    }

    fn take(&mut self, state: &State, step: Replayed) {
        let found = &mut self.found;
        if let Some(topic) = state
            .topic(self.topic)
            .filter(|topic| found.config.as_ref() != Some(&topic.config))
        {
            found.config = Some(topic.config.clone());
        }
        if let Some(layout) =
            (state.catalog.layout(self.topic)).filter(|one| one.queues != found.layout)
        {
            found.layout.clone_from(&layout.queues);
        }
        match step {
            Replayed::Entry(time_ms) => {
                for message in found.delayed.advance(self.topic, state, time_ms) {
                    self.found.dropped += 1;
                    if time_ms == 0 || time_ms >= self.note.from_ms {
                        self.keep(message.queue_id | DROPPED, self.found.dropped, message);
                    }
                }
            }
            Replayed::Message(physical, record) => {
                found.delayed.note(self.topic, state, (physical, &record));
                let is_wanted = |view: MessageView<'_>| {
                    view.topic() == self.topic && view.store_timestamp_ms() >= self.note.from_ms
                };
                // A copy, because a part of a slice would keep all of it in memory.
                if MessageView::new(&record).is_ok_and(is_wanted)
                    && let Ok(mut message) = MessageRecord::decode(&record.to_vec().into())
                {
                    message.physical_offset = physical;
                    self.keep(message.queue_id, physical, message);
                }
            }
            _ => {}
        }
    }

    /// Adds a message to the next round, unless the topic has it. `position` grows within a queue.
    fn keep(&mut self, queue: u32, position: u64, mut message: MessageRecord) {
        let verdict = self.found.present.take(&mut message);
        if self
            .note
            .sent
            .get(&queue)
            .is_some_and(|sent| position <= *sent)
        {
            return;
        }
        if verdict != Verdict::Send {
            self.found.already_there += u64::from(verdict == Verdict::IsThere);
            return;
        }
        self.found.may_repeat |= self.copies.hides(message.queue_id);
        message.physical_offset = position;
        self.found.bytes += message.encoded_bytes();
        self.found.queues.entry(queue).or_default().push(message);
    }

    /// Prints the result, and what is not as it was.
    fn finish(&self, done: &Done<'_>, args: &RestoreArgs) -> Result<(), RestoreError> {
        let Done {
            timeline,
            time,
            topic,
            broker_name,
            messages,
            already_there,
            not_due,
        } = *done;
        if not_due > 0 {
            say(format_args!(
                "warning: {not_due} delayed messages were not due by {time}, and are left out. The original delivers those \
                 that fall due while it has the topic; repeat this with --append for the others"
            ));
        }
        if messages + already_there == 0 {
            let topic = self.topic.escape_debug();
            return Err(RestoreError::NoMessages(format!(
                "the archive has no message of topic {topic} from {} to {time} in timeline {timeline}",
                Moment(self.note.from_ms)
            )));
        }
        if self.found.may_repeat && already_there > 0 {
            say(
                "warning: the topic has had more queues; messages that those still have were sent again",
            );
        }
        let (has, had) = (
            self.copies.queues(),
            self.found
                .config
                .as_ref()
                .map_or(0, |one| one.write_queue_nums),
        );
        if has < had {
            say(format_args!(
                "warning: topic {topic} has {has} queues, and the original had {had}"
            ));
        }
        if self.path.exists() {
            fs::remove_file(self.path).map_err(|error| file_error(self.path, &error))?;
        }
        let mut text = format!(
            "restored: {messages} messages into topic {topic} of {broker_name}, up to {time}"
        );
        if already_there > 0 {
            text = format!("{text}; it still had {already_there} others");
        }
        // The change is made even if the output cannot be written.
        let _ = args.connect.print(done, &text);
        Ok(())
    }

    async fn send(
        &mut self,
        config: &TopicConfig,
        queue: u32,
        mut messages: &[MessageRecord],
    ) -> Result<(), RestoreError> {
        let queue_id = queue & !DROPPED;
        self.note.save(self.path)?;
        if self.note.is_own {
            let is_new = self.copies.queues() == 0;
            self.copies.provide(config, queue_id).await?;
            if is_new && self.has_all_names {
                self.copies
                    .provide_elsewhere(config, &self.found.layout)
                    .await;
            }
        }
        while !messages.is_empty() {
            let (sent, rest) = messages.split_at(self.copies.send_some(queue_id, messages).await?);
            self.note.messages += sent.len() as u64;
            self.note
                .sent
                .extend(sent.last().map(|last| (queue, last.physical_offset)));
            self.note.save(self.path)?;
            messages = rest;
        }
        Ok(())
    }
}
