//! The Secrets of a cluster as plain data: what was found, and what to write. `store` reads and writes them, and
//! `generate` fills in what is random, so that the plan stays pure.

mod generate;
mod store;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

pub(crate) use self::store::{SecretStore, read};
use crate::{
    names::{self, cluster_labels},
    pki::{Bundle, Identity},
    validate::ValidCluster,
};

pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const PRIVATE_KEY: &str = "tls.key";
/// The CAs of the certificate that clients see.
pub(crate) const SERVER_CA: &str = "ca.crt";
/// The operator's own CAs, which issue the certificates of peers.
pub(crate) const PEER_CA: &str = "peer-ca.crt";
/// The CAs of client certificates: the user's, and the operator's for the calls of brokers and operators.
pub(crate) const CLIENT_CA: &str = "client-ca.crt";
/// The [`InnerUser`].
pub(crate) const CREDENTIALS: &str = "credentials.json";
/// The value of the annotation that the content answers. Both are written at once, so a request is served once.
pub(crate) const REQUEST: &str = "request";

/// The content of a Secret. `Debug` shows only its keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Data(BTreeMap<String, String>);

impl fmt::Debug for Data {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

impl Data {
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Returns a value; empty if it is missing.
    pub(crate) fn text(&self, key: &str) -> &str {
        self.get(key).unwrap_or_default()
    }

    pub(crate) fn set(&mut self, key: &str, value: impl Into<String>) {
        self.0.insert(key.to_owned(), value.into());
    }

    /// Whether there is no request, or the content was made for it.
    pub(crate) fn answers(&self, request: Option<&str>) -> bool {
        request.is_none() || request == self.get(REQUEST)
    }

    pub(crate) fn answer(&mut self, request: Option<&str>) {
        if let Some(request) = request {
            self.set(REQUEST, request);
        }
    }
}

/// The super user of brokers and operators, in the format of `innerClientCredentialsPath`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InnerUser {
    pub(crate) access_key: String,
    /// The secret to sign with.
    pub(crate) secret_key: String,
    /// Another secret to accept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alternate_secret_key: Option<String>,
    /// Brokers report it, so that the operator knows which file they use.
    #[serde(default)]
    pub(crate) revision: String,
}

impl InnerUser {
    pub(crate) fn read(data: &Data) -> Option<Self> {
        let user: Self = serde_json::from_str(data.get(CREDENTIALS)?).ok()?;
        (!user.access_key.is_empty() && !user.secret_key.is_empty()).then_some(user)
    }

    pub(crate) fn write(&self, data: &mut Data) {
        data.set(CREDENTIALS, serde_json::json!(self).to_string());
    }
}

/// A Secret that exists.
#[derive(Clone, PartialEq)]
pub(crate) struct Stored {
    /// Left out of `Debug`: `kubectl apply` copies the content into an annotation.
    pub(crate) metadata: ObjectMeta,
    pub(crate) data: Data,
}

impl fmt::Debug for Stored {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.data.fmt(formatter)
    }
}

impl Stored {
    /// Whether the operator made it for this cluster. One that comes back from a backup has no owner, but all labels.
    pub(crate) fn belongs_to(&self, cluster: &str, uid: &str) -> bool {
        let has = |(key, value): (String, String)| {
            let labels = self.metadata.labels.as_ref();
            labels.and_then(|labels| labels.get(&key)) == Some(&value)
        };
        match self
            .metadata
            .owner_references
            .as_deref()
            .unwrap_or_default()
        {
            [] => cluster_labels(cluster).into_iter().all(has),
            owners => owners.iter().any(|owner| owner.uid == uid),
        }
    }
}

/// The observed Secrets of a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Secrets {
    /// By name: the Secret, or why it cannot be read. Missing ones have no entry.
    pub(crate) found: BTreeMap<String, Result<Stored, String>>,
    /// By name: the last intact content that this process has seen of each Secret that pods mount.
    pub(crate) remembered: BTreeMap<String, Data>,
    /// Why no Certificate can be requested from cert-manager.
    pub(crate) issuer_problem: Option<String>,
    /// By name: whether a Secret of the archive is known to be missing.
    pub(crate) of_archive: BTreeMap<String, bool>,
}

impl Secrets {
    pub(crate) fn missing_of_archive(&self) -> impl Iterator<Item = &String> {
        let all = self.of_archive.iter();
        all.filter_map(|(name, is_missing)| is_missing.then_some(name))
    }
}

/// Whether brokers can start with this content of a Secret that they mount.
pub(crate) fn is_intact(cluster: &ValidCluster, name: &str, data: &Data) -> bool {
    if name == names::inner_user(&cluster.name) {
        return InnerUser::read(data).is_some();
    }
    let has_bundles = || {
        [SERVER_CA, PEER_CA, CLIENT_CA]
            .iter()
            .all(|key| Bundle::read(data, key).is_ok())
    };
    Identity::read(data).is_ok() && (name != names::broker_tls(&cluster.name) || has_bundles())
}

/// Returns the Secrets that pods with TLS, with authentication, or with both mount.
pub(crate) fn mounted(cluster: &ValidCluster, tls: bool, auth: bool) -> Vec<String> {
    let peers = cluster.groups.iter().map(names::GroupId::peer_tls);
    let of_tls = peers
        .chain([names::broker_tls(&cluster.name)])
        .filter(|_| tls);
    of_tls
        .chain(auth.then(|| names::inner_user(&cluster.name)))
        .collect()
}

/// A Secret to create, or to replace if it is still as it was observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SecretWrite {
    pub(crate) name: String,
    pub(crate) data: Data,
    /// What to add to `data`.
    pub(crate) generate: Option<Generate>,
}

/// Something random.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Generate {
    Ca {
        cluster: String,
    },
    Server {
        ca: Data,
        names: BTreeSet<String>,
    },
    Peer {
        ca: Data,
        uri: String,
    },
    /// The inner user, or its alternate secret if it exists.
    Password,
}
