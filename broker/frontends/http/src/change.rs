//! Changes of topics and subscription groups that the admin service asks for.

use raftmq_catalog::metadata::{DeleteGroups, DeleteTopics, MetadataService, PutGroups, PutTopics};
use raftmq_node::{access::Caller, error::Error};
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, SubscriptionGroupConfig, TopicConfig},
    request,
};
use serde_json::json;

/// A change of a topic or a subscription group. Each may be repeated.
#[derive(Debug, Clone)]
pub(crate) enum MetadataChange {
    /// Creates or changes a topic. An attribute `+key` is set, `-key` is removed, and the others stay.
    PutTopic(TopicConfig),
    /// Deletes a topic with its messages and consumer offsets.
    DeleteTopic(String),
    /// Creates or changes a group. Its attributes are changes, like those of a topic.
    PutGroup(SubscriptionGroupConfig),
    /// Deletes a group with its consumer offsets and retry topics.
    DeleteGroup(String),
}

impl MetadataChange {
    /// Carries the change out on this node.
    pub(super) async fn apply(
        self,
        service: &MetadataService,
        caller: &Caller,
    ) -> Result<(), Error> {
        match self {
            Self::PutTopic(config) => {
                let put = PutTopics {
                    topics: vec![config.into()],
                    may_hide: false,
                };
                service.put_topics(caller.authorize(put)?).await
            }
            Self::DeleteTopic(topic) => {
                let delete = DeleteTopics {
                    topics: [topic].into(),
                };
                service.delete_topics(caller.authorize(delete)?).await
            }
            Self::PutGroup(config) => {
                let put = PutGroups {
                    groups: vec![config],
                };
                service.put_groups(caller.authorize(put)?).await
            }
            Self::DeleteGroup(group) => {
                let delete = DeleteGroups {
                    groups: [group].into(),
                    clean_offset: true,
                };
                service.delete_groups(caller.authorize(delete)?).await
            }
        }
    }

    /// Returns RocketMQ's request with the same meaning, which is also the form in which another member takes it.
    pub(super) fn into_request(self) -> RemotingCommand {
        match self {
            Self::PutTopic(config) => {
                RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST)
                    .with_body(body::encode(&json!({"topicConfigList": [config]})))
            }
            Self::DeleteTopic(topic) => request::delete_topic(&topic),
            Self::PutGroup(config) => request::put_group(&config),
            Self::DeleteGroup(group) => request::delete_group(&group, true),
        }
    }
}
