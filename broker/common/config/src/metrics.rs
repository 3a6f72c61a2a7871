//! The keys for the metrics with RocketMQ 5's names.

use std::collections::BTreeMap;

use super::{BrokerConfig, Report};

/// The labels that those metrics have already. Prometheus drops a whole scrape if a series has one twice.
const TAKEN_LABELS: &str = "cluster consume_mode consumer_group is_long_polling is_retry is_system language le message_type \
    node_id node_type protocol_type request_code storage_medium storage_type topic version";

/// Parses one `NAME:VALUE`. As in RocketMQ, a character that Prometheus does not allow in a name becomes `_`.
fn parse_label(item: &str) -> Result<(String, &str), &'static str> {
    let (name, value) = item
        .split_once(':')
        .map(|(name, value)| (name.trim(), value.trim()))
        .filter(|(name, value)| !name.is_empty() && !value.is_empty() && !value.contains(':'))
        .ok_or("it is not NAME:VALUE")?;
    if !name.is_ascii() {
        return Err("Prometheus does not allow that name");
    }
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    if name.starts_with("__") || name.starts_with(|c: char| c.is_ascii_digit()) {
        return Err("Prometheus does not allow that name");
    }
    if TAKEN_LABELS.split(' ').any(|taken| taken == name) {
        return Err("the metrics have that label already");
    }
    Ok((name, value))
}

impl BrokerConfig {
    /// Whether the metrics at `httpPort` also have the names of RocketMQ 5.
    #[must_use]
    pub fn exports_rocketmq_metrics(&self) -> bool {
        self.metrics_exporter_type == "PROM"
    }

    /// Returns the valid labels of `metricsLabel` by name.
    #[must_use]
    pub fn added_metric_labels(&self) -> BTreeMap<String, &str> {
        self.label_items().flat_map(parse_label).collect()
    }

    fn label_items(&self) -> impl Iterator<Item = &str> {
        let items = self.metrics_label.split(',').map(str::trim);
        items.filter(|item| !item.is_empty())
    }

    pub(super) fn check_metrics(&self, report: &mut Report<'_>) {
        if !["DISABLE", "PROM"].contains(&&*self.metrics_exporter_type) {
            let text = "metricsExporterType has no effect unless it is PROM: metrics are served at httpPort";
            report.warn("metricsExporterType", text.to_owned());
        }
        if self.label_items().next().is_some() && !self.exports_rocketmq_metrics() {
            let text = "metricsLabel has no effect without metricsExporterType=PROM";
            report.warn("metricsLabel", text.to_owned());
        }
        for item in self.label_items() {
            if let Err(reason) = parse_label(item) {
                let text = format!("metricsLabel: {item:?} is left out, because {reason}");
                report.warn("metricsLabel", text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_that_would_spoil_the_scrape_is_left_out_with_a_warning() {
        let labels = "metricsLabel=zone:west, my.team:shop,,zone:east,topic:T,1st:x,__name__:x,url:a:b,bare,\u{533a}:x";
        let arguments = ["metricsExporterType=PROM", labels].map(str::to_owned);
        let (config, warnings) = BrokerConfig::load(&[], &arguments).unwrap();
        let expected = [("my_team".to_owned(), "shop"), ("zone".to_owned(), "east")];
        assert_eq!(config.added_metric_labels(), BTreeMap::from(expected));
        let left_out = warnings
            .iter()
            .filter(|one| one.to_string().contains("is left out"));
        assert_eq!(left_out.count(), 6, "{warnings:?}");
    }
}
