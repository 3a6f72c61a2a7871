//! The actor of one group: feeds the rules of `decide` with what streams and watches report, and carries out the
//! decisions.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::decide::{Break, Decision, Handled, Kind, Published, again_in, decide, is_unknown};
use super::seen::{Seen, checked, differs, replicas};
use super::silent::{self, Silences};
use super::write::{RETRY_MIN, WriteError, answered, retry_after, write};
use super::{
    BrokerState, BrokerView, Diagnoses, Feed, GroupView, PodInfo, PublishedView, Shared, Shown,
    pod_info, slice,
};
use crate::brokers::{LinkState, StatusStream};
use crate::metrics::SwitchPhase;
use crate::names::{GroupId, LABEL_CLUSTER, LABEL_GROUP};
use crate::streams::{Signal, Source};

/// How long an answer of the API server about an address that the watch has not shown is reused.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Consecutive writes that may lose against another operator before the actor backs off. Each loss means that the other
/// operator has written, and usually nothing is left to do then.
const CONFLICTS_MAX: u32 = 5;

/// How long former leaders stay in the slice. They send their clients away within 40 s.
const FORMER_STAY: Duration = Duration::from_secs(60);

/// The slice as this actor knows it.
struct Known {
    /// The newest version, and since when it is known.
    slice: (EndpointSlice, Instant),
    /// `None` when there is no slice, or it was deleted.
    resource_version: Option<String>,
    /// What the slice publishes, or published before it was deleted, so that the term never falls. `None` if it was
    /// made for an earlier resource of the same name.
    published: Option<Published>,
    /// When the slice was last read, as opposed to written here; `None` after a write of our own.
    learned: Option<Instant>,
}

/// The API server's answer about a published address that no known pod has.
#[derive(Clone, Copy)]
struct Asked {
    ip: IpAddr,
    exists: bool,
    at: Instant,
}

impl Asked {
    /// Whether a pod has this address; `None` when not known, or no longer. The answer expires because a pod may get
    /// the address later: some networks give a recreated pod its old one.
    fn exists_at(self, ip: IpAddr) -> Option<bool> {
        (self.ip == ip && self.at.elapsed() < ASK_AGAIN).then_some(self.exists)
    }
}

/// The actor of one group.
pub(super) struct Actor {
    group: GroupId,
    shared: Shared,
    api: Api<EndpointSlice>,
    feed: watch::Receiver<Feed>,
    view: watch::Sender<Shown>,
    changed: Arc<Notify>,
    /// By uid: a recreated pod of the same name is another pod.
    streams: BTreeMap<String, (PodInfo, StatusStream)>,
    /// The resource that owns the slice and everything below.
    owner: Option<OwnerReference>,
    known: Option<Known>,
    handled: Option<(Break, Instant)>,
    asked: Option<Asked>,
    /// When the published leader was lost.
    gap_since: Option<Instant>,
    silences: Silences,
    failures: u32,
    /// The API server's message if it refused the last attempt, and the earliest time for the next one.
    refusal: Option<(String, Instant)>,
}

impl Actor {
    pub(super) fn new(
        group: GroupId,
        shared: Shared,
        feed: watch::Receiver<Feed>,
        view: watch::Sender<Shown>,
    ) -> Self {
        Self {
            api: Api::namespaced(shared.client.clone(), &group.namespace),
            group,
            shared,
            feed,
            view,
            changed: Arc::default(),
            streams: BTreeMap::new(),
            owner: None,
            known: None,
            handled: None,
            asked: None,
            gap_since: None,
            silences: Silences::default(),
            failures: 0,
            refusal: None,
        }
    }

    /// Runs until it is dropped, which happens when the group has no pods left.
    pub(super) async fn run(mut self) {
        self.follow_feed();
        loop {
            let again = self.work().await;
            let (silent, undecided) = self.silences.look(&self.look());
            for pod in silent {
                tokio::spawn(silent::report(self.shared.clone(), self.group.clone(), pod));
            }
            let again = again.into_iter().chain(undecided).min();
            let again_at = again.map(|wait| Instant::now() + wait);
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                result = self.feed.changed() => {
                    if result.is_err() {
                        return;
                    }
                    self.follow_feed();
                }
                () = sleep_until(again_at.unwrap_or_else(Instant::now)), if again_at.is_some() => {}
            }
        }
    }

    /// Starts and stops streams, and takes over the slice that the watch has seen.
    fn follow_feed(&mut self) {
        let feed = self.feed.borrow_and_update().clone();
        let streams = &mut self.streams;
        streams.retain(|uid, (pod, _)| {
            feed.pods
                .iter()
                .any(|new| new.uid == *uid && new.ip == pod.ip)
        });
        for pod in feed.pods {
            let changed = &self.changed;
            streams
                .entry(pod.uid.clone())
                .and_modify(|(known, _)| known.clone_from(&pod))
                .or_insert_with(|| {
                    let broker = self.shared.keyring.target(&self.group, pod.ip);
                    let stream = StatusStream::start(broker, Arc::clone(changed));
                    (pod, stream)
                });
        }
        let uid = |owner: &Option<OwnerReference>| owner.as_ref().map(|owner| owner.uid.clone());
        if uid(&self.owner) != uid(&feed.owner) {
            self.known = None;
            self.handled = None;
        }
        self.owner = feed.owner;
        match feed.slice {
            Some(seen) if self.is_newer(&seen) => self.learn(&seen),
            Some(_) => {}
            None if feed.is_slice_known => self.lose(),
            None => {}
        }
    }

    /// Takes over a slice that was read rather than written here.
    fn learn(&mut self, slice: &EndpointSlice) {
        let is_ours = |owner| slice::is_owned_by(slice, owner);
        let pods = self.streams.values().map(|(pod, _)| pod);
        let published = self
            .owner
            .as_ref()
            .is_some_and(is_ours)
            .then(|| slice::read_for(slice, pods));
        if published
            .as_ref()
            .is_some_and(|published| published.kind == Kind::Leader)
        {
            self.gap_since = None;
        }
        self.known = Some(Known {
            slice: (slice.clone(), Instant::now()),
            resource_version: slice.resource_version(),
            published,
            learned: Some(Instant::now()),
        });
    }

    /// Handles a slice missing from the watch: it was deleted, or the watch has not seen yet that it was created here.
    /// In the second case the next write conflicts, and the slice is read again.
    fn lose(&mut self) {
        if let Some(known) = &mut self.known {
            known.resource_version = None;
            if let Some(published) = &mut known.published {
                published.ip = None;
            }
        }
    }

    /// Whether the watch has seen a newer slice than the one known here. A watch lags behind the answer to our own
    /// write. Resource versions of one kind are increasing numbers.
    fn is_newer(&self, seen: &EndpointSlice) -> bool {
        let number = |version: Option<&String>| version.and_then(|text| text.parse::<u64>().ok());
        let known = self
            .known
            .as_ref()
            .and_then(|known| known.resource_version.as_ref());
        match (
            number(known),
            number(seen.metadata.resource_version.as_ref()),
        ) {
            (Some(known), Some(seen)) => seen > known,
            _ => true,
        }
    }

    fn published(&self) -> Option<&Published> {
        self.known.as_ref()?.published.as_ref()
    }

    fn learned(&self) -> Option<Instant> {
        self.known.as_ref()?.learned
    }

    fn look(&self) -> Vec<Seen> {
        let streams = self.streams.values();
        let seen = streams.map(|(pod, stream)| Seen {
            link: checked(&self.group, pod, stream.link()),
            pod: pod.clone(),
        });
        seen.collect()
    }

    /// Decides and writes until nothing is due. Returns when to look again if nothing happens in between.
    async fn work(&mut self) -> Option<Duration> {
        for _ in 0..CONFLICTS_MAX {
            let seen = self.look();
            self.show(&seen);
            // Without a resource, the pods are about to be deleted.
            let owner = self.owner.clone()?;
            // Each report of a broker would cause another attempt.
            let wait = self
                .refusal
                .as_ref()
                .map(|(_, until)| *until - Instant::now());
            if wait.is_some_and(|wait| !wait.is_zero()) {
                return wait;
            }
            // Without its watch the slice is read, and a write from an outdated version conflicts.
            let is_unread = self.known.is_none() && !self.feed.borrow().is_slice_known;
            if is_unread && let Err(error) = self.read_again(&seen).await {
                return Some(self.retry_after(&error));
            }
            if is_unread {
                self.show(&seen);
            }
            let handled = self.handled.map(|(of, at)| Handled {
                of,
                age: at.elapsed(),
            });
            let unknown = is_unknown(&replicas(&seen, self.learned()), self.published());
            let exists = match unknown {
                Some(ip) => match self.exists(ip).await {
                    Ok(exists) => exists,
                    Err(error) => return Some(self.retry_after(&error)),
                },
                None => false,
            };
            let replicas = replicas(&seen, self.learned());
            let decision = decide(&replicas, self.published(), !exists, handled);
            let written = match (decision, self.former_stay(&seen)) {
                (Some(decision), _) => self.carry_out(&decision, &seen, &owner).await,
                (None, Some((left, published, pod))) if left.is_zero() => {
                    self.write(&published, &owner, pod, &[]).await
                }
                (None, stay) => {
                    self.failures = 0;
                    self.refusal = None;
                    let again = [
                        again_in(self.published(), handled),
                        exists.then_some(ASK_AGAIN),
                        stay.map(|(left, ..)| left),
                    ];
                    return again.into_iter().flatten().min();
                }
            };
            match written {
                Ok(()) => (self.failures, self.refusal) = (0, None),
                Err(WriteError::Conflict) => {
                    self.shared.metrics.endpoint_conflict();
                    if let Err(error) = self.read_again(&seen).await {
                        return Some(self.retry_after(&error));
                    }
                }
                Err(error) => return Some(self.retry_after(&error)),
            }
        }
        Some(RETRY_MIN)
    }

    /// If the slice has former leaders, returns how much longer they stay, and what to publish without them.
    fn former_stay<'a>(&self, seen: &'a [Seen]) -> Option<(Duration, Published, &'a PodInfo)> {
        let (known, since) = &self.known.as_ref()?.slice;
        known
            .endpoints
            .iter()
            .flatten()
            .find(|one| slice::is_former(one))?;
        let published = self.published()?;
        let target = seen.iter().find(|seen| Some(seen.pod.ip) == published.ip)?;
        Some((
            FORMER_STAY.saturating_sub(since.elapsed()),
            published.clone(),
            &target.pod,
        ))
    }

    /// Asks the API server whether a pod of the group has this address: another operator may have published a pod that
    /// our watch has not shown yet.
    async fn exists(&mut self, ip: IpAddr) -> Result<bool, WriteError> {
        if let Some(exists) = self.asked.and_then(|asked| asked.exists_at(ip)) {
            return Ok(exists);
        }
        let pods: Api<Pod> = Api::namespaced(self.shared.client.clone(), &self.group.namespace);
        let (cluster, group) = (&self.group.cluster, &self.group.group);
        let labels = format!("{LABEL_CLUSTER}={cluster},{LABEL_GROUP}={group}");
        let parameters = ListParams::default().labels(&labels);
        let pods = answered(pods.list(&parameters)).await?;
        let exists = pods
            .iter()
            .filter_map(pod_info)
            .any(|pod| pod.ip == ip && !pod.terminating);
        self.asked = Some(Asked {
            ip,
            exists,
            at: Instant::now(),
        });
        Ok(exists)
    }

    fn retry_after(&mut self, error: &WriteError) -> Duration {
        self.shared.metrics.endpoint_write_failed();
        tracing::warn!(group = %self.group, %error, "publish: trying again");
        // An API server that starts refuses for a moment. The failures of its outage must not count for that.
        if matches!(error, WriteError::Refused(_)) && self.refusal.is_none() {
            self.failures = 0;
        }
        let wait = retry_after(error, self.failures);
        self.refusal = match error {
            WriteError::Refused(words) => Some((words.clone(), Instant::now() + wait)),
            WriteError::Conflict | WriteError::Failed(_) => None,
        };
        self.failures = self.failures.saturating_add(1);
        wait
    }

    /// Shows the reconciler what is known here, and wakes it if that has changed.
    fn show(&self, seen: &[Seen]) {
        let brokers = seen.iter().map(|Seen { pod, link }| {
            let state = match &link.state {
                LinkState::Connecting => BrokerState::Connecting,
                LinkState::Live(view) => BrokerState::Live(Arc::clone(view)),
                LinkState::Broken(reason) => BrokerState::Unreachable(reason.clone()),
            };
            (pod.name.clone(), BrokerView { ip: pod.ip, state })
        });
        let view = Arc::new(GroupView {
            brokers: brokers.collect(),
            published: self.published().map(PublishedView::of),
            refusal: self.refusal.as_ref().map(|(words, _)| words.clone()),
        });
        self.shared.metrics.group_shown(&self.group, &view);
        let diagnoses = self.diagnoses();
        let is_news = self.view.send_if_modified(|before| {
            let is_news = differs(&before.view, &view) || before.diagnoses != diagnoses;
            *before = Shown { view, diagnoses };
            is_news
        });
        if is_news {
            self.shared.signals.send(Signal::One {
                source: Source::Broker,
                namespace: self.group.namespace.clone(),
                cluster: self.group.cluster.clone(),
                group: Some(self.group.group.clone()),
            });
        }
    }

    fn diagnoses(&self) -> Diagnoses {
        let streams = self.streams.values();
        let diagnoses = streams.map(|(pod, stream)| (pod.name.clone(), stream.diagnosis()));
        diagnoses.collect()
    }

    async fn carry_out(
        &mut self,
        decision: &Decision,
        seen: &[Seen],
        owner: &OwnerReference,
    ) -> Result<(), WriteError> {
        let published_ip = self.published().and_then(|published| published.ip);
        let find = |ip: Option<IpAddr>| seen.iter().find(|seen| Some(seen.pod.ip) == ip);
        let Some(target) = find(decision.publish.ip) else {
            return Err(WriteError::Failed("the pod is gone".to_owned()));
        };
        let is_lost = |seen: &&Seen| matches!(seen.link.state, LinkState::Broken(_));
        let lost = find(published_ip).filter(is_lost);
        let started = Instant::now();
        let live = seen.iter().filter(|seen| !is_lost(seen));
        let live: Vec<&PodInfo> = live.map(|seen| &seen.pod).collect();
        self.write(&decision.publish, owner, &target.pod, &live)
            .await?;
        self.record(
            decision,
            started,
            target.link.since,
            lost.map(|seen| seen.link.since),
        );
        if let Some(answered) = decision.handles {
            self.handled = Some((answered, Instant::now()));
        }
        Ok(())
    }

    /// Publishes `pod`. Those of the `live` pods that are in the slice stay there as former leaders.
    async fn write(
        &mut self,
        publish: &Published,
        owner: &OwnerReference,
        pod: &PodInfo,
        live: &[&PodInfo],
    ) -> Result<(), WriteError> {
        let target = slice::Target {
            name: pod.name.clone(),
            uid: pod.uid.clone(),
            node: pod.node.clone(),
            leader_port: pod.leader_port,
        };
        let version = self
            .known
            .as_ref()
            .and_then(|known| known.resource_version.clone());
        let mut body = slice::build(&self.group, owner, publish, pod.ip, &target, version);
        self.feed.borrow().inherited.add_to(&mut body.metadata);
        if let Some(known) = &self.known {
            slice::keep_former(&mut body, &known.slice.0, live);
        }
        let written = write(&self.api, &body).await?;
        self.known = Some(Known {
            resource_version: written.resource_version(),
            published: Some(slice::read(&written)),
            learned: None,
            slice: (written, Instant::now()),
        });
        Ok(())
    }

    async fn read_again(&mut self, seen: &[Seen]) -> Result<(), WriteError> {
        let Some(first) = seen.first() else {
            return Err(WriteError::Failed("the pods are gone".to_owned()));
        };
        let name = slice::name(&self.group, first.pod.ip);
        match answered(self.api.get_opt(&name)).await? {
            Some(found) => self.learn(&found),
            None => self.lose(),
        }
        Ok(())
    }

    fn record(
        &mut self,
        decision: &Decision,
        started: Instant,
        heard_at: Instant,
        lost_at: Option<Instant>,
    ) {
        let metrics = &self.shared.metrics;
        metrics.endpoint_switch(SwitchPhase::Write, started.elapsed());
        let (phase, since) = match decision.publish.kind {
            Kind::Leader => (SwitchPhase::Leader, Some(heard_at)),
            Kind::StandIn => (SwitchPhase::StandIn, lost_at),
        };
        if let Some(since) = since {
            metrics.endpoint_switch(phase, since.elapsed());
        }
        match decision.publish.kind {
            Kind::Leader => {
                // A new leader may be there before a stand-in is needed.
                if let Some(since) = self.gap_since.take().or(lost_at) {
                    metrics.endpoint_switch(SwitchPhase::Gap, since.elapsed());
                }
            }
            Kind::StandIn => self.gap_since = self.gap_since.or(lost_at),
        }
        tracing::info!(
            group = %self.group,
            pod = decision.pod,
            kind = decision.publish.kind.name(),
            term = decision.publish.term,
            write_ms = started.elapsed().as_secs_f64() * 1000.0,
            after_ms = since.map(|since| since.elapsed().as_secs_f64() * 1000.0),
            "published"
        );
    }
}

#[cfg(test)]
#[path = "actor_tests.rs"]
mod tests;
