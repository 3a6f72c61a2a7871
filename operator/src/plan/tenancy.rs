//! What a tenant may name, and which rights its users may have. Pure.
//!
//! A tenant reads the messages of these refusals, so they name nothing but its own entry.

use crate::brokers::users::{PolicyEntry, User};
use crate::crd::Tenant;

use super::declared::Problem;

/// Reason when a resource asks for more than its tenant has.
const NOT_ALLOWED: &str = "NotAllowed";

const DEAD_LETTERS: &str = "%DLQ%";

/// The beginning of the owner that brokers record for the user of a resource.
pub(super) const USER_OWNER: &str = "RaftUser/";

/// Returns the namespace of the tenant that has declared a user; `None` for all other users.
pub(crate) fn namespace_of(user: &User) -> Option<&str> {
    Some(user.owner.strip_prefix(USER_OWNER)?.split_once('/')?.0)
}

impl Tenant {
    /// Whether a consumer group or a user is its own. For a pattern, whether all that match are.
    pub(crate) fn owns(&self, name: &str) -> bool {
        name.starts_with(&self.prefix)
    }

    /// The same for a topic, which may hold the dead letters of one of its groups.
    pub(crate) fn owns_topic(&self, name: &str) -> bool {
        self.owns(name.strip_prefix(DEAD_LETTERS).unwrap_or(name))
    }

    /// Refuses a name that is not its own. `what` is for example `topic`.
    pub(crate) fn foreign(&self, what: &str, name: &str) -> Problem {
        let Self {
            namespace, prefix, ..
        } = self;
        let message = format!(
            "{what} {name} does not begin with {prefix}, the prefix of namespace {namespace}"
        );
        Problem::new(NOT_ALLOWED, message)
    }

    /// Returns the actions of a rule that the tenant may have.
    fn granted(&self, rule: &PolicyEntry) -> Vec<String> {
        let shared = match rule.resource.split_once(':') {
            Some(("Group", name)) if self.owns(name) => return rule.actions.clone(),
            Some(("Topic", name)) if self.owns_topic(name) => return rule.actions.clone(),
            Some(("Topic", name)) => self.shares.iter().find(|share| share.topic == name),
            _ => None,
        };
        match shared {
            None => Vec::new(),
            Some(_) if rule.deny => rule.actions.clone(),
            Some(share) => {
                let is_shared =
                    |action: &&String| share.actions.iter().any(|one| one.name() == *action);
                rule.actions.iter().filter(is_shared).cloned().collect()
            }
        }
    }

    /// Returns why a user may not have these rights, if [`confined`] would take any away.
    pub(super) fn refuse_rights(&self, is_super: bool, rules: &[PolicyEntry]) -> Option<Problem> {
        let refused = rules.iter().filter_map(|rule| {
            let granted = self.granted(rule);
            let mut actions = rule.actions.clone();
            actions.retain(|action| !granted.contains(action));
            (!actions.is_empty()).then(|| format!("{} on {}", actions.join(", "), rule.resource))
        });
        let refused = Vec::from_iter(
            is_super
                .then(|| "super".to_owned())
                .into_iter()
                .chain(refused),
        );
        let shares = self.shares.iter().map(|share| {
            let actions = Vec::from_iter(share.actions.iter().map(|action| action.name()));
            format!(", and {} on topic {}", actions.join(" and "), share.topic)
        });
        let message = format!(
            "namespace {} may not have rules with {}. It has the topics and groups that begin with {}, their dead letters{}",
            self.namespace,
            refused.join("; "),
            self.prefix,
            String::from_iter(shares)
        );
        (!refused.is_empty()).then(|| Problem::new(NOT_ALLOWED, message))
    }
}

/// Returns a user of a tenant without the rights that it may not have. Without a tenant, or with a name that is not the
/// tenant's any more, it is disabled.
pub(crate) fn confined(mut user: User, tenant: Option<&Tenant>) -> User {
    let Some(tenant) = tenant.filter(|tenant| tenant.owns(&user.name)) else {
        return User {
            disabled: true,
            ..user
        };
    };
    user.super_user = false;
    user.policies.retain_mut(|rule| {
        rule.actions = tenant.granted(rule);
        !rule.actions.is_empty()
    });
    user
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shop() -> Tenant {
        let shares = json!([{"topic": "events", "actions": ["Sub"]}]);
        serde_json::from_value(json!({"namespace": "shop", "prefix": "shop-", "shares": shares}))
            .unwrap()
    }

    fn user(resource: &str, actions: &str) -> User {
        User {
            name: "shop-app".to_owned(),
            policies: vec![PolicyEntry {
                resource: resource.to_owned(),
                actions: actions.split(' ').map(str::to_owned).collect(),
                ..PolicyEntry::default()
            }],
            ..User::default()
        }
    }

    #[test]
    fn a_user_keeps_exactly_the_rights_that_are_not_refused() {
        for (resource, asked, granted) in [
            ("Topic:shop-*", "All", "All"),
            ("Topic:%DLQ%shop-billing", "Sub", "Sub"),
            ("Group:shop-billing", "Sub", "Sub"),
            ("Topic:events", "Sub", "Sub"),
            ("Topic:events", "Pub Sub", "Sub"),
            ("Topic:events", "All", ""),
            ("Topic:events*", "Sub", ""),
            ("Group:events", "Sub", ""),
            ("Topic:shop*", "Sub", ""),
            ("Topic:%DLQ%*", "Sub", ""),
            ("Group:%DLQ%shop-billing", "Sub", ""),
            ("Topic:*", "Get", ""),
            ("Cluster:*", "Get", ""),
            ("*", "All", ""),
        ] {
            let user = user(resource, asked);
            let refusal = shop().refuse_rights(false, &user.policies);
            assert_eq!(refusal.is_none(), asked == granted, "{resource} {asked}");
            let left = confined(user, Some(&shop())).policies;
            let left = String::from_iter(left.iter().map(|rule| rule.actions.join(" ")));
            assert_eq!(left, granted, "{resource} {asked}");
        }
    }

    #[test]
    fn a_tenant_has_no_super_user_and_a_former_one_no_working_user() {
        let mut user = user("Topic:shop-a", "Pub");
        user.super_user = true;
        assert!(shop().refuse_rights(true, &[]).is_some());
        let kept = confined(user.clone(), Some(&shop()));
        assert!(!kept.super_user && !kept.disabled);
        assert!(confined(user.clone(), None).disabled);
        user.name = "former-app".to_owned();
        assert!(confined(user, Some(&shop())).disabled);
    }

    #[test]
    fn only_the_owner_of_a_user_tells_its_tenant() {
        for (owner, namespace) in [
            ("RaftUser/shop/app", Some("shop")),
            ("RaftUser/app", None),
            ("a/b/c", None),
        ] {
            let user = User {
                owner: owner.to_owned(),
                ..User::default()
            };
            assert_eq!(namespace_of(&user), namespace);
        }
    }
}
