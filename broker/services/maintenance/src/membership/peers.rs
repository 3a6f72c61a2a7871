//! What members ask each other about who belongs to the group, and who leads it.

use std::{fmt::Debug, io, time::Duration};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{
    ClockReading, LogDigest, ReadDigest,
    ha::{Candidate, HandedOver, Joined, Newcomer, Successor, TurnResponse},
};

/// What decides how well a voter would lead.
#[derive(Clone, Copy, Debug)]
pub struct Condition {
    pub is_ready: bool,
    pub is_disk_full: bool,
    /// Length of its log.
    pub log_bytes: u64,
}

/// Reaches other members, by node id or by Raft address.
pub trait MemberPeers: Debug + Send + Sync {
    /// Returns the condition of a member; `None` if it does not tell in time.
    fn condition(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<Condition>>;

    /// Returns the time at a member; `None` if it does not tell in time.
    fn clock(&self, member: u64, deadline: Instant) -> BoxFuture<'_, Option<ClockReading>>;

    /// Returns a digest of a member's log; `None` if it does not tell in time.
    fn digest(
        &self,
        member: u64,
        asked: ReadDigest,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<LogDigest>>;

    /// Asks a master to take this slave in. `None` if its release does not know the question.
    fn join<'a>(
        &'a self,
        address: &'a str,
        newcomer: &'a Newcomer,
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Option<Joined>>>;

    /// Asks a master to hand over to this slave. `None` if its release does not know the question.
    fn hand_over<'a>(
        &'a self,
        address: &'a str,
        successor: &'a Successor,
        limit: Duration,
    ) -> BoxFuture<'a, io::Result<Option<HandedOver>>>;

    /// Asks another slave for the turn. `None` if it is gone, or its release does not know the question.
    fn turn<'a>(
        &'a self,
        address: &'a str,
        candidate: &'a Candidate,
        limit: Duration,
    ) -> BoxFuture<'a, Option<TurnResponse>>;
}
