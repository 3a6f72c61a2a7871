//! Replaces pods that run with an older specification: followers first, the leader last and after a hand-over. Uses
//! evictions, so that every disruption budget is respected. Pure.

use crate::observe::{PodFacts, Resize};

use super::group::Finding;
use super::lifecycle::{Formed, Lead, Next};
use super::seats::{Seat, pod_with_trouble, voters};
use super::step::RESIZE;
use super::{Failure, Step};

/// Reason while pods are being replaced.
pub(super) const ROLLING: &str = "Rolling";
/// Reason while pods are being resized in place.
pub(super) const RESIZING: &str = "Resizing";
/// Reason when a pod with the newest specification does not become ready.
pub(super) const STOPPED: &str = "RollStopped";

impl Formed<'_> {
    /// Returns the pods that differ from the newest template, or whose node is too small for it; `None` if that is not
    /// known.
    pub(super) fn outdated(&self) -> Option<Vec<&PodFacts>> {
        let newest = self.world.set.as_ref()?.revision.as_ref()?;
        if self.world.pods.is_empty() {
            return None;
        }
        let is_old = |pod: &&PodFacts| {
            pod.revision.as_ref() != Some(newest) || pod.resize == Resize::Impossible
        };
        Some(self.world.pods.values().filter(is_old).collect())
    }

    /// Returns the running pods with the newest specification that are still being resized, with the message of their
    /// nodes.
    pub(super) fn resizing(&self) -> impl Iterator<Item = (&PodFacts, &str)> {
        let set = self.world.set.as_ref();
        let newest = set.and_then(|set| set.revision.as_ref());
        let pods = self.world.pods.values();
        pods.filter_map(move |pod| match &pod.resize {
            // The deletion of a pod also changes its generation, which would look like a pending resize.
            Resize::Pending(words)
                if pod.ready && !pod.terminating && pod.revision.as_ref() == newest =>
            {
                Some((pod, words.as_str()))
            }
            _ => None,
        })
    }

    /// Returns the step that stops a pod so that its successor is created. Ready pods are evicted under the disruption
    /// budget. Others are deleted, because the budget would block them as long as too few pods are ready.
    fn end(&self, pod: &PodFacts) -> Step {
        let (group, name, uid) = (self.group.clone(), pod.name.clone(), pod.uid.clone());
        if pod.ready {
            Step::Evict {
                group,
                pod: name,
                uid,
            }
        } else {
            Step::DeletePod {
                group,
                pod: name,
                uid,
                force: false,
            }
        }
    }

    /// Whether the broker in a pod is healthy according to its own report and its kubelet.
    pub(super) fn is_up(&self, pod: &str) -> bool {
        let seat = self.seats.iter().find(|seat| seat.pod == pod);
        let facts = self.world.pods.get(pod);
        let is_running = facts.is_some_and(|pod| pod.ready && !pod.terminating && pod.is_owned);
        is_running && seat.is_some_and(|seat| seat.is_well())
    }
}

/// Replaces a pod of an older specification that never started or keeps crashing. It serves no clients, so nothing is
/// lost. If a pod with the newest specification does not run either, the old pod is left alone, as it may be a good one
/// that recovers. A pod that has run before waits until all newest ones have started.
pub(super) fn replace_stuck(formed: Formed<'_>) -> Option<Next> {
    let outdated = formed.outdated()?;
    if stopped(formed).is_some() {
        return None;
    }
    let is_old = |pod: &PodFacts| outdated.iter().any(|old| old.name == pod.name);
    let mut pods = formed.world.pods.values();
    let is_untried = pods.any(|pod| pod.never_ran && !is_old(pod));
    let stuck = outdated.iter().find(|pod| {
        let seat = formed.seats.iter().find(|seat| seat.pod == pod.name);
        let is_silent = seat.is_none_or(|seat| seat.view.is_none());
        let is_stuck = pod.never_ran || (pod.trouble.is_some() && !is_untried);
        let may_end = !pod.terminating && pod.is_owned && !formed.loses_volume(&pod.name);
        is_stuck && !pod.ready && is_silent && may_end
    })?;
    let message = format!("{} does not run and is created again", stuck.name);
    Some(Next::new(Some(formed.end(stuck)), ROLLING, message))
}

/// Returns the next pod to replace, once all pods with the newest specification are up. Outdated pods that are down go
/// first: replacing them costs nothing, and their specification may be what is wrong.
pub(super) fn next(formed: Formed<'_>, lead: &Lead<'_>) -> Option<Next> {
    let outdated = formed.outdated()?;
    if let Some(next) = resize(formed, &outdated) {
        return Some(next);
    }
    let Some(last) = outdated.last() else {
        return wait_for_nodes(formed);
    };
    let names: Vec<&str> = outdated.iter().map(|pod| pod.name.as_str()).collect();
    let message = format!("{} still to be restarted", names.join(", "));
    let wait_for = |what: &str| {
        let message = format!("{message}; waiting for {what}");
        Some(Next::new(None, ROLLING, message))
    };
    let mut seats = formed.seats.iter();
    let is_new = |seat: &&Seat| !names.contains(&seat.pod.as_str());
    if let Some(waiting) = seats.find(|seat| is_new(seat) && !formed.is_up(&seat.pod)) {
        return match stopped(formed) {
            Some(stopped) => Some(Next::said(stopped)),
            None => wait_for(&pod_with_trouble(formed.group, formed.world, &waiting.pod)),
        };
    }
    let followers = outdated
        .iter()
        .rev()
        .filter(|pod| pod.name != lead.seat.pod);
    let follower = followers.min_by_key(|pod| formed.is_up(&pod.name));
    let pod = follower.unwrap_or(last);
    if pod.terminating || !pod.is_owned {
        return wait_for(&pod.name);
    }
    let step = if follower.is_some() || formed.seats.len() == 1 {
        Some(formed.end(pod))
    } else {
        formed.hand_over(lead)
    };
    let Some(step) = step else {
        return Some(Next::new(None, ROLLING, message));
    };
    // W1: with one voter less, the others must still form a quorum of all voters. A group of one is exempt.
    let voters = voters(&lead.view.members);
    let ended = step.stopped_pod();
    if ended.is_some() && voters.len() > 1 && !formed.has_quorum_without(&voters, ended) {
        return wait_for("brokers that the group can do without now");
    }
    if formed.world.evictions == Some(0) && matches!(step, Step::Evict { .. }) {
        let message = format!("{message}; the PodDisruptionBudget allows no eviction now");
        return Some(Next::new(None, ROLLING, message));
    }
    Some(Next {
        is_rolling: formed.is_up(&pod.name),
        ..Next::new(Some(step), ROLLING, message)
    })
}

/// Resizes a running pod in place if it differs only in resources. Its broker does not restart, so it need not wait for
/// others. If the resize is refused, the pod is replaced.
fn resize(formed: Formed<'_>, outdated: &[&PodFacts]) -> Option<Next> {
    let set = formed.world.set.as_ref()?;
    let is_refusal = |failure: &Failure| {
        failure.group == formed.group.group && failure.step == RESIZE && failure.refused.is_some()
    };
    if formed.failures.iter().any(is_refusal) {
        return None;
    }
    let pod = outdated.iter().find(|pod| {
        let is_running = pod.ready && !pod.terminating && pod.is_owned;
        is_running && pod.resize != Resize::Impossible && pod.origin.can_become(&set.origin)
    })?;
    let step = Step::ResizePod {
        group: formed.group.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        resources: set.origin.resources.clone()?,
        revision: set.revision.clone()?,
    };
    let message = format!("the resources of {} are changed while it runs", pod.name);
    Some(Next::new(Some(step), RESIZING, message))
}

/// Reports which nodes have no room for the newest resources.
fn wait_for_nodes(formed: Formed<'_>) -> Option<Next> {
    let pending = formed.resizing().map(|(pod, words)| match words {
        "" => pod.name.clone(),
        words => format!("{} ({words})", pod.name),
    });
    let pending: Vec<String> = pending.collect();
    let message = format!(
        "waiting for the nodes of {} to provide the newest resources; a restarted pod may find a \
         node with more room",
        pending.join(", ")
    );
    (!pending.is_empty()).then(|| Next::new(None, RESIZING, message))
}

/// Deletes a ConfigMap that no pod uses any more.
pub(super) fn tidy_up(formed: Formed<'_>) -> Option<Next> {
    let is_known = formed
        .outdated()
        .is_some_and(|outdated| outdated.is_empty());
    let (name, uid) = formed.world.old_configs.first().filter(|_| is_known)?;
    let step = Step::DeleteConfig {
        group: formed.group.clone(),
        name: name.clone(),
        uid: uid.clone(),
    };
    Some(Next {
        step: Some(step),
        ..Next::default()
    })
}

/// Reports a pod with the newest specification that does not run. The roll stops there, and the other pods stay as they
/// are.
pub(super) fn stopped(formed: Formed<'_>) -> Option<Finding> {
    let newest = formed.world.set.as_ref()?.revision.as_ref()?;
    let mut pods = formed.world.pods.values();
    let (pod, trouble) = pods.find_map(|pod| {
        let is_new = pod.revision.as_ref() == Some(newest) && !pod.ready;
        Some((&pod.name, pod.trouble.as_ref().filter(|_| is_new)?))
    })?;
    Some(Finding {
        reason: STOPPED,
        message: format!(
            "{pod} does not run with the newest specification ({trouble}); the others keep the \
             older one until the specification is corrected"
        ),
    })
}
