//! Answers at the HTTP port while the broker starts, so that no probe kills a long recovery: `/livez` succeeds, and
//! every other path answers 503 with the step that is under way.

use std::{borrow::Cow, io, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    http::{HeaderMap, header},
    routing::get,
};
use futures::future::BoxFuture;
use raftmq_host::net::{Accepted, Listener};
use raftmq_telemetry::metrics::Metrics;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};

use super::{HttpTls, listener::HttpListener, probe};

/// Most starts are over within this time, and their first requests get full answers. Probes wait for a second.
const QUIET: Duration = Duration::from_millis(500);

type Step = Cow<'static, str>;

/// The HTTP port of a broker that starts. It stops answering when this is dropped.
pub struct StartupServer {
    listener: SharedListener,
    step: watch::Sender<Step>,
}

impl std::fmt::Debug for StartupServer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("StartupServer")
            .finish_non_exhaustive()
    }
}

impl StartupServer {
    /// What a start does unless it reports something else.
    pub const FIRST_STEP: &str = "verifying and repairing the log";

    /// Starts answering on `listener`, which is bound to `address`. `routes` are served in addition.
    pub fn start(
        listener: Box<dyn Listener>,
        address: SocketAddr,
        tls: HttpTls,
        routes: Router,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let listener = SharedListener(Arc::new(Mutex::new(listener)), address);
        let (step, steps) = watch::channel(Step::from(Self::FIRST_STEP));
        let (http, _) = HttpListener::new(Box::new(listener.clone()), Arc::clone(metrics));
        let router = router(steps.clone()).merge(routes);
        tokio::spawn(async move {
            if timeout(QUIET, ended(steps.clone())).await.is_err() {
                // A broken listener is reported by the server that takes over.
                let _ = tls.serve(http, router, ended(steps)).await;
            }
        });
        Self { listener, step }
    }

    /// Reports the next step of the start.
    pub fn report(&self, step: &'static str) {
        self.step.send_replace(step.into());
    }

    /// Like [`Self::report`], for a step with its progress.
    pub fn report_text(&self, step: String) {
        self.step.send_replace(step.into());
    }

    /// Stops answering, and returns the listener.
    pub fn finish(self) -> Box<dyn Listener> {
        Box::new(self.listener)
    }
}

async fn ended(mut steps: watch::Receiver<Step>) {
    while steps.changed().await.is_ok() {}
}

fn router(steps: watch::Receiver<Step>) -> Router {
    let began = Instant::now();
    let progress = move |headers: HeaderMap| {
        let (seconds, step) = (began.elapsed().as_secs(), steps.borrow().clone());
        let (text, kind) = (
            format!("starting for {seconds} s: {step}"),
            headers.get(header::CONTENT_TYPE),
        );
        // A gRPC client would read a text as a message.
        let answer = match kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
        {
            true => tonic::Status::unavailable(format!("the broker is {text}")).into_http(),
            false => probe(Err(text)),
        };
        async { ([(header::RETRY_AFTER, "1")], answer) }
    };
    let live = get(|| async { probe(Ok(())) });
    Router::new().route("/livez", live).fallback(progress)
}

/// A listener that passes from one server to the next, without a moment in which the port is closed.
#[derive(Clone)]
struct SharedListener(Arc<Mutex<Box<dyn Listener>>>, SocketAddr);

impl Listener for SharedListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.1)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async { self.0.lock().await.accept().await })
    }
}
