//! Connects the console to its broker, on behalf of each browser.

mod relay;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{ConnectInfo, Request},
};
use futures::future::BoxFuture;
use raftmq_console::{Access, MemberChange, Question, Recipient, Report, Settings};
use raftmq_remoting::RemotingCommand;
use raftmq_replica::machine::Machine;
use raftmq_service::{
    access::{Action, Caller, Identity, Listener, Permission},
    metadata::ForgetRoute,
    monitoring::{GetReport, ViewCluster, VisitBroker},
};
use raftmq_store::{StoreError, timer::TimerUnit};
use raftmq_telemetry::status::RaftStatus;
use tokio::{sync::watch, time::Instant};

use crate::{
    broker::Broker,
    peer::members,
    server::{call, call_leader},
};

/// Timeout for a response of the leader that a page needs.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the routes of the console. Event streams end when `stopping` becomes true.
pub fn router(broker: Arc<Broker>, stopping: watch::Receiver<bool>) -> Router {
    raftmq_console::router_with_admission(move |request| admit(&broker, request), stopping)
}

fn admit(broker: &Arc<Broker>, request: &Request) -> Result<Arc<dyn Access>, String> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let peer = peer.ok_or("the address of the caller is unknown")?;
    let caller = broker.caller(Identity::Anonymous, peer.0, Listener::Console);
    caller.authorize(ViewCluster).map_err(|error| error.text)?;
    let broker = Arc::clone(broker);
    Ok(Arc::new(ConsoleAccess { broker, caller }))
}

/// One request's access to the broker. It exists only for a caller who may [`ViewCluster`], which covers the settings,
/// the status and the replicated state. Everything else is authorized when it is asked for.
struct ConsoleAccess {
    broker: Arc<Broker>,
    caller: Caller,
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
        &self.broker.node.machine
    }

    fn may_read(&self, topic: &str) -> bool {
        let permission = Permission::topic(Action::Get, topic);
        self.caller.require(permission).is_ok()
    }

    fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.broker.node.consensus.status()
    }

    fn now_ms(&self) -> u64 {
        self.broker.node.clock.now_ms()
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
            self.broker.routes.ask_all(&request).await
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
            self.broker.routes.ask_at(&address, request).await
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
