//! A second source of addresses beside DNS: the file that `RAFTMQ_HOSTS_FILE` names, in the format of `/etc/hosts`.
//!
//! Either source may be out of date: DNS is cached, and whoever writes the file may be down. So the file comes first
//! for a while after each change, and DNS at other times; the other source is tried if the first leads nowhere.

use std::{
    env, io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    pin::pin,
    time::Duration,
};

use tokio::time::{sleep, timeout};

use super::{RESOLVER, TcpStream, connect_first};
use crate::process::blocking;

/// How long a changed file comes first: twice the usual lifetime of cached answers, as there may be two caches.
const RECENT: Duration = Duration::from_secs(60);
/// Head start of the first source. A vote must arrive within about 200 ms, the connection included.
const HEAD_START: Duration = Duration::from_millis(75);
/// Interval at which the file is read again while a connection is not answered.
const READ_AGAIN: Duration = Duration::from_millis(100);
/// Wait for DNS about a name that the file lacks. It ends before the timeout of the connection, which names no cause.
const UNLISTED_LOOKUP: Duration = Duration::from_millis(2_500);

/// Neither DNS nor the file knows a name; has the error of DNS.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Absent(io::Error);

/// Returns whether a connection failed because its host does not exist at present, according to both DNS and the hosts
/// file. Always false without such a file, where the name may as well be misspelt.
#[must_use]
pub fn is_absent_host(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(inner) if inner.is::<Absent>())
}

/// Returns whether the hosts file has the domain of this `host:port`, but not the host. On Kubernetes, that is a Service and a
/// pod that is gone.
pub async fn is_unlisted_host(address: &str) -> bool {
    let Some(HostsFile(path)) = HostsFile::for_address(address) else {
        return false;
    };
    let text = blocking(move || std::fs::read_to_string(path)).await;
    lacks_host_of_its_domain(&text.ok().and_then(Result::ok).unwrap_or_default(), address)
}

fn lacks_host_of_its_domain(text: &str, address: &str) -> bool {
    let has = |address| addresses_in(text, address).is_some_and(|found| !found.is_empty());
    !has(address)
        && address
            .split_once('.')
            .is_some_and(|(_, domain)| has(domain))
}

/// What the file says about a name.
#[derive(Debug, Default)]
struct Listed {
    addresses: Vec<SocketAddr>,
    is_recent: bool,
}

#[derive(Debug)]
pub(super) struct HostsFile(PathBuf);

impl HostsFile {
    /// Returns the file of this process, if it has one and `address` needs to be resolved.
    pub(super) fn for_address(address: &str) -> Option<Self> {
        let path = env::var_os("RAFTMQ_HOSTS_FILE").filter(|path| !path.is_empty())?;
        address
            .parse::<SocketAddr>()
            .is_err()
            .then(|| Self(path.into()))
    }

    /// Connects to `host:port`, and starts over when the file gives it another address.
    pub(super) async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        loop {
            let listed = self.read(address).await;
            tokio::select! {
                biased;
                connected = connect_either(address, &listed) => return connected,
                () = self.changed(address, &listed) => {}
            }
        }
    }

    /// Returns the addresses of `host:port` from the first source that has any.
    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let listed = self.read(address).await;
        match (listed.addresses.is_empty(), listed.is_recent) {
            (true, _) => RESOLVER.resolve(address).await,
            (false, true) => Ok(listed.addresses),
            (false, false) => {
                prefer(RESOLVER.resolve(address), async { Ok(listed.addresses) }).await
            }
        }
    }

    async fn changed(&self, address: &str, before: &Listed) {
        loop {
            sleep(READ_AGAIN).await;
            if self.read(address).await.addresses != before.addresses {
                return;
            }
        }
    }

    /// A file that cannot be read lists nothing: it may not have been written yet.
    async fn read(&self, address: &str) -> Listed {
        let (path, address) = (self.0.clone(), address.to_owned());
        let read = move || {
            let file = std::fs::File::open(path).ok()?;
            let age = file.metadata().ok()?.modified().ok()?.elapsed();
            Some(Listed {
                addresses: addresses_in(&io::read_to_string(file).ok()?, &address)?,
                is_recent: age.unwrap_or_default() < RECENT,
            })
        };
        blocking(read).await.ok().flatten().unwrap_or_default()
    }
}

fn addresses_in(text: &str, address: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let found = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let ip: IpAddr = words.next()?.parse().ok()?;
        words
            .any(|name| name.eq_ignore_ascii_case(host))
            .then_some(SocketAddr::new(ip, port))
    });
    Some(found.collect())
}

async fn connect_either(address: &str, listed: &Listed) -> io::Result<TcpStream> {
    if listed.addresses.is_empty() {
        let found = timeout(UNLISTED_LOOKUP, RESOLVER.resolve(address)).await;
        let late = || {
            io::Error::new(
                io::ErrorKind::TimedOut,
                format!("resolve {address}: no answer"),
            )
        };
        let found = found.unwrap_or_else(|_| Err(late()));
        let found = found.map_err(|error| io::Error::new(error.kind(), Absent(error)))?;
        return connect_first(address, found).await;
    }
    let by_file = connect_first(address, listed.addresses.clone());
    let by_dns = async { connect_first(address, RESOLVER.resolve(address).await?).await };
    match listed.is_recent {
        true => prefer(by_file, by_dns).await,
        false => prefer(by_dns, by_file).await,
    }
}

/// Tries `second` if `first` is late or fails. A refusal of `first` is final, because that is how the members of a
/// group learn at once that their leader has died.
async fn prefer<T>(
    first: impl Future<Output = io::Result<T>>,
    second: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let ended = match timeout(HEAD_START, &mut first).await {
        Ok(ended) => ended,
        Err(_) => tokio::select! {
            biased;
            ended = &mut first => ended,
            other = &mut second => return match other {
                Ok(found) => Ok(found),
                Err(_) => first.await,
            },
        },
    };
    match ended {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => second.await,
        ended => ended,
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, NotFound, TimedOut};

    use super::*;

    #[test]
    fn a_name_has_the_addresses_of_all_its_lines() {
        let text = "10.0.0.1 a all\nfd00::2\tB all # a\nnonsense a\n\n";
        let of = |address| format!("{:?}", addresses_in(text, address).unwrap());
        assert_eq!(of("a:1"), "[10.0.0.1:1]");
        assert_eq!(of("b:2"), "[[fd00::2]:2]");
        assert_eq!(of("all:3"), "[10.0.0.1:3, [fd00::2]:3]");
        assert_eq!(of("al:4"), "[]");
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_source_counts_only_if_the_first_leads_nowhere() {
        let after = |ms, result: Result<u8, io::ErrorKind>| async move {
            sleep(Duration::from_millis(ms)).await;
            result.map_err(io::Error::from)
        };
        for (ms, first, second, expected) in [
            (10, Ok(1), Ok(2), Ok(1)),
            (10, Err(ConnectionRefused), Ok(2), Err(ConnectionRefused)),
            (10, Err(NotFound), Ok(2), Ok(2)),
            (3_000, Err(TimedOut), Ok(2), Ok(2)),
            (3_000, Ok(1), Ok(2), Ok(2)),
            (3_000, Ok(1), Err(ConnectionRefused), Ok(1)),
        ] {
            let found = prefer(after(ms, first), after(1, second)).await;
            assert_eq!(found.map_err(|error| error.kind()), expected);
        }
    }

    #[test]
    fn only_a_host_in_a_listed_domain_is_known_to_be_gone() {
        let text = "10.0.0.1 a-0.peers.ns.svc peers.ns.svc\n";
        assert!(lacks_host_of_its_domain(text, "a-1.peers.ns.svc:9876"));
        assert!(!lacks_host_of_its_domain(text, "a-0.peers.ns.svc:9876"));
        assert!(!lacks_host_of_its_domain(text, "names.example:9876"));
        assert!(!lacks_host_of_its_domain("", "a-1.peers.ns.svc:9876"));
    }
}
