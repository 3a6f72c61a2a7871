//! Frames that wait to be written together, and the memory they hold.

use std::{
    io::{self, IoSlice},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{RemotingCommand, frame};

use super::frame_io::{FrameWriter, recycle};
use crate::budget::{Account, Holder, Permit};

/// A body of this size is written from where it is. A smaller one is cheaper to copy. Unit: bytes.
const SHARED_BODY_BYTES_MIN: usize = 16 << 10;
/// Memory is charged in steps, so that most small frames touch no counter that all connections share. Unit: bytes.
const CHARGE_STEP_BYTES: usize = 2 << 10;

/// A queue of encoded frames.
#[derive(Debug)]
pub struct Outgoing {
    /// The frames without their large bodies.
    buffer: BytesMut,
    /// The large bodies, each with its place in `buffer`.
    bodies: Vec<(usize, Bytes)>,
    body_bytes: usize,
    permit: Permit,
}

impl Outgoing {
    /// Creates an empty queue that charges `account`.
    #[must_use]
    pub fn new(account: &Arc<Account>) -> Self {
        Self {
            buffer: BytesMut::new(),
            bodies: Vec::new(),
            body_bytes: 0,
            permit: account.take(Holder::Answers, 0),
        }
    }

    /// Appends the frame of `command`, regardless of the budget.
    pub fn push(&mut self, command: &RemotingCommand) {
        let charged = self.bytes().next_multiple_of(CHARGE_STEP_BYTES);
        if command.body.len() < SHARED_BODY_BYTES_MIN {
            frame::encode(command, &mut self.buffer);
        } else {
            frame::encode_head(command, command.body.len(), &mut self.buffer);
            self.bodies.push((self.buffer.len(), command.body.clone()));
            self.body_bytes += command.body.len();
        }
        if self.bytes() > charged {
            self.permit
                .grow(self.bytes().next_multiple_of(CHARGE_STEP_BYTES) - charged);
        }
    }

    /// Returns the length of all frames.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.buffer.len() + self.body_bytes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Returns the size of the buffer that is kept between writes.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    /// Frees the buffer if it is empty.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            self.buffer = BytesMut::new();
        }
    }

    /// Writes all frames and releases their memory. Not cancel-safe.
    pub async fn write_to(&mut self, writer: &mut FrameWriter) -> io::Result<()> {
        if self.bodies.is_empty() {
            writer
                .write_slices(&mut [IoSlice::new(&self.buffer)])
                .await?;
        } else {
            writer.write_slices(&mut self.slices()).await?;
            (self.bodies, self.body_bytes) = (Vec::new(), 0);
        }
        recycle(&mut self.buffer);
        self.permit.clear();
        Ok(())
    }

    fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(2 * self.bodies.len() + 1);
        let mut start = 0;
        for (at, body) in &self.bodies {
            slices.extend([IoSlice::new(&self.buffer[start..*at]), IoSlice::new(body)]);
            start = *at;
        }
        slices.push(IoSlice::new(&self.buffer[start..]));
        slices
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::{budget::Budget, framing::frame_io::open, limits::CONNECTION_IDLE_TIMEOUT};

    #[tokio::test]
    async fn large_bodies_are_charged_and_written_in_order_without_a_copy() {
        let account = Budget::unseen(1 << 20).account();
        let (near, mut far) = tokio::io::duplex(777);
        let (_reader, mut writer) = open(Box::new(near), CONNECTION_IDLE_TIMEOUT);
        let mut outgoing = Outgoing::new(&account);
        for sizes in [
            [0, 40_000, 20_000, 9],
            [20_000, 1, 0, 30_000],
            [5, 0, 3_000, 1],
        ] {
            let mut expected = BytesMut::new();
            for (size, filler) in sizes.into_iter().zip(1_u8..) {
                let command = RemotingCommand::request(11).with_body(vec![filler; size]);
                outgoing.push(&command);
                frame::encode(&command, &mut expected);
            }
            assert!(outgoing.capacity() < SHARED_BODY_BYTES_MIN);
            assert_eq!(
                account.unsent_bytes(),
                expected.len().next_multiple_of(CHARGE_STEP_BYTES)
            );
            let mut read = vec![0_u8; expected.len()];
            tokio::try_join!(outgoing.write_to(&mut writer), far.read_exact(&mut read)).unwrap();
            assert_eq!(read, expected);
            assert_eq!((outgoing.bytes(), account.held_bytes()), (0, 0));
        }
    }
}
