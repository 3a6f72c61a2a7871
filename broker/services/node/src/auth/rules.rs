//! What callers may do at a broker, by its configuration and their policies.

use raftmq_auth::User;
use raftmq_telemetry::audit::Verdict;
use tokio::sync::watch;

use super::{AuthService, NO_CREDENTIALS, WRONG_CREDENTIALS, event, refusal};
use crate::{
    access::{Action, Authorizer, Caller, Denial, Identity, Missing, OpenAccess, Permission},
    error::{Cause, Error},
};

impl AuthService {
    /// Whether the caller is a member, or a valid user that passes `test`.
    fn is_user(&self, caller: &Caller, test: impl FnOnce(&User) -> bool) -> bool {
        match &caller.identity {
            Identity::Member => true,
            Identity::User(credentials) => self.directory().holder(credentials).is_some_and(test),
            Identity::Anonymous => false,
        }
    }

    /// Asks again, because the file may have changed while a call waited.
    fn is_at_trusted_address(&self, caller: &Caller) -> bool {
        caller.exemptions.by_address && self.directory().accounts.plain.lists(caller.address.ip())
    }
}

impl Authorizer for AuthService {
    fn admits(&self, caller: &Caller) -> bool {
        !self.is_on
            || self.is_user(caller, |_| true)
            || caller.exemptions.from_authentication
            || self.is_at_trusted_address(caller)
    }

    fn allows(&self, caller: &Caller, permission: Permission<'_>) -> bool {
        if !self.is_on || permission.action == Action::Replicate {
            return OpenAccess.allows(caller, permission);
        }
        let config = self.node.config();
        if !config.auth.checks_policies() || caller.exemptions.from_authorization {
            return self.admits(caller);
        }
        self.is_user(caller, |user| {
            let may = |permission| user.may(permission, &config.cluster_name, caller.address.ip());
            // Listing the cluster includes its topics and groups.
            may(permission)
                || permission.action == Action::List && may(Permission::cluster(Action::List))
        }) || !permission.action.is_change() && self.is_at_trusted_address(caller)
    }

    fn is_super(&self, caller: &Caller) -> bool {
        !self.is_on || self.is_user(caller, |user| user.is_super)
    }

    fn is_enforcing(&self) -> bool {
        !self.node.config().auth.audit_only
    }

    fn refuse(&self, caller: &Caller, denial: Denial<'_>) -> Error {
        let (cause, reason, text) = match (denial.missing, caller.user()) {
            (Missing::Admission, None) => (
                Cause::Unauthenticated,
                "no_credentials",
                NO_CREDENTIALS.to_owned(),
            ),
            (Missing::Admission, Some(_)) => (
                Cause::Unauthenticated,
                "revoked",
                WRONG_CREDENTIALS.to_owned(),
            ),
            (missing, user) => {
                let who = user.map_or_else(
                    || "an anonymous client".to_owned(),
                    |name| format!("User:{name}"),
                );
                let address = caller.address.ip().to_canonical();
                let text =
                    format!("access denied: {who} has no permission for {missing} from {address}");
                (Cause::PermissionDenied, "no_permission", text)
            }
        };
        let detail = match denial.missing {
            Missing::Admission => reason.to_owned(),
            missing => format!("{reason}: {missing}"),
        };
        self.report(
            reason,
            &event(
                caller,
                refusal(denial.is_enforced),
                denial.operation,
                &detail,
            ),
        );
        Error::new(cause, text)
    }

    fn record_change(&self, caller: &Caller, operation: &str, detail: &str) {
        if self.is_on {
            self.audit.record(
                self.node.uptime_ms(),
                &event(caller, Verdict::Allowed, operation, detail),
            );
        }
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        self.is_on.then(|| self.changed.subscribe())
    }
}
