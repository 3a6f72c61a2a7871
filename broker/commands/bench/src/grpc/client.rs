//! What producers and consumers share: the connection, the session with its heartbeats, and the counting.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use raftmq_host::clock::Clock as _;
use raftmq_proto::v2::{self, Code, settings::PubSub, telemetry_command::Command};
use tokio::time::{sleep, timeout};

use super::channel::{Channel, metadata};
use crate::run::Run;
use crate::stats::{Failure, Tally};

const TELEMETRY: &str = "/apache.rocketmq.v2.MessagingService/Telemetry";
const HEARTBEAT: &str = "/apache.rocketmq.v2.MessagingService/Heartbeat";

/// Source: the stock clients.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// How long an answer may take, apart from long polling.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// One connection of the run.
pub(super) struct Client {
    pub index: usize,
    /// Its share of the topics.
    pub topics: Vec<v2::Resource>,
    pub run: Arc<Run>,
    pub endpoints: Vec<Authority>,
    pub tally: Rc<RefCell<Tally>>,
}

impl Client {
    /// Runs `work` in a session. After an error it starts again at the next endpoint, until the run ends.
    pub(super) async fn drive(
        &self,
        role: PubSub,
        work: impl AsyncFn(&Channel) -> Result<(), Failure>,
    ) {
        // Thousands of connections at once would overflow the server's backlog.
        sleep(Duration::from_millis(self.index as u64)).await;
        for endpoint in self.endpoints.iter().cycle().skip(self.index) {
            if self.is_over() {
                return;
            }
            match self.session(endpoint, &role, &work).await {
                Ok(()) => return,
                Err(failure) => self.fail(failure).await,
            }
        }
    }

    async fn session(
        &self,
        endpoint: &Authority,
        role: &PubSub,
        work: &impl AsyncFn(&Channel) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (kind, group) = match role {
            PubSub::Publishing(_) => (v2::ClientType::Producer, None),
            PubSub::Subscription(own) => (v2::ClientType::SimpleConsumer, own.group.clone()),
        };
        let settings = v2::TelemetryCommand {
            status: None,
            command: Some(Command::Settings(v2::Settings {
                client_type: Some(kind.into()),
                request_timeout: TIMEOUT.try_into().ok(),
                pub_sub: Some(role.clone()),
                ..Default::default()
            })),
        };
        let connector = &self.run.connector;
        let client_id = format!("raftmq-bench@{}@{}", std::process::id(), self.index);
        let metadata = metadata(connector, client_id, self.run.clock.now_ms());
        let opening = Box::pin(async {
            let channel = Channel::open(connector, endpoint, metadata).await?;
            let mut telemetry = channel.stream(TELEMETRY, &settings).await?;
            let answer = telemetry.1.next::<v2::TelemetryCommand>().await?;
            self.check(answer.and_then(|answer| answer.status))?;
            Ok::<_, Failure>((channel, telemetry))
        });
        let opened = timeout(TIMEOUT, opening).await;
        let (channel, _telemetry) = opened.unwrap_or(Err(Failure::Timeout))?;
        let heartbeat = v2::HeartbeatRequest {
            group,
            client_type: kind.into(),
        };
        tokio::select! { biased;
            done = work(&channel) => done,
            failed = self.keep_alive(&channel, &heartbeat) => failed,
        }
    }

    async fn keep_alive(
        &self,
        channel: &Channel,
        heartbeat: &v2::HeartbeatRequest,
    ) -> Result<(), Failure> {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            let call = channel.call::<v2::HeartbeatResponse>(HEARTBEAT, heartbeat, TIMEOUT);
            self.check(call.await?.pop().and_then(|answer| answer.status))?;
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.run.is_over(self.run.now_ns())
    }

    /// Fails unless the status is a success.
    pub(super) fn check(&self, status: Option<v2::Status>) -> Result<(), Failure> {
        let status = status.ok_or(Failure::BadAnswer)?;
        match status.code() {
            Code::Ok => return Ok(()),
            code @ (Code::Unauthorized | Code::MessagePropertyConflictWithType) => {
                self.run
                    .deny(format!("{}: {}", code.as_str_name(), status.message));
            }
            _ => {}
        }
        Err(Failure::MessagingCode(status.code))
    }

    /// Counts a message that was sent or acknowledged.
    pub(super) fn succeed(&self, started_ns: u64, bytes: usize) {
        let now_ns = self.run.now_ns();
        self.run.live.succeed(1, now_ns);
        if started_ns >= self.run.measured_from_ns {
            let mut tally = self.tally.borrow_mut();
            tally.messages += 1;
            tally.bytes += bytes as u64;
            tally.record_latency(now_ns - started_ns);
            tally.last_success_ns = now_ns;
        }
    }

    /// Counts a failure, and pauses.
    pub(super) async fn fail(&self, failure: Failure) {
        self.run.fail(failure, &mut self.tally.borrow_mut());
        sleep(self.run.retry_pause).await;
    }
}

/// A topic or a group.
pub(super) fn resource(name: &str) -> v2::Resource {
    v2::Resource {
        name: name.to_owned(),
        ..Default::default()
    }
}
