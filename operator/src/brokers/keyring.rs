//! What the operator needs to be let in by a broker: TLS settings and the inner user. Every replica reads them from the
//! Secrets when it needs them, and keeps the last good ones.
//!
//! The annotations of a pod say what its broker was started with. So the operator never has to try TLS and fall back,
//! which would hand the credentials to anyone who can break a handshake.

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use axum::http::HeaderValue;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use kube::{Client, ResourceExt as _};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName, sign::SingleCertAndKey};
use tokio::time::{Instant, timeout};

use crate::{
    names::{self, GroupId},
    observe::{Origin, Secured},
    pki::{Bundle, Identity},
    secrets::{self, Data, InnerUser, SERVER_CA},
    streams::Caches,
};

/// How long keys are used before they are read again, unless the status announces new ones.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// The same while there are none.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Longest wait for newer keys. A slow API server must not keep the operator from its brokers.
const READ_PATIENCE: Duration = Duration::from_millis(300);

/// What one broker asks for.
#[derive(Clone, Default)]
pub(super) struct Keys {
    pub(super) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    pub(super) authorization: Option<HeaderValue>,
}

/// The newest attempt to read keys.
#[derive(Clone)]
struct Reading {
    revision: Option<String>,
    started: Instant,
    result: Shared<BoxFuture<'static, Result<Keys, String>>>,
    /// The keys to use until it has finished.
    before: Option<Keys>,
}

struct Source {
    client: Client,
    caches: Caches,
    readings: Mutex<HashMap<(GroupId, Secured), Reading>>,
}

/// The keys to all clusters. Clones share them. The default has none, and so reaches only open brokers.
#[derive(Clone, Default)]
pub(crate) struct Keyring(Option<Arc<Source>>);

impl std::fmt::Debug for Keyring {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Keyring")
    }
}

impl Keyring {
    /// Reads Secrets through `client`, for the pods in `caches`.
    #[must_use]
    pub(crate) fn new(client: Client, caches: Caches) -> Self {
        Self(Some(Arc::new(Source {
            client,
            caches,
            readings: Mutex::default(),
        })))
    }

    /// Returns the broker of `group` at `ip`.
    #[must_use]
    pub(crate) fn target(&self, group: &GroupId, ip: IpAddr) -> Target {
        Target {
            ip,
            source: self.0.clone().map(|source| (source, group.clone())),
        }
    }
}

/// A broker to call. One that is made from an address alone is called without TLS and credentials.
#[derive(Clone)]
pub(crate) struct Target {
    pub(super) ip: IpAddr,
    source: Option<(Arc<Source>, GroupId)>,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.ip)
    }
}

impl From<IpAddr> for Target {
    fn from(ip: IpAddr) -> Self {
        Self { ip, source: None }
    }
}

impl Target {
    pub(super) async fn keys(&self) -> Result<Keys, String> {
        let Some((source, group)) = &self.source else {
            return Ok(Keys::default());
        };
        let secured = source.secured(group, self.ip).ok_or("its pod is gone")?;
        if secured == Secured::default() {
            return Ok(Keys::default());
        }
        let Reading { result, before, .. } = source
            .reading(group, secured)
            .ok_or("its RaftCluster is gone")?;
        match before {
            Some(before) => timeout(READ_PATIENCE, result).await.unwrap_or(Ok(before)),
            None => result.await,
        }
    }
}

impl Source {
    fn secured(&self, group: &GroupId, ip: IpAddr) -> Option<Secured> {
        let pods = self
            .caches
            .pods
            .of_cluster(&group.namespace, &group.cluster);
        let there = pods.iter().filter(|pod| {
            let address = pod
                .status
                .as_ref()
                .and_then(|status| status.pod_ip.as_ref());
            address.is_some_and(|address| address.parse() == Ok(ip))
        });
        // A pod that has ended may still show an address that another one has by now.
        let pod = there.max_by_key(|pod| pod.creation_timestamp())?;
        Some(Origin::of(pod.metadata.annotations.as_ref()).secured)
    }

    fn reading(&self, group: &GroupId, secured: Secured) -> Option<Reading> {
        let owner = self.caches.owner(&group.namespace, &group.cluster)?;
        let cluster = self.caches.clusters.get(&group.namespace, &group.cluster);
        let status = cluster
            .as_ref()
            .and_then(|cluster| cluster.0.as_ref().ok()?.status.as_ref());
        let revision = status.and_then(|status| status.security.as_ref()?.revision.clone());
        let mut readings = self.readings.lock();
        let key = (group.clone(), secured);
        let mut before = None;
        if let Some(last) = readings.get(&key) {
            let Some(result) = last.result.peek() else {
                return Some(last.clone());
            };
            let lifetime = if result.is_ok() {
                FRESH_FOR
            } else {
                RETRY_AFTER
            };
            if last.revision == revision && last.started.elapsed() < lifetime {
                return Some(last.clone());
            }
            before = result.clone().ok();
        }
        let reader = Reader {
            client: self.client.clone(),
            group: group.clone(),
            uid: owner.uid,
        };
        let kept = before.clone();
        let result = async move {
            reader
                .keys(secured)
                .await
                .or_else(|error| kept.ok_or(error))
        };
        let reading = Reading {
            revision,
            started: Instant::now(),
            result: result.boxed().shared(),
            before,
        };
        let services = &self.caches.services;
        readings.retain(|(group, _), _| {
            let is_unknown = services.current_for(&group.namespace).is_none();
            is_unknown || services.get(&group.namespace, &group.peers()).is_some()
        });
        readings.insert(key, reading.clone());
        Some(reading)
    }
}

/// Reads the keys of one group.
struct Reader {
    client: Client,
    group: GroupId,
    /// Of the RaftCluster.
    uid: String,
}

impl Reader {
    async fn keys(&self, secured: Secured) -> Result<Keys, String> {
        let GroupId {
            cluster, namespace, ..
        } = &self.group;
        let mut keys = Keys::default();
        if secured.tls {
            let trust = self
                .read(names::broker_tls(cluster), |data| {
                    Bundle::read(data, SERVER_CA)
                })
                .await?;
            let own = self.read(self.group.peer_tls(), Identity::read).await?;
            let config = client_config(&trust, own).map_err(|error| error.to_string())?;
            let name = ServerName::try_from(names::server_name(cluster, namespace));
            keys.tls = Some((Arc::new(config), name.map_err(|error| error.to_string())?));
        }
        if secured.auth {
            keys.authorization = Some(self.read(names::inner_user(cluster), authorization).await?);
        }
        Ok(keys)
    }

    async fn read<T>(
        &self,
        name: String,
        parse: fn(&Data) -> Result<T, String>,
    ) -> Result<T, String> {
        let found = secrets::read(&self.client, &self.group.namespace, &name).await;
        let parsed = found.and_then(|found| match found {
            Some(stored) if stored.belongs_to(&self.group.cluster, &self.uid) => {
                parse(&stored.data)
            }
            Some(_) => Err("it belongs to another owner".to_owned()),
            None => Err("it does not exist".to_owned()),
        });
        parsed.map_err(|error| format!("read Secret {name}: {error}"))
    }
}

fn client_config(trust: &Bundle, own: Identity) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(crate::pki::provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(trust.roots())
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.key)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn authorization(data: &Data) -> Result<HeaderValue, String> {
    let user = InnerUser::read(data).ok_or("it has no valid credentials")?;
    let encoded = STANDARD.encode(format!("{}:{}", user.access_key, user.secret_key));
    let mut value =
        HeaderValue::try_from(format!("Basic {encoded}")).map_err(|error| error.to_string())?;
    value.set_sensitive(true);
    Ok(value)
}
