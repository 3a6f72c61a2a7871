//! Who has pulled which messages of a queue from this member. Pulls leave nothing in the log, so traces ask here.

use std::{collections::VecDeque, net::SocketAddr, ops::Range};

use crate::filter::Selection;

/// Spans kept for a group in a queue. Beyond that, old ones are joined and lose their exact time.
const SPANS_MAX: usize = 16;
/// Pulls that follow each other within this time share a span. Unit: ms.
const SPAN_MS: u64 = 1_000;
/// A span keeps no filter that takes more memory. Unit: bytes.
const FILTER_BYTES_MAX: usize = 1_024;

/// Consecutive pulls of one consumer with one filter.
#[derive(Debug, Clone)]
pub struct Span {
    /// Internal number of the queue. A topic that is created again has others.
    pub queue: u32,
    pub offsets: Range<u64>,
    /// Times of the first and the last pull. Unit: ms since 1970.
    pub first_ms: u64,
    pub last_ms: u64,
    pub consumer: SocketAddr,
    /// `None` if it is too large.
    pub selection: Option<Selection>,
}

impl Span {
    pub fn new(
        (queue, offsets): (u32, Range<u64>),
        now_ms: u64,
        consumer: SocketAddr,
        selection: &Selection,
    ) -> Self {
        Self {
            queue,
            offsets,
            first_ms: now_ms,
            last_ms: now_ms,
            consumer,
            selection: (selection.charged_bytes() <= FILTER_BYTES_MAX).then(|| selection.clone()),
        }
    }

    fn leads_to(&self, next: &Self) -> bool {
        (self.queue, self.offsets.end, self.consumer)
            == (next.queue, next.offsets.start, next.consumer)
            && match (&self.selection, &next.selection) {
                (Some(one), Some(other)) => one.is_like(other),
                (one, other) => one.is_none() && other.is_none(),
            }
    }

    fn join(&mut self, next: &Self) {
        (self.offsets.end, self.last_ms) = (next.offsets.end, next.last_ms);
    }
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Spans(VecDeque<Span>);

impl Spans {
    pub(super) fn add(&mut self, new: Span) {
        let spans = &mut self.0;
        if let Some(last) = spans.back_mut()
            && new.first_ms.abs_diff(last.first_ms) < SPAN_MS
            && last.leads_to(&new)
        {
            return last.join(&new);
        }
        if spans.len() >= SPANS_MAX {
            let joinable = (1..spans.len()).find(|at| spans[at - 1].leads_to(&spans[*at]));
            let removed = spans.remove(joinable.unwrap_or(0));
            if let Some((at, removed)) = joinable.zip(removed) {
                spans[at - 1].join(&removed);
            }
        }
        spans.push_back(new);
    }

    pub(super) fn with(&self, offset: u64) -> Vec<Span> {
        let spans = self.0.iter().filter(|span| span.offsets.contains(&offset));
        spans.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_pulls_lose_their_time_but_not_their_consumer() {
        let mut spans = Spans::default();
        let consumer = |offset| SocketAddr::from(([10, 0, 0, 1], 1 + u16::from(offset >= 50)));
        for offset in 0..100 {
            let (offsets, time_ms) = (offset..offset + 1, offset * SPAN_MS);
            spans.add(Span::new(
                (0, offsets),
                time_ms,
                consumer(offset),
                &Selection::default(),
            ));
        }
        assert_eq!(spans.0.len(), SPANS_MAX);
        for offset in 0..100 {
            let [span] = &spans.with(offset)[..] else {
                panic!("{offset}")
            };
            assert_eq!(span.consumer, consumer(offset));
            assert!((span.first_ms..=span.last_ms).contains(&(offset * SPAN_MS)));
        }
        assert_eq!(spans.with(99)[0].offsets, 99..100);
    }
}
