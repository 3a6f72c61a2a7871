//! The arithmetic of ResourceQuotas for objects that take the place of others. Pure.

use k8s_openapi::api::core::v1::{ResourceQuota, ScopedResourceSelectorRequirement};
use kube::ResourceExt as _;

use super::usage::{Amounts, ONE, Usage, amounts};
use crate::drift::thousandths;

/// A quota as the API server enforces it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Quota {
    name: String,
    hard: Amounts,
    used: Amounts,
    scopes: Vec<ScopedResourceSelectorRequirement>,
}

impl Quota {
    pub(super) fn of(quota: &ResourceQuota) -> Self {
        let spec = quota.spec.clone().unwrap_or_default();
        let status = quota.status.clone().unwrap_or_default();
        let plain = spec.scopes.into_iter().flatten();
        let plain = plain.map(|scope_name| ScopedResourceSelectorRequirement {
            scope_name,
            operator: "Exists".to_owned(),
            values: None,
        });
        let selected = spec.scope_selector.and_then(|one| one.match_expressions);
        Self {
            name: quota.name_any(),
            hard: amounts(&status.hard),
            used: amounts(&status.used),
            scopes: plain.chain(selected.into_iter().flatten()).collect(),
        }
    }

    /// Returns how much of a resource an object counts for in this quota.
    fn share(&self, usage: &Usage, resource: &str) -> f64 {
        let is_in = |scope: &ScopedResourceSelectorRequirement| {
            let value = usage.scopes.get(scope.scope_name.as_str());
            let is_listed = scope.values.iter().flatten().any(|one| Some(one) == value);
            usage.is_claim == (scope.scope_name == "VolumeAttributesClass")
                && match scope.operator.as_str() {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    "DoesNotExist" => value.is_none(),
                    _ => value.is_some(),
                }
        };
        let amount = usage.amounts.get(resource).copied();
        let is_named = usage.covered_by.as_ref() == Some(&self.name);
        let amount = amount.filter(|_| is_named || self.scopes.iter().all(is_in));
        amount.unwrap_or_default()
    }
}

/// What the API server says of the first quota that has no room for one more object.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Exceeded {
    quota: Quota,
    requested: Amounts,
}

impl Exceeded {
    /// Reads `... exceeded quota: NAME, requested: a=1,b=2, used: a=3,b=4, limited: a=3,b=5`.
    pub(super) fn read(message: &str) -> Option<Self> {
        let (_, rest) = message.split_once("exceeded quota: ")?;
        let (name, rest) = rest.split_once(", requested: ")?;
        let (requested, rest) = rest.split_once(", used: ")?;
        let (used, hard) = rest.split_once(", limited: ")?;
        let read = |list: &str| -> Option<Amounts> {
            let pairs = list.split(',').map(|pair| {
                let (name, amount) = pair.split_once('=')?;
                Some((name.to_owned(), thousandths(amount)?))
            });
            pairs.collect()
        };
        Some(Self {
            quota: Quota {
                name: name.to_owned(),
                hard: read(hard)?,
                used: read(used)?,
                scopes: Vec::new(),
            },
            requested: read(requested)?,
        })
    }

    /// Replaces estimates by the API server's figures, which include what webhooks change. Adds its quota if that is
    /// none of the namespace, as OpenShift's ClusterResourceQuotas are not.
    pub(super) fn correct(&self, new: &mut Usage, quotas: &mut Vec<Quota>) {
        new.amounts.extend(self.requested.clone());
        new.covered_by = Some(self.quota.name.clone());
        if quotas.iter().all(|quota| quota.name != self.quota.name) {
            quotas.push(self.quota.clone());
        }
    }
}

/// A pod that is replaced, added or removed.
#[derive(Debug)]
pub(super) struct Swap {
    /// For a pod that is missing, what the present template would create.
    pub(super) old: Option<Usage>,
    pub(super) new: Option<Usage>,
    /// Whether `old` is certainly part of the use that quotas report.
    pub(super) is_counted: bool,
}

/// Checks that `new` is admitted once `old` is gone. A quota that was lowered below its use refuses even an equal one.
///
/// # Errors
/// Names the quota that has no room.
pub(super) fn allow_one(quotas: &[Quota], old: &Usage, new: &Usage) -> Result<(), String> {
    allow(quotas, |quota, resource| {
        let needed = quota.share(new, resource);
        (needed > 0.0).then(|| needed - quota.share(old, resource))
    })
}

/// Checks that there is room for what the swaps need in addition. Without that, they pass even an exceeded quota:
/// smaller pods are the way back under it.
///
/// # Errors
/// Names the quota that has no room.
pub(super) fn allow_all(quotas: &[Quota], swaps: &[Swap]) -> Result<(), String> {
    allow(quotas, |quota, resource| {
        let share = |usage: &Usage| quota.share(usage, resource);
        let (mut growth, mut uncounted) = (0.0_f64, 0.0_f64);
        for swap in swaps {
            let old = swap.old.as_ref().map_or(0.0, share);
            let new = swap.new.as_ref().map(share);
            // A pod that shrinks may be the last one to be replaced.
            growth += new.map_or(-old, |new| (new - old).max(0.0));
            if !swap.is_counted {
                uncounted += new.map_or(old, |new| new.min(old));
            }
        }
        (growth > 0.0).then_some(growth + uncounted)
    })
}

/// `growth` returns by how much the use of a resource changes, or `None` if its limit does not matter.
fn allow(quotas: &[Quota], growth: impl Fn(&Quota, &str) -> Option<f64>) -> Result<(), String> {
    for quota in quotas {
        for (resource, hard) in &quota.hard {
            let Some(growth) = growth(quota, resource) else {
                continue;
            };
            let name = &quota.name;
            let used = quota.used.get(resource);
            let used =
                used.ok_or_else(|| format!("quota {name} has not counted {resource} yet"))?;
            if used + growth > *hard {
                let [needed, used, hard] =
                    [used + growth, *used, *hard].map(|amount| shown(resource, amount));
                return Err(format!(
                    "exceeded quota: {name} limits {resource} to {hard}; the namespace uses {used}, and would \
                     need {needed}"
                ));
            }
        }
    }
    Ok(())
}

/// Writes an amount as a quantity, and bytes in the largest unit that divides them.
fn shown(resource: &str, amount: f64) -> String {
    let amount = amount / ONE;
    let mut of_bytes = ["memory", "storage", "hugepages"].iter();
    let is_size = of_bytes.any(|word| resource.contains(word)) && !resource.ends_with("claims");
    let units = [("Ti", 4), ("Gi", 3), ("Mi", 2), ("Ki", 1)];
    let mut units = units
        .map(|(unit, power)| (unit, amount / 1024_f64.powi(power)))
        .into_iter();
    match units.find(|(_, number)| is_size && *number >= 1.0 && number.fract() == 0.0) {
        Some((unit, number)) => format!("{number}{unit}"),
        None => amount.to_string(),
    }
}
