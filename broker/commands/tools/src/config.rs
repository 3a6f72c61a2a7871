//! `raftmq config`: converts RocketMQ's properties files.

use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use raftmq_config::{ConfigError, Conversion, Fate, FileKind};

use crate::terminal::print;

/// `raftmq config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check the keys of RocketMQ's properties files, and print the files for RaftMQ.
    Convert(ConvertArgs),
}

/// `raftmq config convert`.
#[derive(Debug, Args)]
pub struct ConvertArgs {
    /// Properties files of any release of RocketMQ, one per broker.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The files belong to name servers.
    #[arg(long)]
    namesrv: bool,
    /// Write the new files into this folder, under their old names, instead of standard output.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

/// Why a conversion failed or is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConvertError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("write to standard output: {0}")]
    Output(#[from] io::Error),
    #[error("{0} of {1} files are refused; comments in them mark what you must decide")]
    Refused(usize, usize),
}

pub(crate) fn run(command: &ConfigCommand) -> Result<(), ConvertError> {
    let ConfigCommand::Convert(args) = command;
    let kind = match args.namesrv {
        true => FileKind::Namesrv,
        false => FileKind::Broker,
    };
    let mut refused = 0;
    for (file, conversion) in args
        .files
        .iter()
        .zip(Conversion::load_all(&args.files, kind)?)
    {
        refused += usize::from(conversion.is_refused());
        // The report goes to standard error, so that standard output can be redirected to a file.
        let _ = write!(io::stderr(), "{}", words(file, &conversion));
        match &args.to {
            Some(folder) => write_new(folder, file, &conversion.text)?,
            None if args.files.len() > 1 => {
                print(format_args!("# {}\n{}", file.display(), conversion.text))?;
            }
            None => print(conversion.text.trim_end())?,
        }
    }
    match refused {
        0 => Ok(()),
        _ => Err(ConvertError::Refused(refused, args.files.len())),
    }
}

/// Describes what happens to each key.
fn words(file: &Path, conversion: &Conversion) -> String {
    let of = |fate: Fate| conversion.keys.iter().filter(move |key| key.fate == fate);
    let kept: Vec<&str> = of(Fate::Kept).map(|key| key.key.as_str()).collect();
    let mut text = format!("{}\n", file.display());
    if !kept.is_empty() {
        text += &format!("  kept     {}\n", kept.join(", "));
    }
    for (fate, name) in [
        (Fate::Changed, "changed"),
        (Fate::Ignored, "ignored"),
        (Fate::Refused, "refused"),
    ] {
        for key in of(fate) {
            text += &format!("  {name:8} {}: {}\n", key.key, key.words);
        }
    }
    text
}

/// Writes a new file, creating the folder if needed. Fails if the file exists. It may have secrets, so it gets no more
/// rights than the old one has.
fn write_new(folder: &Path, old: &Path, text: &str) -> Result<(), ConvertError> {
    let path = folder.join(old.file_name().unwrap_or(old.as_os_str()));
    let written = fs::create_dir_all(folder)
        .and_then(|()| fs::metadata(old))
        .and_then(|old| {
            let mode = old.mode() & 0o666 | 0o600;
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)
        })
        .and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|source| ConvertError::Write { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_told_by_what_becomes_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("broker-a.properties");
        let text = "brokerName=a\nlistenPort=10911\nflushDiskType=SYNC_FLUSH\nhaTransferBatchSize=1\nenableControllerMode=true\n";
        fs::write(&file, text).unwrap();
        let conversion = Conversion::load(&file, FileKind::Broker).unwrap();
        let told = words(&file, &conversion);
        let lines: Vec<&str> = told.lines().skip(1).collect();
        assert_eq!(
            lines,
            [
                "  kept     brokerName, listenPort, flushDiskType",
                "  ignored  haTransferBatchSize: replicas copy the Raft log",
                "  refused  enableControllerMode: enableControllerMode=true cannot be served: the Raft group elects its leader itself; use enableDLegerCommitLog",
            ]
        );
    }

    #[test]
    fn a_file_that_is_there_is_not_written_over() {
        let dir = tempfile::tempdir().unwrap();
        let conf = tempfile::tempdir().unwrap();
        let old = &conf.path().join("broker-a.properties");
        fs::write(old, "").unwrap();
        write_new(dir.path(), old, "a=1\n").unwrap();
        let again = write_new(dir.path(), old, "a=2\n");
        assert!(matches!(again, Err(ConvertError::Write { .. })));
        let kept = fs::read_to_string(dir.path().join("broker-a.properties")).unwrap();
        assert_eq!(kept, "a=1\n");
    }
}
