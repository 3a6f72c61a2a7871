//! The options for credentials and TLS that all commands share.

mod borrowed;
mod secrets;
mod settings;

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use raftmq_auth::Credentials;
use raftmq_client::Connector;
use raftmq_host::net::TcpNet;
use raftmq_tls::ClientOptions;

pub(crate) use self::borrowed::borrowed;
pub use self::borrowed::usable_tls;
pub(crate) use self::secrets::{is_stdin, read_secret};
pub(crate) use self::settings::{Layers, Settings};
use crate::contexts::Contexts;
use crate::error::CliError;

/// Heading of these options in `--help`.
const HEADING: &str = "Credentials and TLS";

/// What to do when a server does not accept the credentials, or misses them.
pub const SIGN_IN_ADVICE: &str = "sign in with --access-key USER and --secret-key-file FILE, with \
    RAFTMQ_ACCESS_KEY and RAFTMQ_SECRET_KEY, or with --context NAME";

/// What to do when a user lacks a right.
pub const GRANT_ADVICE: &str = "an administrator sees the rights with `raftmq acl list`, and adds one with \
    `raftmq acl grant`";

// The variables are not read by clap: `--context` ranks between them and the options.
#[derive(Debug, Clone, Default, Args)]
pub struct SecurityArgs {
    /// User to sign in as [default: $RAFTMQ_ACCESS_KEY].
    #[arg(long, value_name = "USER", help_heading = HEADING)]
    access_key: Option<String>,
    /// File with the user's secret; `-` for a line of standard input [default: the secret in $RAFTMQ_SECRET_KEY].
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    secret_key_file: Option<PathBuf>,
    /// JSON file with accessKey and secretKey [default: $RAFTMQ_CREDENTIALS_FILE].
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    #[arg(conflicts_with_all = ["access_key", "secret_key_file"])]
    credentials_file: Option<PathBuf>,
    /// Use TLS; the other --tls options imply it [default: $RAFTMQ_TLS].
    #[arg(long, value_name = "BOOL", help_heading = HEADING)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tls: Option<bool>,
    /// PEM file with the CAs to trust [default: $RAFTMQ_TLS_CA_FILE, those of the system].
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    tls_ca_file: Option<PathBuf>,
    /// PEM file with a client certificate [default: $RAFTMQ_TLS_CERT_FILE].
    #[arg(long, value_name = "FILE", requires = "tls_key_file", help_heading = HEADING)]
    tls_cert_file: Option<PathBuf>,
    /// PEM file with its key [default: $RAFTMQ_TLS_KEY_FILE].
    #[arg(long, value_name = "FILE", requires = "tls_cert_file", help_heading = HEADING)]
    tls_key_file: Option<PathBuf>,
    /// Also accept server certificates for these names, separated by commas [default: $RAFTMQ_TLS_SERVER_NAME].
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    tls_server_name: Option<String>,
    /// Accept any server certificate, such as that of TLS test mode. Anyone on the network can then pose as a server.
    #[arg(long, conflicts_with = "tls_ca_file", help_heading = HEADING)]
    tls_insecure: bool,
}

impl SecurityArgs {
    /// Creates a connector from these options, the saved context of this name, and the environment. Certificates
    /// may be for the host names of `addresses`, and of the context's name servers. The current context is not used.
    ///
    /// # Errors
    /// When the settings are incomplete, or a file cannot be used.
    pub fn connector(
        &self,
        context: Option<&str>,
        addresses: &[String],
    ) -> Result<Connector, CliError> {
        self.connector_or(context, addresses, None, None)
    }

    /// Like [`Self::connector`], with the credentials and the TLS to use where nothing else is given.
    ///
    /// # Errors
    /// When the settings are incomplete, or a file cannot be used.
    pub fn connector_or(
        &self,
        context: Option<&str>,
        addresses: &[String],
        credentials: Option<Credentials>,
        tls: Option<ClientOptions>,
    ) -> Result<Connector, CliError> {
        self.connector_above(context, addresses, |_| Settings::of(credentials, tls))
    }

    /// Like [`Self::connector_or`], but leaves out those of a broker's files that cannot be used on this machine.
    ///
    /// # Errors
    /// When the given settings are incomplete, or one of their files cannot be used.
    pub fn connector_borrowing(
        &self,
        context: Option<&str>,
        addresses: &[String],
        credentials: Option<Credentials>,
        tls: Option<ClientOptions>,
    ) -> Result<Connector, CliError> {
        self.connector_above(context, addresses, |given| {
            borrowed(credentials, tls, given)
        })
    }

    fn connector_above(
        &self,
        context: Option<&str>,
        addresses: &[String],
        fallback: impl FnOnce(&Layers) -> Settings,
    ) -> Result<Connector, CliError> {
        let mut layers = vec![self.settings()];
        let mut addresses = addresses.to_vec();
        if let Some(name) = context {
            let place = Contexts::load()?.place(name)?.clone();
            addresses.extend(raftmq_client::address_list(&place.namesrv));
            layers.push(place.security);
        }
        layers.push(Settings::of_environment()?);
        let mut layers = Layers(layers);
        layers.0.push(fallback(&layers));
        connector(&layers, &addresses)
    }

    /// Picks the options out of a line that is still being typed. Standard input belongs to the shell then.
    pub(crate) fn of_typed(words: &[String], value_of: impl Fn(&str) -> Option<String>) -> Self {
        let has = |option: &str| words.iter().any(|word| word == option);
        let file = |option| {
            value_of(option)
                .map(PathBuf::from)
                .filter(|path| path.is_file())
        };
        Self {
            access_key: value_of("--access-key"),
            secret_key_file: file("--secret-key-file").filter(|path| !is_stdin(path)),
            credentials_file: file("--credentials-file"),
            tls: has("--tls")
                .then_some(true)
                .or_else(|| value_of("--tls")?.parse().ok()),
            tls_ca_file: value_of("--tls-ca-file").map(PathBuf::from),
            tls_cert_file: value_of("--tls-cert-file").map(PathBuf::from),
            tls_key_file: value_of("--tls-key-file").map(PathBuf::from),
            tls_server_name: value_of("--tls-server-name"),
            tls_insecure: has("--tls-insecure"),
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        let given = self.clone();
        Settings {
            access_key: given.access_key,
            secret_key: None,
            secret_key_file: given.secret_key_file,
            credentials_file: given.credentials_file,
            tls: given.tls,
            tls_ca_file: given.tls_ca_file,
            tls_cert_file: given.tls_cert_file,
            tls_key_file: given.tls_key_file,
            tls_server_name: given.tls_server_name,
            tls_insecure: given.tls_insecure,
        }
    }
}

/// Creates a connector. Routes have IP addresses, so any server's certificate may be for a host name of `addresses`.
pub(crate) fn connector(layers: &Layers, addresses: &[String]) -> Result<Connector, CliError> {
    let connector = Connector::new(Arc::new(TcpNet)).with_credentials(layers.credentials()?);
    let Some(mut options) = layers.tls() else {
        return Ok(connector);
    };
    options
        .server_names
        .extend(addresses.iter().filter_map(|address| host_name(address)));
    let secured = connector.with_tls(&options);
    secured.map_err(|error| CliError::Failed(error.to_string()))
}

/// Returns the host of `host:port`, unless it is an IP address.
fn host_name(address: &str) -> Option<String> {
    let (host, _) = address.rsplit_once(':')?;
    let is_ip = host
        .trim_matches(['[', ']'])
        .parse::<std::net::IpAddr>()
        .is_ok();
    (!is_ip).then(|| host.to_owned())
}
