//! The connections that wait in the accept queues of a broker that hangs. They outlive its process, and their clients have
//! gone on elsewhere long ago. Their sends and commits would then come after newer ones.

use std::{net::TcpListener, os::fd::OwnedFd, time::Duration};

use tokio::time::{sleep, timeout};

/// Two looks in a row that find a connection take less time than the 3 s after which clients give up.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
const LOOK_TIME: Duration = Duration::from_millis(2);
/// More than any accept queue holds.
const CONNECTIONS_MAX: usize = 1 << 17;

/// How many looks in a row have found a connection waiting.
#[derive(Default)]
pub(super) struct Backlog(u32);

#[expect(
    clippy::disallowed_types,
    reason = "a keeper has real sockets, and is never simulated"
)]
async fn has_connection(socket: &TcpListener) -> bool {
    // Only a stream can be asked whether it is readable, without taking anything from it.
    let copy = socket.try_clone().map(OwnedFd::from);
    match copy.and_then(|copy| tokio::net::TcpStream::from_std(copy.into())) {
        Ok(socket) => timeout(LOOK_TIME, socket.readable()).await.is_ok(),
        Err(_) => false,
    }
}

impl Backlog {
    /// Looks once, after a pause.
    pub(super) async fn watch(&mut self, sockets: &[TcpListener]) {
        sleep(LOOK_PAUSE).await;
        for socket in sockets {
            if has_connection(socket).await {
                self.0 = self.0.saturating_add(1);
                return;
            }
        }
        self.0 = 0;
    }

    /// Resets the waiting connections if the broker had stopped accepting them.
    pub(super) fn drop_if_stale(&self, sockets: &[TcpListener]) {
        for socket in sockets.iter().filter(|_| self.0 >= 2) {
            if socket.set_nonblocking(true).is_ok() {
                let waiting = socket
                    .incoming()
                    .take(CONNECTIONS_MAX)
                    .map_while(Result::ok);
                let count = waiting.count();
                tracing::info!(
                    count,
                    "port keeper: dropped the connections that the broker had left waiting"
                );
            }
        }
    }
}
