//! A node with an empty log looks for its group before it forms one with the configured peers.
//!
//! Nodes that lost their disks look like new ones. Two of them would elect one another and begin a new log,
//! while the third node still has the old one. So each asks the others whether they have a log. If one
//! does, it waits until that log is sent to it; `rejoin.rs` says whom it may vote for.

use std::{io, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::peer::{self, Local};
use crate::net::Net;

/// How long to keep asking a peer that does not tell, or whose name does not resolve yet. Opening a long
/// log takes less than a second.
const ANSWER_WAIT: Duration = Duration::from_secs(5);
/// How long to wait for a peer that accepts connections but does not answer: it may be opening a log on a slow disk.
const OPENING_WAIT: Duration = Duration::from_secs(60);
/// Timeout for a connection to such a peer.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// Pause before a peer is asked again.
const ASK_PAUSE: Duration = Duration::from_millis(100);

/// Returns the first of `others` that has a log, if any.
pub(super) async fn find(
    net: &Arc<dyn Net>,
    local: &Local,
    others: impl Iterator<Item = (u64, String)>,
) -> Option<u64> {
    let asked = others.map(|(id, address)| async move {
        let has_log = has_log(net, local, id, &address).await;
        has_log.then_some(id)
    });
    join_all(asked).await.into_iter().flatten().next()
}

async fn has_log(net: &Arc<dyn Net>, local: &Local, id: u64, address: &str) -> bool {
    let began = Instant::now();
    loop {
        let is_silent = match peer::formation_of(net, local, id, address).await {
            Ok(Some(formation)) => return !formation.is_empty(),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return false,
            Err(error) => error.kind() == io::ErrorKind::TimedOut,
            Ok(None) => false,
        };
        let may_open = is_silent && began.elapsed() < OPENING_WAIT;
        if began.elapsed() >= ANSWER_WAIT && !(may_open && is_there(net, address).await) {
            return false;
        }
        sleep(ASK_PAUSE).await;
    }
}

/// Returns whether a process listens at an address. The machine of a silent peer may be gone.
async fn is_there(net: &Arc<dyn Net>, address: &str) -> bool {
    let connected = timeout(CONNECT_WAIT, net.connect(address)).await;
    connected.is_ok_and(|connected| connected.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::memory::MemoryNet;

    /// Asks a peer that tells `formation`, and one that is not there.
    async fn found(formation: &str) -> Option<u64> {
        let net = MemoryNet::default();
        let mut listener = net.bind("127.0.0.1:2".parse().unwrap()).await.unwrap();
        let there = Local::of_test(2);
        there.members.set_formation(Some(formation));
        let serve = tokio::spawn(async move {
            let accepted = listener.accept().await.unwrap();
            peer::accept(accepted.stream, &there).await.map(drop)
        });
        let net: Arc<dyn Net> = Arc::new(net);
        let others = [(2, "127.0.0.1:2".to_owned()), (3, "127.0.0.1:3".to_owned())];
        let found = find(&net, &Local::of_test(1), others.into_iter()).await;
        serve.await.unwrap().unwrap();
        found
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_opens_its_log_for_long_is_waited_for() {
        let net = MemoryNet::default();
        let mut listener = net.bind("127.0.0.1:2".parse().unwrap()).await.unwrap();
        let there = Local::of_test(2);
        there.members.set_formation(Some("begin"));
        tokio::spawn(async move {
            sleep(4 * ANSWER_WAIT).await;
            while let Ok(accepted) = listener.accept().await {
                // Connections that have timed out meanwhile come first.
                let _ = peer::accept(accepted.stream, &there).await;
            }
        });
        let net: Arc<dyn Net> = Arc::new(net);
        let others = [(2, "127.0.0.1:2".to_owned())];
        let found = find(&net, &Local::of_test(1), others.into_iter()).await;
        assert_eq!(found, Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_peer_with_a_log_keeps_a_node_from_forming_a_group() {
        assert_eq!(found("begin").await, Some(2));
        assert_eq!(found("").await, None);
    }
}
