//! The keys of authentication and authorization.

mod files;

use std::{path::PathBuf, sync::Arc};

use parking_lot::RwLock;
use raftmq_auth::{Accounts, Credentials, Secret, User};

use super::{ConfigError, Nearness, Report, field::Field};

/// Keys that name Java classes, and the package of those that RocketMQ ships.
const PROVIDER_KEYS: [&str; 6] = [
    "authenticationProvider",
    "authenticationMetadataProvider",
    "authenticationStrategy",
    "authorizationProvider",
    "authorizationMetadataProvider",
    "authorizationStrategy",
];
const STOCK_PACKAGE: &str = "org.apache.rocketmq.auth.";

/// What happens to a call that lacks a user or a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMode {
    /// Nothing is checked.
    Open,
    /// It is logged, counted and served.
    Audit,
    Enforce,
}

/// Who may call a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthConfig {
    /// `authenticationEnabled`.
    pub authentication: bool,
    /// `authorizationEnabled`. It implies authentication: an unproven name is worth nothing.
    pub authorization: bool,
    /// `aclEnable`: both, with the accounts of `plain_acl.yml`.
    pub plain_acl: bool,
    /// `plainAclPath` (own key); default `conf/plain_acl.yml` in `ROCKETMQ_HOME`.
    pub(crate) plain_acl_path: Option<PathBuf>,
    /// `migrateAuthFromV1Enabled`.
    pub(crate) migrate_plain_acl: bool,
    /// `authAuditOnly` (own key).
    pub audit_only: bool,
    /// `authenticationWhitelist`.
    pub authentication_whitelist: RequestList,
    /// `authorizationWhitelist`.
    pub authorization_whitelist: RequestList,
    /// `initAuthenticationUser`, as JSON.
    pub(crate) initial_user: Secret,
    /// `innerClientAuthenticationCredentials`, as JSON.
    pub inner_user: Secret,
    /// `innerClientCredentialsPath` (own key): a file with the same JSON.
    pub(crate) inner_user_path: Option<PathBuf>,
    /// `metricsAuthenticationEnabled` (own key).
    pub protect_metrics: bool,
    pub nearness: Nearness,
    loaded: Loaded,
}

/// The accounts in force. Clones of a configuration share them, and do not differ by them.
#[derive(Clone, Debug, Default)]
struct Loaded(Arc<RwLock<Arc<Accounts>>>);

impl PartialEq for Loaded {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Loaded {}

impl AuthConfig {
    pub fn mode(&self) -> AuthMode {
        match (
            self.authentication || self.checks_policies(),
            self.audit_only,
        ) {
            (false, _) => AuthMode::Open,
            (true, true) => AuthMode::Audit,
            (true, false) => AuthMode::Enforce,
        }
    }

    /// Whether users need permissions. Otherwise, any user may do everything.
    pub fn checks_policies(&self) -> bool {
        self.authorization || self.plain_acl
    }

    /// Returns the accounts as of the last successful [`Self::reload`].
    pub fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.loaded.0.read())
    }

    /// Returns what this process signs its own requests with.
    pub fn credentials(&self) -> Option<Credentials> {
        self.accounts().own_credentials()
    }

    /// Like [`Self::credentials`], for a command that may lack some of the broker's files. Reads the others.
    pub fn readable_credentials(&self) -> Option<Credentials> {
        files::readable_credentials(self)
    }

    /// Whether accounts come from files, which may change.
    pub fn has_files(&self) -> bool {
        self.inner_user_path.is_some() || self.reads_plain_acl()
    }

    fn reads_plain_acl(&self) -> bool {
        self.plain_acl || self.migrate_plain_acl && self.mode() != AuthMode::Open
    }

    /// Reads the accounts, and returns whether they have changed. May block on the disk.
    ///
    /// # Errors
    /// When a file cannot be used. The present accounts then stay in force.
    pub fn reload(&self) -> Result<bool, ConfigError> {
        let accounts = files::load(self).map_err(|problem| ConfigError {
            problems: vec![problem],
        })?;
        let is_new = *self.accounts() != accounts;
        if is_new {
            *self.loaded.0.write() = Arc::new(accounts);
        }
        Ok(is_new)
    }

    pub(super) fn check(&self, report: &mut Report<'_>) {
        if self.mode() == AuthMode::Open {
            return;
        }
        for (key, json) in [
            ("initAuthenticationUser", &self.initial_user),
            ("innerClientAuthenticationCredentials", &self.inner_user),
        ] {
            if !json.expose().is_empty()
                && let Err(error) = User::super_user_from_json(json.expose())
            {
                report.problem(key, format_args!("{key}: {error}"));
            }
        }
        if self.inner_user_path.is_some() && !self.inner_user.expose().is_empty() {
            let text =
                "set innerClientCredentialsPath or innerClientAuthenticationCredentials, not both";
            report.problem("innerClientCredentialsPath", text);
        }
        for key in PROVIDER_KEYS {
            let class = report.properties.get(key).unwrap_or_default();
            if !class.is_empty() && !class.starts_with(STOCK_PACKAGE) {
                report.problem(
                    key,
                    format_args!(
                        "{key}={class} cannot be served: only RocketMQ's own rules are built in"
                    ),
                );
            }
        }
    }
}

impl Field for Secret {
    fn set(&mut self, text: &str) -> Result<(), String> {
        // Tools write back what they were shown.
        if text != Self::MASK || self.expose().is_empty() {
            *self = Self::new(text);
        }
        Ok(())
    }

    fn show(&self) -> String {
        if self.expose().is_empty() {
            ""
        } else {
            Self::MASK
        }
        .to_owned()
    }
}

/// Request codes or names of gRPC requests, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestList(Vec<String>);

impl RequestList {
    pub fn has_code(&self, code: i32) -> bool {
        self.0.iter().any(|listed| listed.parse() == Ok(code))
    }

    /// Whether a gRPC method is listed, by the full name of its request, as in RocketMQ.
    pub fn has_method(&self, method: &str) -> bool {
        let mut names = self
            .0
            .iter()
            .filter_map(|listed| listed.strip_prefix("apache.rocketmq.v2."));
        names.any(|name| matches!(name.strip_prefix(method), Some("Request" | "Command")))
    }
}

impl Field for RequestList {
    fn set(&mut self, text: &str) -> Result<(), String> {
        let names = text
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty());
        self.0 = names.map(str::to_owned).collect();
        Ok(())
    }

    fn show(&self) -> String {
        self.0.join(",")
    }
}
