//! Keeps the inherited labels and annotations of slices equal to those of their Services. The API server has accepted
//! them there, so a mistake in the specification cannot keep a leader from being published.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::due::Due;
use super::write::{WriteError, answered};
use crate::crd::InheritedMetadata;
use crate::names::{LABEL_SERVICE_NAME, LABEL_SLICE_MANAGED_BY, MANAGER_ENDPOINTS, OPERATOR};
use crate::streams::label;

/// A merge patch of the version of an object that was read. An apply would not remove what it was created with.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Relabel {
    name: String,
    patch: Value,
}

impl Relabel {
    /// Returns the patch for an object that has not inherited exactly this.
    pub(super) fn of(object: &impl Resource, inherited: &InheritedMetadata) -> Option<Self> {
        let mut metadata = inherited.patch(object.meta())?;
        metadata["resourceVersion"] = json!(object.meta().resource_version);
        Some(Self {
            name: object.name_any(),
            patch: json!({"metadata": metadata}),
        })
    }

    pub(super) async fn send<K>(&self, api: &Api<K>) -> Result<K, WriteError>
    where
        K: Resource + Clone + Debug + DeserializeOwned,
    {
        let parameters = PatchParams {
            field_manager: Some(MANAGER_ENDPOINTS.to_owned()),
            ..PatchParams::default()
        };
        answered(api.patch(&self.name, &parameters, &Patch::Merge(&self.patch))).await
    }
}

/// Returns the patches for the operator's slices of these Services.
pub(super) fn due(services: &[Arc<Service>], slices: &[Arc<EndpointSlice>]) -> Vec<Relabel> {
    let own = slices.iter().map(Arc::as_ref);
    let own = own.filter(|slice| label(*slice, LABEL_SLICE_MANAGED_BY) == Some(OPERATOR));
    let patches = own.filter_map(|slice| {
        let name = label(slice, LABEL_SERVICE_NAME)?;
        let service = services.iter().find(|service| service.name_any() == name)?;
        Relabel::of(slice, &InheritedMetadata::of(&service.metadata))
    });
    patches.collect()
}

impl Due for Relabel {
    const KIND: &'static str = "EndpointSlice";

    async fn write(&self, client: Client, namespace: &str) -> Result<bool, WriteError> {
        let api: Api<EndpointSlice> = Api::namespaced(client, namespace);
        self.send(&api).await.map(|_| true)
    }
}
