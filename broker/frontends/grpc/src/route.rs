//! QueryRoute and QueryAssignment. Every queue has the endpoints of the request, because any member takes any call.

mod known_types;

use std::sync::Arc;

use raftmq_host::budget::{Holder, NoRoom, Permit};
use raftmq_node::{
    access::{Action, Operation, Permission},
    error::Error,
    leadership::router::Repeat,
};
use raftmq_proto::v2::{
    self, Assignment, Code, Endpoints, MessageQueue, MessageType, QueryAssignmentRequest,
    QueryAssignmentResponse, QueryRouteRequest, QueryRouteResponse, Resource,
};
use raftmq_remoting::body::{PERM_READ, PERM_WRITE, QueueData};

use crate::{
    call::Call,
    directory::Freshness,
    gateway::Gateway,
    message::accepted_types,
    relay::LeaderCall,
    status::{self, Failure},
    validation::{self, ensure},
};

/// The id that stands for all queues of a broker name.
const ALL_QUEUES: i32 = -1;
/// An answer repeats the endpoints and the topic for each queue. Unit: bytes.
const ECHO_BYTES_MAX: usize = 4 << 10;
const ADDRESSES_MAX: usize = 64;

/// Asks for the settings of a topic, and perhaps of a group. Name servers do not know them.
#[derive(prost::Message)]
pub(crate) struct Describe {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(string, optional, tag = "2")]
    group: Option<String>,
}

#[derive(prost::Message)]
pub(crate) struct Description {
    /// Values of [`MessageType`].
    #[prost(int32, repeated, tag = "1")]
    types: Vec<i32>,
    #[prost(bool, tag = "2")]
    is_ordered: bool,
}

struct QueryRoute<'a>(&'a Describe);

impl Operation for QueryRoute<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        match &self.0.group {
            Some(group) => Permission::to_consume(group, &self.0.topic).to_vec(),
            None => {
                vec![Permission::topic(Action::Publish, &self.0.topic).or(&[Action::Subscribe])]
            }
        }
    }
}

impl Describe {
    fn look_up(&self, gateway: &Gateway) -> Option<Description> {
        let node = &gateway.broker.node;
        let types = node.topic(&self.topic, |config| {
            accepted_types(config, gateway.checks_types)
        })?;
        let group = self.group.as_ref().and_then(|group| node.group(group));
        Some(Description {
            types: types.iter().map(|kind| i32::from(*kind)).collect(),
            is_ordered: group.is_some_and(|group| group.consume_message_orderly)
                && types != [MessageType::Lite],
        })
    }
}

impl LeaderCall for Describe {
    type Response = Description;
    const METHOD: &'static str = "QueryRoute";
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Description, Failure> {
        call.caller.authorize(QueryRoute(self))?;
        self.look_up(gateway)
            .ok_or_else(|| Error::topic_not_found(&self.topic).into())
    }
}

/// Returns the route of a topic, and its settings on this broker name or else on the first one that answers.
async fn find(
    gateway: &Arc<Gateway>,
    call: &Call,
    asked: &Describe,
) -> Result<(Vec<QueueData>, Description), Failure> {
    call.caller.authorize(QueryRoute(asked))?;
    let freshness = if asked.group.is_some() {
        Freshness::Cached
    } else {
        Freshness::Current
    };
    let mut route = gateway.directory.route(&asked.topic, freshness).await;
    if !route.is_empty()
        && let Some(description) = asked.look_up(gateway)
    {
        return Ok((route, description));
    }
    for queues in &route {
        if let Ok(description) = gateway
            .attempt(&queues.broker_name, call, asked, None)
            .await
        {
            return Ok((route, description));
        }
    }
    while let Some(queues) = route.last() {
        match gateway.at_leader(&queues.broker_name, call, asked).await {
            Err(failure) if failure.code == Code::TopicNotFound => route.pop(),
            described => return Ok((route, described?)),
        };
    }
    gateway.directory.forget(&asked.topic);
    Err(Error::topic_not_found(&asked.topic).into())
}

pub(crate) async fn query_route(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: QueryRouteRequest,
) -> Result<QueryRouteResponse, Failure> {
    let asked = Describe {
        topic: validation::topic(&request.topic)?.to_owned(),
        group: None,
    };
    check_echo(&request, &request.endpoints)?;
    let (mut route, mut description) = find(gateway, call, &asked).await?;
    (description.types).retain(|kind| known_types::is_known(*kind, &call.metadata));
    let _memory = reserve(call, &request, &route)?;
    // Simple consumers ask all readable queues in turn. Producers keep theirs, so that no key moves.
    let is_up = |queues: &QueueData| !gateway.is_down(&queues.broker_name);
    if route
        .iter()
        .any(|queues| readable(queues) > 0 && is_up(queues))
    {
        for queues in route.iter_mut().filter(|queues| !is_up(queues)) {
            queues.perm &= !PERM_READ;
        }
    }
    let mut message_queues = Vec::new();
    for queues in &route {
        message_queues.extend((0..).zip(permissions(queues)).map(|(id, permission)| {
            MessageQueue {
                accept_message_types: description.types.clone(),
                ..queue(&request.topic, &request.endpoints, queues, id, permission)
            }
        }));
    }
    Ok(QueryRouteResponse {
        status: Some(status::ok()),
        message_queues,
    })
}

pub(crate) async fn query_assignment(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse, Failure> {
    let asked = Describe {
        topic: validation::topic(&request.topic)?.to_owned(),
        group: Some(validation::group(&request.group)?.to_owned()),
    };
    check_echo(&request, &request.endpoints)?;
    let (route, description) = find(gateway, call, &asked).await?;
    let _memory = reserve(call, &request, &route)?;
    let mut assignments = Vec::new();
    for queues in route.iter().filter(|queues| readable(queues) > 0) {
        let permission = if queues.perm & PERM_WRITE == 0 {
            v2::Permission::Read
        } else {
            v2::Permission::ReadWrite
        };
        let ids = if description.is_ordered {
            0..readable(queues).cast_signed()
        } else {
            ALL_QUEUES..0
        };
        assignments.extend(ids.map(|id| Assignment {
            message_queue: Some(queue(
                &request.topic,
                &request.endpoints,
                queues,
                id,
                permission,
            )),
        }));
    }
    ensure(
        !assignments.is_empty(),
        Code::Forbidden,
        "no readable queue",
    )?;
    Ok(QueryAssignmentResponse {
        status: Some(status::ok()),
        assignments,
    })
}

/// Takes the memory in which an answer is built.
fn reserve(
    call: &Call,
    request: &impl prost::Message,
    route: &[QueueData],
) -> Result<Permit, Error> {
    let queues = route
        .iter()
        .map(|queues| queues.read_queue_nums.max(queues.write_queue_nums) as usize);
    let bytes = queues.sum::<usize>() * (size_of::<MessageQueue>() + 3 * request.encoded_len());
    Ok(call
        .account
        .try_take(Holder::Answers, bytes)
        .ok_or(NoRoom::Busy)?)
}

fn check_echo(request: &impl prost::Message, endpoints: &Option<Endpoints>) -> Result<(), Failure> {
    let has_address = endpoints
        .as_ref()
        .is_some_and(|endpoints| (1..=ADDRESSES_MAX).contains(&endpoints.addresses.len()));
    ensure(
        has_address,
        Code::IllegalAccessPoint,
        "the request must name 1 to 64 endpoints",
    )?;
    ensure(
        request.encoded_len() <= ECHO_BYTES_MAX,
        Code::IllegalAccessPoint,
        "endpoints and names cannot exceed 4 KiB",
    )
}

fn queue(
    topic: &Option<Resource>,
    endpoints: &Option<Endpoints>,
    queues: &QueueData,
    id: i32,
    permission: v2::Permission,
) -> MessageQueue {
    MessageQueue {
        topic: topic.clone(),
        id,
        permission: permission.into(),
        broker: Some(v2::Broker {
            name: queues.broker_name.clone(),
            id: 0,
            endpoints: endpoints.clone(),
        }),
        accept_message_types: Vec::new(),
    }
}

pub(crate) fn readable(queues: &QueueData) -> u32 {
    if queues.perm & PERM_READ == 0 {
        0
    } else {
        queues.read_queue_nums
    }
}

pub(crate) fn writable(queues: &QueueData) -> u32 {
    if queues.perm & PERM_WRITE == 0 {
        0
    } else {
        queues.write_queue_nums
    }
}

/// Returns the permission of each queue, in the order of RocketMQ's proxy. Clients use the ids only as keys.
fn permissions(queues: &QueueData) -> impl Iterator<Item = v2::Permission> + use<> {
    let (read, write) = (readable(queues), writable(queues));
    let both = read.min(write);
    let closed = if read.max(write) == 0 {
        queues.read_queue_nums.max(queues.write_queue_nums).max(1)
    } else {
        0
    };
    let counts = [
        (v2::Permission::Read, read - both),
        (v2::Permission::Write, write - both),
        (v2::Permission::ReadWrite, both),
        (v2::Permission::None, closed),
    ];
    counts
        .into_iter()
        .flat_map(|(permission, count)| std::iter::repeat_n(permission, count as usize))
}
