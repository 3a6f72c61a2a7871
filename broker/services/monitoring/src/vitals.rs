//! Tells how this broker is, for the view of the cluster. It waits for no disk and no other broker.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use raftmq_node::{
    access::{Authorized, ViewCluster},
    local::losses::Waiter,
};
use raftmq_remoting::version;
use raftmq_telemetry::{
    health::{Cause, Entrance, Finding, Verdict, Vitals, Waiting},
    human::span,
    problem::Reason,
    status::ArchiveStatus,
};
use tokio::time::Instant;

use super::{
    MonitoringService,
    report::{Question, Report},
};

/// Lag of the archive from which it is reported. Unit: ms.
const ARCHIVE_LAG_MS: u64 = 60_000;
/// How long the complaint of a slave counts. It is repeated after each attempt to join.
const COMPLAINT_TIME: Duration = Duration::from_secs(15);

/// The broker id of the last slave that could not reach this master's port for replication, and when it said so.
#[derive(Debug, Default)]
pub(super) struct CutOffSlave(Mutex<Option<(i64, Instant)>>);

impl CutOffSlave {
    fn broker_id(&self) -> Option<i64> {
        let (broker_id, at) = (*self.0.lock())?;
        (at.elapsed() < COMPLAINT_TIME).then_some(broker_id)
    }
}

impl MonitoringService {
    /// Records that a slave reaches the port for clients, and not that for replication.
    pub fn note_cut_off_slave(&self, broker_id: i64) {
        let last = &self.cut_off_slave.0;
        *last.lock() = Some((broker_id, Instant::now()));
    }

    pub fn vitals(&self, _: Authorized<'_, ViewCluster>) -> Vitals {
        let (node, log) = (&self.node, self.read_log());
        let status = Arc::clone(&node.consensus.status().borrow());
        let (mut vitals, config) = (Vitals::from(&*status), node.config());
        vitals.has_master = !config.enable_dledger_commit_log;
        vitals.is_draining = node.machine.state().drain().is_some();
        vitals.version = Some(env!("CARGO_PKG_VERSION").to_owned());
        vitals.console = self.console_address();
        (vitals.disk_used_percent, vitals.disk_full) = (Some(log.disk_used_percent), log.disk_full);
        vitals.problems = node.problems();
        vitals.other_names = self.other_names();
        (vitals.settings, vitals.quota_troubles) =
            (config.digests(), self.watched.quotas.troubles());
        vitals.settings_in_force = config.digests_in_force();
        vitals.entrance = Some(self.entrance());
        vitals.findings = self.check_disk(&vitals, log.damaged_places);
        vitals
            .findings
            .extend(node.metrics.tls.findings(node.clock.now_ms() / 1_000));
        vitals
            .findings
            .extend(node.lost_waiters().into_iter().map(lost));
        let seen = self.last_look.lock().clone();
        if node.serving_term() == Some(seen.term) {
            vitals.group_troubles = seen.groups;
            vitals.transaction_troubles = seen.transactions;
            vitals.backlog_troubles = node.backlogs.troubles();
            if let Some(troubles) = &mut vitals.group_troubles {
                vitals.group_notes = troubles.extract_if(.., |one| one.is_note()).collect();
            }
            vitals.findings.extend(seen.findings);
            vitals
                .findings
                .extend(self.check_copies().or_else(|| self.check_slaves()));
            vitals.findings.extend(
                self.watched
                    .archive
                    .present_status()
                    .iter()
                    .flat_map(check_archive),
            );
        }
        let (totals, load) = (self.stats.summary(node.uptime_ms()), &mut vitals.load);
        (load.put_per_second, load.get_per_second) =
            (totals.put_rates[0], totals.transferred_rates[0]);
        load.put_latency99_ms =
            Some(self.history.send_times().quantile_ms(0.99)).filter(|ms| *ms > 0.0);
        (load.log_end, load.protocol) = (
            Some(log.end_physical),
            Some(version::CURRENT_NAME.to_owned()),
        );
        let mut waiting = Waiting::default();
        (waiting.delayed, waiting.popped) = (log.delayed_messages, log.popped_messages);
        waiting.transactions = log.pending_transactions;
        waiting.timers = u64::try_from(node.metrics.timers.waiting.get()).unwrap_or(0);
        vitals.waiting = Some(waiting);
        vitals
    }

    /// Like [`Self::vitals`], with the samples of the last minutes.
    pub fn vitals_with_samples(&self, asked: Authorized<'_, ViewCluster>) -> Vitals {
        let mut vitals = self.vitals(asked);
        let busy = self
            .history
            .after(0)
            .0
            .into_iter()
            .filter(|one| one.stored + one.pulled > 0);
        vitals.samples = busy
            .map(|one| [one.at, one.stored, one.pulled, one.p50_us, one.p99_us])
            .collect();
        vitals
    }

    fn entrance(&self) -> Entrance {
        let (config, mut entrance) = (self.node.config(), Entrance::default());
        entrance.access_port = config.proxy.port();
        entrance.has_access_address = config.names_access_address();
        entrance.access_address = config.proxy.access_address();
        if config.tls.mode.serves_tls() {
            let certified =
                |host: String| Some((host.clone(), self.node.metrics.tls.certifies(&host)?));
            entrance.certified = config
                .shared_hosts()
                .into_iter()
                .filter_map(certified)
                .collect();
        }
        entrance
    }

    /// Counts the brokers in sync that a `SYNC_MASTER` lacks.
    pub(super) fn missing_copies(&self) -> u32 {
        let rule = self.node.config().in_sync_rule();
        rule.map_or(0, |rule| {
            rule.wanted.saturating_sub(self.watched.in_sync.brokers())
        })
    }

    fn check_slaves(&self) -> Option<Finding> {
        let message = format!(
            "is not copied by its slave with brokerId {}, which cannot reach {}",
            self.cut_off_slave.broker_id()?,
            self.node.config().ha_address()
        );
        let advice = "open that port to the slave. If brokerIP1 forwards only the port for clients, set brokerIP2 to the \
            address by which the other brokers reach each machine";
        let mut finding = Finding::new(Cause::CopiesMissing, message, advice);
        finding.severity = Verdict::Degraded;
        Some(finding)
    }

    fn check_copies(&self) -> Option<Finding> {
        let (rule, in_sync) = (
            self.node.config().in_sync_rule()?,
            self.watched.in_sync.brokers(),
        );
        let (severity, effect) = match in_sync {
            _ if in_sync >= rule.wanted => return None,
            _ if in_sync < rule.least => (Verdict::Critical, "refuses messages".to_owned()),
            1 if rule.needs_slave && !self.node.other_members().is_empty() => (
                Verdict::Degraded,
                "answers sends with SLAVE_NOT_AVAILABLE, and refuses those of gRPC and of transactions".to_owned(),
            ),
            1 => (
                Verdict::Degraded,
                "acknowledges messages with one copy".to_owned(),
            ),
            _ => (
                Verdict::Degraded,
                format!("acknowledges messages with {in_sync} copies"),
            ),
        };
        let message = format!(
            "{effect}, because it lacks a slave in sync; inSyncReplicas is {}",
            rule.wanted
        );
        let advice = "start its slaves. `raftmq status` at a slave says why it does not follow. If brokerIP1 forwards only \
            the port for clients, set brokerIP2 to the address by which the other brokers reach each machine";
        let mut finding = Finding::new(Cause::CopiesMissing, message, advice);
        finding.severity = severity;
        Some(finding)
    }

    /// Returns what the report of another member tells, for callers that cannot reach it.
    pub async fn vitals_of(
        self: &Arc<Self>,
        _: Authorized<'_, ViewCluster>,
        member: u64,
    ) -> Option<Vitals> {
        let report = self.ask(member, &Question::without_samples()).await?;
        let damaged_places = report.damaged_places;
        let mut vitals = of_report(report);
        vitals.findings = self.check_disk(&vitals, damaged_places);
        Some(vitals)
    }

    /// Returns the other broker names that should be running.
    pub fn other_names(&self) -> Vec<String> {
        let mut names = self.watched.offsets.names_in_service();
        names.extend(self.watched.catalog.names_in_service());
        names.retain(|name| *name != self.node.config().broker_name);
        names.sort_unstable();
        names.dedup();
        names
    }

    fn check_disk(&self, vitals: &Vitals, damaged_places: u64) -> Vec<Finding> {
        let has = |reason: Reason| {
            vitals
                .problems
                .iter()
                .any(|problem| problem.reason == reason.name())
        };
        let (limit, mut findings) = (
            self.node.config().retention.clean_forcibly_ratio,
            Vec::new(),
        );
        if vitals
            .disk_used_percent
            .is_some_and(|used| u64::from(used) >= u64::from(limit))
            && !vitals.disk_full
        {
            let message = format!(
                "the disk is at least {limit} % full, so consumed messages may be deleted before they expire"
            );
            findings.push(Finding::new(
                Cause::DiskFilling,
                message,
                "free some space, enlarge the disk, or shorten the retention",
            ));
        }
        if damaged_places > 0 && !has(Reason::LogGap) && !has(Reason::IndexDamaged) {
            let advice =
                "start the members that are down, so that it can be repaired from their copies";
            findings.push(Finding::new(
                Cause::RepairFailed,
                "the log has damage that is not repaired yet",
                advice,
            ));
        }
        findings
    }
}

fn lost(kind: Waiter) -> Finding {
    let what = match kind {
        Waiter::Delayed => "delayed messages were gone when they were due",
        Waiter::Popped => "popped messages were gone when they were to be delivered again",
        Waiter::Transaction => "open transactions had lost their messages",
    };
    let advice = "they were deleted or damaged; send them again, or restore them from the archive";
    Finding::new(
        Cause::MessagesLost,
        format!("in the last hour, {what}"),
        advice,
    )
}

fn check_archive(archive: &ArchiveStatus) -> Vec<Finding> {
    let (advice, mut findings) = (
        "check the settings of the archive, the bucket, its credentials and the network",
        Vec::new(),
    );
    if !archive.problem.is_empty() {
        findings.push(Finding::new(
            Cause::ArchiveLagging,
            format!("the archive fails: {}", archive.problem),
            advice,
        ));
    } else if archive.lag_ms >= ARCHIVE_LAG_MS {
        let message = format!("the archive is {} behind", span(archive.lag_ms / 1_000));
        findings.push(Finding::new(Cause::ArchiveLagging, message, advice));
    }
    if archive.exposes_secrets {
        findings.push(Finding::new(
            Cause::ArchiveNotEncrypted,
            "whoever can read the bucket of the archive has the secrets of the users",
            "set archiveEncryptionKeyPath and replace those secrets, or accept it with archiveAllowUnencrypted=true",
        ));
    }
    if archive.gaps > 0 {
        let message = "the archive lacks a part of the log, because the disk was too full to wait for the upload";
        findings.push(Finding::new(
            Cause::ArchiveGap,
            message,
            "`raftmq backup list` shows what can be restored",
        ));
    }
    findings
}

fn of_report(report: Report) -> Vitals {
    let mut vitals = Vitals::default();
    let known = |text: String| Some(text).filter(|text| !text.is_empty());
    vitals.console = report
        .console()
        .map(|url| url.trim_start_matches("http://").to_owned());
    (vitals.node_id, vitals.term, vitals.role) = (report.node, report.term, report.role);
    (vitals.has_quorum, vitals.initialized) = (report.has_quorum, true);
    (vitals.ready, vitals.not_ready_reason) = (report.not_ready.is_none(), report.not_ready);
    (vitals.version, vitals.address) = (known(report.version), known(report.broker_address));
    let used = report.disk_bytes.saturating_sub(report.disk_free_bytes);
    let percent = used.saturating_mul(100).checked_div(report.disk_bytes);
    vitals.disk_used_percent = percent.and_then(|percent| u8::try_from(percent).ok());
    (vitals.disk_full, vitals.problems) = (report.is_disk_full, report.problems);
    vitals
}
