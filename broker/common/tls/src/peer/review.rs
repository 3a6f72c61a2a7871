//! Keeps the open links in line with the mode, the files and the time.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use raftmq_config::TlsMode;
use tokio::time::sleep;

use super::{
    PeerTls,
    accept::NOT_TLS,
    dial::STAYS_PLAIN,
    link::{Link, Origin},
    locked,
};

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

impl PeerTls {
    pub(super) async fn review_links(&self) {
        loop {
            self.review();
            sleep(REVIEW_INTERVAL).await;
        }
    }

    fn links(&self) -> Vec<Arc<Link>> {
        locked(&self.links)
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    fn review(&self) {
        let mut links = self.links();
        links.retain(|link| !link.close_if_due());
        let (mode, current) = (self.mode(), self.identity.current());
        for link in links.iter().filter(|link| !link.is_retired()) {
            let verdict = match (&link.chain, &link.origin) {
                (None, _) if mode == TlsMode::Enforcing => Err(NOT_TLS.to_owned()),
                (None, _) => Ok(()),
                (Some(_), Origin::Dialed { .. }) if mode == TlsMode::Disabled => {
                    Err("raftTlsMode=disabled".to_owned())
                }
                // The other side will stop accepting the old certificate, and only this side can switch without a loss.
                (Some(_), Origin::Dialed { identity, .. })
                    if identity.own.cert != current.own.cert =>
                {
                    Err("this broker has a new certificate".to_owned())
                }
                (Some(chain), _) => current.verify(chain),
            };
            if let Err(reason) = verdict {
                tracing::info!(peer = %link.address, "ending a connection with a member: {reason}");
                link.retire();
            }
        }
        for (transport, is_tls) in [("plain", false), ("tls", true)] {
            let count = links
                .iter()
                .map(|link| i64::from(link.chain.is_some() == is_tls));
            let gauges = &self.metrics.peer_tls.connections;
            gauges.with_label_values(&[transport]).set(count.sum());
        }
    }

    /// Replaces plain links once their member speaks TLS, so that none is left when the mode becomes enforcing.
    pub(super) async fn upgrade_links(&self) {
        loop {
            sleep(REVIEW_INTERVAL).await;
            if self.mode() == TlsMode::Permissive {
                let members: BTreeSet<_> = self
                    .links()
                    .iter()
                    .filter_map(|link| plain_target(link))
                    .collect();
                join_all(members.into_iter().map(|member| self.upgrade(member))).await;
            }
        }
    }

    async fn upgrade(&self, member: (String, Option<u64>)) {
        let (address, id) = &member;
        if let Err(error) = self.probe(address, *id).await {
            return self.report.failed(STAYS_PLAIN, address, &error);
        }
        tracing::info!(peer = %address, "moving the connections with a member to TLS");
        for link in self.links() {
            if plain_target(&link).as_ref() == Some(&member) {
                link.retire();
            }
        }
    }
}

/// Returns address and node id of the other side, if this side has dialed it in plain text.
fn plain_target(link: &Link) -> Option<(String, Option<u64>)> {
    match link.origin {
        Origin::Dialed { id, .. } if link.chain.is_none() && !link.is_retired() => {
            Some((link.address.clone(), id))
        }
        _ => None,
    }
}
