//! The page of one topic, over all broker names.

use std::collections::BTreeMap;

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    body::{GroupLoss, PERM_READ, PERM_WRITE, QueueTotals, TopicConfig, TopicTotals, TopicUsage},
    request,
};
use raftmq_state::{limits::QUEUES_PER_TOPIC_MAX, retention};
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    names::{Names, in_detail, json, row_of_leader, topics_request},
    render,
    topics::{TopicRow, add_own_rates},
};
use crate::{
    chart::{self, Chart},
    read::{Found, largest, page_of, topics::Kind},
    text::encoded,
};

/// Query of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    name: String,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "topic.html")]
struct TopicPage {
    frame: Frame,
    topic: TopicRow,
    kind: Kind,
    /// What the form shows: the configuration that one broker name has, or is on its way to.
    wanted: TopicConfig,
    by_name: Vec<(String, TopicTotals)>,
    has_several_names: bool,
    notes: Vec<String>,
    /// `None` unless every name that has the topic has told.
    usage: Option<TopicUsage>,
    queues: Found<(String, QueueTotals)>,
    /// Groups with their lag. If there are many, only those with the largest.
    groups: Vec<(String, u64)>,
    charts: Vec<Chart>,
}

/// Counts the messages that have not been deleted.
fn kept(totals: &TopicTotals) -> u64 {
    let each = totals
        .queues
        .iter()
        .map(|queue| queue.end.saturating_sub(queue.min));
    each.fold(0, u64::saturating_add)
}

/// Returns what the form of a topic shows, from the own name if that has the topic.
pub(super) fn wanted(by_name: &[(String, TopicTotals)]) -> Option<&TopicConfig> {
    let (_, first) = by_name.first()?;
    Some(first.wanted.as_ref().unwrap_or(&first.config))
}

impl TopicPage {
    fn is_paused(&self, group: &str) -> bool {
        let mut paused = self.by_name.iter().flat_map(|(_, one)| &one.paused);
        paused.any(|one| one == group)
    }

    fn kept(&self) -> u64 {
        self.by_name
            .iter()
            .map(|(_, totals)| kept(totals))
            .fold(0, u64::saturating_add)
    }

    fn is_resizing(&self) -> bool {
        self.by_name
            .iter()
            .any(|(_, totals)| totals.wanted.is_some())
    }

    fn may_change(&self) -> bool {
        self.frame.settings.may_write && self.kind != Kind::System
    }

    fn attribute(&self, key: &str) -> &str {
        self.topic
            .config
            .attributes
            .get(key)
            .map_or("", String::as_str)
    }

    /// Returns its attributes for retention, as they are typed.
    fn retention(&self) -> String {
        let own = self
            .topic
            .config
            .attributes
            .iter()
            .filter(|(key, _)| retention::is_of_topics(key));
        Vec::from_iter(own.map(|(key, value)| format!("{key}={value}"))).join(", ")
    }

    /// Says what the groups lose with the topic, if anything.
    fn unconsumed(&self) -> Option<String> {
        let losses = self.usage.as_ref()?.losses.as_ref()?;
        (!losses.is_empty()).then(|| GroupLoss::list(losses))
    }

    fn has_perm(&self, perm: &i32) -> bool {
        self.wanted.perm & (PERM_READ | PERM_WRITE) == *perm
    }

    fn query(&self) -> String {
        format!("name={}", encoded(&self.topic.name))
    }

    /// Whether test messages can be sent to it. Retries and dead letters are written only by the broker.
    fn takes_tests(&self) -> bool {
        self.kind == Kind::Normal
    }
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let name = options.name.as_str();
    console.require(Permission::topic(Action::Get, name))?;
    let (names, overview) = tokio::join!(Names::of(&console), console.overview());
    let found = names.topic_details(&console, name, "").await?;
    let (by_name, mut rows) = (found.answers, Vec::new());
    let wanted =
        wanted(&by_name).ok_or_else(|| Problem::not_found_among("topic", name, &found.notes))?;
    let mut lags: BTreeMap<String, u64> = BTreeMap::new();
    for (broker, totals) in &by_name {
        TopicRow::add(&mut rows, totals, *broker == names.own);
        for (group, lag) in &totals.lags {
            let sum = lags.entry(group.clone()).or_default();
            *sum = sum.saturating_add(*lag);
        }
    }
    let (of_leader, usage, ()) = tokio::join!(
        row_of_leader::<TopicTotals>(&console, &overview, topics_request(&in_detail(name, ""))),
        usage(&console, &names, &by_name, overview.leader().is_some()),
        add_own_rates(&console, &overview, &mut rows)
    );
    let trends = by_name.iter().map(|(broker, totals)| {
        let of_leader = of_leader.as_ref().filter(|_| *broker == names.own);
        &of_leader.unwrap_or(totals).trend[..]
    });
    let charts = chart::trends(&Vec::from_iter(trends), console.access().now_ms());
    let queues = by_name
        .iter()
        .flat_map(|(broker, totals)| totals.queues.iter().map(|queue| (broker.clone(), *queue)));
    let mut queues = Vec::from_iter(queues);
    queues.sort_by(|(one, _), (other, _)| one.cmp(other));
    let frame = Frame::new(&console, &headers, &overview, ("/topics", name));
    let page = TopicPage {
        frame: frame.with_notice(options.done.as_deref()),
        topic: rows
            .pop()
            .ok_or_else(|| Problem::not_found("topic", name))?,
        kind: Kind::of(name, &console.access().settings()),
        wanted: wanted.clone(),
        has_several_names: found.has_several,
        notes: found.notes,
        usage,
        charts,
        queues: page_of(queues, options.page),
        groups: largest(lags.into_iter().collect(), |(_, lag)| *lag),
        by_name,
    };
    render(&page.frame, &page)
}

/// Adds up what the leaders tell about the size of a topic, and who still needs it. `is_led`: whether the own name has one.
async fn usage(
    console: &Console,
    names: &Names,
    by_name: &[(String, TopicTotals)],
    is_led: bool,
) -> Option<TopicUsage> {
    let request_for = |name: &str| {
        let (_, totals) = by_name
            .iter()
            .find(|(holder, _)| holder == name && (is_led || name != names.own))?;
        Some(request::lost_with(&totals.config.topic_name))
    };
    let told = names
        .gather(console, request_for, json::<TopicUsage>)
        .await
        .ok()?
        .answers;
    let (mut sum, is_whole) = (TopicUsage::default(), told.len() == by_name.len());
    let losses = told
        .iter()
        .flat_map(|(_, usage)| usage.losses.iter().flatten().cloned());
    sum.losses = Some(GroupLoss::summed(losses));
    for (_, usage) in told {
        sum.bytes = sum.bytes.saturating_add(usage.bytes);
        for holder in usage.holders {
            match sum
                .holders
                .iter_mut()
                .find(|known| known.name == holder.name)
            {
                Some(known) => {
                    known.messages = known.messages.saturating_add(holder.messages);
                    known.bytes = known.bytes.saturating_add(holder.bytes);
                }
                None => sum.holders.push(holder),
            }
        }
    }
    is_whole.then_some(sum)
}
