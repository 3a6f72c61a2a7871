//! Joins small frames into one write. A system call costs more than all else that a link does for a frame.

use bytes::Bytes;
use tokio::{sync::mpsc, task::yield_now};

/// Maximum bytes that are joined. A longer frame is written from where it is.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// Takes frames from a queue, as many at a time as one write may have.
pub(super) struct Gatherer<T> {
    queue: mpsc::Receiver<T>,
    bytes_of: fn(&T) -> usize,
    /// Taken from the queue, but too long for the last write.
    next: Option<T>,
}

impl<T> Gatherer<T> {
    pub(super) fn new(queue: mpsc::Receiver<T>, bytes_of: fn(&T) -> usize) -> Self {
        Self {
            queue,
            bytes_of,
            next: None,
        }
    }

    /// Waits for frames; `None` once the queue has ended. Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Option<Vec<T>> {
        if self.next.is_none() {
            self.next = Some(self.queue.recv().await?);
            // Tasks that are ready to run may add theirs.
            yield_now().await;
        }
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while let Some(frame) = self.next.take().or_else(|| self.queue.try_recv().ok()) {
            bytes += (self.bytes_of)(&frame);
            if bytes > WRITE_BYTES_MAX && !frames.is_empty() {
                self.next = Some(frame);
                break;
            }
            frames.push(frame);
        }
        Some(frames)
    }
}

/// Returns frames as one slice of bytes, which is copied only if there are several.
pub(super) fn joined(mut frames: Vec<Bytes>) -> Bytes {
    match frames.len() {
        1 => frames.remove(0),
        _ => frames.concat().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_frames_are_joined_in_order_and_long_ones_go_alone() {
        let (sender, queue) = mpsc::channel(8);
        for bytes in [1, 2, WRITE_BYTES_MAX + 1, 3, WRITE_BYTES_MAX - 3, 4] {
            sender.send(bytes).await.unwrap();
        }
        drop(sender);
        let (mut gatherer, mut writes) = (Gatherer::new(queue, |bytes| *bytes), Vec::new());
        while let Some(frames) = gatherer.next().await {
            writes.push(frames);
        }
        let expected: [&[usize]; 4] = [
            &[1, 2],
            &[WRITE_BYTES_MAX + 1],
            &[3, WRITE_BYTES_MAX - 3],
            &[4],
        ];
        assert_eq!(writes, expected);
    }
}
