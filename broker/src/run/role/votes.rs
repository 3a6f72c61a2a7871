//! Compares a broker's configuration file with the voters in its log.

use raftmq_config::BrokerConfig;
use raftmq_telemetry::{health::node_name, status::Member};

use crate::run::RunError;

/// Checks the Raft port of one of several voters, which keep their addresses. Only a single master can move,
/// and tells its slaves.
pub(super) fn check_port(config: &BrokerConfig, voters: &[Member]) -> Result<(), RunError> {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    let own = voters.iter().find(|voter| voter.id == config.raft.self_id);
    let known = own.and_then(|own| port(&own.address));
    let configured = port(&config.ha_address());
    match known.filter(|known| configured.as_ref() != Some(known)) {
        None => Ok(()),
        Some(known) => Err(RunError::Role(format!(
            "the other voters of {} know this broker at port {known}, but it is configured to listen for them at {}: \
             set raftPort={known}",
            config.broker_name,
            configured.unwrap_or_default()
        ))),
    }
}

/// Checks that the configured role matches the voters in the log.
pub(super) fn check_vote(config: &BrokerConfig, voters: &[Member]) -> Result<(), RunError> {
    let name = &config.broker_name;
    let own = config.raft.self_id;
    let votes = voters.iter().any(|voter| voter.id == own);
    match voters.first() {
        Some(_) if votes && voters.len() == 1 && config.is_slave() => Err(RunError::Role(format!(
            "according to its log, this broker is the master of {name}, but its file says brokerRole=SLAVE. Start the \
             new master first, so that this slave copies its log; if it is already running, empty the data folder of \
             this slave. Or set brokerRole=ASYNC_MASTER and brokerId=0"
        ))),
        Some(master) if !votes && !config.is_slave() => Err(RunError::Role(format!(
            "according to the log of this broker, the master of {name} is {} at {}. Set brokerRole=SLAVE and a \
             brokerId of its own here; or, if that master is lost for good, see `raftmq recover`",
            node_name(master.id),
            master.address
        ))),
        _ => Ok(()),
    }
}
