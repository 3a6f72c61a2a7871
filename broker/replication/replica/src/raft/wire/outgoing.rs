//! Frames on their way to a socket. Large payloads stay where they are, and are gathered by the write.

use std::{collections::VecDeque, io::IoSlice};

use bytes::{Buf, Bytes, BytesMut};

/// Size from which a payload is not copied.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// The bytes of `parts`, followed by those of `end`.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// None is empty.
    parts: VecDeque<Bytes>,
    pub(super) end: BytesMut,
}

impl Outgoing {
    pub(super) fn put_payload(&mut self, payload: &Bytes) {
        if payload.len() < SHARED_BYTES_MIN {
            return self.end.extend_from_slice(payload);
        }
        if !self.end.is_empty() {
            self.parts.push_back(self.end.split().freeze());
        }
        self.parts.push_back(payload.clone());
    }
}

impl Buf for Outgoing {
    fn remaining(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.end.len()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&self.end[..], |part| &part[..])
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let end = Some(&self.end[..]).filter(|end| !end.is_empty());
        let chunks = self.parts.iter().map(|part| &part[..]).chain(end);
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            *slice = IoSlice::new(chunk);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(part) = self.parts.front_mut() {
            if bytes < part.len() {
                return part.advance(bytes);
            }
            bytes -= part.len();
            self.parts.pop_front();
        }
        if bytes == self.end.len() {
            // The next frames use the same memory, which the processor still has.
            self.end.clear();
        } else {
            self.end.advance(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn writes_of_any_length_see_the_bytes_of_a_plain_buffer() {
        let mut random = SmallRng::seed_from_u64(37);
        let source: Bytes = (0..2 * SHARED_BYTES_MIN)
            .map(|_| random.random::<u8>())
            .collect();
        let (mut outgoing, mut plain) = (Outgoing::default(), Vec::new());
        for _ in 0..1_000 {
            let payload = source.slice(random.random_range(0..=source.len())..);
            outgoing.put_payload(&payload);
            plain.extend_from_slice(&payload);
            let mut slices = [IoSlice::new(&[]); 64];
            let count = outgoing.chunks_vectored(&mut slices);
            let chunks: Vec<&[u8]> = slices[..count].iter().map(|slice| &**slice).collect();
            assert!(chunks.concat() == plain && plain.starts_with(outgoing.chunk()));
            let is_shared = chunks
                .last()
                .is_some_and(|last| last.as_ptr() == payload.as_ptr());
            assert_eq!(is_shared, payload.len() >= SHARED_BYTES_MIN);
            let written = random
                .random_range(0..3 * SHARED_BYTES_MIN)
                .min(plain.len());
            outgoing.advance(written);
            plain.drain(..written);
            assert_eq!(outgoing.remaining(), plain.len());
        }
    }
}
