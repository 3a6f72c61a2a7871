//! The options that name the configuration of a broker.

use std::path::PathBuf;

use clap::Args;
use raftmq_config::{BrokerConfig, ConfigError, Warning};
use raftmq_telemetry::advice::shell_word;

/// How a broker is configured.
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Properties file, as for RocketMQ's mqbroker. Later files override the keys of earlier ones.
    #[arg(
        short,
        long = "configFile",
        visible_alias = "config",
        value_name = "FILE"
    )]
    config: Vec<PathBuf>,
    /// One key of the configuration, which overrides the files. May be given several times.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Refuse unknown keys and unusable values in the files, instead of ignoring the harmless ones with a warning.
    #[arg(long)]
    pub strict: bool,
}

impl ConfigArgs {
    pub fn files(&self) -> &[PathBuf] {
        &self.config
    }

    /// Adds `KEY=VALUE` pairs that override the files, but not `--set`.
    pub fn add_settings(&mut self, mut settings: Vec<String>) {
        settings.append(&mut self.set);
        self.set = settings;
    }

    /// Returns the same with these files, unless they name a file or a key.
    pub(crate) fn or_files(&self, paths: Vec<PathBuf>) -> Self {
        Self {
            config: if self.has_file() || !self.set.is_empty() {
                self.config.clone()
            } else {
                paths
            },
            set: self.set.clone(),
            strict: self.strict,
        }
    }

    /// Returns the options that name the same configuration in another command.
    pub(crate) fn as_typed(&self) -> String {
        let files = self
            .config
            .iter()
            .map(|path| ("-c", path.display().to_string()));
        let keys = self.set.iter().map(|pair| ("--set", pair.clone()));
        let options = files
            .chain(keys)
            .map(|(option, value)| format!("{option} {}", shell_word(&value)));
        Vec::from_iter(options).join(" ")
    }

    /// Whether a file is named.
    pub(crate) fn has_file(&self) -> bool {
        !self.config.is_empty()
    }

    /// Loads the configuration, with warnings about it.
    pub fn load(&self) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
        match self.strict {
            true => BrokerConfig::load(&self.config, &self.set),
            false => BrokerConfig::load_lenient(&self.config, &self.set),
        }
    }

    /// Like [`Self::load`], for a command that may run on another machine than the broker.
    pub(crate) fn load_copy(&self) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
        load_copy(&self.set, |set| {
            let args = Self {
                config: self.config.clone(),
                set: set.to_vec(),
                strict: self.strict,
            };
            args.load()
        })
    }

    /// Like [`Self::load`], for a broker that applies later changes to its files.
    pub fn load_and_follow(&self) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
        raftmq_config::load_and_follow(&self.config, &self.set)
    }
}

/// Loads a configuration with the keys of `set`. If only the file that `tls.config.file` names keeps it from loading, it is
/// loaded without that file, and with a warning.
pub(crate) fn load_copy(
    set: &[String],
    load: impl Fn(&[String]) -> Result<(BrokerConfig, Vec<Warning>), ConfigError>,
) -> Result<(BrokerConfig, Vec<Warning>), ConfigError> {
    const KEY: &str = "tls.config.file";
    load(set).or_else(|error| {
        let without = [&[format!("{KEY}=/dev/null")], set].concat();
        let Ok((config, mut warnings)) = load(&without) else {
            return Err(error);
        };
        warnings.push(Warning {
            file: KEY.to_owned(),
            line: 0,
            text: format!("the file is not used: {error}"),
        });
        Ok((config, warnings))
    })
}
