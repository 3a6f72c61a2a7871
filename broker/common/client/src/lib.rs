//! A client of RocketMQ's remoting protocol, for the command line and the load generator. It talks to
//! RocketMQ's own servers as well.
//!
//! ```text
//!  Producer, TopicReader ──► Router ──► NameServers ──► Connection ──► name server
//!            │                             ▲
//!            │      Cluster ───────────────┘
//!            ▼         ▼
//!         Connection ──► broker
//! ```
//!
//! [`Cluster`] sends requests to the leader of a broker name and retries them through a failover;
//! [`Producer`] sends and [`TopicReader`] reads in the same way. None of them joins a group: there
//! are no heartbeats, and brokers send no requests to this client. A [`Connector`] adds TLS and signatures.

mod answer;
mod cluster;
mod connection;
mod connector;
#[cfg(test)]
mod fake_server_test;
mod mismatch;
mod name_servers;
mod producer;
mod queue;
mod reader;
mod route;
mod survey;

use std::fmt::Display;
use std::io;

use raftmq_remoting::ResponseCode;

pub use self::answer::{Answered, header_number};
pub use self::cluster::{Cluster, put_topic};
pub use self::connection::Connection;
pub use self::connector::Connector;
pub use self::mismatch::{Mismatch, is_hang_up};
pub use self::name_servers::{NameServers, address_list};
pub use self::producer::{Outgoing, Producer, SendHeader, Sent, is_stored};
pub use self::queue::{Pull, Queue, Start};
pub use self::reader::{Batch, Reading, TopicReader};
pub use self::route::{Access, Place, Router, Target};
pub use self::survey::names_by_server;
pub use self::survey::{Asker, listed_brokers, survey};

/// brokerId of the master. Source: RocketMQ's `MixAll.MASTER_ID`.
pub const MASTER_ID: i64 = 0;

/// A request failed or was refused.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be opened, or it broke.
    #[error("{address}: {source}")]
    Connection {
        /// Address of the server.
        address: String,
        /// Error of the system.
        source: io::Error,
    },
    /// The server accepted a request and did not answer in time.
    #[error("{address}: no answer to request {code} in {millis} ms")]
    NoAnswer {
        /// Address of the server.
        address: String,
        /// Code of the request.
        code: i32,
        /// How long the client waited. Unit: ms.
        millis: u128,
    },
    /// The server refused the request.
    #[error("{address} answered {code}: {remark}")]
    Answer {
        /// Address of the server.
        address: String,
        code: ResponseCode,
        /// Reason given by the server.
        remark: String,
    },
    /// The response does not fit the request.
    #[error("{address}: invalid answer: {reason}")]
    BadAnswer {
        /// Address of the server.
        address: String,
        /// What is wrong.
        reason: String,
    },
    /// No name server answered; the reason of each.
    #[error("no name server answers: {0}")]
    NoNameServer(String),
    /// Brokers have this topic, but none allows clients to read it, or to write to it.
    #[error("no broker allows clients to {access} topic {topic}")]
    Closed { topic: String, access: Access },
    /// No broker that has this topic has a leader now.
    #[error("no broker with a leader has topic {0}")]
    NoLeader(String),
    /// No broker has this queue of the topic.
    #[error("topic {topic} has no queue {queue_id}")]
    NoQueue { topic: String, queue_id: u32 },
    /// No replica of this broker name leads now.
    #[error("broker {0} has no leader at the moment")]
    Leaderless(String),
    /// The name servers know no broker of this name.
    #[error("there is no broker {0}")]
    UnknownBroker(String),
}

impl ClientError {
    /// Creates the error for a response that does not fit its request.
    #[must_use]
    pub fn bad_answer(address: &str, reason: &dyn Display) -> Self {
        Self::BadAnswer {
            address: address.to_owned(),
            reason: reason.to_string(),
        }
    }

    /// Returns the response code of a refusal.
    #[must_use]
    pub fn code(&self) -> Option<ResponseCode> {
        match self {
            Self::Answer { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the TLS settings of client and server do not fit together; see [`Mismatch`].
    #[must_use]
    pub fn is_mismatch(&self) -> bool {
        matches!(self, Self::Connection { source, .. } if Mismatch::of(source).is_some())
    }

    /// Returns whether trying again is useless without other credentials, rights or TLS settings.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.is_mismatch() || self.code() == Some(ResponseCode::NO_PERMISSION)
    }

    /// Returns whether the error may pass in a moment, when another replica leads.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Connection { .. } => !self.is_mismatch(),
            Self::NoAnswer { .. } | Self::NoLeader(_) | Self::Leaderless(_) => true,
            Self::Answer { code, .. } => is_transient(*code),
            Self::BadAnswer { .. }
            | Self::NoNameServer(_)
            | Self::Closed { .. }
            | Self::NoQueue { .. }
            | Self::UnknownBroker(_) => false,
        }
    }
}

/// Returns whether a broker answers with `code` because it does not lead, is too busy or is stopping.
fn is_transient(code: ResponseCode) -> bool {
    matches!(
        code,
        ResponseCode::SYSTEM_BUSY
            | ResponseCode::SERVICE_NOT_AVAILABLE
            | ResponseCode::GO_AWAY
            | ResponseCode::FLOW_CONTROL
    )
}
