//! TLS on the HTTP port. In enforcing mode only probes and metrics remain in plain text.

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{ConnectInfo, Request, State},
    http::{StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
    serve::{Listener, ListenerExt as _},
};
use raftmq_config::TlsMode;
use raftmq_host::{lobby::Pass, net::Stream};
use raftmq_tls::{Interruptible, Peeked, Protocol, Tls, Transport};
use tokio::task::JoinSet;

use super::listener::{HttpListener, HttpStream, IDLE_TIMEOUT};

const REFUSAL: &str = "this port requires TLS (tls.server.mode=enforcing)";

/// The TLS settings of the HTTP port.
#[derive(Debug, Clone, Default)]
pub struct HttpTls {
    pub tls: Arc<Tls>,
    /// Whether enforcing mode also covers `/metrics`, whose requests then carry a password.
    pub covers_metrics: bool,
}

impl HttpTls {
    /// Serves `router` until `stop`, and then until the open requests have ended. Every request has the extensions
    /// [`Transport`], `Arc<Pass>` and `ConnectInfo<SocketAddr>`.
    pub(super) async fn serve(
        self,
        listener: HttpListener,
        router: Router,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let listener = Handshakes {
            listener,
            tls: Arc::clone(&self.tls),
            pending: JoinSet::new(),
        };
        let router = router.layer(from_fn_with_state(self, admit));
        // For a listener of our own, axum offers `ConnectInfo` only after `tap_io`.
        let service = router.into_make_service_with_connect_info::<Peer>();
        axum::serve(listener.tap_io(|_| ()), service)
            .with_graceful_shutdown(stop)
            .await
    }

    fn allows_plain_text(&self, path: &str) -> bool {
        match path {
            "/leader" | "/livez" | "/readyz" => true,
            "/metrics" if !self.covers_metrics => true,
            _ => self.tls.mode() != TlsMode::Enforcing,
        }
    }
}

async fn admit(
    State(port): State<HttpTls>,
    ConnectInfo(Peer(address, transport, pass)): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    if transport == Transport::Plain && !port.allows_plain_text(request.uri().path()) {
        port.tls.refuse_plain_text(address);
        let kind = request.headers().get(header::CONTENT_TYPE);
        return match kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            true => tonic::Status::permission_denied(REFUSAL).into_http(),
            false => (StatusCode::FORBIDDEN, format!("{REFUSAL}\n")).into_response(),
        };
    }
    request.extensions_mut().insert(transport);
    request.extensions_mut().insert(ConnectInfo(address));
    if let Some(pass) = pass {
        request.extensions_mut().insert(pass);
    }
    next.run(request).await
}

#[derive(Debug, Clone)]
struct Peer(SocketAddr, Transport, Option<Arc<Pass>>);

/// Yields connections once their handshakes are done, each in a task of its own.
struct Handshakes {
    listener: HttpListener,
    tls: Arc<Tls>,
    /// Each holds one of the listener's limited places.
    pending: JoinSet<Option<(Stream, Peer)>>,
}

impl Listener for Handshakes {
    type Io = Stream;
    type Addr = Peer;

    async fn accept(&mut self) -> (Stream, Peer) {
        loop {
            tokio::select! {
                biased;
                Some(done) = self.pending.join_next() => {
                    if let Ok(Some(opened)) = done {
                        return opened;
                    }
                }
                (stream, address) = self.listener.accept() => {
                    self.pending.spawn(open(Arc::clone(&self.tls), stream, address));
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer(self.listener.local_addr()?, Transport::Plain, None))
    }
}

async fn open(tls: Arc<Tls>, stream: HttpStream, address: SocketAddr) -> Option<(Stream, Peer)> {
    let pass = Arc::clone(&stream.pass);
    let admitted = tls
        .accept(
            Peeked::new(Box::new(stream)),
            address,
            Protocol::Http,
            IDLE_TIMEOUT,
        )
        .await?;
    // A status stream is a single request, which `admit` does not see again.
    let stream = Interruptible::new(admitted.stream, admitted.revoked);
    Some((
        Box::new(stream),
        Peer(address, admitted.transport, Some(pass)),
    ))
}
