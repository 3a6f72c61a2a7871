//! Asks all brokers of the cluster how they are, at most once a second for all open pages. That runs in the background,
//! so a broker that hangs holds up a page only briefly.

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_client::{Asker, ClientError, listed_brokers, survey};
use raftmq_remoting::{RemotingCommand, RequestCode, body};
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

fn lead(access: &dyn Access) -> (u64, Option<u64>) {
    let status = access.status();
    let status = status.borrow();
    (status.term, status.leader_id)
}

impl Surveys {
    /// Renews the survey unless it is fresh. If it `is_needed`, waits until there is one that can be shown.
    pub(crate) async fn renew(self: &Arc<Self>, access: &Arc<dyn Access>, is_needed: bool) {
        let (mut newest, lead) = (self.newest.subscribe(), lead(&**access));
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
                let survey = take(&*access).await;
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

    fn began(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.began.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Judges the newest survey for a visitor; `None` if it is too old.
    pub(crate) fn view(&self, access: &dyn Access) -> Option<View> {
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

struct Relay<'a>(&'a dyn Access);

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
                _ => self.0.ask_broker(address.to_owned(), request).await,
            };
            answer.ok_or_else(|| ClientError::Connection {
                address: address.to_owned(),
                source: io::Error::other("no answer"),
            })
        })
    }
}

async fn take(access: &dyn Access) -> Survey {
    let settings = access.settings();
    let answers = access
        .ask_name_servers(RemotingCommand::request(
            RequestCode::GET_BROKER_CLUSTER_INFO,
        ))
        .await;
    let tables = answers
        .iter()
        .filter_map(|(_, answer)| body::decode(&answer.as_ref()?.body).ok());
    let tables = Vec::from_iter(tables);
    let listing = match (&answers[..], &tables[..]) {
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
    survey.add_missing_names();
    survey
}
