//! Loads the accounts of a broker's files at its start, warns of what is left open, and finds the machines that it trusts.

use std::{collections::BTreeMap, future::pending, time::Duration};

use raftmq_config::{AuthMode, BrokerConfig, Nearness};
use raftmq_host::{net::resolve_all, process::is_simulated};
use tokio::time::sleep;

use super::RunError;

/// Interval between look-ups of the machines that the settings name.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn load(config: &BrokerConfig) -> Result<(), RunError> {
    config.auth.reload().map_err(RunError::Accounts)?;
    let http = Some(config.http_bind_address).filter(|_| config.http_port != Some(0));
    let exposed = [config.addresses.bind_address]
        .into_iter()
        .chain(http)
        .find(|address| !address.is_loopback());
    match (config.auth.mode(), exposed) {
        (AuthMode::Open, None) => {}
        (AuthMode::Open, Some(address)) => tracing::warn!(
            %address,
            "authentication is off: every address that this broker trusts can read, write and delete everything; see \
             security.md in the manual"
        ),
        (AuthMode::Audit, _) => {
            tracing::warn!("authAuditOnly is on: refusals are only logged, so this broker is open")
        }
        (AuthMode::Enforce, _) if !config.auth.checks_policies() => {
            tracing::warn!(
                "authorizationEnabled is off: policies are ignored, and every user may use every topic"
            );
        }
        (AuthMode::Enforce, _) => {}
    }
    if config.auth.accounts().plain.has_whitelist() {
        tracing::warn!(
            "plain_acl.yml lists addresses from which clients can read and send without a secret"
        );
    }
    warn_of_credentials(config);
    Ok(())
}

/// Warns if name servers, or a master and its slaves, may refuse this broker.
fn warn_of_credentials(config: &BrokerConfig) {
    let accounts = config.auth.accounts();
    if config.auth.mode() == AuthMode::Open || accounts.fixed().any(|user| user.is_super) {
        return;
    }
    let problem = match accounts.initial {
        Some(_) => {
            "signs as initAuthenticationUser, which fails once that user has another password"
        }
        None => "has no super user to sign as",
    };
    tracing::warn!(
        "this broker {problem}. Secured name servers, masters and slaves then refuse it: set \
         innerClientAuthenticationCredentials"
    );
}

/// Keeps the addresses of the machines that the settings name up to date. Never returns.
pub(super) async fn follow_named_machines(nearness: Nearness) {
    let (names, mut found) = (Vec::from_iter(nearness.host_names()), BTreeMap::new());
    while !names.is_empty() && !is_simulated() {
        for name in &names {
            // A name keeps its addresses while no DNS server answers.
            if let Ok(addresses) = resolve_all(name).await {
                found.insert(name, addresses);
                nearness.set_resolved(found.values().flatten().map(|address| address.ip()));
            }
        }
        sleep(RESOLVE_INTERVAL).await;
    }
    pending().await
}
