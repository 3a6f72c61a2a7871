//! The metrics for Prometheus, and how to configure it.

use askama::Template;
use axum::{extract::Extension, http::HeaderMap, response::Response};

use super::{Console, Frame, Problem, render};
use crate::overview::MemberRow;

/// A metric with its current value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Metric {
    name: String,
    kind: String,
    help: String,
    /// Its value; empty if it has several series.
    value: String,
    series: usize,
}

#[derive(Template)]
#[template(path = "metrics.html")]
struct MetricsPage {
    frame: Frame,
    /// `host:port` of each member.
    targets: Vec<String>,
    /// Members whose address is currently unknown.
    silent: Vec<String>,
    metrics: Vec<Metric>,
}

impl MetricsPage {
    fn cluster(&self) -> String {
        quoted(&self.frame.settings.cluster)
    }

    fn broker(&self) -> String {
        quoted(&self.frame.settings.broker)
    }
}

/// Quotes a text for YAML, which accepts JSON strings.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let members = overview.members.iter();
    let consoles = members.clone().filter_map(MemberRow::console);
    let silent = members.filter(|member| member.console().is_none());
    let page = MetricsPage {
        frame: Frame::new(&console, &headers, &overview, ("/monitoring", "Metrics")),
        targets: consoles
            .map(|address| quoted(address.trim_start_matches("http://")))
            .collect(),
        silent: silent.map(|member| member.name.clone()).collect(),
        metrics: metrics(&console.access().metrics()),
    };
    render(&page.frame, &page)
}

/// Parses the Prometheus text format.
fn metrics(text: &str) -> Vec<Metric> {
    let mut metrics: Vec<Metric> = Vec::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap_or((rest, ""));
            metrics.push(Metric {
                name: name.to_owned(),
                kind: String::new(),
                help: help.to_owned(),
                value: String::new(),
                series: 0,
            });
        } else if let Some(metric) = metrics.last_mut() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let kind = rest.rsplit(' ').next();
                kind.unwrap_or_default().clone_into(&mut metric.kind);
                continue;
            }
            // For a histogram, show only the count.
            let (series, value) = line.rsplit_once(' ').unwrap_or((line, ""));
            let is_detail = metric.kind == "histogram" && !series.contains("_count");
            if !is_detail {
                metric.series += 1;
                let value = if metric.series == 1 { value } else { "" };
                value.clone_into(&mut metric.value);
            }
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_names_in_yaml() {
        assert_eq!(quoted("true"), "\"true\"");
        assert_eq!(quoted("a: \"b\""), "\"a: \\\"b\\\"\"");
    }

    #[test]
    fn each_metric_has_a_line() {
        let text = "# HELP a_total Things done.\n# TYPE a_total counter\na_total 5\n\
                    # HELP b_seconds Time.\n# TYPE b_seconds histogram\n\
                    b_seconds_bucket{le=\"1\"} 2\nb_seconds_sum 1.5\nb_seconds_count 3\n\
                    # HELP c Level.\n# TYPE c gauge\nc{x=\"1\"} 1\nc{x=\"2\"} 2\n";
        let shown: Vec<_> = metrics(text)
            .into_iter()
            .map(|metric| (metric.name, metric.kind, metric.value, metric.series))
            .collect();
        let row = |name: &str, kind: &str, value: &str, series| {
            (name.to_owned(), kind.to_owned(), value.to_owned(), series)
        };
        let expected = [
            row("a_total", "counter", "5", 1),
            row("b_seconds", "histogram", "3", 1),
            row("c", "gauge", "", 2),
        ];
        assert_eq!(shown, expected);
    }
}
