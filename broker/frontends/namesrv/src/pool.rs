//! Keeps connections to name servers open between lookups.
//!
//! A closed connection blocks its port for a minute, so one for each lookup would use up the ports of a broker with
//! thousands of topics. There are never more connections here than there were lookups at one time.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::net::Net;
use raftmq_remoting::RemotingCommand;
use tokio::time::Instant;

use crate::link::{Link, LinkError};

/// Idle time after which a connection is not used again. Longer than the 5 s after which routes are renewed, and short
/// enough that no firewall has forgotten the connection.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Idle connections, the most recently used one last.
#[derive(Debug, Default)]
pub(crate) struct Pool(Mutex<Vec<Idle>>);

#[derive(Debug)]
struct Idle {
    address: String,
    since: Instant,
    link: Link<()>,
}

/// Closes the idle connections to an address when it is dropped, unless the address was taken out. If one of them gets
/// no response, the machine may be gone, and each of the others would cost another lookup.
struct Doubt<'a> {
    pool: &'a Pool,
    address: Option<&'a str>,
}

impl Drop for Doubt<'_> {
    fn drop(&mut self) {
        if let Some(address) = self.address {
            self.pool.idle().retain(|idle| idle.address != address);
        }
    }
}

impl Pool {
    /// Sends a request that may be repeated, and returns its response.
    pub(crate) async fn ask(
        &self,
        net: &dyn Net,
        address: &str,
        request: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, LinkError> {
        if let Some(mut link) = self.take(address) {
            let mut doubt = Doubt {
                pool: self,
                address: Some(address),
            };
            match link.call(request.clone(), timeout).await {
                Ok(answer) => {
                    doubt.address = None;
                    self.put(address, link);
                    return Ok(answer);
                }
                Err(error) if error.is_timeout() => return Err(error),
                // The server has closed it meanwhile, perhaps for a restart.
                Err(_) => {}
            }
        }
        let mut link = Link::new(net.connect(address).await?);
        let answer = link.call(request, timeout).await?;
        self.put(address, link);
        Ok(answer)
    }

    fn take(&self, address: &str) -> Option<Link<()>> {
        let mut idle = self.idle();
        let expired = idle.partition_point(|idle| idle.since.elapsed() > IDLE_MAX);
        idle.drain(..expired);
        let at = idle.iter().rposition(|idle| idle.address == address)?;
        Some(idle.remove(at).link)
    }

    fn put(&self, address: &str, link: Link<()>) {
        self.idle().push(Idle {
            address: address.to_owned(),
            since: Instant::now(),
            link,
        });
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.0.lock()
    }
}
