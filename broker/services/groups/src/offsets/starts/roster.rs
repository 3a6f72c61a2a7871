//! The other broker names that this one has met. Name servers forget a name that is down, and so would a new leader, so
//! they are in the key-value table. A record stays until that name's messages have expired and no start from it is adopted.

use std::collections::BTreeMap;

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::Error,
    names::records::roster::{Met, NAMESPACE, parse, recorded},
};
use raftmq_state::{Command, catalog::Kind};

use super::Starts;
use crate::offsets::OffsetService;

const NAMES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 127;
/// How often the time of a name is renewed within the life of a message.
const RENEWALS: u64 = 8;

impl Starts {
    /// Notes a contact. Returns whether it is news. A name stays drained for as long as it `is_closed`: a new leader of it
    /// takes a while to find that out again.
    pub(super) fn meet(&self, name: &str, is_retiring: bool, is_closed: bool) -> bool {
        let was_retiring = || self.roster().get(name).is_some_and(|met| met.is_retiring);
        let is_retiring = is_retiring || is_closed && was_retiring();
        let (at_ms, met) = (self.node.clock.now_ms(), &mut self.known().met);
        let has_room =
            met.contains_key(name) || met.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX;
        let is_news = |before: Met| before.is_retiring != is_retiring;
        has_room
            && met
                .insert(name.to_owned(), Met { at_ms, is_retiring })
                .is_none_or(is_news)
    }

    /// Whether a name was set up anew, restored or recovered since it was recorded.
    pub(super) fn has_other_log(&self, name: &str, formation: &str) -> bool {
        let state = self.node.machine.state();
        recorded(&state, name).is_some_and(|(_, former)| !former.is_empty() && former != formation)
    }

    /// Logs the last contact with a name, unless the table says nearly the same.
    pub(super) async fn record(&self, name: &str, formation: Option<&str>) -> Result<(), Error> {
        let (node, met) = (&self.node, self.known().met.get(name).copied());
        let Some(met) = met else {
            return Ok(());
        };
        let fresh_ms = node.message_life_ms() / RENEWALS;
        let value = {
            let state = node.machine.state();
            let before = recorded(&state, name);
            let formation = formation
                .or(before.map(|(_, formation)| formation))
                .unwrap_or_default();
            let is_known = |(old, log): (Met, &str)| {
                let is_same =
                    old.is_retiring == met.is_retiring && met.at_ms <= old.at_ms + fresh_ms;
                log == formation && (is_same || met.at_ms < old.at_ms)
            };
            if before.is_some_and(is_known)
                || before.is_none() && state.key_values.count(NAMESPACE) >= NAMES_MAX
            {
                return Ok(());
            }
            let word = if met.is_retiring { "drained" } else { "open" };
            format!("{} {word} {formation}", met.at_ms)
        };
        let (namespace, key) = (NAMESPACE.to_owned(), name.to_owned());
        node.propose(Command::PutKv {
            namespace,
            key,
            value,
        })
        .await
        .map(drop)
    }

    /// Logs the names that have asked, and forgets those that no longer matter.
    pub(super) async fn keep_roster(&self) -> Result<(), Error> {
        let node = &self.node;
        let expired_ms = node.clock.now_ms().saturating_sub(node.message_life_ms());
        self.known().met.retain(|_, met| met.at_ms >= expired_ms);
        let names = Vec::from_iter(self.known().met.keys().cloned());
        for name in &names {
            self.record(name, None).await?;
        }
        let old = self
            .roster()
            .into_iter()
            .filter(|(_, met)| met.at_ms < expired_ms);
        let old = old.filter(|(name, _)| self.adopted_from(name).is_empty());
        // Without its record, a member that has died during its drain would count as drained.
        let is_member = |name: &str| {
            node.machine
                .state()
                .catalog
                .get(Kind::Member, name)
                .is_some()
        };
        let old = old.filter(|(name, met)| met.is_retiring || !is_member(name));
        let forget = |(key, _)| Command::DeleteKv {
            namespace: NAMESPACE.to_owned(),
            key,
        };
        node.propose_all(old.map(forget).collect()).await
    }

    fn roster(&self) -> BTreeMap<String, Met> {
        let mut all = self.known().met.clone();
        let state = self.node.machine.state();
        for (name, value) in state.key_values.iter(NAMESPACE) {
            if let Some((met, _)) = parse(value)
                && all.get(name).is_none_or(|own| own.at_ms < met.at_ms)
            {
                all.insert(name.to_owned(), met);
            }
        }
        all
    }
}

/// Asks for [`OffsetService::names_in_service`]. Name servers tell every user of broker names, too.
#[derive(Debug, Default)]
pub struct ListNames;

impl Operation for ListNames {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        []
    }
}

/// Says that a broker name is gone for good, so that nothing waits for it. That ends if it comes back.
#[derive(Debug)]
pub struct ForgetName<'a>(pub &'a str);

impl<'a> ForgetName<'a> {
    pub fn new(name: &'a str) -> Self {
        Self(name)
    }
}

impl Operation for ForgetName<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

impl OffsetService {
    pub fn list_names(&self, _: Authorized<'_, ListNames>) -> Vec<String> {
        self.names_in_service()
    }

    /// Returns whether the name was known.
    pub async fn forget_name(
        &self,
        request: Authorized<'_, ForgetName<'_>>,
    ) -> Result<bool, Error> {
        let name = request.0;
        let is_known = self.starts.roster().contains_key(name);
        if is_known {
            self.starts.meet(name, true, true);
            self.starts.record(name, None).await?;
            self.starts.wanted.notify_one();
        }
        Ok(is_known)
    }

    pub fn names_with_other_users(&self) -> Vec<String> {
        self.starts.known().with_other_users.clone()
    }

    /// Returns the other broker names that do not let this one ask for their groups.
    pub fn refusing_names(&self) -> Vec<String> {
        self.starts.known().refusing.clone()
    }

    /// Returns the other broker names whose messages may still be there, unless they were drained. One that the name
    /// servers do not list is down.
    pub fn names_in_service(&self) -> Vec<String> {
        let expired_ms = self
            .node
            .clock
            .now_ms()
            .saturating_sub(self.node.message_life_ms());
        let (roster, own) = (self.starts.roster(), self.node.config().broker_name.clone());
        // Release 0.3.0 also recorded the names under which followers take sends.
        let is_follower = |name: &str| {
            let of = name.rsplit_once('@').map(|(of, _)| of);
            of.is_some_and(|of| of == own || roster.contains_key(of))
        };
        let in_service = roster.iter().filter(|(name, met)| {
            !met.is_retiring && met.at_ms >= expired_ms && !is_follower(name)
        });
        in_service.map(|(name, _)| name.clone()).collect()
    }
}
