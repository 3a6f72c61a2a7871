//! Which consumers of a group another member knows, and the filters of its consumers.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use raftmq_groups::clients::{
    ClientPeers, ListConsumers, ListLocalConsumers,
    elsewhere::{ListLocalFilters, LocalFilters},
    usage::FindUsedGroups,
};
use raftmq_node::access::{Authorized, Caller};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ConsumerConnection, ConsumerListByGroup},
};
use tokio::time::Instant;

use super::PeerClient;
use crate::broker::Broker;

/// Not one of RocketMQ's request codes.
pub const MEMBER_CONSUMERS: RequestCode = RequestCode(0x5261);
/// Nor is this one. Members know it from feature level 19 on.
pub const MEMBER_FILTERS: RequestCode = RequestCode(0x526D);
/// Nor is this one. Members know it from feature level 20 on.
pub const MEMBER_USED_GROUPS: RequestCode = RequestCode(0x526E);

/// Field of [`MEMBER_CONSUMERS`]: it asks for the answer that a tool gets, and not only for the ids.
pub const IN_DETAIL: &str = "inDetail";
/// Longest wait for a follower. A healthy one answers within milliseconds.
const DETAIL_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the client ids of a group's members at all brokers of this name, whichever protocol they use.
pub fn member_ids<'a>(
    broker: &'a Broker,
    asked: Authorized<'a, ListConsumers<'a>>,
) -> BoxFuture<'a, Vec<String>> {
    Box::pin(async move {
        let here = broker.services.clients.sessions().listed_group(asked.group);
        let here = here.into_iter().flat_map(|group| group.clients.into_keys());
        let mut ids = BTreeSet::from_iter(here.map(|(id, _)| id));
        for other in at_other_members(broker, asked.group).await {
            ids.extend(other.connection_set.into_iter().map(|one| one.client_id));
        }
        Vec::from_iter(ids)
    })
}

/// At the leader, returns the consumers of a group at each follower, if some may be connected only there.
pub fn at_other_members<'a>(
    broker: &'a Broker,
    group: &'a str,
) -> BoxFuture<'a, Vec<ConsumerConnection>> {
    Box::pin(async move {
        let node = &broker.node;
        if !broker.services.clients.may_know_only_some() {
            return Vec::new();
        }
        let peers = PeerClient::new(Arc::clone(&node.consensus), node.store_host);
        let command = RemotingCommand::request(MEMBER_CONSUMERS)
            .with_ext("consumerGroup", group)
            .with_ext(IN_DETAIL, true);
        let deadline = Instant::now() + DETAIL_TIMEOUT;
        let status = Arc::clone(&node.consensus.status().borrow());
        // Tools ask about one group after the other, and must not wait for a dead member each time.
        let alive = status
            .peers
            .iter()
            .filter(|peer| peer.answers)
            .map(|peer| peer.id);
        let asked = alive.map(|member| peers.ask(member, &command, deadline));
        let answers = join_all(asked).await.into_iter();
        answers
            .filter_map(|answer| body::decode(&answer.ok()??.body).ok())
            .collect()
    })
}

impl ClientPeers for PeerClient {
    fn consumers(
        &self,
        member: u64,
        group: &str,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<Vec<String>>> {
        let command = RemotingCommand::request(MEMBER_CONSUMERS).with_ext("consumerGroup", group);
        Box::pin(async move {
            let answer = self.ask(member, &command, deadline).await.ok()??;
            let list: ConsumerListByGroup = body::decode(&answer.body).ok()?;
            Some(list.consumer_id_list)
        })
    }

    fn filters<'a>(
        &'a self,
        member: u64,
        asked: &ListLocalFilters,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<LocalFilters>> {
        let command = RemotingCommand::request(MEMBER_FILTERS).with_body(body::encode(asked));
        Box::pin(async move {
            let answer = self.ask(member, &command, deadline).await.ok()??;
            body::decode(&answer.body).ok()
        })
    }

    fn used_groups<'a>(
        &'a self,
        member: u64,
        asked: &FindUsedGroups,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Vec<String>>> {
        let command = RemotingCommand::request(MEMBER_USED_GROUPS).with_body(body::encode(asked));
        Box::pin(async move {
            let answer = self.ask(member, &command, deadline).await.ok()??;
            body::decode(&answer.body).ok()
        })
    }
}

pub fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let group = command.ext_fields.text("consumerGroup");
    let asked = member.authorize(ListLocalConsumers { group }).ok()?;
    let consumer_id_list = broker.services.clients.list_local_consumers(asked);
    let body = body::encode(&ConsumerListByGroup { consumer_id_list });
    Some(RemotingCommand::response_to(command, ResponseCode::SUCCESS).with_body(body))
}

pub fn answer_filters(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked: ListLocalFilters = body::decode(&command.body).ok()?;
    let filters = (broker.services.clients).list_local_filters(member.authorize(asked).ok()?);
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&filters)))
}

pub fn answer_used_groups(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let asked: FindUsedGroups = body::decode(&command.body).ok()?;
    let groups = (broker.services.clients).find_used_groups(member.authorize(asked).ok()?);
    let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
    Some(response.with_body(body::encode(&groups)))
}
