//! Where this group has left the history of another one, for as long as that point is in its log.

use std::sync::Arc;

use parking_lot::MutexGuard;
use raftmq_replica::{
    branch::{Branch, branches},
    raft::{is_recovered, is_restored},
};

use crate::{Node, error::Error};

/// A formation id, and what the log has shown of its beginning.
pub(super) type KnownBranch = Option<(String, Option<Branch>)>;

impl Node {
    fn known_branch(&self) -> MutexGuard<'_, KnownBranch> {
        self.branch.lock()
    }

    /// Returns false if [`Self::branch`] certainly finds none. Cheap enough for every pull.
    pub fn may_have_branch(&self) -> bool {
        let physical = {
            let state = self.machine.state();
            let Some(formation) = state.formation().filter(|own| is_recovered(own)) else {
                return false;
            };
            match &*self.known_branch() {
                Some((known, branch)) if known == formation => {
                    branch.as_ref().map(|one| one.physical)
                }
                _ => return true,
            }
        };
        physical.is_some_and(|physical| physical >= self.machine.log().min_physical())
    }

    /// Whether this group's log came from an archive or an import.
    pub fn was_restored(&self) -> bool {
        self.machine.state().formation().is_some_and(is_restored)
    }

    /// Returns false if [`Self::branch`] has found that this group began longer ago.
    pub fn may_have_branched_within(&self, time_ms: u64) -> bool {
        let known = self.known_branch();
        let since_ms = known
            .as_ref()
            .and_then(|(_, branch)| branch.as_ref()?.since_ms);
        since_ms.is_none_or(|since_ms| self.clock.now_ms() < since_ms.saturating_add(time_ms))
    }

    /// Returns the beginning of this group, if it was restored, imported, recovered or promoted by force.
    pub async fn branch(&self) -> Result<Option<Branch>, Error> {
        if !self.may_have_branch() {
            return Ok(None);
        }
        let formation = self.machine.state().formation().map(str::to_owned);
        let formation = formation.unwrap_or_default();
        if let Some((known, Some(branch))) = &*self.known_branch()
            && *known == formation
            && branch.since_ms.is_some()
        {
            return Ok(Some(branch.clone()));
        }
        let log = Arc::clone(self.machine.log());
        let all = self.cold_reads.run(move || branches(&log)).await??;
        let own = all.into_iter().find(|branch| branch.formation == formation);
        *self.known_branch() = Some((formation, own.clone()));
        Ok(own)
    }
}
