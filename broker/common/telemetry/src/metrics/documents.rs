//! Compares the documented metrics with the registered ones.

use std::cell::RefCell;
use std::collections::BTreeMap;

use prometheus::core::Collector;
use prometheus::proto::MetricType;

use super::{Metrics, PREFIX, names, process, text::Family};

const PAGE: &str = include_str!("../../../../docs/metrics.md");

thread_local! {
    /// By name, the cells of a row other than the unit: type, labels, help.
    static REGISTERED: RefCell<BTreeMap<String, [String; 3]>> = const { RefCell::new(BTreeMap::new()) };
}

/// Records a metric that is being registered.
pub(super) fn note(metric: &impl Collector) {
    let families = metric.collect();
    for (described, family) in metric.desc().into_iter().zip(families) {
        let kind = match family.get_field_type() {
            MetricType::COUNTER => "counter",
            MetricType::HISTOGRAM => "histogram",
            _ => "gauge",
        };
        let name = format!("{PREFIX}_{}", described.fq_name);
        let labels: Vec<&str> = described
            .variable_labels
            .iter()
            .map(String::as_str)
            .collect();
        add(name, kind, &labels, &described.help);
    }
}

fn add(name: String, kind: &str, labels: &[&str], help: &str) {
    let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
    let row = [kind.to_owned(), labels.join(", "), help.to_owned()];
    REGISTERED.with_borrow_mut(|registered| registered.insert(name, row));
}

/// Returns the cells of the rows whose first one is the name of a metric.
fn rows() -> BTreeMap<String, Vec<String>> {
    let lines = PAGE
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.strip_suffix(" |"));
    let rows = lines.filter_map(|line| {
        let (name, rest) = line.split_once("` | ")?;
        Some((
            name.to_owned(),
            rest.split(" | ").map(str::to_owned).collect(),
        ))
    });
    rows.collect()
}

#[test]
fn the_page_has_every_metric_as_it_is() {
    let _ = Metrics::new();
    let texts = process::FAMILIES
        .into_iter()
        .map(|family| (family, &[][..]));
    for (Family { name, kind, help }, labels) in texts.chain(names::families()) {
        add(name.to_owned(), kind.name(), labels, help);
    }
    let page = rows();
    let registered = REGISTERED.take();
    let mut problems = Vec::new();
    for (name, [kind, labels, help]) in &registered {
        let unit = match name.trim_end_matches("_total").rsplit('_').next() {
            Some("seconds") => "s",
            Some("bytes") => "bytes",
            Some("ratio") => "0 to 1",
            _ => "",
        };
        let row = page.get(name).map(Vec::as_slice).unwrap_or_default();
        let [its_kind, its_unit, its_labels, its_help, ..] = row else {
            problems.push(format!(
                "| `{name}` | {kind} | {unit} | {labels} | {help} | |"
            ));
            continue;
        };
        let is_same = (its_kind, its_labels, its_help) == (kind, labels, help);
        if !is_same || !unit.is_empty() && its_unit != unit {
            problems.push(format!(
                "| `{name}` | {kind} | {unit} | {labels} | {help} |"
            ));
        }
    }
    // Metrics of operators and standbys have tests of their own; those of RocketMQ appear in a comparison.
    let foreign = ["raftmq_operator_", "raftmq_standby_", "rocketmq_"];
    let of_brokers = page
        .keys()
        .filter(|name| !foreign.iter().any(|prefix| name.starts_with(prefix)));
    let gone = of_brokers.filter(|name| !registered.contains_key(*name));
    problems.extend(gone.map(|name| format!("{name} is gone")));
    assert!(
        problems.is_empty(),
        "docs/metrics.md:\n{}",
        problems.join("\n")
    );
}
