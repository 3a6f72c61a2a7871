//! Resets a group in a topic under all broker names, after a preview.
//!
//! A reset is no record of the catalog, which would rewind a name that returns days later. It goes to each name with the
//! same target, and the result names those that it has missed.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering},
};

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use futures::future::join_all;
use raftmq_auth::{Action, Permission};
use raftmq_host::clock::iso_utc;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{ConsumeStats, ReplayLimits, TopicStatsTable},
    request,
};
use raftmq_telemetry::advice::{replay_is_incomplete, replay_is_unordered};
use serde::Deserialize;

use super::{
    Console, Frame, Problem, done,
    names::{Names, json},
    past, render, requests,
};
use crate::{
    guard::Change,
    read::{
        groups::{self, Move, Progress, Target},
        largest,
    },
    text::sentence,
};

/// Form for a reset, both for the preview and for the reset itself.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Reset {
    group: String,
    topic: String,
    /// Target: `earliest`, `latest` or `time`.
    to: String,
    /// Time in UTC, if `to` is `time`.
    time: String,
}

impl Reset {
    fn target(&self) -> Result<Target, Problem> {
        match self.to.as_str() {
            "earliest" => Ok(Target::Earliest),
            "latest" => Ok(Target::Latest),
            _ if self.time.trim().is_empty() => Err(Problem::bad(
                "Choose where the group continues: a time looks like 2026-12-18 00:04, in UTC.",
            )),
            _ => past::parse(&self.time).map(Target::Time),
        }
    }

    /// Returns how many popped messages and retries a reset to the end discards that [`Move::skipped`] does not count. The
    /// offsets that other broker names tell lie before their popped messages.
    async fn discarded_at(
        &self,
        console: &Console,
        names: &Names,
        name: &str,
    ) -> Result<u64, Problem> {
        let stats = RemotingCommand::request(RequestCode::GET_CONSUME_STATS)
            .with_ext("topic", &self.topic)
            .with_ext("consumerGroup", &self.group);
        let fields = names.ask(console, name, stats).await?.ext_fields;
        let count = |field| fields.lenient_i64(field).unwrap_or(0).unsigned_abs();
        Ok(count("popRetries")
            + if name == names.own {
                count("popped")
            } else {
                0
            })
    }

    /// Returns the warnings about deleted messages and about a resize. A broker name that does not tell adds none.
    async fn limits(&self, console: &Console, names: &Names, target: Target) -> Vec<String> {
        let time_ms = match target {
            Target::Time(time_ms) => time_ms,
            Target::Earliest => 0,
            Target::Latest => return Vec::new(),
        };
        let request = request::replay_limits(&self.topic, None, time_ms);
        let told = names.gather(console, |_| Some(request.clone()), json::<ReplayLimits>);
        let mut limits = ReplayLimits::default();
        for (_, one) in told.await.into_iter().flat_map(|told| told.answers) {
            limits.add(one);
        }
        let deleted = limits
            .deleted_until_ms
            .filter(|_| target != Target::Earliest);
        let deleted = deleted.map(|until| replay_is_incomplete(&self.topic, iso_utc(until)));
        let resized = limits
            .resized_ms
            .map(|at| replay_is_unordered(&self.topic, iso_utc(at)));
        deleted
            .iter()
            .chain(&resized)
            .map(|text| sentence(text))
            .collect()
    }

    /// Returns what the reset would do under another broker name, with requests that RocketMQ answers too.
    async fn preview_at(
        &self,
        console: &Console,
        names: &Names,
        name: &str,
    ) -> Result<Vec<Move>, Problem> {
        let about = |code| RemotingCommand::request(code).with_ext("topic", &self.topic);
        let bounds = about(RequestCode::GET_TOPIC_STATS_INFO);
        let Some(bounds): Option<TopicStatsTable> = names.read(console, name, bounds).await? else {
            return Ok(Vec::new());
        };
        let stats = about(RequestCode::GET_CONSUME_STATS).with_ext("consumerGroup", &self.group);
        let stats: Option<ConsumeStats> = names.read(console, name, stats).await?;
        let (stats, mut moves) = (stats.unwrap_or_default().offset_table, Vec::new());
        let number = |value: i64| u64::try_from(value).unwrap_or(0);
        for (queue, range) in bounds.offset_table {
            let committed = stats.iter().find(|(known, _)| *known == queue);
            let now = Progress {
                queue_id: queue.queue_id.unsigned_abs(),
                min: number(range.min_offset),
                end: number(range.max_offset),
                committed: committed.map(|(_, progress)| number(progress.consumer_offset)),
                popped: 0,
                waiting_since: None,
                waiting_at: None,
            };
            let then = match self.target()? {
                Target::Time(time_ms) if now.min < now.end => {
                    let search = about(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP)
                        .with_ext("queueId", queue.queue_id)
                        .with_ext("timestamp", time_ms);
                    let found = names.ask(console, name, search).await?;
                    let offset = found.ext_fields.lenient_i64("offset");
                    number(offset.ok_or_else(|| Problem::bad(found.remark.unwrap_or_default()))?)
                }
                Target::Earliest => now.min,
                Target::Latest | Target::Time(_) => now.end,
            };
            moves.push(Move { now, then });
        }
        moves.sort_by_key(|one| one.now.queue_id);
        Ok(moves)
    }
}

#[derive(Template)]
#[template(path = "reset.html")]
struct ResetPage {
    frame: Frame,
    reset: Reset,
    /// How its time was understood, if it has one.
    moment: Option<String>,
    /// Each with its broker name. If there are many, only those that move furthest.
    moves: Vec<(String, Move)>,
    queues_total: usize,
    again: u64,
    skipped: u64,
    /// Those of the skipped messages that are not in the table.
    discarded: u64,
    /// The broker names that are missing and why, and what limits the replay.
    notes: Vec<String>,
}

pub(super) async fn preview(
    Extension(console): Extension<Console>,
    Query(reset): Query<Reset>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    console.require(Permission::group(Action::Get, &reset.group))?;
    console.require(Permission::topic(Action::Get, &reset.topic))?;
    let (target, names) = (reset.target()?, Names::of(&console).await);
    let (group, topic) = (reset.group.clone(), reset.topic.clone());
    let own = console.read(move |access| groups::preview(access, &group, &topic, target));
    let others = names.others.keys();
    let others = others.map(|name| reset.preview_at(&console, &names, name));
    let all = [Ok(own.await??)].into_iter().chain(join_all(others).await);
    let (mut moves, mut notes) = (Vec::new(), names.notes.clone());
    let mut discarded = 0;
    for (name, mut found) in names.all().zip(all) {
        if target == Target::Latest && found.is_ok() {
            match reset.discarded_at(&console, &names, name).await {
                Ok(count) => discarded += count,
                Err(problem) => found = Err(problem),
            }
        }
        match found {
            Ok(found) => moves.extend(found.into_iter().map(|one| (name.clone(), one))),
            Err(problem) => notes.push(format!(
                "{name} is not included: {}.",
                problem.text.trim_end_matches('.')
            )),
        }
    }
    if moves.is_empty() && notes.is_empty() {
        return Err(Problem::not_found("topic", &reset.topic));
    }
    moves.sort_by(|(one, _), (other, _)| one.cmp(other));
    notes.extend(reset.limits(&console, &names, target).await);
    let overview = console.overview().await;
    let title = format!("Reset {}", reset.group);
    let page = ResetPage {
        frame: Frame::new(&console, &headers, &overview, ("/groups", title)),
        moment: match target {
            Target::Time(time_ms) => Some(past::describe(time_ms)),
            Target::Earliest | Target::Latest => None,
        },
        queues_total: moves.len(),
        again: moves.iter().map(|(_, one)| one.again()).sum(),
        skipped: moves.iter().map(|(_, one)| one.skipped()).sum::<u64>() + discarded,
        discarded,
        moves: largest(moves, |(_, one)| one.again().max(one.skipped())),
        reset,
        notes,
    };
    render(&page.frame, &page)
}

pub(super) async fn reset(
    Extension(console): Extension<Console>,
    Change(reset): Change<Reset>,
) -> Result<Response, Problem> {
    let (group, topic) = (reset.group.as_str(), reset.topic.as_str());
    let request = request::reset_to_time(group, topic, reset.target()?.timestamp_ms());
    let (names, is_found) = (Names::of(&console).await, AtomicBool::new(false));
    let stranger = OnceLock::new();
    let reset_at = async |name| {
        let answer = names.ask(&console, name, request.clone()).await?;
        match ResponseCode(answer.code) {
            ResponseCode::TOPIC_NOT_EXIST => {}
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST => _ = stranger.set(name),
            _ => {
                is_found.store(true, Ordering::Relaxed);
                requests::judge(&request, answer)?;
            }
        }
        Ok(())
    };
    names.change_each(|_| true, reset_at).await?;
    match (is_found.into_inner(), stranger.into_inner()) {
        (true, None) => {}
        (false, None) => return Err(Problem::not_found("topic", topic)),
        (false, Some(_)) => return Err(Problem::not_found("consumer group", group)),
        (true, Some(name)) => {
            return Err(Problem::partial(format!(
                "{name} does not know the group yet. Save the group on its page, and repeat the reset."
            )));
        }
    }
    let fields = [("name", group), ("topic", topic), ("done", "reset")];
    Ok(done("/group", &fields))
}
