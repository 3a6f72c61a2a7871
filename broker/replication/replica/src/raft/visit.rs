//! Asks a node of which only the address is known: a slave looks for its master this way, and a master for
//! a node that may have taken its place.

use std::{io, sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{
    peer::greet,
    wire::{ANY_NODE, Channel, Hello, WIRE_VERSION},
};
use crate::net::Net;

/// Longest wait for the answer, connecting included. A healthy node needs a round trip.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Identity of the node that asks: cluster, group and node id.
#[derive(Clone, Copy, Debug)]
pub struct Visitor<'a> {
    /// `brokerClusterName`.
    pub cluster: &'a str,
    /// The Raft group.
    pub group: &'a str,
    /// Id of the node that asks.
    pub node_id: u64,
}

/// What a node tells at its Raft port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Incarnation of its data folder; empty = its release has none.
    pub incarnation: String,
    /// Formation id of its log, see `State::formation`; `None` = it has none, or does not know it yet.
    pub formation: Option<String>,
    /// Why it does not belong to the group that was asked for; `None` = it does.
    pub refusal: Option<String>,
}

/// Asks the node at `address` which log it has. Changes nothing on either side.
///
/// # Errors
/// When no node answers there.
pub async fn see(
    net: &Arc<dyn Net>,
    visitor: Visitor<'_>,
    address: &str,
) -> Result<Seen, io::Error> {
    let hello = Hello {
        version: WIRE_VERSION,
        cluster: visitor.cluster.to_owned(),
        group: visitor.group.to_owned(),
        from: visitor.node_id,
        to: ANY_NODE,
        // On this channel, a peer is checked as a member only when it requests something.
        channel: Channel::Control,
        // Only a hello with an incarnation gets an answer with all fields.
        incarnation: "visitor".to_owned(),
        expects: String::new(),
        address: String::new(),
        level: 0,
        formation: None,
        first_entry: None,
        nonce: String::new(),
    };
    let (_, answer) = timeout(ANSWER_TIMEOUT, greet(net, address, &hello)).await??;
    Ok(Seen {
        incarnation: answer.incarnation,
        formation: answer.formation.filter(|known| !known.is_empty()),
        refusal: Some(answer.refusal).filter(|reason| !reason.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        net::memory::MemoryNet,
        raft::peer::{self, Local},
    };

    #[tokio::test]
    async fn a_node_tells_whoever_asks_where_its_log_began() {
        let net = MemoryNet::default();
        let mut listener = net.bind("127.0.0.1:2".parse().unwrap()).await.unwrap();
        let net: Arc<dyn Net> = Arc::new(net);
        let there = Local::of_test(2);
        there.members.set_formation(Some("begin"));
        let serve = tokio::spawn(async move {
            for _ in 0..2 {
                let accepted = listener.accept().await.unwrap();
                let _ = peer::accept(accepted.stream, &there).await;
            }
        });
        let ask = |group| {
            let visitor = Visitor {
                cluster: "c",
                group,
                node_id: 1,
            };
            see(&net, visitor, "127.0.0.1:2")
        };
        let seen = ask("g").await.unwrap();
        assert_eq!(
            (seen.formation.as_deref(), seen.refusal),
            (Some("begin"), None)
        );
        assert_eq!(seen.incarnation, "disk-2");
        let refused = ask("other").await.unwrap().refusal.unwrap();
        assert!(
            refused.contains("this is group g of cluster c"),
            "{refused}"
        );
        serve.await.unwrap();
    }
}
