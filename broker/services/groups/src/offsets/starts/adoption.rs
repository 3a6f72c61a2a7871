//! The leader copies the starts under other broker names into its log, and keeps each until the consumer group has an offset
//! in every queue here. So lag and drains count the backlog of such a group, and it outlasts the other broker name.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raftmq_state::{ClaimChange, Command, Drain};
use tokio::time::{Instant, sleep, timeout};

use super::{
    ListStarts, StartList, Starts, Untold,
    plan::{self, Asked, Change},
};
use crate::offsets::OffsetService;

/// Interval between rounds, and the shortest one while a drain waits.
const INTERVAL: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Starts in one command.
const CHANGES_MAX: usize = 512;

/// The last complete answer of a name.
struct Heard {
    /// Unit: ms since 1970.
    asked_ms: u64,
    /// Its version, and that of the own topics then.
    versions: (Option<String>, u64),
    /// Whether it withdrew a start.
    has_refuted: bool,
    /// The digest of its users.
    users: Option<u32>,
}

impl Starts {
    /// Adopts starts for as long as the process runs. Idle while this node does not lead.
    pub(crate) async fn run(&self, offsets: &OffsetService) {
        let (node, mut heard, mut term) = (&self.node, BTreeMap::<String, Heard>::new(), None);
        loop {
            if !node.is_serving() || term.is_none() {
                node.metrics.set_other_broker_names(0, 0);
            }
            node.until_serving().await;
            sleep(PAUSE_MIN).await;
            if std::mem::replace(&mut term, node.serving_term()) != term {
                heard.values_mut().for_each(|last| last.versions.0 = None);
            }
            let began = Instant::now();
            let unheard = self.round(offsets, &mut heard).await;
            self.known().round = Some((began, unheard));
            // A timeout is a reason for the next round, too.
            let _ = timeout(node.until_tick(INTERVAL), self.wanted.notified()).await;
        }
    }

    /// Describes the broker names that have not reported their starts within this time, and asks them again.
    pub fn unheard_within(&self, time: Duration) -> Vec<String> {
        let unheard = match &self.known().round {
            Some((began, unheard)) if began.elapsed() <= time => unheard.clone(),
            _ => vec!["the other broker names".to_owned()],
        };
        if !unheard.is_empty() {
            self.wanted.notify_one();
        }
        unheard
    }

    /// Notes whether a drain finds nothing left. Returns whether the other names know that, so that they will not miss this one.
    pub fn tell_emptied(&self, is_emptied: bool) -> bool {
        let since = {
            let emptied = &mut self.known().emptied;
            *emptied = is_emptied.then(|| emptied.unwrap_or_else(Instant::now));
            *emptied
        };
        since.is_some_and(|since| self.unheard_within(since.elapsed()).is_empty())
    }

    async fn round(
        &self,
        offsets: &OffsetService,
        heard: &mut BTreeMap<String, Heard>,
    ) -> Vec<String> {
        let needless = plan::to_drop(&self.node.machine.state());
        // The next round tries again.
        let _ = self.propose(needless).await;
        let _ = self.forget_old_beginnings().await;
        let _ = self.keep_roster().await;
        let Some(names) = self.names().await else {
            return vec!["a name server".to_owned()];
        };
        heard.retain(|name, _| names.contains_key(name));
        self.known().listed = Some(names.clone());
        // A start that one broker name withdraws may still hold at another, which must then list its starts again.
        if heard.values().any(|last| last.has_refuted) {
            heard.values_mut().for_each(|last| last.versions.0 = None);
        }
        let down = offsets
            .names_in_service()
            .into_iter()
            .filter(|name| !names.contains_key(name));
        let mut unheard =
            Vec::from_iter(down.map(|name| format!("broker name {name}, which is down,")));
        let (down, mut refusing) = (unheard.len(), Vec::new());
        for (name, addresses) in names.iter() {
            match self
                .adopt_from(offsets, (name, addresses), heard.get(name))
                .await
            {
                Ok(now) => drop(heard.insert(name.clone(), now)),
                Err(Untold::Refused) => {
                    refusing.push(name.clone());
                    unheard.push(format!(
                        "broker name {name}, which refuses this broker's user,"
                    ));
                }
                Err(_) => unheard.push(format!("broker name {name}")),
            }
        }
        let times = heard
            .iter()
            .map(|(name, last)| (name.clone(), last.asked_ms));
        self.known().last_answers.extend(times);
        self.known().refusing = refusing;
        let own = self.users_digest();
        let differs = |last: &Heard| own.zip(last.users).is_some_and(|(own, other)| own != other);
        let others = heard.iter().filter(|(_, last)| differs(last));
        let others = Vec::from_iter(others.map(|(name, _)| name.clone()));
        self.node.metrics.set_other_broker_names(down, others.len());
        self.known().with_other_users = others;
        unheard
    }

    async fn adopt_from(
        &self,
        offsets: &OffsetService,
        (name, addresses): (&str, &[String]),
        before: Option<&Heard>,
    ) -> Result<Heard, Untold> {
        let node = &self.node;
        let (asked_ms, topics) = (node.clock.now_ms(), node.machine.state().topics.version());
        let known = before.filter(|before| before.versions.1 == topics.counter);
        let is_emptied = self.known().emptied.is_some();
        let is_closed = node.machine.state().drain() == Some(Drain::Closed);
        let mut asked = ListStarts {
            from: Some((node.config().broker_name.clone(), is_emptied && is_closed)),
            is_closed,
            known: known.and_then(|known| known.versions.0.clone()),
            ..ListStarts::default()
        };
        let booted_ms = asked_ms.saturating_sub(node.uptime_ms());
        let times = Asked {
            at_ms: asked_ms,
            previous_ms: before.map_or(booted_ms, |before| before.asked_ms),
        };
        let leaves = *offsets.commits.leaves.lock().await;
        let mut list = self.ask(addresses, &asked).await?;
        self.meet(name, list.is_retiring, list.is_closed);
        self.note_log(name, &list).await?;
        let mut now = Heard {
            asked_ms,
            has_refuted: false,
            users: list.users,
            versions: (list.version.clone(), topics.counter),
        };
        let mut unconfirmed = self.adopted_from(name);
        if asked
            .known
            .take()
            .is_some_and(|known| list.version == Some(known))
        {
            return Ok(now);
        }
        loop {
            let present_leaves = offsets.commits.leaves.lock().await;
            if *present_leaves != leaves {
                self.wanted.notify_one();
                return Err(Untold::Silent);
            }
            let changes = plan::to_adopt(&node.machine.state(), name, &list, times);
            self.propose(changes).await?;
            drop(present_leaves);
            let honoured = offsets.honour_late_starts(name, &list, asked_ms).await;
            honoured.map_err(|_| Untold::Silent)?;
            for (group, topic, _) in list.starts {
                asked.after = (group, topic);
                unconfirmed.remove(&asked.after);
            }
            if !list.has_more {
                break;
            }
            list = self.ask(addresses, &asked).await?;
        }
        unconfirmed.retain(|_| now.versions.0.is_some());
        for (group, topic) in unconfirmed {
            // If only the topic is gone there, the group is still owed the messages here.
            asked.only = Some((group.clone(), topic.clone()));
            let is_nowhere = node.machine.state().topic(&topic).is_none();
            if is_nowhere || self.ask(addresses, &asked).await?.is_refuted {
                self.propose(vec![(group, topic, None)]).await?;
                now.has_refuted = true;
            }
        }
        Ok(now)
    }

    /// Records which log a broker name has. If that is a new one, the starts from the former one stay.
    async fn note_log(&self, name: &str, list: &StartList) -> Result<(), Untold> {
        let version = list.version.as_deref();
        let formation = version.and_then(|version| version.split(' ').next());
        let Some(formation) = formation.filter(|formation| !formation.is_empty()) else {
            return Ok(());
        };
        if self.has_other_log(name, formation) {
            let changes = plan::to_disown(&self.node.machine.state(), name);
            self.propose(changes).await?;
        }
        let recorded = self.record(name, Some(formation)).await;
        recorded.map_err(|_| Untold::Silent)
    }

    pub(super) fn adopted_from(&self, name: &str) -> BTreeSet<(String, String)> {
        let state = self.node.machine.state();
        let all = state.claims.all_adopted();
        let from = all.filter(|(.., start)| start.broker_name == name);
        from.map(|(group, topic, _)| (group.to_owned(), topic.to_owned()))
            .collect()
    }

    /// If the changes do not reach the log, the broker name counts as one that has not answered.
    async fn propose(&self, changes: Vec<Change>) -> Result<(), Untold> {
        for some in changes.chunks(CHANGES_MAX) {
            let command = Command::Claim(ClaimChange::Adopt(some.to_vec()));
            if let Err(error) = self.node.propose(command).await {
                tracing::debug!(%error, "failed to store where groups began under other broker names");
                return Err(Untold::Silent);
            }
        }
        Ok(())
    }
}
