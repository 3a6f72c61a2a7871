//! Checks for which the leader has no producer. Producers stay connected where they are when the leadership moves, so
//! the other members ask theirs, and tell the leader whether they have.

use std::{collections::BTreeSet, fmt::Debug, time::Duration};

use futures::future::BoxFuture;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    local::members::ask_each,
};
use raftmq_replica::raft::ForwardError;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    TransactionService,
    checks::{Addressee, Check, Pending, addressee, ask_all, read},
};

/// Timeout for a member's answer. It gives its producers a second to read.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The leader's request to ask producers about half messages.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CheckForLeader {
    /// Their offsets in the half queue, with the number of this check.
    halves: Vec<(u64, u32)>,
}

impl CheckForLeader {
    /// Returns the answer of a member that has no producers.
    pub(crate) fn without_producers(&self) -> Vec<CheckResult> {
        vec![CheckResult::NoProducer; self.halves.len()]
    }
}

impl Operation for CheckForLeader {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// What has become of a check. Of the results at several members, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CheckResult {
    /// There is no producer that could get it.
    NoProducer,
    /// There may be one, but it has not got it: it is busy, or the member is behind or does not answer.
    NotSent,
    Sent,
}

/// Reaches the other members.
pub trait TransactionPeers: Debug + Send + Sync {
    /// Returns a result for each half message.
    fn check<'a>(
        &'a self,
        member: u64,
        request: &'a CheckForLeader,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<CheckResult>, ForwardError>>;
}

impl TransactionService {
    /// Has the other members ask their producers. Those that do not answer are added to `silent`, and not waited for again.
    pub(super) async fn check_at_members(
        &self,
        halves: &[Pending],
        silent: &mut BTreeSet<u64>,
    ) -> Vec<CheckResult> {
        let next = |(at, half): &Pending| (*at, half.checks.saturating_add(1));
        let request = CheckForLeader {
            halves: halves.iter().map(next).collect(),
        };
        let mut members = self.node.other_members();
        members.retain(|member| !halves.is_empty() && !silent.contains(member));
        let (deadline, request) = (Instant::now() + ANSWER_TIMEOUT, &request);
        let ask = |member| async move {
            // A refused connection is no answer either: a firewall may refuse it for a member that runs.
            let own = self.peers.check(member, request, deadline).await.ok();
            own.filter(|own| own.len() == halves.len())
        };
        let answers = ask_each(&members, ask).await;
        silent.extend(answers.silent);
        let mut results = request.without_producers();
        for (_, own) in answers.heard {
            for (result, own) in results.iter_mut().zip(own) {
                *result = own.max(*result);
            }
        }
        for result in results.iter_mut().filter(|_| !silent.is_empty()) {
            *result = CheckResult::NotSent.max(*result);
        }
        results
    }

    /// Sends checks to the producers connected here, and returns a result for each half message.
    pub async fn check_for_leader(
        &self,
        request: Authorized<'_, CheckForLeader>,
    ) -> Vec<CheckResult> {
        let mut known = self.pending(request.halves.iter().map(|(at, _)| *at));
        for (half, (_, checks)) in known.iter_mut().zip(&request.halves) {
            half.iter_mut().for_each(|(_, half)| half.checks = *checks);
        }
        self.check_here(known).await
    }

    pub(super) fn pending(&self, offsets: impl Iterator<Item = u64>) -> Vec<Option<Pending>> {
        let pending = &self.node.machine.state().half_messages;
        offsets.map(|at| Some((at, *pending.get(at)?))).collect()
    }

    pub(super) async fn check_here(&self, halves: Vec<Option<Pending>>) -> Vec<CheckResult> {
        let found = read(&self.node, halves.iter().copied().flatten().collect()).await;
        let (mut found, mut checks) = (found.into_iter(), Vec::new());
        let mut result = |half: &Option<Pending>| {
            let Some((pending, Ok(Some(record)))) = half.and_then(|_| found.next()) else {
                return CheckResult::NotSent;
            };
            match addressee(&self.sessions, &record.properties) {
                Addressee::Producer(producer) => {
                    checks.push(Check {
                        pending,
                        record,
                        producer,
                    });
                    CheckResult::Sent
                }
                Addressee::Busy => CheckResult::NotSent,
                Addressee::Absent => CheckResult::NoProducer,
            }
        };
        let results = halves.iter().map(&mut result).collect();
        ask_all(&self.node, checks).await;
        results
    }
}
