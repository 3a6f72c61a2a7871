//! What pages ask of the broker that serves them, on behalf of one browser.

use std::{sync::Arc, time::Duration};

use futures::future::OptionFuture;
use raftmq_auth::User;
use raftmq_catalog::{metadata::ForgetRoute, users::ListUsers};
use raftmq_host::budget::Account;
use raftmq_maintenance::membership::MemberChange;
use raftmq_monitoring::{
    GetReport, VisitBroker,
    report::{Question, Report},
};
use raftmq_node::access::{Action, Caller, Permission, ViewCluster};
use raftmq_peers::{
    broker::{Broker, BrokerHandle},
    peer::members,
};
use raftmq_remoting::RemotingCommand;
use raftmq_remoting_clients::server::{call, call_leader};
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, timer::TimerUnit};
use raftmq_telemetry::status::{ArchiveStatus, RaftStatus};
use tokio::{sync::watch, time::Instant};

use crate::{authenticator::Visitor, relay, sessions::Session};

/// Timeout for a response of the leader that a page needs.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Where to send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient {
    /// The same broker as for a client that sends it here: this one or the leader, which is waited
    /// for during an election.
    Usual,
    /// The leader, even if any broker could answer, since it knows all consumers. Fails at once if there is none.
    Leader,
}

/// The configuration that pages need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// `brokerClusterName`.
    pub cluster: String,
    /// `brokerName`.
    pub broker: String,
    /// `consoleWriteEnable`.
    pub may_write: bool,
    /// Names of this broker and those in `consoleHosts`, under which browsers may open the console.
    pub hosts: Vec<String>,
    /// Address at which clients find the leader, if it is not the leader's own.
    pub leader_service: Option<String>,
    /// `enableDLegerCommitLog`. If false, the members are a master and its slaves, which join by themselves.
    pub is_raft_group: bool,
    /// `msgTraceTopicName`.
    pub trace_topic: String,
    /// `messageDelayLevel`. Unit: ms, from level 1.
    pub delay_levels_ms: Vec<u64>,
}

pub(crate) fn settings(broker: &Broker) -> Settings {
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
pub(crate) struct Access {
    pub broker: BrokerHandle,
    pub caller: Caller,
    pub session: Option<Session>,
    pub(crate) is_tls: bool,
}

impl Access {
    /// Whether the caller may see the messages of a topic. Asked for each message read from [`Self::machine`].
    pub(crate) fn may_read(&self, topic: &str) -> bool {
        self.may(Permission::to_read(topic))
    }

    /// Returns the current configuration.
    pub fn settings(&self) -> Settings {
        settings(&self.broker)
    }

    /// Returns the state, consume queue and log of this broker.
    pub fn machine(&self) -> &Machine {
        &self.broker.node.machine
    }

    /// Opens an account in the memory budget of this broker.
    pub(crate) fn account(&self) -> Arc<Account> {
        self.broker.budget.account()
    }

    /// Returns what this broker knows about the archive; `None` if there is none.
    pub fn archive(&self) -> Option<ArchiveStatus> {
        let asked = self.caller.authorize(ViewCluster).ok()?;
        self.broker.services.archive.status(asked)
    }

    /// Returns who the caller is.
    pub(crate) fn visitor(&self) -> Visitor {
        Visitor {
            user: self.caller.user().map(str::to_owned),
            has_session: self.session.is_some(),
            is_tls: self.is_tls,
        }
    }

    /// Whether the caller has a permission. Nothing is reported, so lists can ask for each row.
    pub fn may(&self, permission: Permission<'_>) -> bool {
        self.caller.may(permission)
    }

    /// Like [`Self::may`], for what the caller has asked for: a denial is reported, and the error explains it.
    pub fn require(&self, permission: Permission<'_>) -> Result<(), String> {
        self.caller.require(permission).map_err(|error| error.text)
    }

    /// Waits until the caller may no longer use the console.
    pub async fn until_revoked(&self) {
        let needed = [Permission::cluster(Action::Get)];
        let ended = OptionFuture::from(self.session.clone().map(Session::ended));
        tokio::select! {
            biased;
            () = self.caller.until_revoked(&needed) => {}
            Some(()) = ended => {}
        }
    }

    /// Returns the users with their secrets emptied, or why the caller may not see them.
    pub fn users(&self) -> Result<Vec<User>, String> {
        let asked = self
            .caller
            .authorize(ListUsers { filter: "" })
            .map_err(|error| error.text)?;
        Ok(self.broker.services.users.list(asked))
    }

    /// Returns a receiver for the status of this node.
    pub fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.broker.node.consensus.status()
    }

    /// Returns the wall clock time. Unit: ms since 1970.
    pub fn now_ms(&self) -> u64 {
        self.broker.node.clock.now_ms()
    }

    /// Returns the offset to which a reset to `time_ms` moves a group in a queue. May block on the disk.
    ///
    /// # Errors
    /// When the index of this broker cannot be read.
    pub(crate) fn offset_since(&self, queue: u32, time_ms: u64) -> Result<u64, StoreError> {
        self.broker.node.offset_since(queue, time_ms)
    }

    /// Returns the timer messages that are due next. May block on the disk.
    ///
    /// # Errors
    /// When the index of this broker cannot be read.
    pub(crate) fn next_timers(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError> {
        self.broker.services.timers.upcoming().first(most)
    }

    /// Sends a request; `None` if there was no response.
    pub async fn call(&self, whom: Recipient, request: RemotingCommand) -> Option<RemotingCommand> {
        let caller = self.caller.clone();
        match whom {
            Recipient::Usual => call(&self.broker, caller, request).await,
            Recipient::Leader => {
                let deadline = Instant::now() + LEADER_TIMEOUT;
                call_leader(&self.broker, caller, request, deadline).await
            }
        }
    }

    /// Waits, but only briefly, until this broker has applied everything that the leader has applied now.
    pub async fn catch_up(&self) {
        if let Ok(asked) = self.caller.authorize(ViewCluster) {
            self.broker.services.monitoring.catch_up(asked).await;
        }
    }

    /// Queries each name server that this broker registers with. Returns its address, with its
    /// response if one arrived in time.
    pub(crate) async fn ask_name_servers(
        &self,
        request: RemotingCommand,
    ) -> Vec<(String, Option<RemotingCommand>)> {
        if let Some(refusal) = relay::refusal(&self.caller, &request) {
            return vec![("this broker".to_owned(), Some(refusal))];
        }
        let limit = relay::timeout_of(&request);
        self.broker.routes.ask_all_within(&request, limit).await
    }

    /// Has the name servers remove the route of a topic that was deleted here, unless another
    /// broker name has the topic. Returns whether it was removed; `None` if other broker names
    /// could not be checked, so that the route was kept.
    pub async fn forget_route(&self, topic: &str) -> Option<bool> {
        let asked = self.caller.authorize(ForgetRoute { topic }).ok()?;
        self.broker.services.metadata.forget_route(asked).await
    }

    /// Requests the report of a member, possibly this one; `None` if it does not respond in time.
    pub async fn ask(&self, member: u64, question: Question) -> Option<Report> {
        let asked = self.caller.authorize(GetReport { member, question }).ok()?;
        self.broker.services.monitoring.report(asked).await
    }

    /// Requests the report of any broker of this cluster and group, member or not, at its Raft
    /// address. The error says why there is none.
    pub async fn visit(&self, raft_address: String) -> Result<Report, String> {
        let raft_address = &raft_address;
        let asked = self.caller.authorize(VisitBroker { raft_address });
        let asked = asked.map_err(|error| error.text)?;
        self.broker.services.monitoring.visit(asked).await
    }

    /// Has the leader change the members. The error says why the change was not made, or that its outcome is unknown.
    pub(crate) async fn change_members(&self, change: MemberChange) -> Result<(), String> {
        members::change(&self.broker, &self.caller, change).await
    }

    /// Sends a request to a broker of another name; `None` if it does not respond in time.
    pub(crate) async fn ask_broker(
        &self,
        address: String,
        request: RemotingCommand,
    ) -> Option<RemotingCommand> {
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
    }

    /// Returns all metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let Ok(asked) = self.caller.authorize(ViewCluster) else {
            return String::new();
        };
        let status = Arc::clone(&self.status().borrow());
        let log = self.broker.services.monitoring.log(asked);
        let scraped = self.broker.metrics.scrape(Some((&status, log)), true);
        scraped.unwrap_or_else(|error| {
            tracing::error!(%error, "encode metrics");
            String::new()
        })
    }
}
