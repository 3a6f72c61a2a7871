//! Quotas that keep refusing clients. Each broker counts for itself, so their counts are added up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cause, Finding, counted, span};

/// Most findings about quotas.
const SHOWN_MAX: usize = 10;

/// The refusals of one quota at one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaTrouble {
    /// The configuration key of the quota.
    pub key: String,
    /// The user, topic or address that has reached it. Empty if the reader may not see it.
    pub name: String,
    pub requests: u64,
    /// For how long requests have been refused.
    pub seconds: u64,
}

/// Returns one finding for each quota and name, those with the most refusals first.
pub(super) fn findings<'a>(troubles: impl Iterator<Item = &'a QuotaTrouble>) -> Vec<Finding> {
    let mut sums: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for one in troubles {
        let (requests, seconds) = sums.entry((&one.key, &one.name)).or_default();
        (*requests, *seconds) = (
            requests.saturating_add(one.requests),
            one.seconds.max(*seconds),
        );
    }
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, sum)| std::cmp::Reverse(*sum));
    let finding = |((key, name), (requests, seconds)): ((&str, &str), (u64, u64))| {
        let name = if name.is_empty() {
            "a topic that you may not see"
        } else {
            name
        };
        let message = format!(
            "{name} keeps reaching {key}, which has refused {} in {}",
            counted(requests, "request"),
            span(seconds)
        );
        let advice =
            "slow that application down, or raise the quota; `raftmq cluster quota` shows it";
        Finding::new(Cause::QuotaRefusing, message, advice)
    };
    sums.into_iter().take(SHOWN_MAX).map(finding).collect()
}
