//! Client of the admin service, for commands that talk to a running broker.

use std::time::Duration;

use raftmq_api::admin::admin_client::AdminClient;
use raftmq_api::admin::{GetStatusRequest, NodeStatus};
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

/// Address of the default `httpPort` on this machine.
pub(super) const ADDRESS_DEFAULT: &str = "127.0.0.1:5557";

/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a status. While a broker reads or repairs its log at startup, its port accepts
/// connections but does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdminClientError {
    #[error("'{0}' is not an address; expected HOST:PORT")]
    Address(String),
    #[error("connect {0}: {1}; is the broker running, and is this its httpPort?")]
    Connect(String, String),
    #[error("{0}: {1}")]
    Refused(&'static str, String),
    #[error("not confirmed; nothing was changed. Without a terminal, use --yes")]
    NotConfirmed,
    #[error("{0} timed out after {1:?}{2}")]
    Timeout(&'static str, Duration, String),
    #[error("write to standard output: {0}")]
    Output(#[from] std::io::Error),
}

/// Connects to the admin service at `address`, `host:port`.
pub(super) async fn connect(address: &str) -> Result<AdminClient<Channel>, AdminClientError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| AdminClientError::Address(address.to_owned()))?;
    let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await;
    let channel = channel.map_err(|error| {
        let mut reason = error.to_string();
        let mut source = std::error::Error::source(&error);
        // tonic itself only reports "transport error".
        while let Some(error) = source {
            reason = error.to_string();
            source = error.source();
        }
        AdminClientError::Connect(address.to_owned(), reason)
    })?;
    Ok(AdminClient::new(channel))
}

/// Returns what a broker knows about its group.
pub(super) async fn get_status(
    client: &mut AdminClient<Channel>,
) -> Result<NodeStatus, AdminClientError> {
    status_within(client, STATUS_TIMEOUT).await
}

async fn status_within(
    client: &mut AdminClient<Channel>,
    limit: Duration,
) -> Result<NodeStatus, AdminClientError> {
    let answer = timeout(limit, client.get_status(GetStatusRequest {})).await;
    let answer = answer.map_err(|_| {
        let hint = "; the broker may be starting: see its log";
        AdminClientError::Timeout("get status", limit, hint.to_owned())
    })?;
    answer
        .map(tonic::Response::into_inner)
        .map_err(|error| refused("get status", &error))
}

/// Converts the error of a failed call.
pub(super) fn refused(what: &'static str, status: &tonic::Status) -> AdminClientError {
    let reason = match status.code() {
        Code::Unimplemented => "the version of the broker does not support it".to_owned(),
        _ => status.message().to_owned(),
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
        let mut client = connect(&address).await.unwrap();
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
