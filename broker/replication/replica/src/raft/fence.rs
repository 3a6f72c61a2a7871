//! Keeps a node that runs on a copy of a member's disk away from that member's group (raft:I6).
//!
//! A copy has the member's id, incarnation and list of peers; only the address tells the two apart. So a node that
//! starts neither asks for votes, nor sends its log, nor forwards requests, until it has one of these proofs that its
//! address in the membership leads to this process:
//!
//! - It dials that address and reaches itself.
//! - Its configuration names the same address, no twin answers there, and another node connects to it. Some networks
//!   do not route a machine's public address back to it, so a node that is in doubt greets its peers.
//! - An elected leader connects to it.
//!
//! The address in the membership may change meanwhile: a master and its slaves put their new ones there.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{runtime::Handle, sync::watch, time::sleep};

use super::{
    Consensus,
    peer::Local,
    visit::{Visitor, see},
    wire::{ANY_NODE, Channel, Hello},
};
use crate::{config::RaftConfig, host::random_number, net::Net};

/// Pause before this node's own address is dialed again.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// Where a node is, compared to its address in the membership. The fields hold that address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// The address leads to this process.
    Confirmed,
    /// The configuration names the address, but nobody has reached this process there.
    Unreached(String),
    /// The configuration names the address, but another process with the same disk answers there.
    Duplicate(String),
    /// The configuration names another address.
    Moved(String),
}

/// Whether this node may connect to its peers; open while there is no doubt.
#[derive(Debug, Default)]
pub(crate) struct Fence(watch::Sender<Option<Doubt>>);

/// The state of a node that has not been reached at its address yet.
#[derive(Debug, Default)]
struct Doubt {
    /// The random node id by which this process recognizes its own hello.
    nonce: u64,
    /// The result of the last probe.
    location: Option<Location>,
    /// Whether the group has a single voter, and so no elections.
    has_master: bool,
    /// Whether another node has connected, and whether that was a leader.
    is_dialed: bool,
    is_led: bool,
}

impl Doubt {
    fn is_resolved(&self) -> bool {
        let is_reached = self.is_dialed && matches!(self.location, Some(Location::Unreached(_)));
        // A slave that has moved with its master still knows the old address of that master.
        is_reached || self.is_led && !self.has_master
    }
}

impl Fence {
    fn update(&self, change: impl FnOnce(&mut Doubt)) {
        self.0.send_modify(|doubt| {
            doubt.take_if(|doubt| {
                change(doubt);
                doubt.is_resolved()
            });
        });
    }

    fn nonce(&self) -> Option<u64> {
        self.0.borrow().as_ref().map(|doubt| doubt.nonce)
    }

    /// Closes the fence until [`start`] has decided. Call it before Raft starts.
    pub(super) fn close(&self) {
        self.0.send_replace(Some(Doubt {
            nonce: random_number(),
            ..Doubt::default()
        }));
    }

    /// Returns whether this node may be a copy.
    pub(super) fn is_closed(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Returns whether this node must not open a connection of this kind.
    pub(super) fn blocks(&self, channel: Channel) -> bool {
        self.0.borrow().as_ref().is_some_and(|doubt| match channel {
            // A repair only reads, and Raft may need one before it knows the address to check.
            Channel::Repair => false,
            // A slave asks to join on this channel.
            Channel::Forward => !doubt.has_master,
            Channel::Control | Channel::Append | Channel::Heartbeat => true,
        })
    }

    /// Returns the cause and the next step if this node stays out of a group that elects its leader.
    pub(super) fn reason(&self) -> Option<String> {
        let doubt = self.0.borrow();
        let doubt = doubt.as_ref().filter(|doubt| !doubt.has_master)?;
        match doubt.location.as_ref()? {
            Location::Confirmed => None,
            Location::Unreached(address) => Some(format!(
                "has not been reached at its address {address}: start the other brokers, and check that the address \
                 leads here. A copy of a broker needs its own addresses in dLegerPeers"
            )),
            Location::Duplicate(address) | Location::Moved(address) => Some(format!(
                "this data folder was copied or moved: its group has this node at {address}, which does not lead to \
                 this broker. With the new addresses in dLegerPeers, `raftmq recover --only-survivor` makes a copy of \
                 a group independent, and `raftmq admin add` takes one moved member back"
            )),
        }
    }

    /// Opens the fence for good if an accepted hello proves that the member's address leads here.
    pub(super) fn observe(&self, hello: &Hello) {
        if hello.to == ANY_NODE && Some(hello.from) == self.nonce() {
            self.0.send_replace(None);
        }
        self.update(|doubt| {
            doubt.is_dialed = true;
            doubt.is_led |= matches!(hello.channel, Channel::Append | Channel::Heartbeat);
        });
    }
}

impl Consensus {
    /// Returns where this node is. Right after the start, that takes up to a second.
    pub async fn location(&self) -> Location {
        let known = |doubt: &Option<Doubt>| match doubt {
            Some(doubt) => doubt.location.clone(),
            None => Some(Location::Confirmed),
        };
        let mut doubt = self.local.members.fence.0.subscribe();
        let doubt = doubt.wait_for(|doubt| known(doubt).is_some()).await;
        let location = doubt.ok().and_then(|doubt| known(&doubt));
        location.expect("the fence lives as long as `self`")
    }
}

/// Starts checking this node's address. The membership must be known.
pub(super) fn start(runtime: &Handle, net: &Arc<dyn Net>, local: &Local, config: &RaftConfig) {
    let Some(address) = local.members.address(local.id) else {
        // A new node has no address to compare with.
        local.members.fence.0.send_replace(None);
        return;
    };
    let has_master = local.members.parts().0.len() == 1;
    (local.members.fence).update(|doubt| doubt.has_master = has_master);
    let configured = config.self_peer().map(|own| own.address.clone());
    runtime.spawn(probe(Arc::clone(net), local.clone(), address, configured));
}

async fn probe(net: Arc<dyn Net>, local: Local, mut address: String, configured: Option<String>) {
    let (members, mut logged) = (&local.members, None);
    while let Some(node_id) = members.fence.nonce() {
        let visitor = Visitor {
            cluster: &local.cluster,
            group: &local.group,
            node_id,
        };
        // If the hello arrives here, the fence is open before the answer is sent.
        let seen = see(&net, visitor, &address).await;
        let location = if configured.as_ref() != Some(&address) {
            Location::Moved(address.clone())
        } else if seen.is_ok_and(|seen| seen.incarnation == local.incarnation) {
            Location::Duplicate(address.clone())
        } else {
            Location::Unreached(address.clone())
        };
        let greets = matches!(location, Location::Unreached(_));
        let has_master = members.parts().0.len() == 1;
        members.fence.update(|doubt| {
            doubt.location = Some(location);
            doubt.has_master = has_master;
        });
        let reason = members.fence.reason();
        if let Some(text) = reason.as_ref().filter(|_| reason != logged) {
            tracing::warn!("{text}");
        }
        logged = reason;
        if greets {
            let peers = members.addresses();
            let peers = peers.iter().filter(|(id, _)| *id != local.id);
            join_all(peers.map(|(_, peer)| see(&net, visitor, peer))).await;
        }
        sleep(PROBE_PAUSE).await;
        address = members.address(local.id).unwrap_or(address);
    }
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
