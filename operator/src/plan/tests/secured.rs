//! A model of three brokers with their Secrets. Each takes over new files at its own time, and after every move they
//! must all still accept each other.

use k8s_openapi::jiff::SignedDuration;

use super::*;
use crate::brokers::SecurityView;
use crate::build::cluster_metadata;
use crate::build::security::TLS_FILES;
use crate::crd::{AuthMode, TlsStage};
use crate::names::{PEER_TLS_VOLUME, TLS_VOLUME};
use crate::observe::Secured;
use crate::pki::{Bundle, Identity, digest};
use crate::secrets::{CLIENT_CA, Data, InnerUser, PEER_CA, SERVER_CA, Stored};

pub(super) const CA: &str = "orders-ca";
pub(super) const SHARED: &str = "orders-broker-tls";
pub(super) const PEER: &str = "orders-broker-a-peer-tls";
pub(super) const USER: &str = "orders-inner-user";

/// What a broker runs with.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Broker {
    pub(super) secured: Secured,
    modes: BTreeMap<String, String>,
    shared: Data,
    peer: Data,
    user: Data,
}

impl Broker {
    fn has(&self, key: &str, value: &str) -> bool {
        self.modes.get(key).is_some_and(|own| own == value)
    }

    pub(super) fn enforces(&self) -> bool {
        self.has("tls.server.mode", "enforcing") && self.has("authAuditOnly", "false")
    }

    fn view(&self) -> SecurityView {
        let volumes = BTreeMap::from([(TLS_VOLUME, &self.shared), (PEER_TLS_VOLUME, &self.peer)]);
        let digests = TLS_FILES
            .map(|(key, volume, file)| (key.to_owned(), digest(volumes[volume].text(file))));
        let mode = |key: &str| self.modes.get(key).cloned().unwrap_or_default();
        SecurityView {
            auth: match &*mode("authAuditOnly") {
                "true" => AuthMode::Audit,
                "false" => AuthMode::Enforcing,
                _ => AuthMode::Disabled,
            },
            server_mode: mode("tls.server.mode"),
            peer_mode: mode("raftTlsMode"),
            dials_tls: self.has("useTLS", "true"),
            digests: digests.into(),
            credentials_revision: InnerUser::read(&self.user)
                .map(|user| user.revision)
                .unwrap_or_default(),
        }
    }

    fn assert_accepts(&self, other: &Self, now: Timestamp) {
        assert!(!self.has("tls.server.mode", "enforcing") || other.has("useTLS", "true"));
        assert!(
            other.secured.tls
                || !(self.has("raftTlsMode", "enforcing") || self.has("useTLS", "true"))
        );
        if self.secured.tls && other.secured.tls {
            for (shown, key) in [
                (&other.shared, SERVER_CA),
                (&other.peer, PEER_CA),
                (&other.peer, CLIENT_CA),
            ] {
                let trusted = Bundle::read(&self.shared, key).unwrap();
                Identity::read(shown)
                    .unwrap()
                    .verify(&trusted, now)
                    .unwrap();
            }
        }
        if self.has("authAuditOnly", "false") {
            assert!(other.secured.auth);
            let own = InnerUser::read(&self.user).unwrap();
            let shown = InnerUser::read(&other.user).unwrap().secret_key;
            assert!(own.secret_key == shown || own.alternate_secret_key == Some(shown));
        }
    }
}

pub(super) struct Model {
    pub(super) cluster: ValidCluster,
    pub(super) status: RaftClusterStatus,
    /// Keeps the children and Secrets; the groups are made anew for each pass.
    pub(super) world: World,
    pub(super) brokers: Vec<Broker>,
    pub(super) now: Timestamp,
    /// A broker that neither answers nor takes over anything.
    pub(super) silent: Option<usize>,
    pub(super) is_old_release: bool,
    pub(super) restarts: usize,
}

impl Model {
    /// A new cluster with these fields, once nothing changes any more.
    pub(super) fn new(fields: Value) -> Self {
        let mut model = Self {
            cluster: cluster(),
            status: settled(),
            world: World::default(),
            brokers: vec![],
            now: now(),
            silent: None,
            is_old_release: false,
            restarts: 0,
        };
        model.specify(fields);
        model.settle();
        model
    }

    pub(super) fn specify(&mut self, mut fields: Value) {
        fields["storage"] = json!({"size": "10Gi"});
        self.cluster = validate(&resource(fields), &defaults()).unwrap();
    }

    pub(super) fn stages(&self) -> Option<(TlsStage, AuthMode)> {
        self.status
            .security
            .as_ref()
            .map(|security| (security.tls, security.auth))
    }

    pub(super) fn secret(&self, name: &str) -> Data {
        let stored = self
            .world
            .secrets
            .found
            .get(name)
            .and_then(|found| found.as_ref().ok());
        stored.map(|stored| stored.data.clone()).unwrap_or_default()
    }

    /// Stores a Secret as a user would.
    pub(super) fn provide(&mut self, name: &str, data: Data) {
        let stored = Stored {
            metadata: Default::default(),
            data,
        };
        self.world.secrets.found.insert(name.to_owned(), Ok(stored));
    }

    pub(super) fn child(&self, kind: &str, name: &str) -> &Value {
        self.world
            .children
            .get(&(kind.to_owned(), name.to_owned()))
            .unwrap_or(&Value::Null)
    }

    pub(super) fn template(&self) -> &Value {
        &self.child("StatefulSet", "orders-broker-a")["spec"]["template"]
    }

    fn newest(&self) -> Option<Secured> {
        let annotations =
            serde_json::from_value(self.template()["metadata"]["annotations"].clone()).ok()?;
        Some(Origin::of(Some(&annotations)).secured)
    }

    pub(super) fn observe(&mut self) {
        let views = leader_and_followers()
            .into_iter()
            .zip(&self.brokers)
            .enumerate();
        let views = views
            .filter(|(at, _)| Some(*at) != self.silent)
            .map(|(_, (view, broker))| NodeView {
                security: (!self.is_old_release).then(|| broker.view()),
                ..view
            });
        let mut groups = world(&views.collect::<Vec<_>>()).groups;
        let group = groups.get_mut("broker-a").unwrap();
        for (pod, broker) in group.pods.values_mut().zip(&self.brokers) {
            pod.origin.secured = broker.secured;
        }
        match self.newest() {
            Some(secured) => group.set.as_mut().unwrap().origin.secured = secured,
            None => (group.set, group.pods) = (None, BTreeMap::new()),
        }
        self.world.groups = groups;
    }

    pub(super) fn plan(&self) -> Plan {
        let Self {
            cluster,
            status,
            world,
            now,
            ..
        } = self;
        plan(Input {
            cluster: &fill_modes(cluster.clone(), status, world).unwrap(),
            invalid: None,
            status,
            world,
            refused: &[],
            failures: &[],
            now: *now,
        })
        .unwrap()
    }

    /// Runs a pass that ends after its first Secret, and returns whether it has changed anything.
    fn pass(&mut self) -> bool {
        self.now += SignedDuration::from_millis(1);
        self.observe();
        let plan = self.plan();
        let is_busy =
            !plan.apply.is_empty() || !plan.secrets.is_empty() || plan.status != self.status;
        for object in plan.apply {
            self.world
                .children
                .insert((object.resource.kind, object.name), object.body);
        }
        if let Some(write) = plan.secrets.first() {
            let mut metadata = cluster_metadata(&self.cluster, write.name.clone());
            metadata.resource_version = Some(self.now.to_string());
            let data = write.content(self.now).unwrap();
            self.world
                .secrets
                .found
                .insert(write.name.clone(), Ok(Stored { metadata, data }));
        } else {
            self.status = plan.status;
        }
        if let Some(secured) = self.newest().filter(|_| self.brokers.is_empty()) {
            self.brokers = vec![self.broker(secured); 3];
        }
        is_busy
    }

    fn broker(&self, secured: Secured) -> Broker {
        let files = &self.child("ConfigMap", "orders-broker-a-nodes")["data"];
        let read = [("tls.conf", secured.tls), ("auth.conf", secured.auth)]
            .into_iter()
            .filter(|(_, is_read)| *is_read);
        let lines = read.flat_map(|(file, _)| files[file].as_str().unwrap().lines());
        let modes = lines.filter_map(|line| line.split_once('='));
        Broker {
            secured,
            modes: modes
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            shared: self.secret(SHARED),
            peer: self.secret(PEER),
            user: self.secret(USER),
        }
    }

    /// Lets the operator go as far as it will, then one broker catch up. Returns false if none was behind.
    pub(super) fn advance(&mut self) -> bool {
        assert!((0..30).any(|_| !self.pass()), "the operator never rests");
        let Some(newest) = self.newest().map(|secured| self.broker(secured)) else {
            return false;
        };
        let Some(at) = (0..3).find(|at| Some(*at) != self.silent && self.brokers[*at] != newest)
        else {
            return false;
        };
        self.restarts += usize::from(self.brokers[at].secured != newest.secured);
        for other in &self.brokers {
            newest.assert_accepts(other, self.now);
            other.assert_accepts(&newest, self.now);
        }
        self.brokers[at] = newest;
        true
    }

    pub(super) fn settle(&mut self) {
        assert!((0..60).any(|_| !self.advance()), "the brokers never rest");
    }

    /// Settles, and checks the reason of condition SecurityApplied and a part of its message.
    #[track_caller]
    pub(super) fn ends_in(&mut self, reason: &str, words: &str) {
        self.settle();
        let (_, found, message) = condition(&self.status, "SecurityApplied");
        assert!(
            found == reason && message.contains(words),
            "{found}: {message}"
        );
    }
}
