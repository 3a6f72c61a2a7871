//! What people are told about the catalog.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use raftmq_node::{
    error::Error,
    names::{
        layout::{Absence, absence},
        registry::exchange::{Exchange, Exchanged, Standing},
    },
};
use raftmq_remoting::body::{CatalogAnswer, CatalogName, ResizeStatus};
use raftmq_state::{
    State,
    catalog::{Kind, Phase},
};

use super::{
    CatalogService,
    members::no_name_server,
    records::{self, Members},
    resize::Resize,
    topics::TopicRecord,
};

/// Most topics in each list.
const TOPICS_MAX: usize = 1_000;

type Waits = Result<BTreeMap<String, Vec<String>>, Error>;

fn resize_status(
    state: &State,
    members: &Members,
    topic: &str,
    waits: &Waits,
) -> Option<ResizeStatus> {
    let (mut status, resize) = (ResizeStatus::default(), Resize::of(state, members, topic));
    topic.clone_into(&mut status.topic);
    status
        .queues
        .clone_from(&state.catalog.layout(topic)?.queues);
    let phase = match resize.as_ref().map(|resize| resize.layout.phase) {
        None => ResizeStatus::DONE,
        Some(Phase::Sealed) => "sealed",
        Some(Phase::Switched) => "switched",
        Some(_) => "preparing",
    };
    phase.clone_into(&mut status.phase);
    status.waits_for = match (waits, &resize) {
        (_, None) => Vec::new(),
        (Ok(waits), _) => waits.get(topic).cloned().unwrap_or_default(),
        (Err(_), _) => vec!["the owner of the catalog".to_owned()],
    };
    status.wanted = resize.map_or_else(|| status.queues.clone(), |resize| resize.wanted);
    Some(status)
}

fn name_status(
    name: &str,
    absence: Absence,
    answer: Result<Exchanged, Error>,
    digest: u64,
) -> CatalogName {
    let mut status = CatalogName::default();
    name.clone_into(&mut status.name);
    let state = match (&answer, absence) {
        (Err(_), Absence::Drained) => "drained",
        (Err(_), _) => "unreachable",
        (Ok(answer), _) if matches!(answer.standing, Standing::Off | Standing::Unable) => "outside",
        (Ok(answer), Absence::Awaited | Absence::Drained) if answer.standing == Standing::On => {
            status.revision = Some(answer.number);
            if answer.digest == digest {
                "current"
            } else {
                "behind"
            }
        }
        (Ok(_), _) => "joining",
    };
    state.clone_into(&mut status.state);
    status.problem = match answer {
        Ok(answer) => answer.trouble,
        Err(_) if state == "drained" => None,
        Err(error) => Some(error.text),
    };
    status
}

impl CatalogService {
    /// Pulls from the owner, which also tells what its resizes wait for.
    async fn waits(&self) -> Waits {
        let Some((_, owner)) = records::owner(&self.node.machine.state()) else {
            return Ok(BTreeMap::new());
        };
        let asked = Exchange {
            wants_waits: true,
            ..Exchange::default()
        };
        Ok(self.pull(&owner.name, asked).await?.waits)
    }

    /// Returns `None` for a topic without a layout.
    pub(super) async fn resize_of(&self, topic: &str) -> Option<ResizeStatus> {
        self.node.machine.state().catalog.layout(topic)?;
        let waits = self.waits().await;
        let state = self.node.machine.state();
        resize_status(&state, &records::members(&state), topic, &waits)
    }

    pub(super) async fn status(&self, answer: &mut CatalogAnswer) -> Result<(), Error> {
        let listed = self.list_names().await.ok_or_else(no_name_server)?;
        let members = records::members(&self.node.machine.state());
        let names = BTreeSet::from_iter(listed.keys().chain(members.keys()).chain([&self.name]));
        let looks = join_all(names.iter().map(|name| self.ask(name, Exchange::default())));
        let (waits, looks) = futures::future::join(self.waits(), looks).await;
        let state = self.node.machine.state();
        let looks = names.into_iter().zip(looks);
        let digest = state.catalog.digest();
        answer.names = looks
            .map(|(name, look)| name_status(name, absence(&state, name), look, digest))
            .collect();
        let resizes = state.catalog.all(Kind::Layout);
        let resizes =
            resizes.filter_map(|record| resize_status(&state, &members, &record.name, &waits));
        answer.resizes = resizes
            .filter(|one| one.phase != ResizeStatus::DONE)
            .take(TOPICS_MAX)
            .collect();
        let quotas = state.catalog.all(Kind::Quota);
        answer.quotas = quotas
            .map(|record| (record.name.clone(), record.value.clone()))
            .collect();
        let is_partial = |topic: &&String| {
            let record = records::read(&state, Kind::Topic, topic).filter(TopicRecord::is_live);
            let lacks = |record: TopicRecord| {
                members
                    .iter()
                    .any(|(name, member)| !member.is_draining && record.place(name).is_none())
            };
            record.is_some_and(lacks)
        };
        let topics = state
            .catalog
            .all(Kind::Topic)
            .map(|record| &record.name)
            .filter(|_| members.len() > 1);
        answer.partial_topics = topics
            .filter(is_partial)
            .take(TOPICS_MAX)
            .cloned()
            .collect();
        Ok(())
    }
}
