//! The bodies that a run sends in turn.

use std::sync::Arc;

use bytes::Bytes;
use raftmq_remoting::limits::BODY_BYTES_MAX;

use crate::BenchError;
use crate::args::ProduceArgs;

/// At least one body; none is empty.
#[derive(Debug, Clone)]
pub(crate) struct Bodies {
    all: Arc<[Bytes]>,
    /// The number of a connection, and of all that take their turns.
    turn: (u64, u64),
}

impl Bodies {
    /// Returns the lines of `--bodies`, or else printable characters of `--size`.
    pub(crate) fn of(args: &ProduceArgs) -> Result<Self, BenchError> {
        let Some(path) = &args.bodies else {
            let letters = (b'a'..=b'z').cycle().take(args.size as usize);
            return Ok(Self::one(letters.collect()));
        };
        let lines = std::fs::read(path).and_then(|text| Self::lines(&text.into()));
        let path = path.clone();
        lines.map_err(|source| BenchError::File { path, source })
    }

    pub(crate) fn one(body: Bytes) -> Self {
        Self::new(Arc::new([body]))
    }

    fn new(all: Arc<[Bytes]>) -> Self {
        Self { all, turn: (0, 1) }
    }

    /// Returns the bodies of one of several connections.
    pub(crate) fn of_connection(&self, connection: usize, connections: u32) -> Self {
        let turn = (connection as u64, connections.into());
        Self {
            turn,
            ..self.clone()
        }
    }

    pub(crate) fn lines(text: &Bytes) -> std::io::Result<Self> {
        let lines = text.split(|byte| *byte == b'\n');
        let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let lines = lines.filter(|line| !line.is_empty());
        let bodies = Self::new(lines.map(|line| text.slice_ref(line)).collect());
        match bodies.sizes().max() {
            None => Err(std::io::Error::other("it has no line to send")),
            Some(most) if most > BODY_BYTES_MAX => {
                Err(std::io::Error::other("a line has more than 4 MiB"))
            }
            Some(_) => Ok(bodies),
        }
    }

    /// Returns the body of the message with this number.
    pub(crate) fn at(&self, sequence: u64) -> &Bytes {
        let number = sequence.wrapping_mul(self.turn.1).wrapping_add(self.turn.0);
        &self.all[(number % self.all.len() as u64) as usize]
    }

    pub(crate) fn sizes(&self) -> impl ExactSizeIterator<Item = usize> {
        self.all.iter().map(Bytes::len)
    }

    /// Unit: bytes.
    pub(crate) fn mean_size(&self) -> u64 {
        (self.sizes().sum::<usize>() / self.all.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_sent_in_turn_without_their_ends() {
        let bodies = Bodies::lines(&Bytes::from_static(b"one\r\n\nthree")).unwrap();
        assert_eq!(
            [0, 1, 2].map(|n| bodies.at(n).clone()),
            ["one", "three", "one"]
        );
        assert_eq!(bodies.mean_size(), 4);
        assert_eq!(bodies.of_connection(1, 3).at(0), "three");
    }

    #[test]
    fn a_file_without_a_body_that_can_be_sent_is_refused() {
        assert!(Bodies::lines(&Bytes::from_static(b"\n\r\n")).is_err());
        assert!(Bodies::lines(&vec![b'x'; BODY_BYTES_MAX + 1].into()).is_err());
    }
}
