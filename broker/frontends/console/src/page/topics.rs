//! The list of the topics of all broker names, and test messages.

use std::collections::BTreeSet;

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_monitoring::report::Question;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, TopicConfig, TopicList, TopicSelection, TopicTotals},
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, Properties},
};
use raftmq_state::limits::QUEUES_PER_TOPIC_MAX;
use serde::Deserialize;

use super::{Console, Frame, Problem, done, names::Names, render, requests};
use crate::{
    guard::Change,
    overview::Overview,
    read::{
        Found,
        topics::{self, Kind},
    },
    text::{Rate, encoded},
};

/// A topic, added up over the broker names that have it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct TopicRow {
    pub name: String,
    /// That of the first name, with the queues of all.
    pub config: TopicConfig,
    /// Messages stored since the topic was created.
    pub stored: u64,
    /// Groups that consume it.
    pub groups: usize,
    /// `None` if a leader has not told.
    pub rate: Option<Rate>,
    is_here: bool,
}

impl TopicRow {
    /// Adds what one name has told. The rate of the own name is left to [`add_own_rates`].
    pub(super) fn add(rows: &mut Vec<Self>, totals: &TopicTotals, is_here: bool) {
        let (config, rate) = (&totals.config, if is_here { 0.0 } else { totals.rate });
        let Some(row) = rows.iter_mut().find(|row| row.name == config.topic_name) else {
            return rows.push(Self {
                name: config.topic_name.clone(),
                config: config.clone(),
                stored: totals.stored,
                groups: totals.groups,
                rate: Some(Rate(rate)),
                is_here,
            });
        };
        row.config.read_queue_nums = row
            .config
            .read_queue_nums
            .saturating_add(config.read_queue_nums);
        row.config.write_queue_nums = row
            .config
            .write_queue_nums
            .saturating_add(config.write_queue_nums);
        (row.stored, row.groups) = (
            row.stored.saturating_add(totals.stored),
            row.groups.max(totals.groups),
        );
        (row.rate, row.is_here) = (
            row.rate.map(|sum| Rate(sum.0 + rate)),
            row.is_here || is_here,
        );
    }
}

/// Query of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListOptions {
    q: String,
    kind: Kind,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "topics.html")]
struct TopicsPage {
    frame: Frame,
    q: String,
    kind: Kind,
    counts: [usize; 4],
    found: Found<TopicRow>,
    /// The broker names that are missing from the sums, and why.
    notes: Vec<String>,
}

/// Tab for the topics of one kind.
struct KindTab {
    path: &'static str,
    name: &'static str,
    topics: usize,
    is_current: bool,
}

impl TopicsPage {
    fn kinds(&self) -> impl Iterator<Item = KindTab> {
        let counted = Kind::ALL.iter().zip(self.counts);
        counted.map(|((kind, path, name), topics)| KindTab {
            path,
            name,
            topics,
            is_current: *kind == self.kind,
        })
    }

    fn query(&self) -> String {
        format!("kind={}&q={}", self.kind_path(), encoded(&self.q))
    }

    fn kind_path(&self) -> &'static str {
        Kind::ALL[self.kind as usize].1
    }
}

pub(super) async fn list(
    Extension(console): Extension<Console>,
    Query(options): Query<ListOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let ListOptions {
        q,
        kind,
        page,
        done,
    } = options;
    let (names, overview) = tokio::join!(Names::of(&console), console.overview());
    let (elsewhere, text) = (listed_topics(&console, &names).await, q.clone());
    let read = console.read(move |access| topics::list(access, elsewhere, (kind, &text), page));
    let (
        Found {
            rows: shown,
            total,
            page,
        },
        counts,
    ) = read.await?;
    let (mut selection, mut rows) = (TopicSelection::default(), Vec::new());
    selection.topics = shown;
    let told = names.topic_totals(&console, &selection).await?;
    for (name, topics) in &told.answers {
        for totals in topics {
            TopicRow::add(&mut rows, totals, *name == names.own);
        }
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    add_own_rates(&console, &overview, &mut rows).await;
    let page = TopicsPage {
        frame: Frame::new(&console, &headers, &overview, ("/topics", "Topics"))
            .with_notice(done.as_deref()),
        found: Found { rows, total, page },
        notes: told.notes,
        q,
        kind,
        counts,
    };
    render(&page.frame, &page)
}

/// Returns the topics that the name servers list for the cluster, if it has other broker names.
async fn listed_topics(console: &Console, names: &Names) -> BTreeSet<String> {
    if names.others.is_empty() {
        return BTreeSet::new();
    }
    let request = RemotingCommand::request(RequestCode::GET_TOPICS_BY_CLUSTER)
        .with_ext("cluster", console.access().settings().cluster);
    let answers = console.access().ask_name_servers(request).await.into_iter();
    let lists = answers.filter_map(|(_, answer)| body::decode::<TopicList>(&answer?.body).ok());
    // Each broker name has a system topic of its own name.
    let topics = lists.flat_map(|list| list.topic_list);
    topics
        .filter(|topic| !names.others.contains_key(topic))
        .collect()
}

/// Adds the store rates of the own name, which only its leader knows.
pub(super) async fn add_own_rates(console: &Console, overview: &Overview, rows: &mut [TopicRow]) {
    let question = Question {
        topics: rows.iter().map(|row| row.name.clone()).collect(),
        ..Question::without_samples()
    };
    let report = match overview.leader() {
        Some(leader) => console.access().ask(leader.id, question).await,
        None => None,
    };
    for row in rows.iter_mut().filter(|row| row.is_here) {
        let own = report
            .as_ref()
            .map(|report| report.topic_rates.get(&row.name).copied().unwrap_or(0.0));
        row.rate = row.rate.zip(own).map(|(others, own)| Rate(others.0 + own));
    }
}

/// Form for a test message.
#[derive(Debug, Deserialize)]
pub(super) struct Send {
    name: String,
    #[serde(default)]
    tags: String,
    #[serde(default)]
    keys: String,
    #[serde(default)]
    body: String,
}

pub(super) async fn send(
    Extension(console): Extension<Console>,
    Change(form): Change<Send>,
) -> Result<Response, Problem> {
    let mut properties = Properties::new();
    for (name, value) in [(PROPERTY_TAGS, &form.tags), (PROPERTY_KEYS, &form.keys)] {
        let value = value.trim();
        // Some control characters separate properties.
        if value.contains(char::is_control) {
            return Err(Problem::bad(
                "Tags and keys cannot contain control characters, such as a tab.",
            ));
        }
        if !value.is_empty() {
            properties.set(name, value);
        }
    }
    // Browsers submit line breaks as CRLF.
    let body = form.body.replace("\r\n", "\n");
    let now_ms = console.access().now_ms();
    let request = super::resend::send_request(&form.name, &properties, (0, now_ms), body.into());
    let mut names = Names::including(&console, "").await;
    let mut broker = String::new();
    if topics::config(console.access(), &form.name).is_none() {
        names = Names::of(&console).await;
        let holders = names.topic_details(&console, &form.name, "").await?.answers;
        broker = holders
            .into_iter()
            .next()
            .map(|(name, _)| name)
            .unwrap_or_default();
    }
    requests::change_at(&console, &names, &broker, request).await?;
    Ok(done("/topic", &[("name", &form.name), ("done", "sent")]))
}
