//! Metrics that are collected anew for each scrape, under names that another product has chosen.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use prometheus::{Histogram, core::Metric as _};

use super::text::label;

/// The upper bounds of a histogram, each with the number of values up to it.
pub type Bounds = Vec<(f64, u64)>;

type Labels<'a> = &'a [(&'a str, &'a str)];

#[derive(Debug, Default)]
struct Family {
    kind: &'static str,
    series: usize,
    samples: String,
}

/// Collects samples in any order, and writes them in the Prometheus text format.
#[derive(Debug)]
pub struct Exposition {
    /// Labels of all samples.
    common: String,
    /// Further series of a family are left out.
    series_max: usize,
    families: BTreeMap<&'static str, Family>,
}

impl Exposition {
    pub fn new(common: Labels<'_>, series_max: usize) -> Self {
        Self {
            common: labels_after("", common),
            series_max: series_max.max(1),
            families: BTreeMap::new(),
        }
    }

    pub fn counter(&mut self, name: &'static str, labels: Labels<'_>, value: u64) {
        self.add(name, "counter", labels, |out, labels| {
            let _ = writeln!(out, "{name}{{{labels}}} {value}");
        });
    }

    pub fn gauge(&mut self, name: &'static str, labels: Labels<'_>, value: u64) {
        self.add(name, "gauge", labels, |out, labels| {
            let _ = writeln!(out, "{name}{{{labels}}} {value}");
        });
    }

    pub fn histogram(
        &mut self,
        name: &'static str,
        labels: Labels<'_>,
        bounds: &Bounds,
        (count, sum): (u64, f64),
    ) {
        self.add(name, "histogram", labels, |out, labels| {
            for (bound, below) in bounds {
                let _ = writeln!(out, "{name}_bucket{{{labels},le=\"{bound:?}\"}} {below}");
            }
            let _ = writeln!(out, "{name}_bucket{{{labels},le=\"+Inf\"}} {count}");
            let _ = writeln!(
                out,
                "{name}_count{{{labels}}} {count}\n{name}_sum{{{labels}}} {sum}"
            );
        });
    }

    /// Adds a histogram of seconds in another unit.
    pub fn in_milliseconds(&mut self, name: &'static str, labels: Labels<'_>, seconds: &Histogram) {
        let metric = seconds.metric();
        let (all, ms) = (metric.get_histogram(), |seconds: f64| {
            (seconds * 1e6).round() / 1e3
        });
        let buckets = all.get_bucket().iter();
        let bounds = buckets
            .map(|one| (ms(one.upper_bound()), one.cumulative_count()))
            .collect();
        self.histogram(
            name,
            labels,
            &bounds,
            (all.get_sample_count(), ms(all.get_sample_sum())),
        );
    }

    fn add(
        &mut self,
        name: &'static str,
        kind: &'static str,
        labels: Labels<'_>,
        write: impl FnOnce(&mut String, &str),
    ) {
        let family = self.families.entry(name).or_default();
        (family.kind, family.series) = (kind, family.series + 1);
        if family.series <= self.series_max {
            write(&mut family.samples, &labels_after(&self.common, labels));
        }
    }

    pub fn text(self) -> String {
        let mut text = String::new();
        for (name, Family { kind, samples, .. }) in self.families {
            let _ = write!(
                text,
                "# HELP {name} As in RocketMQ 5.\n# TYPE {name} {kind}\n{samples}"
            );
        }
        text
    }
}

fn labels_after(first: &str, labels: Labels<'_>) -> String {
    let mut text = first.to_owned();
    for (name, value) in labels {
        label(&mut text, name, value);
    }
    text
}
