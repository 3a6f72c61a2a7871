//! A small simulated world for one group: plans are carried out, brokers restart, join and catch up, and things break.
//! Every step is checked before it is taken.

use super::*;
use crate::brokers::Change;
use crate::crd::BootstrapMember;
use crate::names::ANNOTATION_RESTARTED_AT;
use crate::observe::{ArchiveLookup, ClaimFacts};
use crate::plan::restore::to_ask;

/// A storage class that does not exist.
pub(super) const NO_CLASS: &str = "missing";

/// The field by which a StatefulSet deletes claims.
pub(super) const POLICY: &str = "persistentVolumeClaimRetentionPolicy";

/// A data folder.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    node_id: u64,
    pub(super) incarnation: String,
    /// Whether it has the log of a group.
    has_log: bool,
    /// The members recorded in it.
    pub(super) knows: Vec<Member>,
    /// Turns until it has the archive, while it receives one.
    download: Option<u8>,
}

impl Folder {
    fn empty(node_id: u64, incarnation: String) -> Self {
        Self {
            node_id,
            incarnation,
            has_log: false,
            knows: vec![],
            download: None,
        }
    }

    /// Whether this very folder belongs to a member.
    fn is_of(&self, members: &[Member]) -> bool {
        let mut members = members.iter();
        members.any(|member| member.id == self.node_id && member.incarnation == self.incarnation)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Claim {
    uid: String,
    pub(super) size: String,
    capacity: String,
    pub(super) settings: ClaimSettings,
    pub(super) terminating: bool,
    /// Whether its volume was on a node that has been deleted.
    pub(super) is_stranded: bool,
    pub(super) folder: Option<Folder>,
}

impl Claim {
    fn is_bound(&self) -> bool {
        self.settings.class.as_deref() != Some(NO_CLASS)
    }

    fn facts(&self) -> ClaimFacts {
        ClaimFacts {
            uid: self.uid.clone(),
            resource_version: "1".to_owned(),
            settings: self.settings.clone(),
            size: Some(Quantity(self.size.clone())),
            capacity: self.is_bound().then(|| Quantity(self.capacity.clone())),
            terminating: self.terminating,
            owners: vec![],
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct SimPod {
    uid: String,
    revision: String,
    origin: Origin,
    pub(super) is_up: bool,
    terminating: bool,
    pub(super) replace: bool,
    /// Annotations set by a person.
    pub(super) promote: Option<String>,
    pub(super) recover: Option<String>,
    /// Whether its node is lost.
    pub(super) is_lost: bool,
    pub(super) is_spare: bool,
}

/// A mistake in a specification that the API server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The image does not exist.
    Image,
    /// The pods wait for a missing Secret, and Kubernetes reports no other problem.
    Secret,
    /// The broker exits at once.
    Crash,
    /// The broker runs, but a container beside it does not.
    Sidecar,
}

impl Flaw {
    pub(super) const ALL: [Self; 4] = [Self::Image, Self::Secret, Self::Crash, Self::Sidecar];

    /// Returns the mark that pods with such a specification carry.
    pub(super) fn mark(self, number: u8) -> String {
        format!("{self:?}-{number}")
    }

    fn of(mark: &Value) -> Option<Self> {
        let (name, _) = mark.as_str()?.split_once('-')?;
        Self::ALL
            .into_iter()
            .find(|flaw| format!("{flaw:?}") == name)
    }
}

/// Raft address of the broker in a pod.
fn address(ordinal: u32) -> String {
    let pod = pod(ordinal.into());
    format!("{pod}.orders-broker-a-peers.mq.svc:40911")
}

/// A namespace with one group.
#[derive(Debug)]
pub(super) struct Sim {
    pub(super) spec: Value,
    /// Why a newer specification than `spec` is not applied.
    pub(super) invalid: Option<Invalid>,
    pub(super) status: RaftClusterStatus,
    pub(super) set: Option<(u32, String, String)>,
    /// What its next pods are created from.
    origin: Origin,
    template: ClaimSettings,
    pub(super) log_end: u64,
    /// Where the logs start from which messages were deleted.
    pub(super) log_starts: BTreeMap<u32, u64>,
    ids: BTreeMap<u32, u64>,
    /// Data folders of brokers that continue alone, according to their files.
    survivors: BTreeMap<u32, String>,
    /// Those of brokers that restore the archive.
    pub(super) restorers: BTreeMap<u32, String>,
    /// What a broker finds in the archive; `None` while it does not answer.
    pub(super) bucket: Option<ArchiveLookup>,
    pub(super) pods: BTreeMap<u32, SimPod>,
    pub(super) claims: BTreeMap<u32, Claim>,
    pub(super) members: Vec<Member>,
    pub(super) leader: Option<u64>,
    term: u64,
    uids: u32,
    pub(super) steps: Vec<String>,
    flaws: BTreeMap<String, Flaw>,
    children: BTreeMap<(String, String), Value>,
    failures: Vec<Failure>,
    /// Whether the API server refuses StatefulSets.
    pub(super) refuses_sets: bool,
    is_set_due: bool,
    /// Whether the storage class cannot expand volumes.
    pub(super) is_rigid: bool,
    /// Whether nodes refuse to resize running pods.
    pub(super) refuses_resizes: bool,
    /// Slices that lead clients to an address.
    pub(super) slices: Vec<(String, String)>,
    /// Published Events.
    pub(super) told: Vec<Notice>,
    /// How long unready pods have been unready.
    pub(super) unready_for: Duration,
}

impl Sim {
    pub(super) fn new(replicas: u32) -> Self {
        Self {
            spec: json!({"storage": {"size": "10Gi"}, "replicas": replicas}),
            invalid: None,
            status: RaftClusterStatus::default(),
            set: None,
            origin: Origin::default(),
            template: ClaimSettings::default(),
            log_end: 500,
            log_starts: BTreeMap::new(),
            ids: BTreeMap::new(),
            survivors: BTreeMap::new(),
            restorers: BTreeMap::new(),
            bucket: None,
            pods: BTreeMap::new(),
            claims: BTreeMap::new(),
            members: vec![],
            leader: None,
            term: 1,
            uids: 0,
            steps: vec![],
            flaws: BTreeMap::new(),
            children: BTreeMap::new(),
            failures: vec![],
            refuses_sets: false,
            is_set_due: false,
            is_rigid: false,
            refuses_resizes: false,
            slices: vec![],
            told: vec![],
            unready_for: Duration::from_hours(24),
        }
    }

    pub(super) fn settled(replicas: u32) -> Self {
        Self::settled_in("Raft", replicas)
    }

    /// Like `settled`, in this mode.
    pub(super) fn settled_in(mode: &str, replicas: u32) -> Self {
        let mut sim = Self::new(replicas);
        sim.spec["mode"] = json!(mode);
        sim.settle();
        sim.steps.clear();
        sim
    }

    /// Deletes the resource and creates it again over the kept volumes.
    pub(super) fn make_again(&mut self, replicas: u32) {
        self.spec["replicas"] = json!(replicas);
        self.status = RaftClusterStatus::default();
        self.set = None;
        self.ids.clear();
        self.pods.clear();
        self.children.clear();
        self.steps.clear();
        self.elect();
    }

    pub(super) fn cluster(&self) -> ValidCluster {
        validate(&resource(self.spec.clone()), &defaults()).unwrap()
    }

    pub(super) fn set_json(&mut self) -> Option<&mut Value> {
        let key = ("StatefulSet".to_owned(), "orders-broker-a".to_owned());
        self.children.get_mut(&key)
    }

    /// Fails if the volume of a member would go with this pod, and nobody has given it up.
    fn check_stop(&self, ordinal: u32) {
        let Some(claim) = self.claims.get(&ordinal).filter(|claim| claim.terminating) else {
            return;
        };
        let mut recorded = self.status.groups[0].members.iter();
        let is_given_up = recorded.any(|one| one.given_up_claim.as_ref() == Some(&claim.uid));
        let is_member = claim
            .folder
            .as_ref()
            .is_some_and(|one| one.is_of(&self.members));
        // A slave that is scaled in is a member until its pod is gone.
        let leaves = self.is_master_slave() && ordinal >= self.cluster().spec.replicas;
        assert!(
            is_given_up || leaves || !is_member,
            "the volume of {ordinal} is lost: {:?}",
            self.steps
        );
    }

    pub(super) fn is_master_slave(&self) -> bool {
        self.spec["mode"] == "MasterSlave"
    }

    fn uid(&mut self) -> String {
        self.uids += 1;
        format!("u{}", self.uids)
    }

    pub(super) fn voters(&self) -> BTreeSet<u64> {
        let voters = self.members.iter().filter(|member| member.votes);
        voters.map(|member| member.id).collect()
    }

    /// Returns the folder of a running pod if it is the one that its group knows.
    fn node(&self, ordinal: u32) -> Option<&Folder> {
        let is_up = self
            .pods
            .get(&ordinal)
            .is_some_and(|pod| pod.is_up && !pod.terminating && !pod.is_lost);
        let folder = self.claims.get(&ordinal)?.folder.as_ref();
        folder.filter(|folder| is_up && folder.download.is_none())
    }

    pub(super) fn is_downloading(&self) -> bool {
        let mut folders = self.claims.values().flat_map(|claim| &claim.folder);
        folders.any(|folder| folder.download.is_some())
    }

    pub(super) fn is_stranded(&self, ordinal: u32) -> bool {
        let claim = self.claims.get(&ordinal);
        claim.is_some_and(|claim| claim.is_stranded)
    }

    pub(super) fn live(&self) -> BTreeSet<u64> {
        let nodes = self.pods.keys().filter_map(|ordinal| self.node(*ordinal));
        let known = nodes.filter(|node| node.is_of(&self.members));
        known.map(|node| node.node_id).collect()
    }

    pub(super) fn has_quorum(&self, voters: &BTreeSet<u64>) -> bool {
        voters.intersection(&self.live()).count() > voters.len() / 2
    }

    /// Simulates what Kubernetes and Raft do on their own.
    pub(super) fn turn(&mut self) {
        self.pods.retain(|_, pod| !pod.terminating || pod.is_lost);
        let pods = &self.pods;
        self.claims
            .retain(|ordinal, claim| !claim.terminating || pods.contains_key(ordinal));
        let Some((replicas, revision, size)) = self.set.clone() else {
            return;
        };
        for ordinal in 0..replicas {
            if !self.claims.contains_key(&ordinal) {
                let claim = Claim {
                    uid: self.uid(),
                    size: size.clone(),
                    capacity: size.clone(),
                    settings: self.template.clone(),
                    terminating: false,
                    is_stranded: false,
                    folder: None,
                };
                self.claims.insert(ordinal, claim);
            }
            if !self.pods.contains_key(&ordinal) {
                let pod = SimPod {
                    uid: self.uid(),
                    revision: revision.clone(),
                    origin: self.origin.clone(),
                    is_up: false,
                    terminating: false,
                    replace: false,
                    promote: None,
                    recover: None,
                    is_lost: false,
                    is_spare: false,
                };
                self.pods.insert(ordinal, pod);
                continue;
            }
            let is_master_slave = self.is_master_slave();
            let pod = self.pods.get_mut(&ordinal).unwrap();
            let flaw = self.flaws.get(&pod.revision);
            let has_run = pod.is_up;
            let claim = &self.claims[&ordinal];
            let has_node = !pod.is_lost && !claim.is_stranded && claim.is_bound();
            pod.is_up = has_node && flaw.is_none_or(|flaw| *flaw == Flaw::Sidecar);
            let incarnation = format!("i{}", self.uids);
            self.uids += 1;
            let claim = self.claims.get_mut(&ordinal).unwrap();
            claim.capacity.clone_from(&claim.size);
            if pod.is_up && claim.folder.is_none() {
                let node_id = match is_master_slave {
                    true => u64::from(ordinal + 1) * 10_000 + u64::from(self.uids),
                    false => self.ids[&ordinal],
                };
                claim.folder = Some(Folder::empty(node_id, incarnation));
            } else if pod.is_up && !has_run {
                self.start(ordinal, incarnation);
            } else if pod.is_up {
                self.download(ordinal, incarnation);
            }
        }
        self.pods.retain(|ordinal, _| *ordinal < replicas);
        if self
            .set_json()
            .is_some_and(|set| set["spec"][POLICY]["whenScaled"] == "Delete")
        {
            self.claims.retain(|ordinal, _| *ordinal < replicas);
        }
        self.elect();
        self.join_master();
    }

    /// Starts a broker. It continues alone if its file names its data folder, which then gets a new incarnation.
    fn start(&mut self, ordinal: u32, incarnation: String) {
        let claim = self.claims.get_mut(&ordinal).unwrap();
        let Some(folder) = claim.folder.as_mut() else {
            return;
        };
        if self.restorers.get(&ordinal) == Some(&folder.incarnation) && !folder.has_log {
            folder.download.get_or_insert(3);
        }
        if self.survivors.get(&ordinal) != Some(&folder.incarnation) {
            return;
        }
        folder.incarnation = incarnation;
        let is_it = |member: &&Member| member.id == folder.node_id;
        let member = self.members.iter().find(is_it).unwrap();
        self.members = vec![Member {
            incarnation: folder.incarnation.clone(),
            ..member.clone()
        }];
        folder.knows.clone_from(&self.members);
    }

    /// Continues a download. At its end the broker is the only member of a new group.
    fn download(&mut self, ordinal: u32, incarnation: String) {
        let claim = self.claims.get_mut(&ordinal).unwrap();
        let Some(folder) = claim.folder.as_mut().filter(|one| one.download.is_some()) else {
            return;
        };
        folder.download = folder.download.and_then(|turns| turns.checked_sub(1));
        if folder.download.is_none() {
            assert!(self.members.is_empty(), "the group exists twice");
            folder.incarnation.clone_from(&incarnation);
            self.members = vec![Member {
                id: folder.node_id,
                address: address(ordinal),
                incarnation,
                votes: true,
            }];
        }
    }

    /// Slaves join their master by themselves, replacing the former member of their pod.
    fn join_master(&mut self) {
        if !self.is_master_slave() || self.leader.is_none() {
            return;
        }
        let members = self.live();
        for ordinal in self.pods.keys().copied().collect::<Vec<_>>() {
            let Some(node) = self.node(ordinal).cloned() else {
                continue;
            };
            if members.contains(&node.node_id) {
                continue;
            }
            let address = address(ordinal);
            self.members
                .retain(|member| member.votes || member.address != address);
            self.members.push(Member {
                id: node.node_id,
                address,
                incarnation: node.incarnation,
                votes: false,
            });
        }
        self.elect();
    }

    pub(super) fn elect(&mut self) {
        let (live, voters) = (self.live(), self.voters());
        if !self.has_quorum(&voters) {
            self.leader = None;
        } else if self
            .leader
            .is_none_or(|leader| !live.contains(&leader) || !voters.contains(&leader))
        {
            self.leader = live.intersection(&voters).next().copied();
            self.term += 1;
        }
        if self.leader.is_some() {
            self.slices = vec![("slice".to_owned(), "1".to_owned())];
        }
        let members = &self.members;
        let claims = self.claims.values_mut();
        let nodes = claims.filter_map(|claim| claim.folder.as_mut());
        for node in nodes.filter(|node| node.is_of(members) && live.contains(&node.node_id)) {
            node.has_log = true;
            node.knows.clone_from(members);
        }
    }

    fn view(&self, ordinal: u32) -> Option<NodeView> {
        let node = self.node(ordinal)?;
        let is_member = node.is_of(&self.members);
        let leads = is_member && self.leader == Some(node.node_id);
        let votes = self.voters().contains(&node.node_id);
        Some(NodeView {
            role: match (leads, votes || !is_member) {
                (true, _) => Role::Leader,
                (false, true) => Role::Follower,
                (false, false) => Role::Learner,
            },
            // A broker that was removed keeps asking for votes in vain.
            term: self.term + u64::from(!is_member),
            last_index: 5,
            last_term: 1,
            log_start: self.log_starts.get(&ordinal).copied().unwrap_or(0),
            log_end: self.log_end,
            members: node.knows.clone(),
            incarnation: node.incarnation.clone(),
            initialized: node.has_log,
            has_quorum: leads,
            ready: is_member && self.leader.is_some(),
            raft_address: address(ordinal),
            ..fresh(node.node_id)
        })
    }

    fn set_facts(&self) -> Option<SetFacts> {
        let (replicas, revision, size) = self.set.clone()?;
        Some(SetFacts {
            revision: Some(revision),
            origin: self.origin.clone(),
            uid: "set".to_owned(),
            replicas,
            claim_settings: self.template.clone(),
            claim_size: Some(Quantity(size)),
            refusal: None,
        })
    }

    fn world(&self, group: &GroupId) -> World {
        let mut world = GroupWorld {
            set: self.set_facts(),
            leader_ip: "10.96.0.7".parse().ok(),
            slices: self.slices.clone(),
            ..GroupWorld::default()
        };
        let mut view = GroupView::default();
        for (ordinal, sim) in &self.pods {
            let name = group.pod(*ordinal);
            let state = self.view(*ordinal);
            let flaw = self.flaws.get(&sim.revision).copied();
            let ready = state.as_ref().is_some_and(|view| view.ready) && flaw.is_none();
            let facts = PodFacts {
                name: name.clone(),
                uid: sim.uid.clone(),
                revision: Some(sim.revision.clone()),
                origin: sim.origin.clone(),
                resize: Resize::Done,
                ready,
                unready_for: self.unready_for * u32::from(!ready),
                replace: sim.replace,
                promote: sim.promote.clone(),
                recover: sim.recover.clone(),
                terminating: sim.terminating || sim.is_lost,
                grace: Duration::ZERO,
                is_overdue: sim.is_lost,
                is_stranded: self.is_stranded(*ordinal),
                is_slow: flaw == Some(Flaw::Secret),
                created: None,
                is_owned: true,
                trouble: match flaw {
                    Some(Flaw::Image | Flaw::Sidecar) => Some("ErrImagePull".to_owned()),
                    Some(Flaw::Crash) => Some("CrashLoopBackOff".to_owned()),
                    Some(Flaw::Secret) | None => None,
                },
                never_ran: matches!(flaw, Some(Flaw::Image | Flaw::Secret)),
                node: None,
                is_node_unready: false,
                is_spare: sim.is_spare,
                takes_lookups: None,
                node_address: None,
                files: None,
            };
            world.pods.insert(name.clone(), facts);
            let address = ip(u64::from(*ordinal));
            if let Some(node) = &state
                && node.role == Role::Leader
            {
                view.published = Some(PublishedView {
                    ip: Some(address),
                    is_leader: true,
                    term: node.term,
                    leader: node.node_id,
                });
            }
            let state = state.map_or(BrokerState::Connecting, |view| {
                BrokerState::Live(Arc::new(view))
            });
            view.brokers.insert(name, BrokerView { ip: address, state });
        }
        let claims = self.claims.iter();
        world.claims = claims
            .map(|(ordinal, claim)| (group.pod(*ordinal), claim.facts()))
            .collect();
        world.view = Arc::new(view);
        World {
            children: self.children.clone(),
            groups: BTreeMap::from([(group.group.clone(), world)]),
            ..World::default()
        }
    }

    /// Runs one pass of the operator, which may end before its status is written or its step is taken.
    pub(super) fn pass(&mut self, ends_early: u8) {
        let cluster = self.cluster();
        let group = cluster.groups[0].clone();
        let mut world = self.world(&group);
        let of_group = world.groups.get_mut(&group.group).unwrap();
        if to_ask(&cluster, &group, of_group, &self.status).is_some() {
            of_group.archive.clone_from(&self.bucket);
        }
        let (status, failures) = (self.status.clone(), self.failures.clone());
        let invalid = self.invalid.clone();
        let input = Input {
            cluster: &cluster,
            invalid: invalid.as_ref(),
            status: &status,
            world: &world,
            refused: &[],
            failures: &failures,
            now: now(),
        };
        let mut planned = plan(input).unwrap();
        let refused = self.write(&planned, &group);
        if !refused.is_empty() {
            let refused = &refused;
            planned = plan(Input { refused, ..input }).unwrap();
        }
        // A cluster hibernates only once it has no pods.
        let sleeps = condition(&planned.status, "Available").1 == "Hibernated";
        assert!(!sleeps || self.pods.is_empty() && self.spec["hibernate"] == true);
        if ends_early == 1 {
            return;
        }
        self.status = planned.status;
        self.failures = planned.failures;
        self.told.extend(planned.notices);
        if let Some(step) = planned.step.filter(|_| ends_early != 2) {
            let is_same = |failure: &Failure| failure.step == step.name();
            self.failures.retain(|failure| !is_same(failure));
            let failure = Failure {
                group: group.group.clone(),
                step: step.name(),
                refused: Some("refused".to_owned()),
            };
            if !self.take(&group, step) {
                self.failures.push(failure);
            }
        }
        self.elect();
    }

    /// Writes the objects of a plan, and returns the errors of the API server.
    fn write(&mut self, planned: &Plan, group: &GroupId) -> Vec<String> {
        let mut refused = vec![];
        self.is_set_due = false;
        for object in &planned.apply {
            let body = &object.body;
            if object.resource.kind == "StatefulSet" {
                self.is_set_due = self.refuses_sets;
                if self.refuses_sets {
                    refused.push("refused".to_owned());
                    continue;
                }
            }
            let key = (object.resource.kind.clone(), object.name.clone());
            self.children.insert(key, body.clone());
            if object.name == group.nodes() {
                for (name, text) in body["data"].as_object().unwrap() {
                    let Some(ordinal) = group.ordinal(name.strip_suffix(".conf").unwrap()) else {
                        continue;
                    };
                    self.read_file(ordinal, text.as_str().unwrap());
                }
            }
            if object.resource.kind == "StatefulSet" {
                let size =
                    &body["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"];
                let claim = body["spec"]["volumeClaimTemplates"][0].clone();
                let settings = ClaimSettings::of(&serde_json::from_value(claim).unwrap());
                assert!(
                    self.set.is_none() || settings == self.template,
                    "it is immutable"
                );
                self.template = settings;
                let template = &body["spec"]["template"];
                let revision = crate::build::hash_of(template);
                let annotations = template["metadata"]["annotations"].clone();
                self.origin = Origin::of(serde_json::from_value(annotations).ok().as_ref());
                let mark = &template["metadata"]["annotations"][ANNOTATION_RESTARTED_AT];
                if let Some(flaw) = Flaw::of(mark) {
                    self.flaws.insert(revision.clone(), flaw);
                }
                assert_eq!(body["spec"][POLICY]["whenScaled"], "Retain");
                let replicas = u32::try_from(body["spec"]["replicas"].as_u64().unwrap()).unwrap();
                let had = self.set.as_ref().map_or(0, |set| set.0);
                for (ordinal, pod) in self.pods.range(replicas..had.max(replicas)) {
                    if !pod.terminating {
                        self.check_stop(*ordinal);
                    }
                }
                self.set = Some((
                    replicas,
                    revision,
                    size["storage"].as_str().unwrap().to_owned(),
                ));
            }
        }
        refused
    }

    /// Reads the file of a broker.
    fn read_file(&mut self, ordinal: u32, text: &str) {
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        if let Some(number) = value("dLegerSelfId=n") {
            self.ids.insert(ordinal, number.parse::<u64>().unwrap() + 1);
        }
        match value("raftOnlySurvivor=") {
            Some(incarnation) => self.survivors.insert(ordinal, incarnation.to_owned()),
            None => self.survivors.remove(&ordinal),
        };
        match value("restoreInto=") {
            Some(incarnation) => self.restorers.insert(ordinal, incarnation.to_owned()),
            None => self.restorers.remove(&ordinal),
        };
    }

    /// Checks a step and carries it out. Returns false if it is refused.
    fn take(&mut self, group: &GroupId, step: Step) -> bool {
        let had_quorum = self.has_quorum(&self.voters());
        let voters = self.voters();
        match step {
            Step::FormGroup { members, .. } => self.form(members),
            Step::Change { change, .. } => self.change(change),
            Step::Evict { pod, uid, .. } => self.end_pod(group, "evict", &pod, &uid, false),
            Step::DeletePod {
                pod, uid, force, ..
            } => self.end_pod(group, "delete", &pod, &uid, force),
            Step::ResizePod { .. } if self.refuses_resizes => {
                self.steps.push("refused".to_owned());
                return false;
            }
            Step::ResizePod {
                pod,
                uid,
                resources,
                revision,
                ..
            } => {
                let ordinal = group.ordinal(&pod).unwrap();
                self.steps.push(format!("resize {ordinal}"));
                let pod = self.pods.get_mut(&ordinal).unwrap();
                assert_eq!(pod.uid, uid);
                pod.origin.resources = Some(resources);
                pod.revision = revision;
            }
            Step::Replace { pod, uid, .. } => self.replace(group.ordinal(&pod).unwrap(), &uid),
            Step::Promote {
                pod, accepted_end, ..
            } => self.promote(group.ordinal(&pod).unwrap(), accepted_end),
            Step::ClearPromotion { pod, .. } => {
                self.steps.push("clear".to_owned());
                let pod = self.pods.get_mut(&group.ordinal(&pod).unwrap());
                pod.unwrap().promote = None;
            }
            Step::Recover { pod, uid, .. } => self.recover(group, &pod, &uid),
            Step::Restore { pod, uid, .. } => self.restore(group, &pod, &uid),
            Step::Withdraw { .. } => {
                self.steps.push("withdraw".to_owned());
                assert!(self.pods.is_empty(), "clients are led to a broker");
                self.slices.clear();
            }
            Step::DeleteClaim { pod, uid, .. } => self.delete_claim(group, &pod, &uid),
            Step::GrowClaim { .. } if self.is_rigid => return false,
            Step::GrowClaim { pod, size, .. } => {
                let ordinal = group.ordinal(&pod).unwrap();
                self.steps.push(format!("grow {pod}"));
                self.claims.get_mut(&ordinal).unwrap().size = size;
            }
            Step::RemakeSet { .. } | Step::ChangeClaimTemplate { .. } => return self.remake(group),
            Step::LabelSpare { pod, is_spare, .. } => {
                let pod = self.pods.get_mut(&group.ordinal(&pod).unwrap());
                pod.unwrap().is_spare = is_spare;
            }
            Step::RetainClaims { .. } => {
                self.steps.push("retain".to_owned());
                self.set_json().unwrap()["spec"][POLICY]["whenScaled"] = json!("Retain");
            }
            Step::DeleteConfig { .. } => {}
            // There is only one group here, and no live files.
            other => unreachable!("{other:?}"),
        }
        let is_alone = voters.len() < 2;
        assert!(
            !had_quorum || is_alone || self.has_quorum(&self.voters()),
            "{:?} took the quorum of {voters:?} away",
            self.steps.last()
        );
        true
    }

    fn remake(&mut self, group: &GroupId) -> bool {
        assert!(!self.is_set_due, "the next one would be refused as well");
        if !self.refuses_sets {
            self.steps.push("remake".to_owned());
            self.children
                .remove(&("StatefulSet".to_owned(), group.base()));
            self.set = None;
        }
        !self.refuses_sets
    }

    fn form(&mut self, members: Vec<BootstrapMember>) {
        self.steps.push("form".to_owned());
        assert!(self.members.is_empty() && !self.is_downloading());
        let members = members.into_iter().map(|member| Member {
            id: u64::try_from(member.node_id).unwrap(),
            address: member.address,
            incarnation: member.incarnation,
            votes: true,
        });
        self.members = members.collect();
    }

    fn delete_claim(&mut self, group: &GroupId, pod: &str, uid: &str) {
        self.steps.push(format!("delete claim {pod}"));
        let (is_master_slave, status) = (self.is_master_slave(), &self.status.groups[0]);
        let is_given_up = status
            .member(pod)
            .is_some_and(|one| one.given_up_claim.is_some());
        let is_asked =
            self.spec["storage"]["whenScaled"] == "Delete" || status.volume_move.is_some();
        assert!(is_given_up || is_asked, "nobody has asked for it");
        let claim = self.claims.get_mut(&group.ordinal(pod).unwrap()).unwrap();
        assert_eq!(claim.uid, uid);
        claim.terminating = true;
        if let Some(node) = &claim.folder {
            // A slave is a member as long as it runs.
            let counts = |member: &Member| member.votes || !is_master_slave;
            let is_same = |member: &Member| member.incarnation == node.incarnation;
            let mut members = self.members.iter();
            let is_member = members.any(|member| is_same(member) && counts(member));
            assert!(!is_member, "the data of a member");
        }
    }

    /// The broker continues alone when its pod is recreated.
    fn recover(&mut self, group: &GroupId, pod: &str, uid: &str) {
        assert!(!self.has_quorum(&self.voters()), "it needs no recovery");
        let ordinal = group.ordinal(pod).unwrap();
        let folder = self.claims[&ordinal].folder.as_ref().unwrap();
        assert_eq!(self.survivors.get(&ordinal), Some(&folder.incarnation));
        self.end_pod(group, "recover", pod, uid, false);
    }

    /// The broker restores the archive when its pod is recreated.
    fn restore(&mut self, group: &GroupId, pod: &str, uid: &str) {
        assert!(self.members.is_empty(), "the group has data");
        let ordinal = group.ordinal(pod).unwrap();
        let folder = self.claims[&ordinal].folder.as_ref().unwrap();
        assert_eq!(self.restorers.get(&ordinal), Some(&folder.incarnation));
        self.end_pod(group, "restore", pod, uid, false);
    }

    /// The operator gives up a member by itself.
    fn replace(&mut self, ordinal: u32, uid: &str) {
        self.steps.push(format!("replace {ordinal}"));
        let mut members = self.status.groups[0].members.iter();
        let is_first = members.all(|member| member.given_up_claim.is_none());
        let is_moving = self.status.groups[0].volume_move.is_some();
        assert!(
            is_first || !self.claims[&ordinal].is_bound(),
            "two at a time"
        );
        let folder = self.node(ordinal).map(|node| node.incarnation.clone());
        let is_its = |member: &Member| Some(&member.incarnation) == folder.as_ref();
        assert!(
            is_moving || !self.members.iter().any(is_its),
            "it is not lost"
        );
        let pod = self.pods.get_mut(&ordinal).unwrap();
        assert_eq!(pod.uid, uid);
        pod.replace = true;
    }

    /// Makes a slave the master, or the leader the only voter.
    fn promote(&mut self, ordinal: u32, accepted_end: Option<u64>) {
        self.steps.push(format!("promote {ordinal}"));
        let node = self.node(ordinal).unwrap();
        let (id, knows) = (node.node_id, node.knows.clone());
        if accepted_end.is_some() {
            assert!(self.leader.is_none(), "its master would hand over");
            // The others start over with its log.
            self.members = knows;
            self.members.retain(|member| member.id == id);
        } else {
            assert!(self.leader.is_some(), "nobody has accepted a loss");
        }
        assert!(self.members.iter().any(|member| member.id == id));
        for member in &mut self.members {
            member.votes = member.id == id;
        }
        self.leader = Some(id);
        self.term += 1;
    }

    fn change(&mut self, change: Change) {
        self.steps.push(match &change {
            Change::AddLearner(member) => format!("learner {}", member.id),
            Change::RemoveLearner(id) => format!("remove {id}"),
            Change::Voters { voters, .. } => format!("voters {voters:?}"),
            Change::Transfer(to) => format!("transfer {to}"),
            Change::Drain(drain) => format!("drain {drain}"),
        });
        match change {
            Change::AddLearner(member) => {
                let is_known = self.members.iter().any(|known| known.id == member.id);
                assert!(!is_known, "an id is never used twice");
                self.members.push(member);
            }
            Change::RemoveLearner(id) => self
                .members
                .retain(|member| member.id != id || member.votes),
            Change::Voters { voters, expected } => {
                assert_eq!(expected, self.voters().into_iter().collect::<Vec<_>>());
                self.members
                    .retain(|member| !member.votes || voters.contains(&member.id));
                for member in &mut self.members {
                    member.votes = voters.contains(&member.id);
                }
                assert_eq!(self.voters().len(), voters.len());
            }
            Change::Transfer(to) => {
                assert!(self.live().contains(&to) && self.voters().contains(&to));
                self.leader = Some(to);
                self.term += 1;
            }
            Change::Drain(_) => unreachable!("nobody asks for it"),
        }
    }

    fn end_pod(&mut self, group: &GroupId, what: &str, pod: &str, uid: &str, force: bool) {
        let ordinal = group.ordinal(pod).unwrap();
        self.steps.push(format!("{what} {ordinal}"));
        self.check_stop(ordinal);
        if what == "evict" && self.is_master_slave() {
            let leader = self.leader;
            let others = self.live().into_iter().filter(|id| Some(*id) != leader);
            let node = self.node(ordinal).map(|node| node.node_id);
            let leads = leader.is_some() && node == leader;
            assert!(!leads || others.count() == 0, "a slave could have led");
        }
        let pod = self.pods.get_mut(&ordinal).unwrap();
        assert_eq!(pod.uid, uid);
        pod.terminating = true;
        // The pod is deleted without waiting for its node.
        pod.is_lost &= !force;
    }

    pub(super) fn is_ready(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    }

    /// Runs a turn and a pass. Returns true if it is the second in a row with nothing to do, counted by `quiet`. What
    /// one pass writes is only seen by the next, so from then on everything stays as it is.
    pub(super) fn is_settled_after_pass(&mut self, quiet: &mut u32) -> bool {
        self.turn();
        let steps = self.steps.len();
        self.pass(0);
        let is_quiet = self.is_ready() && steps == self.steps.len();
        *quiet = if is_quiet { *quiet + 1 } else { 0 };
        *quiet == 2
    }

    /// Continues until the cluster matches its specification.
    pub(super) fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..200 {
            if self.is_settled_after_pass(&mut quiet) {
                let replicas = usize::try_from(self.cluster().spec.replicas).unwrap();
                let voters = if self.is_master_slave() { 1 } else { replicas };
                assert_eq!(
                    (self.voters().len(), self.members.len()),
                    (voters, replicas)
                );
                assert_eq!(self.pods.len(), replicas);
                assert!(
                    self.claims.len() == replicas || self.spec["storage"]["whenScaled"] != "Delete"
                );
                return;
            }
        }
        panic!("it does not settle: {:#?}\n{:#?}", self.steps, self.status);
    }
}
