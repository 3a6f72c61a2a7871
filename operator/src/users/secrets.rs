//! The two Secrets of a user: the application's, and the keyring, from which the operator restores everything else.
//! They are read by name, because the operator may neither list nor watch Secrets.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Resource as _, ResourceExt as _};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::apply::{ApplyError, answered};
use crate::crd::{InheritedMetadata, RaftUser};
use crate::metrics::Metrics;
use crate::names::{PORT_NAMESRV, cluster_labels, grpc_endpoint, namesrv, server_name};
use crate::plan::declared::Problem;
use crate::plan::user_keys::{Key, UserKeys};
use crate::reconcile::Context;
use crate::topics::Reconciled as _;

const KEYRING: &str = "keyring.json";
const SECRET_KEY: &str = "secretKey";

/// Annotation of a Secret: its cluster and `RaftUser`. Unlike the owner, it survives a restore from a backup.
const ANNOTATION_USER: &str = "raftmq.io/user";

/// Returns a new key of 256 bits.
pub(super) fn random_key() -> Result<Key, Problem> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| failed("the system provides no random numbers"))?;
    // A leading dash would look like an option on a command line.
    Ok(Key(format!("rmq{}", URL_SAFE_NO_PAD.encode(bytes))))
}

/// Access to the Secrets of one user.
pub(super) struct Secrets<'a> {
    api: Api<Secret>,
    user: &'a RaftUser,
    metrics: &'a Metrics,
    /// What Secrets inherit from the cluster; `None` while that is not known.
    inherited: Option<InheritedMetadata>,
    /// The keyring's Secret as last read or written. A write fails if another operator has changed it since.
    stored: Secret,
}

impl<'a> Secrets<'a> {
    /// Reads the keyring of a user, or creates it.
    pub(super) async fn open(
        context: &'a Context,
        user: &'a RaftUser,
    ) -> Result<(Self, UserKeys), Problem> {
        let namespace = user.namespace().unwrap_or_default();
        // Unlike the specification, a Service has only what the API server accepts.
        let service = namesrv(&user.spec.cluster_ref.name);
        // A tenant's Secret inherits nothing.
        let service = context
            .caches
            .services
            .get(&namespace, &service)
            .filter(|_| user.home() == namespace);
        let mut secrets = Self {
            inherited: service.map(|service| InheritedMetadata::of(&service.metadata).for_data()),
            api: Api::namespaced(context.topics.client.clone(), &namespace),
            user,
            metrics: &context.metrics,
            stored: Secret::default(),
        };
        let name = format!("{}-keyring", user.secret_name());
        secrets.stored = secrets.read(&name).await?;
        let stored = text(&secrets.stored, KEYRING);
        if let Some(keyring) = stored.and_then(|text| serde_json::from_str(text).ok()) {
            return Ok((secrets, keyring));
        }
        // Applications keep their key when only the keyring is lost.
        let published = secrets.read(&user.secret_name()).await?;
        let keyring = match text(&published, SECRET_KEY) {
            Some(key) => UserKeys::restored(Key(key.to_owned()), user.status.as_ref()),
            None => {
                let key = secrets.chosen().await?.map_or_else(random_key, Ok)?;
                UserKeys::new(key, &user.spec.rotation.trigger)
            }
        };
        secrets.store(&keyring).await?;
        Ok((secrets, keyring))
    }

    /// Reads the key that `spec.keySecretName` names.
    pub(super) async fn chosen(&self) -> Result<Option<Key>, Problem> {
        let Some(name) = &self.user.spec.key_secret_name else {
            return Ok(None);
        };
        let unusable = |why: &str| {
            Problem::new(
                "KeyUnusable",
                format!("Secret {name} of spec.keySecretName {why}"),
            )
        };
        if *name == self.user.secret_name() {
            return Err(unusable(
                "has the name of the one that the operator writes: give it another name",
            ));
        }
        let found = answered("Secret", name, self.api.get_opt(name)).await;
        let found = found.map_err(|error| unusable(&format!("cannot be read: {error}")))?;
        let secret = found.ok_or_else(|| unusable("does not exist"))?;
        // As files and `echo` leave it.
        let key = text(&secret, SECRET_KEY).map(|key| key.trim_end_matches(['\r', '\n']));
        let key = key.filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| unusable("has no text in its entry secretKey"))?;
        Ok(Some(Key(key.to_owned())))
    }

    /// Replaces the keyring.
    pub(super) async fn store(&mut self, keyring: &UserKeys) -> Result<(), Problem> {
        let json = serde_json::to_string(keyring);
        let json = json.map_err(|_| failed("the keyring cannot be encoded"))?;
        self.stored = self
            .write(self.stored.clone(), vec![(KEYRING, json)])
            .await?;
        Ok(())
    }

    /// Brings the application's Secret up to date. Returns false if it does not exist, and may not be created yet.
    pub(super) async fn publish(
        &self,
        key: &Key,
        ca: Option<&str>,
        may_create: bool,
    ) -> Result<bool, Problem> {
        let user = self.user;
        let secret = self.read(&user.secret_name()).await?;
        if secret.resource_version().is_none() && !may_create {
            return Ok(false);
        }
        let namespace = user.home();
        let host = server_name(&user.spec.cluster_ref.name, &namespace);
        let mut data = vec![
            ("accessKey", user.username()),
            (SECRET_KEY, key.0.clone()),
            ("namesrvAddr", format!("{host}:{PORT_NAMESRV}")),
            (
                "grpcEndpoint",
                grpc_endpoint(&user.spec.cluster_ref.name, &namespace),
            ),
        ];
        // The ConfigMap of the CA may be missing for a moment.
        let ca = ca.or(text(&secret, "ca.crt"));
        data.extend(ca.map(|ca| ("ca.crt", ca.to_owned())));
        self.write(secret, data).await?;
        Ok(true)
    }

    async fn read(&self, name: &str) -> Result<Secret, Problem> {
        let found = answered("Secret", name, self.api.get_opt(name)).await;
        let found = found.map_err(refused)?;
        let mut secret = own(self.user, name, found.clone())?;
        if let Some(inherited) = &self.inherited {
            inherited.update(&mut secret.metadata);
        }
        if found.is_some_and(|found| found != secret) {
            return self.save(secret).await;
        }
        Ok(secret)
    }

    /// Writes a Secret unless it has this data already. Labels and annotations of others stay.
    async fn write(
        &self,
        mut secret: Secret,
        data: Vec<(&str, String)>,
    ) -> Result<Secret, Problem> {
        let data: BTreeMap<_, _> = data
            .into_iter()
            .map(|(key, value)| (key.to_owned(), ByteString(value.into_bytes())))
            .collect();
        if secret.data.as_ref() == Some(&data) {
            return Ok(secret);
        }
        secret.data = Some(data);
        self.save(secret).await
    }

    async fn save(&self, secret: Secret) -> Result<Secret, Problem> {
        let (name, parameters) = (secret.name_any(), PostParams::default());
        let call = async {
            match secret.resource_version() {
                Some(_) => self.api.replace(&name, &parameters, &secret).await,
                None => self.api.create(&parameters, &secret).await,
            }
        };
        let written = answered("Secret", &name, call).await.map_err(refused)?;
        self.metrics.written("Secret");
        tracing::info!(
            kind = "Secret",
            namespace = written.namespace(),
            name,
            "applied"
        );
        Ok(written)
    }
}

/// Returns the Secret that was found if it belongs to the user, or a new one if none was found.
fn own(user: &RaftUser, name: &str, found: Option<Secret>) -> Result<Secret, Problem> {
    let is_new = found.is_none();
    let mut found = found.unwrap_or_default();
    if is_new {
        found.metadata.name = Some(name.to_owned());
        found.metadata.labels = Some(cluster_labels(&user.spec.cluster_ref.name));
    }
    let mark = format!("{}/{}", user.spec.cluster_ref.name, user.name_any());
    let marked = found
        .annotations_mut()
        .insert(ANNOTATION_USER.to_owned(), mark.clone());
    if is_new || found.owner_references().is_empty() && marked == Some(mark) {
        found
            .owner_references_mut()
            .extend(user.controller_owner_ref(&()));
    }
    let mut owners = found.owner_references().iter();
    if owners.any(|owner| {
        owner.controller == Some(true) && Some(&owner.uid) == user.metadata.uid.as_ref()
    }) {
        return Ok(found);
    }
    let message = format!(
        "Secret {name} exists and does not belong to this resource: delete it, or create the RaftUser \
         with another secretName"
    );
    Err(Problem::new("SecretTaken", message))
}

fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    let text = str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok();
    text.filter(|text| !text.is_empty())
}

fn failed(message: impl Into<String>) -> Problem {
    Problem::new("SecretNotWritten", message)
}

fn refused(error: ApplyError) -> Problem {
    let is_forbidden = matches!(&error, ApplyError::Api { source, .. } if matches!(&**source, kube::Error::Api(status) if status.code == 403));
    match is_forbidden {
        true => failed(format!(
            "{error}; if the operator lacks the right, add the namespace to secrets.namespaces of its chart"
        )),
        false => failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_belongs_only_to_the_resource_that_created_it_or_its_restored_copy() {
        let spec = serde_json::json!({"clusterRef": {"name": "orders"}});
        let mut user = RaftUser::new("shop", serde_json::from_value(spec).unwrap());
        user.metadata.uid = Some("1".to_owned());
        let created = own(&user, "shop", None).unwrap();
        assert!(own(&user, "shop", Some(created.clone())).is_ok());
        user.metadata.uid = Some("2".to_owned());
        let mut restored = created.clone();
        restored.metadata.owner_references = None;
        assert_eq!(
            own(&user, "shop", Some(restored.clone()))
                .unwrap()
                .owner_references()[0]
                .uid,
            "2"
        );
        user.metadata.name = Some("other".to_owned());
        assert!(own(&user, "shop", Some(restored)).is_err());
        user.metadata.name = Some("shop".to_owned());
        for foreign in [created, Secret::default()] {
            let problem = own(&user, "shop", Some(foreign)).unwrap_err();
            assert_eq!(problem.reason, "SecretTaken");
        }
    }
}
