//! `raftmq transaction check`, `commit` and `rollback`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use raftmq_remoting::body::{Decided, Decision};
use raftmq_remoting::request;
use raftmq_telemetry::advice::shell_word;
use serde::Serialize;

use super::SelectionArgs;
use super::list::{Found, Transaction, find};
use crate::brokers::BrokerArgs;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note, or_nothing};

/// Timeout for one decision. A check may wait 3 s for a silent member, and a commit for slaves.
const DECISION_TIMEOUT: Duration = Duration::from_secs(10);

/// `raftmq transaction check`, `commit` and `rollback`.
#[derive(Debug, Args)]
#[command(mut_group("selection", |group| group.required(true)))]
pub struct DecideArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Do it; without this option, the command only shows the transactions that it would decide.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A transaction as it was found, and what has become of it.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Outcome {
    #[serde(flatten)]
    transaction: Transaction,
    /// Null in a preview, after an error, and if it was left alone after an error of its broker name.
    result: Option<Decided>,
}

impl Report for Vec<Outcome> {
    fn table(&self) -> Table {
        let row = |outcome: &Outcome| {
            let one = &outcome.transaction;
            [
                one.id.clone(),
                one.topic.clone(),
                or_nothing(Some(&one.producer_group)),
                one.broker.clone(),
                or_nothing(Some(one.keys.join(","))),
                one.state.words().to_owned(),
                or_nothing(outcome.result.map(Decided::words)),
            ]
        };
        let heading = [
            "ID",
            "TOPIC",
            "PRODUCER GROUP",
            "BROKER",
            "KEYS",
            "STATE",
            "RESULT",
        ];
        Table::of(heading, self.iter().map(row))
    }
}

pub(super) async fn run(args: &DecideArgs, decision: Decision) -> Result<(), CliError> {
    let (mut context, selection) = (args.connect.context()?, args.selection.selection(false));
    let found = find(&mut context, &args.brokers, &selection, usize::MAX).await?;
    check_found(&found, &selection.ids)?;
    if found.new > 0 {
        note(&format!(
            "New transactions that are left alone, because their producers may still be working on them: {}.",
            found.new
        ));
    }
    if found.transactions.is_empty() {
        note(
            "No undecided transaction was selected. `raftmq message trace TOPIC KEY` shows how one has ended.",
        );
    }
    let undone = |transaction| Outcome {
        transaction,
        result: None,
    };
    let mut outcomes = Vec::from_iter(found.transactions.into_iter().map(undone));
    if !args.yes {
        let effect = match decision {
            Decision::Commit => "commit them, so that consumers get their messages",
            Decision::Rollback => "roll them back, so that their messages are gone for good",
            _ => "ask their producers",
        };
        note(&format!(
            "Nothing was changed. Selected transactions: {}. Repeat the command with --yes to {effect}.",
            outcomes.len()
        ));
        return context.print(&outcomes);
    }
    decide_all(&mut context, &mut outcomes, decision).await;
    let printed = context.print(&outcomes);
    conclude(&outcomes)?;
    // An id was found, or the command has failed above.
    if selection.ids.is_empty() && !found.missing.is_empty() {
        return Err(CliError::Failed(format!(
            "the transactions at {} were not included; repeat the command later",
            Vec::from_iter(found.missing).join(", ")
        )));
    }
    printed
}

/// Fails if an id is missing, before anything is changed.
fn check_found(found: &Found, ids: &[String]) -> Result<(), CliError> {
    let known = BTreeSet::from_iter(found.transactions.iter().map(|one| &one.id));
    let Some(id) = ids.iter().find(|id| !known.contains(id)) else {
        return Ok(());
    };
    let why = match Vec::from_iter(found.missing.iter().map(String::as_str)).join(", ") {
        names if names.is_empty() => format!(
            "if it has ended, `raftmq message trace TOPIC {}` shows how",
            shell_word(id)
        ),
        names => format!("it may be at {names}"),
    };
    Err(CliError::Failed(format!(
        "nothing was changed: no undecided transaction {id} was found; {why}"
    )))
}

/// Notes each result. A refusal concerns one transaction, but a broker name that does not answer is asked no more.
async fn decide_all(context: &mut Context, outcomes: &mut [Outcome], decision: Decision) {
    let mut silent = BTreeSet::new();
    for outcome in outcomes {
        let one = &outcome.transaction;
        if silent.contains(&one.broker) {
            continue;
        }
        // Once, because a repetition would find its own decision, and report that somebody else was first.
        let request = request::decide_transaction(&one.topic, one.at, decision);
        let asked = (context.cluster).ask_leader_once(&one.broker, &request, DECISION_TIMEOUT);
        let answered = asked.await.inspect_err(|_| {
            silent.insert(one.broker.clone());
        });
        match answered.and_then(|answered| answered.success()?.body()) {
            Ok(result) => outcome.result = Some(result),
            Err(error) => note(&format!("{}: {}", one.id, CliError::from(error))),
        }
    }
}

/// Explains the results that need it, and fails unless all requests were carried out.
fn conclude(outcomes: &[Outcome]) -> Result<(), CliError> {
    let with = |result| Vec::from_iter(outcomes.iter().filter(|one| one.result == result));
    if !with(Some(Decided::Asked)).is_empty() {
        note(
            "A producer that was asked decides by itself. `raftmq transaction list` shows what stays open.",
        );
    }
    if !with(Some(Decided::NoProducer)).is_empty() {
        note(
            "warning: where no producer was reached, the transaction stays open, and is checked later. A Java producer connects with its first send",
        );
    }
    let failed = with(None).len();
    if failed > 0 {
        return Err(CliError::Failed(format!(
            "transactions without a result: {failed}; repeat the command, which decides none twice"
        )));
    }
    match with(Some(Decided::Overtaken)).first() {
        Some(Outcome { transaction, .. }) => Err(CliError::Failed(format!(
            "a producer or another command was first with the transactions that are marked as overtaken; `raftmq message trace {} {}` shows the outcome",
            shell_word(&transaction.topic),
            shell_word(&transaction.id)
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use raftmq_remoting::body::Undecided;

    use super::*;
    use crate::output::assert_documented;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: DecideArgs,
    }

    #[test]
    fn nothing_is_selected_by_omission_or_by_an_empty_variable() {
        let is_taken =
            |words: &[&str]| Line::try_parse_from(["x", "--yes"].iter().chain(words)).is_ok();
        assert!(is_taken(&["AB", "CD"]) && is_taken(&["--topic", "T", "--key", "k"]));
        for words in [
            &[][..],
            &[""],
            &["--topic", ""],
            &["--key", ""],
            &["--producer-group", ""],
            &["--broker", "a"],
        ] {
            assert!(!is_taken(words), "{words:?}");
        }
    }

    #[test]
    fn the_page_has_the_fields() {
        let outcome = Outcome {
            transaction: Transaction::new("a", Undecided::default()),
            result: None,
        };
        assert_documented("`transaction check`, `commit`, `rollback`", &outcome);
    }
}
