//! Pulls: 11 PULL_MESSAGE, 361 LITE_PULL_MESSAGE.

use std::{pin::pin, time::Duration};

use raftmq_auth::{Permission, signature};
use raftmq_consume::pull::{
    FilterSource, ForwardedFilters, Outcome, Pull, PullForwarder, PullResult, Pulled, Referral,
    Status,
};
use raftmq_peers::{broker::Broker, forwarding};
use raftmq_remoting::{
    LanguageCode, RemotingCommand, RequestCode, ResponseCode, body,
    sys_flag::{self, PULL_COMMIT_OFFSET, PULL_SUBSCRIPTION, PULL_SUSPEND},
};
use tokio::time::Instant;

use super::{Handled, Refusal, Request};

/// Timeout for the leader's response.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Header field by which a replica tells the leader, which may not know the consumer, that it
/// commits offsets here. Not part of RocketMQ's protocol.
const COMMITS_OFFSETS: &str = "commitsOffsets";
/// The same for the [`ForwardedFilters`], as JSON.
const FILTERS: &str = "raftmqFilters";

pub(super) async fn pull(broker: &Broker, request: &Request) -> Handled {
    let filters = forwarded_filters(request)?;
    let pull = request.authorize(decode(&request.command, filters.as_deref())?)?;
    let leader = Forwarder { broker, request };
    let needed = Permission::to_consume(pull.group, pull.topic);
    let pulling = pin!(broker.services.pull.pull(pull, &request.context, &leader));
    let pulled = request.caller.while_permitted(&needed, pulling).await?;
    Ok(match pulled {
        Pulled::Here(result) => encode(&request.command, result),
        Pulled::AtLeader(response) => response,
    })
}

fn forwarded_filters(request: &Request) -> Result<Option<Box<ForwardedFilters>>, Refusal> {
    if request.context.channel.is_some() {
        return Ok(None);
    }
    let text = request.command.ext_fields.get(FILTERS);
    Ok(text.map(|text| body::decode(text.as_bytes())).transpose()?)
}

fn decode<'a>(
    command: &'a RemotingCommand,
    forwarded_filters: Option<&'a ForwardedFilters>,
) -> Result<Pull<'a>, Refusal> {
    let fields = &command.ext_fields;
    let messages_max = fields.required_i32("maxMsgNums")?;
    let bytes_max = fields.optional_i32("maxMsgBytes")?.unwrap_or(i32::MAX);
    let flags = fields.required_i32("sysFlag")?;
    let has = |flag| sys_flag::has(flags, flag);
    let suspend_ms = fields.optional_i64("suspendTimeoutMillis")?.unwrap_or(0);
    let suspend = Duration::from_millis(u64::try_from(suspend_ms).unwrap_or(0));
    let commit = u64::try_from(fields.optional_i64("commitOffset")?.unwrap_or(0)).ok();
    let version = fields.optional_i64("subVersion")?.unwrap_or(0);
    let (kind, text) = (fields.get("expressionType"), fields.text("subscription"));
    Ok(Pull {
        forwarded_filters,
        group: fields.required_str("consumerGroup")?,
        topic: fields.required_str("topic")?,
        queue_id: fields.required_i32("queueId")?,
        offset: fields.required_i64("queueOffset")?,
        messages_max: usize::try_from(messages_max).unwrap_or(0),
        bytes_max: usize::try_from(bytes_max).unwrap_or(0),
        filter: match has(PULL_SUBSCRIPTION) {
            // Go clients up to 2.1.2 call every expression a list of tags.
            true if command.language == LanguageCode::GO && kind == Some("TAG") => {
                FilterSource::Untyped { text }
            }
            true => FilterSource::Expression { kind, text },
            false => FilterSource::Subscription { version },
        },
        wait: has(PULL_SUSPEND).then_some(suspend),
        commit: commit.filter(|_| has(PULL_COMMIT_OFFSET)),
        commits_offsets: fields.contains(COMMITS_OFFSETS),
        is_lite: RequestCode(command.code) == RequestCode::LITE_PULL_MESSAGE,
    })
}

fn encode(request: &RemotingCommand, result: PullResult) -> RemotingCommand {
    let code = match result.outcome {
        Outcome::Messages => ResponseCode::SUCCESS,
        Outcome::PullAgain => ResponseCode::PULL_RETRY_IMMEDIATELY,
        Outcome::AtEnd => ResponseCode::PULL_NOT_FOUND,
        Outcome::Moved => ResponseCode::PULL_OFFSET_MOVED,
    };
    let remark = match result.status {
        Status::Found => "FOUND",
        Status::NoMatchedMessage => "NO_MATCHED_MESSAGE",
        Status::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
        Status::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
        Status::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
        Status::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
        Status::OffsetTooSmall => "OFFSET_TOO_SMALL",
        Status::OffsetReset => "OFFSET_RESET",
    };
    RemotingCommand::response_to(request, code)
        .with_remark(remark)
        .with_ext("suggestWhichBrokerId", result.suggested_broker)
        .with_ext("nextBeginOffset", result.next)
        .with_ext("minOffset", result.min)
        .with_ext("maxOffset", result.max)
        .with_ext("topicSysFlag", result.topic_sys_flag)
        .with_ext("groupSysFlag", result.group_sys_flag)
        .with_body(result.records)
}

struct Forwarder<'a> {
    broker: &'a Broker,
    request: &'a Request,
}

impl PullForwarder for Forwarder<'_> {
    type Answer = RemotingCommand;

    async fn forward(&self, referral: Referral) -> Option<RemotingCommand> {
        let mut command = self.request.command.clone();
        let fields = &mut command.ext_fields;
        // The changed request is signed anew.
        if self.request.caller.user().is_some() {
            signature::strip(fields);
        }
        let mut flags = fields.lenient_i32("sysFlag")? & !PULL_SUSPEND;
        if let Some(subscription) = referral.subscription {
            flags |= PULL_SUBSCRIPTION;
            fields.insert("subscription", &subscription.sub_string);
            fields.insert("expressionType", &subscription.expression_type);
        }
        fields.insert("sysFlag", flags);
        while fields.remove(FILTERS) {}
        if let Some(filters) = &referral.filters {
            fields.insert(FILTERS, String::from_utf8_lossy(&body::encode(&filters)));
        }
        if referral.commits_offsets {
            fields.insert(COMMITS_OFFSETS, true);
        }
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let (node, caller) = (&self.broker.node, &self.request.caller);
        forwarding::to_leader(node, caller, (&command, None), deadline)
            .await
            .ok()?
    }
}
