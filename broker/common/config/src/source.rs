//! Sources of a broker's configuration: files, where later ones override earlier ones, and arguments of the command
//! line, which override all files. Changes at run time are saved in the last file.

use std::{
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown},
    path::{Path, PathBuf},
};

use raftmq_text::{Text, escape_property};

use super::{
    ChangeError, ConfigError, Entry, Followed, Properties,
    tls_sources::{VARIABLES, system_properties, with_tls_sources},
};

const ZONE_KEY: &str = "rocketmq.zone";
const ZONE_VARIABLE: &str = "ROCKETMQ_ZONE";

/// Variables, each with the key that it sets unless a file or an argument does. Unlike a key, a variable can be set while
/// a release runs that does not know it.
type Variables = &'static [(&'static str, &'static str)];
const TRUSTED_NETWORKS: (&str, &str) = ("RAFTMQ_TRUSTED_NETWORKS", "trustedNetworks");
pub(super) const NAMESRV_VARIABLES: Variables = &[TRUSTED_NETWORKS];
const BROKER_VARIABLES: Variables = &[
    TRUSTED_NETWORKS,
    (
        "RAFTMQ_ARCHIVE_ALLOW_UNENCRYPTED",
        "archiveAllowUnencrypted",
    ),
    ("RAFTMQ_PORTS_PUBLISHED", "portsPublished"),
    ("RAFTMQ_UNREAD_RETENTION", "unreadRetention"),
];

/// The files and arguments of a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Source {
    /// The last one overrides the others, and keeps changes.
    pub files: Vec<PathBuf>,
    /// `KEY=VALUE` arguments of the command line.
    pub arguments: Vec<String>,
    /// What was applied from the files since the start; `None` when they are read only at the start.
    pub followed: Option<Followed>,
}

impl Source {
    pub(super) fn new(files: &[PathBuf], arguments: &[String]) -> Self {
        Self {
            files: files.to_vec(),
            arguments: arguments.to_vec(),
            followed: None,
        }
    }

    /// Combines files and arguments as they are now, without checking them.
    pub(super) fn properties(&self) -> Result<Properties, ConfigError> {
        self.layered(&self.texts()?)
    }

    /// Reads the files as they are now.
    pub(super) fn texts(&self) -> Result<Vec<String>, ConfigError> {
        self.files.iter().map(|path| super::read(path)).collect()
    }

    /// Combines files with these texts and the arguments, without checking them.
    pub(super) fn layered(&self, texts: &[String]) -> Result<Properties, ConfigError> {
        let mut layers = Vec::new();
        for (path, text) in self.files.iter().zip(texts) {
            layers.push(Properties::parse(text, &path.display().to_string())?);
        }
        for argument in &self.arguments {
            layers.push(Properties::of_argument(argument)?);
        }
        let mut layers = layers.into_iter();
        let mut properties = match layers.next() {
            Some(first) => first,
            None => Properties::parse("", "no configuration file")?,
        };
        layers.for_each(|layer| properties.overlay(layer));
        if properties.get(ZONE_KEY).is_none() {
            properties.entries.extend(zone_of_environment());
        }
        with_environment(properties, BROKER_VARIABLES)
    }

    /// Returns whether the command line sets `key`.
    pub(super) fn has_argument(&self, key: &str) -> bool {
        let is = |argument: &String| argument.split('=').next().map(str::trim) == Some(key);
        self.arguments.iter().any(is)
    }

    /// Writes requested changes into the configuration file, so that the next start has them. Writes nothing if the
    /// files have these values already.
    ///
    /// # Errors
    /// When there is no file, or it cannot be written.
    pub fn keep(&self, wanted: &Properties) -> Result<(), ChangeError> {
        let has_all = |saved: Properties| {
            let mut entries = wanted.entries.iter();
            entries.all(|entry| saved.get(&entry.key) == Some(entry.value.as_str()))
        };
        if self.properties().is_ok_and(has_all) {
            return Ok(());
        }
        let path = self.files.last().ok_or(ChangeError::NoFile)?;
        let failed = |error| ChangeError::File {
            file: path.display().to_string(),
            error,
        };
        let text = Text::read(path).map_err(failed)?;
        let edited = with_entries(text.as_bytes(), &wanted.entries);
        write_beside(path, &edited).map_err(failed)
    }
}

/// Adds the keys of these variables and of the sources of TLS keys, unless `properties` has them.
pub(super) fn with_environment(
    mut properties: Properties,
    variables: Variables,
) -> Result<Properties, ConfigError> {
    for (variable, key) in variables {
        let value = std::env::var(variable).unwrap_or_default();
        if !value.trim().is_empty() && properties.get(key).is_none() {
            properties.entries.push(Entry {
                key: (*key).to_owned(),
                value: value.trim().to_owned(),
                file: (*variable).to_owned(),
                line: 0,
            });
        }
    }
    with_tls_sources(properties)
}

/// As in RocketMQ, Java's system property overrides the variable.
fn zone_of_environment() -> Option<Entry> {
    let of_java = VARIABLES.into_iter().rev().find_map(|variable| {
        let options = std::env::var(variable).ok()?;
        system_properties(&options, variable, |key| key == ZONE_KEY).pop()
    });
    of_java.or_else(|| {
        Some(Entry {
            key: ZONE_KEY.to_owned(),
            value: std::env::var(ZONE_VARIABLE).ok()?.trim().to_owned(),
            file: ZONE_VARIABLE.to_owned(),
            line: 0,
        })
    })
}

/// Replaces a file atomically.
pub(super) fn write_beside(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let old = std::fs::metadata(path).ok();
    // The text may contain secrets, so the new file is at no time more open than the old one.
    let mode = if old.is_some() { 0o600 } else { 0o666 };
    let mut file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&name)?;
    if let Some(old) = old {
        // Only root may give a file away, and only root needs to.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        file.set_permissions(old.permissions())?;
    }
    file.write_all(text)?;
    file.sync_all()?;
    drop(file);
    std::fs::rename(&name, path)?;
    // The new name must survive a power failure, too.
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    std::fs::File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

/// Returns the text of a file with these entries at its end. Lines that set their keys are removed.
/// One with continuation lines stays, and is overridden by the later entry.
pub(super) fn with_entries(text: &[u8], entries: &[Entry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() + 64);
    let mut continues = false;
    for line in lines_with_breaks(text) {
        let ends = line.trim_ascii_end();
        let is_continued = ends.last() == Some(&b'\\');
        let gives = |entry: &Entry| is_of(line, &entry.key);
        if continues || is_continued || !entries.iter().any(gives) {
            out.extend_from_slice(line);
        }
        continues = is_continued;
    }
    let has_crlf = text.windows(2).any(|pair| pair == b"\r\n");
    let line_break = if has_crlf { "\r\n" } else { "\n" };
    if !out.is_empty() && out.last() != Some(&b'\n') {
        out.extend(line_break.bytes());
    }
    if continues {
        // Otherwise the last line would continue in the first entry.
        out.extend(line_break.bytes());
    }
    let is_utf8 = str::from_utf8(&out).is_ok();
    for entry in entries {
        let line = format!(
            "{}={}{line_break}",
            entry.key,
            escape_property(&entry.value)
        );
        // An editor would misread UTF-8 in a file that has another encoding.
        out.extend(if is_utf8 { line } else { as_ascii(&line) }.bytes());
    }
    out
}

/// Splits a text after each line break. As in Java, a carriage return alone is one too.
fn lines_with_breaks(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|byte, next| *byte != b'\n' && (*byte != b'\r' || *next == b'\n'))
}

/// Writes the characters beyond ASCII as `\uXXXX`.
fn as_ascii(line: &str) -> String {
    let written = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    line.encode_utf16().map(written).collect()
}

/// Returns whether a line sets `key`.
fn is_of(line: &[u8], key: &str) -> bool {
    let line = line.trim_ascii_start();
    let Some(rest) = line.strip_prefix(key.as_bytes()) else {
        return false;
    };
    match rest.first() {
        None => true,
        Some(byte) => byte.is_ascii_whitespace() || matches!(byte, b'=' | b':'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(text: &str) -> Properties {
        Properties::parse(text, "request").unwrap()
    }

    fn edited(text: &str, change: &str) -> String {
        let out = with_entries(text.as_bytes(), &wanted(change).entries);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_file_keeps_everything_but_the_lines_of_the_keys() {
        assert_eq!(
            edited(
                "# traceOn=x\n traceOn = true\ntraceOnly=1\nregionId:a\nlast=1",
                "traceOn=false\nregionId=b"
            ),
            "# traceOn=x\ntraceOnly=1\nlast=1\ntraceOn=false\nregionId=b\n"
        );
        assert_eq!(edited("", "traceOn=false"), "traceOn=false\n");
        let continued = "traceOn=\\\ntrue\nregionId=\\\n traceOn=1\n";
        assert_eq!(
            edited(continued, "traceOn=false"),
            format!("{continued}traceOn=false\n")
        );
    }

    #[test]
    fn a_saved_key_loses_nothing_in_any_encoding() {
        let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let cases: [(&[u8], &[u8]); 4] = [
            (
                &utf16("\u{feff}regionId=a\r\n# 注\r\nlast=1"),
                "# 注\r\nlast=1\r\nregionId=沪\r\n".as_bytes(),
            ),
            (
                "\u{feff}regionId=a\n".as_bytes(),
                "regionId=沪\n".as_bytes(),
            ),
            (
                b"# \xd7\xa2\xca\xcd\n",
                b"# \xd7\xa2\xca\xcd\nregionId=\\u6caa\n",
            ),
            (
                b"regionId=a\rlast=1\r",
                "last=1\r\nregionId=沪\n".as_bytes(),
            ),
        ];
        for (before, after) in cases {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, before).unwrap();
            let source = Source::new(&[file.path().to_owned()], &[]);
            source.keep(&wanted("regionId=沪")).unwrap();
            assert_eq!(std::fs::read(&file).unwrap(), after);
            assert_eq!(source.properties().unwrap().get("regionId"), Some("沪"));
        }
    }

    #[test]
    fn a_last_line_that_is_continued_swallows_no_change() {
        for text in ["regionId=a\\", "regionId=a\\\n", "regionId=a\\\\\n"] {
            let kept = wanted(&edited(text, "traceOn=false"));
            assert_eq!(kept.get("traceOn"), Some("false"), "{text}");
            assert!(kept.get("regionId").unwrap().starts_with('a'), "{text}");
        }
    }
}
