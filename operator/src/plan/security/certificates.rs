//! Keeps the certificates and trusted CAs of the brokers up to date with their sources.
//!
//! No phase is stored. Three rules make up every rotation, and every change from one source to another: a new CA is
//! trusted at once; a certificate from another CA replaces a valid one only when every broker reports the newest files;
//! and only then are CAs dropped on which no certificate depends.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::Pass;
use super::reports::{self, Unconfirmed};
use super::sources::{self, Source};
use crate::build::Desired;
use crate::build::security::{TLS_FILES, ca_map, server_names};
use crate::crd::Tls;
use crate::names::{self, GroupId, TLS_VOLUME};
use crate::pki::{Bundle, Identity, digest};
use crate::secrets::{
    CERTIFICATE, CLIENT_CA, Data, Generate, PEER_CA, PRIVATE_KEY, REQUEST, SERVER_CA,
};

/// A certificate is renewed when it has this long left: a third of its life.
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(120 * 24);
/// With this long left, a certificate is replaced without waiting for anyone.
const LAST_CHANCE: SignedDuration = SignedDuration::from_mins(10);

/// Key in the Secret: when a CA was last added for applications.
const TRUSTED_SINCE: &str = "trusted-since";
/// Key in the Secret: the last good copy of the user's CAs for client certificates.
const USER_CA: &str = "user-ca.crt";

/// The Secrets as they are; empty where one is missing.
struct Current<'a> {
    shared: Data,
    peers: BTreeMap<&'a GroupId, Data>,
    /// Whether every broker reports these files.
    is_in_force: bool,
    /// Whether applications can read these CAs.
    is_published: bool,
}

/// A certificate that is valid under the CAs in its Secret.
struct Valid {
    identity: Identity,
    anchor: Bundle,
}

impl Valid {
    fn of(data: &Data, trusted: &Bundle, now: Timestamp) -> Option<Self> {
        let identity = Identity::read(data).ok()?;
        let anchor = trusted.anchor_of(&identity, now)?;
        Some(Self { identity, anchor })
    }

    fn expires_within(&self, time: SignedDuration, now: Timestamp) -> bool {
        now.duration_until(self.identity.expires) < time
    }

    fn is_due(&self, names: &BTreeSet<String>, now: Timestamp) -> bool {
        self.identity.names != *names || self.expires_within(RENEW_BEFORE, now)
    }

    /// Whether everyone who accepts this certificate also accepts the next one from `source`.
    fn shares_ca_with(&self, source: &Source<'_>, now: Timestamp) -> bool {
        if source.is_ca {
            return self.identity.verify(&source.roots, now).is_ok();
        }
        Identity::read(source.data).is_ok_and(|next| next.verify(&self.anchor, now).is_ok())
    }
}

pub(super) fn look(pass: &mut Pass<'_>, tls: &Tls) -> Result<(), serde_json::Error> {
    let (current, waiting) = observe(pass)?;
    let ca = sources::own_ca(pass);
    let server = sources::server(pass, tls, ca.as_ref());
    let mut next = current.shared.clone();
    if let Some(ca) = &ca {
        next.set(PEER_CA, plan_peers(pass, &current, ca).pem());
    }
    let generate = server
        .as_ref()
        .and_then(|source| plan_server(pass, tls, &current, source, &mut next));
    plan_clients(pass, tls, &current, &mut next);
    let is_complete = next.get(PEER_CA).is_some() && next.get(SERVER_CA).is_some();
    if is_complete && (next != current.shared || generate.is_some()) {
        pass.write(names::broker_tls(&pass.cluster.name), next, generate);
    }
    let trusts_others = |source: &Option<Source<'_>>, key| {
        source
            .as_ref()
            .is_some_and(|source| !source.roots.contains(&bundle(&current.shared, key)))
    };
    if trusts_others(&ca, PEER_CA) || trusts_others(&server, SERVER_CA) {
        pass.rotating(waiting.explain("a CA is being replaced"));
    } else if waiting.is_heard || !pass.plan.writes.is_empty() {
        pass.rotating(waiting.explain("certificates are on their way to the brokers"));
    } else if let (Some(ca), Some(_)) = (ca, server)
        && current.is_in_force
        && current.is_published
    {
        pass.status.ca_rotated = ca.data.get(REQUEST).map(str::to_owned);
        pass.status.certificates_renewed = current.shared.get(REQUEST).map(str::to_owned);
    }
    pass.plan.behind.extend(waiting.pods);
    Ok(())
}

/// Compares the Secrets with what brokers report, and publishes the CAs for applications.
fn observe<'a>(pass: &mut Pass<'a>) -> Result<(Current<'a>, Unconfirmed), serde_json::Error> {
    let (cluster, world) = (pass.cluster, pass.world);
    let content = |name: String| pass.intact(&name).cloned().unwrap_or_default();
    let shared = content(names::broker_tls(&cluster.name));
    let peers: BTreeMap<_, _> = cluster
        .groups
        .iter()
        .map(|group| (group, content(group.peer_tls())))
        .collect();
    let waiting = Unconfirmed::of(&reports::all(cluster, world), |report| {
        let has_file = |&(key, volume, file): &(&str, &str, &str)| {
            let data = if volume == TLS_VOLUME {
                Some(&shared)
            } else {
                peers.get(report.group)
            };
            let newest = data.map(|data| digest(data.text(file)));
            // Brokers report neither keys, nor files for which they have no use.
            report.shows(|view| {
                view.digests
                    .get(key)
                    .is_none_or(|used| Some(used) == newest.as_ref())
            })
        };
        !report.secured.tls
            || (report.shows(|view| !view.digests.is_empty()) && TLS_FILES.iter().all(has_file))
    });
    let map = world
        .children
        .get(&("ConfigMap".to_owned(), names::ca(&cluster.name)));
    let published = map.and_then(|map| map["data"][SERVER_CA].as_str());
    pass.status.ca_digest = published.map(digest);
    if let Some(trusted) = shared.get(SERVER_CA) {
        pass.plan
            .objects
            .push(Desired::new(&ca_map(cluster, trusted))?);
    }
    let current = Current {
        is_in_force: waiting.pods.is_empty(),
        is_published: published == shared.get(SERVER_CA),
        shared,
        peers,
    };
    Ok((current, waiting))
}

fn bundle(data: &Data, key: &str) -> Bundle {
    Bundle::read(data, key).unwrap_or_default()
}

/// Plans the certificate of each group, and returns the CAs that peers trust.
fn plan_peers(pass: &mut Pass<'_>, current: &Current<'_>, ca: &Source<'_>) -> Bundle {
    let (now, request) = (
        pass.now,
        pass.cluster.requests.renew_certificates.as_deref(),
    );
    let before = bundle(&current.shared, PEER_CA);
    let may_switch = current.is_in_force && before.contains(&ca.roots);
    let known = before.with(&ca.roots);
    let mut needed = ca.roots.clone();
    for (group, data) in &current.peers {
        let uri = format!(
            "raftmq://{}/{}/*",
            group.cluster,
            pass.cluster.broker_name(group)
        );
        let valid = Valid::of(data, &known, now);
        let is_due = match &valid {
            None => true,
            Some(valid) if valid.shares_ca_with(ca, now) => {
                !data.answers(request) || valid.is_due(&[uri.clone()].into(), now)
            }
            Some(valid) => {
                needed = needed.with(&valid.anchor);
                may_switch || valid.expires_within(LAST_CHANCE, now)
            }
        };
        if is_due {
            let mut next = data.clone();
            next.answer(request);
            pass.write(
                group.peer_tls(),
                next,
                Some(Generate::Peer {
                    ca: ca.data.clone(),
                    uri,
                }),
            );
        }
    }
    if current.is_in_force { needed } else { known }
}

/// Plans the certificate that clients see, and its CAs.
fn plan_server(
    pass: &mut Pass<'_>,
    tls: &Tls,
    current: &Current<'_>,
    source: &Source<'_>,
    next: &mut Data,
) -> Option<Generate> {
    let (now, request) = (
        pass.now,
        pass.cluster.requests.renew_certificates.as_deref(),
    );
    let before = bundle(&current.shared, SERVER_CA);
    let valid = Valid::of(&current.shared, &before, now);
    let is_trusted = before.contains(&source.roots);
    if !is_trusted {
        next.set(TRUSTED_SINCE, format!("{now:.0}"));
    }
    let kept = match &valid {
        _ if !current.is_in_force => &before,
        Some(valid) if valid.identity.verify(&source.roots, now).is_err() => &valid.anchor,
        _ => &source.roots,
    };
    next.set(SERVER_CA, source.roots.clone().with(kept).pem());
    let names = server_names(pass.cluster);
    let is_due = match valid {
        Some(valid) if valid.shares_ca_with(source, now) => {
            !source.is_ca || !next.answers(request) || valid.is_due(&names, now)
        }
        Some(valid) if pass.status.has_tls() && !valid.expires_within(LAST_CHANCE, now) => {
            has_overlapped(pass, tls, next)
                && is_trusted
                && current.is_in_force
                && current.is_published
        }
        _ => true,
    };
    if !is_due {
        return None;
    }
    next.answer(request);
    if source.is_ca {
        return Some(Generate::Server {
            ca: source.data.clone(),
            names,
        });
    }
    for key in [CERTIFICATE, PRIVATE_KEY] {
        next.set(key, source.data.text(key));
    }
    None
}

/// Whether applications have had their time to load the newest CA. If not, the status says until when.
fn has_overlapped(pass: &mut Pass<'_>, tls: &Tls, data: &Data) -> bool {
    let since = data.text(TRUSTED_SINCE).parse::<Timestamp>();
    let overlap = SignedDuration::from_secs(tls.ca_overlap_seconds.into());
    let end = since.and_then(|since| since.checked_add(overlap));
    let Some(end) = end.ok().filter(|end| *end > pass.now) else {
        return true;
    };
    pass.rotating(format!(
        "applications must load the new CA from ConfigMap {} by {end} (spec.tls.caOverlapSeconds)",
        names::ca(&pass.cluster.name)
    ));
    false
}

/// Plans the CAs of client certificates. The user's stay when the field is removed, for the pods that still ask.
fn plan_clients(pass: &mut Pass<'_>, tls: &Tls, current: &Current<'_>, next: &mut Data) {
    let mut asks = false;
    if let Some(name) = &tls.client_ca_secret_name {
        asks = pass.status.client_certificates;
        if let Some(of_user) = pass.checked(sources::client_ca(pass, name)) {
            asks |= bundle(&current.shared, CLIENT_CA).contains(&of_user);
            next.set(USER_CA, of_user.pem());
        }
    }
    if !pass.cluster.spec.paused {
        pass.status.client_certificates = asks;
    }
    next.set(
        CLIENT_CA,
        bundle(next, PEER_CA).with(&bundle(next, USER_CA)).pem(),
    );
}
