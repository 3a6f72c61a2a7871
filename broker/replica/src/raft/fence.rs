//! Keeps a node that runs on a copy of a member's disk away from that member's group (raft:I6).
//!
//! A copy has the member's id, incarnation and list of peers; only the address tells the two apart. So a node that
//! starts dials the address that the membership has for it, and connects to no peer until it knows who is there:
//!
//! | At that address | Result |
//! |---|---|
//! | this process; also proven by a leader that connects to it | it is the member |
//! | another process, even a paused one | fenced |
//! | nobody, and the configuration names another address | fenced |
//! | nobody, and the configuration names the same | it takes part, since some networks do not route a machine's public address back to it |
//!
//! It keeps dialing until it has reached itself. Fetching damaged ranges of its log is always allowed.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use super::{
    peer::Local,
    visit::{Visitor, see},
    wire::{ANY_NODE, Channel, Hello},
};
use crate::{config::RaftConfig, host::random_number, net::Net};

/// Longest wait for a connection to this node's own address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before that address is dialed again.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// Whether this node may connect to its peers.
#[derive(Debug, Default)]
pub(crate) struct Fence(Mutex<Option<Doubt>>);

/// The state of a node that has not been reached at its address yet.
#[derive(Debug)]
struct Doubt {
    /// The random node id by which this process recognizes its own hello.
    nonce: u64,
    finding: Finding,
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Pending,
    Unreachable,
    Elsewhere(String),
}

impl Fence {
    fn doubt(&self) -> MutexGuard<'_, Option<Doubt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the fence until [`start`] has decided. Call it before Raft starts.
    pub(super) fn close(&self) {
        *self.doubt() = Some(Doubt {
            nonce: random_number(),
            finding: Finding::Pending,
        });
    }

    /// Returns whether this node must not connect to its peers.
    pub(super) fn is_closed(&self) -> bool {
        let doubt = self.doubt();
        (doubt.as_ref()).is_some_and(|doubt| doubt.finding != Finding::Unreachable)
    }

    /// Returns the cause and the next step if this node is a copy, or has moved.
    pub(super) fn reason(&self) -> Option<String> {
        match &self.doubt().as_ref()?.finding {
            Finding::Elsewhere(reason) => Some(reason.clone()),
            Finding::Pending | Finding::Unreachable => None,
        }
    }

    /// Opens the fence for good if an accepted hello proves that the member's address leads here.
    pub(super) fn observe(&self, hello: &Hello) {
        let is_leader = matches!(hello.channel, Channel::Append | Channel::Heartbeat);
        let is_own = |nonce| hello.to == ANY_NODE && hello.from == nonce;
        self.doubt()
            .take_if(|doubt| is_leader || is_own(doubt.nonce));
    }
}

/// Starts checking this node's address. The membership must be known.
pub(super) fn start(runtime: &Handle, net: &Arc<dyn Net>, local: &Local, config: &RaftConfig) {
    // A master and its slaves report their addresses themselves, and a new node has none yet.
    let elects = local.members.parts().0.len() > 1;
    let Some(address) = local.members.address(local.id).filter(|_| elects) else {
        *local.members.fence.doubt() = None;
        return;
    };
    let is_configured = config.self_peer().is_some_and(|own| own.address == address);
    runtime.spawn(probe(
        Arc::clone(net),
        local.clone(),
        address,
        is_configured,
    ));
}

async fn probe(net: Arc<dyn Net>, local: Local, address: String, is_configured: bool) {
    let fence = &local.members.fence;
    let nonce = || fence.doubt().as_ref().map(|doubt| doubt.nonce);
    while let Some(node_id) = nonce() {
        let connected = timeout(CONNECT_TIMEOUT, net.connect(&address)).await;
        let listens = connected.is_ok_and(|connected| connected.is_ok());
        if listens {
            let visitor = Visitor {
                cluster: &local.cluster,
                group: &local.group,
                node_id,
            };
            // What counts is whether the hello arrives here, not the answer.
            let _ = see(&net, visitor, &address).await;
        }
        if let Some(doubt) = &mut *fence.doubt()
            && !matches!(doubt.finding, Finding::Elsewhere(_))
        {
            doubt.finding = if listens || !is_configured {
                let reason = elsewhere(local.id, &address);
                tracing::error!("{reason}");
                Finding::Elsewhere(reason)
            } else {
                Finding::Unreachable
            };
        }
        sleep(PROBE_PAUSE).await;
    }
}

fn elsewhere(id: u64, address: &str) -> String {
    format!(
        "this data folder was copied or moved: its group has node {id} at {address}, which does not lead to this \
         broker. To continue a copied or moved group on its own, use `raftmq recover --only-survivor`; to move one \
         member, use `raftmq admin replace`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{net::memory::MemoryNet, raft::peer};

    #[tokio::test]
    async fn a_fenced_node_can_repair_its_log_and_nothing_else() {
        let (net, at) = (MemoryNet::default(), "127.0.0.1:2");
        let mut listener = net.bind(at.parse().unwrap()).await.unwrap();
        tokio::spawn(async move {
            while let Ok(accepted) = listener.accept().await {
                let _ = peer::accept(accepted.stream, &Local::of_test(2)).await;
            }
        });
        let net: Arc<dyn Net> = Arc::new(net);
        let local = Local::of_test(1);
        local.members.fence.close();
        for channel in [
            Channel::Repair,
            Channel::Control,
            Channel::Append,
            Channel::Heartbeat,
            Channel::Forward,
        ] {
            let connected = peer::connect(&net, &local, 2, at, channel).await;
            assert_eq!(connected.is_ok(), channel == Channel::Repair, "{channel:?}");
        }
    }
}
