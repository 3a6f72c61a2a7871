//! Metrics of authentication and authorization.

use std::{collections::BTreeSet, net::IpAddr};

use parking_lot::Mutex;
use prometheus::{IntCounterVec, IntGauge, Registry, core::Collector as _, proto::MetricFamily};

use super::{gauge, labelled_counter};

/// Pairs of user and address that have series of their own. The rest are summed.
const CLIENTS_MAX: usize = 500;

const OTHERS: &str = "(others)";

#[derive(Debug)]
pub struct AuthMetrics {
    refusals_total: IntCounterVec,
    /// The same with all users and clients summed. It is not registered.
    unnamed_refusals_total: IntCounterVec,
    clients: Mutex<BTreeSet<(IpAddr, String)>>,
    pub files_invalid: IntGauge,
}

impl AuthMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let [refusals_total, unnamed_refusals_total] = [registry, &Registry::new()].map(|registry| {
            let counter = labelled_counter(
                registry,
                "auth_refusals_total",
                "Calls that were refused, or with enforced=false would have been, by user, client address and reason.",
                &["user", "client", "reason", "enforced"],
            );
            counter.with_label_values(&[OTHERS, OTHERS, "no_permission", "true"]);
            counter
        });
        let help = "1 while a changed file of accounts cannot be used, so that the old accounts stay in force.";
        Self {
            refusals_total,
            unnamed_refusals_total,
            clients: Mutex::default(),
            files_invalid: gauge(registry, "auth_files_invalid", help),
        }
    }

    pub fn refused(&self, user: &str, address: IpAddr, reason: &str, is_enforced: bool) {
        let mut clients = self.clients.lock();
        let (client, address) = (
            (address, user.to_owned()),
            address.to_canonical().to_string(),
        );
        let is_listed =
            clients.contains(&client) || clients.len() < CLIENTS_MAX && clients.insert(client);
        let (user, address) = if is_listed {
            (user, &*address)
        } else {
            (OTHERS, OTHERS)
        };
        let enforced = if is_enforced { "true" } else { "false" };
        self.refusals_total
            .with_label_values(&[user, address, reason, enforced])
            .inc();
        self.unnamed_refusals_total
            .with_label_values(&[OTHERS, OTHERS, reason, enforced])
            .inc();
    }

    /// Replaces the series that name users and clients by their sums.
    pub(super) fn leave_out_clients(&self, families: &mut [MetricFamily]) {
        for mut sums in self.unnamed_refusals_total.collect() {
            let is_same = |family: &&mut MetricFamily| family.name().ends_with(sums.name());
            if let Some(family) = families.iter_mut().find(is_same) {
                family.set_metric(sums.take_metric());
            }
        }
    }
}
