//! Converts a properties file of any RocketMQ release: reports what becomes of each key, and writes
//! an equivalent file. Uses the same tables and checks as a start.

use std::path::{Path, PathBuf};

use raftmq_text::escape_property;

use super::{
    BrokerConfig, ConfigError, Entry, HostInfo, NamesrvConfig, Properties, Report, controller,
    keys::{self, Table},
    older_keys::renamed,
    properties::{LogicalLine, logical_lines, natural_lines},
};

/// Precedes the reason in the warning about a known key that has no effect in this particular file.
const IDLE: &str = " has no effect here: ";

/// Kind of a configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// `broker.conf`.
    Broker,
    /// `namesrv.conf`.
    Namesrv,
}

/// What becomes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// It means the same.
    Kept,
    /// It has another name, value or default.
    Changed,
    /// It has no effect.
    Ignored,
    /// No process starts with it.
    Refused,
}

/// A key and what becomes of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Converted {
    /// The key as written in the file.
    pub key: String,
    /// Its line, from 1; 0 when the file does not have it.
    pub line: usize,
    /// What becomes of it.
    pub fate: Fate,
    /// The reason; empty when it is kept.
    pub words: String,
    /// The entry that replaces it, if it changes.
    entry: Option<String>,
}

/// A converted file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conversion {
    /// Keys in the order of the file, followed by missing ones.
    pub keys: Vec<Converted>,
    /// The new file, with the comments of the old one. Refused keys stay in it, so that no process
    /// starts with it before they are resolved.
    pub text: String,
}

impl Conversion {
    /// Reads and converts a file.
    ///
    /// # Errors
    /// When it cannot be read, or is not a properties file.
    pub fn load(path: &Path, kind: FileKind) -> Result<Self, ConfigError> {
        let (text, name) = (super::read(path)?, path.display().to_string());
        Self::of(&text, &name, kind, &HostInfo::of_this_machine())
    }

    /// Reads and converts several files. Those of a group in Controller mode become those of a Raft group.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_all(paths: &[PathBuf], kind: FileKind) -> Result<Vec<Self>, ConfigError> {
        let read = |path: &PathBuf| Ok((super::read(path)?, path.display().to_string()));
        let files = paths.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        Self::of_all(&files, kind, &HostInfo::of_this_machine())
    }

    /// `files` are texts with their names.
    fn of_all(
        files: &[(String, String)],
        kind: FileKind,
        host_info: &HostInfo,
    ) -> Result<Vec<Self>, ConfigError> {
        let parsed = files
            .iter()
            .map(|(text, name)| Properties::parse(text, name));
        let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
        let convert = |(at, (text, name)): (usize, &(String, String))| {
            let member = controller::as_member(&parsed, at).filter(|_| kind == FileKind::Broker);
            let (lines, words) = member.unzip();
            let mut new = Self::of(
                &(text.clone() + &lines.unwrap_or_default()),
                name,
                kind,
                host_info,
            )?;
            let mode = new
                .keys
                .iter_mut()
                .find(|one| one.key == "enableControllerMode");
            match (mode, words) {
                (Some(mode), Some(words)) => (mode.fate, mode.words) = (Fate::Changed, words),
                (Some(mode), None) if mode.fate == Fate::Refused => {
                    mode.words += ", or convert the files of all members together, each with brokerName and brokerIP1";
                }
                _ => {}
            }
            Ok(new)
        };
        files.iter().enumerate().map(convert).collect()
    }

    /// Converts the text of a file called `name`.
    ///
    /// # Errors
    /// When it is not a properties file.
    pub fn of(
        text: &str,
        name: &str,
        kind: FileKind,
        host_info: &HostInfo,
    ) -> Result<Self, ConfigError> {
        let given = Properties::parse(text, name)?;
        let mut properties = Properties {
            warnings: Vec::new(),
            ..given.clone()
        };
        for entry in &mut properties.entries {
            let new = renamed(&entry.key).filter(|new| given.get(new).is_none());
            if let Some(new) = new {
                new.clone_into(&mut entry.key);
            }
        }
        let mut report = Report::new(&properties);
        let mut keys = match kind {
            FileKind::Broker => {
                let mut config = BrokerConfig::examined(&mut report, host_info);
                let mut keys = fates(&given, &report, &keys::BROKER, &mut config);
                keys.extend(other_default(&given));
                keys
            }
            FileKind::Namesrv => {
                let defaults = NamesrvConfig::defaults(host_info);
                let mut config = defaults.examined(&mut report);
                fates(&given, &report, &keys::NAMESRV, &mut config)
            }
        };
        keys.sort_by_key(|key| if key.line == 0 { usize::MAX } else { key.line });
        let text = rewritten(text, &keys);
        Ok(Self { keys, text })
    }

    /// Returns whether no process starts with the new file.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.keys.iter().any(|key| key.fate == Fate::Refused)
    }
}

/// Returns what becomes of each key of the file, and of required keys that are missing. `report`
/// has the same entries under their present names.
fn fates<C>(
    given: &Properties,
    report: &Report<'_>,
    table: &Table<C>,
    config: &mut C,
) -> Vec<Converted> {
    let pairs = given.entries.iter().zip(&report.properties.entries);
    let mut keys: Vec<Converted> = pairs
        .map(|(entry, now)| {
            let (fate, words) = fate(entry, now, report, table);
            let value = table
                .honoured(&now.key)
                .map(|row| (row.field)(config).show());
            let value = value.filter(|_| fate == Fate::Changed);
            Converted {
                key: entry.key.clone(),
                line: entry.line,
                fate,
                words,
                entry: value.map(|value| format!("{}={}", now.key, escape_property(&value))),
            }
        })
        .collect();
    let is_missing = |key: &str| report.properties.get(key).is_none();
    let missing = report.problems.iter().filter(|one| is_missing(&one.key));
    keys.extend(missing.map(|problem| Converted {
        key: problem.key.clone(),
        line: 0,
        fate: Fate::Refused,
        words: problem.text.clone(),
        entry: None,
    }));
    keys
}

fn fate<C>(entry: &Entry, now: &Entry, report: &Report<'_>, table: &Table<C>) -> (Fate, String) {
    let problems = report.problems.iter().filter(|one| one.key == now.key);
    let problems: Vec<&str> = problems.map(|problem| problem.text.as_str()).collect();
    if !problems.is_empty() {
        return (Fate::Refused, problems.join("; "));
    }
    if table.honoured(&now.key).is_none() {
        let why = table.no_effect(&now.key).unwrap_or_default();
        return (Fate::Ignored, why.to_owned());
    }
    let mut words = Vec::new();
    if entry.key != now.key {
        words.push(format!("it is now called {}", now.key));
    }
    let warnings = report.warnings.iter();
    for warning in warnings.filter(|warning| warning.line == now.line) {
        if let Some((_, why)) = warning.text.split_once(IDLE) {
            return (Fate::Ignored, why.to_owned());
        }
        words.push(warning.text.clone());
    }
    match words.is_empty() {
        true => (Fate::Kept, String::new()),
        false => (Fate::Changed, words.join("; ")),
    }
}

/// Reports the key whose default differs from RocketMQ's, if the file does not set it.
fn other_default(given: &Properties) -> Option<Converted> {
    let key = "flushDiskType";
    given.get(key).is_none().then(|| Converted {
        key: key.to_owned(),
        line: 0,
        fate: Fate::Changed,
        words: "it is not set: RaftMQ acknowledges a message once it is on disk (SYNC_FLUSH), RocketMQ \
                before that (ASYNC_FLUSH)"
            .to_owned(),
        entry: None,
    })
}

/// Returns the text with changed keys replaced by another entry or a comment.
fn rewritten(text: &str, keys: &[Converted]) -> String {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let lines: Vec<&str> = natural_lines(text).collect();
    let mut new: Vec<String> = Vec::with_capacity(lines.len());
    let copy = |new: &mut Vec<String>, from: usize, to: usize| {
        new.extend(lines[from..to].iter().map(|line| (*line).to_owned()));
    };
    let mut at = 0;
    for LogicalLine { line, lines, .. } in logical_lines(text) {
        let begin = line - 1;
        copy(&mut new, at, begin);
        at = begin + lines;
        // An entry that is repeated further down is dropped.
        let Some(key) = keys.iter().find(|key| key.line == line) else {
            continue;
        };
        match (key.fate, &key.entry) {
            (Fate::Changed, Some(entry)) => {
                new.push(format!("# {}: {}", key.key, key.words));
                new.push(entry.clone());
            }
            (Fate::Kept | Fate::Changed, _) => copy(&mut new, begin, at),
            (Fate::Ignored, _) => new.push(format!("# no effect here: {}; {}", key.key, key.words)),
            (Fate::Refused, _) => {
                new.push(format!("# REFUSED: {}", key.words));
                copy(&mut new, begin, at);
            }
        }
    }
    copy(&mut new, at, lines.len());
    let missing = keys.iter().filter(|key| key.line == 0);
    let missing = missing.filter(|key| key.fate == Fate::Refused);
    new.extend(missing.map(|key| format!("# REFUSED: {}", key.words)));
    new.iter().map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(text: &str) -> Conversion {
        Conversion::of(text, "f", FileKind::Broker, &HostInfo::of_test()).unwrap()
    }

    #[test]
    fn the_files_of_a_group_in_controller_mode_make_a_raft_group() {
        let file = |name: &str, more: &str| {
            let text = format!(
                "brokerName={name}\nenableControllerMode=true\ncontrollerAddr=c:9878\nbrokerId=-1\nbrokerRole=SLAVE\n\
                 allAckInSyncStateSet=true\nbrokerPermission=7\n{more}"
            );
            (text, "f".to_owned())
        };
        let files = [
            file("a", "brokerIP1=10.0.0.2\n"),
            file("b", "brokerIP1=10.0.0.9"),
            file("a", "brokerIP1=10.0.0.1\nlistenPort=30911"),
            file("a", "brokerIP1=10.0.0.3\nhaListenPort=4000\n"),
        ];
        let host = HostInfo::of_test();
        let all = Conversion::of_all(&files, FileKind::Broker, &host).unwrap();
        assert!(all[1].is_refused());
        for (at, id) in [(0, 2), (2, 1), (3, 3)] {
            let (config, _) = BrokerConfig::parse_in(&all[at].text, "new", &host).unwrap();
            let peers = Vec::from_iter(config.raft.peers.iter().map(|peer| &*peer.address));
            assert_eq!(peers, ["10.0.0.1:30912", "10.0.0.2:10912", "10.0.0.3:4000"]);
            assert_eq!((config.raft.self_id, config.broker_permission), (id, 6));
        }
    }

    fn fates(conversion: &Conversion) -> Vec<(&str, usize, Fate)> {
        let keys = conversion.keys.iter();
        keys.map(|key| (key.key.as_str(), key.line, key.fate))
            .collect()
    }

    #[test]
    fn each_key_is_kept_changed_ignored_or_refused_and_comments_stay() {
        let old = "# the first\nbrokerName = a\nflushDiskType=ASYNC_FLUSH\nmaxMessageSize=16777216\n\
                   haSendHeartbeatInterval=\\\n  5000\n\n! the last\nenableControllerMode=true\n";
        let found = convert(old);
        assert_eq!(
            fates(&found),
            [
                ("brokerName", 2, Fate::Kept),
                ("flushDiskType", 3, Fate::Kept),
                ("maxMessageSize", 4, Fate::Changed),
                ("haSendHeartbeatInterval", 5, Fate::Ignored),
                ("enableControllerMode", 9, Fate::Refused),
            ]
        );
        assert!(found.is_refused());
        assert_eq!(
            found.text,
            "# the first\nbrokerName = a\nflushDiskType=ASYNC_FLUSH\n\
             # maxMessageSize: maxMessageSize=16777216 is outside 1 to 15728640; 15728640 is used\n\
             maxMessageSize=15728640\n\
             # no effect here: haSendHeartbeatInterval; replicas copy the Raft log\n\n! the last\n\
             # REFUSED: enableControllerMode=true cannot be served: the Raft group elects its leader itself; use enableDLegerCommitLog\n\
             enableControllerMode=true\n"
        );
    }

    #[test]
    fn the_new_file_says_the_same_and_needs_no_words_any_more() {
        let old = "mapedFileSizeCommitLog=1024000\nbrokerName=x\nbrokerName=a\nhaMasterAddress=\n\
                   diskMaxUsedSpaceRatio=90\ndiskSpaceCleanForciblyRatio=85\nflushDiskType=ASYNC_FLUSH";
        let converted = convert(old);
        let again = convert(&converted.text);
        assert!(
            again.keys.iter().all(|key| key.fate == Fate::Kept),
            "{:?}",
            again.keys
        );
        let read = |text: &str| BrokerConfig::parse_in(text, "f", &HostInfo::of_test()).unwrap();
        let (new, warnings) = read(&converted.text);
        assert_eq!((new.log.segment_bytes, warnings), (1 << 20, vec![]));
        assert_eq!(new.broker_name, "a");
    }

    #[test]
    fn what_a_file_lacks_is_said_too() {
        let found =
            convert("enableDLegerCommitLog=true\ndLegerSelfId=n0\nflushDiskType=SYNC_FLUSH");
        let last = found.keys.last().unwrap();
        assert_eq!(
            (last.key.as_str(), last.fate),
            ("dLegerPeers", Fate::Refused)
        );
        assert!(
            found
                .text
                .ends_with("# REFUSED: enableDLegerCommitLog=true needs dLegerPeers\n")
        );
        let default = convert("brokerName=a");
        assert_eq!(fates(&default)[1], ("flushDiskType", 0, Fate::Changed));
        assert_eq!(default.text, "brokerName=a\n");
        assert!(!default.is_refused());
    }

    #[test]
    fn what_other_files_need_is_left_out_here() {
        let master = "brokerName=a\nbrokerId=3\nhaListenPort=10912\nflushDiskType=SYNC_FLUSH\n";
        let group = "enableDLegerCommitLog=true\ndLegerSelfId=n0\ndLegerPeers=n0-a:1\n";
        let told = convert(master);
        assert_eq!(fates(&told)[1], ("brokerId", 2, Fate::Ignored));
        assert_eq!(fates(&told)[2], ("haListenPort", 3, Fate::Kept));
        let told = convert(&format!("{master}{group}"));
        assert_eq!(fates(&told)[2], ("haListenPort", 3, Fate::Ignored));
        let again = convert(&told.text);
        assert!(again.keys.iter().all(|key| key.fate == Fate::Kept));
    }

    #[test]
    fn a_name_server_has_keys_of_its_own() {
        let text = "listenPort=9876\nclientRequestThreadPoolNums=8\nbrokerName=a";
        let found = Conversion::of(text, "f", FileKind::Namesrv, &HostInfo::of_test()).unwrap();
        let expected = [
            ("listenPort", 1, Fate::Kept),
            ("clientRequestThreadPoolNums", 2, Fate::Ignored),
            ("brokerName", 3, Fate::Refused),
        ];
        assert_eq!(fates(&found), expected);
    }
}
