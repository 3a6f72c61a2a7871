//! A fake Raft group for the HTTP port.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::{BoxFuture, ready};
use raftmq_config::Followed;
use raftmq_maintenance::membership::{DrainStatus, Promotion};
use raftmq_remoting::{
    RemotingCommand,
    body::{SubscriptionGroupConfig, TopicConfig},
};
use raftmq_telemetry::{
    metrics::{LogReading, NameReading},
    status::{Member, RaftStatus, sample},
};
use tokio::sync::watch;

use crate::{AdminError, AdminOps, LogEnd};

/// Records its calls, and returns prepared answers.
pub(super) struct FakeRaft {
    status: watch::Sender<Arc<RaftStatus>>,
    pub(super) asked: Mutex<Vec<String>>,
    pub(super) peers: Mutex<Vec<SocketAddr>>,
    /// Serves the clients instead, if set.
    pub(super) for_clients: Mutex<Option<Arc<dyn AdminOps>>>,
    pub(super) stuck: Mutex<Option<String>>,
    pub(super) answer: Mutex<Result<(), AdminError>>,
}

impl FakeRaft {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            status: watch::Sender::new(Arc::new(sample::leader())),
            asked: Mutex::new(Vec::new()),
            peers: Mutex::default(),
            for_clients: Mutex::default(),
            stuck: Mutex::new(None),
            answer: Mutex::new(Ok(())),
        })
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut RaftStatus)) {
        self.status
            .send_modify(|status| change(Arc::make_mut(status)));
    }

    fn note(&self, asked: String) -> BoxFuture<'_, Result<(), AdminError>> {
        self.asked.lock().unwrap().push(asked);
        Box::pin(ready(self.answer.lock().unwrap().clone()))
    }
}

impl AdminOps for FakeRaft {
    fn for_peer(&self, address: SocketAddr) -> Option<Arc<dyn AdminOps>> {
        self.peers.lock().unwrap().push(address);
        self.for_clients.lock().unwrap().clone()
    }

    fn authorize_status(&self) -> Result<(), AdminError> {
        let error = self.answer.lock().unwrap().clone().err();
        error
            .filter(AdminError::is_permission_denied)
            .map_or(Ok(()), Err)
    }

    fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.status.subscribe()
    }

    fn log(&self) -> LogReading {
        LogReading {
            disk_used_percent: 91,
            ..LogReading::default()
        }
    }

    fn log_end(&self) -> LogEnd {
        LogEnd {
            term: 6,
            physical: 1_801_234,
            newest_message_ms: 5,
        }
    }

    fn names(&self) -> BoxFuture<'_, NameReading> {
        Box::pin(async { NameReading::default() })
    }

    fn transfer_leader(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), AdminError>> {
        self.note(format!("transfer_leader {to:?}"))
    }

    fn add_learner(
        &self,
        id: u64,
        address: String,
        incarnation: String,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        self.note(format!("add_learner {id} {address} {incarnation}"))
    }

    fn form_group(
        &self,
        incarnation: String,
        members: Vec<Member>,
    ) -> BoxFuture<'_, Result<bool, AdminError>> {
        let members: Vec<_> = members
            .iter()
            .map(|member| format!("{} {} {}", member.id, member.address, member.incarnation))
            .collect();
        let noted = self.note(format!("form_group {incarnation}: {}", members.join(", ")));
        Box::pin(async move { noted.await.map(|()| true) })
    }

    fn change_membership(
        &self,
        voters: BTreeSet<u64>,
        expected: Option<BTreeSet<u64>>,
        force: bool,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        self.note(format!(
            "change_membership {voters:?} of {expected:?}, force {force}"
        ))
    }

    fn remove_learner(&self, id: u64) -> BoxFuture<'_, Result<(), AdminError>> {
        self.note(format!("remove_learner {id}"))
    }

    fn promotion(&self) -> BoxFuture<'_, Result<Promotion, AdminError>> {
        let noted = self.note("promotion".to_owned());
        Box::pin(async move {
            let promotion = Promotion {
                master: "n1:10912".to_owned(),
                log_end: 700,
                missing_entries: 2,
                silence: Duration::from_secs(3),
                ..Promotion::default()
            };
            noted.await.map(|()| promotion)
        })
    }

    fn promote(&self, without_master: bool) -> BoxFuture<'_, Result<bool, AdminError>> {
        let noted = self.note(format!("promote {without_master}"));
        Box::pin(async move { noted.await.map(|()| without_master) })
    }

    fn topic(&self, topic: String) -> BoxFuture<'_, Result<Option<TopicConfig>, AdminError>> {
        let known = (topic == "known").then(|| TopicConfig::new(topic, 4, 6));
        let answer = self.answer.lock().unwrap().clone();
        Box::pin(ready(answer.map(|()| known)))
    }

    fn subscription_group(
        &self,
        _: String,
    ) -> BoxFuture<'_, Result<Option<SubscriptionGroupConfig>, AdminError>> {
        let answer = self.answer.lock().unwrap().clone();
        Box::pin(ready(answer.map(|()| None)))
    }

    fn carry_out(&self, request: RemotingCommand) -> BoxFuture<'_, Result<(), AdminError>> {
        let names = ["topic", "groupName"].map(|name| request.ext_fields.text(name).to_owned());
        let body = String::from_utf8_lossy(&request.body);
        self.note(format!("{} {}{body}", request.code, names.concat()))
    }

    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, ()> {
        let noted = self.note(format!("forget {topic}"));
        Box::pin(async move { noted.await.unwrap() })
    }

    fn drain(&self) -> Option<DrainStatus> {
        Some(DrainStatus {
            closed: true,
            drained: false,
            waits_for: vec!["delayed messages".to_owned()],
        })
    }

    fn set_drain(&self, notice: Option<Duration>) -> BoxFuture<'_, Result<(), AdminError>> {
        self.note(format!("set_drain {notice:?}"))
    }

    fn config_hash(&self) -> String {
        "c0ffee".to_owned()
    }

    fn followed(&self) -> Followed {
        Followed {
            hashes: vec!["a".to_owned(), "b".to_owned()],
            problem: Some("regionId must be a text".to_owned()),
            live: String::new(),
        }
    }

    fn ready(&self) -> Result<(), String> {
        match &self.status.borrow().not_ready_reason {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    fn live(&self) -> Result<(), String> {
        self.stuck.lock().unwrap().clone().map_or(Ok(()), Err)
    }
}
