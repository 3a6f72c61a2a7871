//! Keeps the leader's pod out of the Service of the name servers. Pure.
//!
//! Go and old Java clients need a new route to leave a leader whose machine has died. If they were asking for routes on
//! that machine, they keep the dead connection for minutes.
//!
//! New pods are in the Service, and one pod at most is taken out. So a quorum always includes a name server that
//! clients reach, even while no operator runs.

use k8s_openapi::api::core::v1::Service;

use crate::crd::{MemberRole, Mode};
use crate::names::{LABEL_LOOKUPS, namesrv};
use crate::observe::{PodFacts, World};
use crate::validate::ValidCluster;

use super::Step;
use super::group::Assessment;

/// Size of the smallest group that survives its leader.
const MEMBERS_MIN: u8 = 3;

/// Returns the label that is due.
pub(super) fn label(cluster: &ValidCluster, world: &World, groups: &[Assessment]) -> Option<Step> {
    let (id, pods) = (cluster.namesrv_group()?, labelled_pods(cluster, world)?);
    let status = &groups
        .iter()
        .find(|group| group.status.name == id.group)?
        .status;
    let step = |pod: &String, takes| Step::LabelLookups {
        group: id.clone(),
        pod: pod.clone(),
        takes,
    };
    let spec = &cluster.spec;
    let fails_over = spec.mode != Mode::MasterSlave && spec.replicas >= u32::from(MEMBERS_MIN);
    if pods.iter().any(|pod| is_out(pod)) {
        // A former leader must have spoken: a dead one still counts as ready for a while.
        let follows = |pod: &str| {
            status
                .member(pod)
                .is_some_and(|member| member.role == MemberRole::Follower)
        };
        let back = pods
            .iter()
            .find(|pod| is_out(pod) && (!fails_over || follows(&pod.name)))?;
        return Some(step(&back.name, true));
    }
    let leader = status.leader.as_ref()?;
    let serving = pods.iter().filter(|pod| serves(pod)).count();
    (fails_over && serving >= usize::from(MEMBERS_MIN)).then(|| step(leader, false))
}

/// Makes the Service select by the label, while that leaves it a pod.
pub(super) fn narrow(service: &mut Service, cluster: &ValidCluster, world: &World) {
    let is_narrow = if cluster.spec.paused {
        // The Service keeps its selector, and must not count as a pending change.
        let key = ("Service".to_owned(), namesrv(&cluster.name));
        let found = world.children.get(&key);
        found.is_some_and(|found| found["spec"]["selector"][LABEL_LOOKUPS].is_string())
    } else {
        let pods = labelled_pods(cluster, world).unwrap_or_default();
        pods.iter().any(|pod| is_out(pod)) && pods.iter().any(|pod| serves(pod))
    };
    if is_narrow {
        let spec = service.spec.get_or_insert_default();
        let selector = spec.selector.get_or_insert_default();
        selector.insert(LABEL_LOOKUPS.to_owned(), true.to_string());
    }
}

/// Returns the pods with name servers; `None` while one is from a template without the label.
fn labelled_pods<'a>(cluster: &ValidCluster, world: &'a World) -> Option<Vec<&'a PodFacts>> {
    let group = world.groups.get(&cluster.namesrv_group()?.group)?;
    let pods = group.pods.values();
    pods.map(|pod| (pod.is_owned && pod.takes_lookups.is_some()).then_some(pod))
        .collect()
}

fn is_out(pod: &PodFacts) -> bool {
    pod.takes_lookups == Some(false)
}

fn serves(pod: &PodFacts) -> bool {
    pod.ready && !pod.terminating && !is_out(pod)
}
