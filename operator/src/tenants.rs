//! Makes the brokers follow `spec.tenants`: takes from the tenants' users what they may not have any more, sets the limits of
//! shares, and finds stopped groups. `plan::tenancy` and `plan::tenants` decide.
//!
//! This works from the brokers' own lists, because a tenant can delete its resources without their finalizers. The calls
//! run beside the passes, which use the last result.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::brokers::BrokerError;
use crate::brokers::topics::{Leader, Leaders, TopicConfig};
use crate::crd::{RaftClusterStatus, StoppedGroup, Tenant};
use crate::observe::World;
use crate::plan::tenancy::{confined, namespace_of};
use crate::plan::tenants::{Fitness, limits, topics};
use crate::reconcile::Context;
use crate::topics::problem;
use crate::validate::ValidCluster;

/// How long a pass waits for the calls that it has started.
const PATIENCE: Duration = Duration::from_secs(1);
/// Shortest time between two rounds of calls, after a success and after a failure.
const PAUSE: Duration = Duration::from_secs(20);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

type Outcome = Result<BTreeSet<StoppedGroup>, String>;

/// The rounds of calls for one list of tenants.
#[derive(Debug, Default)]
struct Rounds {
    /// Uid of the cluster, and its tenants.
    subject: (String, Vec<Tenant>),
    /// Whether it has or had any. A pass over a user that was under way at the last removal may have enabled it again.
    had_tenants: bool,
    /// At most one round, which ends when this is dropped.
    running: JoinSet<Outcome>,
    last: Option<(Outcome, Instant)>,
}

/// The rounds of all clusters, by namespace and name.
#[derive(Debug, Default)]
pub(crate) struct Tenants(Mutex<HashMap<(String, String), Rounds>>);

impl Tenants {
    pub(crate) fn forget(&self, key: &(String, String)) {
        self.0.lock().remove(key);
    }

    /// Drops all results, which may be old by now.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Begins a round if one is due, and adds what is known to the world of a cluster.
pub(crate) async fn note(
    context: &Context,
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &mut World,
) {
    let (key, tenants) = (
        (cluster.namespace.clone(), cluster.name.clone()),
        &cluster.spec.tenants,
    );
    let subject = (cluster.owner.uid.clone(), tenants.clone());
    let known = context.tenants.0.lock().remove(&key);
    let has_tenants = !tenants.is_empty() || !before.tenants.is_empty();
    let had_tenants = has_tenants || known.as_ref().is_some_and(|known| known.had_tenants);
    let mut rounds = known
        .filter(|known| known.subject == subject)
        .unwrap_or_default();
    (rounds.subject, rounds.had_tenants) = (subject, had_tenants);
    let is_due = match &rounds.last {
        // A resource that was created again may have left tenants out, so every cluster that can have some gets one round.
        None => has_tenants || Fitness::of(before) == Fitness::Fit,
        Some((Ok(_), at)) => had_tenants && at.elapsed() > PAUSE,
        Some((Err(_), at)) => at.elapsed() > PAUSE_AFTER_FAILURE,
    };
    let mut patience = Duration::ZERO;
    if is_due && rounds.running.is_empty() && !cluster.spec.paused && !cluster.spec.hibernate {
        let leaders = Leaders::new(context.keyring.clone());
        let leaders = cluster.groups.iter().map(|group| {
            let ip = context
                .views
                .get(group)
                .leader()
                .ok_or(BrokerError::NoLeader);
            (group.group.clone(), ip.and_then(|ip| leaders.at(group, ip)))
        });
        let round = round(leaders.collect(), tenants.clone(), topics(tenants, before));
        rounds.running.spawn(round);
        patience = if has_tenants { PATIENCE } else { patience };
    }
    if let Ok(Some(Ok(outcome))) = timeout(patience, rounds.running.join_next()).await {
        rounds.last = Some((outcome, Instant::now()));
    }
    let namespaces = tenants.iter().map(|tenant| tenant.namespace.clone());
    let scope = &context.topics.scope;
    world.tenants.unwatched = namespaces.filter(|one| !scope.covers(one)).collect();
    world.tenants.outcome = rounds.last.as_ref().map(|(outcome, _)| outcome.clone());
    context.tenants.0.lock().insert(key, rounds);
}

/// Asks every leader, so that a group that is down keeps no user working in the others.
async fn round(
    leaders: Vec<(String, Result<Leader, BrokerError>)>,
    tenants: Vec<Tenant>,
    topics: BTreeSet<String>,
) -> Outcome {
    let (tenants, topics) = (&tenants, &topics);
    let calls = leaders.into_iter().map(|(name, leader)| async move {
        let done = async {
            let leader = leader?;
            let users = confine_users(&leader, tenants).await;
            users.and(limit_topics(&leader, tenants, topics).await)
        };
        done.await.map_err(|error| problem(&name, error).message)
    });
    let results: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
    Ok(results?.into_iter().flatten().collect())
}

/// A user that cannot be changed does not hold up the others.
async fn confine_users(leader: &Leader, tenants: &[Tenant]) -> Result<(), BrokerError> {
    let (mut result, mut after) = (Ok(()), String::new());
    loop {
        let page = leader.users_after(&after).await?;
        let Some(last) = page.iter().map(|user| &user.name).max() else {
            return result;
        };
        after.clone_from(last);
        for user in page {
            let Some(namespace) = namespace_of(&user) else {
                continue;
            };
            let tenant = tenants.iter().find(|tenant| tenant.namespace == namespace);
            let allowed = confined(user.clone(), tenant);
            if allowed != user {
                tracing::info!(user = user.name, namespace, allowed.disabled, "confined");
                result = result.and(leader.put_rights(allowed).await);
            }
        }
    }
}

/// Returns the stopped groups of these topics. One that cannot be changed does not hold up the others.
async fn limit_topics(
    leader: &Leader,
    tenants: &[Tenant],
    topics: &BTreeSet<String>,
) -> Result<Vec<StoppedGroup>, BrokerError> {
    let (mut result, mut stopped) = (Ok(()), Vec::new());
    for topic in topics {
        let answer = leader.topic(topic, true).await?;
        let Some(present) = answer.config else {
            continue;
        };
        let attributes = limits(tenants, topic, &present.attributes);
        if !attributes.is_empty() {
            tracing::info!(topic, ?attributes, "put");
            let change = TopicConfig {
                attributes,
                ..TopicConfig::default()
            };
            result = result.and(leader.put_topic(topic, change).await);
        }
        let groups = answer.stopped_groups.into_iter();
        stopped.extend(groups.map(|group| StoppedGroup {
            topic: topic.clone(),
            group,
        }));
    }
    result.map(|()| stopped)
}
