//! Notices what administrators change behind the fence, which RocketMQ cannot be made to refuse.

use std::collections::BTreeMap;

use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{
        self, ConsumerOffsetSerializeWrapper, SubscriptionGroupWrapper, TopicConfigSerializeWrapper,
    },
    message::body_crc,
    name,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{error::CommandError, rocketmq::OldBrokers};

/// What a master had before the last read.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tables {
    master: String,
    /// Checksums.
    topics: u32,
    groups: u32,
    /// `None` without ACL 2.0.
    users: Option<u32>,
    /// By `topic@group` and queue id.
    offsets: BTreeMap<String, BTreeMap<u32, i64>>,
}

impl Tables {
    pub(super) fn master(&self) -> &str {
        &self.master
    }

    /// Asks the same master again.
    pub(super) async fn again(&self, old: &OldBrokers) -> Result<Self, CommandError> {
        let users = old.users_if(self.users.is_some(), &self.master).await?;
        Self::of(old, &self.master, users.as_ref()).await
    }

    pub(super) async fn of(
        old: &OldBrokers,
        master: &str,
        users: Option<&BTreeMap<String, String>>,
    ) -> Result<Self, CommandError> {
        let mut topics: TopicConfigSerializeWrapper =
            table(old, master, RequestCode::GET_ALL_TOPIC_CONFIG).await?;
        // The broker makes these by itself, and so will the new one.
        (topics.topic_config_table)
            .retain(|topic, _| !name::is_retry_topic(topic) && !name::is_system_topic(topic));
        let groups: SubscriptionGroupWrapper =
            table(old, master, RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).await?;
        let offsets: ConsumerOffsetSerializeWrapper =
            table(old, master, RequestCode::GET_ALL_CONSUMER_OFFSET).await?;
        Ok(Self {
            master: master.to_owned(),
            users: users.map(|users| body_crc(&body::encode(users))),
            topics: body_crc(&body::encode(&topics.topic_config_table)),
            groups: body_crc(&body::encode(&groups.subscription_group_table)),
            offsets: offsets.offset_table,
        })
    }

    /// Returns a change that the import would lack. Offsets that have only moved on cost duplicates at most.
    pub(super) fn change(&self, now: &Self) -> Option<&'static str> {
        let is_back = |(key, queues): (&String, &BTreeMap<u32, i64>)| {
            let offset = |queue_id| now.offsets.get(key)?.get(queue_id);
            let is_of_users = !name::is_system_topic(key) && !key.ends_with("@broadcast");
            is_of_users
                && (queues.iter())
                    .any(|(queue_id, was)| offset(queue_id).is_some_and(|is| is < was))
        };
        let changes = [
            (self.topics != now.topics, "a topic was changed"),
            (self.groups != now.groups, "a consumer group was changed"),
            (self.users != now.users, "a user was changed"),
            (
                self.offsets.iter().any(is_back),
                "a consumer group was reset",
            ),
        ];
        let found = changes.into_iter().find(|(applies, _)| *applies);
        found.map(|(_, what)| what)
    }
}

async fn table<T: DeserializeOwned>(
    old: &OldBrokers,
    address: &str,
    code: RequestCode,
) -> Result<T, CommandError> {
    let answer = old.call(address, RemotingCommand::request(code)).await;
    let table = answer.and_then(|answer| answer.body());
    table.map_err(|error| CommandError::Call("read the tables of the old master", error))
}
