//! Incoming requests of one connection, each with the memory it holds.
//!
//! A frame is read only when there is memory for all of it, so that only its peer can delay it
//! then, for at most [`crate::limits::FRAME_TIMEOUT`]. The connection is not read while it waits
//! for memory. If there is none in time, the frame is refused by its header, and its body is
//! discarded as it arrives.

use std::sync::Arc;

use raftmq_remoting::RemotingCommand;
use tokio::task::yield_now;

use super::frame_io::{ConnectionError, FrameReader};
use crate::{
    budget::{Account, Holder, NoRoom, Permit},
    limits::READ_BUFFER_BYTES_MIN,
    lobby::Pass,
};

/// Memory of a request besides its frame: a task, the decoded header, its place in a queue.
/// Measured with 8,000 parked pulls: 4.2 KB each. Unit: bytes.
pub const REQUEST_COST_BYTES: usize = 4 << 10;

/// Cost of a frame as a multiple of its length: its bytes, and what its handler makes of them, such
/// as the stored form of a message, a parsed body or a filter.
const FRAME_COST: usize = 2;

/// A frame that arrived.
#[derive(Debug)]
pub enum Received {
    /// A request or a response, with the memory it holds.
    Taken(RemotingCommand, Permit),
    /// There was no memory for this command, whose body is discarded.
    Refused(RemotingCommand),
}

/// Reads the frames of one connection and charges them to its account.
#[derive(Debug)]
pub struct Intake {
    reader: FrameReader,
    account: Arc<Account>,
    /// Memory for the frame that is being read.
    paid: Option<Permit>,
    /// Bytes of a refused frame that are still to be discarded.
    to_skip: usize,
    pass: Option<Arc<Pass>>,
}

impl Intake {
    /// Reads from `reader` and charges `account`.
    #[must_use]
    pub fn new(reader: FrameReader, account: Arc<Account>) -> Self {
        Self {
            reader,
            account,
            paid: None,
            to_skip: 0,
            pass: None,
        }
    }

    /// Applies the limits of a lobby while the connection is a guest.
    #[must_use]
    pub fn with_pass(self, pass: Option<Arc<Pass>>) -> Self {
        Self { pass, ..self }
    }

    /// Returns the next command, or `None` when the peer closed the connection between frames or
    /// the account is closed. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Received>, ConnectionError> {
        if let Some(pass) = &self.pass
            && pass.is_guest()
            && self.paid.is_none()
            && pass.settle(&self.account).await.is_err()
        {
            return Ok(None);
        }
        loop {
            if self.to_skip > 0 && !self.skipped().await? {
                return Ok(None);
            }
            let buffered = self.reader.buffered_bytes();
            self.account.set_receiving(buffered > 0);
            let Some(announced) = self.reader.announced()? else {
                if !self.reader.more(0).await? {
                    return Ok(None);
                }
                continue;
            };
            let missing = announced.frame_bytes.saturating_sub(buffered);
            // A small frame stays in the read buffer, which every connection has, until it is complete.
            let is_small = announced.frame_bytes <= READ_BUFFER_BYTES_MIN;
            if self.paid.is_none() && (missing == 0 || !is_small) {
                let bytes = REQUEST_COST_BYTES + FRAME_COST * announced.frame_bytes;
                match self.reserve_and_take(bytes).await {
                    Ok(permit) => self.paid = Some(permit),
                    Err(NoRoom::Closed) => return Ok(None),
                    Err(NoRoom::Busy) => {
                        let head = self.head(announced.head_bytes).await?;
                        self.to_skip = announced.frame_bytes;
                        self.account.set_receiving(false);
                        return Ok(Some(Received::Refused(head)));
                    }
                }
            }
            if missing > 0 {
                // Fails when the peer closes the connection, because the buffer holds part of a frame.
                self.reader.more(missing).await?;
                if !is_small {
                    // Bytes may arrive as fast as they are read: two hundred such connections must
                    // not each run for as long as the runtime lets them.
                    yield_now().await;
                }
            } else if let Some(permit) = self.paid.take()
                && let Some(command) = self.reader.decode()?
            {
                let has_more = self.reader.buffered_bytes() > 0;
                self.account.set_receiving(has_more);
                return Ok(Some(Received::Taken(command, permit)));
            }
        }
    }

    /// Discards input until the peer closes the connection too.
    pub async fn discard(&mut self, limit: std::time::Duration) {
        self.reader.discard(limit).await;
    }

    async fn reserve_and_take(&mut self, bytes: usize) -> Result<Permit, NoRoom> {
        if let Some(pass) = &self.pass {
            pass.reserve(bytes).await?;
        }
        self.take(bytes).await
    }

    /// Takes memory, waiting for it if necessary. The connection is not read meanwhile.
    async fn take(&mut self, bytes: usize) -> Result<Permit, NoRoom> {
        if let Some(permit) = self.account.try_take(Holder::Received, bytes) {
            return Ok(permit);
        }
        let taken = self.account.wait_to_take(Holder::Received, bytes).await;
        self.reader.begin_frame();
        taken
    }

    /// Returns the head of a frame that there is no memory for.
    async fn head(&mut self, head_bytes: usize) -> Result<RemotingCommand, ConnectionError> {
        if head_bytes > READ_BUFFER_BYTES_MIN {
            return Err(ConnectionError::NoRoom);
        }
        loop {
            if let Some(head) = self.reader.decode_head()? {
                return Ok(head);
            }
            let missing = head_bytes.saturating_sub(self.reader.buffered_bytes());
            self.reader.more(missing).await?;
        }
    }

    /// Discards the rest of a refused frame. Returns `false` when the peer closed the connection.
    async fn skipped(&mut self) -> Result<bool, ConnectionError> {
        while self.to_skip > 0 {
            self.to_skip -= self.reader.skip(self.to_skip);
            if self.to_skip == 0 {
                self.reader.end_frame();
            } else if !self.reader.more(0).await? {
                return Ok(false);
            } else {
                yield_now().await;
            }
        }
        Ok(true)
    }
}
