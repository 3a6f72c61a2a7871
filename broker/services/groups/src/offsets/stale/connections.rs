//! The connections that have pulled from one queue for one group, and which of their offsets are trusted.

use std::{collections::VecDeque, net::SocketAddr};

/// Most connections that are remembered for one consumer group and queue.
const CONNECTIONS_MAX: usize = 64;

/// A redirect to an earlier offset. The client may keep committing its stale offset: Java's lite pull consumer does so
/// until the application takes a new message, while it fetches ahead.
#[derive(Debug)]
struct Rewind {
    from: u64,
    to: u64,
    /// The offset of the last commit that was refused since the redirect.
    suspect: Option<u64>,
}

/// What is known of one connection that pulls.
#[derive(Debug)]
struct Puller {
    address: SocketAddr,
    /// The offset of the last trusted pull; `None` until the connection is verified. `u64::MAX` if the client pulls
    /// from another broker of the Raft group.
    asked: Option<u64>,
    /// The offset at which the last response told the client to continue.
    next: Option<u64>,
    rewind: Option<Rewind>,
}

impl Puller {
    fn trusts(&mut self, offset: u64) -> bool {
        let Some(rewind) = &mut self.rewind else {
            return true;
        };
        let is_new = self.asked.is_some_and(|asked| {
            let has_gone_back = rewind.suspect.is_some_and(|suspect| offset < suspect);
            let is_caught_up = offset == asked || self.next == Some(offset);
            is_caught_up && rewind.suspect != Some(offset) || offset > rewind.from || has_gone_back
        });
        if offset > rewind.to && !is_new {
            rewind.suspect = Some(offset);
            return false;
        }
        self.rewind.take_if(|_| self.asked.is_some());
        true
    }
}

/// Who pulls, and from which offset.
#[derive(Clone, Copy, Debug)]
pub struct PullPosition {
    pub client: SocketAddr,
    pub offset: u64,
    /// Whether another broker has forwarded this pull, and serves the following pulls itself.
    pub is_forwarded: bool,
}

impl PullPosition {
    fn position(self) -> u64 {
        if self.is_forwarded {
            u64::MAX
        } else {
            self.offset
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Connections(VecDeque<Puller>);

impl Connections {
    /// Returns whether a pull comes from a verified connection; `None` if the client is unknown. A client that has
    /// reconnected is recognized because it continues exactly where its old connection stopped.
    pub(super) fn trusts_pull(&mut self, pull: PullPosition) -> Option<bool> {
        let goes_on =
            |connection: &Puller| [connection.asked, connection.next].contains(&Some(pull.offset));
        let own = self
            .0
            .iter()
            .position(|connection| connection.address == pull.client);
        let at = own.or_else(|| self.0.iter().position(goes_on));
        let connection = &mut self.0[at?];
        if connection.asked.is_some() {
            (connection.address, connection.asked) = (pull.client, Some(pull.position()));
        }
        Some(connection.asked.is_some())
    }

    pub(super) fn record_next_offset(&mut self, client: SocketAddr, next: u64) {
        if let Some(connection) = self
            .0
            .iter_mut()
            .find(|connection| connection.address == client)
        {
            connection.next = Some(next);
        }
    }

    /// Records the outcome of an unverified pull: accepted, or redirected to `rewind_to`.
    pub(super) fn record_pull(&mut self, pull: PullPosition, rewind_to: Option<u64>) {
        let known = self
            .0
            .iter()
            .position(|connection| connection.address == pull.client);
        let before = known.and_then(|at| self.0.remove(at)?.rewind);
        let now = rewind_to.map(|to| Rewind {
            from: pull.offset,
            to,
            suspect: None,
        });
        self.0.truncate(CONNECTIONS_MAX - 1);
        self.0.push_front(Puller {
            address: pull.client,
            asked: rewind_to.is_none().then(|| pull.position()),
            next: None,
            rewind: before.or(now),
        });
    }

    /// Returns whether a commit is trusted; `None` if the client is unknown. A commit may arrive on another connection
    /// than the pulls, if the pulls go to another broker or the client uses the VIP channel. The second case is not
    /// allowed for a consumer group that `commits_with_pulls`, which does not need separate commits.
    pub(super) fn trusts_commit(
        &mut self,
        client: SocketAddr,
        offset: u64,
        commits_with_pulls: bool,
    ) -> Option<bool> {
        let is_same_client = |connection: &Puller| {
            let may_be = |asked| asked == u64::MAX || !commits_with_pulls && offset <= asked;
            connection.address.ip() == client.ip() && connection.asked.is_some_and(may_be)
        };
        let own = self
            .0
            .iter()
            .position(|connection| connection.address == client);
        let at = own.or_else(|| self.0.iter().position(is_same_client));
        Some(self.0[at?].trusts(offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pull(port: u16, offset: u64) -> PullPosition {
        PullPosition {
            client: SocketAddr::from(([10, 0, 0, 1], port)),
            offset,
            is_forwarded: false,
        }
    }

    #[test]
    fn a_client_that_was_sent_back_is_believed_when_it_has_moved_on() {
        let (mut connections, client) = (Connections::default(), pull(1, 0).client);
        connections.record_pull(pull(1, 150), Some(10));
        assert_eq!(
            connections.trusts_pull(pull(1, 150)),
            Some(false),
            "the answer may have been lost"
        );
        assert_eq!(connections.trusts_commit(client, 120, false), Some(false));
        connections.record_pull(pull(1, 10), None);
        for fetched in [120, 170] {
            assert_eq!(connections.trusts_pull(pull(1, fetched)), Some(true));
            assert_eq!(connections.trusts_commit(client, 120, false), Some(false));
        }
        assert_eq!(connections.trusts_commit(client, 20, false), Some(true));
        assert_eq!(connections.trusts_commit(client, 120, false), Some(true));
    }

    #[test]
    fn a_client_that_reconnects_goes_on_where_it_was() {
        let mut connections = Connections::default();
        connections.record_pull(pull(1, 10), None);
        connections.record_next_offset(pull(1, 0).client, 42);
        assert_eq!(connections.trusts_pull(pull(2, 41)), None);
        assert_eq!(connections.trusts_pull(pull(2, 42)), Some(true));
    }

    #[test]
    fn another_connection_commits_only_for_a_reader_that_cannot_do_so_on_its_own() {
        let (mut connections, other) = (Connections::default(), pull(2, 0).client);
        connections.record_pull(pull(1, 170), None);
        assert_eq!(connections.trusts_commit(other, 120, false), Some(true));
        assert_eq!(connections.trusts_commit(other, 171, false), None);
        assert_eq!(connections.trusts_commit(other, 120, true), None);
        assert_eq!(
            connections.trusts_commit(SocketAddr::from(([10, 0, 0, 2], 1)), 120, false),
            None
        );
        let is_forwarded = true;
        connections.record_pull(
            PullPosition {
                is_forwarded,
                ..pull(3, 170)
            },
            None,
        );
        assert_eq!(connections.trusts_commit(other, 500, true), Some(true));
    }
}
