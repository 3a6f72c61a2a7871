//! Consumer groups: the list, and the page of one group with its members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use futures::future::join_all;
use raftmq_auth::{Action, Permission};
use raftmq_monitoring::report::Question;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{
        self, ConnectionInfo, ConsumerConnection, GroupFilters, GroupTotals, ProducerInfo,
        ProducerTableInfo, SkippedMessages, SubscriptionData, TopicTotals, TraceOutcome,
    },
    name, request,
};
use raftmq_telemetry::advice::shell_word;
use serde::Deserialize;
use tokio::time::timeout;

use super::{
    Console, Frame, Problem,
    listing::message_link,
    messages,
    names::{Gathered, Names, group_request, in_detail, json, row_of_leader, topics_request},
    render, requests, trace,
};
use crate::{
    chart::{self, Chart},
    overview::Overview,
    read::{Found, ROWS_MAX, groups::Progress, has_text, largest, page_of},
    text::{Span, Time, encoded, since},
};

/// Most members queried for their subscriptions.
const ASKED_MAX: usize = 32;
/// Timeout for these queries, so that the page does not wait for a consumer that hangs.
const ASKED_TIMEOUT: Duration = Duration::from_millis(400);

/// Timeout for the filters that a leader knows. A page is shown without them.
const FILTERS_TIMEOUT: Duration = Duration::from_millis(500);

/// Age from which the oldest message of a group is traced on its page. Unit: ms.
const STUCK_MS: u64 = 1_000;

/// Producer groups on the page.
const PRODUCER_GROUPS_MAX: usize = 50;
/// Most clients named per producer group.
const PRODUCERS_NAMED: usize = 3;

/// Connected producers by group.
type Producers = Vec<(String, Vec<ProducerInfo>)>;

/// Query of the list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListOptions {
    q: String,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "groups.html")]
struct GroupsPage {
    frame: Frame,
    q: String,
    found: Found<GroupTotals>,
    /// The broker names that are missing from the sums, and why.
    notes: Vec<String>,
    /// The largest lag, which sets the scale of the bars.
    lag_max: u64,
    /// Connected members by group; `None` if no leader responds.
    online: Option<BTreeMap<String, usize>>,
    /// Connected producers by group, or why they are unknown.
    producers: Result<Producers, String>,
}

pub(super) async fn list(
    Extension(console): Extension<Console>,
    Query(options): Query<ListOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (all_names, overview) = tokio::join!(Names::of(&console), console.overview());
    let totals = all_names.group_totals(&console, "").await?;
    let (mut all, text) = (totals.summed(), options.q.trim().to_ascii_lowercase());
    all.retain(|row| has_text(&row.name, &text));
    let lag_max = all.first().map_or(1, |first| first.lag.max(1));
    let found = page_of(all, options.page);
    let tab = ("/groups", "Consumer groups");
    let frame = Frame::new(&console, &headers, &overview, tab);
    let names = found.rows.iter().map(|row| row.name.clone()).collect();
    let page = GroupsPage {
        frame: frame.with_notice(options.done.as_deref()),
        online: online(&console, &overview, names).await,
        producers: producers(&console, &all_names, &options.q).await,
        q: options.q,
        notes: totals.notes,
        found,
        lag_max,
    };
    render(&page.frame, &page)
}

impl GroupsPage {
    /// Consumers connect only to the broker names that have their topics.
    fn members(online: &BTreeMap<String, usize>, row: &GroupTotals) -> usize {
        online.get(&row.name).copied().unwrap_or(0).max(row.members)
    }

    fn query(&self) -> String {
        format!("q={}", encoded(&self.q))
    }
}

/// Returns how many members of these groups are connected to the leader; `None` if no leader responds.
pub(super) async fn online(
    console: &Console,
    overview: &Overview,
    groups: Vec<String>,
) -> Option<BTreeMap<String, usize>> {
    let question = Question {
        // Ask for no samples.
        samples_after: u64::MAX,
        groups,
        ..Question::default()
    };
    let leader = overview.leader()?.id;
    Some(console.access().ask(leader, question).await?.group_members)
}

/// Returns the producer groups whose names contain `text`.
async fn producers(console: &Console, names: &Names, text: &str) -> Result<Producers, String> {
    if !console.access().may(Permission::cluster(Action::List)) {
        return Err("Seeing them takes the permission List on the cluster.".to_owned());
    }
    let request = RemotingCommand::request(RequestCode::GET_ALL_PRODUCER_INFO);
    let elsewhere = |name: &str| (name != names.own).then(|| request.clone());
    let (own, others) = tokio::join!(
        requests::ask_leader(console, request.clone()),
        names.gather(console, elsewhere, json::<ProducerTableInfo>)
    );
    let others = others.map(|told| told.answers).unwrap_or_default();
    let mut groups: BTreeMap<String, Vec<ProducerInfo>> = BTreeMap::new();
    for table in own?
        .and_then(json)
        .into_iter()
        .chain(others.into_iter().map(|(_, table)| table))
    {
        for (group, clients) in table.data {
            groups.entry(group).or_default().extend(clients);
        }
    }
    // A producer connects to each broker name that it sends to.
    for clients in groups.values_mut() {
        clients.sort_by(|one, other| one.client_id.cmp(&other.client_id));
        clients.dedup_by(|next, last| next.client_id == last.client_id);
    }
    let groups = groups.into_iter();
    let text = text.trim().to_ascii_lowercase();
    let shown = groups.filter(|(group, _)| has_text(group, &text));
    Ok(shown.take(PRODUCER_GROUPS_MAX).collect())
}

/// Query of a group's page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ShowOptions {
    name: String,
    topic: String,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "group.html")]
struct GroupPage {
    frame: Frame,
    name: String,
    retries: i32,
    may_consume: bool,
    /// Under all broker names.
    sum: GroupTotals,
    /// The same by broker name, if there are several.
    by_name: Vec<(String, GroupTotals)>,
    notes: Vec<String>,
    oldest: Option<Oldest>,
    topics: Found<TopicLag>,
    /// The topic whose queues are shown; empty if there is none.
    topic: String,
    /// If there are many, only those with the largest lag.
    queues: Vec<QueueRow>,
    charts: Vec<Chart>,
    queues_total: usize,
    /// Age of the oldest message that the group has not consumed.
    waiting_for: Option<Span>,
    /// `None` if no member is connected. The error says why this is unknown.
    members: Result<Option<Members>, String>,
    /// What a replay may bring, each with its broker name.
    skipped: Vec<(String, SkippedMessages)>,
    now_ms: u64,
}

/// A broker name, the progress in one of its queues, and the client id of the member that pulls from it.
type QueueRow = (String, Progress, Option<String>);

/// Lag of a group in one topic.
#[derive(Debug, Default)]
struct TopicLag {
    topic: String,
    lag: u64,
    queues: usize,
}

/// Adds up the topics of a group over the broker names, the largest lag first.
fn by_topic(totals: &Gathered<Vec<GroupTotals>>) -> Vec<TopicLag> {
    let mut sums: BTreeMap<&str, TopicLag> = BTreeMap::new();
    let rows = totals.answers.iter().flat_map(|(_, rows)| rows);
    for (topic, lag, queues) in rows.flat_map(|row| &row.by_topic) {
        let sum = sums.entry(topic).or_default();
        sum.topic.clone_from(topic);
        (sum.lag, sum.queues) = (
            sum.lag.saturating_add(*lag),
            sum.queues.saturating_add(*queues),
        );
    }
    let mut topics = Vec::from_iter(sums.into_values());
    topics.sort_by_key(|topic| std::cmp::Reverse(topic.lag));
    topics
}

impl GroupPage {
    fn message_link(&self, broker: &str, at: &u64) -> String {
        message_link(
            if broker == self.frame.settings.broker {
                ""
            } else {
                broker
            },
            *at,
        )
    }

    fn query(&self) -> String {
        format!("name={}", encoded(&self.name))
    }

    fn replay_command(&self, topic: &str) -> String {
        let (group, topic) = (shell_word(&self.name), shell_word(topic));
        format!("raftmq group reset {group} {topic} --to skipped")
    }

    fn may_change(&self) -> bool {
        self.frame.settings.may_write && !name::is_system_group(&self.name)
    }
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<ShowOptions>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let ShowOptions {
        name,
        topic,
        page,
        done,
    } = options;
    console.require(Permission::group(Action::Get, &name))?;
    if !topic.is_empty() {
        console.require(Permission::topic(Action::Get, &topic))?;
    }
    let (names, overview) = tokio::join!(Names::of(&console), console.overview());
    let totals = names.group_totals(&console, &name).await?;
    let (sum, topics) = (totals.summed().pop().unwrap_or_default(), by_topic(&totals));
    // The lists of groups leave out those of the brokers and tools.
    let own = crate::read::groups::config(console.access(), &name)
        .map(|own| (own.retry_max_times, own.consume_enable));
    let missing = || Problem::not_found_among("consumer group", &name, &totals.notes);
    let (retries, may_consume) = own.or(sum.settings).ok_or_else(missing)?;
    let topic = match topics.first() {
        Some(first) if topic.is_empty() => first.topic.clone(),
        _ => topic,
    };
    let (queues, charts) = tokio::join!(
        progress(&console, (&names, &overview), &name, &topic),
        charts(&console, (&names, &overview), &name, &totals)
    );
    let queues = queues?;
    let filters = filters(&console, &names, &name).await;
    let members = members_anywhere(&console, &names, &name, (&totals, &filters)).await;
    let each = totals.answers.iter();
    let first = each
        .filter_map(|(broker, rows)| Some((rows.first()?.oldest?, broker.as_str())))
        .min();
    let (oldest, waiting_since) = match first {
        Some(first) => (
            Oldest::of(&console, &names, &name, first).await,
            Some(Time(first.0.0)),
        ),
        None => (None, None),
    };
    let rows = totals.answers.into_iter().filter(|_| totals.has_several);
    let now_ms = console.access().now_ms();
    let frame = Frame::new(&console, &headers, &overview, ("/groups", name.clone()));
    let page = GroupPage {
        frame: frame.with_notice(done.as_deref()),
        members,
        skipped: replayable(filters),
        oldest,
        by_name: rows
            .map(|(broker, mut rows)| (broker, rows.pop().unwrap_or_default()))
            .collect(),
        notes: totals.notes,
        name,
        retries,
        may_consume,
        sum,
        topics: page_of(topics, page),
        topic,
        queues_total: queues.len(),
        queues: largest(queues, |(_, queue, _)| queue.lag()),
        charts,
        waiting_for: waiting_since.map(|oldest| since(now_ms, oldest)),
        now_ms,
    };
    render(&page.frame, &page)
}

/// By broker name, the filters of a group's members and what they have skipped.
type Filters = Vec<(String, GroupFilters)>;

/// Leaves out the broker names that do not tell. The page already notes those that do not answer.
async fn filters(console: &Console, names: &Names, group: &str) -> Filters {
    let ask = |name: &String| {
        let (name, request) = (name.clone(), request::group_filters(group));
        async move {
            let asked = requests::ask_leader_of(console, names, &name, request);
            let answer = timeout(FILTERS_TIMEOUT, asked).await.ok()?.ok()??;
            Some((name, body::decode(&answer.body).ok()?))
        }
    };
    join_all(names.all().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

fn replayable(filters: Filters) -> Vec<(String, SkippedMessages)> {
    let rows = filters.into_iter().flat_map(|(broker, told)| {
        let due = told.skipped.into_iter().filter(|one| one.replayable);
        due.map(move |one| (broker.clone(), one))
    });
    rows.take(ROWS_MAX).collect()
}

/// Asks the own leader for the members of a group, or else the other broker names that have the group.
async fn members_anywhere(
    console: &Console,
    names: &Names,
    group: &str,
    (totals, filters): (&Gathered<Vec<GroupTotals>>, &Filters),
) -> Result<Option<Members>, String> {
    let own = members(console, names, "", group, filters).await;
    if matches!(own, Ok(Some(_))) {
        return own;
    }
    let others = totals.answers.iter();
    let others = others.filter(|(broker, rows)| *broker != names.own && !rows.is_empty());
    let asked = others.map(|(broker, _)| members(console, names, broker, group, filters));
    let mut told = join_all(asked).await.into_iter();
    told.find(|one| matches!(one, Ok(Some(_)))).unwrap_or(own)
}

async fn charts(
    console: &Console,
    (names, overview): (&Names, &Overview),
    group: &str,
    totals: &Gathered<Vec<GroupTotals>>,
) -> Vec<Chart> {
    let of_leader = row_of_leader::<GroupTotals>(console, overview, group_request(group)).await;
    let trends = totals.answers.iter().filter_map(|(broker, rows)| {
        let of_leader = of_leader.as_ref().filter(|_| *broker == names.own);
        Some(&of_leader.or(rows.first())?.trend[..])
    });
    chart::trends(&Vec::from_iter(trends), console.access().now_ms())
}

/// Returns the progress of a group in each queue of a topic.
async fn progress(
    console: &Console,
    (names, overview): (&Names, &Overview),
    group: &str,
    topic: &str,
) -> Result<Vec<QueueRow>, Problem> {
    if topic.is_empty() {
        return Ok(Vec::new());
    }
    let (found, of_leader) = tokio::join!(
        names.topic_details(console, topic, group),
        row_of_leader::<TopicTotals>(console, overview, topics_request(&in_detail(topic, group)))
    );
    let (mut by_name, mut rows) = (found?.answers, Vec::new());
    by_name.sort_by(|(one, _), (other, _)| one.cmp(other));
    for (broker, totals) in &by_name {
        let of_leader = of_leader.as_ref().filter(|_| *broker == names.own);
        let mut consumers =
            BTreeMap::from_iter(of_leader.unwrap_or(totals).consumers.iter().cloned());
        let row = |queue: &body::QueueTotals| {
            (
                broker.clone(),
                (*queue).into(),
                consumers.remove(&queue.queue_id),
            )
        };
        rows.extend(totals.queues.iter().map(row));
    }
    Ok(rows)
}

/// The oldest message that a group has not finished.
struct Oldest {
    topic: String,
    /// URL of its trace.
    trace: String,
    outcomes: Vec<TraceOutcome>,
}

impl Oldest {
    /// Returns `None` unless it has waited for a while, and the visitor may read it.
    async fn of(
        console: &Console,
        names: &Names,
        group: &str,
        ((stored_ms, at), broker): ((u64, u64), &str),
    ) -> Option<Self> {
        if since(console.access().now_ms(), Time(stored_ms)).0 < STUCK_MS {
            return None;
        }
        let message = messages::find(console, names, broker, at).await.ok()?;
        let (topic, id) = trace::subject(&message);
        let (outcomes, _) = trace::outcomes(console, names, broker, (topic, &id, group)).await;
        Some(Self {
            topic: topic.to_owned(),
            trace: trace::address(&message),
            outcomes,
        })
    }
}

/// The members of a group, with data from the leader and from the clients themselves.
struct Members {
    /// The first members by client id.
    rows: Vec<MemberRow>,
    total: usize,
    /// Message model: `CLUSTERING` or `BROADCASTING`, in lower case.
    model: String,
    /// Whether subscriptions differ between members, so that some receive messages that only others want.
    is_divided: bool,
}

struct MemberRow {
    connection: ConnectionInfo,
    /// Its subscriptions, each as `topic: expression`; `None` if it did not respond.
    subscriptions: Option<Vec<String>>,
    /// Whether its subscriptions differ from those of most other members.
    is_odd: bool,
}

/// The parts of a consumer's running info (307) that are shown.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ConsumerRunningInfo {
    subscription_set: Vec<SubscriptionData>,
}

/// Asks the leader of a broker name. The empty one is the own.
async fn members(
    console: &Console,
    names: &Names,
    broker: &str,
    group: &str,
    filters: &Filters,
) -> Result<Option<Members>, String> {
    let request = request::consumers(group);
    let Some(answer) = requests::ask_leader_of(console, names, broker, request).await? else {
        return Ok(None);
    };
    let mut told: ConsumerConnection =
        body::decode(&answer.body).map_err(|error| error.to_string())?;
    let total = told.connection_set.len();
    told.connection_set.truncate(ROWS_MAX);
    let asked = told
        .connection_set
        .iter()
        .take(ASKED_MAX)
        .map(|member| async {
            // Only brokers of an earlier release, and RocketMQ, do not know what each member subscribes to.
            if announced(filters, member).is_some() {
                return None;
            }
            let request = request::consumer_info(group, &member.client_id, false);
            let answer = timeout(
                ASKED_TIMEOUT,
                requests::ask_leader_of(console, names, broker, request),
            )
            .await;
            let info: ConsumerRunningInfo = body::decode(&answer.ok()?.ok()??.body).ok()?;
            Some(subscriptions(info.subscription_set))
        });
    let mut asked = join_all(asked).await.into_iter();
    let rows = told.connection_set.into_iter().map(|connection| MemberRow {
        subscriptions: asked
            .next()
            .flatten()
            .or_else(|| announced(filters, &connection)),
        connection,
        is_odd: false,
    });
    let mut members = Members {
        rows: rows.collect(),
        total,
        model: told.message_model.to_ascii_lowercase(),
        is_divided: false,
    };
    // Members that broadcast have their own offsets, and so may have their own filters.
    if members.model != "broadcasting" {
        members.mark_odd();
    }
    Ok(Some(members))
}

/// Returns the subscriptions in the heartbeats of a member.
fn announced(filters: &Filters, member: &ConnectionInfo) -> Option<Vec<String>> {
    let mut all = filters.iter().flat_map(|(_, told)| &told.members);
    let own =
        all.find(|one| one.client_id == member.client_id && one.address == member.client_addr)?;
    let set = own.subscriptions.iter().map(|filter| SubscriptionData {
        topic: filter.topic.clone(),
        sub_string: filter.expression.clone(),
        ..SubscriptionData::default()
    });
    Some(subscriptions(set.collect())).filter(|set| !set.is_empty())
}

/// Formats a consumer's subscriptions, without the retry topic, which every consumer has.
fn subscriptions(set: Vec<SubscriptionData>) -> Vec<String> {
    let wanted = set
        .into_iter()
        .filter(|one| !name::is_retry_topic(&one.topic));
    let texts = wanted.map(|one| match one.sub_string.as_str() {
        "*" | "" => one.topic,
        expression => format!("{}: {expression}", one.topic),
    });
    texts.collect::<BTreeSet<String>>().into_iter().collect()
}

impl Members {
    fn mark_odd(&mut self) {
        let mut counts: BTreeMap<&Vec<String>, usize> = BTreeMap::new();
        for wanted in self
            .rows
            .iter()
            .filter_map(|row| row.subscriptions.as_ref())
        {
            *counts.entry(wanted).or_default() += 1;
        }
        self.is_divided = counts.len() > 1;
        let usual = counts.into_iter().max_by_key(|(_, count)| *count);
        let Some(usual) = usual.map(|(wanted, _)| wanted.clone()) else {
            return;
        };
        for row in &mut self.rows {
            row.is_odd = row
                .subscriptions
                .as_ref()
                .is_some_and(|wanted| *wanted != usual);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(wants: Option<&[(&str, &str)]>) -> MemberRow {
        let set = wants.map(|wants| {
            let wants = wants.iter().map(|(topic, expression)| SubscriptionData {
                topic: (*topic).to_owned(),
                sub_string: (*expression).to_owned(),
                ..SubscriptionData::default()
            });
            subscriptions(wants.collect())
        });
        MemberRow {
            connection: ConnectionInfo::default(),
            subscriptions: set,
            is_odd: false,
        }
    }

    #[test]
    fn the_member_that_wants_something_else_is_marked() {
        let usual: &[(&str, &str)] = &[("Orders", "*"), ("%RETRY%g", "*")];
        let other: &[(&str, &str)] = &[("Orders", "new || old")];
        let mut members = Members {
            rows: vec![
                member(Some(other)),
                member(Some(usual)),
                member(None),
                member(Some(usual)),
            ],
            total: 4,
            model: String::new(),
            is_divided: false,
        };
        members.mark_odd();
        let odd: Vec<bool> = members.rows.iter().map(|row| row.is_odd).collect();
        assert!(members.is_divided);
        assert_eq!(odd, [true, false, false, false]);
        assert_eq!(
            members.rows[0].subscriptions.as_ref().unwrap()[0],
            "Orders: new || old"
        );
    }
}
