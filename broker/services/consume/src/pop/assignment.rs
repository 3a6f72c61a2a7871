//! Assigns queues to consumers. A push consumer with `clientRebalance=false` asks the broker for its queues instead of
//! rebalancing itself.

use std::collections::BTreeSet;

use raftmq_node::{
    access::{Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::body::{MessageQueue, PERM_READ};

use super::{PopParts, PopService, RequestMode, modes::mode_of};

/// Asks which queues of a topic a consumer is to read.
#[derive(Debug)]
pub struct QueryAssignment<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub client_id: &'a str,
    pub is_broadcast: bool,
    /// Name of the way to divide queues. It matters only if the group pulls.
    pub strategy: &'a str,
}

impl Operation for QueryAssignment<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.group, self.topic)
    }
}

/// The queues of a consumer, on all brokers.
#[derive(Debug)]
pub struct Assignment {
    pub mode: RequestMode,
    /// As in all of RocketMQ's clients, the queue id -1 stands for every queue of a broker.
    pub queues: Vec<MessageQueue>,
}

impl PopService {
    /// Returns the queues assigned to a consumer, or `None` if it is to keep those that it has.
    pub async fn assignment(
        &self,
        request: Authorized<'_, QueryAssignment<'_>>,
    ) -> Result<Option<Assignment>, Error> {
        let (parts, client) = (&self.parts, request.client_id);
        let mode = mode_of(&parts.node, request.topic, request.group);
        // While no name server responds, the consumer keeps its queues, as in RocketMQ.
        let queues = queues_of(parts, request.topic).await.unwrap_or_default();
        let gets_all = request.is_broadcast || !parts.node.config().server_load_balancer;
        let pops_all = matches!(mode, RequestMode::Pop { others } if others <= 0);
        // Every member asks every 20 s, so the others are listed only if they matter.
        let members = if gets_all || pops_all && parts.clients.has_consumer(request.group, client) {
            vec![client.to_owned()]
        } else {
            parts.clients.consumers_of(request.group).await
        };
        let own = if queues.is_empty() {
            None
        } else if gets_all {
            Some(queues)
        } else if !members.iter().any(|member| member == client) {
            // Its heartbeat has not arrived yet, for example after a failover.
            None
        } else if let RequestMode::Pop { others } = mode {
            Some(popped_by(client, &members, queues, others))
        } else {
            let strategy = Strategy::parse(request.strategy)?;
            Some(strategy.queues_of(client, &members, &queues))
        };
        Ok(own.map(|queues| Assignment { mode, queues }))
    }
}

/// Returns every readable queue of the topic on all brokers, in the order clients sort them; `None`
/// when no name server tells the routes of other brokers.
async fn queues_of(parts: &PopParts, topic: &str) -> Option<Vec<MessageQueue>> {
    let own_name = parts.node.config().broker_name.clone();
    let routes = parts.registry.queues(topic).await?;
    let mut brokers: Vec<(String, u32)> = routes
        .iter()
        .filter(|data| data.perm & PERM_READ != 0 && data.broker_name != own_name)
        .map(|data| (data.broker_name.clone(), data.read_queue_nums))
        .collect();
    // This broker knows its own queues better than the name servers do.
    let own = {
        let state = parts.node.machine.state();
        let config = state.topic(topic).map(|topic| &topic.config);
        let config = config.filter(|config| config.perm & PERM_READ != 0);
        config.map(|config| config.read_queue_nums)
    };
    brokers.extend(own.map(|queues| (own_name, queues)));
    brokers.sort_unstable();
    let all = brokers.into_iter().flat_map(|(broker_name, queues)| {
        (0..queues).map(move |queue_id| MessageQueue {
            broker_name: broker_name.clone(),
            queue_id: i32::try_from(queue_id).unwrap_or(i32::MAX),
            topic: topic.to_owned(),
        })
    });
    Some(all.collect())
}

/// Returns the queues that a client pops: all of every broker, or its own share and those of the
/// next `others` clients.
fn popped_by(
    client: &str,
    members: &[String],
    queues: Vec<MessageQueue>,
    others: i32,
) -> Vec<MessageQueue> {
    let others = usize::try_from(others).unwrap_or(0);
    if others == 0 || others + 1 >= members.len() {
        let whole = queues.into_iter().map(|queue| MessageQueue {
            queue_id: -1,
            ..queue
        });
        return whole.collect::<BTreeSet<_>>().into_iter().collect();
    }
    let at = members.iter().position(|member| member == client);
    let at = at.unwrap_or(0);
    if queues.len() < members.len() {
        // Several clients share each queue.
        let index = at % queues.len().max(1);
        return queues.into_iter().skip(index).take(1).collect();
    }
    let sharers = members.iter().cycle().skip(at).take(others + 1);
    let own = sharers.flat_map(|member| Strategy::Average.queues_of(member, members, &queues));
    own.collect::<BTreeSet<_>>().into_iter().collect()
}

/// How queues are divided among pulling clients.
#[derive(Clone, Copy, Debug)]
enum Strategy {
    /// Each client gets consecutive queues.
    Average,
    /// Queues are dealt out in turn.
    Circle,
}

impl Strategy {
    fn parse(name: &str) -> Result<Self, Error> {
        match name {
            "AVG" => Ok(Self::Average),
            "AVG_BY_CIRCLE" => Ok(Self::Circle),
            other => {
                let text = format!("strategyName must be AVG or AVG_BY_CIRCLE, not '{other}'");
                Err(Error::new(Cause::InvalidArgument, text))
            }
        }
    }

    /// Returns the share of a client; both lists are sorted.
    fn queues_of(
        self,
        client: &str,
        members: &[String],
        queues: &[MessageQueue],
    ) -> Vec<MessageQueue> {
        let Some(at) = members.iter().position(|member| member == client) else {
            return Vec::new();
        };
        let count = members.len();
        match self {
            Self::Circle => queues.iter().skip(at).step_by(count).cloned().collect(),
            Self::Average => {
                let (each, more) = (queues.len() / count, queues.len() % count);
                let first = at * each + at.min(more);
                let share = each + usize::from(at < more);
                queues.iter().skip(first).take(share).cloned().collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(count: i32) -> Vec<MessageQueue> {
        let queue = |queue_id| MessageQueue {
            broker_name: "b".to_owned(),
            queue_id,
            topic: "T".to_owned(),
        };
        (0..count).map(queue).collect()
    }

    fn ids(queues: &[MessageQueue]) -> Vec<i32> {
        queues.iter().map(|queue| queue.queue_id).collect()
    }

    fn members(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("c{number}")).collect()
    }

    #[test]
    fn queues_are_divided_as_clients_divide_them() {
        let share =
            |strategy: Strategy, client| ids(&strategy.queues_of(client, &members(3), &queues(8)));
        assert_eq!(share(Strategy::Average, "c0"), [0, 1, 2]);
        assert_eq!(share(Strategy::Average, "c1"), [3, 4, 5]);
        assert_eq!(share(Strategy::Average, "c2"), [6, 7]);
        assert_eq!(share(Strategy::Circle, "c1"), [1, 4, 7]);
        assert_eq!(share(Strategy::Circle, "x"), [0; 0]);
    }

    #[test]
    fn clients_that_pop_share_all_queues_or_those_of_the_next_ones() {
        let popped =
            |client, count, others| ids(&popped_by(client, &members(count), queues(8), others));
        assert_eq!(popped("c0", 4, -1), [-1]);
        assert_eq!(popped("c0", 4, 3), [-1]);
        assert_eq!(popped("c0", 4, 1), [0, 1, 2, 3]);
        assert_eq!(popped("c3", 4, 1), [0, 1, 6, 7]);
        assert_eq!(popped("c9", 10, 2), [1]);
    }
}
