//! What a leader checks in the background, so that a question for its vitals is answered from memory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_catalog::cluster::CatalogService;
use raftmq_groups::offsets::OffsetService;
use raftmq_maintenance::archive::ArchiveService;
use raftmq_node::{in_sync::InSync, names::registry::Registry, quotas::QuotaService};
use raftmq_produce::transactions::{HangWatch, Hanging};
use raftmq_telemetry::health::{Cause, Finding, GroupTrouble, TransactionTrouble};
use tokio::time::{Instant, sleep};

use super::{MonitoringService, group_watch::GroupWatch, trends::Trends};

const INTERVAL: Duration = Duration::from_secs(5);
/// With very many groups, the pause is this many times as long as the look at them.
const REST_FACTOR: u32 = 20;
/// How long something must last that also happens in passing: while a broker registers, while a change or a release of
/// an application spreads, and while an ordered topic is resized.
const REGISTERING: Duration = Duration::from_secs(4);
pub(super) const SPREADING: Duration = Duration::from_secs(120);
const RESIZING: Duration = Duration::from_secs(900);

/// The services whose troubles a broker reports.
#[derive(Debug)]
pub struct Watched {
    pub archive: Arc<ArchiveService>,
    pub catalog: Arc<CatalogService>,
    pub offsets: Arc<OffsetService>,
    pub in_sync: Arc<InSync>,
    pub quotas: Arc<QuotaService>,
    pub registry: Arc<dyn Registry>,
}

/// The result of the last look.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    /// The term in which this node led then.
    pub term: u64,
    pub findings: Vec<Finding>,
    pub groups: Option<Vec<GroupTrouble>>,
    pub transactions: Vec<TransactionTrouble>,
}

#[derive(Debug, Default)]
pub(super) struct LastLook(Mutex<Seen>, Mutex<Trends>);

impl LastLook {
    pub(super) fn trends(&self) -> MutexGuard<'_, Trends> {
        self.1.lock()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock()
    }
}

/// Since when conditions have held without a break, by a key.
#[derive(Debug, Default)]
pub(super) struct Lasting {
    before: BTreeMap<String, Instant>,
    now: BTreeMap<String, Instant>,
}

impl Lasting {
    /// Notes that a condition holds in this look, and returns whether it has for `time`.
    pub(super) fn has_lasted(&mut self, key: String, time: Duration) -> bool {
        let since = self.before.get(&key).copied().unwrap_or_else(Instant::now);
        self.now.insert(key, since);
        since.elapsed() >= time
    }

    fn end_look(&mut self) {
        self.before = std::mem::take(&mut self.now);
    }
}

impl MonitoringService {
    /// Runs as long as the process does. Idle while this node does not lead.
    pub(super) async fn watch(&self) {
        let mut role = self.node.consensus.role();
        loop {
            let Ok(term) = role
                .wait_for(|role| role.serving)
                .await
                .map(|role| role.term)
            else {
                return;
            };
            tokio::select! {
                biased;
                _ = role.wait_for(|role| role.serving_term() != Some(term)) => {}
                () = Box::pin(self.watch_in(term)) => {}
            }
            *self.last_look.trends() = Trends::default();
            self.node.metrics.health.copies_missing.set(0);
            if role.has_changed().is_err() {
                return;
            }
        }
    }

    async fn watch_in(&self, term: u64) {
        let (node, mut groups, mut lasting) =
            (&self.node, GroupWatch::default(), Lasting::default());
        *self.last_look.lock() = Seen {
            term,
            ..Seen::default()
        };
        let mut transactions = HangWatch::default();
        loop {
            node.note_silent_voters();
            let began = Instant::now();
            if let Some(hanging) = transactions.look(node).await {
                self.last_look.lock().transactions = hanging.iter().map(trouble_of).collect();
            }
            let troubles = groups.look(node, &self.sessions).await;
            if troubles.is_some() {
                let (now_ms, lags) = (node.clock.now_ms(), std::mem::take(&mut groups.lags));
                self.last_look.trends().note(now_ms, &self.stats, &lags);
            }
            node.metrics
                .health
                .copies_missing
                .set(self.missing_copies().into());
            let rest = (began.elapsed() * REST_FACTOR).saturating_sub(INTERVAL);
            let mut of_releases = self.check_releases(&mut lasting).await;
            let of_lanes = self.check_lanes(&mut lasting).await;
            let troubles = troubles.filter(|_| of_lanes.is_some());
            of_releases.extend(of_lanes.into_iter().flatten());
            self.last_look.lock().groups =
                troubles.map(|all| all.into_iter().chain(of_releases).collect());
            let findings = self.check_cluster(&mut lasting).await;
            self.last_look.lock().findings = findings;
            lasting.end_look();
            sleep(rest.min(SPREADING) + node.until_tick(INTERVAL)).await;
        }
    }

    /// Exports at most this many paused groups, and as many backlogs, forgotten lanes and troubles of transactions. Only the leader has any.
    pub(super) fn export_watched(&self, most: usize) {
        let (node, term) = (&self.node, self.node.serving_term());
        let (hanging, forgotten) = {
            let seen = self.last_look.lock();
            let most = if term == Some(seen.term) { most } else { 0 };
            let (groups, cause) = (seen.groups.iter().flatten(), Cause::LaneForgotten.name());
            let forgotten = groups.filter(|one| one.reason == cause);
            (
                Vec::from_iter(seen.transactions.iter().take(most).cloned()),
                Vec::from_iter(forgotten.take(most).cloned()),
            )
        };
        node.metrics.set_forgotten_lanes(&forgotten);
        node.metrics.set_hanging_transactions(&hanging);
        let mut backlogs = node.backlogs.troubles();
        backlogs.truncate(if term.is_some() { most } else { 0 });
        node.metrics.set_backlogs(&backlogs);
        let paused = {
            let state = node.machine.state();
            let groups = state.groups.iter().filter(|one| !one.consume_enable);
            let groups = groups.take(if term.is_some() { most } else { 0 });
            Vec::from_iter(groups.map(|one| one.group_name.clone()))
        };
        node.metrics.set_paused_groups(&paused);
    }

    async fn check_cluster(&self, lasting: &mut Lasting) -> Vec<Finding> {
        let Watched {
            catalog,
            offsets,
            registry,
            ..
        } = &self.watched;
        let mut findings = Vec::new();
        for address in registry.missing_name_servers().await {
            if lasting.has_lasted(format!("server {address}"), REGISTERING) {
                let message = format!("name server {address} does not answer the brokers");
                findings.push(Finding::new(
                    Cause::NameServerDown,
                    message,
                    "start it, or take it out of namesrvAddr",
                ));
            }
        }
        let (trouble, resizes) = catalog.troubles();
        let advice = "`raftmq cluster catalog` shows what it waits for";
        if let Some(trouble) =
            trouble.filter(|_| lasting.has_lasted("catalog".to_owned(), SPREADING))
        {
            let message = format!("this broker name may lack changes of the catalog: {trouble}");
            findings.push(Finding::new(Cause::CatalogWaits, message, advice));
        }
        let mut slow = resizes;
        slow.retain(|topic| lasting.has_lasted(format!("topic {topic}"), RESIZING));
        if !slow.is_empty() {
            let message = format!(
                "resizes of ordered topics have waited for long: {}",
                slow.len()
            );
            findings.push(Finding::new(Cause::CatalogWaits, message, advice));
        }
        let mut names = offsets.names_with_other_users();
        names.retain(|name| lasting.has_lasted(format!("users {name}"), SPREADING));
        if !names.is_empty() {
            let message = format!(
                "the users or rules differ from those of {}",
                names.join(", ")
            );
            findings.push(Finding::new(
                Cause::UsersDiffer,
                message,
                "`raftmq user list` and `raftmq acl list` show where",
            ));
        }
        findings
    }
}

fn trouble_of(hanging: &Hanging) -> TransactionTrouble {
    let mut trouble = TransactionTrouble::new(&hanging.producer_group, &hanging.topic);
    (trouble.open, trouble.given_up) = (hanging.open, hanging.given_up);
    trouble.seconds = hanging.seconds;
    trouble
}
