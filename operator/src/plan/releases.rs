//! The releases that brokers run, the feature level of their data, and the way back to an earlier image. Pure.
//!
//! A broker does not start with data of a level above its own, and a level never falls. The operator cannot look into an
//! image, so it remembers what the brokers of each have reported.

use std::collections::{BTreeMap, BTreeSet};

use crate::brokers::NodeView;
use crate::crd::{GroupStatus, IMAGES_MAX, KnownImage, RaftClusterStatus};
use crate::endpoints::BrokerState;
use crate::names::{CONTAINER, GroupId};
use crate::observe::{GroupWorld, World};
use crate::validate::ValidCluster;

use super::group::Finding;
use super::objects::own_set;
use super::seats::Seat;

/// Reason when the image of the specification is not rolled out.
pub(super) const TOO_OLD: &str = "ImageTooOld";

/// The key of `spec.config` that holds the feature level.
const LEVEL_MAX: &str = "raftFeatureLevelMax";

/// The beginning of the tags of each earlier release, with its highest feature level.
const RELEASED: [(&str, u8); 6] = [
    ("0.1.", 3),
    ("0.2.", 6),
    ("0.3.", 14),
    ("0.4.", 17),
    ("0.5.", 18),
    ("0.6.", 21),
];

/// Records the releases and the feature level of a group. `before` is its record, unless its data is gone.
pub(super) fn note(seats: &[Seat], before: Option<&GroupStatus>, status: &mut GroupStatus) {
    let views = || seats.iter().filter_map(|seat| seat.view.as_deref());
    let releases = views().map(|view| view.release.as_str());
    let releases = BTreeSet::from_iter(releases.filter(|release| !release.is_empty()));
    status.release = match releases.is_empty() {
        true => before.and_then(|before| before.release.clone()),
        false => Some(Vec::from_iter(releases).join(", ")),
    };
    let of_members = seats.iter().filter(|seat| seat.incarnation.is_some());
    let reported = of_members.filter_map(|seat| level_of(seat.view.as_deref()?));
    status.feature_level = reported
        .max()
        .max(before.and_then(|before| before.feature_level));
}

fn level_of(view: &NodeView) -> Option<u8> {
    Some(view.feature_level).filter(|level| view.initialized && *level > 0)
}

/// Returns the image from which the StatefulSet of a group creates pods.
fn image_of<'a>(cluster: &ValidCluster, group: &GroupId, world: &'a World) -> Option<&'a str> {
    let set = own_set(cluster, group, world)?;
    let mut containers = set["spec"]["template"]["spec"]["containers"]
        .as_array()?
        .iter();
    containers.find(|container| container["name"] == CONTAINER)?["image"].as_str()
}

/// Returns the report of each broker that answers, and whether its pod has the newest template.
fn reports(world: &GroupWorld) -> impl Iterator<Item = (&NodeView, bool)> {
    let newest = world.set.as_ref().and_then(|set| set.revision.as_ref());
    world.pods.values().filter_map(move |pod| {
        let BrokerState::Live(view) = &world.view.brokers.get(&pod.name)?.state else {
            return None;
        };
        Some((&**view, newest.is_some() && pod.revision.as_ref() == newest))
    })
}

/// Returns the images that have run, the newest first.
pub(super) fn known_images(
    cluster: &ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Vec<KnownImage> {
    let mut running = BTreeMap::<&str, u8>::new();
    for group in &cluster.groups {
        let found = image_of(cluster, group, world).zip(world.groups.get(&group.group));
        let Some((image, world)) = found else {
            continue;
        };
        for (view, _) in
            reports(world).filter(|(view, is_new)| *is_new && view.feature_level_max > 0)
        {
            let level = running.entry(image).or_default();
            *level = view.feature_level_max.max(*level);
        }
    }
    let mut images = before.images.clone();
    for (name, feature_level_max) in running {
        match images.iter_mut().find(|known| known.name == name) {
            Some(known) => known.feature_level_max = feature_level_max,
            None => images.insert(
                0,
                KnownImage {
                    name: name.to_owned(),
                    feature_level_max,
                },
            ),
        }
    }
    images.truncate(IMAGES_MAX);
    images
}

/// Returns the highest level of an image, if it has run here or is named like one of the project's releases.
fn level_max(image: &str, known: &[KnownImage]) -> Option<u8> {
    if let Some(known) = known.iter().find(|known| known.name == image) {
        return Some(known.feature_level_max);
    }
    let tag = image.rsplit('/').next()?.strip_prefix("raftmq:")?;
    let mut released = RELEASED.iter();
    Some(released.find(|(release, _)| tag.starts_with(release))?.1)
}

/// Replaces an image that cannot open the data by the one that runs, so that all other changes go on. Returns why.
pub(super) fn refuse_old_image(
    cluster: &mut ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Option<Finding> {
    let known = known_images(cluster, before, world);
    let (level, group) = cluster
        .groups
        .iter()
        .filter_map(|group| {
            let recorded = before
                .group(&group.group)
                .and_then(|status| status.feature_level);
            let reports = world.groups.get(&group.group).into_iter().flat_map(reports);
            let reported = reports
                .filter(|(view, _)| view.ready)
                .filter_map(|(view, _)| level_of(view));
            Some((reported.max().max(recorded)?, &group.group))
        })
        .max()?;
    let most = level_max(&cluster.image, &known).filter(|most| *most < level)?;
    let present = cluster
        .groups
        .iter()
        .filter_map(|group| image_of(cluster, group, world));
    let mut others = present.chain(known.iter().map(|known| known.name.as_str()));
    let kept = others.find(|image| level_max(image, &known).is_none_or(|most| most >= level))?;
    let message = format!(
        "image {} supports feature level {most}, and cannot open the data of group {group}, which has \
         level {level}. The brokers keep {kept}: set spec.image.name to that or a newer one. If a tag \
         has moved to a newer release, name its digest",
        cluster.image
    );
    cluster.image = kept.to_owned();
    Some(Finding {
        reason: TOO_OLD,
        message,
    })
}

/// Keeps the feature level held until all pods are up to date, and returns the limit that is in force. The revert of an
/// upgrade removes the key together with the new image, and the level would rise before the first broker has gone back.
pub(super) fn hold_level(
    cluster: &mut ValidCluster,
    before: &RaftClusterStatus,
    world: &World,
) -> Option<u8> {
    let is_rolling = cluster.groups.iter().any(|group| {
        let has_old_pods = world.groups.get(&group.group).is_some_and(|world| {
            let newest = world.set.as_ref().and_then(|set| set.revision.as_ref());
            world
                .pods
                .values()
                .any(|pod| pod.revision.as_ref() != newest)
        });
        has_old_pods || image_of(cluster, group, world).is_some_and(|image| image != cluster.image)
    });
    let wanted = cluster.spec.config.get(LEVEL_MAX);
    let wanted = wanted.and_then(|level| level.trim().parse::<u8>().ok());
    let is_lower = |held: &u8| is_rolling && wanted.is_none_or(|wanted| *held < wanted);
    let Some(held) = before.feature_level_max.filter(is_lower) else {
        return wanted;
    };
    cluster
        .spec
        .config
        .insert(LEVEL_MAX.to_owned(), held.to_string());
    Some(held)
}
