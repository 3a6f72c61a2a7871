//! Takes the place of the crate `base2histogram`, through `[patch]` in the workspace's manifest, and records nothing.
//!
//! openraft always fills histograms, although they can be read only with its feature `runtime-stats`, which is off. The
//! first one makes the real crate compute bucket tables for all its precisions: 25 MiB, half of an idle broker.
//!
//! This has just the names that openraft needs without that feature, so turning it on fails to compile rather than report
//! zeros. Remove the patch then, or once either crate avoids the cost.

use std::{fmt, marker::PhantomData};

/// Discards its samples.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The percentiles of no samples.
#[derive(Debug, Default, Clone, Copy)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("not recorded")
    }
}

/// A chart that cannot be drawn.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
