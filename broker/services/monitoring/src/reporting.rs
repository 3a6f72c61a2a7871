//! Makes the report of this member, and fetches those of the others.

use std::{fmt::Debug, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_node::access::{Action, Authorized, Operation, Permission, ViewCluster};
use raftmq_replica::raft::ForwardError;
use raftmq_telemetry::status::RaftRole;
use tokio::time::{Instant, timeout};

use super::{
    MonitoringService,
    report::{Lag, Question, Report},
};

/// Most names in one question: twice the rows of a page.
const NAMES_MAX: usize = 100;
/// Timeout for a member's report; the console gives up sooner.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the report of a broker that is not a member yet: it must be connected to first, and may be far away.
const VISIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the response to a form waits until this follower has applied the change. It takes milliseconds, unless
/// the follower is far behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks other brokers for their reports.
pub trait ReportPeers: Debug + Send + Sync {
    /// Returns `None` if the member responds, but not with a report.
    fn report_of<'a>(
        &'a self,
        member: u64,
        question: &'a Question,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<Report>, ForwardError>>;

    /// Asks a broker that need not be a member. The error says why there is no report.
    fn report_at<'a>(
        &'a self,
        raft_address: &'a str,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Report, String>>;
}

/// Gets the report of a member, possibly this one.
#[derive(Debug)]
pub struct GetReport {
    pub member: u64,
    pub question: Question,
}

impl Operation for GetReport {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// Another member's question for the report of this one.
#[derive(Debug)]
pub struct ReportToMember {
    pub question: Question,
}

impl Operation for ReportToMember {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// Gets the report of a broker that is to be added. Not for mere viewers: it connects to an address of their choice.
#[derive(Debug)]
pub struct VisitBroker<'a> {
    pub raft_address: &'a str,
}

impl Operation for VisitBroker<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

impl MonitoringService {
    /// Returns `None` if the member does not respond in time.
    pub async fn report(self: &Arc<Self>, request: Authorized<'_, GetReport>) -> Option<Report> {
        self.ask(request.member, &request.question).await
    }

    /// Returns `None` if the disk does not respond in time.
    pub async fn report_to_member(
        self: &Arc<Self>,
        request: Authorized<'_, ReportToMember>,
    ) -> Option<Report> {
        self.answer(&request.question).await
    }

    /// The error says why there is no report.
    pub async fn visit(&self, request: Authorized<'_, VisitBroker<'_>>) -> Result<Report, String> {
        self.peers
            .report_at(request.raft_address, VISIT_TIMEOUT)
            .await
    }

    /// Waits, but only briefly, until this member has applied everything that the leader has applied now.
    pub async fn catch_up(self: &Arc<Self>, _: Authorized<'_, ViewCluster>) {
        let consensus = &self.node.consensus;
        let leader = consensus.status().borrow().leader_id;
        let caught_up = async {
            let report = self.ask(leader?, &Question::without_samples()).await?;
            consensus.until_applied(report.applied_index?).await;
            Some(())
        };
        let _ = timeout(CATCH_UP_TIMEOUT, caught_up).await;
    }

    pub(super) async fn ask(self: &Arc<Self>, member: u64, question: &Question) -> Option<Report> {
        if member == self.node.consensus.status().borrow().node_id {
            return self.answer(question).await;
        }
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let report = self
            .peers
            .report_of(member, question, deadline)
            .await
            .ok()?;
        Some(report.unwrap_or_else(|| self.without_report(member)))
    }

    /// Builds a report from Raft's status for a member that responds without one, because it runs
    /// an older release or has just started.
    fn without_report(&self, member: u64) -> Report {
        let status = self.node.consensus.status();
        let status = status.borrow();
        let leads = status.leader_id == Some(member);
        let role = if leads {
            RaftRole::Leader
        } else {
            RaftRole::Follower
        };
        Report {
            node: member,
            role: role.name().to_owned(),
            term: status.term,
            has_quorum: leads,
            ..Report::default()
        }
    }

    /// Answers a question; `None` if the disk did not report its free space in time.
    async fn answer(self: &Arc<Self>, question: &Question) -> Option<Report> {
        let most = question.busiest_topics.min(NAMES_MAX);
        let read = self.read(move |this| {
            let space = this.node.machine.log().look_at_space();
            Ok((space, this.busiest_topics(most)))
        });
        let (space, busy) = read.await.ok()?;
        let space = space.unwrap_or_default();
        let status = Arc::clone(&self.node.consensus.status().borrow());
        let log = self.node.machine.log();
        let (samples, elections) = self.history.after(question.samples_after);
        let topics = question.topics.iter().take(NAMES_MAX);
        let groups = question.groups.iter().take(NAMES_MAX);
        let now_ms = self.node.uptime_ms();
        // Not from the status, which may be older. The state counts entries from 1.
        let applied_index = self.node.machine.state().applied_index().checked_sub(1);
        Some(Report {
            node: status.node_id,
            raft_address: status.addresses.raft.clone(),
            incarnation: status.incarnation.clone(),
            role: status.role.name().to_owned(),
            term: status.term,
            applied_index,
            has_quorum: status.has_quorum,
            not_ready: status.not_ready_reason.clone(),
            lags: status
                .peers
                .iter()
                .map(|peer| Lag {
                    node: peer.id,
                    entries: peer.lag_entries,
                })
                .collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_ms: self.boot_timestamp_ms,
            disk_bytes: space.total_bytes(),
            disk_free_bytes: space.available_bytes,
            is_disk_full: !self.node.has_room_for_message(0),
            log_bytes: log.max_physical().saturating_sub(log.min_physical()),
            damaged_places: log.damage().count() as u64,
            problems: self.node.problems(),
            timers_waiting: u64::try_from(self.node.metrics.timers.waiting.get()).unwrap_or(0),
            broker_address: status.addresses.broker.clone(),
            http_address: status.addresses.http.clone(),
            samples,
            elections,
            repairs: self.history.repairs(),
            busiest_topics: busy,
            topic_rates: topics
                .map(|topic| (topic.clone(), self.stats.topic_put_tps(topic, now_ms)))
                .collect(),
            group_members: groups
                .map(|group| (group.clone(), self.sessions.member_count(group)))
                .collect(),
        })
    }

    /// Returns the topics in which most messages were stored over the last minute, with their rates.
    pub(super) fn busiest_topics(&self, most: usize) -> Vec<(String, f64)> {
        if most == 0 {
            return Vec::new();
        }
        let mut topics = Vec::new();
        let stats = &self.stats;
        stats.stored_in_topics(|topic, _| topics.push(topic.to_owned()));
        let now_ms = self.node.uptime_ms();
        let rated = topics.into_iter().map(|topic| {
            let rate = stats.topic_put_tps(&topic, now_ms);
            (topic, rate)
        });
        let mut busy: Vec<(String, f64)> = rated.filter(|(_, rate)| *rate > 0.0).collect();
        busy.sort_by(|one, other| other.1.total_cmp(&one.1));
        busy.truncate(most);
        busy
    }
}
