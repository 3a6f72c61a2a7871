//! A user with its secrets and its policy, and the form in which the log stores it.

use std::{iter::once, net::IpAddr};

use raftmq_remoting::name::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC,
};
use serde::{Deserialize, Serialize};

use crate::{
    Action, Credentials, Decision, Entry, Invalid, Permission, Resource, Secret,
    credentials::exposed, policy,
};

/// Longest name of a user. Unit: bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// Longest secret. Unit: bytes.
const SECRET_BYTES_MAX: usize = 1024;

/// Most entries that can be stored for one user. Each of its requests looks at all of them.
pub const ENTRIES_MAX: usize = 1024;

/// Topics in which messages of all other topics wait.
const HOLDING_TOPICS: [&str; 4] = [
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_CHECK_MAX_TOPIC,
];

/// A client's identity and rights.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// Not a hash: checking a signature takes the very secret that made it.
    pub secret: Secret,
    /// A second valid secret, during a rotation.
    pub old_secret: Option<Secret>,
    /// A super user needs no policy.
    pub is_super: bool,
    pub is_disabled: bool,
    /// Names the controller that manages this user, if one does.
    pub owner: String,
    pub entries: Vec<Entry>,
}

/// The stored JSON. A change needs a new feature level. `User` itself cannot be serialized, so no report can contain one.
#[derive(Serialize, Deserialize)]
#[serde(remote = "User")]
struct Record {
    name: String,
    #[serde(serialize_with = "exposed::required")]
    secret: Secret,
    #[serde(serialize_with = "exposed::optional")]
    old_secret: Option<Secret>,
    is_super: bool,
    is_disabled: bool,
    owner: String,
    entries: Vec<Entry>,
}

impl User {
    /// Returns an enabled user without rights.
    pub fn new(name: &str, secret: Secret) -> Self {
        Self {
            name: name.to_owned(),
            secret,
            ..Self::default()
        }
    }

    /// Reads credentials as a configuration gives them.
    pub fn super_user_from_json(text: &str) -> Result<Self, Invalid> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Given {
            #[serde(alias = "username")]
            access_key: String,
            #[serde(alias = "password")]
            secret_key: Secret,
            alternate_secret_key: Option<Secret>,
        }
        let given =
            raftmq_text::parse_json(text)
                .ok()
                .and_then(|mut fields: serde_json::Map<_, _>| {
                    // RocketMQ takes a number for its digits.
                    for value in fields.values_mut().filter(|value| value.is_number()) {
                        *value = value.to_string().into();
                    }
                    serde_json::from_value(fields.into()).ok()
                });
        // The parser's own error may quote the secret.
        let given: Given = given.ok_or_else(|| {
            Invalid::new("expected a JSON object with the strings accessKey and secretKey, or username and password")
        })?;
        let user = Self {
            old_secret: given
                .alternate_secret_key
                .filter(|secret| !secret.expose().is_empty()),
            is_super: true,
            ..Self::new(&given.access_key, given.secret_key)
        };
        user.check().map(|()| user)
    }

    pub fn credentials(&self) -> Credentials {
        Credentials {
            access_key: self.name.clone(),
            secret_key: self.secret.clone(),
        }
    }

    /// Returns the secrets that are valid.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        once(&self.secret).chain(&self.old_secret)
    }

    /// Whether this user has a permission when it calls a broker of `cluster` from `address`.
    pub fn may(&self, permission: Permission<'_>, cluster: &str, address: IpAddr) -> bool {
        if self.is_disabled || permission.action == Action::Replicate {
            return false;
        }
        let allows = |permission| {
            policy::allows(&self.entries, permission, cluster, address)
                && !self.would_see_too_much(permission)
        };
        // First without the alternatives: denying Update must not keep a consumer from committing its offsets.
        self.is_super || allows(permission.or(&[])) || allows(permission)
    }

    /// Whether a wildcard would let this user read, in a holding topic, messages of topics that it may not read.
    fn would_see_too_much(&self, permission: Permission<'_>) -> bool {
        let Resource::Topic(topic) = permission.resource else {
            return false;
        };
        if !HOLDING_TOPICS.contains(&topic) {
            return false;
        }
        let is_reading = |entry: &&Entry| {
            let has = |action| entry.actions.contains(&action);
            entry.resource.covers_topics() && (has(Action::All) || permission.actions().any(has))
        };
        let entries = || self.entries.iter().filter(is_reading);
        let reads_all = entries().any(|entry| entry.resource.is_wildcard())
            && entries().all(|entry| entry.decision == Decision::Allow);
        !reads_all && !entries().any(|entry| entry.resource.names(topic))
    }

    /// Checks the limits of a user.
    pub fn check(&self) -> Result<(), Invalid> {
        let name = &self.name;
        // HTTP's basic authentication ends the name at a colon.
        let is_odd = name.trim() != name || name.contains(|c: char| c == ':' || c.is_control());
        if name.is_empty() || name.len() > NAME_BYTES_MAX || is_odd {
            return Err(Invalid(format!(
                "a user name has 1 to {NAME_BYTES_MAX} bytes, no colon or control character, and no space at its ends"
            )));
        }
        for secret in self.secrets().map(Secret::expose) {
            if secret.trim().is_empty() || secret == Secret::MASK {
                return Err(Invalid::new("password can not be blank"));
            }
            if secret.len() > SECRET_BYTES_MAX {
                return Err(Invalid(format!(
                    "a secret has at most {SECRET_BYTES_MAX} bytes"
                )));
            }
        }
        if self.entries.len() > ENTRIES_MAX {
            return Err(Invalid(format!(
                "a user has at most {ENTRIES_MAX} policy entries; use prefixes such as Topic:a*"
            )));
        }
        Ok(())
    }

    /// Encodes the user for the log, with its secrets.
    pub fn to_record(&self) -> Vec<u8> {
        let mut record = Vec::new();
        Record::serialize(self, &mut serde_json::Serializer::new(&mut record))
            .expect("a user is valid JSON");
        record
    }

    pub fn from_record(record: &[u8]) -> Option<Self> {
        Record::deserialize(&mut serde_json::Deserializer::from_slice(record)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::tests::entry;

    #[test]
    fn the_stored_form_never_changes() {
        let record = concat!(
            r#"{"name":"ann","secret":"new","old_secret":"old","is_super":false,"is_disabled":true,"owner":"o","#,
            r#""entries":[{"policy":"Default","resource":"Topic:a*","#,
            r#""actions":["All","Publish","Subscribe","Create","Update","Delete","Get","List"],"#,
            r#""sources":["10.0.0.0/8","::1"],"decision":"Deny"},"#,
            r#"{"policy":"Custom","resource":"*","actions":["Get"],"sources":[],"decision":"Allow"}]}"#
        );
        let user = User::from_record(record.as_bytes()).unwrap();
        assert_eq!(user.entries[1], entry("Custom Allow Get *"));
        assert_eq!(user.to_record(), record.as_bytes());
    }

    #[test]
    fn a_denied_alternative_cancels_no_right() {
        let commit = Permission::topic(Action::Subscribe, "%RETRY%g+T").or(&[Action::Update]);
        for (denied, expected) in [("Update", true), ("Sub", false)] {
            let entries = vec![
                entry("Custom Allow All *"),
                entry(&format!("Custom Deny {denied} Group:g")),
            ];
            let user = User {
                entries,
                ..User::default()
            };
            assert_eq!(user.may(commit, "C", [10, 0, 0, 1].into()), expected);
        }
    }

    #[test]
    fn waiting_messages_are_read_only_with_a_right_to_all_topics_or_by_name() {
        for (rules, expected) in [
            (&["Allow Sub Topic:*"][..], true),
            (&["Allow Sub Topic:SCHEDULE_TOPIC_XXXX"], true),
            (&["Allow Sub Topic:S*"], false),
            (&["Allow All *", "Deny Sub Topic:wages"], false),
        ] {
            let entries = rules
                .iter()
                .map(|rule| entry(&format!("Custom {rule}")))
                .collect();
            let user = User {
                entries,
                ..User::default()
            };
            let permission = Permission::topic(Action::Subscribe, SCHEDULE_TOPIC);
            assert_eq!(
                user.may(permission, "C", [10, 0, 0, 1].into()),
                expected,
                "{rules:?}"
            );
        }
    }
}
