//! TLS for the ports and clients of RaftMQ.
//!
//! [`Tls`] is the TLS of a broker or name server, and [`TlsNet`] that of a command. Both are built from [`PemFiles`],
//! which [`Reloading`] follows. A port serves TLS and plain text, and tells them apart with [`Peeked`]. The Raft port
//! has its own rules, in [`peer`].

mod algorithms;
mod client;
mod error;
mod interruptible;
pub mod issue;
mod outgoing;
mod peeked;
pub mod peer;
mod pem;
mod process;
mod reloading;
mod server;
mod verify;

use std::time::Duration;

pub(crate) use self::{algorithms::provider, reloading::Reloading};
pub use self::{
    client::{ClientOptions, TlsNet},
    error::TlsError,
    interruptible::Interruptible,
    peeked::{Peeked, Transport},
    pem::{Material, PemFile, PemFiles, expiry_of, fuzz_pem, fuzz_pem_example},
    process::{Admitted, Protocol, Tls},
};

/// Timeout for a handshake, from its first byte. Source: Netty, and so RocketMQ.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that a broker has to register again when a switch to TLS ends its plain connection. A name server otherwise
/// drops a broker's routes with its connection.
pub const RECONNECT_GRACE: Duration = Duration::from_secs(5);
