//! What the clients of a life share: routes, how each group consumes, and who is owed which message.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use raftmq_host::net::Net;
use raftmq_remoting::{RemotingCommand, ResponseCode, message::MessageView};

use crate::sim::{
    client::{BROKER_NAME, Client},
    history::MessageId,
    random::Random,
    trial::Report,
};

pub(super) const NAMES: [&str; 2] = [BROKER_NAME, "RaftNode01"];
pub(super) const GROUPS: usize = 3;

/// How a group consumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Stopped,
    Pull,
    Pop,
    OrderedPop,
}

impl Mode {
    pub(super) fn working(random: &mut Random) -> Self {
        [Self::Pull, Self::Pop, Self::OrderedPop][random.below(3) as usize]
    }
}

/// The route of a broker name.
#[derive(Debug, Clone)]
pub(super) struct Route {
    /// Of its leader.
    pub address: String,
    pub queues: u64,
}

/// A message that a group has neither consumed nor among its dead letters.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owed {
    pub group: usize,
    pub name: usize,
    id: MessageId,
}

impl fmt::Display for Owed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, name, id } = self;
        write!(
            formatter,
            "group {group} never got message {id} of {}",
            NAMES[*name]
        )
    }
}

#[derive(Debug)]
pub(super) struct Facts {
    pub names: [Route; 2],
    pub modes: [Mode; GROUPS],
    pub is_producing: bool,
    pub next_id: MessageId,
    /// The broker name of each acknowledged message.
    pub acknowledged: BTreeMap<MessageId, usize>,
    /// By group: what it has consumed, or what was found among its dead letters.
    settled: [BTreeSet<MessageId>; GROUPS],
    /// What administrators and consumers have done, by kind.
    done: BTreeMap<String, u64>,
    pub ordered: super::ordered::Progress,
    pub problems: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Scene {
    net: Arc<dyn Net>,
    pub name_servers: Vec<String>,
    facts: Mutex<Facts>,
}

/// Returns the body of a message, which tells its id.
pub(super) fn body_of(id: MessageId) -> Vec<u8> {
    id.to_be_bytes().repeat(24)
}

impl Scene {
    pub(super) fn new(
        net: Arc<dyn Net>,
        addresses: [String; 2],
        name_servers: Vec<String>,
    ) -> Self {
        let facts = Mutex::new(Facts {
            names: addresses.map(|address| Route { address, queues: 0 }),
            modes: [Mode::Stopped; GROUPS],
            is_producing: false,
            next_id: 0,
            acknowledged: BTreeMap::new(),
            settled: Default::default(),
            done: BTreeMap::new(),
            ordered: Default::default(),
            problems: Vec::new(),
        });
        Self {
            net,
            name_servers,
            facts,
        }
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect("a panic ends the simulation")
    }

    pub(super) fn client(&self) -> Client {
        Client::new(Arc::clone(&self.net))
    }

    /// Sends a request to the leader of a broker name; returns `None` without an answer.
    pub(super) async fn call(
        &self,
        client: &mut Client,
        name: usize,
        request: RemotingCommand,
    ) -> Option<RemotingCommand> {
        let address = self.facts().names[name].address.clone();
        client.call(&address, request).await.ok()
    }

    /// Like [`Self::call`], and returns `None` unless it has succeeded.
    pub(super) async fn ask(
        &self,
        client: &mut Client,
        name: usize,
        request: RemotingCommand,
    ) -> Option<RemotingCommand> {
        let answer = self.call(client, name, request).await;
        answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0)
    }

    pub(super) fn count(&self, what: &str) {
        *self.facts().done.entry(what.to_owned()).or_default() += 1;
    }

    /// Records that a message has reached a group or its dead letters, and checks its bytes.
    pub(super) fn settle(&self, group: usize, message: &MessageView<'_>) {
        let id = message.body().first_chunk().copied();
        let id = id.map(MessageId::from_be_bytes);
        let mut facts = self.facts();
        match id.filter(|id| *id < facts.next_id && message.body() == body_of(*id)) {
            Some(id) => drop(facts.settled[group].insert(id)),
            None => facts
                .problems
                .push(format!("D1: group {group} got a message that nobody sent")),
        }
    }

    /// Returns the first message that is owed and wanted.
    pub(super) fn owed(&self, is_wanted: impl Fn(&Owed) -> bool) -> Option<Owed> {
        let facts = self.facts();
        let all = facts.acknowledged.iter();
        let mut all =
            all.flat_map(|(&id, &name)| (0..GROUPS).map(move |group| Owed { group, name, id }));
        all.find(|owed| is_wanted(owed) && !facts.settled[owed.group].contains(&owed.id))
    }

    pub(super) fn report(&self) -> Report {
        let facts = self.facts();
        Report {
            acknowledged: facts.acknowledged.len(),
            operations: facts.settled.iter().map(BTreeSet::len).sum(),
            faults: facts.done.clone(),
            problems: facts.problems.clone(),
            ..Report::default()
        }
    }
}
