//! `plain_acl.yml`, the access control of RocketMQ 4. Its accounts become users with equivalent policies.

mod whitelist;

use std::{collections::BTreeSet, net::IpAddr};

use raftmq_remoting::name::TRACE_TOPIC;
use serde::{Deserialize, de::IgnoredAny};

use self::whitelist::AddressPattern;
use crate::{Action, Decision, Entry, Invalid, PolicyType, Secret, User};

/// The content of one or more files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainAcl {
    pub users: Vec<User>,
    first_admin: Option<usize>,
    /// Each with the access key for which it holds, unless it holds for anybody.
    whitelist: Vec<(Option<String>, AddressPattern)>,
}

/// Unknown keys are refused: a misspelled `topicPerms` would lift its denials.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct File {
    global_white_remote_addresses: Option<Vec<Option<String>>>,
    accounts: Option<Vec<Account>>,
    #[serde(rename = "dataVersion")]
    _data_version: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Account {
    access_key: String,
    secret_key: Option<Secret>,
    white_remote_address: Option<String>,
    admin: Option<String>,
    default_topic_perm: Option<String>,
    default_group_perm: Option<String>,
    topic_perms: Option<Vec<String>>,
    group_perms: Option<Vec<String>>,
}

impl PlainAcl {
    /// Adds a file. Of accounts with the same access key the first one counts, as in RocketMQ.
    pub fn add(&mut self, text: &str) -> Result<(), Invalid> {
        let file: Option<File> =
            serde_yaml::from_str(text.trim_start_matches('\u{feff}')).map_err(without_content)?;
        let file = file.unwrap_or_default();
        for pattern in file
            .global_white_remote_addresses
            .into_iter()
            .flatten()
            .flatten()
        {
            self.add_addresses(None, &pattern)?;
        }
        let mut names: BTreeSet<String> = self.users.iter().map(|user| user.name.clone()).collect();
        for (index, account) in file.accounts.iter().flatten().enumerate() {
            if names.insert(account.access_key.clone()) {
                self.add_account(account)
                    .map_err(|error| Invalid(format!("account {}: {error}", index + 1)))?;
            }
        }
        Ok(())
    }

    /// Lets every account send message traces, whatever its rights are, as RocketMQ does since 4.9.4. Accounts that are
    /// copied into the log do not get this right, because ACL 2.0 has no such rule.
    pub fn allow_traces(&mut self) {
        let resource = format!("Topic:{TRACE_TOPIC}");
        let traces =
            entry(&resource, &[Action::Publish], Decision::Allow).expect("the name is valid");
        for user in self.users.iter_mut().filter(|user| !user.is_super) {
            user.entries.retain_mut(|own| {
                if own.resource == traces.resource {
                    own.actions.retain(|action| *action != Action::Publish);
                }
                !own.actions.is_empty()
            });
            user.entries.push(traces.clone());
        }
    }

    /// Whether a client at this address, which may name an account, needs no signature.
    pub fn trusts(&self, access_key: Option<&str>, address: IpAddr) -> bool {
        let mut patterns = self.whitelist.iter();
        patterns.any(|(key, pattern)| {
            (key.is_none() || key.as_deref() == access_key) && pattern.matches(address)
        })
    }

    /// Whether an address is trusted for any account.
    pub fn lists(&self, address: IpAddr) -> bool {
        self.whitelist
            .iter()
            .any(|(_, pattern)| pattern.matches(address))
    }

    pub fn has_whitelist(&self) -> bool {
        !self.whitelist.is_empty()
    }

    pub(crate) fn admin(&self) -> Option<&User> {
        self.users.get(self.first_admin?)
    }

    fn add_addresses(&mut self, access_key: Option<&String>, text: &str) -> Result<(), Invalid> {
        let patterns = AddressPattern::parse_list(text)?.into_iter();
        self.whitelist
            .extend(patterns.map(|pattern| (access_key.cloned(), pattern)));
        Ok(())
    }

    fn add_account(&mut self, account: &Account) -> Result<(), Invalid> {
        let mut user = User::new(
            &account.access_key,
            account.secret_key.clone().unwrap_or_default(),
        );
        user.check()?;
        let is_admin = match account
            .admin
            .as_deref()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            "true" | "yes" | "on" => true,
            "false" | "no" | "off" | "" => false,
            other => return Err(Invalid::word("admin", other, "true or false")),
        };
        // An administrator is bound by its lists of topics and groups, if it has any.
        user.is_super = is_admin
            && account
                .topic_perms
                .iter()
                .chain(&account.group_perms)
                .all(Vec::is_empty);
        if !user.is_super {
            user.entries = account.entries(is_admin)?;
        }
        if is_admin {
            self.first_admin.get_or_insert(self.users.len());
        }
        self.users.push(user);
        self.add_addresses(
            Some(&account.access_key),
            account.white_remote_address.as_deref().unwrap_or_default(),
        )
    }
}

impl Account {
    fn entries(&self, is_admin: bool) -> Result<Vec<Entry>, Invalid> {
        use Action::{Create, Delete, Get, List, Update};
        // RocketMQ 4 lets every account read statistics.
        let mut entries = vec![entry("Cluster:*", &[Get, List], Decision::Allow)?];
        if is_admin {
            entries.push(entry("*", &[Create, Update, Delete], Decision::Allow)?);
        }
        for (kind, default, listed) in [
            ("Topic", &self.default_topic_perm, &self.topic_perms),
            ("Group", &self.default_group_perm, &self.group_perms),
        ] {
            let mut rights = vec![("*", default.as_deref().unwrap_or_default())];
            for line in listed.iter().flatten() {
                let right = line.split_once('=').filter(|(name, _)| !name.contains('*'));
                rights.push(
                    right.ok_or_else(|| {
                        Invalid::word("a permission", line, "NAME=RIGHT, without *")
                    })?,
                );
            }
            // Of two lines for one name, the later counts.
            let mut seen = BTreeSet::new();
            for (name, right) in rights
                .into_iter()
                .rev()
                .filter(|(name, _)| seen.insert(name.trim()))
            {
                let (allowed, denied) = actions_of(right)?;
                let resource = format!("{kind}:{name}");
                entries.push(entry(&resource, allowed, Decision::Allow)?);
                if name != "*" {
                    entries.push(entry(&resource, denied, Decision::Deny)?);
                }
            }
        }
        entries.retain(|entry| !entry.actions.is_empty());
        Ok(entries)
    }
}

/// Returns what a right allows, and what it denies.
fn actions_of(right: &str) -> Result<(&'static [Action], &'static [Action]), Invalid> {
    use Action::{Get, Publish, Subscribe};
    Ok(match right.trim() {
        "PUB" => (&[Publish], &[Subscribe, Get]),
        "SUB" => (&[Subscribe, Get], &[Publish]),
        "PUB|SUB" | "SUB|PUB" => (&[Publish, Subscribe, Get], &[]),
        "DENY" | "" => (&[], &[Publish, Subscribe, Get]),
        other => return Err(Invalid::word("a right", other, "PUB, SUB, PUB|SUB or DENY")),
    })
}

fn entry(resource: &str, actions: &[Action], decision: Decision) -> Result<Entry, Invalid> {
    Ok(Entry {
        policy: PolicyType::Custom,
        resource: resource.parse()?,
        actions: actions.to_vec(),
        sources: Vec::new(),
        decision,
    })
}

/// Describes an error without the text that the parser quotes, which may be a secret in the wrong place.
fn without_content(error: serde_yaml::Error) -> Invalid {
    let text = error.to_string();
    Invalid(match text.rsplit_once(", expected ") {
        Some((_, expected)) => format!("expected {expected}"),
        None => text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Permission;

    const FILE: &str = "globalWhiteRemoteAddresses:\n- 10.1.2.*\naccounts:\n\
        - accessKey: shop\n  secretKey: 12345678\n  whiteRemoteAddress:\n  admin: false\n  defaultTopicPerm: SUB\n  \
        topicPerms:\n  - wages=DENY\n  - orders=PUB\n  groupPerms:\n  - packers=SUB\n\
        - accessKey: root\n  secretKey: root-secret\n  whiteRemoteAddress: 10.9.9.1-5\n  admin: true\n";

    #[test]
    fn a_listed_right_replaces_the_default() {
        let mut acl = PlainAcl::default();
        acl.add(FILE).unwrap();
        let may = |action, topic| {
            acl.users[0].may(Permission::topic(action, topic), "C", [10, 0, 0, 1].into())
        };
        for (topic, expected) in [
            ("news", [false, true, false]),
            ("orders", [true, false, false]),
            ("wages", [false; 3]),
            ("%RETRY%packers", [true, true, false]),
            ("%RETRY%others", [false; 3]),
        ] {
            let allowed = [Action::Publish, Action::Subscribe, Action::Delete]
                .map(|action| may(action, topic));
            assert_eq!(allowed, expected, "{topic}");
        }
        assert_eq!(acl.users[0].secret.expose(), "12345678");
        assert!(acl.admin().unwrap().is_super);
        assert!(
            acl.trusts(None, [10, 1, 2, 3].into())
                && acl.trusts(Some("root"), [10, 9, 9, 5].into())
        );
        assert!(!acl.trusts(Some("shop"), [10, 9, 9, 5].into()));
    }

    #[test]
    fn every_account_may_send_traces_and_gains_no_other_right() {
        for (listed, may_read) in [("wages=DENY", true), ("RMQ_SYS_TRACE_TOPIC=DENY", false)] {
            let mut acl = PlainAcl::default();
            acl.add(&FILE.replace("wages=DENY", listed)).unwrap();
            acl.allow_traces();
            let may = |action, topic| {
                acl.users[0].may(Permission::topic(action, topic), "C", [10, 0, 0, 1].into())
            };
            assert!(may(Action::Publish, TRACE_TOPIC) && !may(Action::Publish, "news"));
            assert_eq!(may(Action::Subscribe, TRACE_TOPIC), may_read);
        }
    }

    #[test]
    fn an_error_names_the_place_and_no_secret() {
        for (good, bad, expected) in [
            ("topicPerms", "topicPerm", "line 9"),
            ("secretKey: 12345678", "secretKey:12345678", "line 5"),
            ("secretKey: 12345678", "12345678: x", "line 5"),
            (
                "secretKey: 12345678",
                "secretKey: null",
                "account 1: password",
            ),
            ("=PUB", "=WRITE", "account 1: a right must be"),
            ("1-5", "5-1", "account 2: "),
        ] {
            let Invalid(text) = PlainAcl::default()
                .add(&FILE.replace(good, bad))
                .unwrap_err();
            assert!(
                text.contains(expected) && !text.contains("12345678"),
                "{text}"
            );
        }
    }
}
