//! Settings of the archive, and of a restore from it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use raftmq_host::clock::parse_rfc3339;

use super::{AuthMode, BrokerConfig, ConfigError, Properties, Report, field::Field, read};

const MS_PER_HOUR: u64 = 3_600_000;
/// Longest `archiveLabel`. Unit: bytes.
const LABEL_BYTES_MAX: usize = 512;
/// An option with one of these in its name is a secret. Everyone who may read the configuration sees the URL.
const SECRET_WORDS: [&str; 8] = [
    "access_key",
    "account_key",
    "customer_key",
    "master_key",
    "password",
    "sas",
    "secret",
    "token",
];

/// Where an archive is, and what opens it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveLocation {
    /// `None`: there is no archive.
    pub url: Option<String>,
    /// A properties file with options of the bucket, or a folder with a file for each.
    pub credentials_path: Option<PathBuf>,
    /// A file with encryption keys.
    pub key_path: Option<PathBuf>,
}

/// The keys whose names start with `archive` (own keys).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveConfig {
    pub location: ArchiveLocation,
    /// `archiveRetentionHours`: how far back a restore can go.
    pub retention: Hours,
    /// `archiveIntervalMillis`: longest wait of an entry for its upload. Unit: ms.
    pub interval_ms: u64,
    /// `archiveLabel`: tells this installation from its clones.
    pub label: Option<String>,
    /// `archiveAllowUnencrypted`: the owner accepts that the bucket shows the secrets of users.
    pub allows_unencrypted: bool,
}

/// The keys whose names start with `restore` (own keys).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreConfig {
    /// Without a URL, that of the archive is used.
    pub location: ArchiveLocation,
    /// `restoreClusterName` and `restoreBrokerName`: whose archive it is; by default this broker's.
    pub cluster_name: Option<String>,
    pub broker_name: Option<String>,
    pub timeline: Option<String>,
    /// `restoreTime`, as RFC 3339.
    pub time: Option<String>,
    /// `restoreBackup`.
    pub backup: Option<String>,
    /// `restoreFromImport`: the log comes from `raftmq import --to`, not from an archive.
    pub from_import: bool,
    /// `restoreInto`: incarnation of the empty data folder that is restored at the next start.
    pub into: Option<String>,
}

/// A time that is written in hours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hours {
    pub ms: u64,
}

impl Field for Hours {
    fn set(&mut self, text: &str) -> Result<(), String> {
        let hours = text.parse::<u32>().ok().filter(|hours| *hours > 0);
        self.ms = u64::from(hours.ok_or("a number of 1 or more")?) * MS_PER_HOUR;
        Ok(())
    }

    fn show(&self) -> String {
        (self.ms / MS_PER_HOUR).to_string()
    }
}

impl Default for ArchiveConfig {
    fn default() -> Self {
        Self {
            location: ArchiveLocation::default(),
            retention: Hours {
                ms: 7 * 24 * MS_PER_HOUR,
            },
            interval_ms: 5_000,
            label: None,
            allows_unencrypted: false,
        }
    }
}

impl ArchiveConfig {
    pub(super) fn check(&self, report: &mut Report<'_>) {
        self.location.check("archiveUrl", report);
        report.check_range("archiveIntervalMillis", self.interval_ms, 100..=600_000);
        let is_bad =
            |label: &String| label.len() > LABEL_BYTES_MAX || label.contains(char::is_control);
        if self.label.as_ref().is_some_and(is_bad) {
            let text = format!("archiveLabel must be one line of at most {LABEL_BYTES_MAX} bytes");
            report.problem("archiveLabel", text);
        }
    }
}

impl BrokerConfig {
    /// Whether the archive would show the secrets of users, without the consent of the owner.
    #[must_use]
    pub fn archive_exposes_secrets(&self) -> bool {
        let location = &self.archive.location;
        self.auth.mode() != AuthMode::Open
            && location.url.is_some()
            && location.key_path.is_none()
            && !self.archive.allows_unencrypted
    }
}

impl RestoreConfig {
    /// Returns `restoreTime`. Unit: ms since 1970.
    #[must_use]
    pub fn time_ms(&self) -> Option<u64> {
        self.time.as_deref().and_then(parse_rfc3339)
    }

    /// Returns the location to restore from. Without a URL of its own, missing parts are those of `archive`.
    #[must_use]
    pub fn location_or(&self, archive: &ArchiveConfig) -> ArchiveLocation {
        let (own, other) = (self.location.clone(), archive.location.clone());
        if own.url.is_some() {
            return own;
        }
        ArchiveLocation {
            url: other.url,
            credentials_path: own.credentials_path.or(other.credentials_path),
            key_path: own.key_path.or(other.key_path),
        }
    }

    pub(super) fn check(&self, archive: &ArchiveConfig, report: &mut Report<'_>) {
        self.location.check("restoreUrl", report);
        if let Some(time) = self.time.as_ref().filter(|_| self.time_ms().is_none()) {
            let text =
                format!("restoreTime must be a time such as 2026-12-18T18:20:05Z, not '{time}'");
            report.problem("restoreTime", text);
        }
        if self.time.is_some() && self.backup.is_some() {
            report.problem(
                "restoreBackup",
                "set restoreTime or restoreBackup, not both",
            );
        }
        if self.into.is_some() && !self.from_import && self.location_or(archive).url.is_none() {
            report.problem("restoreInto", "restoreInto needs restoreUrl or archiveUrl");
        }
    }
}

impl ArchiveLocation {
    fn check(&self, key: &str, report: &mut Report<'_>) {
        if let Some(problem) = self.url.as_deref().and_then(url_problem) {
            report.problem(key, format_args!("{key} {problem}"));
        }
    }

    /// Returns the URL without its options.
    #[must_use]
    pub fn place(&self) -> &str {
        let url = self.url.as_deref().unwrap_or_default();
        url.split_once('?').map_or(url, |(place, _)| place)
    }

    /// Reads the credentials as they are now, by their names in lower case.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn read_credentials(&self) -> Result<BTreeMap<String, String>, ConfigError> {
        let Some(path) = &self.credentials_path else {
            return Ok(BTreeMap::new());
        };
        let pairs = if path.is_dir() {
            files_in(path)?
        } else {
            let properties = Properties::parse(&profile_in(path)?, &path.display().to_string())?;
            let entries = properties.entries.into_iter();
            entries.map(|entry| (entry.key, entry.value)).collect()
        };
        let plain =
            |(name, value): (String, String)| (name.to_ascii_lowercase(), value.trim().to_owned());
        Ok(pairs.into_iter().map(plain).collect())
    }

    /// Reads the file of encryption keys as it is now; `None` without encryption.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn read_keys(&self) -> Result<Option<String>, ConfigError> {
        self.key_path.as_deref().map(read).transpose()
    }
}

/// Returns the lines of a file of credentials, without the `export` of shells. Of a file with profiles, these are the ones
/// of `[default]`, or of its only profile.
fn profile_in(path: &Path) -> Result<String, ConfigError> {
    let mut profiles = vec![(None, String::new())];
    let text = read(path)?;
    for line in super::properties::natural_lines(&text).map(str::trim) {
        match line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((name, _)) => profiles.push((Some(name.trim()), String::new())),
            None => {
                let (_, lines) = profiles.last_mut().expect("there is one");
                lines.extend([line.strip_prefix("export ").unwrap_or(line), "\n"]);
            }
        }
    }
    let (_, common) = profiles.remove(0);
    if profiles.len() > 1 {
        profiles.retain(|(name, _)| *name == Some("default"));
        if profiles.len() != 1 {
            let problem = format!(
                "{}: it has several profiles; name the one that is meant [default]",
                path.display()
            );
            return Err(ConfigError {
                problems: vec![problem],
            });
        }
    }
    Ok(common + profiles.first().map_or("", |(_, lines)| lines))
}

/// Returns the names and contents of the files in a folder, such as a mounted Secret.
fn files_in(folder: &Path) -> Result<Vec<(String, String)>, ConfigError> {
    let failed = |error: std::io::Error| ConfigError {
        problems: vec![format!("{}: read credentials: {error}", folder.display())],
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && entry.path().is_file() {
            files.push((name, read(&entry.path())?));
        }
    }
    Ok(files)
}

/// Returns what is wrong with the URL of an archive. The text never repeats the URL, which may contain a secret.
#[must_use]
pub fn url_problem(url: &str) -> Option<&'static str> {
    let (place, options) = url.split_once('?').unwrap_or((url, ""));
    let is_known = match place.split_once("://") {
        Some(("s3" | "gs" | "az", rest)) => !rest.is_empty() && !rest.starts_with('/'),
        Some(("file", rest)) => rest.starts_with('/'),
        _ => false,
    };
    if !is_known {
        return Some(
            "must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///FOLDER",
        );
    }
    let is_secret = |option: &str| {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let name = name.to_ascii_lowercase();
        SECRET_WORDS.iter().any(|word| name.contains(word)) || value.contains('@')
    };
    let has_user = !place.starts_with("file:") && place.contains('@');
    (has_user || options.split('&').any(is_secret)).then_some(
        "must not contain credentials; put them into a file of credentials, or the environment",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BrokerConfig;

    #[test]
    fn mistakes_are_named_and_secrets_are_not_repeated() {
        for (line, wanted) in [
            ("archiveUrl=/backup", "archiveUrl must be s3://"),
            ("archiveUrl=file://backup", "archiveUrl must be s3://"),
            (
                "archiveUrl=s3://me:hush@b/p",
                "must not contain credentials",
            ),
            (
                "archiveUrl=s3://b?region=x&AWS_SECRET_ACCESS_KEY=hush",
                "must not contain credentials",
            ),
            (
                "restoreUrl=s3://b?endpoint=http://me:hush@h",
                "must not contain credentials",
            ),
            ("archiveRetentionHours=0", "a number of 1 or more"),
            ("restoreTime=yesterday", "restoreTime must be a time"),
            (
                "restoreTime=2026-12-18T18:20:05Z\nrestoreBackup=b",
                "not both",
            ),
            ("restoreInto=abc", "needs restoreUrl or archiveUrl"),
        ] {
            let error = BrokerConfig::parse(line, "f").unwrap_err().to_string();
            assert!(
                error.contains(wanted) && !error.contains("hush"),
                "{line}: {error}"
            );
        }
    }

    #[test]
    fn credentials_of_the_archive_are_not_sent_to_another_url() {
        let archive = "archiveUrl=s3://a?region=x\narchiveCredentialsPath=/c\nrestoreTime=1970-01-01T01:00:01+01:00\n";
        let location = |text: &str| {
            let (config, _) = BrokerConfig::parse(text, "f").unwrap();
            assert_eq!(config.restore.time_ms(), Some(1_000));
            config.restore.location_or(&config.archive)
        };
        assert_eq!(location(archive).place(), "s3://a");
        assert_eq!(location(archive).credentials_path, Some("/c".into()));
        assert_eq!(
            location(&format!("{archive}restoreUrl=s3://b")).credentials_path,
            None
        );
    }

    #[test]
    fn a_file_and_a_mounted_secret_give_the_same_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let (file, folder) = (dir.path().join("file"), dir.path().join("folder"));
        fs::write(&file, "\u{feff}AWS_ACCESS_KEY_ID = me \r\n").unwrap();
        fs::create_dir_all(folder.join("..data")).unwrap();
        fs::write(folder.join("AWS_ACCESS_KEY_ID"), "me\n").unwrap();
        for path in [file, folder] {
            let location = ArchiveLocation {
                credentials_path: Some(path),
                ..ArchiveLocation::default()
            };
            let wanted = [("aws_access_key_id".to_owned(), "me".to_owned())];
            assert_eq!(location.read_credentials().unwrap(), BTreeMap::from(wanted));
        }
    }
}
