//! Finds out what the archive has for groups that wait for `spec.restoreFrom`. The operator cannot read buckets, so it
//! asks a broker.
//!
//! A bucket that is down makes a call last for many seconds. So calls run beside the passes, which use the last answer.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

use crate::{
    brokers::{BrokerError, Keyring, Target, archive::survey_archive},
    crd::{GROUPS_MAX, RaftClusterStatus, RestorePhase, RestoreStatus},
    endpoints::BrokerState,
    names::GroupId,
    observe::{ArchiveLookup, World},
    plan::restore::to_ask,
    validate::ValidCluster,
};

/// How long a pass waits for the calls that it has started.
const PATIENCE: Duration = Duration::from_secs(1);

/// Shortest time between an answer and the next call. An answer may change the status, which causes another pass.
const PAUSE: Duration = Duration::from_secs(5);

/// The calls to one pod.
#[derive(Debug, Default)]
struct Asked {
    /// At most one call, which ends when this is dropped.
    call: JoinSet<(ArchiveLookup, Vec<String>)>,
    last: Option<(ArchiveLookup, Instant)>,
    /// The groups that the archive has.
    groups: Vec<String>,
}

/// The calls of one cluster, by the uid of the pod: the configuration of a pod never changes.
type Calls = HashMap<String, Asked>;

/// Asks brokers about archives.
#[derive(Debug, Default)]
pub(crate) struct Restores(Mutex<HashMap<(String, String), Calls>>);

impl Restores {
    /// Adds to the world of a cluster what is known about the archives of its pending groups.
    pub(crate) async fn note(
        &self,
        keyring: &Keyring,
        cluster: &ValidCluster,
        status: &RaftClusterStatus,
        world: &mut World,
    ) {
        let key = (cluster.namespace.clone(), cluster.name.clone());
        let mut known = self.lock().remove(&key).unwrap_or_default();
        let mut pending: Vec<(&GroupId, String, Asked)> = Vec::new();
        for group in &cluster.groups {
            let Some(world) = world.groups.get(&group.group) else {
                continue;
            };
            let Some((pod, ip)) = to_ask(cluster, group, world, status) else {
                continue;
            };
            let mut asked = known.remove(&pod.uid).unwrap_or_default();
            let broker = world.view.brokers.get(&pod.name);
            let runs = broker.is_some_and(|broker| matches!(broker.state, BrokerState::Live(_)));
            let is_old = asked
                .last
                .as_ref()
                .is_none_or(|(_, at)| at.elapsed() > PAUSE);
            if runs && is_old && asked.call.is_empty() {
                asked.call.spawn(look_up(keyring.target(group, ip)));
            }
            pending.push((group, pod.uid.clone(), asked));
        }
        let (deadline, mut calls) = (Instant::now() + PATIENCE, Calls::new());
        for (group, uid, mut asked) in pending {
            if let Ok(Some(Ok((answer, groups)))) =
                timeout_at(deadline, asked.call.join_next()).await
            {
                (asked.last, asked.groups) = (Some((answer, Instant::now())), groups);
            }
            if let Some(world) = world.groups.get_mut(&group.group) {
                world.archive = asked.last.as_ref().map(|(answer, _)| answer.clone());
            }
            calls.insert(uid, asked);
        }
        if !calls.is_empty() {
            self.lock().insert(key, calls);
        }
    }

    /// Records which groups the archive has and the specification lacks, at the groups whose restore has just been decided.
    pub(crate) fn note_left_out(
        &self,
        cluster: &ValidCluster,
        before: &RaftClusterStatus,
        after: &mut RaftClusterStatus,
    ) {
        let (key, known) = (
            (cluster.namespace.clone(), cluster.name.clone()),
            self.lock(),
        );
        let answers = known.get(&key).into_iter().flat_map(Calls::values);
        let mut left_out = BTreeSet::from_iter(answers.flat_map(|asked| &asked.groups));
        left_out.retain(|name| cluster.groups.iter().all(|group| group.group != **name));
        let is_pending = |restore: &RestoreStatus| restore.phase == RestorePhase::Pending;
        for group in &mut after.groups {
            let was = before
                .group(&group.name)
                .and_then(|was| was.restore.as_ref());
            if let Some(restore) = &mut group.restore
                && was.is_some_and(is_pending)
                && !is_pending(restore)
                && !restore.added_later
            {
                restore.left_out = left_out.iter().copied().take(GROUPS_MAX).cloned().collect();
            }
        }
    }

    /// Drops the answers for a deleted cluster.
    pub(crate) fn forget(&self, key: &(String, String)) {
        self.lock().remove(key);
    }

    /// Drops all answers, which may be old by now.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), Calls>> {
        self.0.lock()
    }
}

async fn look_up(broker: Target) -> (ArchiveLookup, Vec<String>) {
    let failure = match survey_archive(broker).await {
        Ok((found, groups)) => {
            return (
                found.map_or(ArchiveLookup::Nothing, ArchiveLookup::Found),
                groups,
            );
        }
        Err(BrokerError::Refused { message, .. }) => ArchiveLookup::Refused(message),
        Err(BrokerError::TooOld { .. }) => ArchiveLookup::Refused(
            "the brokers' release has no archive, so set spec.image.name to a newer one".to_owned(),
        ),
        Err(BrokerError::Unreachable { message, .. } | BrokerError::Otherwise { message, .. }) => {
            ArchiveLookup::Unreachable(message)
        }
        Err(error @ BrokerError::NoLeader) => ArchiveLookup::Unreachable(error.to_string()),
    };
    (failure, Vec::new())
}
