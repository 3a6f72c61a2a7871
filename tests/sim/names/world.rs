//! What all clients of a life share: the routes, the clock and the report.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raftmq_host::net::Net;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::sleep;

use crate::sim::{
    client::{BROKER_NAME, Client, NoAnswer},
    delivery::send,
    trial::Report,
};

pub(in crate::sim) const NAMES: [&str; 3] = [BROKER_NAME, "RaftNode01", "RaftNode02"];
pub(in crate::sim) const SEGMENT_BYTES: u64 = 16 << 10;
/// Time after which a queue is no longer young, unless its broker name was down.
pub(in crate::sim) const AGED: Duration = Duration::from_secs(8);
/// Time after which a request without an answer can no longer take effect.
pub(in crate::sim) const OUTCOME_KNOWN: Duration = Duration::from_secs(10);

/// A broker name, as its place in [`NAMES`], and a queue id.
pub(in crate::sim) type Queue = (usize, u64);

#[derive(Debug)]
pub(in crate::sim) struct Facts {
    pub leaders: Vec<String>,
    /// Unit: ms since 1970.
    pub wall_clock_ms: u64,
    pub is_ending: bool,
    pub report: Report,
    last_number: u64,
}

#[derive(Debug)]
pub(in crate::sim) struct World {
    pub net: Arc<dyn Net>,
    /// The brokers of the first name.
    pub replicas: Vec<String>,
    /// Whether no broker crashes.
    pub is_calm: bool,
    facts: Mutex<Facts>,
}

impl World {
    pub(in crate::sim) fn new(
        net: Arc<dyn Net>,
        leaders: Vec<String>,
        replicas: Vec<String>,
        is_calm: bool,
    ) -> Self {
        let facts = Mutex::new(Facts {
            leaders,
            wall_clock_ms: 0,
            is_ending: false,
            report: Report::default(),
            last_number: 0,
        });
        Self {
            net,
            replicas,
            is_calm,
            facts,
        }
    }

    pub(in crate::sim) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect("a panic ends the simulation")
    }

    pub(in crate::sim) fn client(&self) -> Client {
        Client::new(Arc::clone(&self.net))
    }

    pub(in crate::sim) fn leader(&self, name: usize) -> String {
        self.facts().leaders[name].clone()
    }

    /// Returns a number that no other group, member or message has.
    pub(in crate::sim) fn number(&self) -> u64 {
        let mut facts = self.facts();
        facts.last_number += 1;
        facts.last_number
    }

    pub(in crate::sim) fn count(&self, what: &str) {
        let mut facts = self.facts();
        *facts.report.faults.entry(what.to_owned()).or_default() += 1;
    }

    pub(in crate::sim) fn complain(&self, problem: String) {
        tracing::info!(problem);
        self.facts().report.problems.push(problem);
    }

    /// Asks the leader of a broker name; returns `None` unless it has succeeded.
    pub(in crate::sim) async fn ask(
        &self,
        client: &mut Client,
        name: usize,
        request: RemotingCommand,
    ) -> Option<RemotingCommand> {
        let answer = client.call(&self.leader(name), request).await.ok();
        answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0)
    }

    /// Repeats a request until it succeeds. No earlier attempt takes effect after that.
    pub(in crate::sim) async fn insist(
        &self,
        client: &mut Client,
        name: usize,
        request: RemotingCommand,
    ) -> RemotingCommand {
        loop {
            match client.call(&self.leader(name), request.clone()).await {
                Ok(answer) if answer.code == ResponseCode::SUCCESS.0 => return answer,
                Err(NoAnswer::NotSent(_)) => sleep(Duration::from_millis(300)).await,
                _ => sleep(OUTCOME_KNOWN).await,
            }
        }
    }
}

pub(in crate::sim) fn put_topic(topic: &str, queues: u64) -> RemotingCommand {
    RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
        .with_ext("topic", topic)
        .with_ext("defaultTopic", "TBW102")
        .with_ext("readQueueNums", queues)
        .with_ext("writeQueueNums", queues)
        .with_ext("perm", 6)
        .with_ext("topicFilterType", "SINGLE_TAG")
}

/// Fills a segment of a broker name every four seconds, as other traffic would.
pub(in crate::sim) async fn age_queues(world: Arc<World>, name: usize) {
    const TOPIC: &str = "filler";
    let mut client = world.client();
    world.insist(&mut client, name, put_topic(TOPIC, 1)).await;
    loop {
        let body = vec![0; SEGMENT_BYTES as usize / 4];
        let request = send((TOPIC, 0), world.number(), body);
        world.ask(&mut client, name, request).await;
        sleep(Duration::from_secs(1)).await;
    }
}
