//! Sends stored messages again.

use std::time::Duration;

use clap::Args;
use raftmq_client::{Outgoing, Sent};
use raftmq_remoting::body::{ConsumeMessageDirectlyResult, RedriveProgress, RedriveSelection};
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::message_id;
use raftmq_remoting::properties::PROPERTY_UNIQ_KEY;
use raftmq_remoting::sys_flag::{COMPRESSED, COMPRESSION_MASK};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, name, request};
use raftmq_telemetry::advice::shell_word;
use serde::Serialize;

use super::find;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note, or_nothing};
use crate::produce::SentMessage;
use crate::transaction::is_undecided;

/// Timeout for a consumer to process a message. The broker gives up after 10 s.
const CONSUME_TIMEOUT: Duration = Duration::from_secs(12);

/// `raftmq message resend`.
#[derive(Debug, Args)]
pub struct ResendArgs {
    /// Topic of the message, such as the one of a group's dead letters.
    #[arg(add = completion::topics())]
    topic: String,
    /// Its id or its unique key.
    id: String,
    /// Send it to this topic instead of its original one.
    #[arg(long, value_name = "TOPIC", conflicts_with = "group", add = completion::topics())]
    to: Option<String>,
    /// Send it only to this group, as a retry. A dead letter of the group then counts as redriven.
    #[arg(short, long, add = completion::groups())]
    group: Option<String>,
    /// Deliver it to this member of the group now, and print the result. Nothing is stored.
    #[arg(long, value_name = "ID", requires = "group")]
    client: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ResendArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let (broker, message) = match find::by_id(&mut context, &args.topic, &args.id).await {
        Ok(found) => found,
        Err(_) if is_undecided(&mut context, &args.topic, &args.id).await => {
            return Err(CliError::Failed(format!(
                "this is an undecided transaction; `raftmq transaction commit {}` delivers its message",
                shell_word(&args.id)
            )));
        }
        Err(error) => return Err(error),
    };
    if let (Some(group), Some(client)) = (&args.group, &args.client) {
        let taken = hand_over(&mut context, &broker, &message, (group, client)).await?;
        return context.print(&taken);
    }
    let (origin, properties) = message.copy_for(args.group.as_deref());
    if message.has_unverified_origin() && args.to.is_none() && args.group.is_none() {
        return Err(CliError::Usage(format!(
            "a client that may not send to {origin} says that the message came from there; send it with --group, \
             or with --to {origin_word} if you believe that",
            origin_word = shell_word(&origin)
        )));
    }
    if name::is_dlq_topic(&origin) && args.to.is_none() {
        let text = "this dead letter does not say where it came from; name the topic with --to";
        return Err(CliError::Usage(text.to_owned()));
    }
    if args.group.is_some() && name::is_dlq_topic(&message.copy_for(None).0) {
        note(
            "warning: this dead letter does not say where it came from, so only a push consumer that pulls gets it; for \
             others, name its topic with --to",
        );
    }
    let topic = args.to.clone().unwrap_or(origin);
    let mut warning = None;
    if let Some(group) = args
        .group
        .as_ref()
        .filter(|group| message.topic == name::dlq_topic(group))
    {
        match redrive(&mut context, &broker, group, &message).await? {
            Redrive::Sent(sent) => return context.print(&vec![SentMessage::new(&topic, sent)]),
            Redrive::Declined(why) => warning = Some(why),
        }
    }
    let outgoing = Outgoing {
        body: message.body.clone(),
        sys_flag: message.sys_flag & (COMPRESSED | COMPRESSION_MASK),
        properties,
        // Another broker name may lack the topic of the message, or the group.
        broker_name: args.group.as_ref().map(|_| broker),
        ..Outgoing::default()
    };
    let sent: Sent = context
        .producer(&topic)
        .send_with_flag(&outgoing, message.flag)
        .await?;
    if let Some(warning) = warning {
        note(&format!("warning: {warning}"));
    }
    context.print(&vec![SentMessage::new(&topic, sent)])
}

/// What a broker has done when it was asked to redrive one dead letter.
enum Redrive {
    Sent(Sent),
    /// It has sent nothing, so the command sends a copy itself, and then warns with this text.
    Declined(String),
}

/// Has the broker send a dead letter to its group and remember that, so that `raftmq group redrive` leaves it out.
async fn redrive(
    context: &mut Context,
    broker: &str,
    group: &str,
    message: &MessageRecord,
) -> Result<Redrive, CliError> {
    let forgotten = |why: &str| {
        Redrive::Declined(format!(
            "it was sent, but does not count as redriven, so a later redrive may send it once more: {why}"
        ))
    };
    let selection = RedriveSelection {
        chosen: Some(vec![message.physical_offset]),
        ..RedriveSelection::default()
    };
    let answered = context
        .cluster
        .ask_leader(broker, &request::redrive(group, &selection))
        .await?;
    match answered.code() {
        ResponseCode::SUCCESS => {}
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {
            return Ok(forgotten("this broker does not remember redrives"));
        }
        _ => return Ok(forgotten(&answered.command.remark.unwrap_or_default())),
    }
    let progress: RedriveProgress = answered.body()?;
    if progress.left > 0 {
        return Ok(forgotten("another redrive of the group was faster"));
    }
    if progress.sent == 0 {
        return Ok(Redrive::Declined(format!(
            "this dead letter was sent before, and {group} now gets it once more"
        )));
    }
    let (message_id, queue_id, queue_offset) = progress.first.unwrap_or_else(|| {
        note("It was sent. This release of the broker does not tell its new id and offset.");
        Default::default()
    });
    let unique_key = message.properties.get(PROPERTY_UNIQ_KEY);
    Ok(Redrive::Sent(Sent {
        unique_key: unique_key.unwrap_or_default().to_owned(),
        broker_name: broker.to_owned(),
        message_id,
        queue_id,
        queue_offset,
        warning: None,
    }))
}

/// The result of a message that a consumer was told to process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Taken {
    group: String,
    client_id: String,
    /// `CR_SUCCESS`, `CR_LATER` and so on.
    result: Option<String>,
    /// The consumer's reason, if it failed.
    remark: Option<String>,
    /// Processing time. Unit: ms.
    spent_ms: i64,
}

impl Report for Taken {
    fn table(&self) -> Table {
        let row = [
            self.group.clone(),
            self.client_id.clone(),
            or_nothing(self.result.as_ref()),
            self.spent_ms.to_string(),
            or_nothing(self.remark.as_ref()),
        ];
        Table::of(["GROUP", "CLIENT", "RESULT", "MS", "REMARK"], [row])
    }
}

async fn hand_over(
    context: &mut Context,
    broker: &str,
    message: &MessageRecord,
    (group, client): (&str, &str),
) -> Result<Taken, CliError> {
    let id = message_id::encode(message.store_host, message.physical_offset);
    let request = RemotingCommand::request(RequestCode::CONSUME_MESSAGE_DIRECTLY)
        .with_ext("consumerGroup", group)
        .with_ext("clientId", client)
        .with_ext("msgId", id)
        .with_ext("brokerName", broker)
        .with_ext("topic", &message.topic);
    let asked = context
        .cluster
        .ask_leader_once(broker, &request, CONSUME_TIMEOUT);
    let answered = asked.await?;
    let result: ConsumeMessageDirectlyResult = answered.success()?.body()?;
    Ok(Taken {
        group: group.to_owned(),
        client_id: client.to_owned(),
        result: result.consume_result,
        remark: result.remark,
        spent_ms: result.spent_time_mills,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`message resend --client`", &Taken::default());
    }
}
