//! Changes of volumes in place, a larger size or other labels: first every claim, then the claim template. Kubernetes
//! does not allow a change of the template, so the StatefulSet is deleted without its pods and recreated. Pure.

use crate::build::ClaimSettings;
use crate::crd::Quantity;
use crate::drift::{is_smaller, same_quantity};
use crate::observe::ClaimFacts;

use super::Step;
use super::lifecycle::{Formed, Next};

/// Returns the pods that stay, each with its claim unless that is being deleted.
fn claims(formed: Formed<'_>) -> impl Iterator<Item = (&String, &ClaimFacts)> {
    let seats = formed.seats.iter().filter(|seat| seat.is_wanted);
    let claims = seats.filter_map(move |seat| formed.world.claims.get_key_value(&seat.pod));
    claims.filter(|(_, claim)| !claim.terminating)
}

/// A claim may be larger than requested.
fn is_small(formed: Formed<'_>, size: Option<&Quantity>) -> bool {
    size.is_some_and(|size| is_smaller(size, &formed.cluster.spec.storage.size))
}

/// Returns the step for the next claim that requests less than it should. It waits for nothing, since a full disk may be
/// why the group has no leader. All claims are checked, because some may be older than the template. Kubernetes does not
/// resize a claim without a volume.
pub(super) fn grow_claim(formed: Formed<'_>) -> Option<Step> {
    let (pod, claim) = claims(formed)
        .find(|(_, claim)| claim.capacity.is_some() && is_small(formed, claim.size.as_ref()))?;
    Some(Step::GrowClaim {
        group: formed.group.clone(),
        pod: pod.clone(),
        resource_version: claim.resource_version.clone(),
        size: formed.cluster.spec.storage.size.0.clone(),
    })
}

/// Returns the volume that is still too small. When all volumes have grown, the StatefulSet follows.
pub(super) fn grow(formed: Formed<'_>) -> Option<Next> {
    let wanted = &formed.cluster.spec.storage.size;
    let set = formed.world.set.as_ref()?;
    let next = |step, message: String| Some(Next::new(step, "GrowingVolumes", message));
    let has_less = |claim: &ClaimFacts| {
        is_small(formed, claim.size.as_ref()) || is_small(formed, claim.capacity.as_ref())
    };
    let message = format!(
        "volumes of group {} grow to {}",
        formed.group.group, wanted.0
    );
    if let Some((pod, _)) = claims(formed).find(|(_, claim)| has_less(claim)) {
        let (claim, namespace) = (formed.group.claim(pod), &formed.group.namespace);
        let why = format!("`kubectl describe pvc {claim} -n {namespace}` shows its progress");
        return next(None, format!("{message}; waiting for that of {pod}, {why}"));
    }
    let step = Step::RemakeSet {
        group: formed.group.clone(),
        uid: set.uid.clone(),
        size: wanted.0.clone(),
    };
    is_smaller(set.claim_size.as_ref()?, wanted)
        .then(|| next(Some(step), message))
        .flatten()
}

/// Returns the next step towards `storage.labels` and `storage.annotations`. The template comes last, because the API
/// server checks them only in claims.
pub(super) fn annotate(formed: Formed<'_>) -> Option<Next> {
    let of_claim = formed.world.claims.iter().find_map(|(pod, claim)| {
        Some(Step::AnnotateClaim {
            patch: claim
                .settings
                .metadata_patch(&formed.cluster.spec.storage)?,
            group: formed.group.clone(),
            pod: pod.clone(),
        })
    });
    let step = of_claim.or_else(|| new_template(formed))?;
    let message = format!(
        "claims of group {} get other labels or annotations",
        formed.group.group
    );
    Some(Next::new(Some(step), "UpdatingClaims", message))
}

/// Returns the step that replaces the claim template, if it differs from the specification.
pub(super) fn new_template(formed: Formed<'_>) -> Option<Step> {
    let (set, storage) = (formed.world.set.as_ref()?, &formed.cluster.spec.storage);
    let is_current = same_quantity(set.claim_size.as_ref()?, &storage.size)
        && set.claim_settings.has_class_of(storage)
        && set.claim_settings.metadata_patch(storage).is_none();
    (!is_current).then(|| Step::ChangeClaimTemplate {
        group: formed.group.clone(),
        uid: set.uid.clone(),
        template: (storage.size.0.clone(), ClaimSettings::wanted(storage)),
    })
}
