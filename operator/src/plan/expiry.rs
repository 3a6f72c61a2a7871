//! Decides where a declared consumer group is exempted from `groupExpiry`. Pure.
//!
//! The attribute is no part of the specification: a group that lacks it has not drifted, and is ready.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use super::declared::elapsed;
use super::writes::Survey;
use crate::brokers::topics::SubscriptionGroupConfig;
use crate::crd::DeclaredStatus;

const EXPIRY: &str = "expiry";
const NEVER: &str = "never";

/// Shortest pause before another attempt.
const AGAIN_MIN: Duration = Duration::from_secs(2);

/// Returns the change that keeps a group from expiring.
pub(crate) fn exemption() -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        attributes: [(EXPIRY.to_owned(), NEVER.to_owned())].into(),
        ..SubscriptionGroupConfig::default()
    }
}

/// Returns the broker names that are to get it: of those that have the group without it, one of the `members` of the
/// catalog, and all others.
pub(crate) fn to_exempt(
    survey: &Survey<SubscriptionGroupConfig>,
    members: &BTreeSet<String>,
) -> Vec<String> {
    let lacking = survey.iter().filter_map(|(name, seen)| {
        let present = seen.as_ref().ok()?.present.as_ref()?;
        (!present.attributes.contains_key(EXPIRY)).then(|| name.clone())
    });
    let (shared, apart): (Vec<_>, Vec<_>) = lacking.partition(|name| members.contains(name));
    shared.into_iter().take(1).chain(apart).collect()
}

/// Returns when to try again, at the latest. A new cluster is about to raise its feature level, and an old one may never do
/// so. So the pause grows with the age of condition Ready.
pub(crate) fn again(status: &DeclaredStatus, now: Timestamp) -> Duration {
    let since = status.ready().map(|ready| ready.last_transition_time.0);
    elapsed(since.unwrap_or(now), now).max(AGAIN_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::declared::Problem;
    use crate::plan::writes::Seen;

    #[test]
    fn only_a_group_that_exists_without_the_attribute_gets_it() {
        let seen = |present| {
            Ok(Seen {
                present,
                ..Seen::default()
            })
        };
        let plain = || seen(Some(SubscriptionGroupConfig::default()));
        let survey = [
            ("apart", plain()),
            ("away", Err(Problem::away("nobody leads"))),
            ("exempt", seen(Some(exemption()))),
            ("member-1", plain()),
            ("member-2", plain()),
            ("missing", seen(None)),
        ];
        let survey = survey.map(|(name, seen)| (name.to_owned(), seen)).into();
        let members = ["exempt", "member-1", "member-2"].map(str::to_owned).into();
        assert_eq!(to_exempt(&survey, &members), ["member-1", "apart"]);
    }
}
