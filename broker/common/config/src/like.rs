//! Carries the settings of a running broker over to the file of a new machine.

use super::{
    ConfigError, Entry, Properties,
    compare::{OF_ONE_MACHINE, is_tls_file},
    source::with_entries,
};

/// Keys that say who a broker is and how it began. The new file has its own, or needs none.
const OWN: [&str; 5] = [
    "brokerName",
    "initAuthenticationUser",
    "namesrvAddr",
    "tls.client.keyPassword",
    "tls.server.keyPassword",
];
/// Keys whose values fit one broker name only.
const OF_ONE_NAME: [&str; 5] = [
    "dLegerGroup",
    "leaderPort",
    "leaderServiceAddress",
    "preferredLeaderId",
    "remotingAccessAddr",
];

/// Ports that may differ between members, but to which one address leads at whichever of them is the leader.
const BEHIND_ONE_ADDRESS: [&str; 2] = ["leaderPort", "remotingListenPort"];

/// The file of a new machine, with the settings of a running broker.
#[derive(Debug)]
pub struct Inherited {
    pub text: String,
    /// The keys that were taken over.
    pub taken: Vec<Entry>,
    /// The keys that the running broker has and the new one lacks, because they belong to one machine or broker name.
    pub left_out: Vec<String>,
    /// The shared keys that only the new one has.
    pub surplus: Vec<String>,
}

fn is_shared(key: &str) -> bool {
    !OF_ONE_MACHINE.contains(&key) && !is_tls_file(key)
}

impl Inherited {
    /// Adds the shared keys of `like` to the file with this text, in the place of its own values.
    ///
    /// # Errors
    /// When the text is no properties file.
    pub fn new(text: &str, like: &Properties) -> Result<Self, ConfigError> {
        let own = Properties::parse(text, "broker.conf")?;
        let is_same_name = own.get("brokerName") == like.get("brokerName");
        let (mut taken, mut left_out) = (Vec::new(), Vec::new());
        for entry in &like.entries {
            let key = entry.key.as_str();
            let is_of_start =
                key.starts_with("restore") || ["raftFormGroup", "raftOnlySurvivor"].contains(&key);
            if OWN.contains(&key) || is_of_start || own.get(key) == Some(&entry.value) {
                continue;
            }
            // Without it, the authorities of the system would be trusted.
            let is_trust = key.ends_with(".trustCertPath") && own.get(key).is_none();
            let is_shared = (is_trust || is_shared(key) || BEHIND_ONE_ADDRESS.contains(&key))
                && (is_same_name || !OF_ONE_NAME.contains(&key));
            if is_shared {
                taken.push(entry.clone());
            } else if own.get(key).is_none() {
                left_out.push(entry.key.clone());
            }
        }
        let surplus = own.entries.iter().map(|entry| entry.key.clone());
        let surplus = surplus
            .filter(|key| is_shared(key) && like.get(key).is_none())
            .collect();
        let text = String::from_utf8_lossy(&with_entries(text.as_bytes(), &taken)).into_owned();
        Ok(Self {
            text,
            taken,
            left_out,
            surplus,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_checked_against_the_same_authority_and_removed_keys_are_named() {
        let like = Properties::parse(
            "tls.server.trustCertPath=/ca\ntls.server.certPath=/old",
            "like",
        )
        .unwrap();
        let new =
            Inherited::new("tls.server.certPath=/new\nconsoleWriteEnable=true\n", &like).unwrap();
        assert!(
            new.text
                .ends_with("=/new\nconsoleWriteEnable=true\ntls.server.trustCertPath=/ca\n")
        );
        assert_eq!(new.surplus, ["consoleWriteEnable"]);
    }

    #[test]
    fn shared_keys_are_taken_and_those_of_a_machine_are_named() {
        let like = "brokerName=a\nbrokerIP1=old\narchiveUrl=s3://b\nconsoleWriteEnable=false\nmemoryBudgetBytes=9\n\
                    leaderServiceAddress=v:1\nrestoreUrl=s3://c\ninitAuthenticationUser={}\n";
        let like = Properties::parse(like, "like").unwrap();
        let of = |name| {
            Inherited::new(
                &format!("brokerName={name}\nbrokerIP1=new\nconsoleWriteEnable=true\n"),
                &like,
            )
            .unwrap()
        };
        let (same, other) = (of("a"), of("b"));
        let new = Properties::parse(&same.text, "new").unwrap();
        let pairs = Vec::from_iter(
            new.entries
                .iter()
                .map(|one| format!("{}={}", one.key, one.value)),
        );
        let expected = "brokerName=a brokerIP1=new archiveUrl=s3://b consoleWriteEnable=false leaderServiceAddress=v:1";
        assert_eq!(pairs.join(" "), expected);
        assert_eq!(same.left_out, ["memoryBudgetBytes"]);
        assert_eq!(
            other.left_out,
            ["memoryBudgetBytes", "leaderServiceAddress"]
        );
    }
}
