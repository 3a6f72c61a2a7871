//! A gRPC client as the services of a leader see it. What they tell or ask it becomes a telemetry command.

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_host::{budget::Account, process::random_number};
use raftmq_node::{
    access::{Caller, Permission},
    channel::{ClientChannel, Inspection, Notification, QueueOffsets, ReplyMessage, Report},
};
use raftmq_proto::v2::{self, Code, TelemetryCommand, telemetry_command::Command};
use raftmq_remoting::{
    ResponseCode,
    body::{self, ConsumeMessageDirectlyResult, HeartbeatData},
    code::version,
    message::views,
};
use serde_json::json;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{lock, outbox::Outbox, profile::Profile};
use crate::{message::outgoing, transaction::TransactionId};

/// One revision of a session.
#[derive(Debug)]
pub(super) struct Channel {
    pub(super) id: u64,
    pub(super) broker_name: String,
    pub(super) caller: Caller,
    pub(super) profile: Profile,
    pub(super) data: HeartbeatData,
    pub(super) mailbox: Arc<Mailbox>,
}

/// What all revisions share.
#[derive(Debug)]
pub(super) struct Mailbox {
    pub(super) outbox: Outbox,
    /// By nonce.
    questions: Mutex<BTreeMap<String, oneshot::Sender<TelemetryCommand>>>,
}

impl Mailbox {
    pub(super) fn new(account: Arc<Account>) -> Self {
        Self {
            outbox: Outbox::new(account),
            questions: Mutex::default(),
        }
    }

    pub(super) fn answer(&self, reply: &TelemetryCommand) {
        if let Some(asker) = nonce_of(reply).and_then(|nonce| lock(&self.questions).remove(nonce)) {
            // It may have given up.
            let _ = asker.send(reply.clone());
        }
    }

    fn post(&self, command: Command) {
        // The SDK for Python ignores a command without a status.
        self.outbox.push(TelemetryCommand {
            status: Some(crate::status::ok()),
            command: Some(command),
        });
    }
}

fn nonce_of(reply: &TelemetryCommand) -> Option<&str> {
    match reply.command.as_ref()? {
        Command::ThreadStackTrace(trace) => Some(&trace.nonce),
        Command::VerifyMessageResult(result) => Some(&result.nonce),
        // The SDK for Node.js answers with the command itself.
        Command::VerifyMessageCommand(command) => Some(&command.nonce),
        _ => None,
    }
}

/// Returns the broker name whose question a client answers.
pub(super) fn asker_of(reply: &TelemetryCommand) -> Option<&str> {
    Some(nonce_of(reply)?.split_once(' ')?.1)
}

fn message_of(record: &Bytes) -> Option<v2::Message> {
    Some(outgoing::message(record, &views(record).next()?.ok()?))
}

impl Channel {
    async fn ask(
        &self,
        question: impl FnOnce(String) -> Command,
        limit: Duration,
    ) -> Option<TelemetryCommand> {
        let nonce = format!("{:x} {}", random_number(), self.broker_name);
        let (asker, answer) = oneshot::channel();
        lock(&self.mailbox.questions).retain(|_, asker| !asker.is_closed());
        lock(&self.mailbox.questions).insert(nonce.clone(), asker);
        self.mailbox.post(question(nonce));
        timeout(limit, answer).await.ok()?.ok()
    }

    /// The protocol can ask only for stack traces. The rest is what the session knows.
    async fn running_info(&self, with_stack: bool, limit: Duration) -> Option<Report> {
        let consumer = self.data.consumer_data_set.first()?;
        let mut info = json!({
            "properties": {
                "PROP_CONSUME_TYPE": consumer.consume_type,
                "PROP_CLIENT_VERSION": self.profile.version,
                // mqadmin fails without it.
                "PROP_CONSUMER_START_TIMESTAMP": "0",
                "clientType": self.profile.kind().as_str_name(),
                "protocol": "gRPC",
            },
            "subscriptionSet": consumer.subscription_data_set,
        });
        if with_stack && self.profile.streams > 0 {
            let question = |nonce| {
                Command::PrintThreadStackTraceCommand(v2::PrintThreadStackTraceCommand { nonce })
            };
            if let Some(Command::ThreadStackTrace(trace)) = self.ask(question, limit).await?.command
            {
                info["jstack"] = json!(trace.thread_stack_trace);
            }
        }
        Some(self.report(Ok(info.to_string().into())))
    }

    async fn consume(&self, record: Bytes, limit: Duration) -> Option<Report> {
        if self.profile.streams == 0 {
            return Some(self.report(Err("the consumer has no telemetry stream".to_owned())));
        }
        let (began, message) = (Instant::now(), message_of(&record));
        let question =
            |nonce| Command::VerifyMessageCommand(v2::VerifyMessageCommand { nonce, message });
        let status = self.ask(question, limit).await?.status.unwrap_or_default();
        let result = match status.code() {
            Code::Ok => "CR_SUCCESS",
            Code::FailedToConsumeMessage => "CR_LATER",
            Code::MessageCorrupted => "CR_RETURN_NULL",
            other => {
                return Some(
                    self.report(Err(format!("the consumer answers {}", other.as_str_name()))),
                );
            }
        };
        Some(self.report(Ok(body::encode(&ConsumeMessageDirectlyResult {
            consume_result: Some(result.to_owned()),
            remark: Some(status.message).filter(|text| !text.is_empty()),
            spent_time_mills: i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX),
            auto_commit: true,
            order: false,
        }))))
    }

    fn report(&self, body: Result<Bytes, String>) -> Report {
        Report {
            failure: body.is_err().then_some(ResponseCode::SYSTEM_ERROR.0),
            text: body.as_ref().err().cloned(),
            attributes: Vec::new(),
            body: body.unwrap_or_default(),
            language: self.profile.language().0,
            version: version::V5_0_0,
        }
    }
}

impl ClientChannel for Channel {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.caller.address
    }

    fn grpc_version(&self) -> Option<&str> {
        Some(&self.profile.version)
    }

    fn account(&self) -> &Arc<Account> {
        &self.mailbox.outbox.account
    }

    /// Only the session ends it, which also watches the permissions.
    fn close(&self) {}

    fn keep_while(&self, _: &Caller, _: &[Permission<'_>]) {}

    fn user(&self) -> Option<String> {
        self.caller.user().map(str::to_owned)
    }

    /// Nothing can be sent without a stream.
    fn may(&self, permission: Permission<'_>) -> bool {
        self.profile.streams > 0 && self.caller.may(permission)
    }

    fn is_leaving(&self) -> bool {
        false
    }

    fn leaving(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    fn notify(&self, notification: Notification<'_>) {
        let command = match notification {
            Notification::CheckTransaction(check) => {
                let id = TransactionId {
                    broker_name: check.broker_name,
                    half_offset: check.half_offset,
                    physical_offset: check.physical_offset,
                };
                Command::RecoverOrphanedTransactionCommand(v2::RecoverOrphanedTransactionCommand {
                    message: message_of(&check.message),
                    transaction_id: id.to_string(),
                })
            }
            Notification::LiteTopicTaken { lite_topic } => {
                Command::NotifyUnsubscribeLiteCommand(v2::NotifyUnsubscribeLiteCommand {
                    lite_topic: lite_topic.to_owned(),
                })
            }
            // The client has neither queues nor offsets of its own.
            Notification::MembersChanged { .. } | Notification::OffsetsReset(_) => return,
        };
        self.mailbox.post(command);
    }

    fn inspect(
        &self,
        inspection: Inspection<'_>,
        limit: Duration,
    ) -> BoxFuture<'_, Option<Report>> {
        match inspection {
            Inspection::RunningInfo { attributes, .. } => {
                let with_stack = attributes
                    .iter()
                    .any(|(name, value)| name == "jstackEnable" && value == "true");
                Box::pin(self.running_info(with_stack, limit))
            }
            Inspection::ConsumeDirectly { message, .. } => Box::pin(self.consume(message, limit)),
        }
    }

    fn positions(&self, _: &str, _: &str, _: Duration) -> BoxFuture<'_, Option<QueueOffsets>> {
        Box::pin(ready(None))
    }

    fn push_reply(&self, _: &ReplyMessage, _: Duration) -> BoxFuture<'_, Option<bool>> {
        Box::pin(ready(Some(false)))
    }

    fn is_relayed(&self) -> bool {
        false
    }
}
