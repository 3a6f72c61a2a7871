//! The service `Import`, which a starting broker serves until `raftmq import --to` has filled its data folder.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::State,
    http::header,
    middleware::{from_fn, map_request_with_state},
    routing::{post, post_service},
};
use parking_lot::Mutex;
use raftmq_api::admin::{
    self,
    import_server::{Import, ImportServer, SERVICE_NAME},
};
use raftmq_auth::Credentials;
use raftmq_config::{AuthConfig, AuthMode, BrokerConfig, GroupFormation, Port};
use raftmq_console::{SignInError, address_of};
use raftmq_host::{
    lobby::Pass,
    process::{blocking, random_id},
};
use raftmq_import::{ImportError, Receiver};
use raftmq_peers::sign_in_throttle::SignInThrottle;
use raftmq_store::Boundary;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::browsers;

/// Largest request. A slice may be a single entry with the largest record of RocketMQ. Unit: bytes.
const REQUEST_BYTES_MAX: usize = 48 << 20;

/// How far an import has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reception {
    /// It has received this many bytes since the broker started.
    Open(u64),
    Finished,
    /// The disk has failed.
    Failed(String),
}

impl Reception {
    /// Returns the routes of the service, and its progress. `store_host` is the address in the ids of messages.
    pub fn routes(
        receiver: Receiver,
        config: &BrokerConfig,
        store_host: SocketAddr,
    ) -> (Router, watch::Receiver<Self>) {
        let (progress, watched) = watch::channel(match receiver.is_finished() {
            true => Self::Finished,
            false => Self::Open(0),
        });
        let is_listed =
            config.enable_dledger_commit_log && config.raft.formation == GroupFormation::Peers;
        let peers = config.raft.peers.iter().filter(|_| is_listed);
        let service = ImportService {
            receiver: Arc::new(Mutex::new(receiver)),
            progress,
            about: admin::ImportStatus {
                broker_name: config.broker_name.clone(),
                store_host: store_host.to_string(),
                feature_level_max: config.raft.feature_level_max.into(),
                node_id: config.raft.self_id,
                peers: peers.map(|peer| (peer.id, peer.address.clone())).collect(),
                ..admin::ImportStatus::default()
            },
        };
        let service = ImportServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX);
        let gate = Arc::new((config.auth.clone(), SignInThrottle::default()));
        let calls = post_service(service)
            .route_layer(map_request_with_state(gate, authenticate))
            .layer(from_fn(browsers::refuse));
        let routes = Router::new().route(&format!("/{SERVICE_NAME}/{{method}}"), calls);
        (routes, watched)
    }
}

/// Returns the routes of a broker that has started. The console's page for unknown paths is no answer to a gRPC client.
pub(super) fn refusal<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let refuse = || async {
        Status::unimplemented("this broker does not wait for an import").into_http::<Body>()
    };
    Router::new().route(&format!("/{SERVICE_NAME}/{{method}}"), post(refuse))
}

/// Admits the super users of the configuration, before the body is read.
async fn authenticate(
    State(gate): State<Arc<(AuthConfig, SignInThrottle)>>,
    request: axum::extract::Request,
) -> Result<axum::extract::Request, axum::response::Response> {
    let (auth, throttle) = &*gate;
    match admit(auth, throttle, &request) {
        Ok(()) => Ok(request),
        Err(status) => Err(status.into_http::<Body>()),
    }
}

fn admit(
    auth: &AuthConfig,
    throttle: &SignInThrottle,
    request: &axum::extract::Request,
) -> Result<(), Status> {
    let unknown = |error: SignInError| Status::unauthenticated(error.to_string());
    let address = address_of(request).map_err(unknown)?.ip();
    // Not in audit mode, which is there for clients that have no credentials yet.
    if auth.mode() == AuthMode::Open {
        let refusal = auth.nearness.refusal(Port::Http, address);
        return refusal.map_or(Ok(()), |text| Err(Status::permission_denied(text)));
    }
    let header = request.headers().get(header::AUTHORIZATION);
    let given = header.and_then(|header| Credentials::from_basic(header.to_str().ok()?));
    let given = given.ok_or_else(|| unknown(SignInError::NoCredentials))?;
    if !throttle.allows(address) {
        return Err(Status::resource_exhausted(
            SignInError::Throttled.to_string(),
        ));
    }
    let accounts = auth.accounts();
    let user = accounts.get(&given.access_key);
    let Some(user) = user.filter(|user| user.secrets().any(|own| *own == given.secret_key)) else {
        throttle.note_failure(address, &given);
        return Err(unknown(SignInError::WrongCredentials));
    };
    if !user.is_super || user.is_disabled {
        return Err(Status::permission_denied("an import needs a super user"));
    }
    if let Some(pass) = request.extensions().get::<Arc<Pass>>() {
        pass.sign_in();
    }
    Ok(())
}

struct ImportService {
    receiver: Arc<Mutex<Receiver>>,
    progress: watch::Sender<Reception>,
    /// The part of the status that does not change.
    about: admin::ImportStatus,
}

type Answer = Result<Response<admin::ImportStatus>, Status>;

impl ImportService {
    /// Carries out a call that brings this many bytes. It is completed even if the caller hangs up.
    async fn work(
        &self,
        bytes: usize,
        work: impl FnOnce(&mut Receiver) -> Result<(), ImportError> + Send + 'static,
    ) -> Answer {
        let (receiver, progress) = (Arc::clone(&self.receiver), self.progress.clone());
        let done = blocking(move || {
            let mut receiver = receiver.lock();
            let before = match progress.borrow().clone() {
                Reception::Failed(reason) => return Err(Status::unavailable(reason)),
                Reception::Open(before) => before,
                Reception::Finished => 0,
            };
            work(&mut receiver).map_err(|error| match error {
                ImportError::Store(_) => {
                    progress.send_replace(Reception::Failed(error.to_string()));
                    Status::unavailable(error.to_string())
                }
                ImportError::Damaged(reason) => Status::invalid_argument(reason),
                _ => Status::failed_precondition(error.to_string()),
            })?;
            progress.send_replace(match receiver.is_finished() {
                true => Reception::Finished,
                false => Reception::Open(before + bytes as u64),
            });
            Ok((receiver.end(), receiver.is_finished()))
        });
        let (end, finished) =
            (done.await).map_err(|error| Status::unavailable(error.to_string()))??;
        Ok(Response::new(admin::ImportStatus {
            end: end.map(|end| admin::LogBoundary {
                physical_offset: end.physical,
                next_index: end.next_index,
                crc: end.crc,
            }),
            finished,
            ..self.about.clone()
        }))
    }
}

fn boundary(given: Option<admin::LogBoundary>) -> Result<Boundary, Status> {
    let given = given.ok_or_else(|| Status::invalid_argument("the boundary is missing"))?;
    Ok(Boundary {
        physical: given.physical_offset,
        next_index: given.next_index,
        crc: given.crc,
    })
}

#[tonic::async_trait]
impl Import for ImportService {
    async fn get_import(&self, _: Request<admin::GetImportRequest>) -> Answer {
        self.work(0, |_| Ok(())).await
    }

    async fn begin_import(&self, request: Request<admin::BeginImportRequest>) -> Answer {
        let admin::BeginImportRequest { checkpoint, anew } = request.into_inner();
        let begin = move |receiver: &mut Receiver| {
            if anew {
                receiver.discard()?;
            }
            receiver.begin(checkpoint.into())
        };
        self.work(0, begin).await
    }

    async fn append_import(&self, request: Request<admin::AppendImportRequest>) -> Answer {
        let admin::AppendImportRequest { start, entries } = request.into_inner();
        let start = boundary(start)?;
        self.work(entries.len(), move |receiver| {
            receiver.append(start, entries.into())
        })
        .await
    }

    async fn finish_import(&self, request: Request<admin::FinishImportRequest>) -> Answer {
        let request = request.into_inner();
        let (end, group) = (boundary(request.end)?, (request.members, request.group_id));
        self.work(0, move |receiver| receiver.finish(end, &group, random_id))
            .await
    }
}
