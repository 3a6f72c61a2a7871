//! Topics: 17 and 18 create or change, 215 and 5002 delete, 21, 351 and 305 read.

use std::collections::BTreeSet;

use raftmq_catalog::metadata::{
    AttributeChange, DeleteTopics, GetTopic, ListSystemTopics, ListTopics, Page, PutTopics,
    TopicChange,
};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    ExtFields, RequestCode, ResponseCode,
    body::{self, TopicConfig, TopicList},
    request::MAY_HIDE,
};
use serde::Deserialize;

use super::{
    Handled, Refusal, Request,
    answer::{Answer, written},
    success,
};

/// 17: creates a topic or changes its configuration.
pub(super) async fn update(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let changes = fields.text("attributes").split(',').map(str::trim);
    let changes = changes.filter(|change| !change.is_empty());
    let change = TopicChange {
        topic: fields.required_str("topic")?.to_owned(),
        attributes: changes.map(parse_change).collect::<Result<_, _>>()?,
        order: fields.optional_bool("order")?.unwrap_or(false),
        perm: fields.required_i32("perm")?,
        read_queues: fields.required_i32("readQueueNums")?,
        filter_type: fields.required_str("topicFilterType")?.to_owned(),
        sys_flag: fields.lenient_i32("topicSysFlag").unwrap_or(0),
        write_queues: fields.required_i32("writeQueueNums")?,
    };
    put(broker, request, vec![change]).await
}

/// Parses one change as written by tools: `+key=value` or `-key`.
fn parse_change(text: &str) -> Result<AttributeChange, Refusal> {
    if let Some(key) = text.strip_prefix('-') {
        return Ok((key.trim().to_owned(), None));
    }
    let change = text
        .strip_prefix('+')
        .and_then(|change| change.split_once('='));
    let (key, value) = change.ok_or_else(|| {
        let remark = format!("attribute '{text}' must be '+key=value' or '-key'");
        Refusal::new(ResponseCode::INVALID_PARAMETER, remark)
    })?;
    Ok((key.trim().to_owned(), Some(value.trim().to_owned())))
}

/// Body of 18.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicConfigList {
    topic_config_list: Vec<TopicConfig>,
}

/// 18: like 17 for many topics.
pub(super) async fn update_list(broker: &Broker, request: &Request) -> Handled {
    let list: TopicConfigList = request.body()?;
    let topics = list.topic_config_list.into_iter().map(TopicChange::from);
    put(broker, request, topics.collect()).await
}

async fn put(broker: &Broker, request: &Request, topics: Vec<TopicChange>) -> Handled {
    let may_hide = request.command.ext_fields.optional_bool(MAY_HIDE)? == Some(true);
    let put = request.authorize(PutTopics { topics, may_hide })?;
    broker.services.metadata.put_topics(put).await?;
    Ok(success(request))
}

/// 215: deletes a topic.
pub(super) async fn delete(broker: &Broker, request: &Request) -> Handled {
    let topic = request.command.ext_fields.text("topic");
    remove(broker, request, [topic.to_owned()].into()).await
}

/// Body of 5002, which RocketMQ added in 5.5.1.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicNames {
    #[serde(default)]
    topic_list: Option<BTreeSet<String>>,
}

/// 5002: like 215 for many topics.
pub(super) async fn delete_list(broker: &Broker, request: &Request) -> Handled {
    let names: TopicNames = request.body()?;
    let topics = names.topic_list.unwrap_or_default();
    if topics.is_empty() {
        let remark = "The specified topic list is empty.";
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    remove(broker, request, topics).await
}

async fn remove(broker: &Broker, request: &Request, topics: BTreeSet<String>) -> Handled {
    let delete = request.authorize(DeleteTopics { topics })?;
    broker.services.metadata.delete_topics(delete).await?;
    Ok(success(request))
}

/// 21: the configuration of all topics, or of one page.
pub(super) async fn all(broker: &Broker, request: &Request) -> Handled {
    let page = page(&request.command.ext_fields, "topicSeq", "maxTopicNum")?;
    let list = request.authorize(ListTopics { page })?;
    let table = broker.services.metadata.topic_rows(list);
    let total = table.total;
    let write = move || {
        let mut answer = Answer::to(RequestCode::GET_ALL_TOPIC_CONFIG);
        answer.raw(r#"{"dataVersion":"#)?;
        answer.value(&table.version)?;
        answer.raw(r#","topicConfigTable":"#)?;
        answer.map(table.rows)?;
        answer.raw("}")?;
        Ok(answer.finish())
    };
    let body = written(total, write).await?;
    Ok(success(request)
        .with_ext("totalTopicNum", total)
        .with_body(body))
}

/// 351: the configuration of one topic.
pub(super) fn get(broker: &Broker, request: &Request) -> Handled {
    let topic = request.command.ext_fields.required_str("topic")?;
    let get = request.authorize(GetTopic { topic })?;
    let Some(config) = broker.services.metadata.get_topic(get) else {
        let remark = format!("No topic in this broker. topic: {topic}");
        return Err(Refusal::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(body::encode(&config)))
}

/// 305: names of the system topics.
pub(super) fn system_topics(broker: &Broker, request: &Request) -> Handled {
    let list = request.authorize(ListSystemTopics)?;
    let topics = broker.services.metadata.list_system_topics(list);
    let list = TopicList {
        broker_addr: None,
        topic_list: topics.into_iter().collect(),
    };
    Ok(success(request).with_body(body::encode(&list)))
}

/// Decodes the requested page from the fields named `begin` and `most`; `None` if the whole table is requested.
pub(super) fn page(fields: &ExtFields, begin: &str, most: &str) -> Result<Option<Page>, Refusal> {
    let Some(begin) = fields.optional_i32(begin)? else {
        return Ok(None);
    };
    let seen = fields
        .get("dataVersion")
        .filter(|seen| !seen.trim().is_empty());
    let seen = seen.map(|seen| body::decode(seen.as_bytes())).transpose()?;
    let rows = fields.optional_i32(most)?.filter(|rows| *rows > 0);
    Ok(Some(Page {
        begin: usize::try_from(begin).unwrap_or(0),
        rows: rows.and_then(|rows| usize::try_from(rows).ok()),
        seen,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_an_attribute_needs_a_sign() {
        let set = ("a".to_owned(), Some("b".to_owned()));
        assert_eq!(parse_change("+a = b"), Ok(set));
        assert_eq!(parse_change("-a"), Ok(("a".to_owned(), None)));
        assert!(parse_change("a=b").is_err());
    }

    #[test]
    fn a_page_is_asked_for_by_its_first_row() {
        let decode = |fields: &ExtFields| page(fields, "topicSeq", "maxTopicNum").unwrap();
        let mut fields = ExtFields::new();
        fields.insert("maxTopicNum", 500);
        assert!(decode(&fields).is_none());
        fields.insert("topicSeq", 2000);
        fields.insert(
            "dataVersion",
            r#"{"counter":2,"stateVersion":0,"timestamp":5}"#,
        );
        let Page { begin, rows, seen } = decode(&fields).unwrap();
        assert_eq!((begin, rows, seen.unwrap().counter), (2000, Some(500), 2));
        fields.insert("maxTopicNum", -1);
        assert_eq!(decode(&fields).unwrap().rows, None);
    }
}
