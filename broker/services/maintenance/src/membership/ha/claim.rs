//! Checks that a broker may be the master, at its start and when an administrator promotes it.

use raftmq_config::BrokerConfig;
use raftmq_telemetry::health::node_name;
use raftmq_telemetry::status::Member;

use super::{
    Relation, RoleError,
    find::{Discovery, Other},
    has_lost_log, relation,
};

/// The data of a slave that is to continue without its master.
#[derive(Debug)]
pub struct Claim {
    /// Voters of its group, that is the master.
    pub voters: Vec<Member>,
    /// Formation id of its log.
    pub formation: Option<String>,
    /// End of its log. Unit: physical offset.
    pub end: u64,
}

/// Refuses a promotion that would leave two masters, or lose more messages than necessary. `others` are the
/// brokers of the same name that the name servers know.
///
/// # Errors
/// The reason, as a [`RoleError::Refused`].
pub async fn check_promotion(
    config: &BrokerConfig,
    discovery: &dyn Discovery,
    claim: &Claim,
    others: &[Other],
) -> Result<(), RoleError> {
    let name = &config.broker_name;
    if let Some(refusal) = others.iter().find_map(|other| other.refusal.as_ref()) {
        return Err(RoleError::Refused(format!(
            "another broker may have more of the log of {name} than this slave: {refusal}"
        )));
    }
    for voter in &claim.voters {
        let Ok(seen) = discovery.look_at(config, &voter.address).await else {
            continue;
        };
        // The address may belong to another broker by now.
        let (own, theirs) = (claim.formation.as_deref(), seen.formation.as_deref());
        if relation(own, theirs) != Relation::Foreign && !has_lost_log(voter, &seen) {
            return Err(RoleError::Refused(format!(
                "the master of {name} is running, {} at {}: stop it before you promote this slave",
                node_name(voter.id),
                voter.address
            )));
        }
    }
    check_only(name, others)?;
    let end = claim.end;
    match others.iter().find(|other| other.log_end > end) {
        None => Ok(()),
        Some(other) => Err(RoleError::Refused(format!(
            "the slave at {} has more of the log of {name} than this one, up to physical offset {} instead of {end}: \
             promote that slave, or stop it to continue with this one",
            other.address, other.log_end
        ))),
    }
}

/// Refuses a second master.
pub fn check_only(name: &str, others: &[Other]) -> Result<(), RoleError> {
    match others.iter().find(|other| other.is_master) {
        None => Ok(()),
        Some(master) => Err(second_master(name, &master.address)),
    }
}

/// The refusal of a master whose name has one already, at `first`.
pub fn second_master(name: &str, first: &str) -> RoleError {
    RoleError::Refused(format!(
        "{name} already has a master, at {first}: give this broker another brokerName, or make it a slave with \
         brokerRole=SLAVE and a brokerId of its own"
    ))
}
