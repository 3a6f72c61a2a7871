//! Checks for consumer groups that hold a backlog which does not shrink.

use raftmq_client::{Connector, survey};
use raftmq_config::BrokerConfig;
use raftmq_telemetry::health::{Cause, Contact, Listing, NameSurvey, Survey, judge};

use super::finding::Finding;

const CAUSES: [Cause; 3] = [
    Cause::TopicRefused,
    Cause::UnreadAtRisk,
    Cause::ConsumerLagGrowing,
];

/// Asks the brokers at these client addresses, of which the leader knows the backlogs.
pub(super) async fn look(
    connector: &Connector,
    config: &BrokerConfig,
    members: &[String],
) -> Vec<Finding> {
    let contacts = members.iter().map(|address| Contact {
        address: address.clone(),
        ..Contact::default()
    });
    let (cluster, name) = (&config.cluster_name, &config.broker_name);
    let mut names = vec![NameSurvey::new(cluster, name, contacts.collect())];
    survey(connector, &mut names).await;
    let problems = judge(&Survey::new(Listing::NotAsked, names)).problems;
    let backlogs = (problems.into_iter()).filter(|one| CAUSES.iter().any(|cause| one.is(*cause)));
    Vec::from_iter(backlogs.map(|one| Finding::warning("backlog", one.message, one.advice)))
}
