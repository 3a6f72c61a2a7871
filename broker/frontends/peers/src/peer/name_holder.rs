//! Keeps a broker that starts out of the name servers while another living group has its broker name there.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_maintenance::membership::{GroupCard, Holder};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo},
};
use raftmq_replica::raft::is_recovered;
use tokio::time::{sleep, timeout};

use crate::broker::Broker;

/// Field of request 906 that asks for a [`GroupCard`], and of the answer that has it, or is empty.
pub const GROUP_CARD: &str = "raftGroup";

/// How long the start of a group that was never restored or recovered waits for silent servers.
const PATIENCE: Duration = Duration::from_millis(300);
/// Pauses between two looks.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(100);
const TAKEN_PAUSE: Duration = Duration::from_secs(2);

/// Returns when this broker may register. Once it has seen another group, it waits to see its own: the other one may be
/// away only for an election or a restart.
pub async fn until_name_is_ours(broker: &Arc<Broker>) {
    let (membership, mut is_taken) = (&broker.services.membership, false);
    // A slave registers beside the master that it has found.
    while !broker.config().is_slave() {
        let is_recovered = broker
            .consensus()
            .formation()
            .is_some_and(|own| is_recovered(&own));
        let found = match is_recovered || is_taken {
            true => look(broker).await,
            false => timeout(PATIENCE, look(broker)).await.ok().flatten(),
        };
        match found {
            Some((Holder::OtherGroup, address)) if !is_taken => {
                is_taken = true;
                membership.note_name_taken(true);
                tracing::error!(
                    address,
                    "another group runs under this broker name, so this broker stays out of the name servers. For a \
                     drill, give it name servers of its own. To replace that group, stop it, and restart this broker"
                );
            }
            Some((Holder::OwnGroup, _)) => break,
            Some((Holder::Undecided, _)) => {}
            _ if is_taken => {}
            _ => break,
        }
        sleep(if is_taken {
            TAKEN_PAUSE
        } else {
            UNDECIDED_PAUSE
        })
        .await;
    }
    membership.note_name_taken(false);
}

/// Returns the registered broker of this name that stands most in the way, with its address.
async fn look(broker: &Broker) -> Option<(Holder, String)> {
    let config = Arc::clone(&broker.config());
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
    let answers = broker.routes.ask_all(&request).await.into_iter();
    let tables = answers.filter_map(|(_, answer)| body::decode::<ClusterInfo>(&answer?.body).ok());
    let named = tables.filter_map(|mut table| table.broker_addr_table.remove(&config.broker_name));
    let mut registered: BTreeSet<(i64, String)> =
        named.flat_map(|named| named.broker_addrs).collect();
    registered.retain(|(_, address)| *address != config.addresses.broker());
    let asked = registered
        .into_iter()
        .map(|(id, address)| async move { Some((ask(broker, &address, id == 0).await?, address)) });
    join_all(asked).await.into_iter().flatten().max()
}

/// Returns `None` for a broker that is gone, or has no leader.
async fn ask(broker: &Broker, address: &str, is_master: bool) -> Option<Holder> {
    let request = RemotingCommand::request(RequestCode::EXCHANGE_BROKER_HA_INFO)
        .with_ext(GROUP_CARD, &broker.config().broker_name);
    let answer = broker.routes.ask_at(address, request).await?;
    let (membership, fields) = (&broker.services.membership, &answer.ext_fields);
    if let Some(card) = fields.get(GROUP_CARD) {
        let card: GroupCard = body::decode(card.as_bytes()).ok()?;
        return Some(membership.holder_of(&card));
    }
    let is_leaving = [ResponseCode::SERVICE_NOT_AVAILABLE, ResponseCode::GO_AWAY]
        .contains(&ResponseCode(answer.code));
    (is_master && !is_leaving).then(|| membership.holder_of_master(fields.get("masterHaAddress")))
}
