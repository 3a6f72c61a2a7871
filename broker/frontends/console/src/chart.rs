//! Charts of recent activity as SVG paths.

use std::{collections::BTreeMap, fmt::Write as _};

use raftmq_remoting::body::TrendPoint;

use crate::text::{Count, Rate};

/// Size of the drawing, which the page scales.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;

/// One line of a chart.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Line {
    /// CSS class that sets its colour.
    pub class: &'static str,
    /// Its label, and its newest value.
    pub name: &'static str,
    pub now: String,
    /// Path commands of the line; empty when there is nothing to draw.
    pub path: String,
    /// Path commands of the area below the line.
    pub area: String,
}

/// A chart, with its values as text for screen readers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Chart {
    pub(crate) title: &'static str,
    /// Label of the upper edge.
    pub top: String,
    pub lines: Vec<Line>,
}

/// Definition of a line: its class, its label, and its value in a sample, if it has one.
pub(crate) type Series<'a, T> = (&'static str, &'static str, &'a dyn Fn(&T) -> Option<f64>);

/// Draws the traffic and the lag of a topic or a consumer group from the trend of each broker name. An interval that one
/// of them lacks is a gap, since its sum would be too low.
pub(crate) fn trends(by_name: &[&[TrendPoint]], now_ms: u64) -> Vec<Chart> {
    let mut sums: BTreeMap<u64, (usize, [f64; 3])> = BTreeMap::new();
    let seconds = TrendPoint::SPAN_MS as f64 / 1_000.0;
    for point in by_name.iter().copied().flatten() {
        let (names, [sent, delivered, lag]) = sums.entry(point.at).or_default();
        *names += 1;
        *sent += point.sent as f64 / seconds;
        *delivered += point.delivered as f64 / seconds;
        *lag += point.lag as f64;
    }
    sums.retain(|_, (names, _)| *names == by_name.len());
    // Leaders record an interval at some time during it.
    let present = now_ms / TrendPoint::SPAN_MS;
    let newest = present.saturating_sub(u64::from(!sums.contains_key(&present)));
    let (rate, count) = (
        |value| format!("{}/s", Rate(value)),
        |value| Count(value as u64).to_string(),
    );
    let chart = |title, (class, name), at: usize, show: &dyn Fn(f64) -> String| {
        let value = |(_, values): &(usize, [f64; 3])| Some(values[at]);
        draw(
            title,
            &sums,
            (newest, TrendPoint::KEPT),
            &[(class, name, &value)],
            show,
        )
    };
    vec![
        chart("Sent", ("a", "messages sent"), 0, &rate),
        chart("Delivered", ("b", "messages delivered"), 1, &rate),
        chart("Lag", ("c", "messages that wait"), 2, &count),
    ]
}

/// Draws `count` intervals up to `newest`. An interval without a sample is a gap, not zero.
pub(crate) fn draw<T>(
    title: &'static str,
    samples: &BTreeMap<u64, T>,
    (newest, count): (u64, usize),
    series: &[Series<'_, T>],
    show: &dyn Fn(f64) -> String,
) -> Chart {
    let first = (newest + 1).saturating_sub(count as u64);
    let shown = || samples.range(first..=newest);
    let values = series
        .iter()
        .flat_map(|(_, _, value)| shown().filter_map(|(_, sample)| value(sample)));
    let top = round_up(values.fold(0.0, f64::max));
    let line = |(class, name, value): &Series<'_, T>| {
        let points: Vec<(u64, f64)> = shown()
            .filter_map(|(at, sample)| Some((at - first, value(sample)? / top)))
            .collect();
        let (path, area) = path(&points, count);
        let now = samples.get(&newest).and_then(value);
        Line {
            class,
            name,
            now: now.map_or_else(|| "–".to_owned(), show),
            path,
            area,
        }
    };
    Chart {
        title,
        top: show(top),
        lines: series.iter().map(line).collect(),
    }
}

/// Rounds up to 1, 2, 5, 10, 20 and so on.
fn round_up(most: f64) -> f64 {
    if most <= 1.0 {
        return 1.0;
    }
    let power = 10_f64.powf(most.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * power);
    steps.into_iter().find(|step| *step >= most).unwrap_or(most)
}

/// Returns the path of a line through points with values from 0 to 1, interrupted where intervals
/// are missing, and of the area below it.
fn path(points: &[(u64, f64)], count: usize) -> (String, String) {
    let (mut line, mut area) = (String::new(), String::new());
    let step = WIDTH / (count - 1) as f64;
    let mut last: Option<(u64, f64)> = None;
    for (at, part) in points {
        let x = *at as f64 * step;
        let y = HEIGHT - 1.0 - part * (HEIGHT - 2.0);
        let goes_on = last.is_some_and(|(before, _)| before + 1 == *at);
        // Writing to a string cannot fail.
        let _ = if goes_on {
            write!(line, "L{x:.1} {y:.1}").and_then(|()| write!(area, "L{x:.1} {y:.1}"))
        } else {
            if let Some((_, end)) = last {
                let _ = write!(area, "L{end:.1} {HEIGHT}Z");
            }
            write!(line, "M{x:.1} {y:.1}")
                .and_then(|()| write!(area, "M{x:.1} {HEIGHT}L{x:.1} {y:.1}"))
        };
        last = Some((*at, x));
    }
    if let Some((_, end)) = last {
        let _ = write!(area, "L{end:.1} {HEIGHT}Z");
    }
    (line, area)
}

#[cfg(test)]
mod tests {
    use raftmq_monitoring::report::Sample;

    use super::*;

    #[test]
    fn scales_end_at_round_numbers() {
        let tops = [0.0, 0.4, 1.0, 1.1, 3.0, 10.0, 11.0, 4999.0].map(round_up);
        assert_eq!(tops, [1.0, 1.0, 1.0, 2.0, 5.0, 10.0, 20.0, 5000.0]);
    }

    #[test]
    fn a_trend_is_the_sum_of_all_broker_names_or_a_gap() {
        let point = |at, lag| {
            let mut point = TrendPoint::default();
            (point.at, point.sent, point.lag) = (at, 10, lag);
            point
        };
        let (one, other) = ([point(98, 900), point(99, 3)], [point(99, 4)]);
        let charts = trends(&[&one, &other], 100 * TrendPoint::SPAN_MS);
        let [sent, lag] = [&charts[0], &charts[2]].map(|chart| &chart.lines[0]);
        assert_eq!((&*sent.now, &*lag.now), (&*format!("{}/s", Rate(2.0)), "7"));
        assert_eq!((&*charts[2].top, lag.path.contains('L')), ("10", false));
    }

    #[test]
    fn a_span_that_nobody_knows_of_is_a_gap() {
        let sample = |at, stored| {
            let sample = Sample {
                at,
                stored,
                ..Sample::default()
            };
            (at, sample)
        };
        let samples = BTreeMap::from([
            sample(998, 0),
            sample(999, 5),
            sample(1000, 7),
            sample(1001, 10),
        ]);
        let stored = |sample: &Sample| (sample.stored != 7).then_some(sample.stored as f64);
        let show = |value: f64| format!("{value}");
        let chart = draw(
            "Sends",
            &samples,
            (1001, Sample::KEPT),
            &[("a", "sends", &stored)],
            &show,
        );
        assert_eq!(
            (chart.top.as_str(), chart.lines[0].now.as_str()),
            ("10", "10")
        );
        let path = &chart.lines[0].path;
        assert_eq!(path.matches('M').count(), 2, "{path}");
        assert!(path.ends_with("M300.0 1.0"), "{path}");
        let none = draw(
            "Sends",
            &BTreeMap::new(),
            (5, Sample::KEPT),
            &[("a", "sends", &stored)],
            &show,
        );
        assert_eq!(
            (none.lines[0].path.as_str(), none.lines[0].now.as_str()),
            ("", "–")
        );
    }
}
