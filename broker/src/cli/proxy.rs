//! The options with which `mqbroker` also starts RocketMQ's proxy. Every broker serves gRPC, so little is left to do.

use std::{ffi::OsString, fs, io::BufReader, path::PathBuf};

use clap::Args;
use serde_json::{Map, Value};

use crate::config::ConfigError;

/// Keys of the proxy's file that a broker has too.
const SHARED_KEYS: [&str; 3] = [
    "grpcServerPort",
    "maxDelayTimeMills",
    "defaultInvisibleTimeMills",
];

#[derive(Debug, Args)]
pub(super) struct ProxyArgs {
    /// Accepted as by mqbroker. The gRPC port is open with or without it.
    #[arg(long)]
    enable_proxy: bool,
    /// JSON file of RocketMQ's proxy, from which the keys that a broker has too are taken. Also -pc.
    #[arg(long = "proxyConfigPath", value_name = "FILE")]
    proxy_config: Option<PathBuf>,
    #[arg(long = "proxyMode", hide = true, ignore_case = true, value_parser = ["local", "cluster"])]
    proxy_mode: Option<String>,
}

impl ProxyArgs {
    /// Returns the usable keys of the proxy's file as `KEY=VALUE`, and warns of the others.
    pub(super) fn settings(&self) -> Result<Vec<String>, ConfigError> {
        let Some(path) = &self.proxy_config else {
            return Ok(Vec::new());
        };
        let problem = |text: String| ConfigError {
            problems: vec![format!("{}: {text}", path.display())],
        };
        let file = fs::File::open(path).map_err(|error| problem(error.to_string()))?;
        let keys: Map<String, Value> = serde_json::from_reader(BufReader::new(file))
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
                // Ignoring these would open the port to strangers, or show them another certificate.
                ("enableACL" | "authenticationEnabled" | "authorizationEnabled", "true")
                | ("tlsTestModeEnable", "false") => {
                    let advice =
                        "set up users and TLS in the broker's file, and then remove this key";
                    return Err(problem(format!(
                        "{key}={value} has no effect here: {advice}"
                    )));
                }
                _ => tracing::warn!("{}: {key} has no effect", path.display()),
            }
        }
        Ok(settings)
    }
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
