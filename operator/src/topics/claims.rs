//! Determines which resource is in charge of a name: the oldest one that declares it. An index, so that a pass over one
//! resource does not look at others.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::kinds::Reconciled;
use crate::metrics::ClusterResource;
use crate::plan::declared::Standing;

/// Namespace and name of a resource.
pub(super) type Key = (String, String);

/// The subject of a declaration: a name in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    namespace: String,
    cluster: String,
    name: String,
}

/// A resource that declares a subject. The oldest sorts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    created: Option<Timestamp>,
    uid: String,
    resource: Key,
}

/// A resource as last seen.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    subject: Subject,
    claim: Claim,
    version: Version,
    is_ready: bool,
    last_backup: Option<Timestamp>,
}

/// The parts of a resource, besides its name, whose changes need a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Version {
    generation: Option<i64>,
    is_deleted: bool,
    finalizers: Vec<String>,
}

impl Seen {
    fn of<K: Reconciled>(resource: &K) -> Self {
        let metadata = resource.meta();
        Self {
            subject: Subject {
                namespace: resource.home(),
                cluster: resource.cluster().to_owned(),
                name: resource.name_at_brokers(),
            },
            claim: Claim {
                created: metadata.creation_timestamp.as_ref().map(|time| time.0),
                uid: resource.uid().unwrap_or_default(),
                resource: (
                    resource.namespace().unwrap_or_default(),
                    resource.name_any(),
                ),
            },
            version: Version {
                generation: metadata.generation,
                is_deleted: metadata.deletion_timestamp.is_some(),
                finalizers: resource.finalizers().to_vec(),
            },
            is_ready: resource.is_ready(),
            last_backup: resource.last_backup(),
        }
    }
}

/// All resources of one kind.
#[derive(Debug, Default)]
pub(super) struct Claims {
    by_subject: BTreeMap<Subject, BTreeSet<Claim>>,
    seen: HashMap<Key, Seen>,
    ready: usize,
}

impl Claims {
    /// Records the current state of a resource. Returns the resources that this affects;
    /// changes of the operator's own status affect none.
    pub(super) fn note<K: Reconciled>(&mut self, resource: &K) -> Vec<Key> {
        let now = Seen::of(resource);
        let key = now.claim.resource.clone();
        let Some(before) = self.seen.get(&key) else {
            return self.insert(key, now);
        };
        if before.subject != now.subject || before.claim != now.claim {
            // Another resource has taken the name of one whose deletion was not seen.
            let mut concerned = self.forget(&key);
            concerned.extend(self.insert(key, now));
            return concerned;
        }
        let is_news = before.version != now.version;
        let concerned = is_news.then(|| now.claim.resource.clone());
        self.ready -= usize::from(before.is_ready);
        self.ready += usize::from(now.is_ready);
        self.seen.insert(key, now);
        concerned.into_iter().collect()
    }

    /// Removes a deleted resource. Returns the others with the same subject.
    pub(super) fn forget(&mut self, key: &Key) -> Vec<Key> {
        let Some(seen) = self.seen.remove(key) else {
            return Vec::new();
        };
        self.ready -= usize::from(seen.is_ready);
        let Some(claims) = self.by_subject.get_mut(&seen.subject) else {
            return Vec::new();
        };
        claims.remove(&seen.claim);
        if claims.is_empty() {
            self.by_subject.remove(&seen.subject);
            return Vec::new();
        }
        names(claims)
    }

    /// Removes the resources of the namespaces that `covers` selects. Returns the others with the same subjects.
    pub(super) fn forget_all(&mut self, covers: impl Fn(&str) -> bool) -> Vec<Key> {
        let keys = Vec::from_iter(self.seen.keys().filter(|key| covers(&key.0)).cloned());
        keys.iter().flat_map(|key| self.forget(key)).collect()
    }

    fn insert(&mut self, key: Key, seen: Seen) -> Vec<Key> {
        self.ready += usize::from(seen.is_ready);
        let claims = self.by_subject.entry(seen.subject.clone()).or_default();
        claims.insert(seen.claim.clone());
        let concerned = names(claims);
        self.seen.insert(key, seen);
        concerned
    }

    /// Returns the rank of a resource among those with the same subject. A resource that is being deleted does not
    /// inherit the name: if both are deleted, the older one must not leave the name to the other.
    /// Only the namespaces that `may_declare` the name count.
    pub(super) fn standing<K: Reconciled>(
        &self,
        resource: &K,
        may_declare: impl Fn(&str) -> bool,
    ) -> Standing {
        let Seen { subject, claim, .. } = Seen::of(resource);
        let claims = self.by_subject.get(&subject).into_iter().flatten();
        let mut claims = claims
            .map(|claim| &claim.resource)
            .filter(|key| may_declare(&key.0));
        let shown = |(namespace, name): &Key| match *namespace == claim.resource.0 {
            true => name.clone(),
            false => format!("{namespace}/{name}"),
        };
        if let Some(first) = claims.next()
            && *first != claim.resource
        {
            return Standing::Younger(shown(first));
        }
        let stays = |key: &&Key| {
            self.seen
                .get(key)
                .is_some_and(|seen| !seen.version.is_deleted)
        };
        match claims.find(stays) {
            Some(next) => Standing::Oldest(shown(next)),
            None => Standing::Only,
        }
    }

    /// Returns all resources that belong to a cluster.
    pub(super) fn of_cluster(&self, namespace: &str, cluster: &str) -> Vec<Key> {
        let first = Subject {
            namespace: namespace.to_owned(),
            cluster: cluster.to_owned(),
            name: String::new(),
        };
        let subjects = self.by_subject.range(first..);
        let subjects =
            subjects.take_while(|(one, _)| one.namespace == namespace && one.cluster == cluster);
        subjects.flat_map(|(_, claims)| names(claims)).collect()
    }

    /// Returns all resources, which are of this kind, as the metrics need them.
    pub(super) fn resources<'a>(
        &'a self,
        kind: &'a str,
    ) -> impl Iterator<Item = ClusterResource<'a>> {
        self.seen.values().map(move |seen| ClusterResource {
            kind,
            namespace: &seen.claim.resource.0,
            cluster: &seen.subject.cluster,
            is_ready: seen.is_ready,
            last_backup: seen.last_backup,
        })
    }

    /// Returns how many resources are ready, and how many are not.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.ready, self.seen.len() - self.ready)
    }
}

fn names(claims: &BTreeSet<Claim>) -> Vec<Key> {
    claims.iter().map(|claim| claim.resource.clone()).collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::crd::RaftTopic;

    fn topic(resource: &str, topic: &str, age: i64) -> RaftTopic {
        let spec = serde_json::json!({"clusterRef": {"name": "orders"}, "topicName": topic});
        let mut topic = RaftTopic::new(resource, serde_json::from_value(spec).unwrap());
        topic.metadata.namespace = Some("mq".to_owned());
        topic.metadata.uid = Some(resource.to_owned());
        topic.metadata.generation = Some(1);
        let created = Timestamp::from_second(1_000_000 - age).unwrap();
        topic.metadata.creation_timestamp = Some(Time(created));
        topic
    }

    fn named(keys: Vec<Key>) -> Vec<String> {
        keys.into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn a_claim_counts_across_namespaces_if_its_namespace_may_make_it() {
        let (mut claims, own, mut other) =
            (Claims::default(), topic("t", "t", 1), topic("t", "t", 9));
        other.metadata.namespace = Some("shop".to_owned());
        other.spec.cluster_ref.namespace = Some("mq".to_owned());
        claims.note(&own);
        assert_eq!(claims.note(&other).len(), 2);
        assert_eq!(
            claims.standing(&other, |_| true),
            Standing::Oldest("mq/t".to_owned())
        );
        assert_eq!(
            claims.standing(&own, |_| true),
            Standing::Younger("shop/t".to_owned())
        );
        assert_eq!(
            claims.standing(&own, |namespace| namespace == "mq"),
            Standing::Only
        );
        assert_eq!(
            claims.forget_all(|namespace| namespace == "shop"),
            [("mq".to_owned(), "t".to_owned())]
        );
    }

    #[test]
    fn the_oldest_speaks_for_a_name_until_it_is_gone() {
        let mut claims = Claims::default();
        let (old, young) = (topic("z", "t", 10), topic("a", "t", 1));
        assert_eq!(named(claims.note(&old)), ["z"]);
        assert_eq!(claims.standing(&old, |_| true), Standing::Only);
        assert_eq!(named(claims.note(&young)), ["z", "a"]);
        assert_eq!(
            claims.standing(&old, |_| true),
            Standing::Oldest("a".to_owned())
        );
        assert_eq!(
            claims.standing(&young, |_| true),
            Standing::Younger("z".to_owned())
        );
        let mut going = young.clone();
        going.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        assert_eq!(named(claims.note(&going)), ["a"]);
        assert_eq!(claims.standing(&old, |_| true), Standing::Only);
        assert_eq!(
            named(claims.forget(&("mq".to_owned(), "z".to_owned()))),
            ["a"]
        );
        assert_eq!(claims.standing(&young, |_| true), Standing::Only);
        assert_eq!(claims.counts(), (0, 1));
    }

    #[test]
    fn a_status_wakes_nobody_and_a_new_generation_or_finalizer_does() {
        let mut claims = Claims::default();
        let mut one = topic("one", "t", 1);
        claims.note(&one);
        one.status = Some(crate::crd::DeclaredStatus::default());
        assert!(claims.note(&one).is_empty());
        one.metadata.generation = Some(2);
        assert_eq!(named(claims.note(&one)), ["one"]);
        one.metadata.finalizers = Some(vec!["f".to_owned()]);
        assert_eq!(named(claims.note(&one)), ["one"]);
    }

    #[test]
    fn another_resource_of_the_same_name_leaves_no_old_claim_behind() {
        let mut claims = Claims::default();
        claims.note(&topic("one", "t", 5));
        let mut again = topic("one", "u", 1);
        again.metadata.uid = Some("other".to_owned());
        assert_eq!(named(claims.note(&again)), ["one"]);
        assert_eq!(
            claims.standing(&topic("two", "t", 0), |_| true),
            Standing::Only
        );
        assert_eq!(named(claims.of_cluster("mq", "orders")), ["one"]);
        assert!(claims.of_cluster("mq", "order").is_empty());
    }
}
