//! Sends stored messages again: to the topic for all its groups, or to one group as a retry.

use axum::{extract::Extension, response::Response};
use bytes::Bytes;
use raftmq_remoting::{
    RemotingCommand, message::MessageRecord, name, properties::Properties, request, sys_flag,
};
use serde::Deserialize;

use super::{Console, Problem, done, messages::find, names::Names, redrive, requests};
use crate::guard::Change;

/// Producer group for messages sent by the console.
const PRODUCER_GROUP: &str = "raftmq_console";

/// Builds a send to any queue of a topic. `sys_flag` contains the compression of the body.
pub(super) fn send_request(
    topic: &str,
    properties: &Properties,
    (sys_flag, now_ms): (i32, u64),
    body: Bytes,
) -> RemotingCommand {
    request::send_to_any_queue(
        (PRODUCER_GROUP, topic),
        properties,
        (sys_flag, now_ms),
        body,
    )
}

/// Builds the request to send `message` again, either to `group` alone or to its topic.
fn copy(message: &MessageRecord, group: Option<&str>, now_ms: u64) -> RemotingCommand {
    let (topic, properties) = message.copy_for(group);
    let compression = sys_flag::COMPRESSED | sys_flag::COMPRESSION_MASK;
    let how = (message.sys_flag & compression, now_ms);
    send_request(&topic, &properties, how, message.body.clone()).with_ext("flag", message.flag)
}

/// Form for sending one message.
#[derive(Debug, Deserialize)]
pub(super) struct One {
    at: u64,
    /// Empty for all groups of the topic.
    #[serde(default)]
    group: String,
    /// Empty for the own broker name.
    #[serde(default)]
    broker: String,
}

pub(super) async fn one(
    Extension(console): Extension<Console>,
    Change(form): Change<One>,
) -> Result<Response, Problem> {
    let names = Names::including(&console, &form.broker).await;
    let group = Some(form.group.as_str()).filter(|group| !group.is_empty());
    let message = find(&console, &names, &form.broker, form.at).await?;
    let said = match group {
        Some(group) if message.topic == name::dlq_topic(group) => {
            let (mut sent, broker) = (
                0,
                Some(form.broker.as_str()).filter(|name| !name.is_empty()),
            );
            redrive::send_chosen(
                &console,
                &names,
                (broker.unwrap_or(&names.own), group),
                [form.at].into(),
                &mut sent,
            )
            .await?;
            if sent == 0 { "resent-none" } else { "resent" }
        }
        _ => {
            send_copy(&console, &names, (&form.broker, form.at), group).await?;
            if group.is_some() {
                "resent"
            } else {
                "resent-all"
            }
        }
    };
    let at = form.at.to_string();
    let mut fields = vec![("at", at.as_str()), ("done", said)];
    fields.extend((!form.broker.is_empty()).then_some(("broker", form.broker.as_str())));
    Ok(done("/message", &fields))
}

/// Sends the message at a physical offset of a broker name again.
pub(super) async fn send_copy(
    console: &Console,
    names: &Names,
    (broker, at): (&str, u64),
    group: Option<&str>,
) -> Result<(), Problem> {
    let message = find(console, names, broker, at).await?;
    if group.is_none() && message.has_unverified_origin() {
        return Err(Problem::bad(
            "A client that may not send to the original topic has named it. Send the message to its group instead.",
        ));
    }
    let request = copy(&message, group, console.access().now_ms());
    requests::change_at(console, names, broker, request)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::properties::PROPERTY_TAGS;

    use super::*;

    fn dead_letter() -> MessageRecord {
        let mut properties = Properties::new();
        for (name, value) in [
            (PROPERTY_TAGS, "new"),
            ("UNIQ_KEY", "K1"),
            ("DELAY", "18"),
            ("DLQ_ORIGIN_TOPIC", "Orders"),
            ("RETRY_TOPIC", "Orders"),
            ("ORIGIN_MESSAGE_ID", "ID1"),
        ] {
            properties.set(name, value);
        }
        MessageRecord {
            topic: "%DLQ%billing".to_owned(),
            reconsume_times: 17,
            sys_flag: sys_flag::COMPRESSED | sys_flag::BORN_HOST_V6,
            properties,
            ..MessageRecord::default()
        }
    }

    #[test]
    fn a_dead_letter_comes_again_as_a_first_retry() {
        let request = copy(&dead_letter(), Some("billing"), 7);
        let field = |name| request.ext_fields.get(name).unwrap_or_default();
        assert_eq!(field("topic"), "%RETRY%billing");
        assert_eq!(field("reconsumeTimes"), "0");
        assert_eq!(field("sysFlag"), "1");
        let properties = Properties::parse(field("properties"));
        let pairs: Vec<_> = properties.iter().collect();
        let expected = [
            ("TAGS", "new"),
            ("UNIQ_KEY", "K1"),
            ("RETRY_TOPIC", "Orders"),
            ("ORIGIN_MESSAGE_ID", "ID1"),
        ];
        assert_eq!(pairs, expected);
    }

    #[test]
    fn for_all_groups_it_goes_where_it_was_sent_first() {
        let request = copy(&dead_letter(), None, 7);
        assert_eq!(request.ext_fields.get("topic"), Some("Orders"));
        let properties = request.ext_fields.get("properties").unwrap();
        assert!(!properties.contains("RETRY_TOPIC"), "{properties}");
    }
}
