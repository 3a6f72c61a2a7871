//! The JSON bodies of requests 3001 to 3010.

use serde::{Deserialize, Serialize};

use crate::{Entry, Invalid, PolicyType, Secret, User, credentials::exposed};

const SUBJECT_PREFIX: &str = "User:";

/// A user, or a change of one. The fields after the first four are RaftMQ's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UserInfo {
    pub username: String,
    /// Only in requests.
    #[serde(
        serialize_with = "exposed::optional",
        skip_serializing_if = "Option::is_none"
    )]
    pub password: Option<Secret>,
    /// `Super` or `Normal`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_type: Option<String>,
    /// `enable` or `disable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_status: Option<String>,
    /// The present password stays valid beside the new one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub retain_password: bool,
    /// Ends a rotation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub discard_old_password: bool,
    /// Only in responses.
    pub has_old_password: bool,
}

impl UserInfo {
    /// Describes a user without its secrets.
    pub fn of(user: &User) -> Self {
        Self {
            username: user.name.clone(),
            user_type: Some(if user.is_super { "Super" } else { "Normal" }.to_owned()),
            user_status: Some(
                if user.is_disabled {
                    "disable"
                } else {
                    "enable"
                }
                .to_owned(),
            ),
            has_old_password: user.old_secret.is_some(),
            ..Self::default()
        }
    }

    /// Changes what is given here. Doing so twice gives the same result.
    pub fn apply_to(&self, user: &mut User) -> Result<(), Invalid> {
        choose(
            &mut user.is_super,
            "userType",
            self.user_type.as_deref(),
            ["Super", "Normal"],
        )?;
        choose(
            &mut user.is_disabled,
            "userStatus",
            self.user_status.as_deref(),
            ["disable", "enable"],
        )?;
        if self.discard_old_password {
            user.old_secret = None;
        }
        let given = self
            .password
            .clone()
            .filter(|new| !new.expose().trim().is_empty());
        let Some(new) = given.filter(|new| *new != user.secret) else {
            return Ok(());
        };
        if self.retain_password && user.old_secret.as_ref().is_some_and(|old| *old != new) {
            return Err(Invalid::new(
                "the user has two secrets already; finish that rotation first",
            ));
        }
        let old = std::mem::replace(&mut user.secret, new);
        user.old_secret = self.retain_password.then_some(old);
        Ok(())
    }
}

fn choose(
    flag: &mut bool,
    what: &str,
    given: Option<&str>,
    [yes, no]: [&str; 2],
) -> Result<(), Invalid> {
    match given.unwrap_or_default().trim() {
        "" => {}
        word if word.eq_ignore_ascii_case(yes) => *flag = true,
        word if word.eq_ignore_ascii_case(no) => *flag = false,
        word => return Err(Invalid::word(what, word, &format!("{yes} or {no}"))),
    }
    Ok(())
}

/// Returns `User:NAME`.
pub fn subject_of(name: &str) -> String {
    format!("{SUBJECT_PREFIX}{name}")
}

/// Returns the name in `User:NAME`.
pub fn user_of(subject: &str) -> Result<&str, Invalid> {
    match subject.split_at_checked(SUBJECT_PREFIX.len()) {
        Some((prefix, name)) if prefix.eq_ignore_ascii_case(SUBJECT_PREFIX) && !name.is_empty() => {
            Ok(name)
        }
        _ => Err(Invalid::word("a subject", subject, "User:NAME")),
    }
}

/// The policies of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AclInfo {
    /// `User:NAME`.
    pub subject: String,
    pub policies: Vec<PolicyInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyInfo {
    /// `Custom`, also if it is empty, or `Default`.
    pub policy_type: String,
    pub entries: Vec<EntryInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EntryInfo {
    pub resource: String,
    pub actions: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<String>,
    pub decision: String,
}

impl AclInfo {
    pub fn of(name: &str, entries: &[Entry]) -> Self {
        let policies = [PolicyType::Custom, PolicyType::Default].map(|policy| PolicyInfo {
            policy_type: policy.name().to_owned(),
            entries: entries
                .iter()
                .filter(|entry| entry.policy == policy)
                .map(EntryInfo::of)
                .collect(),
        });
        let policies = policies
            .into_iter()
            .filter(|policy| !policy.entries.is_empty())
            .collect();
        Self {
            subject: subject_of(name),
            policies,
        }
    }

    /// Checks and returns the entries of all policies.
    pub fn entries(&self) -> Result<Vec<Entry>, Invalid> {
        let mut entries = Vec::new();
        for policy in &self.policies {
            let policy_type = policy.policy_type.parse()?;
            for entry in &policy.entries {
                entries.push(entry.parse(policy_type)?);
            }
        }
        Ok(entries)
    }
}

impl EntryInfo {
    pub fn of(entry: &Entry) -> Self {
        Self {
            resource: entry.resource.to_string(),
            actions: entry
                .actions
                .iter()
                .map(|action| action.name().to_owned())
                .collect(),
            source_ips: entry.sources.iter().map(ToString::to_string).collect(),
            decision: entry.decision.name().to_owned(),
        }
    }

    pub fn parse(&self, policy: PolicyType) -> Result<Entry, Invalid> {
        let mut actions = Vec::new();
        for action in &self.actions {
            let action = action.parse()?;
            if !actions.contains(&action) {
                actions.push(action);
            }
        }
        if actions.is_empty() {
            return Err(Invalid::new("a policy entry needs at least one action"));
        }
        Ok(Entry {
            policy,
            resource: self.resource.parse()?,
            actions,
            sources: self
                .source_ips
                .iter()
                .map(|source| source.parse())
                .collect::<Result<_, _>>()?,
            decision: self.decision.parse()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_of_a_rotation_can_be_repeated() {
        let mut user = User::new("ann", Secret::new("one"));
        for (change, is_ok, valid) in [
            (
                r#"{"password":"two","retainPassword":true}"#,
                true,
                "two one",
            ),
            (
                r#"{"password":"three","retainPassword":true}"#,
                false,
                "two one",
            ),
            (r#"{"password":"","userStatus":"ENABLE"}"#, true, "two one"),
            (r#"{"discardOldPassword":true}"#, true, "two"),
            (
                r#"{"password":"three","retainPassword":true}"#,
                true,
                "three two",
            ),
            (r#"{"password":"four"}"#, true, "four"),
        ] {
            for _ in 0..2 {
                let change: UserInfo = serde_json::from_str(change).unwrap();
                assert_eq!(change.apply_to(&mut user).is_ok(), is_ok);
                assert_eq!(
                    user.secrets()
                        .map(Secret::expose)
                        .collect::<Vec<_>>()
                        .join(" "),
                    valid
                );
            }
        }
    }
}
