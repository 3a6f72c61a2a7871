//! Keeps guests, the connections on which no user has signed a request yet, from locking out others.
//!
//! A stranger looks like a client that has just connected, and stock clients may stay silent for long. So no guest is
//! refused or timed out. Instead, when connections run short, the oldest guest of the address that has the most is
//! evicted. [`memory`] does the same for the memory budget.

mod memory;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::memory::GuestMemory;
use crate::{
    budget::{Account, NoRoom, SHARE_BYTES},
    limits::CONNECTIONS_MAX,
    usage::{files_for_clients, open_files_max},
};

/// Guests that may stay however many users are connected, so that new clients have time for their first request.
const GUESTS_MIN: usize = 64;

/// The guests of one server.
pub struct Lobby {
    is_enforced: Box<dyn Fn() -> bool + Send + Sync>,
    /// Replaces the capacity of a client port.
    capacity: Option<usize>,
    guests: Mutex<Guests>,
    memory: GuestMemory,
}

impl fmt::Debug for Lobby {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Lobby").finish_non_exhaustive()
    }
}

impl Lobby {
    /// Creates the lobby of a server with this memory budget. It limits nobody unless `is_enforced`.
    pub fn new(
        budget_bytes: u64,
        is_enforced: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            is_enforced: Box::new(is_enforced),
            capacity: None,
            guests: Mutex::default(),
            memory: GuestMemory::new(usize::try_from(budget_bytes / 2).unwrap_or(usize::MAX)),
        })
    }

    /// Creates the lobby of a server without a memory budget, which evicts guests above `capacity` connections.
    pub fn with_capacity(
        capacity: usize,
        is_enforced: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            is_enforced: Box::new(is_enforced),
            capacity: Some(capacity),
            guests: Mutex::default(),
            memory: GuestMemory::new(0),
        })
    }

    /// Adds a new connection, and evicts guests if there are too many.
    pub fn enter(self: &Arc<Self>, address: IpAddr) -> Arc<Pass> {
        self.make_room();
        let (source, evicted) = (source_of(address), Arc::<Notify>::default());
        let mut guests = self.guests();
        guests.last_id += 1;
        let id = guests.last_id;
        guests.change(source, |of_source| {
            of_source.insert(id, Arc::clone(&evicted))
        });
        Arc::new(Pass {
            lobby: Arc::clone(self),
            id,
            source,
            is_signed_in: AtomicBool::new(false),
            signed_in: Notify::new(),
            evicted,
        })
    }

    /// Evicts guests until there is room for another connection. A listener that is full calls this too, because it
    /// may have filled up before authentication was enforced.
    pub fn make_room(&self) {
        if !(self.is_enforced)() {
            return;
        }
        let (capacity, mut guests) = (self.capacity.unwrap_or_else(capacity), self.guests());
        let most = capacity.saturating_sub(guests.signed_in).max(GUESTS_MIN);
        while guests.count >= most
            && let Some(&(_, _, source)) = guests.ranking.first()
        {
            guests.evict(source);
        }
    }

    fn is_full_of_users(&self) -> bool {
        self.capacity
            .is_some_and(|capacity| self.guests().signed_in + GUESTS_MIN >= capacity)
    }

    fn guests(&self) -> MutexGuard<'_, Guests> {
        self.guests.lock()
    }
}

/// Returns the number of connections, those of users included, above which guests are evicted.
fn capacity() -> usize {
    // A broker and its name server each have a lobby, and share the open files with the log.
    let files = usize::try_from(files_for_clients(open_files_max()) / 3).unwrap_or(usize::MAX);
    // Below the limit of a listener, because an evicted connection takes a moment to close.
    files.min(CONNECTIONS_MAX / 10 * 9)
}

/// Returns what counts as one address. A host with IPv6 can choose among all addresses of its /64 network.
pub fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// The signals that evict the guests of one source, by id, and so the oldest first.
type OfSource = BTreeMap<u64, Arc<Notify>>;

#[derive(Default)]
struct Guests {
    by_source: BTreeMap<IpAddr, OfSource>,
    /// Each source with its number of guests and its oldest one. The first loses a guest next.
    ranking: BTreeSet<(Reverse<usize>, u64, IpAddr)>,
    count: usize,
    /// Connections that are guests no longer.
    signed_in: usize,
    last_id: u64,
}

impl Guests {
    /// Changes the guests of a source, and keeps the ranking and the count in step.
    fn change<T>(&mut self, source: IpAddr, change: impl FnOnce(&mut OfSource) -> T) -> T {
        let rank =
            |guests: &OfSource| Some((Reverse(guests.len()), *guests.keys().next()?, source));
        let mut guests = self.by_source.remove(&source).unwrap_or_default();
        if let Some(before) = rank(&guests) {
            self.ranking.remove(&before);
        }
        self.count -= guests.len();
        let result = change(&mut guests);
        self.count += guests.len();
        if let Some(after) = rank(&guests) {
            self.ranking.insert(after);
            self.by_source.insert(source, guests);
        }
        result
    }

    fn evict(&mut self, source: IpAddr) -> bool {
        let oldest = self.change(source, OfSource::pop_first);
        oldest
            .inspect(|(_, evicted)| evicted.notify_one())
            .is_some()
    }
}

/// Counts a connection until it is dropped.
#[derive(Debug)]
pub struct Pass {
    lobby: Arc<Lobby>,
    id: u64,
    source: IpAddr,
    is_signed_in: AtomicBool,
    signed_in: Notify,
    evicted: Arc<Notify>,
}

impl Pass {
    /// Notes that the client has proved who it is. The connection is not evicted from now on, unless users have
    /// filled the fixed capacity of their lobby.
    pub fn sign_in(&self) {
        if self.is_signed_in.load(Ordering::Relaxed)
            || self.lobby.is_full_of_users()
            || self.is_signed_in.swap(true, Ordering::Relaxed)
        {
            return;
        }
        self.release();
        let mut guests = self.lobby.guests();
        guests.change(self.source, |of_source| of_source.remove(&self.id));
        guests.signed_in += 1;
        self.signed_in.notify_one();
    }

    /// Whether the limits for guests apply to this connection.
    pub fn is_guest(&self) -> bool {
        !self.is_signed_in.load(Ordering::Relaxed) && (self.lobby.is_enforced)()
    }

    /// Evicts an older guest of an address in favour of this one, and returns whether there was one.
    pub fn displace(&self, address: IpAddr) -> bool {
        let (source, is_enforced) = (source_of(address), (self.lobby.is_enforced)());
        let mut guests = self.lobby.guests();
        let oldest = guests
            .by_source
            .get(&source)
            .and_then(|of_source| of_source.keys().next());
        is_enforced && oldest.is_some_and(|oldest| *oldest < self.id) && guests.evict(source)
    }

    /// Runs the task of a connection. Drops it and returns `None` if the connection is evicted.
    pub async fn unless_evicted<T>(
        pass: Option<&Self>,
        serving: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let Some(pass) = pass else {
            return Some(serving.await);
        };
        tokio::select! {
            biased;
            served = serving => Some(served),
            () = pass.evicted.notified() => None,
        }
    }

    /// Waits a short time until the connection may hold `bytes` in all. A guest calls this before it takes memory
    /// from its account.
    pub async fn reserve(&self, bytes: usize) -> Result<(), NoRoom> {
        if bytes <= SHARE_BYTES || !self.is_guest() {
            return Ok(());
        }
        let crowd = self
            .lobby
            .guests()
            .by_source
            .get(&self.source)
            .map(OfSource::len);
        let (memory, crowd) = (&self.lobby.memory, crowd.ok_or(NoRoom::Closed)?);
        Box::pin(memory.reserve(self.id, crowd, bytes - SHARE_BYTES, &self.evicted)).await
    }

    /// Waits until a guest has its last response. With one request at a time, its reservation covers all it holds.
    pub(crate) async fn settle(&self, account: &Account) -> Result<(), NoRoom> {
        tokio::select! {
            biased;
            settled = account.until(|| account.held_bytes() == 0) => settled?,
            () = self.signed_in.notified() => {}
        }
        self.release();
        Ok(())
    }

    fn release(&self) {
        self.lobby.memory.release(self.id);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.release();
        let mut guests = self.lobby.guests();
        guests.change(self.source, |of_source| of_source.remove(&self.id));
        guests.signed_in -= usize::from(self.is_signed_in.load(Ordering::Relaxed));
    }
}
