//! Reads a file as RocketMQ does, which ignores what it does not understand. Here each such line gets a warning, and
//! stays an error only if ignoring it could lose messages or open a broker to strangers.

use std::path::{Path, PathBuf};

use super::keys::{self, Table};
use super::source::{NAMESRV_VARIABLES, with_environment};
use super::tls_sources::is_tls_key;
use super::{
    BrokerConfig, ConfigError, Entry, HostInfo, NamesrvConfig, Properties, Source, Warning, read,
};

/// Keys that decide where messages are, which brokers have them, how long they are kept, and who can reach them.
const CRITICAL: &str = "storePathRootDir storePathCommitLog kvConfigPath brokerClusterName brokerName brokerRole
    namesrvAddr enableDLegerCommitLog dLegerGroup dLegerPeers dLegerSelfId raftFormGroup raftFeatureLevelMax
    enableControllerMode inSyncReplicas minInSyncReplicas fileReservedTime cleanFileForciblyEnable unreadRetention
    aclEnable authenticationEnabled authorizationEnabled useTLS brokerPermission configBlackList
    plainAclPath innerClientCredentialsPath metricsAuthenticationEnabled trustedNetworks
    raftTlsMode raftTlsCertPath raftTlsKeyPath raftTlsTrustCertPath
    archiveUrl archiveCredentialsPath archiveEncryptionKeyPath archiveRetentionHours
    restoreUrl restoreTimeline restoreTime restoreBackup
    bindAddress raftBindAddress httpBindAddress httpPort consoleEnable";

/// Critical keys that RocketMQ prints without a value if they are not set. One that is needed is missed later.
const MAY_BE_EMPTY: [&str; 4] = [
    "storePathCommitLog",
    "dLegerGroup",
    "dLegerPeers",
    "dLegerSelfId",
];

/// An unknown key with one of these in its name is taken for an attempt to secure the process.
const SECURITY_WORDS: [&str; 4] = ["acl", "tls", "authenticat", "authoriz"];

/// Returns whether messages or security depend on a key, so that it must never be ignored.
#[must_use]
pub fn is_critical(key: &str) -> bool {
    is_tls_key(key) || CRITICAL.split_whitespace().any(|name| name == key)
}

impl BrokerConfig {
    /// Like [`Self::load`], but harmless mistakes in the files are warnings.
    ///
    /// # Errors
    /// When a file cannot be read, an argument is wrong, or a mistake endangers messages or security.
    pub fn load_lenient(
        paths: &[PathBuf],
        arguments: &[String],
    ) -> Result<(Self, Vec<Warning>), ConfigError> {
        let (source, host_info) = (Source::new(paths, arguments), HostInfo::of_this_machine());
        let properties = relax(
            &source.properties()?,
            &keys::BROKER,
            &Self::defaults(&host_info),
        );
        let (config, warnings) = Self::of(&properties, &host_info)?;
        Ok((Self { source, ..config }, warnings))
    }
}

impl NamesrvConfig {
    /// Like [`Self::load`], but harmless mistakes are warnings.
    ///
    /// # Errors
    /// When the file cannot be read, or a mistake endangers data or security.
    pub fn load_lenient(path: &Path) -> Result<(Self, Vec<Warning>), ConfigError> {
        let given = Properties::parse(&read(path)?, &path.display().to_string())?;
        let defaults = Self::defaults(&HostInfo::of_this_machine());
        let given = with_environment(given, NAMESRV_VARIABLES)?;
        defaults.changed(&relax(&given, &keys::NAMESRV, &defaults))
    }
}

/// A harmless mistake.
struct Mistake {
    warning: String,
    /// What RocketMQ reads; `None` if it ignores the line.
    value: Option<&'static str>,
}

pub(super) fn relax<C: Clone>(given: &Properties, table: &Table<C>, defaults: &C) -> Properties {
    let mut relaxed = given.clone();
    relaxed.entries.retain_mut(|entry| {
        // RocketMQ has no `--set`, whose entries have no line.
        let Some(mistake) = mistake_in(entry, given, table, defaults).filter(|_| entry.line > 0)
        else {
            return true;
        };
        relaxed.warnings.push(Warning {
            file: entry.file.clone(),
            line: entry.line,
            text: mistake.warning,
        });
        mistake
            .value
            .unwrap_or_default()
            .clone_into(&mut entry.value);
        mistake.value.is_some()
    });
    relaxed
}

fn mistake_in<C: Clone>(
    entry: &Entry,
    given: &Properties,
    table: &Table<C>,
    defaults: &C,
) -> Option<Mistake> {
    let (key, value) = (entry.key.as_str(), entry.value.as_str());
    let ignored = |why: String| {
        let warning = format!("{why}; the line is ignored");
        Some(Mistake {
            warning,
            value: None,
        })
    };
    let is_blank = value.is_empty() && MAY_BE_EMPTY.contains(&key);
    let matters = is_critical(key) && !is_blank;
    if let Some(why) = table.refusal(key, value) {
        return ignored(format!("{key}={value} has no effect here: {why}")).filter(|_| !matters);
    }
    let row = match table.row(key) {
        Ok(_) if matters || keys::is_unset(key, value) => return None,
        Ok(row) => row,
        Err(_) if table.no_effect(key).is_some() || is_dangerous(entry, given, table) => {
            return None;
        }
        Err(unknown) => return ignored(unknown),
    };
    let mut config = defaults.clone();
    let field = (row.field)(&mut config);
    let why = format!("{key} must be {}, not '{value}'", field.set(value).err()?);
    let is_flag = field.set("false").is_ok() && field.set("neither").is_err();
    if !is_flag {
        return ignored(why);
    }
    Some(Mistake {
        warning: format!("{why}; it is read as false, as by RocketMQ"),
        value: Some("false"),
    })
}

/// Returns whether an unknown key was probably meant to set a critical one.
fn is_dangerous<C>(entry: &Entry, given: &Properties, table: &Table<C>) -> bool {
    let name = entry.key.to_ascii_lowercase();
    if SECURITY_WORDS.iter().any(|word| name.contains(word)) {
        return !entry.value.eq_ignore_ascii_case("false");
    }
    let meant = table.nearest(&entry.key);
    meant.is_some_and(|meant| is_critical(meant) && given.get(meant).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: &str = "enableDLegerCommitLog=true\ndLegerPeers=n0-a:1\ndLegerSelfId=n0\n";

    fn file(text: &str) -> tempfile::TempPath {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, text).unwrap();
        path
    }

    fn load(text: &str) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
        BrokerConfig::load_lenient(&[file(text).to_path_buf()], &[])
    }

    #[test]
    fn harmless_lines_change_nothing_and_get_one_warning() {
        let usual = load(GROUP).unwrap().0.summary();
        for line in [
            "storePathConsumerQueue=/data/queues",
            "transactionTimeout=3000",
            "remotingHeartbeatThreadPoolNums=8080",
            "brokerId=-1",
            "maxMessageSize=65536 # bytes",
            "flushDiskType=async",
            "dLegerGroup=",
            "regionId=",
            "dLedgerPeers=n0-a:1",
            "enableSlaveActingMaster=true",
            "tlsEnable=false",
        ] {
            let text = format!("{GROUP}{line}");
            let (config, warnings) = load(&text).expect(line);
            assert_eq!(config.summary(), usual, "{line}");
            assert!(
                matches!(&warnings[..], [one] if one.line == 4),
                "{warnings:?}"
            );
            assert!(BrokerConfig::parse(&text, "strict").is_err(), "{line}");
        }
    }

    #[test]
    fn a_flag_that_is_not_true_is_false() {
        let (config, warnings) = load("autoCreateTopicEnable=true # for now").unwrap();
        assert!(!config.auto_create_topic);
        assert!(warnings[0].text.contains("read as false"));
    }

    #[test]
    fn what_endangers_messages_or_security_is_refused() {
        for line in [
            "storePathRootDirs=/data",
            "storePathRootDir=",
            "dLedgerPeers=n0-a:1",
            "enableDLedgerCommitLog=true",
            "enableDLegerCommitLog=yes",
            "brokerRole=slave",
            "fileReservedTime=720h",
            "bindAddress=localhost",
            "aclEnable=yes",
            "aclEnabled=true",
            "enableAcl=true",
            "tls.server.mode=enforce",
        ] {
            let key = line.split_once('=').unwrap().0;
            assert!(load(line).expect_err(line).to_string().contains(key));
        }
        assert!(BrokerConfig::load_lenient(&[], &["unknown=1".to_owned()]).is_err());
    }

    #[test]
    fn a_name_server_ignores_the_keys_of_a_broker() {
        let (config, warnings) =
            NamesrvConfig::load_lenient(&file("brokerName=a\nlistenPort=7")).unwrap();
        assert_eq!((config.listen_port, warnings.len()), (7, 1));
        assert!(NamesrvConfig::load_lenient(&file("tls.server.mod=enforcing")).is_err());
    }
}
