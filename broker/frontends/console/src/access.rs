//! The console's interface to the broker that serves it.

use std::{future::pending, sync::Arc};

use futures::future::BoxFuture;
use raftmq_auth::{Permission, User};
use raftmq_host::budget::{Account, BUDGET_BYTES_MIN, Budget};
use raftmq_maintenance::membership::MemberChange;
use raftmq_monitoring::report::{Question, Report};
use raftmq_remoting::RemotingCommand;
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, timer::TimerUnit};
use raftmq_telemetry::status::{ArchiveStatus, RaftStatus};
use tokio::sync::watch;

use crate::authenticator::Visitor;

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

/// The broker behind the console.
pub trait Access: Send + Sync {
    /// Returns the current configuration.
    fn settings(&self) -> Settings;

    /// Returns the state, consume queue and log of this broker.
    fn machine(&self) -> &Machine;

    /// Opens an account in the memory budget of this broker. By default it has a small budget to itself.
    fn account(&self) -> Arc<Account> {
        Budget::unseen(BUDGET_BYTES_MIN).account()
    }

    /// Whether the caller may see the messages of a topic. Asked for each message read from [`Self::machine`].
    fn may_read(&self, topic: &str) -> bool {
        self.may(Permission::to_read(topic))
    }

    /// Returns who the caller is.
    fn visitor(&self) -> Visitor {
        Visitor::default()
    }

    /// Whether the caller has a permission. Nothing is reported, so lists can ask for each row.
    /// By default a user has none, and only a console that knows no users is open.
    fn may(&self, _permission: Permission<'_>) -> bool {
        self.visitor().user.is_none()
    }

    /// Like [`Self::may`], for what the caller has asked for: a denial is reported, and the error explains it.
    fn require(&self, permission: Permission<'_>) -> Result<(), String> {
        let denial = || "access denied".to_owned();
        self.may(permission).then_some(()).ok_or_else(denial)
    }

    /// Waits until the caller may no longer use the console.
    fn until_revoked(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Returns the users with their secrets emptied, or why the caller may not see them.
    fn users(&self) -> Result<Vec<User>, String> {
        Ok(Vec::new())
    }

    /// Returns a receiver for the status of this node.
    fn status(&self) -> watch::Receiver<Arc<RaftStatus>>;

    /// Returns what this broker knows about the archive; `None` if there is none.
    fn archive(&self) -> Option<ArchiveStatus> {
        None
    }

    /// Returns the wall clock time. Unit: ms since 1970.
    fn now_ms(&self) -> u64;

    /// Returns the offset to which a reset to `time_ms` moves a group in a queue. May block on the disk.
    ///
    /// # Errors
    /// When the index of this broker cannot be read.
    fn offset_since(&self, queue: u32, time_ms: u64) -> Result<u64, StoreError> {
        self.machine().index().offset_by_time(queue, time_ms)
    }

    /// Returns the timer messages that are due next. May block on the disk.
    ///
    /// # Errors
    /// When the index of this broker cannot be read.
    fn next_timers(&self, most: usize) -> Result<Vec<TimerUnit>, StoreError>;

    /// Sends a request; `None` if there was no response.
    fn call(
        &self,
        whom: Recipient,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>>;

    /// Waits, but only briefly, until this broker has applied everything that the leader has applied now.
    fn catch_up(&self) -> BoxFuture<'_, ()>;

    /// Queries each name server that this broker registers with. Returns its address, with its
    /// response if one arrived in time.
    fn ask_name_servers(
        &self,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Vec<(String, Option<RemotingCommand>)>>;

    /// Has the name servers remove the route of a topic that was deleted here, unless another
    /// broker name has the topic. Returns whether it was removed; `None` if other broker names
    /// could not be checked, so that the route was kept.
    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Option<bool>>;

    /// Requests the report of a member, possibly this one; `None` if it does not respond in time.
    fn ask(&self, member: u64, question: Question) -> BoxFuture<'_, Option<Report>>;

    /// Requests the report of any broker of this cluster and group, member or not, at its Raft
    /// address. The error says why there is none.
    fn visit(&self, raft_address: String) -> BoxFuture<'_, Result<Report, String>>;

    /// Has the leader change the members. The error says why the change was not made, or that its outcome is unknown.
    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), String>>;

    /// Sends a request to a broker of another name; `None` if it does not respond in time.
    fn ask_broker(
        &self,
        address: String,
        request: RemotingCommand,
    ) -> BoxFuture<'_, Option<RemotingCommand>>;

    /// Returns all metrics in the Prometheus text format.
    fn metrics(&self) -> String;
}
