//! Reads and writes Secrets, each by its name. The operator may neither list nor watch them, and reads none of a
//! cluster without TLS and users. Of those for an archive it only asks whether they exist.

use std::collections::{BTreeMap, HashMap};

use futures::future::{join, join_all};
use k8s_openapi::{ByteString, api::core::v1::Secret, jiff::Timestamp};
use kube::{
    Api, Client,
    api::{DynamicObject, PostParams},
    core::Status,
};
use parking_lot::{Mutex, MutexGuard};
use raftmq_text::Text;
use tokio::time::timeout;

use super::{Data, SecretWrite, Stored, is_intact, mounted};
use crate::{
    apply::{API_TIMEOUT, ApplyError, answered},
    build::{archive_secrets, cluster_metadata, security::certificate_resource},
    crd::{AuthMode, RaftClusterStatus, SecurityStatus, TlsMode},
    names,
    observe::World,
    validate::ValidCluster,
};

const NO_ANSWER: &str = "the API server does not answer";

/// By namespace and name of the cluster: its uid, and [`super::Secrets::remembered`].
type Memory = HashMap<(String, String), (String, BTreeMap<String, Data>)>;

/// The reconciler's access to Secrets.
pub(crate) struct SecretStore {
    client: Client,
    memory: Mutex<Memory>,
}

impl std::fmt::Debug for SecretStore {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SecretStore")
    }
}

impl SecretStore {
    /// Reads and writes through `client`.
    #[must_use]
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            memory: Mutex::default(),
        }
    }

    /// Adds the Secrets of a cluster, and its Certificate of cert-manager, to the world.
    pub(crate) async fn note(
        &self,
        cluster: &ValidCluster,
        status: &RaftClusterStatus,
        world: &mut World,
    ) {
        let (spec, status) = (&cluster.spec, status.security.as_ref());
        let has_tls = spec.tls.iter().any(|tls| tls.mode != TlsMode::Disabled)
            || status.is_some_and(SecurityStatus::has_tls);
        let has_auth = spec
            .auth
            .is_some_and(|auth| auth.mode != AuthMode::Disabled)
            || status.is_some_and(SecurityStatus::has_auth);
        let own = mounted(cluster, has_tls, has_auth);
        let mut wanted = own.clone();
        if let Some(tls) = spec.tls.as_ref().filter(|_| has_tls) {
            wanted.push(names::ca(&cluster.name));
            wanted.extend(tls.secret_name.clone());
            wanted.extend(tls.client_ca_secret_name.clone());
            if tls.issuer_ref.is_some() {
                wanted.push(names::issued_tls(&cluster.name));
                world.secrets.issuer_problem = self.note_certificate(cluster, world).await.err();
            }
        }
        let reads: Vec<_> = wanted
            .iter()
            .map(|name| read(&self.client, &cluster.namespace, name))
            .collect();
        let (answers, of_archive) = join(join_all(reads), self.of_archive(cluster)).await;
        world.secrets.of_archive = of_archive;
        let found = wanted.into_iter().zip(answers);
        world.secrets.found = found
            .filter_map(|(name, found)| Some((name, found.transpose()?)))
            .collect();
        self.with_memory(cluster, |remembered| {
            remembered.retain(|name, _| own.contains(name));
            for name in &own {
                if let Some(Ok(stored)) = world.secrets.found.get(name)
                    && remembered.get(name) != Some(&stored.data)
                    && stored.belongs_to(&cluster.name, &cluster.owner.uid)
                    && is_intact(cluster, name, &stored.data)
                {
                    remembered.insert(name.clone(), stored.data.clone());
                }
            }
            world.secrets.remembered.clone_from(remembered);
        });
    }

    /// Returns which Secrets of the archive are missing. Without the permission or an answer, none counts as missing.
    async fn of_archive(&self, cluster: &ValidCluster) -> BTreeMap<String, bool> {
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let mut found = BTreeMap::new();
        for name in archive_secrets(cluster) {
            let answer = timeout(API_TIMEOUT, api.get_metadata_opt(&name)).await;
            found.insert(name, matches!(answer, Ok(Ok(None))));
        }
        found
    }

    async fn note_certificate(
        &self,
        cluster: &ValidCluster,
        world: &mut World,
    ) -> Result<(), String> {
        let (resource, name) = (certificate_resource(), names::issued_tls(&cluster.name));
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.client.clone(), &cluster.namespace, &resource);
        match timeout(API_TIMEOUT, api.get(&name))
            .await
            .map_err(|_| NO_ANSWER)?
        {
            Ok(found) => {
                world
                    .children
                    .insert((resource.kind, name), serde_json::json!(found));
                Ok(())
            }
            // The API server names the missing object only if it knows its kind.
            Err(kube::Error::Api(status))
                if status.code == 404 && status.message.contains(&name) =>
            {
                Ok(())
            }
            Err(kube::Error::Api(status)) if status.code == 404 => {
                Err("cert-manager is not installed".to_owned())
            }
            Err(error) => Err(explain(&error)),
        }
    }

    /// Creates a Secret, or replaces the version in `world`. So one that was not observed is never overwritten.
    pub(crate) async fn write(
        &self,
        cluster: &ValidCluster,
        write: &SecretWrite,
        world: &World,
    ) -> Result<(), ApplyError> {
        let name = &write.name;
        let data = write
            .content(Timestamp::now())
            .map_err(|message| ApplyError::Api {
                kind: "Secret".to_owned(),
                name: name.clone(),
                source: Box::new(kube::Error::Api(
                    Status::failure(&message, "NotGenerated").boxed(),
                )),
            })?;
        let encode = |(key, value): (String, String)| (key, ByteString(value.into_bytes()));
        let mut secret = Secret {
            metadata: cluster_metadata(cluster, name.clone()),
            data: Some(data.0.clone().into_iter().map(encode).collect()),
            ..Secret::default()
        };
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let parameters = PostParams::default();
        let before = world.secrets.found.get(name);
        if let Some(Ok(before)) = before {
            secret.metadata = before.metadata.clone();
        }
        let inherited = cluster.spec.inherited_metadata.for_data();
        inherited.update(&mut secret.metadata);
        let written = if let Some(Ok(_)) = before {
            answered("Secret", name, api.replace(name, &parameters, &secret)).await
        } else {
            answered("Secret", name, api.create(&parameters, &secret)).await
        };
        crate::apply::unless_changed(written)?;
        tracing::info!(
            kind = "Secret",
            namespace = cluster.namespace,
            name,
            "applied"
        );
        self.with_memory(cluster, |remembered| {
            remembered
                .entry(name.clone())
                .and_modify(|known| *known = data);
        });
        Ok(())
    }

    /// Drops what is remembered of a deleted cluster.
    pub(crate) fn forget(&self, key: &(String, String)) {
        self.memory().remove(key);
    }

    /// Drops all that is remembered: another operator may have written newer Secrets.
    pub(crate) fn clear(&self) {
        self.memory().clear();
    }

    fn with_memory(
        &self,
        cluster: &ValidCluster,
        action: impl FnOnce(&mut BTreeMap<String, Data>),
    ) {
        let mut memory = self.memory();
        let key = (cluster.namespace.clone(), cluster.name.clone());
        let (uid, remembered) = memory.entry(key).or_default();
        if *uid != cluster.owner.uid {
            uid.clone_from(&cluster.owner.uid);
            remembered.clear();
        }
        action(remembered);
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }
}

/// Reads one Secret; `None` if it does not exist.
pub(crate) async fn read(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<Stored>, String> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let found = timeout(API_TIMEOUT, api.get_opt(name))
        .await
        .map_err(|_| NO_ANSWER)?;
    Ok(found.map_err(|error| explain(&error))?.map(stored))
}

/// Users make Secrets from files, in the encodings of their editors. The operator's own keep their bytes, because brokers
/// report the digests of those. A binary value, such as a key store, is never used.
fn stored(secret: Secret) -> Stored {
    let labels = secret.metadata.labels.iter().flatten();
    let mut selectors = labels.map(|(key, value)| format!("{key}={value}"));
    let is_own = selectors.any(|selector| selector == names::MANAGED_SELECTOR);
    let decode = |(key, ByteString(bytes)): (String, ByteString)| {
        let text = match Text::decode(&bytes).and_then(Text::into_string) {
            Ok(text) if !is_own => text,
            _ => String::from_utf8_lossy(&bytes).into_owned(),
        };
        (key, text)
    };
    Stored {
        metadata: secret.metadata,
        data: Data(secret.data.into_iter().flatten().map(decode).collect()),
    }
}

fn explain(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.code == 403 => {
            "the operator has no permission in this namespace; see `secrets` in the values of its chart".to_owned()
        }
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_of_users_are_decoded() {
        let read = |manager: &str, bytes: &[u8]| {
            let mut secret = Secret {
                data: Some([("ca.crt".to_owned(), ByteString(bytes.to_vec()))].into()),
                ..Secret::default()
            };
            let label = "app.kubernetes.io/managed-by".to_owned();
            secret.metadata.labels = Some([(label, manager.to_owned())].into());
            stored(secret).data.text("ca.crt").to_owned()
        };
        assert_eq!(read("Helm", b"\xff\xfea\0"), "a");
        assert_eq!(read(names::OPERATOR, b"\xef\xbb\xbfa"), "\u{feff}a");
    }
}
