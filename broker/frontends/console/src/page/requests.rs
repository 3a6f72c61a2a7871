//! Sends requests to the broker and converts refusals to error pages.

use axum::{
    extract::Extension,
    http::{Method, StatusCode},
    response::Response,
};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};

use super::{Console, Problem, names::Names};
use crate::access::Recipient;

/// Sends a request for a change.
pub(super) async fn change(
    console: &Console,
    request: RemotingCommand,
) -> Result<RemotingCommand, Problem> {
    change_at(console, &Names::default(), "", request).await
}

/// Like [`change`], to any broker name. The empty one is the own.
pub(super) async fn change_at(
    console: &Console,
    names: &Names,
    name: &str,
    request: RemotingCommand,
) -> Result<RemotingCommand, Problem> {
    judge(&request, names.ask(console, name, request.clone()).await?)
}

/// Logs the answer to a request for a change, and fails unless that was made.
pub(super) fn judge(
    request: &RemotingCommand,
    answer: RemotingCommand,
) -> Result<RemotingCommand, Problem> {
    let (code, fields) = (RequestCode(request.code), &request.ext_fields);
    let (topic, group) = (fields.text("topic"), fields.text("group"));
    if ResponseCode(answer.code) == ResponseCode::SUCCESS {
        tracing::info!(%code, topic, group, "console: done");
        return Ok(answer);
    }
    let remark = answer.remark.clone().unwrap_or_default();
    // The code alone does not tell: a topic that is closed for writing has it too.
    if remark.starts_with("access denied") {
        return Err(Problem::denied(remark));
    }
    tracing::warn!(%code, topic, group, answer = %ResponseCode(answer.code), remark, "console: refused");
    let title = "The broker refused it";
    Err(Problem::new(StatusCode::CONFLICT, title, remark))
}

/// Holds back the redirect after a form until this broker has the change: the leader has made it, but the next page
/// reads this broker's state.
pub(super) async fn await_change(
    Extension(console): Extension<Console>,
    method: Method,
    response: Response,
) -> Response {
    if method == Method::POST && response.status().is_redirection() {
        console.access().catch_up().await;
    }
    response
}

/// Asks the leader for data that other members lack. Returns `None` if no client is connected. The
/// error says why there is no response.
pub(super) async fn ask_leader(
    console: &Console,
    request: RemotingCommand,
) -> Result<Option<RemotingCommand>, String> {
    ask_leader_of(console, &Names::default(), "", request).await
}

/// Like [`ask_leader`], for any broker name. The empty one is the own.
pub(super) async fn ask_leader_of(
    console: &Console,
    names: &Names,
    name: &str,
    request: RemotingCommand,
) -> Result<Option<RemotingCommand>, String> {
    let answer = match name {
        "" => console.access().call(Recipient::Leader, request).await,
        _ => names.ask(console, name, request).await.ok(),
    };
    let answer = answer.ok_or("There is no leader, or it did not answer in time.")?;
    match ResponseCode(answer.code) {
        ResponseCode::SUCCESS => Ok(Some(answer)),
        ResponseCode::CONSUMER_NOT_ONLINE => Ok(None),
        code => {
            let remark = answer.remark.unwrap_or_default();
            Err(format!("The leader refused: {code} {remark}"))
        }
    }
}

pub(super) fn unanswered() -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "Nobody answered",
        "The group has no leader, or the leader has just changed. Look at the cluster page before you try again.",
    )
}
