//! The slave's side of replication. It finds its master and asks to join, at each start and whenever it has
//! not heard from the master for a while. The master then sends the log. One of several voters does the same,
//! as it may have been removed from the group without hearing of it.

use std::{sync::Arc, time::Duration};

use raftmq_remoting::{RemotingCommand, body};
use tokio::time::{Instant, sleep};

use super::{
    Reasons, Relation, find,
    join::{JOIN, Joined, Newcomer},
    look_at, part, relation,
};
use crate::{broker::Broker, run::RunError};

/// Interval between attempts to join, and between checks whether the master is heard.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for joining, which takes two log entries on the master.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a slave could not join.
#[derive(Debug)]
enum Trouble {
    /// A temporary problem.
    Passing(String),
    /// The log of the master, which has this address, went on without this slave.
    Successor(String),
}

/// Keeps this broker a learner of its master's group while it is a slave.
///
/// # Errors
/// When another slave was promoted, and this one has to restart and copy its log. When the master has lost
/// data that this slave has, and an administrator must choose.
pub(crate) async fn run(broker: Arc<Broker>) -> Result<(), RunError> {
    tokio::select! {
        biased;
        error = follow(&broker) => Err(error),
        () = until_master_lost_end(&broker) => Err(RunError::Role(format!(
            "the master of {} has lost messages that this slave has, after a power cut with \
             flushDiskType=ASYNC_FLUSH, or with an older copy of its disk. To keep them, stop the master and make \
             this slave the master: brokerRole=ASYNC_MASTER, brokerId=0. To go on without them, empty the data \
             folder of this slave",
            broker.config().broker_name
        ))),
    }
}

async fn until_master_lost_end(broker: &Broker) {
    while !broker.consensus().master_lost_end() {
        sleep(PAUSE).await;
    }
}

/// Whether this broker has a master to look for.
fn looks_for_master(broker: &Broker) -> bool {
    let is_one_of_several = || broker.consensus().members().0.len() > 1;
    !broker.is_serving() && (broker.config().is_slave() || is_one_of_several())
}

/// Whether this slave has agreed to the promotion of another one. If it reaches the old master again before
/// the new one, it must keep looking for the new one.
fn has_let_go(broker: &Broker) -> bool {
    let own = broker.config().raft.self_id;
    let holder = broker.part.turn.holder(Instant::now());
    holder.is_some_and(|node| node != own)
}

async fn follow(broker: &Arc<Broker>) -> RunError {
    let mut reasons = Reasons::default();
    loop {
        if !looks_for_master(broker) {
            sleep(PAUSE).await;
            continue;
        }
        match join(broker).await {
            Ok(()) => {
                reasons = Reasons::default();
                broker.consensus().note_search(None);
                sleep(PAUSE).await;
                while broker.consensus().hears_leader() && !has_let_go(broker) {
                    sleep(PAUSE).await;
                }
            }
            Err(Trouble::Passing(reason)) => {
                if reasons.is_due(&reason) {
                    tracing::warn!("this slave {reason}");
                }
                broker.consensus().note_search(Some(reason));
                sleep(PAUSE).await;
            }
            Err(Trouble::Successor(address)) => {
                let config = Arc::clone(&broker.config());
                let reason = format!(
                    "the broker at {address} was made master of {} without this slave, which copies its log from now \
                     on; its old data is kept in the folders before-joining-N",
                    config.broker_name
                );
                // One of several voters may have the role of a master, and must not begin a log.
                let part = broker.part.role_under(&config, part::UNKNOWN);
                return broker.part.begin_anew(part, reason).await;
            }
        }
    }
}

async fn join(broker: &Arc<Broker>) -> Result<(), Trouble> {
    let config = Arc::clone(&broker.config());
    let masters = find::where_masters_replicate(&config, &broker.part.net).await;
    let mut trouble = Ok(());
    for address in masters.map_err(Trouble::Passing)? {
        trouble = ask(broker, address).await;
        if trouble.is_ok() {
            break;
        }
    }
    trouble
}

/// Asks a master to join, or the leader that it names instead.
async fn ask(broker: &Arc<Broker>, address: String) -> Result<(), Trouble> {
    let joined = ask_at(broker, &address).await?;
    let joined = match joined.leader {
        Some(leader) if leader != address => ask_at(broker, &leader).await?,
        _ => joined,
    };
    match joined.refusal {
        None => {
            broker.part.hear(&joined.role);
            Ok(())
        }
        Some(reason) => Err(refused(&address, &reason)),
    }
}

fn refused(address: &str, reason: &str) -> Trouble {
    Trouble::Passing(format!("is refused by its master at {address}: {reason}"))
}

async fn ask_at(broker: &Arc<Broker>, address: &str) -> Result<Joined, Trouble> {
    let consensus = broker.consensus();
    let unreachable = |error: std::io::Error| {
        Trouble::Passing(format!("cannot reach its master at {address}: {error}"))
    };
    let config = Arc::clone(&broker.config());
    let seen = look_at(&config, &broker.part.net, address).await;
    let seen = seen.map_err(unreachable)?;
    if let Some(reason) = seen.refusal {
        return Err(refused(address, &reason));
    }
    let own = consensus.formation();
    match relation(own.as_deref(), seen.formation.as_deref()) {
        Relation::Same => {}
        Relation::Successor => return Err(Trouble::Successor(address.to_owned())),
        Relation::Foreign => {
            let reason = "the two logs have different origins. To continue with the log of the master, stop this slave \
                          and empty its data folder; to continue with the log of this slave, make it the master";
            return Err(refused(address, reason));
        }
    }
    let newcomer = newcomer(broker);
    let request = RemotingCommand::request(JOIN).with_body(body::encode(&newcomer));
    let asked = consensus.ask_at(address, (broker.node.store_host, &request), JOIN_TIMEOUT);
    let answer = asked.await.map_err(unreachable)?;
    let joined = answer.and_then(|answer| body::decode(&answer.body).ok());
    joined.ok_or_else(|| refused(address, "its release does not support slaves"))
}

fn newcomer(broker: &Broker) -> Newcomer {
    let config = broker.config();
    let status = broker.consensus().status();
    Newcomer {
        node_id: config.raft.self_id,
        incarnation: status.borrow().incarnation.clone(),
        address: config.ha_address(),
        // A former master has no broker id of its own, and takes the one that the new master had as a slave.
        broker_id: broker.part.configured().broker_id,
    }
}
