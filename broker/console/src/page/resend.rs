//! Sends stored messages again: to the topic for all its groups, or to one group as a retry.

use std::collections::BTreeSet;

use axum::{extract::Extension, http::StatusCode, response::Response};
use bytes::Bytes;
use raftmq_remoting::{
    RemotingCommand, message::MessageRecord, properties::Properties, request, sys_flag,
};
use serde::Deserialize;

use super::{Console, Problem, done, messages::find, requests};
use crate::guard::Change;

/// Producer group for messages sent by the console.
const PRODUCER_GROUP: &str = "raftmq_console";
/// Most messages to send again with one form: those of one page.
const MESSAGES_MAX: usize = 100;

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
}

pub(super) async fn one(
    Extension(console): Extension<Console>,
    Change(form): Change<One>,
) -> Result<Response, Problem> {
    let message = find(&console, form.at).await?;
    let group = Some(form.group.as_str()).filter(|group| !group.is_empty());
    if group.is_none() && message.has_unverified_origin() {
        return Err(Problem::bad(
            "A client that may not send to the original topic has named it. Send the message to its group instead.",
        ));
    }
    let request = copy(&message, group, console.access().now_ms());
    requests::change(&console, request).await?;
    let said = if group.is_some() {
        "resent"
    } else {
        "resent-all"
    };
    let at = form.at.to_string();
    Ok(done("/message", &[("at", &at), ("done", said)]))
}

/// Sends the selected dead letters. The form has one `group`, and an `at` for each message.
pub(super) async fn many(
    Extension(console): Extension<Console>,
    Change(fields): Change<Vec<(String, String)>>,
) -> Result<Response, Problem> {
    let values = |name: &'static str| {
        let named = fields.iter().filter(move |(field, _)| field == name);
        named.map(|(_, value)| value.as_str())
    };
    let group = values("group").next().unwrap_or_default();
    // Without duplicates and oldest first, the order in which the group first got them.
    let chosen: BTreeSet<u64> = values("at").filter_map(|at| at.parse().ok()).collect();
    if group.is_empty() || chosen.is_empty() {
        return Err(Problem::bad(
            "Choose the messages to send to the group again.",
        ));
    }
    if chosen.len() > MESSAGES_MAX {
        let text = format!("At most {MESSAGES_MAX} messages are sent at a time.");
        return Err(Problem::bad(text));
    }
    for (sent, at) in chosen.iter().enumerate() {
        let again = async {
            let message = find(&console, *at).await?;
            let request = copy(&message, Some(group), console.access().now_ms());
            requests::change(&console, request).await
        };
        if let Err(problem) = again.await {
            if sent == 0 && problem.is_denial {
                return Err(problem);
            }
            let title = format!("{sent} of {} messages were sent", chosen.len());
            let text = format!("Then: {}. {}", problem.title, problem.text);
            return Err(Problem::new(StatusCode::CONFLICT, title, text));
        }
    }
    Ok(done(
        "/dead-letters",
        &[("group", group), ("done", "resent")],
    ))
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
