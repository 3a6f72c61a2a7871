//! Credentials and TLS of the commands that call the admin service: from options, or from a broker's configuration.

use clap::Args;
use raftmq_cli::SecurityArgs;
use raftmq_client::Connector;
use raftmq_config::{BrokerConfig, ClientAuth};
use raftmq_tls::ClientOptions;

use crate::admin_client::AdminClientError;

/// How a command signs in. The current context does not count: the address is not one of its own.
#[derive(Debug, Args)]
pub(crate) struct SignInArgs {
    /// Use the credentials and TLS settings of this context; see `raftmq context`.
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten)]
    security: SecurityArgs,
}

impl SignInArgs {
    /// Creates a connector for the group of the broker at `address`.
    pub(crate) fn connector(&self, address: &str) -> Result<Connector, AdminClientError> {
        Ok(self
            .security
            .connector(self.context.as_deref(), &[address.to_owned()])?)
    }

    /// Creates a connector that falls back to the credentials and the TLS of a broker.
    pub(crate) fn connector_of(
        &self,
        config: &BrokerConfig,
    ) -> Result<Connector, AdminClientError> {
        let context = self.context.as_deref();
        let mut tls = tls_of(config);
        if let Some(options) = &mut tls {
            // The broker is called at the loopback address, but its certificate is for the one that clients use.
            options.server_names.extend(
                config
                    .addresses
                    .broker()
                    .rsplit_once(':')
                    .map(|(host, _)| host.to_owned()),
            );
        }
        Ok(self.security.connector_or(
            context,
            &config.namesrv_addrs,
            config.auth.credentials(),
            tls,
        )?)
    }
}

/// Returns the options of a broker's own calls, if it makes them with TLS or accepts nothing else.
pub(crate) fn tls_of(config: &BrokerConfig) -> Option<ClientOptions> {
    let tls = &config.tls;
    let shows_own = tls.client.cert_path.is_none() && tls.client_auth == ClientAuth::Require;
    let identity = if shows_own { &tls.server } else { &tls.client };
    tls.dials_tls().then(|| ClientOptions {
        ca_file: tls.client.trust_path.clone(),
        cert_file: identity.cert_path.clone(),
        key_file: identity.key_path.clone(),
        server_names: tls.server_names.clone(),
        insecure: !tls.client.verifies(),
    })
}
