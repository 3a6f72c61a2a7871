//! Shows the life of a message, and why it has not arrived.

use clap::Args;
use raftmq_remoting::body::{MessageTrace, TraceEvent, TraceOutcome, Traces};
use raftmq_remoting::{ResponseCode, request};

use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::moment::Moment;
use crate::output::{NOTHING, Report, Table, note, or_nothing};

/// `raftmq message trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Topic to which the message was sent.
    #[arg(add = completion::topics())]
    topic: String,
    /// One of its keys, its unique key or its id.
    key: String,
    /// Only for this consumer group.
    #[arg(short, long, add = completion::groups())]
    group: Option<String>,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Asks one broker name.
async fn ask(
    context: &mut Context,
    broker: &str,
    args: &TraceArgs,
    key: &str,
) -> Result<Traces, CliError> {
    let request = request::trace(&args.topic, key, args.group.as_deref().unwrap_or_default());
    let answered = context.cluster.ask_leader(broker, &request).await?;
    if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        let text = "it runs RocketMQ or an earlier release, which cannot trace messages";
        return Err(CliError::Failed(text.to_owned()));
    }
    Ok(answered.success()?.body()?)
}

pub(super) async fn run(args: &TraceArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let by_key =
        async |context: &mut Context, broker: &str| ask(context, broker, args, &args.key).await;
    let mut asked = FanOut::ask(&mut context, &args.brokers, by_key).await?;
    let mut all = Traces::default();
    for traces in asked.done.values().cloned() {
        all.messages.extend(traces.messages);
        all.notes.extend(traces.notes);
    }
    if let Some((home, unique_key)) = all.found_by_id(&args.key) {
        asked.done.remove(home);
        let again = async |broker: &str, _| ask(&mut context, broker, args, unique_key).await;
        asked = asked.then(again).await;
        for others in asked.done.values().cloned() {
            all.continue_with(others);
        }
    }
    all.join();
    let (found, notes) = (all.messages, &all.notes);
    if !found.is_empty() {
        context.print(&found)?;
    }
    for text in notes {
        note(text);
    }
    asked.finish()?;
    if found.is_empty() {
        context.brokers_of_topic(&args.topic, &args.brokers).await?;
        return Err(CliError::Failed(format!(
            "no message of {} with the key or id {} was found; it was not sent to this topic, has another key, or has expired",
            args.topic, args.key
        )));
    }
    Ok(())
}

fn word(text: &str) -> String {
    if text.is_empty() { NOTHING } else { text }.to_owned()
}

fn outcome_row(outcome: &TraceOutcome) -> [String; 4] {
    let mut why = outcome.text.clone();
    why.extend(
        outcome
            .until_ms
            .map(|time_ms| format!(" Until {}.", Moment(time_ms))),
    );
    why.extend(
        outcome
            .behind
            .iter()
            .map(|id| format!(" In front of it: {id}")),
    );
    let state = outcome.state.words().to_owned();
    [
        word(&outcome.group),
        state,
        or_nothing(outcome.holder.as_ref()),
        why,
    ]
}

fn event_row(event: &TraceEvent) -> [String; 4] {
    let time = Moment(event.time_ms).to_string();
    [
        time,
        word(&event.group),
        word(&event.client),
        event.text.clone(),
    ]
}

impl Report for Vec<MessageTrace> {
    fn table(&self) -> Table {
        let mut table = Table::default();
        for message in self {
            let facts = [
                &message.broker,
                &message.message_id,
                &message.unique_key,
                &message.keys,
                &message.tag,
            ];
            table.rows(
                ["BROKER", "ID", "UNIQUE KEY", "KEYS", "TAG"],
                [facts.map(|text| word(text))],
            );
            table.rows(
                ["GROUP", "STATE", "CONSUMER", "WHY"],
                message.outcomes.iter().map(outcome_row),
            );
            table.rows(
                ["TIME", "GROUP", "CLIENT", "EVENT"],
                message.events.iter().map(event_row),
            );
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`message trace`", &MessageTrace::default());
        assert_documented(
            "`message trace`, each of `outcomes`",
            &TraceOutcome::default(),
        );
        assert_documented("`message trace`, each of `events`", &TraceEvent::default());
    }
}
