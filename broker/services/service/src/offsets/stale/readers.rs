//! The connections that have pulled from one queue for one group, and which of their offsets are believed.

use std::{collections::VecDeque, net::SocketAddr};

/// Connections that are remembered.
const CONNECTIONS_MAX: usize = 64;

/// A pull that was sent back. Its client may go on committing what it had before: Java's lite pull consumer does until the
/// application takes a new message, while it fetches ahead.
#[derive(Debug)]
struct SentBack {
    from: u64,
    to: u64,
    /// The last offset that it has committed since.
    suspect: Option<u64>,
}

#[derive(Debug)]
struct Reader {
    address: SocketAddr,
    /// The offset of its last pull in the present history. `u64::MAX` if it pulls at another member.
    asked: Option<u64>,
    /// The offset that the last answer gave it.
    next: Option<u64>,
    sent_back: Option<SentBack>,
}

impl Reader {
    fn believes(&mut self, offset: u64) -> bool {
        let Some(sent_back) = &mut self.sent_back else {
            return true;
        };
        let is_new = self.asked.is_some_and(|asked| {
            let has_gone_back = sent_back.suspect.is_some_and(|suspect| offset < suspect);
            let is_caught_up = offset == asked || self.next == Some(offset);
            is_caught_up && sent_back.suspect != Some(offset)
                || offset > sent_back.from
                || has_gone_back
        });
        if offset > sent_back.to && !is_new {
            sent_back.suspect = Some(offset);
            return false;
        }
        self.sent_back.take_if(|_| self.asked.is_some());
        true
    }
}

/// A pull, as the member that judges it sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) client: SocketAddr,
    pub(crate) offset: u64,
    /// Whether another member has passed it on, and serves the next ones itself.
    pub(crate) is_forwarded: bool,
}

impl Asked {
    fn position(self) -> u64 {
        if self.is_forwarded {
            u64::MAX
        } else {
            self.offset
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Readers(VecDeque<Reader>);

impl Readers {
    /// Returns whether a pull comes from a client that follows the present history. One that has only reconnected goes on
    /// exactly where it was. `None` for a stranger.
    pub(super) fn pulls(&mut self, pull: Asked) -> Option<bool> {
        let goes_on = |reader: &Reader| [reader.asked, reader.next].contains(&Some(pull.offset));
        let own = self
            .0
            .iter()
            .position(|reader| reader.address == pull.client);
        let at = own.or_else(|| self.0.iter().position(goes_on));
        let reader = &mut self.0[at?];
        if reader.asked.is_some() {
            (reader.address, reader.asked) = (pull.client, Some(pull.position()));
        }
        Some(reader.asked.is_some())
    }

    pub(super) fn delivered(&mut self, client: SocketAddr, next: u64) {
        if let Some(reader) = self.0.iter_mut().find(|reader| reader.address == client) {
            reader.next = Some(next);
        }
    }

    /// Notes a pull that was judged: it goes on, or is sent back to `place`.
    pub(super) fn judged(&mut self, pull: Asked, place: Option<u64>) {
        let known = self
            .0
            .iter()
            .position(|reader| reader.address == pull.client);
        let before = known.and_then(|at| self.0.remove(at)?.sent_back);
        let now = place.map(|to| SentBack {
            from: pull.offset,
            to,
            suspect: None,
        });
        self.0.truncate(CONNECTIONS_MAX - 1);
        self.0.push_front(Reader {
            address: pull.client,
            asked: place.is_none().then(|| pull.position()),
            next: None,
            sent_back: before.or(now),
        });
    }

    /// Returns whether a commit is of the present history. It may come on another connection than the pulls: if those go
    /// to another member, or through the VIP channel. A group that `commits_with_pulls` does not depend on the latter.
    pub(super) fn commits(
        &mut self,
        client: SocketAddr,
        offset: u64,
        commits_with_pulls: bool,
    ) -> Option<bool> {
        let is_same_client = |reader: &Reader| {
            let may_be = |asked| asked == u64::MAX || !commits_with_pulls && offset <= asked;
            reader.address.ip() == client.ip() && reader.asked.is_some_and(may_be)
        };
        let own = self.0.iter().position(|reader| reader.address == client);
        let at = own.or_else(|| self.0.iter().position(is_same_client));
        Some(self.0[at?].believes(offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pull(port: u16, offset: u64) -> Asked {
        Asked {
            client: SocketAddr::from(([10, 0, 0, 1], port)),
            offset,
            is_forwarded: false,
        }
    }

    #[test]
    fn a_client_that_was_sent_back_is_believed_when_it_has_moved_on() {
        let (mut readers, client) = (Readers::default(), pull(1, 0).client);
        readers.judged(pull(1, 150), Some(10));
        assert_eq!(
            readers.pulls(pull(1, 150)),
            Some(false),
            "the answer may have been lost"
        );
        assert_eq!(readers.commits(client, 120, false), Some(false));
        readers.judged(pull(1, 10), None);
        for fetched in [120, 170] {
            assert_eq!(readers.pulls(pull(1, fetched)), Some(true));
            assert_eq!(readers.commits(client, 120, false), Some(false));
        }
        assert_eq!(readers.commits(client, 20, false), Some(true));
        assert_eq!(readers.commits(client, 120, false), Some(true));
    }

    #[test]
    fn a_client_that_reconnects_goes_on_where_it_was() {
        let mut readers = Readers::default();
        readers.judged(pull(1, 10), None);
        readers.delivered(pull(1, 0).client, 42);
        assert_eq!(readers.pulls(pull(2, 41)), None);
        assert_eq!(readers.pulls(pull(2, 42)), Some(true));
    }

    #[test]
    fn another_connection_commits_only_for_a_reader_that_cannot_do_so_on_its_own() {
        let (mut readers, other) = (Readers::default(), pull(2, 0).client);
        readers.judged(pull(1, 170), None);
        assert_eq!(readers.commits(other, 120, false), Some(true));
        assert_eq!(readers.commits(other, 171, false), None);
        assert_eq!(readers.commits(other, 120, true), None);
        assert_eq!(
            readers.commits(SocketAddr::from(([10, 0, 0, 2], 1)), 120, false),
            None
        );
        let is_forwarded = true;
        readers.judged(
            Asked {
                is_forwarded,
                ..pull(3, 170)
            },
            None,
        );
        assert_eq!(readers.commits(other, 500, true), Some(true));
    }
}
