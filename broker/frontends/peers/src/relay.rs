//! The frames of what one client sends to another through the broker: replies, and reports for administrators.

use raftmq_auth::signature;
use raftmq_node::channel::{Attributes, ReplyMessage, Report};
use raftmq_remoting::{ExtFields, LanguageCode, RemotingCommand, RequestCode, ResponseCode};

pub fn attributes(fields: &ExtFields) -> Attributes {
    let mut fields = fields.clone();
    signature::strip(&mut fields);
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    fields.iter().map(owned).collect()
}

/// Returns a request whose fields are `attributes`.
pub fn request(code: RequestCode, attributes: &Attributes) -> RemotingCommand {
    let mut command = RemotingCommand::request(code);
    command.ext_fields = attributes.iter().cloned().collect();
    command
}

pub fn decode_report(answer: RemotingCommand) -> Report {
    Report {
        failure: (answer.code != ResponseCode::SUCCESS.0).then_some(answer.code),
        text: answer.remark,
        attributes: attributes(&answer.ext_fields),
        body: answer.body,
        language: answer.language.0,
        version: answer.version,
    }
}

/// Encodes a report as the response to an administrator's `request`.
pub fn encode_report(request: &RemotingCommand, report: Report) -> RemotingCommand {
    let code = report.failure.map_or(ResponseCode::SUCCESS, ResponseCode);
    let mut response = RemotingCommand::response_to(request, code).with_body(report.body);
    response.remark = report.text;
    response.ext_fields = report.attributes.into_iter().collect();
    response.language = LanguageCode(report.language);
    response.version = report.version;
    response
}

/// Encodes a reply for its requester, or for the member to which the requester is connected.
pub fn encode_reply(code: RequestCode, reply: &ReplyMessage) -> RemotingCommand {
    request(code, &reply.attributes)
        .with_ext("properties", &reply.properties)
        // An address, not a host name: Java clients would resolve that first, delaying the reply.
        .with_ext("bornHost", reply.born_host)
        .with_ext("storeHost", reply.store_host)
        .with_ext("storeTimestamp", reply.store_timestamp_ms)
        .with_body(reply.body.clone())
}

pub(crate) fn decode_reply(command: &RemotingCommand) -> Option<ReplyMessage> {
    let mut others = command.ext_fields.clone();
    let mut take = |name| {
        others.remove(name);
        command.ext_fields.get(name)
    };
    Some(ReplyMessage {
        properties: take("properties")?.to_owned(),
        born_host: take("bornHost")?.parse().ok()?,
        store_host: take("storeHost")?.parse().ok()?,
        store_timestamp_ms: take("storeTimestamp")?.parse().ok()?,
        attributes: attributes(&others),
        body: command.body.clone(),
    })
}
