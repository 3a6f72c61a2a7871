//! Keeps a group working when a TLS handshake takes longer than Raft waits for an answer, as under a CPU limit.
//!
//! A request that finds no idle connection opens one. With TLS that costs both ends far more than the request, so late
//! answers would cause handshakes, and those more late answers.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::oneshot, time::sleep};

use super::{
    peer::PeerConnection,
    transport::{Dialer, Slot},
    wire::Channel,
};

/// How long a connection that came too late waits for the next request, such as that of the next election.
pub(super) const SPARE_MAX: Duration = Duration::from_secs(3);

/// Control connections that were ready only after their request was given up, by node id and address.
#[derive(Clone, Debug, Default)]
pub(super) struct Spares(Arc<Mutex<BTreeMap<(u64, String), Slot>>>);

impl Spares {
    /// Takes a spare connection, or opens one that becomes a spare if this call is dropped.
    pub(super) async fn connect(&self, dialer: &Dialer) -> Result<PeerConnection, io::Error> {
        let spare = self.lock().remove(&dialer.peer());
        if let Some(connection) = spare.and_then(|slot| dialer.take(&slot)) {
            return Ok(connection);
        }
        let (sender, receiver) = oneshot::channel();
        let (spares, dialer) = (self.clone(), dialer.clone());
        tokio::spawn(async move {
            let connected = dialer.connect(Channel::Control).await;
            let peer = dialer.peer();
            drop(dialer);
            if let Err(Ok(late)) = sender.send(connected) {
                spares.keep(peer, late).await;
            }
        });
        receiver.await.map_err(io::Error::other)?
    }

    async fn keep(&self, peer: (u64, String), connection: PeerConnection) {
        let slot = Arc::new(Mutex::new(Some(connection)));
        self.lock().insert(peer, Arc::clone(&slot));
        sleep(SPARE_MAX).await;
        self.lock().retain(|_, kept| !Arc::ptr_eq(kept, &slot));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, String), Slot>> {
        self.0.lock()
    }
}
