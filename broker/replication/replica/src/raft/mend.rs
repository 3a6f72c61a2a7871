//! Repairs damage found while Raft runs: ranges noted by reads and by the scrub are fetched from
//! peers and repaired in place. A leader does not step down for it: damaged entries are never
//! handed out, and Raft waits when it needs one of them (`log_store.rs`).

use std::{future::poll_fn, sync::Arc, time::Duration};

use raftmq_store::{CommitLog, LiveDamage, Mender, StoreError};
use tokio::{runtime::Handle, time::sleep};

use super::{
    ConsensusParts,
    repair_peers::{Asked, RepairPeers, Rounds, blocking, complain},
    transport::Transport,
};

/// Shortest pause between checks for noted damage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Pace of the checks while something is left damaged.
const ROUNDS: Rounds = Rounds::new(Duration::from_millis(500), Duration::from_secs(10));

/// Repairs damage for as long as the process lives, unless there are no peers to ask.
pub(super) fn start(runtime: &Handle, transport: &Transport, parts: &ConsensusParts) {
    let log = parts.machine.log();
    let Transport { net, local, .. } = transport;
    let peers = RepairPeers::new(local.clone(), &parts.raft, net, &parts.metrics);
    if peers.is_alone() {
        return;
    }
    log.damage().set_repairable(true);
    runtime.spawn(run(Arc::clone(log), peers));
}

async fn run(log: Arc<CommitLog>, peers: RepairPeers) {
    let mut rounds = ROUNDS;
    loop {
        let noted: Vec<u64> = std::iter::from_fn(|| log.damage().take()).collect();
        let mut left = false;
        for physical in noted {
            match mend(&log, &peers, physical, rounds).await {
                Ok(true) => {}
                Ok(false) => {
                    log.damage().note(physical);
                    left = true;
                }
                // A failed write has ended the log, which the flush thread notices. Other errors
                // may pass, once the disk has space for the spool again.
                Err(error) => {
                    tracing::error!(physical, %error, "failed to repair the log");
                    log.damage().note(physical);
                    left = true;
                }
            }
        }
        log.damage().set_unrepaired(left);
        if left {
            rounds.wait().await;
        } else {
            rounds = ROUNDS;
            sleep(CHECK_INTERVAL).await;
            poll_fn(|context| log.damage().poll_noted(context)).await;
        }
    }
}

/// Repairs every damaged range from an address on, in its segment. Returns false when one is left.
async fn mend(
    log: &Arc<CommitLog>,
    peers: &RepairPeers,
    physical: u64,
    rounds: Rounds,
) -> Result<bool, StoreError> {
    let mut mended_at = None;
    loop {
        let looked = Arc::clone(log);
        let begun = blocking(move || {
            let Some(found) = LiveDamage::locate(&looked, physical)? else {
                return Ok(None);
            };
            let mender = found.mender(&looked)?;
            Ok(Some((found, mender)))
        });
        let Some((found, mender)) = begun.await? else {
            return Ok(true);
        };
        let from_physical = found.damage.from_physical();
        if mended_at.replace(from_physical) == Some(from_physical) {
            tracing::error!(physical, "a repaired range is damaged again");
            return Ok(false);
        }
        if rounds.number() == 0 {
            peers.note_damage(&found.damage);
        }
        let (mender, from): (Mender, _) = match peers.ask_all(mender, rounds.number()).await? {
            (mender, Asked::Proven(from)) => (mender, from),
            (mender, outcome) => {
                complain(&mender, rounds);
                if outcome == (Asked::Purged { by_all: true }) {
                    // A range that all peers have deleted is deleted here too (`retention.rs`).
                    log.damage().note_gone(from_physical, &log.segment_bases());
                }
                return blocking(move || mender.discard().map(|()| false)).await;
            }
        };
        let (written, bytes) = (Arc::clone(log), mender.bytes());
        if blocking(move || found.mend(&written, mender)).await? {
            peers.note_mended(from_physical, bytes, &from);
        }
    }
}

#[cfg(test)]
#[path = "mend_test.rs"]
mod tests;
