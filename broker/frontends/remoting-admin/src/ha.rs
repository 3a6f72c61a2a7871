//! Replication status: 907 the progress of the replicas, 906 the replication address of a master.

use std::sync::Arc;

use raftmq_maintenance::membership::{GetMaster, GetReplication};
use raftmq_node::access::ViewCluster;
use raftmq_peers::{
    broker::Broker,
    peer::{
        ha_status::{CUT_OFF_SLAVE, HaRuntimeInfo, NEWEST_MESSAGE},
        name_holder::GROUP_CARD,
    },
};
use raftmq_remoting::body;

use super::{Handled, Request, success};

/// 907: the progress of the replicas.
pub(super) fn status(broker: &Arc<Broker>, request: &Request) -> Handled {
    let asked = request.authorize(GetReplication)?;
    let flows = broker
        .services
        .monitoring
        .flows(request.authorize(ViewCluster)?);
    let info = HaRuntimeInfo::of(
        broker.services.membership.replication(asked),
        flows.log_bytes,
    );
    Ok(success(request).with_body(body::encode(&info)))
}

/// 906: tells a broker the replication address and log end of its master. A broker that is not
/// master returns no fields, as in RocketMQ.
pub(super) fn exchange(broker: &Arc<Broker>, request: &Request) -> Handled {
    let mut answer = success(request);
    // Not part of RocketMQ's protocol. The address may have passed to a broker of another name.
    if let Some(name) = request.command.ext_fields.get(GROUP_CARD) {
        let card = broker
            .services
            .membership
            .group_card(request.authorize(GetMaster)?);
        let card = card.filter(|_| name == broker.config().broker_name);
        let text = card.map(|card| String::from_utf8_lossy(&body::encode(&card)).into_owned());
        answer = answer.with_ext(GROUP_CARD, text.unwrap_or_default());
    }
    let Some(master) = broker
        .services
        .membership
        .master(request.authorize(GetMaster)?)
    else {
        return Ok(answer);
    };
    if let Some(broker_id) = request.command.ext_fields.lenient_i64(CUT_OFF_SLAVE) {
        broker.services.monitoring.note_cut_off_slave(broker_id);
    }
    Ok(answer
        .with_ext("masterHaAddress", master.raft_address)
        .with_ext("masterFlushOffset", master.flushed)
        .with_ext("masterAddress", master.client_address)
        // RocketMQ does not have this field and ignores it.
        .with_ext(NEWEST_MESSAGE, master.newest_message_ms))
}
