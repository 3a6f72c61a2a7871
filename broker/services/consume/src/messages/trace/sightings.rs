//! What only one member knows: the pulls that it has served, and the consumers that are connected to it.

use std::{collections::BTreeMap, fmt::Debug, net::SocketAddr, time::Duration};

use futures::future::BoxFuture;
use raftmq_groups::{clients::activity::Way, filter::Verdict};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    local::members::ask_each,
};
use raftmq_remoting::{body::SubscriptionData, message::MessageRecord, name};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Subject,
    copies::{Life, is_waiting},
};
use crate::messages::MessageService;

const MEMBERS_TIMEOUT: Duration = Duration::from_millis(400);
/// A group counts as present for this long after a pull or a pop. Waiting ones count while they wait.
const PRESENT_FOR: Duration = Duration::from_secs(5);
/// Most copies in a question, the newest ones.
const COPIES_MAX: usize = 256;
/// Most consumers of a group in an answer.
const CONSUMERS_MAX: usize = 256;

/// What [`MessageService`] asks of other members.
pub trait TracePeers: Debug + Send + Sync {
    /// Returns `None` if the member does not answer in time.
    fn sightings<'a>(
        &'a self,
        member: u64,
        asked: &'a AskSightings,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Sightings>>;
}

/// Another member asks for [`Sightings`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AskSightings {
    topic: String,
    groups: Vec<String>,
    copies: Vec<Place>,
}

impl Operation for AskSightings {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// A copy of a message, with what filters look at.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Place {
    address: u64,
    topic: String,
    queue_id: u32,
    offset: u64,
    properties: String,
}

/// By group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sightings(BTreeMap<String, Sighting>);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Sighting {
    pub pulls: Vec<SeenPull>,
    /// Client ids by address.
    pub consumers: BTreeMap<SocketAddr, String>,
    /// Whether the group pulls or pops the topic at present.
    pub(crate) is_reading: bool,
    /// Whether it gets what is in `%RETRY%group`.
    pub(crate) reads_retries: bool,
    pub subscription: Option<SubscriptionData>,
    /// Whether its members have different filters for a topic.
    pub is_divided: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SeenPull {
    /// Of the copy.
    pub address: u64,
    pub consumer: SocketAddr,
    /// It happened in this range. Unit: ms since 1970.
    pub(crate) first_ms: u64,
    pub last_ms: u64,
    /// Whether the filter of the pull has left the copy out.
    pub(crate) is_filtered: bool,
    /// Whether another member subscribed to it then.
    #[serde(default)]
    pub(crate) is_skipped: bool,
}

impl Sightings {
    pub(super) fn of(&self, group: &str) -> Option<&Sighting> {
        self.0.get(group)
    }

    fn add(&mut self, other: Self) {
        for (group, seen) in other.0 {
            let all = self.0.entry(group).or_default();
            all.pulls.extend(seen.pulls);
            all.pulls.sort_by_key(|pull| pull.first_ms);
            all.consumers.extend(seen.consumers);
            all.is_reading |= seen.is_reading;
            all.reads_retries |= seen.reads_retries;
            all.is_divided |= seen.is_divided;
            all.subscription = all.subscription.take().or(seen.subscription);
        }
    }
}

impl Sighting {
    /// Returns the address of a consumer, after its client id if it is still connected.
    pub(super) fn name_of(&self, consumer: SocketAddr) -> String {
        let address = match consumer.port() {
            0 => consumer.ip().to_string(),
            _ => consumer.to_string(),
        };
        match self.consumers.get(&consumer) {
            Some(id) => format!("{id} at {address}"),
            None => address,
        }
    }
}

fn canonical(address: SocketAddr) -> SocketAddr {
    (address.ip().to_canonical(), address.port()).into()
}

impl MessageService {
    pub fn sightings(&self, request: Authorized<'_, AskSightings>) -> Sightings {
        self.own_sightings(&request)
    }

    fn own_sightings(&self, asked: &AskSightings) -> Sightings {
        let (readers, topic) = (&self.sessions.activity, asked.topic.as_str());
        let of_group = |group: &String| {
            let reads = |way| readers.reads(group, topic, way, PRESENT_FOR);
            let mut seen = Sighting {
                is_reading: reads(Way::Pull) || reads(Way::Pop),
                reads_retries: reads(Way::Pop)
                    || readers.reads(group, &name::retry_topic(group), Way::Pull, PRESENT_FOR),
                ..Sighting::default()
            };
            if let Some(mut connected) = self.sessions.listed_group(group) {
                let clients = connected.clients.values().take(CONSUMERS_MAX);
                let named =
                    clients.map(|one| (canonical(one.connection.address()), one.client_id.clone()));
                (seen.consumers, seen.is_divided) = (named.collect(), connected.is_divided());
                seen.subscription = connected.subscriptions.remove(topic);
            }
            for copy in &asked.copies {
                let spans = readers.spans((group, &copy.topic, copy.queue_id), copy.offset);
                let state = self.node.machine.state();
                let queue = state
                    .topic(&copy.topic)
                    .and_then(|topic| topic.queue(copy.queue_id));
                let number = queue.map(|queue| queue.number);
                drop(state);
                for span in spans.into_iter().filter(|span| Some(span.queue) == number) {
                    let selection = span.selection.unwrap_or_default();
                    let verdict = (selection.after_read(&self.node, group, &copy.topic))
                        .judge(copy.address, &copy.properties);
                    seen.pulls.push(SeenPull {
                        address: copy.address,
                        consumer: canonical(span.consumer),
                        first_ms: span.first_ms,
                        last_ms: span.last_ms,
                        is_filtered: verdict != Verdict::Delivered,
                        is_skipped: verdict == Verdict::Skipped,
                    });
                }
            }
            (group.clone(), seen)
        };
        Sightings(asked.groups.iter().map(of_group).collect())
    }

    /// Asks all members, and notes which have not told.
    pub(super) async fn sight(
        &self,
        subject: &Subject,
        lives: &[Life],
        notes: &mut Vec<String>,
    ) -> Sightings {
        if lives.is_empty() || subject.groups.is_empty() {
            return Sightings::default();
        }
        let place = |copy: &MessageRecord| Place {
            address: copy.physical_offset,
            topic: copy.topic.clone(),
            queue_id: copy.queue_id,
            offset: copy.queue_offset,
            properties: copy.properties.as_str().to_owned(),
        };
        let returned = lives
            .iter()
            .flat_map(|life| &life.returned)
            .rev()
            .map(|(_, copy)| copy);
        let copies = lives.iter().filter_map(Life::stored).chain(returned);
        let asked = AskSightings {
            topic: subject.topic.clone(),
            groups: subject.groups.clone(),
            copies: copies
                .filter(|copy| !is_waiting(copy))
                .take(COPIES_MAX)
                .map(place)
                .collect(),
        };
        let (mut all, deadline) = (self.own_sightings(&asked), Instant::now() + MEMBERS_TIMEOUT);
        let (asked, members) = (&asked, self.node.other_members());
        let ask = |member| self.peers.sightings(member, asked, deadline);
        let answers = ask_each(&members, ask).await;
        for (_, seen) in answers.heard {
            all.add(seen);
        }
        for member in answers.silent {
            let (name, node) = (&self.node.config().broker_name, member.saturating_sub(1));
            notes.push(format!(
                "Member n{node} of {name} has not told who has pulled from it, or which consumers it sees."
            ));
        }
        all
    }
}
