//! Finds undecided transactions under all broker names.

use std::collections::BTreeSet;

use clap::Args;
use raftmq_remoting::body::{TransactionPage, TransactionSelection, TransactionState, Undecided};
use raftmq_remoting::{ResponseCode, request};
use serde::Serialize;

use super::SelectionArgs;
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::moment::Moment;
use crate::output::{Report, Table, note, or_nothing};

/// `raftmq transaction list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Also the new ones, whose first check is not due yet.
    #[arg(short, long)]
    all: bool,
    /// Maximum number of transactions from each broker name.
    #[arg(short, long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// A transaction that can still be committed or rolled back.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Transaction {
    pub id: String,
    pub state: TransactionState,
    pub topic: String,
    pub producer_group: String,
    pub broker: String,
    /// By the producer's clock.
    sent: Moment,
    /// The checks that have counted; null once it is given up.
    checks: Option<u32>,
    pub keys: Vec<String>,
    /// Names it in a request to its broker name.
    #[serde(skip)]
    pub at: u64,
}

impl Transaction {
    pub(super) fn new(broker: &str, row: Undecided) -> Self {
        Self {
            keys: row.keys.split_whitespace().map(str::to_owned).collect(),
            id: row.id,
            state: row.state,
            topic: row.topic,
            producer_group: row.producer_group,
            broker: broker.to_owned(),
            sent: Moment(row.born_ms),
            checks: row.checks,
            at: row.at,
        }
    }
}

impl Report for Vec<Transaction> {
    fn table(&self) -> Table {
        let row = |one: &Transaction| {
            [
                one.id.clone(),
                one.topic.clone(),
                or_nothing(Some(&one.producer_group)),
                one.broker.clone(),
                or_nothing(Some(one.keys.join(","))),
                or_nothing(one.checks),
                one.state.words().to_owned(),
                one.sent.to_string(),
            ]
        };
        let heading = [
            "ID",
            "TOPIC",
            "PRODUCER GROUP",
            "BROKER",
            "KEYS",
            "CHECKS",
            "STATE",
            "SENT",
        ];
        Table::of(heading, self.iter().map(row))
    }
}

/// What the broker names have told.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The oldest first.
    pub transactions: Vec<Transaction>,
    /// How many were left out because they are new.
    pub new: u64,
    /// The broker names that may have more.
    pub missing: BTreeSet<String>,
}

pub(super) async fn run(args: &ListArgs) -> Result<(), CliError> {
    let selection = args.selection.selection(args.all);
    let listed = async |context: &mut Context| {
        let found = find(context, &args.brokers, &selection, args.max as usize).await?;
        if found.new > 0 {
            note(&format!(
                "New transactions, whose first check is not due yet: {}. --all lists them too.",
                found.new
            ));
        }
        Ok(found.transactions)
    };
    args.listing.print(listed).await
}

pub(super) fn by_id(topic: &str, id: &str) -> TransactionSelection {
    TransactionSelection {
        topic: topic.to_owned(),
        ids: vec![id.to_owned()],
        with_new: true,
        ..TransactionSelection::default()
    }
}

/// Whether a broker name has an undecided transaction with this id. One that does not tell is passed over in silence.
pub(crate) async fn is_undecided(context: &mut Context, topic: &str, id: &str) -> bool {
    let (selection, mut found) = (by_id(topic, id), Found::default());
    let brokers = context.brokers_of_topic(topic, &BrokerArgs::all()).await;
    for broker in brokers.unwrap_or_default() {
        found
            .add(context, &broker, selection.clone(), usize::MAX)
            .await
            .ok();
    }
    !found.transactions.is_empty()
}

/// Takes at most `most` transactions from each broker name, and warns of all that it cannot see. Fails if no name tells.
pub(super) async fn find(
    context: &mut Context,
    wanted: &BrokerArgs,
    selection: &TransactionSelection,
    most: usize,
) -> Result<Found, CliError> {
    let brokers = context.answering_names(wanted).await?;
    let (mut found, mut failures) = (Found::default(), Vec::new());
    for broker in &brokers {
        if let Err(error) = found.add(context, broker, selection.clone(), most).await {
            failures.push((broker, error));
        }
    }
    let last = (failures.len() == brokers.len()).then(|| failures.pop());
    for (broker, error) in failures {
        note(&format!("warning: {broker} is not included: {error}"));
        found.missing.insert(broker.clone());
    }
    if let Some((_, error)) = last.flatten() {
        return Err(error);
    }
    if !wanted.names_brokers() {
        found.missing.extend(context.down.names().iter().cloned());
    }
    found.transactions.sort_by_key(|one| one.sent.0);
    Ok(found)
}

impl Found {
    async fn add(
        &mut self,
        context: &mut Context,
        broker: &str,
        mut selection: TransactionSelection,
        most: usize,
    ) -> Result<(), CliError> {
        let (mut rows, mut hidden) = (Vec::new(), 0);
        while rows.len() <= most {
            let request = request::list_transactions(&selection);
            let answered = context.cluster.ask_leader(broker, &request).await?;
            if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
                return Err(CliError::Failed(format!(
                    "broker {broker} cannot list transactions: that needs RaftMQ 0.6.0 or later"
                )));
            }
            let page: TransactionPage = answered.success()?.body()?;
            rows.extend(page.rows);
            (self.new, hidden) = (self.new + page.new, hidden + page.hidden);
            match page.next {
                Some(next) => selection.from = next,
                None => break,
            }
        }
        if hidden > 0 {
            note(&format!(
                "warning: transactions at {broker} whose topics you may not read: {hidden}"
            ));
        }
        if rows.len() > most {
            rows.truncate(most);
            note(&format!(
                "warning: {broker} has more than {most}; raise --max, or select fewer"
            ));
        }
        let rows = rows.into_iter().map(|row| Transaction::new(broker, row));
        self.transactions.extend(rows);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        let transaction = Transaction::new("a", Undecided::default());
        assert_documented("`transaction list`", &transaction);
    }
}
