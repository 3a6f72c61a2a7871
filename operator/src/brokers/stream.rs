//! The status stream of one pod. It stays connected as long as the pod exists, counts as broken as soon as TCP reports
//! an error or the broker is silent for too long, and reconnects at once.

use std::sync::Arc;
use std::time::Duration;

use raftmq_api::admin;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::{CALL_TIMEOUT, CONNECT_TIMEOUT, Diagnosis, NodeView, Target, client, describe};

/// How often a broker reports even if nothing has changed. Two messages a second per pod cost the operator next to
/// nothing. Silence thus means a broken stream, and no HTTP/2 ping is needed, which would not detect a hanging broker
/// anyway.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Silence after which a stream counts as broken: three messages in a row are missing. TCP reports a killed process at
/// once; this timeout is for nodes that lose power and for frozen processes. A new leader announces itself on its own
/// stream long before, so a shorter timeout would only mistake busy brokers for dead ones.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// Back-off before the second attempt to connect, doubled up to [`RETRY_MAX`]. The first attempt is immediate: a stream
/// may break while its broker lives.
const RETRY_MIN: Duration = Duration::from_millis(25);
/// Longest back-off, and so the longest time that a restarted broker waits for the operator.
const RETRY_MAX: Duration = Duration::from_millis(400);

const _: () = assert!(PROGRESS_INTERVAL.as_millis() * 3 <= SILENCE_MAX.as_millis());

/// The connection to a pod's broker.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    /// Number of the connection: two breaks with the same number are the same break.
    pub(crate) epoch: u64,
    /// When this state began.
    pub(crate) since: Instant,
    /// When the broker last sent a message.
    pub(crate) heard: Instant,
    pub(crate) state: LinkState,
}

impl Link {
    /// Whether the stream broke because the broker stopped reporting, rather than with an error.
    pub(crate) fn fell_silent(&self) -> bool {
        matches!(self.state, LinkState::Broken(_))
            && self.epoch > 0
            && self.since >= self.heard + SILENCE_MAX
    }
}

/// State of a [`Link`].
#[derive(Debug, Clone)]
pub(crate) enum LinkState {
    /// The first attempt is under way.
    Connecting,
    /// The stream is open; holds the newest status.
    Live(Arc<NodeView>),
    /// The stream broke or could not be opened; holds the reason.
    Broken(String),
}

/// The status stream of one pod. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct StatusStream {
    link: watch::Receiver<Link>,
    diagnosis: watch::Receiver<Diagnosis>,
    task: JoinHandle<()>,
}

impl StatusStream {
    /// Connects to a broker and keeps retrying; `changed` is notified of every change.
    #[must_use]
    pub(crate) fn start(broker: impl Into<Target>, changed: Arc<Notify>) -> Self {
        let (sender, link) = watch::channel(Link {
            epoch: 0,
            since: Instant::now(),
            heard: Instant::now(),
            state: LinkState::Connecting,
        });
        let (diagnoses, diagnosis) = watch::channel(Diagnosis::default());
        let reporter = Reporter {
            sender,
            diagnoses,
            changed,
        };
        let task = tokio::spawn(run(broker.into(), reporter));
        Self {
            link,
            diagnosis,
            task,
        }
    }

    /// Returns what is wrong at the broker now.
    pub(crate) fn diagnosis(&self) -> Diagnosis {
        self.diagnosis.borrow().clone()
    }

    /// Returns the newest state.
    #[must_use]
    pub(crate) fn link(&self) -> Link {
        self.link.borrow().clone()
    }
}

impl Drop for StatusStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Reporter {
    sender: watch::Sender<Link>,
    diagnoses: watch::Sender<Diagnosis>,
    changed: Arc<Notify>,
}

impl Reporter {
    fn diagnose(&self, diagnosis: Diagnosis) {
        if self.diagnoses.send_replace(diagnosis.clone()) != diagnosis {
            self.changed.notify_one();
        }
    }

    fn live(&self, view: NodeView) {
        let mut is_news = true;
        self.sender.send_modify(|link| {
            match &link.state {
                LinkState::Live(before) => is_news = view.differs_beyond_progress(before),
                LinkState::Connecting | LinkState::Broken(_) => link.epoch += 1,
            }
            link.heard = Instant::now();
            if is_news {
                link.since = link.heard;
            }
            link.state = LinkState::Live(Arc::new(view));
        });
        if is_news {
            self.changed.notify_one();
        }
    }

    /// Reports a break once. Later failures of the same break only update its reason.
    fn broken(&self, reason: String) {
        let mut is_news = true;
        self.sender.send_modify(|link| {
            is_news = !matches!(link.state, LinkState::Broken(_));
            if is_news {
                link.since = Instant::now();
            }
            link.state = LinkState::Broken(reason);
        });
        if is_news {
            self.changed.notify_one();
        }
    }
}

async fn run(broker: Target, reporter: Reporter) {
    let mut wait = Duration::ZERO;
    loop {
        let mut heard = false;
        let end = follow(&broker, &reporter, &mut heard).await;
        // A rotation has revoked the secret with which the stream was opened. The broker is as well as before.
        if heard && end.code() == Code::Unauthenticated {
            sleep(RETRY_MIN).await;
            continue;
        }
        let reason = describe_status(&end);
        tracing::debug!(?broker, reason, "status stream broken");
        let diagnosis = reporter.diagnoses.borrow().after_break(&end);
        reporter.diagnose(diagnosis);
        reporter.broken(reason);
        if heard {
            wait = Duration::ZERO;
        }
        sleep(wait).await;
        wait = (wait * 2).clamp(RETRY_MIN, RETRY_MAX);
    }
}

/// Follows one stream to its end and returns why it ended.
async fn follow(broker: &Target, reporter: &Reporter, heard: &mut bool) -> Status {
    let opening = async {
        let client = client(broker.clone(), CALL_TIMEOUT);
        let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = admin::WatchStatusRequest {
            progress_interval_ms: u32::try_from(PROGRESS_INTERVAL.as_millis()).unwrap_or_default(),
        };
        let response = client.watch_status(request).await;
        response.map(tonic::Response::into_inner)
    };
    // The connection may be open although the process behind it is frozen.
    let mut stream = match timeout(CONNECT_TIMEOUT + SILENCE_MAX, opening).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(reason)) => return reason,
        Err(_) => return Status::unavailable("it was not opened in time"),
    };
    loop {
        match timeout(SILENCE_MAX, stream.message()).await {
            Ok(Ok(Some(status))) => {
                *heard = true;
                reporter.diagnose(Diagnosis::of(&status));
                reporter.live(status.into());
            }
            Ok(Ok(None)) => return Status::unavailable("the broker closed it"),
            Ok(Err(status)) => return status,
            Err(_) => {
                return Status::unavailable(format!("silent for {} ms", SILENCE_MAX.as_millis()));
            }
        }
    }
}

fn describe_status(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => describe(source),
        None if status.code() == Code::Unavailable => status.message().to_owned(),
        None => format!("{}: {}", status.code(), status.message()),
    }
}
