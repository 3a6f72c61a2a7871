//! The options that name an archive.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::Args;
use raftmq_archive::{ArchiveError, Source};
use raftmq_config::{BrokerConfig, RestoreConfig};

use crate::config_args::ConfigArgs;

const HEADING: &str = "Archive";
/// The configuration in a pod, and of the Debian package.
const INSTALLED: &str = "/etc/raftmq/broker.conf";
/// The folder in a pod with a further file for each broker.
const OF_PODS: &str = "/etc/raftmq-nodes";

fn installed_files() -> Vec<PathBuf> {
    let own = std::env::var("POD_NAME").map(|pod| Path::new(OF_PODS).join(format!("{pod}.conf")));
    let own = own.ok().filter(|path| path.exists());
    [PathBuf::from(INSTALLED)].into_iter().chain(own).collect()
}

/// Names an archive by the configuration of a broker, by options, or both.
#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// URL of the archive [default: from the configuration].
    #[arg(long, help_heading = HEADING)]
    url: Option<String>,
    /// Cluster whose archive it is [default: from the configuration].
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    cluster: Option<String>,
    /// Broker name whose archive it is [default: from the configuration].
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    broker_name: Option<String>,
    /// Credentials of the bucket: a properties file, or a folder with a file for each [default: from the
    /// configuration, or the environment].
    #[arg(long, value_name = "PATH", help_heading = HEADING)]
    credentials: Option<PathBuf>,
    /// File with the keys of an encrypted archive [default: from the configuration].
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    encryption_key: Option<PathBuf>,
    /// Timeline, as `raftmq backup list` shows it. Needed when several groups have written to the archive.
    #[arg(long, value_name = "ID", help_heading = HEADING)]
    pub(crate) timeline: Option<String>,
}

impl ArchiveArgs {
    /// Returns the configuration, whose `restore` keys name the archive to restore from.
    pub(crate) fn to_restore(&self) -> Result<BrokerConfig, ArchiveError> {
        let mut config = self.load(&self.config)?;
        if self.url.is_some()
            && self.url == config.archive.location.url
            && config.restore.location.url.is_some()
        {
            config.restore = RestoreConfig::default();
        }
        Ok(self.with_options(config))
    }

    /// Returns the archive that the broker writes to, if the `restore` keys of its configuration name another one.
    pub(crate) fn overridden(&self) -> Result<Option<Source>, ArchiveError> {
        let Ok((mut config, _)) = self.config.load_copy() else {
            return Ok(None);
        };
        let is_chosen = self.url.is_some() || self.cluster.is_some() || self.broker_name.is_some();
        if is_chosen || config.archive.location.url.is_none() {
            return Ok(None);
        }
        let other = Source::of(&config)?.archive.place();
        config.restore = RestoreConfig::default();
        Ok(Some(Source::of(&config)?).filter(|own| own.archive.place() != other))
    }

    /// Whether a file or an option says whose archive is meant.
    pub(crate) fn names_broker(&self) -> bool {
        self.config.has_file() || self.broker_name.is_some()
    }

    /// Returns the archive that the broker writes to; if it has none, the one that it restores from.
    pub(crate) fn to_manage(&self) -> Result<Source, ArchiveError> {
        let mut config = match self.url.is_none() && Path::new(INSTALLED).exists() {
            true => self.load(&self.config.or_files(installed_files()))?,
            false => self.load(&self.config)?,
        };
        if config.archive.location.url.is_some() {
            config.restore = RestoreConfig::default();
        }
        (config.restore.time, config.restore.backup) = (None, None);
        Source::of(&self.with_options(config))
    }

    fn load(&self, files: &ConfigArgs) -> Result<BrokerConfig, ArchiveError> {
        let loaded = files.load_copy();
        let (config, warnings) =
            loaded.map_err(|error| ArchiveError::Settings(error.to_string()))?;
        for warning in &warnings {
            let _ = writeln!(io::stderr(), "raftmq: {warning}");
        }
        if self.url.is_none() && config.restore.location_or(&config.archive).url.is_none() {
            let text =
                "no archive is named: give --url, or with -c a configuration that has archiveUrl";
            return Err(ArchiveError::Settings(text.to_owned()));
        }
        Ok(config)
    }

    fn with_options(&self, mut config: BrokerConfig) -> BrokerConfig {
        fn replace<T: Clone>(value: &mut Option<T>, given: Option<&T>) {
            *value = given.cloned().or(value.take());
        }
        let restore = &mut config.restore;
        restore.location = restore.location_or(&config.archive);
        replace(&mut restore.location.url, self.url.as_ref());
        replace(
            &mut restore.location.credentials_path,
            self.credentials.as_ref(),
        );
        replace(&mut restore.location.key_path, self.encryption_key.as_ref());
        replace(&mut restore.cluster_name, self.cluster.as_ref());
        replace(&mut restore.broker_name, self.broker_name.as_ref());
        replace(&mut restore.timeline, self.timeline.as_ref());
        config
    }
}
