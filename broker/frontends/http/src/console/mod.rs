//! Connects the console to its broker, on behalf of each browser.

mod authenticator;
mod relay;
mod sessions;

use std::{sync::Arc, time::Duration};

use axum::Router;
use futures::future::{BoxFuture, OptionFuture};
use raftmq_auth::User;
use raftmq_catalog::{metadata::ForgetRoute, users::ListUsers};
use raftmq_console::{Access, Recipient, Settings, Visitor};
use raftmq_host::budget::Account;
use raftmq_maintenance::membership::MemberChange;
use raftmq_monitoring::{
    GetReport, VisitBroker,
    report::{Question, Report},
};
use raftmq_node::access::{Action, Caller, Permission, ViewCluster};
use raftmq_peers::{broker::Broker, peer::members};
use raftmq_remoting::RemotingCommand;
use raftmq_remoting_clients::server::{call, call_leader};
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, timer::TimerUnit};
use raftmq_telemetry::status::{ArchiveStatus, RaftStatus};
use tokio::{sync::watch, time::Instant};

use self::{authenticator::CookieAuthenticator, sessions::Session};

/// Timeout for a response of the leader that a page needs.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the routes of the console. Event streams end when `stopping` becomes true.
pub fn router(broker: Arc<Broker>, stopping: watch::Receiver<bool>) -> Router {
    raftmq_console::router_with_sign_in(Arc::new(CookieAuthenticator::new(broker)), stopping)
}

fn settings(broker: &Broker) -> Settings {
    let config = broker.config();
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

/// One request's access to the broker. Pages read the replicated state themselves, and ask here what they may show.
struct ConsoleAccess {
    broker: Arc<Broker>,
    caller: Caller,
    session: Option<Session>,
    is_tls: bool,
}

impl Access for ConsoleAccess {
    fn settings(&self) -> Settings {
        settings(&self.broker)
    }

    fn machine(&self) -> &Machine {
        &self.broker.node.machine
    }

    fn account(&self) -> Arc<Account> {
        self.broker.budget.account()
    }

    fn archive(&self) -> Option<ArchiveStatus> {
        let asked = self.caller.authorize(ViewCluster).ok()?;
        self.broker.services.archive.status(asked)
    }

    fn visitor(&self) -> Visitor {
        Visitor {
            user: self.caller.user().map(str::to_owned),
            has_session: self.session.is_some(),
            is_tls: self.is_tls,
        }
    }

    fn may(&self, permission: Permission<'_>) -> bool {
        self.caller.may(permission)
    }

    fn require(&self, permission: Permission<'_>) -> Result<(), String> {
        self.caller.require(permission).map_err(|error| error.text)
    }

    fn until_revoked(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let needed = [Permission::cluster(Action::Get)];
            let ended = OptionFuture::from(self.session.clone().map(Session::ended));
            tokio::select! {
                biased;
                () = self.caller.until_revoked(&needed) => {}
                Some(()) = ended => {}
            }
        })
    }

    fn users(&self) -> Result<Vec<User>, String> {
        let asked = self
            .caller
            .authorize(ListUsers { filter: "" })
            .map_err(|error| error.text)?;
        Ok(self.broker.services.users.list(asked))
    }

    fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.broker.node.consensus.status()
    }

    fn now_ms(&self) -> u64 {
        self.broker.node.clock.now_ms()
    }

    fn offset_since(&self, queue: u32, time_ms: u64) -> Result<u64, StoreError> {
        self.broker.node.offset_since(queue, time_ms)
    }

    fn next_timers(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        self.broker.services.timers.upcoming().first(most)
    }

    fn call(
        &self,
        whom: Recipient,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>> {
        Box::pin(async move {
            let caller = self.caller.clone();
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
            if let Ok(asked) = self.caller.authorize(ViewCluster) {
                self.broker.services.monitoring.catch_up(asked).await;
            }
        })
    }

    fn ask_name_servers(
        &self,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Vec<(String, Option<RemotingCommand>)>> {
        Box::pin(async move {
            if let Some(refusal) = relay::refusal(&self.caller, &request) {
                return vec![("this broker".to_owned(), Some(refusal))];
            }
            let limit = relay::timeout_of(&request);
            self.broker.routes.ask_all_within(&request, limit).await
        })
    }

    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let asked = self.caller.authorize(ForgetRoute { topic }).ok()?;
            self.broker.services.metadata.forget_route(asked).await
        })
    }

    fn ask(&self, member: u64, question: Question) -> BoxFuture<'_, Option<Report>> {
        Box::pin(async move {
            let asked = self.caller.authorize(GetReport { member, question }).ok()?;
            self.broker.services.monitoring.report(asked).await
        })
    }

    fn visit(&self, raft_address: String) -> BoxFuture<'_, Result<Report, String>> {
        Box::pin(async move {
            let raft_address = &raft_address;
            let asked = self.caller.authorize(VisitBroker { raft_address });
            let asked = asked.map_err(|error| error.text)?;
            self.broker.services.monitoring.visit(asked).await
        })
    }

    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(members::change(&self.broker, &self.caller, change))
    }

    fn ask_broker(
        &self,
        address: String,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>> {
        Box::pin(async move {
            if let Some(refusal) = relay::refusal(&self.caller, &request) {
                return Some(refusal);
            }
            let (limit, request) = (
                relay::timeout_of(&request),
                relay::signed(&self.caller, request),
            );
            self.broker
                .routes
                .ask_within(&address, request, limit)
                .await
        })
    }

    fn metrics(&self) -> String {
        let Ok(asked) = self.caller.authorize(ViewCluster) else {
            return String::new();
        };
        let status = Arc::clone(&self.status().borrow());
        let log = self.broker.services.monitoring.log(asked);
        let scraped = self.broker.metrics.scrape(Some((&status, log)));
        scraped.unwrap_or_else(|error| {
            tracing::error!(%error, "encode metrics");
            String::new()
        })
    }
}
