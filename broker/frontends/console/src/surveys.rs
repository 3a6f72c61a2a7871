//! Asks all brokers of the cluster how they are, at most once a second for all open pages. That runs in the background,
//! so a broker that hangs holds up a page only briefly.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_client::{Asker, ClientError, listed_brokers, names_by_server, survey};
use raftmq_monitoring::report::Sample;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, ClusterInfo},
};
use raftmq_telemetry::health::{Contact, Listing, NameSurvey, Survey, View, judge};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    access::{Access, Recipient},
    overview::FRESH,
    read::{shows_group, shows_topic},
};

/// Age up to which a survey is shown while the next one is under way.
const SHOWN_MAX: Duration = Duration::from_secs(6);
/// How long pages wait for a survey that they can do without, and for one that they need.
const BRIEF_WAIT: Duration = Duration::from_millis(500);
const LONG_WAIT: Duration = Duration::from_secs(8);
/// Stand for the addresses of this broker and of its leader, which need no name server.
const HERE: &str = "this broker";
const LEADER: &str = "the leader";

#[derive(Debug)]
struct Taken {
    ended: Instant,
    /// The term and the leader that this broker knew when the survey began.
    lead: (u64, Option<u64>),
    survey: Survey,
}

#[derive(Debug, Default)]
pub(crate) struct Surveys {
    newest: watch::Sender<Option<Taken>>,
    /// When the survey began that is under way.
    began: Mutex<Option<Instant>>,
}

fn lead(access: &Access) -> (u64, Option<u64>) {
    let status = access.status();
    let status = status.borrow();
    (status.term, status.leader_id)
}

impl Surveys {
    /// Renews the survey unless it is fresh. If it `is_needed`, waits until there is one that can be shown.
    pub(crate) async fn renew(self: &Arc<Self>, access: &Arc<Access>, is_needed: bool) {
        let (mut newest, lead) = (self.newest.subscribe(), lead(access));
        let known = newest
            .borrow_and_update()
            .as_ref()
            .map(|taken| (taken.ended.elapsed(), taken.lead));
        if known.is_some_and(|(age, known)| age < FRESH && known == lead) {
            return;
        }
        let began = *self.began().get_or_insert_with(|| {
            let (this, access) = (Arc::clone(self), Arc::clone(access));
            tokio::spawn(async move {
                let survey = take(&access).await;
                let (mut began, ended) = (this.began(), Instant::now());
                this.newest.send_replace(Some(Taken {
                    ended,
                    lead,
                    survey,
                }));
                *began = None;
            });
            Instant::now()
        });
        let has_other =
            known.is_some_and(|(age, known)| age + BRIEF_WAIT < SHOWN_MAX && known == lead);
        let wait = if is_needed && !has_other {
            LONG_WAIT
        } else {
            BRIEF_WAIT
        };
        let _ = timeout_at(began + wait, newest.changed()).await;
    }

    fn began(&self) -> parking_lot::MutexGuard<'_, Option<Instant>> {
        self.began.lock()
    }

    /// Adds the activity of the other broker names to that of the own. Latencies are those of the slowest name.
    pub(crate) fn add_samples(&self, own: &str, samples: &mut BTreeMap<u64, Sample>) {
        let newest = self.newest.borrow();
        let names = newest.iter().flat_map(|taken| &taken.survey.names);
        for name in names.filter(|name| name.name != own) {
            // A member may be listed under two addresses.
            let told = name.contacts.iter().flat_map(|contact| &contact.vitals);
            let members = BTreeMap::from_iter(told.map(|vitals| (vitals.node_id, &vitals.samples)));
            for [at, stored, pulled, p50_us, p99_us] in members.into_values().flatten().copied() {
                let sum = samples.entry(at).or_default();
                (sum.stored, sum.pulled) = (
                    sum.stored.saturating_add(stored),
                    sum.pulled.saturating_add(pulled),
                );
                (sum.p50_us, sum.p99_us) = (sum.p50_us.max(p50_us), sum.p99_us.max(p99_us));
            }
        }
    }

    /// Judges the newest survey for a visitor; `None` if it is too old.
    pub(crate) fn view(&self, access: &Access) -> Option<View> {
        let mut survey = {
            let newest = self.newest.borrow();
            let taken = newest
                .as_ref()
                .filter(|taken| taken.ended.elapsed() < SHOWN_MAX)?;
            taken.survey.clone()
        };
        survey.hide(
            |group| shows_group(access, group),
            |topic| shows_topic(access, topic),
        );
        Some(judge(&survey))
    }
}

struct Relay<'a>(&'a Access);

impl Asker for Relay<'_> {
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: RemotingCommand,
    ) -> BoxFuture<'a, Result<RemotingCommand, ClientError>> {
        Box::pin(async move {
            let answer = match address {
                HERE => self.0.call(Recipient::Usual, request).await,
                LEADER => self.0.call(Recipient::Leader, request).await,
                _ => {
                    self.0
                        .ask_broker(address.to_owned(), request.with_ext("samples", true))
                        .await
                }
            };
            answer.ok_or_else(|| ClientError::Connection {
                address: address.to_owned(),
                source: io::Error::other("no answer"),
            })
        })
    }
}

async fn take(access: &Access) -> Survey {
    let settings = access.settings();
    let answers = access
        .ask_name_servers(RemotingCommand::request(
            RequestCode::GET_BROKER_CLUSTER_INFO,
        ))
        .await;
    let table = |answer: Option<RemotingCommand>| body::decode::<ClusterInfo>(&answer?.body).ok();
    let answers = Vec::from_iter(
        answers
            .into_iter()
            .map(|(address, answer)| (address, table(answer))),
    );
    let name_servers = names_by_server(&answers);
    let tables = Vec::from_iter(answers.into_iter().filter_map(|(_, table)| table));
    let listing = match (&name_servers[..], &tables[..]) {
        ([], _) => Listing::NotAsked,
        (_, []) => Listing::Silent(format!("asked by {}", settings.broker)),
        _ => Listing::Known,
    };
    let mut names = listed_brokers(tables);
    names.retain(|name| name.cluster == settings.cluster);
    if names.iter().all(|name| name.name != settings.broker) {
        names.push(NameSurvey::new(
            &settings.cluster,
            &settings.broker,
            Vec::new(),
        ));
    }
    for own in names.iter_mut().filter(|name| name.name == settings.broker) {
        own.contacts.extend([HERE, LEADER].map(|address| {
            let mut contact = Contact::default();
            (contact.address, contact.is_detour) = (address.to_owned(), true);
            contact
        }));
    }
    survey(&Relay(access), &mut names).await;
    let mut survey = Survey::new(listing, names);
    survey.name_servers = name_servers;
    survey.asker = Some((settings.broker, access.status().borrow().node_id));
    survey.add_missing_names();
    survey
}
