//! What is known of a client, and how it looks to the tools of the remoting protocol.

use raftmq_node::access::{Action, Permission};
use raftmq_proto::v2::{self, ClientType, FilterType};
use raftmq_remoting::{
    LanguageCode,
    body::{ConsumerData, HeartbeatData, ProducerData, SubscriptionData},
    tags::{TagExpression, java_string_hash},
};

/// Most topics of a client.
pub(super) const TOPICS_MAX: usize = 1024;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Profile {
    /// Counts the changes. Calls to a leader may overtake each other.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(enumeration = "ClientType", tag = "2")]
    pub kind: i32,
    /// Empty for a producer.
    #[prost(string, tag = "3")]
    pub group: String,
    #[prost(message, repeated, tag = "4")]
    pub topics: Vec<Topic>,
    /// Its name in the remoting protocol.
    #[prost(string, tag = "5")]
    pub language: String,
    #[prost(string, tag = "6")]
    pub version: String,
    /// Open telemetry streams.
    #[prost(uint32, tag = "7")]
    pub streams: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Topic {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, optional, tag = "2")]
    pub filter: Option<v2::FilterExpression>,
}

impl Topic {
    pub(super) fn new(name: &str, filter: Option<&v2::FilterExpression>) -> Self {
        Self {
            name: name.to_owned(),
            filter: filter.cloned(),
        }
    }

    pub(super) fn has_filter(&self, filter: Option<&v2::FilterExpression>) -> bool {
        fn meaning(filter: Option<&v2::FilterExpression>) -> (bool, &str) {
            let text = filter.map_or("", |filter| filter.expression.as_str());
            let is_sql = filter.is_some_and(|filter| filter.r#type() == FilterType::Sql);
            (is_sql, if text == "*" { "" } else { text })
        }
        meaning(self.filter.as_ref()) == meaning(filter)
    }

    fn subscription(&self, sub_version: i64) -> SubscriptionData {
        let filter = self.filter.clone().unwrap_or_default();
        let is_sql = filter.r#type() == FilterType::Sql;
        let tags = TagExpression::parse(&filter.expression)
            .ok()
            .filter(|_| !is_sql);
        let tags_set = tags.map(|tags| tags.tags().to_vec()).unwrap_or_default();
        SubscriptionData {
            topic: self.name.clone(),
            expression_type: if is_sql { "SQL92" } else { "TAG" }.to_owned(),
            sub_string: filter.expression,
            code_set: tags_set.iter().map(|tag| java_string_hash(tag)).collect(),
            tags_set,
            sub_version,
            class_filter_mode: false,
        }
    }
}

impl Profile {
    /// Takes the language by its name in a header or in the settings.
    pub(super) fn set_sdk(&mut self, language: &str, version: &str) {
        let language = match language {
            "GOLANG" => LanguageCode::GO,
            "DOT_NET" => LanguageCode::DOTNET,
            // What the SDK for Node.js writes into the header.
            "HTTP" => LanguageCode::NODE_JS,
            other => LanguageCode::from_name(other),
        };
        language.name().clone_into(&mut self.language);
        self.version = version
            .chars()
            .filter(char::is_ascii_graphic)
            .take(32)
            .collect();
    }

    pub(super) fn language(&self) -> LanguageCode {
        LanguageCode::from_name(&self.language)
    }

    /// Makes the client a member of `group`. The kind counts only if none is known.
    pub(super) fn enter(&mut self, kind: ClientType, group: &str) {
        if self.group != group || self.kind() == ClientType::Unspecified {
            self.set_kind(kind);
        }
        if self.group != group {
            group.clone_into(&mut self.group);
            self.topics.clear();
        }
    }

    pub(super) fn has(&self, topic: &str) -> bool {
        self.topic(topic).is_some()
    }

    pub(super) fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.iter().find(|known| known.name == name)
    }

    /// Adds a topic, or replaces its filter.
    pub(super) fn put(&mut self, topic: Topic) {
        match self
            .topics
            .iter_mut()
            .find(|known| known.name == topic.name)
        {
            Some(known) => *known = topic,
            None => self.add(topic),
        }
    }

    pub(super) fn add(&mut self, topic: Topic) {
        if self.topics.len() < TOPICS_MAX && !self.has(&topic.name) {
            self.topics.push(topic);
        }
    }

    pub(super) fn is_push(&self) -> bool {
        matches!(
            self.kind(),
            ClientType::PushConsumer | ClientType::LitePushConsumer
        )
    }

    pub(super) fn is_lite(&self) -> bool {
        matches!(
            self.kind(),
            ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer
        )
    }

    pub(super) fn permissions(&self) -> Vec<Permission<'_>> {
        let group =
            (!self.group.is_empty()).then(|| Permission::group(Action::Subscribe, &self.group));
        let action = if group.is_some() {
            Action::Subscribe
        } else {
            Action::Publish
        };
        group
            .into_iter()
            .chain(
                self.topics
                    .iter()
                    .map(|topic| Permission::topic(action, &topic.name)),
            )
            .collect()
    }

    /// A producer joins a group for each of its topics, as at RocketMQ's proxy.
    pub(super) fn heartbeat(&self, client_id: &str, now_ms: u64) -> HeartbeatData {
        let mut data = HeartbeatData {
            client_id: client_id.to_owned(),
            ..HeartbeatData::default()
        };
        let topics = self.topics.iter();
        if self.group.is_empty() {
            data.producer_data_set = topics
                .map(|topic| ProducerData {
                    group_name: topic.name.clone(),
                })
                .collect();
            return data;
        }
        // A consumer whose topics are not known yet leaves those of its group as they are.
        (data.without_sub, data.heartbeat_fingerprint) = (self.topics.is_empty(), 1);
        data.consumer_data_set = vec![ConsumerData {
            group_name: self.group.clone(),
            consume_type: if self.is_push() {
                "CONSUME_PASSIVELY"
            } else {
                "CONSUME_ACTIVELY"
            }
            .to_owned(),
            message_model: if self.is_lite() {
                "LITE_SELECTIVE"
            } else {
                "CLUSTERING"
            }
            .to_owned(),
            consume_from_where: "CONSUME_FROM_LAST_OFFSET".to_owned(),
            subscription_data_set: topics
                .map(|topic| topic.subscription(now_ms.cast_signed()))
                .collect(),
            unit_mode: false,
        }];
        data
    }
}
