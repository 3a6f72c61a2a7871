//! Finds keys that differ between the members of a group and should not.

mod in_force;

use std::collections::BTreeMap;

use super::{BrokerConfig, Properties, hash_of};

/// Keys that are specific to one machine and may differ between members.
pub(super) const OF_ONE_MACHINE: [&str; 33] = [
    "bindAddress",
    "brokerIP1",
    "brokerIP2",
    "consoleHosts",
    "dLegerPeers",
    "dLegerSelfId",
    "embeddedNamesrvPort",
    "externalListeners",
    "grpcServerPort",
    "haListenPort",
    "haMasterAddress",
    "httpBindAddress",
    "httpPort",
    "innerClientCredentialsPath",
    "leaderPort",
    "listenPort",
    "listenPortKeeper",
    "memoryBudgetBytes",
    "portKeeper",
    "raftBindAddress",
    "raftOnlySurvivor",
    "raftPort",
    "raftTlsCertPath",
    "raftTlsKeyPath",
    "raftTlsTrustCertPath",
    "remotingListenPort",
    "restoreInto",
    "rocketmq.zone",
    "storePathCommitLog",
    "storePathRootDir",
    // A node that was added later waited for its group; the others formed it.
    "raftFormGroup",
    // A master and its slaves have their own; they have no meaning in a group.
    "brokerId",
    "brokerRole",
];

/// Keys that must be equal for a group to work correctly.
const EQUAL_IN_A_GROUP: [&str; 3] = [
    "brokerName",
    "leaderServiceAddress",
    "mappedFileSizeCommitLog",
];

/// Beside those, the keys with which another leader would keep other messages, or serve other clients.
const AGREED: [&str; 10] = [
    "aclEnable",
    "archiveRetentionHours",
    "archiveUrl",
    "authenticationEnabled",
    "authorizationEnabled",
    "cleanFileForciblyEnable",
    "fileReservedTime",
    "messageDelayLevel",
    "namesrvAddr",
    "unreadRetention",
];

/// Only whether a member has this key counts, since its file may lie elsewhere on each machine.
const ARCHIVE_KEY: &str = "archiveEncryptionKeyPath";

impl BrokerConfig {
    /// Returns by key a digest of each setting that the members of a group must share. It is empty for a key without a
    /// value.
    #[must_use]
    pub fn digests(&self) -> BTreeMap<String, String> {
        self.shared_entries().map(digest).collect()
    }

    /// Like [`Self::digests`], of the values in force: spellings that mean the same have one digest.
    #[must_use]
    pub fn digests_in_force(&self) -> BTreeMap<String, String> {
        let entries = self.shared_entries();
        let in_force = entries.map(|(key, text)| (key, in_force::value(self, key, text)));
        in_force.map(digest).collect()
    }

    fn shared_entries(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.entries().into_iter().filter(|(key, _)| {
            EQUAL_IN_A_GROUP.contains(key) || AGREED.contains(key) || *key == ARCHIVE_KEY
        })
    }
}

fn digest((key, value): (&str, String)) -> (String, String) {
    let digest = match key {
        _ if value.is_empty() => value,
        ARCHIVE_KEY => hash_of(key),
        _ => hash_of(&sorted(&value).join(";")),
    };
    (key.to_owned(), digest)
}

/// Whether a key names one of a machine's TLS files.
pub(super) fn is_tls_file(key: &str) -> bool {
    key.starts_with("tls.") && (key.ends_with("Path") || key.ends_with(".file"))
}

/// A key with different values in one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    pub key: String,
    /// Each member with its value, which is empty when the key is not set.
    pub values: Vec<(String, String)>,
    /// Whether the group works incorrectly. Otherwise its behaviour depends on which member leads.
    pub is_wrong: bool,
}

/// Compares the configurations of members, each with its name. A key that a member does not have is
/// left out, because that member may run another release.
#[must_use]
pub fn differences(members: &[(String, Properties)]) -> Vec<Difference> {
    let mut values: BTreeMap<&str, Vec<(String, String)>> = BTreeMap::new();
    for (name, properties) in members {
        for entry in &properties.entries {
            let of_key = values.entry(&entry.key).or_default();
            of_key.push((name.clone(), entry.value.clone()));
        }
    }
    for key in EQUAL_IN_A_GROUP.into_iter().chain(["archiveUrl"]) {
        // All releases have the first keys, and none keeps an archive without the last: a member without one has not set it.
        let Some(of_key) = values.get_mut(key) else {
            continue;
        };
        for (name, properties) in members {
            if properties.get(key).is_none() {
                of_key.push((name.clone(), String::new()));
            }
        }
    }
    let differing = values.into_iter().filter(|(key, values)| {
        let known_by_all = values.len() == members.len();
        let first = values.first().map(|(_, value)| sorted(value));
        let equal = values.iter().all(|(_, value)| Some(sorted(value)) == first);
        known_by_all && !equal && !is_tls_file(key) && !OF_ONE_MACHINE.contains(key)
    });
    differing
        .map(|(key, values)| Difference {
            key: key.to_owned(),
            values,
            is_wrong: EQUAL_IN_A_GROUP.contains(&key),
        })
        .collect()
}

/// Returns the parts of a list, sorted.
fn sorted(value: &str) -> Vec<&str> {
    let mut parts: Vec<&str> = value.split(';').collect();
    parts.sort_unstable();
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, text: &str) -> (String, Properties) {
        (name.to_owned(), Properties::parse(text, name).unwrap())
    }

    #[test]
    fn only_keys_that_should_be_equal_are_told() {
        let members = [
            member(
                "n0",
                "listenPort=1\nfileReservedTime=72\nnamesrvAddr=a:1;b:1\nmappedFileSizeCommitLog=1",
            ),
            member(
                "n1",
                "listenPort=2\nfileReservedTime=48\nnamesrvAddr=b:1;a:1\nmappedFileSizeCommitLog=2\nnew=1",
            ),
        ];
        let found = differences(&members);
        let keys: Vec<_> = found
            .iter()
            .map(|one| (one.key.as_str(), one.is_wrong))
            .collect();
        assert_eq!(
            keys,
            [
                ("fileReservedTime", false),
                ("mappedFileSizeCommitLog", true)
            ]
        );
        let values = &found[0].values;
        assert_eq!(values[1], ("n1".to_owned(), "48".to_owned()));
        assert_eq!(differences(&members[..1]), []);
        let half = [member("n0", "leaderServiceAddress=a:1"), member("n1", "")];
        assert!(differences(&half)[0].is_wrong);
    }

    #[test]
    fn every_agreed_key_has_a_digest_and_the_path_of_a_key_does_not_count() {
        let digests = |text: &str| BrokerConfig::parse(text, "f").unwrap().0.digests();
        let plain = digests("brokerName=a");
        assert_eq!(plain.len(), EQUAL_IN_A_GROUP.len() + AGREED.len() + 1);
        assert_eq!(plain["archiveUrl"], "");
        let with_key = |path| {
            digests(&format!(
                "brokerName=a\narchiveUrl=s3://b\n{ARCHIVE_KEY}={path}"
            ))
        };
        assert_eq!(with_key("/a"), with_key("/b"));
        assert_ne!(with_key("/a")[ARCHIVE_KEY], plain[ARCHIVE_KEY]);
    }

    #[test]
    fn a_member_without_the_archive_differs_and_the_paths_of_port_keepers_do_not() {
        let members = [
            member("n0", "archiveUrl=s3://b\nlistenPortKeeper=/a\n"),
            member("n1", "listenPortKeeper=/b\n"),
        ];
        let keys = differences(&members).into_iter().map(|found| found.key);
        assert_eq!(Vec::from_iter(keys), ["archiveUrl"]);
    }
}
