//! RaftMQ's own requests about lanes.

use raftmq_catalog::metadata::ChangeLane;
use raftmq_consume::lanes::{HandOverLane, ListLanes};
use raftmq_peers::broker::Broker;
use raftmq_remoting::body;

use super::{Handled, Request, success};

pub(super) async fn list(broker: &Broker, request: &Request) -> Handled {
    let lane = Some(request.command.ext_fields.text("lane")).filter(|lane| !lane.is_empty());
    let asked = request.authorize(ListLanes { lane })?;
    let list = broker.services.lanes.list(asked).await?;
    Ok(success(request).with_body(body::encode(&list)))
}

pub(super) async fn change(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ChangeLane(request.body()?))?;
    broker.services.metadata.change_lane(asked).await?;
    Ok(success(request))
}

pub(super) async fn hand_over(broker: &Broker, request: &Request) -> Handled {
    let lane = request.command.ext_fields.required_str("lane")?;
    let asked = request.authorize(HandOverLane { lane })?;
    let handed = broker.services.lanes.hand_over(asked).await?;
    Ok(success(request).with_body(body::encode(&handed)))
}
