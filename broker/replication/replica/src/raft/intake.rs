//! Bounds the memory of unfinished frames from all peers together, and that of a leader's entries waiting
//! for the disk.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum bytes of large unfinished frames on the Raft port. Room for six of the largest; a frame between healthy
/// peers is unfinished for a moment only. Small ones are bounded by the number of connections.
const INTAKE_BYTES_MAX: usize = 512 << 20;

/// Counts these bytes. A frame that would exceed the limit ends its connection, and the sender starts
/// over. Waiting for room instead would let slow senders keep the others out.
#[derive(Debug)]
pub(crate) struct Intake {
    held: AtomicUsize,
    max: usize,
}

/// Bytes that one connection holds; released when dropped.
#[derive(Debug)]
pub(super) struct Held {
    intake: Arc<Intake>,
    bytes: usize,
}

impl Default for Intake {
    fn default() -> Self {
        Self::new(INTAKE_BYTES_MAX)
    }
}

impl Intake {
    pub(super) fn new(max: usize) -> Self {
        Self {
            held: AtomicUsize::new(0),
            max,
        }
    }

    pub(super) fn held(self: &Arc<Self>) -> Held {
        Held {
            intake: Arc::clone(self),
            bytes: 0,
        }
    }
}

impl Held {
    /// Records that the connection now holds `bytes` bytes.
    ///
    /// # Errors
    /// When all connections together exceed the limit.
    pub(super) fn set(&mut self, bytes: usize) -> Result<(), io::Error> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let held = &self.intake.held;
        if bytes <= before {
            held.fetch_sub(before - bytes, Ordering::Relaxed);
            return Ok(());
        }
        let grown = bytes - before;
        if held.fetch_add(grown, Ordering::Relaxed) + grown <= self.intake.max {
            return Ok(());
        }
        let reason = "peers are sending too many large frames at once";
        Err(io::Error::new(io::ErrorKind::OutOfMemory, reason))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.intake.held.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Bounds the memory of requests that Raft has not answered yet. It takes 64 of them, each of up to 16
/// MiB.
#[derive(Debug)]
pub(super) struct Unanswered {
    room: Arc<Semaphore>,
    max: u32,
    taken: mpsc::UnboundedSender<OwnedSemaphorePermit>,
}

/// Yields one permit for each request in turn; dropping it frees the room.
pub(super) type Answered = mpsc::UnboundedReceiver<OwnedSemaphorePermit>;

impl Unanswered {
    pub(super) fn new(max: u32) -> (Self, Answered) {
        let (taken, answered) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(max as usize));
        (Self { room, max, taken }, answered)
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.max) - self.room.available_permits() as u64
    }

    /// Waits until there is room for a request. One beyond the limit must be alone.
    pub(super) async fn add(&self, bytes: u64) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).clamp(1, self.max);
        // The semaphore is never closed. If the receiver is gone, no room is needed.
        if let Ok(permit) = Arc::clone(&self.room).acquire_many_owned(bytes).await {
            let _ = self.taken.send(permit);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_waits_until_enough_of_those_before_it_are_answered() {
        let (unanswered, mut answered) = Unanswered::new(100);
        for bytes in [0, 59, 40] {
            unanswered.add(bytes).await;
        }
        assert!(unanswered.add(41).now_or_never().is_none());
        drop(answered.try_recv().unwrap());
        assert_eq!(unanswered.bytes(), 99);
        assert!(unanswered.add(41).now_or_never().is_none());
        drop(answered.try_recv().unwrap());
        unanswered.add(41).await;
        assert!(unanswered.add(1 << 40).now_or_never().is_none());
        while answered.try_recv().is_ok() {}
        unanswered.add(1 << 40).await;
    }
}
