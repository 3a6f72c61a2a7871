//! Detects clients that are connected to the wrong broker. A client that looks for the leader stays with the
//! node that led when it connected, because a TCP connection survives when the leader's address moves. So the
//! broker ends such connections itself (`farewell.rs`).

use std::{future::pending, sync::Arc, time::Duration};

use raftmq_host::process::random_number;
use raftmq_peers::broker::Broker;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Connection;

/// How long another member must have led. kube-proxy needs up to a second to route clients there.
const SETTLED: Duration = Duration::from_secs(2);
/// Clients are moved over this time, to spread the load: ten thousand are a thousand per second.
const SPREAD: Duration = Duration::from_secs(10);
/// Upper limit of that time for clients that connect although another member has long been the leader. What
/// directs them here is out of date, and they would only come back.
const SPREAD_MAX: Duration = Duration::from_secs(300);
/// How long a relayed connection stays. It only costs an extra hop.
const RELAYED: Duration = Duration::from_secs(20);

/// How long the clients of such a connection count as connected after its end. The other consumers of their
/// groups must not take their queues before the leader has heard of them.
const REMEMBERED: Duration = Duration::from_secs(15);

/// Since when another member leads, as far as this one knows, or this one leads without a quorum.
pub(super) type Elsewhere = Option<Instant>;

/// Returns when a client is connected to the wrong broker. `elsewhere` is set only for clients that look for
/// the leader.
pub(super) async fn until_misplaced(
    broker: &Broker,
    connection: &Connection,
    elsewhere: Option<watch::Receiver<Elsewhere>>,
) {
    let accepted = Instant::now();
    sleep(SETTLED).await;
    if connection.farewell.is_relayed() {
        return sleep(RELAYED + part_of(SPREAD)).await;
    }
    let Some(mut elsewhere) = elsewhere else {
        return pending().await;
    };
    loop {
        let known = elsewhere.wait_for(Option::is_some).await;
        let Some(since) = known.ok().and_then(|known| *known) else {
            return pending().await;
        };
        let late = accepted.saturating_duration_since(since);
        let stay = SETTLED + part_of(late.clamp(SPREAD, SPREAD_MAX));
        match timeout(stay, elsewhere.changed()).await {
            // The same node still leads, and is alive.
            Err(_) if broker.consensus().hears_leader() => return,
            Ok(Err(_)) => return pending().await,
            Err(_) | Ok(Ok(())) => {}
        }
    }
}

/// Returns a random part of a duration.
fn part_of(time: Duration) -> Duration {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(random_number() % ms.max(1))
}

/// Removes the clients of a connection that this broker ended, after a delay.
pub(super) fn forget_later(broker: &Arc<Broker>, connection: u64) {
    let broker = Arc::downgrade(broker);
    tokio::spawn(async move {
        sleep(REMEMBERED).await;
        if let Some(broker) = broker.upgrade() {
            broker.services.clients.channel_closed(connection);
        }
    });
}
