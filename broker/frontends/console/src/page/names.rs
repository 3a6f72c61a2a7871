//! Asks all broker names of the cluster, on behalf of the visitor, and says which have not answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use axum::http::StatusCode;
use futures::future::join_all;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo, ConsumerConnection, GroupTotals, TopicSelection, TopicTotals},
    request,
};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{Console, Problem, requests};
use crate::{
    access::Recipient,
    overview::Overview,
    read::{shows_group, shows_topic},
};

/// Most other broker names that are asked. A RaftCluster has no more.
const NAMES_MAX: usize = 32;
/// Longest wait for what only the own leader knows. A page is shown without it.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// The broker names of the cluster.
#[derive(Debug, Default)]
pub(super) struct Names {
    pub own: String,
    /// The addresses of their members, the leader's first. A name that is down has none.
    pub others: BTreeMap<String, Vec<String>>,
    /// Those that share a catalog with this one.
    pub(crate) in_catalog: Vec<String>,
    /// Why the list may be incomplete.
    pub notes: Vec<String>,
}

/// The answers of the broker names that have the subject.
#[derive(Debug)]
pub(super) struct Gathered<T> {
    pub answers: Vec<(String, T)>,
    /// What is missing, and why.
    pub notes: Vec<String>,
    /// Whether the cluster has other names than the own one.
    pub(crate) has_several: bool,
}

impl Names {
    pub(super) async fn of(console: &Console) -> Self {
        let (access, settings) = (console.access(), console.access().settings());
        let (listed, known) = tokio::join!(
            access.ask_name_servers(RemotingCommand::request(
                RequestCode::GET_BROKER_CLUSTER_INFO
            )),
            access.call(
                Recipient::Usual,
                RemotingCommand::request(RequestCode::RAFTMQ_LIST_NAMES)
            )
        );
        let (mut names, known) = (
            Self::default(),
            known.map(|known| known.ext_fields).unwrap_or_default(),
        );
        let words = |field| known.text(field).split_whitespace().map(str::to_owned);
        names
            .others
            .extend(words("brokerNames").map(|name| (name, Vec::new())));
        names.in_catalog.extend(words("catalogNames"));
        let tables = listed
            .iter()
            .filter_map(|(_, answer)| body::decode::<ClusterInfo>(&answer.as_ref()?.body).ok());
        let tables = Vec::from_iter(tables);
        if tables.is_empty() && !listed.is_empty() {
            let note = "No name server answers, so other broker names may be missing.";
            names.notes.push(note.to_owned());
        }
        for (name, broker) in tables.into_iter().flat_map(|table| table.broker_addr_table) {
            if broker.cluster == settings.cluster && !broker.is_send_only() {
                let addresses = names.others.entry(name).or_default();
                let new = broker
                    .broker_addrs
                    .into_values()
                    .filter(|one| !addresses.contains(one));
                addresses.extend(Vec::from_iter(new));
            }
        }
        names.others.remove(&settings.broker);
        while names.others.len() > NAMES_MAX {
            let left_out = names
                .others
                .pop_last()
                .map(|(name, _)| name)
                .unwrap_or_default();
            names.notes.push(format!(
                "{left_out} is not included: there are too many broker names."
            ));
        }
        names.own = settings.broker;
        names
    }

    /// Like [`Self::of`], but asks nobody if only the own name is wanted, which is the empty one.
    pub(super) async fn including(console: &Console, name: &str) -> Self {
        match name.is_empty() {
            true => Self {
                own: console.access().settings().broker,
                ..Self::default()
            },
            false => Self::of(console).await,
        }
    }

    /// Returns the own name, and then the others.
    pub(super) fn all(&self) -> impl Iterator<Item = &String> {
        [&self.own].into_iter().chain(self.others.keys())
    }

    /// Returns the answer of a broker name, whatever its code. The empty name is the own one.
    pub(super) async fn ask(
        &self,
        console: &Console,
        name: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, Problem> {
        let access = console.access();
        if name.is_empty() || name == self.own {
            return access
                .call(Recipient::Usual, request)
                .await
                .ok_or_else(requests::unanswered);
        }
        let addresses = self
            .others
            .get(name)
            .ok_or_else(|| Problem::not_found("broker name", name))?;
        // Any member answers, or passes the request on to its leader. A send that may have arrived is not repeated.
        let tries = if request.code == RequestCode::SEND_MESSAGE.0 {
            1
        } else {
            2
        };
        for address in addresses.iter().take(tries) {
            if let Some(answer) = access.ask_broker(address.clone(), request.clone()).await {
                return Ok(answer);
            }
        }
        let (status, title) = (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{name} has not answered"),
        );
        Err(match addresses.is_empty() {
            true => Problem::new(status, title, "it is down"),
            false => Problem {
                is_unanswered: true,
                ..Problem::new(status, title, "it does not answer")
            },
        })
    }

    /// Asks each name for which there is a request. Fails only if the own one denies it.
    pub(super) async fn gather<T>(
        &self,
        console: &Console,
        request_for: impl Fn(&str) -> Option<RemotingCommand>,
        decode: impl Fn(RemotingCommand) -> Option<T>,
    ) -> Result<Gathered<T>, Problem> {
        let requests = self
            .all()
            .filter_map(|name| Some((name, request_for(name)?)));
        let asked = requests
            .map(|(name, request)| async move { (name, self.ask(console, name, request).await) });
        let (mut answers, mut notes) = (Vec::new(), self.notes.clone());
        for (name, answer) in join_all(asked).await {
            let outcome = answer.map(|answer| (ResponseCode(answer.code), answer));
            let why = match outcome {
                Ok((ResponseCode::SUCCESS, answer)) => match decode(answer) {
                    Some(value) => {
                        answers.push((name.clone(), value));
                        continue;
                    }
                    None => "its answer cannot be read".to_owned(),
                },
                Ok((ResponseCode::TOPIC_NOT_EXIST | ResponseCode::QUERY_NOT_FOUND, _)) => continue,
                Ok((ResponseCode::REQUEST_CODE_NOT_SUPPORTED, _)) => {
                    "it runs RocketMQ or an earlier release".to_owned()
                }
                Ok((ResponseCode::NO_PERMISSION, answer)) if *name == self.own => {
                    return Err(Problem::denied(answer.remark.unwrap_or_default()));
                }
                Ok((_, answer)) => answer.remark.unwrap_or_default(),
                Err(problem) => problem.text,
            };
            notes.push(format!(
                "{name} is not included: {}.",
                why.trim_end_matches('.')
            ));
        }
        Ok(Gathered {
            answers,
            notes,
            has_several: !self.others.is_empty(),
        })
    }

    /// Returns the rows of the groups that the visitor may see, or of one group, under each broker name.
    pub(super) async fn group_totals(
        &self,
        console: &Console,
        group: &str,
    ) -> Result<Gathered<Vec<GroupTotals>>, Problem> {
        let request = group_request(group);
        let mut gathered = self
            .gather(console, |_| Some(request.clone()), json::<Vec<GroupTotals>>)
            .await?;
        for (_, rows) in &mut gathered.answers {
            rows.retain(|row| shows_group(console.access(), &row.name));
            for row in rows {
                row.by_topic
                    .retain(|(topic, ..)| shows_topic(console.access(), topic));
            }
        }
        Ok(gathered)
    }

    /// Returns the client ids of a group's members under all names that answer, whichever protocol they use.
    pub(super) async fn member_ids(&self, console: &Console, group: &str) -> BTreeSet<String> {
        let ask = |name: &'_ String| {
            let name = if *name == self.own {
                String::new()
            } else {
                name.clone()
            };
            async move { requests::ask_leader_of(console, self, &name, request::consumers(group)).await }
        };
        let answers = join_all(self.all().map(ask)).await.into_iter();
        let told = answers.filter_map(|answer| json::<ConsumerConnection>(answer.ok()??));
        let members = told.flat_map(|one| one.connection_set);
        members.map(|one| one.client_id).collect()
    }

    /// Returns those of the selected topics that the visitor may see, under each broker name.
    pub(super) async fn topic_totals(
        &self,
        console: &Console,
        selection: &TopicSelection,
    ) -> Result<Gathered<Vec<TopicTotals>>, Problem> {
        let request = topics_request(selection);
        let mut gathered = self
            .gather(console, |_| Some(request.clone()), json::<Vec<TopicTotals>>)
            .await?;
        for (_, rows) in &mut gathered.answers {
            rows.retain(|row| shows_topic(console.access(), &row.config.topic_name));
            for row in rows {
                row.lags
                    .retain(|(group, _)| shows_group(console.access(), group));
                row.paused
                    .retain(|group| shows_group(console.access(), group));
            }
        }
        Ok(gathered)
    }

    /// Returns a topic under each name that has it, the own first. Its queues have the progress of `group`, unless that is empty.
    pub(super) async fn topic_details(
        &self,
        console: &Console,
        topic: &str,
        group: &str,
    ) -> Result<Gathered<TopicTotals>, Problem> {
        let selection = in_detail(topic, group);
        let Gathered {
            answers,
            notes,
            has_several,
        } = self.topic_totals(console, &selection).await?;
        let answers = answers
            .into_iter()
            .filter_map(|(name, mut rows)| Some((name, rows.pop()?)));
        Ok(Gathered {
            answers: answers.collect(),
            notes,
            has_several,
        })
    }
}

pub(super) fn group_request(group: &str) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_LIST_GROUP_TOTALS).with_ext("group", group)
}

pub(super) fn topics_request(selection: &TopicSelection) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RAFTMQ_LIST_TOPIC_TOTALS)
        .with_body(body::encode(selection))
}

pub(super) fn in_detail(topic: &str, group: &str) -> TopicSelection {
    let mut selection = TopicSelection::default();
    (selection.topics, selection.in_detail) = (vec![topic.to_owned()], true);
    group.clone_into(&mut selection.group);
    selection
}

/// Returns the one row with which the own leader answers, if that is another broker. Followers know neither trends nor
/// consumers.
pub(super) async fn row_of_leader<T: DeserializeOwned>(
    console: &Console,
    overview: &Overview,
    request: RemotingCommand,
) -> Option<T> {
    overview
        .leader()
        .filter(|leader| !leader.is_here && leader.report.is_some())?;
    let answer = timeout(
        LEADER_TIMEOUT,
        console.access().call(Recipient::Leader, request),
    );
    json::<Vec<T>>(answer.await.ok()??)?.pop()
}

pub(super) fn json<T: DeserializeOwned>(answer: RemotingCommand) -> Option<T> {
    body::decode(&answer.body).ok()
}

impl Gathered<Vec<GroupTotals>> {
    /// Returns one row for each group, the largest lag first.
    pub(super) fn summed(&self) -> Vec<GroupTotals> {
        let mut sums: BTreeMap<&str, GroupTotals> = BTreeMap::new();
        for row in self.answers.iter().flat_map(|(_, rows)| rows) {
            let sum = sums.entry(&row.name).or_default();
            sum.is_exact = row.is_exact && (sum.is_exact || sum.name.is_empty());
            sum.name.clone_from(&row.name);
            sum.lag = sum.lag.saturating_add(row.lag);
            sum.dead = sum.dead.saturating_add(row.dead);
            sum.redriven = sum.redriven.saturating_add(row.redriven);
            sum.lost = sum.lost.saturating_add(row.lost);
            // A pause under one broker name counts.
            if sum.settings.is_none() || crate::text::is_paused(row) {
                sum.settings = row.settings;
            }
            if sum.lane.is_none() {
                sum.lane.clone_from(&row.lane);
            }
            sum.lanes.extend(row.lanes.iter().cloned());
            sum.lanes.sort_unstable();
            sum.lanes.dedup();
            sum.members = sum.members.max(row.members);
            sum.topics = sum.topics.max(row.topics);
            sum.is_partial |= row.is_partial || !self.notes.is_empty();
        }
        let mut rows = Vec::from_iter(sums.into_values());
        rows.sort_by_key(|row| std::cmp::Reverse(row.lag));
        rows
    }
}

/// A physical offset for each broker name, as links and forms carry it: `a:7,b:0`. A number alone is for the own name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Offsets(pub BTreeMap<String, u64>);

impl Offsets {
    pub(super) fn parse(text: &str, own: &str) -> Result<Self, Problem> {
        let words = text.split(',').filter(|word| !word.is_empty());
        words
            .map(|word| Self::one(word, own))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub(super) fn one(word: &str, own: &str) -> Result<(String, u64), Problem> {
        let (name, offset) = word.rsplit_once(':').unwrap_or((own, word));
        let offset = offset
            .parse()
            .map_err(|_| Problem::bad("The link is damaged: a position is a number."))?;
        Ok((name.to_owned(), offset))
    }

    pub(super) fn text(&self) -> String {
        Vec::from_iter(
            self.0
                .iter()
                .map(|(name, offset)| format!("{name}:{offset}")),
        )
        .join(",")
    }
}
