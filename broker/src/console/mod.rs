//! Connects the console to its broker, and answers the consoles of the other members.

mod history;
mod report;
mod sampler;
#[cfg(test)]
pub(crate) mod tests;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_console::{Access, MemberChange, Question, Recipient, Report, Settings};
use raftmq_remoting::{RemotingCommand, body};
use raftmq_service::access::{Identity, Listener};
use raftmq_store::{StoreError, timer::TimerUnit};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use self::report::answer;
pub(crate) use self::{history::History, report::answer_question};
use crate::{
    broker::Broker,
    http::AdminOps,
    machine::Machine,
    peer::{members, membership::MEMBER_REPORT},
    raft::ForwardError,
    server::{call, call_leader},
    status::{RaftRole, RaftStatus},
};

/// Timeout for a response of the leader that a page needs.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a member's report; the console gives up sooner.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the report of a broker that is not a member yet: it must be connected to first, and may be far away.
const VISIT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the response to a form waits until this follower has applied the change. It takes milliseconds, unless
/// the follower is far behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The console's access to the broker.
pub(crate) struct ConsoleAccess {
    pub broker: Arc<Broker>,
    /// For status and metrics.
    pub admin: Arc<dyn AdminOps>,
}

impl ConsoleAccess {
    async fn question(&self, member: u64, question: &Question, limit: Duration) -> Option<Report> {
        let broker = &self.broker;
        if member == broker.consensus().status().borrow().node_id {
            return answer(broker, question).await;
        }
        let request = RemotingCommand::request(MEMBER_REPORT).with_body(body::encode(question));
        let asked = broker.consensus().ask_member(
            member,
            (broker.node.store_host, &request),
            Instant::now() + limit,
        );
        match asked.await {
            Ok(Some(answer)) => match body::decode(&answer.body) {
                Ok(report) => Some(report),
                Err(_) => Some(self.without_report(member)),
            },
            Err(ForwardError::NotLeader) => Some(self.without_report(member)),
            _ => None,
        }
    }

    /// Builds a report from Raft's status for a member that responds without one, because it runs
    /// an older release or has just started.
    fn without_report(&self, member: u64) -> Report {
        let status = self.broker.consensus().status();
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
}

impl Access for ConsoleAccess {
    fn settings(&self) -> Settings {
        let config = self.broker.config();
        let clients = &config.addresses;
        let leader_service = clients.leader_service_address.as_deref();
        let leader_service = leader_service.and_then(|address| address.rsplit_once(':'));
        let own = leader_service.map(|(host, _)| host).into_iter();
        let own = own.chain([clients.broker_ip1.as_str()]).map(str::to_owned);
        Settings {
            cluster: config.cluster_name.clone(),
            broker: config.broker_name.clone(),
            may_write: config.console_write_enable,
            hosts: own.chain(config.console_hosts.iter().cloned()).collect(),
            leader_service: clients.leader_service_address.clone(),
            is_raft_group: config.enable_dledger_commit_log,
            trace_topic: config.trace_topic_name.clone(),
            delay_levels_ms: config.message_delay_levels.clone(),
        }
    }

    fn machine(&self) -> &Machine {
        &self.broker.machine
    }

    fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.admin.status()
    }

    fn now_ms(&self) -> u64 {
        self.broker.node.clock.now_ms()
    }

    fn next_timers(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        self.broker.timers.upcoming().first(most)
    }

    fn call(
        &self,
        whom: Recipient,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>> {
        Box::pin(async move {
            let address = self.broker.node.store_host;
            let caller = self
                .broker
                .caller(Identity::Anonymous, address, Listener::Console);
            match whom {
                Recipient::Usual => call(&self.broker, caller, request).await,
                Recipient::Leader => {
                    let deadline = Instant::now() + LEADER_TIMEOUT;
                    call_leader(&self.broker, caller, request, deadline).await
                }
            }
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let consensus = self.broker.consensus();
            let leader = consensus.status().borrow().leader_id;
            let caught_up = async {
                let report = self.ask(leader?, Question::without_samples()).await?;
                consensus.until_applied(report.applied_index?).await;
                Some(())
            };
            let _ = timeout(CATCH_UP_TIMEOUT, caught_up).await;
        })
    }

    fn ask_name_servers(
        &self,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Vec<(String, Option<RemotingCommand>)>> {
        Box::pin(async move { self.broker.routes.ask_all(&request).await })
    }

    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(self.broker.forget_route(topic))
    }

    fn ask(&self, member: u64, question: Question) -> BoxFuture<'_, Option<Report>> {
        Box::pin(async move { self.question(member, &question, REPORT_TIMEOUT).await })
    }

    fn visit(&self, raft_address: String) -> BoxFuture<'_, Result<Report, String>> {
        Box::pin(async move {
            let question = Question::without_samples();
            let request =
                RemotingCommand::request(MEMBER_REPORT).with_body(body::encode(&question));
            let peer = (self.broker.node.store_host, &request);
            let consensus = self.broker.consensus();
            let asked = consensus.ask_at(&raft_address, peer, VISIT_TIMEOUT).await;
            let answer = asked.map_err(|error| error.to_string())?;
            let report = answer.and_then(|answer| body::decode(&answer.body).ok());
            report.ok_or_else(|| "it does not report its identity".to_owned())
        })
    }

    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), String>> {
        let broker = &self.broker;
        let caller = broker.caller(
            Identity::Anonymous,
            broker.node.store_host,
            Listener::Console,
        );
        Box::pin(async move { members::change(broker, &caller, change).await })
    }

    fn ask_broker(
        &self,
        address: String,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>> {
        Box::pin(async move { self.broker.routes.ask_at(&address, request).await })
    }

    fn metrics(&self) -> String {
        let status = Arc::clone(&self.admin.status().borrow());
        let scraped = self
            .broker
            .metrics
            .scrape(Some((&status, self.admin.log())));
        scraped.unwrap_or_else(|error| {
            tracing::error!(%error, "encode metrics");
            String::new()
        })
    }
}
