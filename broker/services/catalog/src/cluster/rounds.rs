//! The leader's background work: it keeps this name's copy, its tables and its place in the catalog up to date.

use std::time::Duration;

use futures::future::join4;
use raftmq_node::{
    error::Error,
    local::{findings::Finding, startup::Stage},
};
use raftmq_state::catalog::{Intent, Kind};
use tokio::time::{Instant, sleep};

use super::{CatalogService, expiry::Idle, records};

/// Interval between looks at the own state.
const TICK: Duration = Duration::from_secs(1);
/// Interval between pulls from the owner. Only a name that has missed a push needs them.
const OWNER_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between pulls from all names.
const ALL_INTERVAL: Duration = Duration::from_secs(30);
/// For this long a new leader pulls at each tick: the other names may be starting too.
const EAGER_TIME: Duration = Duration::from_secs(10);
/// Interval between looks while a new group is being set up.
const SET_UP_POLL: Duration = Duration::from_millis(5);

/// What one leader has done so far.
#[derive(Debug, Default)]
struct Done {
    pulled: Option<Instant>,
    pulled_all: Option<Instant>,
    /// The counter of the topic table and the revision of the users up to which all are published.
    topics: Option<u64>,
    users: Option<u64>,
}

fn is_due(last: Option<Instant>, interval: Duration) -> bool {
    // Ticks are not exact.
    last.is_none_or(|last| last.elapsed() + TICK / 2 >= interval)
}

impl CatalogService {
    pub(super) async fn run_rounds(&self) {
        let (node, mut role) = (&self.node, self.node.consensus.role());
        node.startup.until(Stage::Named).await;
        loop {
            node.metrics.set_catalog_waits(false, 0);
            if role.borrow_and_update().leader.is_some() || node.config().is_slave() {
                node.startup.reach(Stage::Joined);
            }
            let Some(term) = node.serving_term() else {
                match role.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            tokio::select! {
                biased;
                ended = role.wait_for(|role| role.serving_term() != Some(term)) => {
                    if ended.is_err() {
                        return;
                    }
                }
                _ = Box::pin(join4(self.lead(), self.run_resizes(), self.run_lanes(), self.run_expiry())) => {}
            }
            self.known().lacks_name_server = false;
            self.known().waits.clear();
            self.known().idle = Idle::default();
        }
    }

    async fn lead(&self) {
        let (node, began, mut done) = (&self.node, Instant::now(), Done::default());
        let (mut changes, mut told) = (node.machine.metadata_changes(), None);
        while node.machine.is_new() {
            sleep(SET_UP_POLL).await;
        }
        loop {
            changes.borrow_and_update();
            let is_eager = began.elapsed() < EAGER_TIME;
            let trouble = self
                .round(&mut done, is_eager)
                .await
                .err()
                .map(|error| error.text);
            let is_looking = node.machine.state().catalog.intent() == Intent::Follow;
            let lacks_name_server = is_looking && !self.is_on() && self.last_listed().is_none();
            self.known().lacks_name_server = lacks_name_server;
            node.startup.reach(Stage::Joined);
            let resizes = self.known().waits.len();
            node.metrics.set_catalog_waits(trouble.is_some(), resizes);
            self.known().trouble.clone_from(&trouble);
            if !is_eager
                && std::mem::replace(&mut told, trouble.clone()) != trouble
                && let Some(trouble) = &trouble
            {
                tracing::warn!(trouble, "this broker name may not have the newest catalog");
            }
            tokio::select! {
                biased;
                () = self.wanted.notified() => done.pulled_all = None,
                _ = changes.changed(), if trouble.is_none() => {}
                () = sleep(node.until_tick(TICK)) => {}
            }
        }
    }

    async fn round(&self, done: &mut Done, is_eager: bool) -> Result<(), Error> {
        let node = &self.node;
        if node.findings.has(Finding::NameTaken) {
            return Ok(());
        }
        self.leave_original().await?;
        let mut heard = Ok(());
        if self.is_on() {
            heard = self.hear(done, is_eager).await;
        } else if node.machine.state().catalog.intent() != Intent::None {
            self.find_catalog().await?;
            (done.pulled, done.pulled_all) = (Some(Instant::now()), Some(Instant::now()));
        }
        if !self.is_on() {
            return Ok(());
        }
        self.apply().await?;
        self.keep_membership().await?;
        self.apply().await?;
        node.startup.reach(Stage::Joined);
        self.publish_own(done).await?;
        self.apply_rest().await?;
        heard
    }

    /// Pulls what is due. Fails while the owner is not heard.
    async fn hear(&self, done: &mut Done, is_eager: bool) -> Result<(), Error> {
        let (is_alone, is_resizing) = {
            let state = self.node.machine.state();
            let mut members = state.catalog.all(Kind::Member);
            (
                members.all(|one| one.name == self.name),
                state.catalog.is_resizing(),
            )
        };
        if is_alone && self.is_owner() {
            self.node.startup.reach(Stage::Joined);
        }
        let has_trouble = self.known().trouble.is_some();
        let interval = if is_eager || is_resizing || has_trouble {
            TICK
        } else {
            OWNER_INTERVAL
        };
        let mut heard = Ok(());
        if has_trouble || is_due(done.pulled, interval) {
            heard = self.reach_owner().await.map(drop);
            done.pulled = Some(Instant::now());
        }
        if heard.is_ok() && self.node.startup.is_before(Stage::Informed) {
            // Clients wait, and the owner has told all that matters.
            return heard;
        }
        let is_short = || {
            let owner = records::owner(&self.node.machine.state());
            is_alone || owner.is_some_and(|(_, owner)| owner.name == self.name)
        };
        let interval = match (is_eager && (heard.is_err() || is_short()), &heard) {
            (true, _) => TICK,
            (false, Err(_)) => OWNER_INTERVAL,
            (false, Ok(())) => ALL_INTERVAL,
        };
        if is_due(done.pulled_all, interval) {
            self.pull_all().await;
            done.pulled_all = Some(Instant::now());
        }
        heard.map_err(|error| {
            let text = error.text.trim_start_matches(super::change::UNCHANGED);
            Error::new(error.cause, text.split(';').next().unwrap_or(text))
        })
    }

    /// Publishes the topics that sends have created, and the users of the configuration.
    async fn publish_own(&self, done: &mut Done) -> Result<(), Error> {
        let machine = &self.node.machine;
        let (newest, changed) = machine.topics_changed_after(done.topics.unwrap_or(0));
        if done.topics != Some(newest) {
            self.publish_topics(changed.filter(|_| done.topics.is_some()), false)
                .await?;
            done.topics = Some(newest);
        }
        let revision = machine.user_revision();
        if done.users != Some(revision) && !self.node.was_restored() {
            self.publish_users().await?;
            done.users = Some(revision);
        }
        Ok(())
    }
}
