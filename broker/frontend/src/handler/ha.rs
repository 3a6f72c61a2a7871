//! Replication status: 907 the progress of the replicas, 906 the replication address of a master.

use std::sync::Arc;

use raftmq_remoting::body;
use raftmq_service::membership::{GetMaster, GetReplication};

use super::{Handled, Request, success};
use crate::{
    broker::Broker,
    peer::ha_status::{HaRuntimeInfo, NEWEST_MESSAGE},
};

/// 907: the progress of the replicas.
pub(super) fn status(broker: &Arc<Broker>, request: &Request) -> Handled {
    let asked = request.authorize(GetReplication)?;
    let info = HaRuntimeInfo::from(broker.services.membership.replication(asked));
    Ok(success(request).with_body(body::encode(&info)))
}

/// 906: tells a broker the replication address and log end of its master. A broker that is not
/// master returns no fields, as in RocketMQ.
pub(super) fn exchange(broker: &Arc<Broker>, request: &Request) -> Handled {
    let answer = success(request);
    let Some(master) = broker
        .services
        .membership
        .master(request.authorize(GetMaster)?)
    else {
        return Ok(answer);
    };
    Ok(answer
        .with_ext("masterHaAddress", master.raft_address)
        .with_ext("masterFlushOffset", master.flushed)
        .with_ext("masterAddress", master.client_address)
        // RocketMQ does not have this field and ignores it.
        .with_ext(NEWEST_MESSAGE, master.newest_message_ms))
}
