//! Tasks of the master in master-slave mode. It becomes a slave itself if
//! another broker was promoted in its place. It checks for that before it serves, and a `SYNC_MASTER` also
//! before it counts silent slaves as in sync again.

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use raftmq_config::BrokerConfig;
use raftmq_replica::raft::Consensus;
use raftmq_telemetry::health::node_name;
use tokio::time::{Instant, sleep};

use super::{
    Reasons, Relation, RoleError, RoleKeeper,
    find::{self, Discovery, Master, Silence},
    part, relation, turn,
};
use crate::membership::MembershipService;

/// Interval between checks of the slaves.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The name servers are asked only once in this many checks, because their response lists all brokers.
const LOOKS_PER_ASK: u32 = 2;

/// Whether this broker may lead, as far as the others can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// It may. The field has the client addresses of masters that it has replaced, which become its slaves.
    Own(Vec<String>),
    /// Another broker was promoted in its place: its node id, or [`part::UNKNOWN`].
    Taken(u64),
    /// Another master, with this client address, has a log that began independently.
    Shared(String),
    /// The brokers that could know do not answer. The field is a description.
    Unknown(String),
}

/// Runs while this broker may lead.
///
/// # Errors
/// When a slave was promoted in its place, and this broker has to restart.
pub(crate) async fn run(service: Arc<MembershipService>) -> Result<(), RoleError> {
    let (mut looks, mut reasons) = (0_u32, Reasons::default());
    // A slave was silent, and it is not certain yet that none was promoted meanwhile.
    let mut is_in_doubt = false;
    loop {
        service.node.until_serving().await;
        if !service.node.is_serving() {
            // Raft has stopped, or another node leads again.
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        let config = Arc::clone(&service.node.config());
        let (consensus, discovery) = (&service.node.consensus, &*service.part.discovery);
        looks = looks.wrapping_add(1);
        let successor = if is_in_doubt || looks.is_multiple_of(LOOKS_PER_ASK) {
            let begun = Instant::now();
            let found = place(&config, consensus, discovery, true).await;
            if matches!(found, Place::Own(_) | Place::Shared(_)) {
                service.in_sync.note_look(begun);
                is_in_doubt = false;
            }
            tell(&found, is_in_doubt, &config.broker_name, &mut reasons);
            match found {
                Place::Taken(node) => Some(node),
                Place::Own(_) | Place::Shared(_) | Place::Unknown(_) => None,
            }
        } else {
            let own = consensus.formation().unwrap_or_default();
            ask_slaves(&config, consensus, discovery, &own).await.err()
        };
        if let Some(node) = successor {
            // Messages acknowledged from now on would be lost.
            service.node.proposer.close();
            return Err(step_down(&config, &service.part, node).await);
        }
        let pause = match is_in_doubt {
            true => find::ASK_PAUSE,
            false => CHECK_INTERVAL,
        };
        // Replication to the slaves detects a promoted one as soon as it can be reached.
        let meets_successor = async {
            sleep(find::ASK_PAUSE).await;
            consensus.meets_successor().await;
        };
        tokio::select! {
            biased;
            is_back = service.in_sync.slave_returns(pause) => is_in_doubt |= is_back,
            () = meets_successor => {}
        }
    }
}

/// Logs results that need an administrator. `is_in_doubt`: slaves do not count as in sync until this is
/// resolved.
fn tell(found: &Place, is_in_doubt: bool, name: &str, reasons: &mut Reasons) {
    match found {
        Place::Shared(other) if reasons.is_due(other) => tracing::error!(
            "{name} has two masters, this broker and the one at {other}, and each has messages that the other lacks. \
             Stop one, and restart it with another brokerName, or as a slave"
        ),
        Place::Unknown(reason) if is_in_doubt && reasons.is_due(reason) => tracing::warn!(
            "{reason}: a slave may have been made master of {name} meanwhile. Slaves that did not answer count as in \
             sync again only when this is ruled out"
        ),
        _ => {}
    }
}

/// Checks whether a slave was promoted in place of this broker. Asks the slaves at the addresses in the log,
/// and masters at those that the name servers know, because a promoted slave may have moved. `serves`: the
/// name servers know this broker too.
pub async fn place(
    config: &BrokerConfig,
    consensus: &Consensus,
    discovery: &dyn Discovery,
    serves: bool,
) -> Place {
    let Some(own) = consensus.formation() else {
        // A log that has not begun cannot have been continued by another broker.
        return Place::Own(Vec::new());
    };
    let asked = tokio::try_join!(ask_slaves(config, consensus, discovery, &own), async {
        Ok::<_, u64>(discovery.masters(config).await)
    });
    let (silent, masters) = match asked {
        Ok(told) => told,
        Err(node) => return Place::Taken(node),
    };
    let (mut replaced, mut stranger) = (Vec::new(), None);
    for master in masters.iter().flatten() {
        // `leaderServiceAddress` usually leads to this very broker.
        let others = |replicates: &&String| **replicates != config.ha_address();
        let Some(replicates) = master.replicates.as_ref().filter(others) else {
            continue;
        };
        let seen = discovery.look_at(config, replicates).await;
        // A broker that refuses has another name by now.
        let Some(seen) = seen.ok().filter(|seen| seen.refusal.is_none()) else {
            continue;
        };
        let theirs = seen.formation.as_deref();
        match (relation(Some(&own), theirs), relation(theirs, Some(&own))) {
            (Relation::Successor, _) => return Place::Taken(part::UNKNOWN),
            (_, Relation::Successor) => replaced.push(master.address.clone()),
            (Relation::Foreign, _) => stranger = Some(master.address.clone()),
            (Relation::Same, _) => {}
        }
    }
    if let Some(address) = stranger {
        return Place::Shared(address);
    }
    let shared = config.addresses.leader_service_address.as_deref();
    if let Some(reason) = doubt(&silent, &masters, shared.filter(|_| serves)) {
        return Place::Unknown(reason);
    }
    // Name servers learn of a new master only once it leads.
    match turn::successor(consensus, discovery, config.raft.self_id).await {
        Some(node) => Place::Unknown(format!(
            "{node} was about to become the master less than a minute ago",
            node = node_name(node)
        )),
        None => Place::Own(replaced),
    }
}

/// Asks the slaves for the identity of their logs. Returns the addresses at which none answers. `own` is the
/// formation id of this broker's log.
///
/// # Errors
/// The node id of a slave whose log went on without this broker, which therefore must not lead. Returns at
/// once in that case.
async fn ask_slaves(
    config: &BrokerConfig,
    consensus: &Consensus,
    discovery: &dyn Discovery,
    own: &str,
) -> Result<Vec<String>, u64> {
    let (_, slaves) = consensus.members();
    let looks = slaves.into_iter().map(|slave| async move {
        let seen = discovery.look_at(config, &slave.address).await;
        let Ok(seen) = seen else {
            return Ok(Some(slave.address));
        };
        match relation(Some(own), seen.formation.as_deref()) {
            Relation::Successor => Err(slave.id),
            Relation::Same if seen.formation.is_some() || seen.refusal.is_none() => Ok(None),
            // The address belongs to another broker by now.
            Relation::Same | Relation::Foreign => Ok(Some(slave.address)),
        }
    });
    let silent = try_join_all(looks).await?;
    Ok(silent.into_iter().flatten().collect())
}

/// Returns why it is unknown whether a slave was promoted, if it is: a slave is `silent`, and so are the name
/// servers or the master that they know. `own` is an address under which this broker itself is registered.
/// Silence there means nothing, as not every network lets a pod reach itself through a service.
fn doubt(
    silent: &[String],
    masters: &Result<Vec<Master>, Silence>,
    own: Option<&str>,
) -> Option<String> {
    if silent.is_empty() {
        // All slaves still have this broker's log.
        return None;
    }
    let slaves = silent.join(" and ");
    match masters {
        Err(silence) => Some(format!("no slave answers at {slaves}, and {silence}")),
        Ok(masters) => {
            let mut masters = masters.iter();
            let is_silent = |master: &&Master| {
                master.replicates.is_none() && own != Some(master.address.as_str())
            };
            let silent = masters.find(is_silent)?;
            if let Some(refusal) = &silent.refusal {
                return Some(format!("no slave answers at {slaves}, and {refusal}"));
            }
            Some(format!(
                "no slave answers at {slaves}, nor does the master that the name servers know, at {}",
                silent.address
            ))
        }
    }
}

/// Makes this broker a slave of node `master` at the next start. Returns the error that causes the restart.
pub async fn step_down(config: &BrokerConfig, keeper: &RoleKeeper, master: u64) -> RoleError {
    let part = keeper.role_under(config, master);
    let reason = format!(
        "another broker was made master of {} in place of this one, which is its slave from now on. Messages that only \
         this broker has are kept in the folders before-joining-N",
        config.broker_name
    );
    keeper.begin_anew(part, reason).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_silent_slave_may_have_been_promoted_without_a_word() {
        let silence = || Err(Silence(vec!["n:1".to_owned()]));
        let master = |replicates: Option<&str>| {
            let address = "m:1".to_owned();
            let replicates = replicates.map(str::to_owned);
            Ok(vec![Master {
                address,
                replicates,
                newest_message_ms: 0,
                refusal: None,
            }])
        };
        let nobody: [String; 0] = [];
        assert_eq!(doubt(&nobody, &silence(), None), None);
        assert_eq!(doubt(&nobody, &master(None), None), None);
        let slave = ["s:1".to_owned()];
        assert_eq!(doubt(&slave, &Ok(Vec::new()), None), None);
        assert_eq!(doubt(&slave, &master(Some("m:2")), None), None);
        assert_eq!(doubt(&slave, &master(None), Some("m:1")), None);
        let unknown = doubt(&slave, &silence(), Some("m:1")).unwrap();
        assert_eq!(
            unknown,
            "no slave answers at s:1, and no name server answers at n:1"
        );
        let unknown = doubt(&slave, &master(None), Some("m:2")).unwrap();
        assert!(unknown.ends_with("name servers know, at m:1"), "{unknown}");
    }
}
