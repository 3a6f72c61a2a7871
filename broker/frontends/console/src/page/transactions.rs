//! The undecided transactions of all broker names, and the decision about one after a confirmation.

use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    body::{Decided, Decision, TransactionPage, TransactionSelection, TransactionState, Undecided},
    request,
};
use raftmq_telemetry::advice::shell_word;
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    confirm::Confirmation,
    done,
    names::{Names, json},
    requests,
};
use crate::{guard::Change, text::Time};

/// Most transactions on a page.
const ROWS_MAX: usize = 50;

/// The oldest undecided transactions.
#[derive(Debug)]
pub(super) struct Listed {
    /// Each with its broker name.
    pub rows: Vec<(String, Undecided)>,
    pub has_more: bool,
    /// The broker names that are missing, and why.
    pub notes: Vec<String>,
}

pub(super) async fn list(console: &Console) -> Result<Listed, Problem> {
    let (names, mut selection) = (Names::of(console).await, TransactionSelection::default());
    selection.with_new = true;
    let request = request::list_transactions(&selection);
    let pages = names.gather(console, |_| Some(request.clone()), json::<TransactionPage>);
    let (pages, mut rows, mut has_more) = (pages.await?, Vec::new(), false);
    for (name, page) in pages.answers {
        has_more |= page.next.is_some();
        rows.extend(page.rows.into_iter().map(|row| (name.clone(), row)));
    }
    rows.retain(|(_, row)| console.access().may(Permission::to_read(&row.topic)));
    rows.sort_by_key(|(_, row)| row.born_ms);
    has_more |= rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    Ok(Listed {
        rows,
        has_more,
        notes: pages.notes,
    })
}

#[derive(Debug, Deserialize)]
pub(super) struct Decide {
    broker: String,
    topic: String,
    at: u64,
    decision: Decision,
}

pub(super) async fn question(
    Extension(console): Extension<Console>,
    Query(form): Query<Decide>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    console.require(Permission::to_read(&form.topic))?;
    let (names, mut selection) = (Names::of(&console).await, TransactionSelection::default());
    (selection.at, selection.with_new) = (Some(form.at), true);
    selection.topic.clone_from(&form.topic);
    let request = request::list_transactions(&selection);
    let page: Option<TransactionPage> = names.read(&console, &form.broker, request).await?;
    let row = page
        .and_then(|mut page| page.rows.pop())
        .ok_or_else(overtaken)?;
    let (button, effect) = match form.decision {
        Decision::Commit => (
            "Commit",
            "Consumers get its message. Make sure that the producer's own transaction has succeeded.",
        ),
        Decision::Rollback => (
            "Roll back",
            "Its message is gone for good. Make sure that the producer's own transaction has failed.",
        ),
        _ => (
            "Check",
            "A producer of its group is asked now, and decides. If none is connected, the transaction waits for one.",
        ),
    };
    let keys = if row.keys.is_empty() {
        "none"
    } else {
        &row.keys
    };
    let subject = format!(
        "Producer group {} sent it to {} at {} UTC. Its keys: {keys}.",
        row.producer_group,
        row.topic,
        Time(row.born_ms)
    );
    let early = "It is new, so its producer may still be working on it.";
    let (title, overview) = (
        format!("{button} transaction {}?", row.id),
        console.overview().await,
    );
    let decision = form.decision.name();
    let page = Confirmation {
        frame: Frame::new(&console, &headers, &overview, ("/waiting", title.clone())),
        question: title,
        effects: vec![subject, effect.to_owned()],
        warnings: Vec::from_iter((row.state == TransactionState::New).then(|| early.to_owned())),
        refusal: None,
        command: format!(
            "raftmq transaction {decision} {} --yes",
            shell_word(&row.id)
        ),
        button: button.to_owned(),
        is_danger: form.decision == Decision::Rollback,
        action: "/transaction",
        back: "/waiting".to_owned(),
        fields: vec![
            ("broker", form.broker),
            ("topic", form.topic),
            ("at", form.at.to_string()),
            ("decision", decision.to_owned()),
        ],
    };
    page.page()
}

pub(super) async fn decide(
    Extension(console): Extension<Console>,
    Change(form): Change<Decide>,
) -> Result<Response, Problem> {
    console.require(Permission::topic(Action::Update, &form.topic))?;
    let names = Names::of(&console).await;
    let request = request::decide_transaction(&form.topic, form.at, form.decision);
    let answer = requests::change_at(&console, &names, &form.broker, request).await?;
    let notice = match json(answer).ok_or_else(requests::unanswered)? {
        Decided::Committed => "transaction-committed",
        Decided::Duplicate => "transaction-duplicate",
        Decided::RolledBack => "transaction-rolled-back",
        Decided::Asked => "transaction-asked",
        Decided::NoProducer => "transaction-waits",
        _ => return Err(overtaken()),
    };
    Ok(done("/waiting", &[("done", notice)]))
}

fn overtaken() -> Problem {
    let text = "Its producer or somebody else has ended it, or has opened it again. The trace of its message shows the outcome.";
    Problem::new(StatusCode::CONFLICT, "The transaction has changed", text)
}
