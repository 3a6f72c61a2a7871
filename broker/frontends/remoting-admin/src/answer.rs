//! Writes the JSON body of a report row by row, and stops at the size that clients accept. So a report takes no more
//! memory than was reserved for it, however large the broker's state is.

use std::io;

use bytes::Bytes;
use raftmq_host::process::blocking;
use raftmq_remoting::{RequestCode, ResponseCode, frame::FRAME_BYTES_MAX};
use serde::{Serialize, Serializer as _};

use super::Refusal;

/// Longest body of a response: the largest frame minus room for its header. Every message fits. A client that receives
/// a longer frame closes the connection, and with it every other request in flight there.
pub const ANSWER_BYTES_MAX: usize = FRAME_BYTES_MAX - (64 << 10);
/// Most rows that are written on a thread that serves clients: a page of a table.
const ROWS_FEW: usize = 2000;

/// The body of a response.
#[derive(Debug)]
pub(super) struct Answer {
    request: RequestCode,
    text: Vec<u8>,
}

impl Answer {
    pub(super) fn to(request: RequestCode) -> Self {
        Self {
            request,
            text: Vec::new(),
        }
    }

    /// Appends JSON syntax.
    pub(super) fn raw(&mut self, text: &str) -> Result<(), Refusal> {
        io::Write::write_all(self, text.as_bytes()).map_err(|_| too_long(self.request))
    }

    /// Appends the comma that every item of a list or map needs, except the first.
    pub(super) fn separate(&mut self) -> Result<(), Refusal> {
        match self.text.last() {
            Some(b'[' | b'{') => Ok(()),
            _ => self.raw(","),
        }
    }

    pub(super) fn value(&mut self, value: &impl Serialize) -> Result<(), Refusal> {
        // Bodies are plain data, so only writing can fail.
        serde_json::to_writer(&mut *self, value).map_err(|_| too_long(self.request))
    }

    pub(super) fn list(
        &mut self,
        items: impl Iterator<Item = impl Serialize>,
    ) -> Result<(), Refusal> {
        let written = serde_json::Serializer::new(&mut *self).collect_seq(items);
        written.map_err(|_| too_long(self.request))
    }

    pub(super) fn map(
        &mut self,
        rows: impl Iterator<Item = (String, impl Serialize)>,
    ) -> Result<(), Refusal> {
        let written = serde_json::Serializer::new(&mut *self).collect_map(rows);
        written.map_err(|_| too_long(self.request))
    }

    pub(super) fn finish(self) -> Bytes {
        self.text.into()
    }
}

impl io::Write for Answer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let needed = self.text.len() + bytes.len();
        if needed > ANSWER_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if needed > self.text.capacity() {
            let capacity = needed.next_power_of_two().min(ANSWER_BYTES_MAX);
            self.text.reserve_exact(capacity - self.text.len());
        }
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write`, which writes at most this many rows. Many would delay the clients on this thread.
pub(super) async fn written(
    rows: usize,
    write: impl FnOnce() -> Result<Bytes, Refusal> + Send + 'static,
) -> Result<Bytes, Refusal> {
    if rows <= ROWS_FEW {
        return write();
    }
    let body = blocking(write).await;
    body.map_err(|error| Refusal::new(ResponseCode::SYSTEM_ERROR, error.to_string()))?
}

/// Refuses a request whose response would exceed [`ANSWER_BYTES_MAX`].
pub fn too_long(request: RequestCode) -> Refusal {
    let way_out = match request {
        RequestCode::GET_ALL_TOPIC_CONFIG => "; request it in pages, with topicSeq",
        RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => "; request it in pages, with groupSeq",
        RequestCode::GET_BROKER_CONSUME_STATS | RequestCode::GET_ALL_CONSUMER_OFFSET => {
            "; request one group at a time"
        }
        RequestCode::GET_CONSUME_STATS => "; request one topic at a time",
        _ => "",
    };
    let remark = format!(
        "the response has more than the {ANSWER_BYTES_MAX} bytes that clients accept{way_out}"
    );
    Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_row_is_read_and_no_memory_taken_beyond_the_limit() {
        let (mut answer, row) = (
            Answer::to(RequestCode::GET_ALL_TOPIC_CONFIG),
            "x".repeat(1 << 20),
        );
        let mut read = 0;
        let rows = (0..1_000).map(|number: u32| (number.to_string(), &row));
        let refusal = answer.map(rows.inspect(|_| read += 1)).unwrap_err();
        assert!(refusal.remark.ends_with("with topicSeq"), "{refusal:?}");
        assert_eq!(read, 16);
        assert!(answer.text.capacity() <= ANSWER_BYTES_MAX);
    }
}
