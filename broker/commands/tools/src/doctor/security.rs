//! Checks who can get in, and the certificates and keys that the broker depends on.

use std::{path::Path, time::Duration};

use raftmq_archive::check_keys;
use raftmq_config::{BrokerConfig, Properties};
use raftmq_host::clock::{Clock, SystemClock};

use super::finding::Finding;

const DAY_SECONDS: i64 = 86_400;
/// A certificate that ends within this time is a warning, and within the second a problem. Unit: days.
const DAYS_WARNING: i64 = 30;
const DAYS_PROBLEM: i64 = 7;
const CERTIFICATE_KEYS: [&str; 6] = [
    "tls.server.certPath",
    "tls.server.trustCertPath",
    "tls.client.certPath",
    "tls.client.trustCertPath",
    "raftTlsCertPath",
    "raftTlsTrustCertPath",
];

/// `keys` are those in force. `is_remote`: the broker runs elsewhere, with other files than this machine.
pub(super) fn look(config: &BrokerConfig, keys: &Properties, is_remote: bool) -> Vec<Finding> {
    let mut findings = access(config, keys);
    let mut paths = Vec::from_iter(CERTIFICATE_KEYS.iter().filter_map(|key| keys.get(key)));
    paths.retain(|path| !path.is_empty());
    paths.sort_unstable();
    paths.dedup();
    findings.extend(config.archive_exposes_secrets().then(|| {
        Finding::warning(
            "archive key",
            "there is none, so no new archive begins, and an existing one shows the secrets of users",
            "set archiveEncryptionKeyPath, or accept it with archiveAllowUnencrypted=true",
        )
    }));
    let key_path = config.archive.location.key_path.as_deref();
    if is_remote {
        let finding = "its certificates and the key of its archive were not checked";
        let has_files = !paths.is_empty() || key_path.is_some();
        findings.extend(
            has_files.then(|| {
                Finding::warning("files", finding, "run this on its machine, as its user")
            }),
        );
        return findings;
    }
    let now = i64::try_from(SystemClock.now_ms() / 1_000).unwrap_or(i64::MAX);
    findings.extend(
        paths
            .into_iter()
            .map(|path| certificate(Path::new(path), now)),
    );
    findings.extend(key_path.map(|path| match check_keys(&config.archive.location) {
        Ok(()) => Finding::ok("archive key", format_args!("{} can be used; keep a copy elsewhere", path.display())),
        Err(error) => Finding::problem(
            "archive key",
            format_args!("{error}: the broker cannot write to its archive without it"),
            "put the file back from your copy, readable by the broker's user; a new key cannot read the archive",
        ),
    }));
    findings
}

fn access(config: &BrokerConfig, keys: &Properties) -> Vec<Finding> {
    const CHECK: &str = "access";
    let is_set = |key| keys.get(key) == Some("true");
    let checks_policies = is_set("authorizationEnabled") || is_set("aclEnable");
    let is_on = checks_policies || is_set("authenticationEnabled");
    let mut findings = vec![if !is_on && config.addresses.bind_address.is_loopback() {
        Finding::ok(CHECK, "open to all programs of this machine")
    } else if !is_on {
        let finding = "whoever reaches the ports may read, send and delete everything";
        Finding::warning(
            CHECK,
            finding,
            "turn on authorizationEnabled, or keep strangers out with a firewall",
        )
    } else if is_set("authAuditOnly") {
        let finding =
            "audit mode: clients without a user or without the right are logged, but served";
        Finding::warning(
            CHECK,
            finding,
            "set authAuditOnly=false once raftmq_auth_refusals_total has stopped rising",
        )
    } else if !checks_policies {
        let finding =
            "clients need a user, but no rule is checked: each user may use and delete every topic";
        Finding::warning(CHECK, finding, "set authorizationEnabled=true")
    } else {
        Finding::ok(CHECK, "clients need a user with the right")
    }];
    let mode = keys.get("raftTlsMode").unwrap_or("disabled");
    if is_on && mode != "enforcing" && !config.raft.bind_address.is_loopback() {
        findings.push(Finding::warning(
            "Raft port",
            format_args!("raftTlsMode={mode}: whoever can see the traffic of this port reads everything, and only a shared secret keeps others out"),
            "set raftTlsMode=enforcing, with certificates from `raftmq tls`",
        ));
    }
    findings
}

/// Whether the certificate with which a broker serves has expired.
pub(super) fn has_expired(config: &BrokerConfig) -> bool {
    let now = i64::try_from(SystemClock.now_ms() / 1_000).unwrap_or(i64::MAX);
    let mut paths = config.tls.server.cert_path.iter();
    paths.any(|path| raftmq_tls::expiry_of(Path::new(path)).is_ok_and(|not_after| not_after <= now))
}

/// `now`: unit s since 1970.
fn certificate(path: &Path, now: i64) -> Finding {
    const CHECK: &str = "certificate";
    let renew = "replace the file, for example with `raftmq tls issue NAME --like OLD.crt`; the broker reads it again by itself";
    let left = match raftmq_tls::expiry_of(path) {
        Ok(not_after) => not_after - now,
        Err(error) => {
            return Finding::problem(
                CHECK,
                error,
                "correct the path, or run this as the user of the broker",
            );
        }
    };
    let (path, days) = (path.display(), left / DAY_SECONDS);
    let span = match days {
        0 => humantime::format_duration(Duration::from_mins(left.unsigned_abs() / 60)).to_string(),
        1 => "1 day".to_owned(),
        _ => format!("{days} days"),
    };
    match days {
        _ if left <= 0 => Finding::problem(CHECK, format_args!("{path} has expired"), renew),
        ..DAYS_PROBLEM => Finding::problem(CHECK, format_args!("{path} expires in {span}"), renew),
        DAYS_PROBLEM..DAYS_WARNING => {
            Finding::warning(CHECK, format_args!("{path} expires in {span}"), renew)
        }
        _ => Finding::ok(CHECK, format_args!("{path} is valid for {span}")),
    }
}
