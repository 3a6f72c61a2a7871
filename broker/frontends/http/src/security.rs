//! Reports the security settings in force, to the admin service and in `/status`.

use raftmq_api::admin::{self, Security};
use raftmq_config::AuthMode;
use raftmq_peers::broker::Broker;
use serde_json::{Value, json};

pub(super) fn of(broker: &Broker) -> Security {
    let config = broker.config();
    let auth_mode = match config.auth.mode() {
        AuthMode::Open => admin::AuthMode::Open,
        AuthMode::Audit => admin::AuthMode::Audit,
        AuthMode::Enforce => admin::AuthMode::Enforce,
    };
    Security {
        auth_mode: auth_mode.into(),
        tls_server_mode: broker.tls.mode().name().to_owned(),
        raft_tls_mode: config.raft_tls.mode.name().to_owned(),
        use_tls: config.tls.dials_tls(),
        digests: broker.tls.digests(),
        credentials_revision: config.auth.accounts().inner_revision.clone(),
    }
}

pub(super) fn to_json(security: &Security) -> Value {
    json!({
        "authMode": security.auth_mode().as_str_name().trim_start_matches("AUTH_MODE_").to_ascii_lowercase(),
        "tlsServerMode": security.tls_server_mode,
        "raftTlsMode": security.raft_tls_mode,
        "useTls": security.use_tls,
        "digests": security.digests,
        "credentialsRevision": security.credentials_revision,
    })
}
