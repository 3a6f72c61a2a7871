//! The options with which `mqbroker` also starts RocketMQ's proxy. Every broker serves gRPC, so little is left to do.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::Args;
use raftmq_config::{BrokerConfig, ConfigError};
use raftmq_text::{Text, parse_json};
use serde_json::{Map, Value};

use super::{environment, proxy_keys};

/// Keys of the proxy's file that a broker has too.
const SHARED_KEYS: [&str; 3] = [
    "grpcServerPort",
    "maxDelayTimeMills",
    "defaultInvisibleTimeMills",
];

/// More such keys. Files with any value for them must keep starting, so an unusable one is only a warning.
const LENIENT_KEYS: [&str; 3] = [
    "remotingListenPort",
    "remotingAccessAddr",
    "enableTopicMessageTypeCheck",
];

/// The first of these that is set names the folder in which RocketMQ's proxy looks for [`DEFAULT_FILE`].
const HOME_VARIABLES: [&str; 2] = ["RMQ_PROXY_HOME", "ROCKETMQ_HOME"];
const DEFAULT_FILE: &str = "conf/rmq-proxy.json";
/// Java's system property that names another file.
const FILE_PROPERTY: &str = "com.rocketmq.proxy.configPath";

#[derive(Debug, Args)]
pub(super) struct ProxyArgs {
    /// As for mqbroker: read the file of RocketMQ's proxy, and open the gRPC port to trustedNetworks.
    #[arg(long)]
    enable_proxy: bool,
    /// JSON file of RocketMQ's proxy, from which the keys that a broker has too are taken. Also -pc.
    #[arg(long = "proxyConfigPath", value_name = "FILE")]
    proxy_config: Option<PathBuf>,
    #[arg(long = "proxyMode", hide = true, ignore_case = true, value_parser = ["local", "cluster"])]
    proxy_mode: Option<String>,
}

impl ProxyArgs {
    /// Opens the gRPC port to other machines, as RocketMQ would. Names the key for its remoting port, if that is closed.
    pub(super) fn open_ports(&self, config: &mut BrokerConfig) {
        if !self.enable_proxy && self.proxy_config.is_none() {
            return;
        }
        config.auth.nearness.name_grpc_port();
        if config.proxy.port().is_none() {
            tracing::info!(
                "the proxy's remoting port is not open: if remoting applications use the proxy's address, \
                 set remotingListenPort=8080"
            );
        }
    }

    /// Returns the usable keys of the proxy's file as `KEY=VALUE`, and warns of the others. `files` are the broker's own.
    pub(super) fn settings(&self, files: &[PathBuf]) -> Result<Vec<String>, ConfigError> {
        let default = || self.enable_proxy.then(default_file).flatten();
        let Some(path) = &self.proxy_config.clone().or_else(default) else {
            return Ok(Vec::new());
        };
        let is_read = |named: &str| {
            let named = Path::new(named).canonicalize().ok();
            named.is_some() && files.iter().any(|file| file.canonicalize().ok() == named)
        };
        let problem = |text: String| ConfigError {
            problems: vec![format!("{}: {text}", path.display())],
        };
        let keys: Map<String, Value> = Text::read(path)
            .and_then(|text| parse_json(&text.into_string_lossy()))
            .map_err(|error| problem(error.to_string()))?;
        let mut settings = Vec::new();
        for (key, value) in keys {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            match (key.as_str(), value.as_str()) {
                (key, value) if SHARED_KEYS.contains(&key) => {
                    settings.push(format!("{key}={value}"))
                }
                (key, value) if LENIENT_KEYS.contains(&key) => match lenient_setting(key, value) {
                    Ok(setting) => settings.extend(setting),
                    Err(warning) => tracing::warn!("{}: {warning}", path.display()),
                },
                // Ignoring these would open the port to strangers, or show them another certificate.
                ("enableACL" | "authenticationEnabled" | "authorizationEnabled", "true")
                | ("tlsTestModeEnable", "false") => {
                    let advice =
                        "set up users and TLS in the broker's file, and then remove this key";
                    return Err(problem(format!(
                        "{key}={value} has no effect here: {advice}"
                    )));
                }
                ("brokerConfigPath", named) if matches!(named, "" | "null") || is_read(named) => {}
                ("brokerConfigPath", named) => {
                    return Err(problem(format!(
                        "brokerConfigPath names {named}, whose folders and users would not apply: name it with -c too, or \
                         remove this key"
                    )));
                }
                _ => tracing::warn!("{}: {}", path.display(), proxy_keys::warning(&key)),
            }
        }
        Ok(settings)
    }
}

/// Returns `KEY=VALUE`, nothing for a key that is left unset, or a warning if a broker would refuse the value.
fn lenient_setting(key: &str, value: &str) -> Result<Option<String>, String> {
    let value = value.trim();
    if matches!(value, "" | "null") {
        return Ok(None);
    }
    let setting = format!("{key}={value}");
    // It is checked as a line of a file, where these characters have a meaning.
    if value.contains(['\\', '\n', '\r']) || BrokerConfig::parse(&setting, key).is_err() {
        return Err(format!(
            "{value:?} is not a usable value of {key}; the key is ignored"
        ));
    }
    Ok(Some(setting))
}

/// Returns the file that RocketMQ's proxy reads without `-pc`, if there is one.
fn default_file() -> Option<PathBuf> {
    if let Some(named) = environment::property(|name| env::var(name).ok(), FILE_PROPERTY) {
        return Some(named.into());
    }
    let mut homes = HOME_VARIABLES.into_iter().filter_map(env::var_os);
    let path = PathBuf::from(homes.find(|home| !home.is_empty())?).join(DEFAULT_FILE);
    path.exists().then_some(path)
}

/// Spells out the proxy's options of two letters, which clap would read as two options each.
pub(super) fn with_long_options(arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments = Vec::from_iter(arguments);
    // Without it, `-pc FILE` means `-p -c FILE`.
    if arguments
        .iter()
        .any(|argument| argument == "--enable-proxy")
    {
        for argument in &mut arguments {
            *argument = match argument.to_str() {
                Some("-pc") => "--proxyConfigPath".into(),
                Some("-pm") => "--proxyMode".into(),
                Some("-bc" | "--brokerConfigPath") => "--configFile".into(),
                _ => continue,
            };
        }
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_values_are_passed_on_and_empty_ones_are_skipped() {
        for (key, value) in LENIENT_KEYS
            .into_iter()
            .zip(["8080", "mq.example", "false"])
        {
            assert_eq!(
                lenient_setting(key, value),
                Ok(Some(format!("{key}={value}")))
            );
            assert_eq!(lenient_setting(key, ""), Ok(None));
            assert_eq!(lenient_setting(key, "null"), Ok(None));
        }
    }

    #[test]
    fn an_unusable_value_becomes_a_warning() {
        for value in ["http", "8080\n#"] {
            assert!(
                lenient_setting("remotingListenPort", value).is_err(),
                "{value}"
            );
        }
    }
}
