//! Configuration files that change while the broker runs, such as those that Kubernetes mounts into
//! a pod. With `--follow-files` the broker applies their live keys, which may change at any time.
//! Other keys wait for the next start.
//!
//! A mistake in a live key must not keep a broker from starting. The live keys that were last in force are saved in
//! the data folder and used instead. With an empty data folder the broker ignores the values that it refuses.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use raftmq_text::escape_property;

use super::{
    BrokerConfig, ConfigError, HostInfo, Properties, Report, Source, Warning, apply, hash_of, keys,
    lenient::relax,
    ports::KEY as LISTENERS,
    proxy::{ADDRESS_KEY, PORT_KEY},
    read,
    registration::KEY as NAME_SERVERS,
    source::write_beside,
    tls_sources::is_tls_key,
};

/// File in the data folder with the live keys that were last in force.
const KEPT: &str = "followed.conf";

/// What a broker has applied from its files while it runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Followed {
    /// Hash of each file in force: the first 8 bytes of SHA-256, as 16 hexadecimal digits.
    pub hashes: Vec<String>,
    /// Why the newest files are not in force.
    pub problem: Option<String>,
    /// The live keys that are set, as lines of a file.
    pub live: String,
}

impl Followed {
    /// Creates the state for files with these texts and live keys.
    fn new(texts: &[String], live: &Properties) -> Self {
        Self {
            hashes: texts.iter().map(|text| hash_of(text)).collect(),
            problem: None,
            live: lines_of(live),
        }
    }

    /// Returns whether these texts are in force.
    fn has(&self, texts: &[String]) -> bool {
        let hashes = texts.iter().map(|text| hash_of(text));
        self.problem.is_none() && hashes.eq(self.hashes.iter().cloned())
    }

    /// Saves the live keys in force in the data folder, for a start at which the files cannot be
    /// used. Writes only when they have changed.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn keep(&self, root: &Path) -> io::Result<()> {
        if self.problem.is_some() {
            return Ok(());
        }
        let path = root.join(KEPT);
        match std::fs::read(&path) {
            Ok(kept) if kept == self.live.as_bytes() => Ok(()),
            _ => write_beside(&path, self.live.as_bytes()),
        }
    }
}

/// Like [`BrokerConfig::load`], for a broker that follows its files; see [`with_files`].
///
/// # Errors
/// When the files cannot be used, and live keys are not the reason.
pub fn load_and_follow(
    paths: &[PathBuf],
    arguments: &[String],
) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
    let mut source = Source::new(paths, arguments);
    let texts = source.texts()?;
    let properties = source.layered(&texts)?;
    let host_info = HostInfo::of_this_machine();
    let ((mut config, warnings), followed) = match BrokerConfig::of(&properties, &host_info) {
        Ok(loaded) => (loaded, Followed::new(&texts, &only_live(properties))),
        Err(error) => {
            let usable = without_refused(with_kept(properties, &host_info), &host_info);
            let loaded = BrokerConfig::of(&usable, &host_info).map_err(|_| error.clone())?;
            let followed = Followed {
                problem: Some(error.to_string()),
                ..Followed::new(&[], &only_live(usable))
            };
            (loaded, followed)
        }
    };
    source.followed = Some(followed);
    config.source = source;
    Ok((config, warnings))
}

/// Returns the present configuration with the live keys that its files have now, and warnings to be
/// logged. When the files cannot be used, only the reason is recorded. Returns `None` when nothing
/// is new, or the broker does not follow its files.
#[must_use]
pub fn with_files(present: &BrokerConfig) -> Option<(BrokerConfig, Vec<Warning>)> {
    let followed = present.source.followed.as_ref()?;
    let texts = present.source.texts();
    if texts.as_ref().is_ok_and(|texts| followed.has(texts)) {
        return None;
    }
    let taken = texts.and_then(|texts| taken_over(present, &texts));
    let (next, warnings) = taken.unwrap_or_else(|error| {
        let mut unchanged = present.clone();
        unchanged.source.followed = Some(Followed {
            problem: Some(error.to_string()),
            ..followed.clone()
        });
        (unchanged, Vec::new())
    });
    (next != *present).then_some((next, warnings))
}

fn taken_over(
    present: &BrokerConfig,
    texts: &[String],
) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
    let all = present.source.layered(texts)?;
    let next_start = BrokerConfig::of(&all, &HostInfo::of_this_machine());
    let mut live = only_live(all);
    // No live key has a default that depends on the machine.
    let nowhere = HostInfo {
        home: PathBuf::new(),
        host_name: String::new(),
        local_ip: String::new(),
    };
    let mut next = present.clone();
    keys::BROKER.take_live(&mut next, &BrokerConfig::defaults(&nowhere));
    // Without the key, the name servers come from the environment.
    if live.get(NAME_SERVERS).is_none_or(str::is_empty) {
        live.entries.retain(|entry| entry.key != NAME_SERVERS);
        next.namesrv_addrs.clone_from(&present.namesrv_addrs);
    }
    next.source.followed = Some(Followed::new(texts, &live));
    let (next, mut warnings) = next.with(&live)?;
    // Reported now, while the change is being made, and not when all brokers restart after a power failure.
    warnings.extend(next_start.err().map(|error| Warning {
        file: live.file.clone(),
        line: 0,
        text: format!("the next start would fail: {error}"),
    }));
    Ok((next, warnings))
}

/// Returns the present configuration with the external listeners and the access port that its files have now, or `None`
/// when they are the same. Other changes in the files are for the next start and may be unfinished.
///
/// # Errors
/// When the files cannot be read, or their listeners cannot be used.
pub fn with_listeners_of_files(
    present: &BrokerConfig,
) -> Result<Option<BrokerConfig>, ConfigError> {
    let mut properties = match present.source.properties() {
        // A broker without listeners has none to change.
        Err(_) if present.addresses.external_listeners.is_empty() => return Ok(None),
        read => read?,
    };
    let mut access = properties.clone();
    access
        .entries
        .retain(|entry| [PORT_KEY, ADDRESS_KEY].contains(&&*entry.key));
    properties.entries.retain(|entry| entry.key == LISTENERS);
    // A line that the start has ignored must not keep the listeners from changing.
    properties
        .entries
        .extend(relax(&access, &keys::BROKER, present).entries);
    let mut read = present.clone();
    (read.proxy.port, read.proxy.address) = (None, None);
    read.addresses.external_listeners.clear();
    let mut report = Report::new(&properties);
    apply(&mut read, &keys::BROKER, &mut report);
    read.check_ports(&mut report);
    report.finish()?;
    Ok((read != *present).then_some(read))
}

fn is_live(key: &str) -> bool {
    let row = keys::BROKER.honoured(key);
    row.is_some_and(|row| row.is_live)
}

fn only_live(mut properties: Properties) -> Properties {
    properties.entries.retain(|entry| is_live(&entry.key));
    properties
}

fn lines_of(properties: &Properties) -> String {
    let entries = properties.entries.iter();
    let lines = entries.map(|entry| format!("{}={}\n", entry.key, escape_property(&entry.value)));
    lines.collect()
}

/// Such a key always comes from the files: an earlier value or its default could open a port, or lock clients out.
fn secures(key: &str) -> bool {
    is_tls_key(key) || ["raftTlsMode", "authAuditOnly", NAME_SERVERS].contains(&key)
}

/// Replaces the live keys by those that were last in force, if any were saved.
fn with_kept(mut properties: Properties, host_info: &HostInfo) -> Properties {
    let root = properties.get("storePathRootDir").map(PathBuf::from);
    let root = root.unwrap_or_else(|| host_info.home.join("store"));
    let path = root.join(KEPT);
    let kept = read(&path).and_then(|text| Properties::parse(&text, &path.display().to_string()));
    if let Ok(mut kept) = kept {
        properties
            .entries
            .retain(|entry| !is_live(&entry.key) || secures(&entry.key));
        kept.entries.retain(|entry| !secures(&entry.key));
        properties.overlay(kept);
    }
    properties
}

/// Removes the live keys whose values are refused, except those whose defaults would open a port.
fn without_refused(mut properties: Properties, host_info: &HostInfo) -> Properties {
    let mut report = Report::new(&properties);
    BrokerConfig::examined(&mut report, host_info);
    let problems = report.problems.into_iter();
    let refused: BTreeSet<String> = problems.map(|problem| problem.key).collect();
    let is_usable = |key: &str| !is_live(key) || secures(key) || !refused.contains(key);
    properties.entries.retain(|entry| is_usable(&entry.key));
    properties
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerRole, RetentionConfig};

    /// Two configuration files, the second with the live keys, and a data folder.
    struct Folder(tempfile::TempDir);

    impl Folder {
        fn new(live: &str) -> Self {
            let folder = Self(tempfile::tempdir().unwrap());
            let root = folder.0.path().display();
            folder.write(0, &format!("storePathRootDir={root}\nlistenPort=1\n"));
            folder.write(1, live);
            folder
        }

        fn paths(&self) -> [PathBuf; 2] {
            ["a.conf", "b.conf"].map(|name| self.0.path().join(name))
        }

        fn write(&self, at: usize, text: &str) {
            std::fs::write(&self.paths()[at], text).unwrap();
        }

        fn load(&self) -> Result<BrokerConfig, ConfigError> {
            load_and_follow(&self.paths(), &[]).map(|(config, _)| config)
        }
    }

    fn followed(config: &BrokerConfig) -> &Followed {
        config.source.followed.as_ref().unwrap()
    }

    fn keep(config: &BrokerConfig) -> io::Result<()> {
        followed(config).keep(&config.store_root)
    }

    #[test]
    fn what_may_change_is_taken_over_and_what_is_gone_has_its_default_again() {
        let folder = Folder::new("fileReservedTime=48\ndiskMaxUsedSpaceRatio=95\n");
        let config = folder.load().unwrap();
        assert_eq!(config.retention.file_reserved_hours, 48);
        assert_eq!(config.retention.warning_ratio, 95);
        assert_eq!(with_files(&config), None);
        folder.write(0, "listenPort=2\ntraceOn=false\n");
        folder.write(1, "regionId=east\n");
        let (changed, warnings) = with_files(&config).unwrap();
        assert_eq!(
            (changed.addresses.listen_port, changed.trace_on),
            (1, false)
        );
        assert_eq!(changed.region_id, "east");
        let defaults = RetentionConfig::default();
        assert_eq!((&changed.retention, warnings), (&defaults, vec![]));
        assert_ne!(followed(&changed).hashes, followed(&config).hashes);
        assert_eq!(with_files(&changed), None);
        // A broker that does not follow its files ignores changes.
        let (plain, _) = BrokerConfig::load(&folder.paths(), &[]).unwrap();
        folder.write(1, "");
        assert_eq!(with_files(&plain), None);
    }

    #[test]
    fn name_servers_follow_the_files_unless_those_have_none() {
        let folder = Folder::new("");
        let mut config = folder.load().unwrap();
        config.namesrv_addrs = vec!["environment:1".to_owned()];
        folder.write(1, "regionId=east\n");
        let (config, _) = with_files(&config).unwrap();
        assert_eq!(config.namesrv_addrs, ["environment:1"]);
        folder.write(1, "namesrvAddr=a:1;b:1\n");
        assert_eq!(with_files(&config).unwrap().0.namesrv_addrs, ["a:1", "b:1"]);
    }

    #[test]
    fn a_mistake_changes_nothing_and_is_said_once() {
        let folder = Folder::new("maxMessageSize=1024\n");
        let config = folder.load().unwrap();
        folder.write(1, "maxMessageSize=much\nregionId=east\n");
        let (same, _) = with_files(&config).unwrap();
        assert_eq!(
            (same.max_message_size, &same.region_id),
            (1024, &config.region_id)
        );
        let problem = followed(&same).problem.as_ref().unwrap();
        assert!(
            problem.contains("b.conf:1: maxMessageSize must be"),
            "{problem}"
        );
        assert_eq!(followed(&same).hashes, followed(&config).hashes);
        assert_eq!(with_files(&same), None);
        folder.write(1, "maxMessageSize=1024\n");
        let (mended, _) = with_files(&same).unwrap();
        assert_eq!(mended, config);
    }

    #[test]
    fn what_the_next_start_would_refuse_is_said_while_the_broker_runs() {
        let folder = Folder::new("regionId=east\n");
        let config = folder.load().unwrap();
        folder.write(1, "regionId=west\nmaxMesageSize=1024\n");
        let (changed, warnings) = with_files(&config).unwrap();
        assert_eq!(changed.region_id, "west");
        let [warning] = &warnings[..] else {
            panic!("{warnings:?}");
        };
        let said = "b.conf:2: unknown key 'maxMesageSize'";
        assert!(warning.text.contains(said), "{warning}");
        assert_eq!(with_files(&changed), None, "it is said once");
    }

    #[test]
    fn a_broker_that_ran_starts_again_with_what_it_had() {
        let folder = Folder::new("fileReservedTime=720\n");
        let config = folder.load().unwrap();
        keep(&config).unwrap();
        folder.write(1, "fileReservedTime=720h\nauthAuditOnly=true\n");
        let again = folder.load().unwrap();
        assert!(again.auth.audit_only, "a mode comes from the files");
        assert_eq!(again.retention.file_reserved_hours, 720);
        assert!(followed(&again).problem.is_some() && followed(&again).hashes.is_empty());
        // Its values are not those of the files, and must not be saved as such.
        keep(&again).unwrap();
        folder.write(1, "fileReservedTime=24\n");
        let (mended, _) = with_files(&again).unwrap();
        assert_eq!(
            (
                mended.retention.file_reserved_hours,
                &followed(&mended).problem
            ),
            (24, &None)
        );
        // Keys that are read only at the start have no saved values.
        folder.write(0, "listenPort=much\n");
        assert!(folder.load().is_err());
    }

    #[test]
    fn a_broker_that_never_ran_starts_without_the_values_that_it_refuses() {
        let folder = Folder::new("fileReservedTime=720h\nregionId=east\n");
        let first = folder.load().unwrap();
        assert_eq!(
            (first.retention.file_reserved_hours, &*first.region_id),
            (72, "east")
        );
        let problem = followed(&first).problem.as_ref().unwrap();
        assert!(problem.contains("b.conf:1: fileReservedTime"), "{problem}");
        assert_eq!(with_files(&first), None, "it is said once");
        keep(&first).unwrap();
        assert!(!folder.0.path().join(KEPT).exists());
        folder.write(1, "fileReservedTime=720\nregionId=east\n");
        let (mended, _) = with_files(&first).unwrap();
        assert_eq!(mended.retention.file_reserved_hours, 720);
        assert_eq!(followed(&mended).problem, None);
    }

    #[test]
    fn a_slave_that_was_made_the_master_stays_it_and_takes_over_how_many_it_waits_for() {
        let folder = Folder::new("");
        folder.write(0, "brokerRole=SLAVE\nbrokerId=1\n");
        let mut config = folder.load().unwrap();
        config.set_role(BrokerRole::SyncMaster, 0);
        assert!(config.in_sync_rule().is_some());
        folder.write(1, "inSyncReplicas=1\n");
        let (alone, warnings) = with_files(&config).unwrap();
        assert_eq!((alone.in_sync_rule(), warnings), (None, vec![]));
        assert_eq!(alone.ha.role, BrokerRole::SyncMaster);
        folder.write(1, "");
        assert_eq!(with_files(&alone).unwrap().0, config);
    }

    #[test]
    fn without_following_the_listeners_change_with_the_files_and_nothing_else_does() {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["a.conf", "b.conf"].map(|name| folder.path().join(name));
        let write = |at: usize, text: &str| std::fs::write(&paths[at], text).unwrap();
        write(0, "traceOn=true\n");
        write(1, "externalListeners=outside:10921\n");
        let (config, _) = BrokerConfig::load(&paths, &[]).unwrap();
        assert_eq!(with_listeners_of_files(&config), Ok(None));
        // An unfinished change for the next start.
        write(0, "traceOn=false\nlistenPort=much\n");
        write(1, "externalListeners=outside:10921=a:1\n");
        let changed = with_listeners_of_files(&config).unwrap().unwrap();
        assert_eq!(changed.addresses.external(false)["outside"], "a:1");
        assert!(changed.trace_on);
        for wrong in ["outside", "outside:10911"] {
            write(1, &format!("externalListeners={wrong}\n"));
            assert!(with_listeners_of_files(&changed).is_err(), "{wrong}");
        }
        write(1, "");
        let without = with_listeners_of_files(&changed).unwrap().unwrap();
        assert!(without.addresses.external_listeners.is_empty());
        drop(folder);
        assert!(with_listeners_of_files(&changed).is_err());
        assert_eq!(with_listeners_of_files(&without), Ok(None));
    }

    #[test]
    fn a_hash_is_what_others_compute_of_the_same_text() {
        assert_eq!(hash_of(""), "e3b0c44298fc1c14");
        assert_eq!(hash_of("abc"), "ba7816bf8f01cfea");
    }
}
