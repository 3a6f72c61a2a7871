//! Client of the admin service, for commands that talk to a running broker.

use std::error::Error;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use raftmq_api::admin::admin_client::AdminClient;
use raftmq_api::admin::{GetStatusRequest, NodeStatus};
use raftmq_auth::Credentials;
use raftmq_cli::{CliError, GRANT_ADVICE, SIGN_IN_ADVICE};
use raftmq_client::{Connector, Mismatch, is_hang_up};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::{Interceptor, interceptor::InterceptedService};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

/// Address of the default `httpPort` on this machine.
pub(super) const ADDRESS_DEFAULT: &str = "127.0.0.1:5557";

/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a status. While a broker reads or repairs its log at startup, its port accepts
/// connections but does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit for a status as JSON, which has a few kilobytes. Unit: bytes.
const STATUS_BYTES_MAX: u64 = 1 << 20;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminClientError {
    #[error("'{0}' is not an address; expected HOST:PORT")]
    Address(String),
    #[error("connect {0}: {1}; is the broker running, and is this its httpPort?")]
    Connect(String, String),
    #[error("{0}: {1}")]
    Refused(&'static str, String),
    /// The credentials, the rights or the TLS settings do not fit: trying again is useless.
    #[error("{0}")]
    Denied(String),
    #[error(transparent)]
    Settings(#[from] CliError),
    #[error("not confirmed; nothing was changed. Without a terminal, use --yes")]
    NotConfirmed,
    #[error("{0} timed out after {1:?}{2}")]
    Timeout(&'static str, Duration, String),
    #[error("write to standard output: {0}")]
    Output(#[from] std::io::Error),
}

/// A connection to the admin service.
pub(super) type Admin = AdminClient<Signed>;

/// A connection to the HTTP port whose calls have credentials.
pub(super) type Signed = InterceptedService<Channel, Authorization>;

/// Adds the credentials, if any, to every call.
#[derive(Debug, Clone)]
pub(super) struct Authorization(Option<Credentials>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, tonic::Status> {
        if let Some(credentials) = &self.0 {
            let mut value: AsciiMetadataValue =
                credentials.to_basic().parse().expect("base64 is ASCII");
            value.set_sensitive(true);
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}

/// Connects to the admin service at `address`, `host:port`.
pub(super) async fn connect(
    connector: &Connector,
    address: &str,
) -> Result<Admin, AdminClientError> {
    signed_channel(connector, address)
        .await
        .map(AdminClient::new)
}

/// Connects to the HTTP port at `address`, for any of its services.
pub(super) async fn signed_channel(
    connector: &Connector,
    address: &str,
) -> Result<Signed, AdminClientError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| AdminClientError::Address(address.to_owned()))?;
    // TLS 1.3 refuses a client's certificate after the handshake, and the HTTP/2 client loses the reason.
    if connector.uses_tls()
        && let Err(denied @ AdminClientError::Denied(_)) =
            http_get(connector, address, "/livez").await
    {
        return Err(denied);
    }
    let port = endpoint.uri().port_u16().unwrap_or(80);
    let target = (
        connector.clone(),
        format!("{}:{port}", endpoint.uri().host().unwrap_or_default()),
    );
    let dial = tower::service_fn(move |_| {
        let (connector, address) = target.clone();
        async move { connector.stream(&address).await.map(TokioIo::new) }
    });
    let channel = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .connect_with_connector(dial)
        .await;
    let channel = channel.map_err(|error| not_connected(connector, address, &error))?;
    Ok(InterceptedService::new(
        channel,
        Authorization(connector.credentials().cloned()),
    ))
}

fn not_connected(
    connector: &Connector,
    address: &str,
    error: &(dyn Error + 'static),
) -> AdminClientError {
    let causes = || std::iter::successors(Some(error), |&error| error.source());
    let hung_up = connector.uses_tls()
        && causes()
            .filter_map(|cause| cause.downcast_ref())
            .any(is_hang_up);
    if let Some(mismatch) = Mismatch::of(error).or(hung_up.then_some(Mismatch::NoTls)) {
        return AdminClientError::Denied(format!("connect {address}: {mismatch}"));
    }
    // tonic itself only reports "transport error".
    AdminClientError::Connect(
        address.to_owned(),
        causes().last().unwrap_or(error).to_string(),
    )
}

/// Returns the body of a page of the HTTP port.
pub(super) async fn http_get(
    connector: &Connector,
    address: &str,
    path: &str,
) -> Result<String, AdminClientError> {
    let header = connector
        .credentials()
        .map(|user| format!("authorization: {}\r\n", user.to_basic()));
    // With HTTP/1.0 the body is not chunked, and ends with the connection.
    let request = format!(
        "GET {path} HTTP/1.0\r\nhost: {address}\r\n{}\r\n",
        header.unwrap_or_default()
    );
    let mut answer = String::new();
    let asked = timeout(STATUS_TIMEOUT, async {
        let mut stream = connector.stream(address).await?;
        let written = stream
            .write_all(request.as_bytes())
            .await
            .and(stream.flush().await);
        // A server that has hung up may have said why.
        stream
            .take(STATUS_BYTES_MAX)
            .read_to_string(&mut answer)
            .await
            .and(written)
    });
    let read = asked
        .await
        .map_err(|_| AdminClientError::Timeout("get status", STATUS_TIMEOUT, String::new()))?;
    read.map_err(|error| match Mismatch::of(&error) {
        Some(_) => not_connected(connector, address, &error),
        None => AdminClientError::Connect(address.to_owned(), error.to_string()),
    })?;
    let first_line = answer.lines().next().unwrap_or("no answer");
    match (first_line.split(' ').nth(1), answer.split_once("\r\n\r\n")) {
        (Some("200"), Some((_, body))) => Ok(body.trim_end().to_owned()),
        _ => Err(AdminClientError::Refused(
            "get status",
            first_line.escape_debug().to_string(),
        )),
    }
}

/// Returns what a broker knows about its group.
pub(super) async fn get_status(client: &mut Admin) -> Result<NodeStatus, AdminClientError> {
    status_within(client, STATUS_TIMEOUT).await
}

/// Returns who a broker is that is to be added. One that cannot check users yet tells no more than that.
pub(super) async fn identify(
    connector: &Connector,
    address: &str,
) -> Result<NodeStatus, AdminClientError> {
    let answer = ask_status(&mut connect(connector, address).await?, STATUS_TIMEOUT).await?;
    answer.or_else(|error| {
        raftmq_api::identity_in(&error).ok_or_else(|| refused("get status", &error))
    })
}

async fn status_within(
    client: &mut Admin,
    limit: Duration,
) -> Result<NodeStatus, AdminClientError> {
    let answer = ask_status(client, limit).await?;
    answer.map_err(|error| refused("get status", &error))
}

async fn ask_status(
    client: &mut Admin,
    limit: Duration,
) -> Result<Result<NodeStatus, tonic::Status>, AdminClientError> {
    let answer = timeout(limit, client.get_status(GetStatusRequest {})).await;
    let answer = answer.map_err(|_| {
        let hint = "; the broker may be starting: see its log";
        AdminClientError::Timeout("get status", limit, hint.to_owned())
    })?;
    Ok(answer.map(tonic::Response::into_inner))
}

/// Converts the error of a failed call.
pub(super) fn refused(what: &'static str, status: &tonic::Status) -> AdminClientError {
    let denied = |reason: String| AdminClientError::Denied(format!("{what}: {reason}"));
    let message = status.message();
    let reason = match status.code() {
        Code::Unauthenticated => return denied(format!("{message}; {SIGN_IN_ADVICE}")),
        Code::PermissionDenied if message.contains("requires TLS") => {
            return denied(Mismatch::OnlyTls.to_string());
        }
        Code::PermissionDenied => return denied(format!("{message}; {GRANT_ADVICE}")),
        Code::Unimplemented => "the version of the broker does not support it".to_owned(),
        _ => message.to_owned(),
    };
    AdminClientError::Refused(what, reason)
}

/// Whether this node is the leader, even if it does not serve yet.
pub(super) fn leads(status: &NodeStatus) -> bool {
    status.leader_id == Some(status.node_id)
}

/// Parses a duration with its unit: `500ms`, `10s` or `1m`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let parsed = humantime::parse_duration(text).ok();
    parsed
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "must be a duration such as 500ms, 10s or 1m".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broker_that_does_not_answer_yet_is_not_waited_for() {
        // The kernel accepts connections on its behalf.
        let starting = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = starting.local_addr().unwrap().to_string();
        let connector = Connector::new(std::sync::Arc::new(raftmq_host::net::TcpNet));
        let mut client = connect(&connector, &address).await.unwrap();
        let status = status_within(&mut client, Duration::from_millis(50)).await;
        let error = status.unwrap_err().to_string();
        assert!(error.contains("may be starting"), "{error}");
    }

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        for bad in ["", "10", "s", "0s", "-1s", "10 x", "\u{e9}"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }
}
