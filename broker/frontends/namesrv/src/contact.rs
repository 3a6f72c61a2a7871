//! The connection of a broker to one name server, and the requests in flight on it.

use std::io;

use futures::future::BoxFuture;
use raftmq_host::net::Stream;
use tokio::time::{Instant, sleep_until};

use super::link::{Link, LinkError, LinkEvent};

/// Subject of a request in flight.
#[derive(Debug)]
pub(super) enum Question {
    Register,
    /// A changed topic, with the number of its change.
    Topic(u64),
    Unregister {
        address: String,
    },
}

/// State of the connection to the name server.
pub(super) enum Connection {
    /// Not connected; the next attempt is due at that time.
    Waiting(Instant),
    Connecting(BoxFuture<'static, io::Result<Stream>>),
    Open(Link<Question>),
}

/// An event of the connection.
pub(super) enum Event {
    Due,
    Connected(io::Result<Stream>),
    Link(Result<LinkEvent<Question>, LinkError>),
}

impl Connection {
    /// Waits for the next event. Cancel-safe.
    pub(super) async fn event(&mut self) -> Event {
        match self {
            Self::Waiting(due) => {
                sleep_until(*due).await;
                Event::Due
            }
            Self::Connecting(connecting) => Event::Connected(connecting.await),
            Self::Open(link) => Event::Link(link.event().await),
        }
    }
}
