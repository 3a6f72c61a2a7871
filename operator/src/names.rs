//! Names, labels, annotations and ports of everything the operator creates. They are an interface: an object with a
//! changed name is another object, so none of them changes between releases.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// Longest name of a `RaftCluster`. With a group name of 20 characters, the pod label `<name>-<group>-<hash>` stays
/// within its limit of 63 characters.
pub(crate) const CLUSTER_NAME_LENGTH_MAX: usize = 30;

/// Field manager of child objects and of the status.
pub(crate) const MANAGER_CLUSTER: &str = "raftmq-operator/cluster";
/// Field manager of the leader's EndpointSlice.
pub(crate) const MANAGER_ENDPOINTS: &str = "raftmq-operator/endpoints";

/// Value of `app.kubernetes.io/managed-by`, and the reporter of Events.
pub const OPERATOR: &str = "raftmq-operator";
/// Selects everything that the operator has created.
pub(crate) const MANAGED_SELECTOR: &str = "app.kubernetes.io/managed-by=raftmq-operator";

/// Label: name of the `RaftCluster`.
pub(crate) const LABEL_CLUSTER: &str = "raftmq.io/cluster";
/// Label: name of the group.
pub(crate) const LABEL_GROUP: &str = "raftmq.io/group";
/// Label of a Service: name of its external listener.
pub(crate) const LABEL_LISTENER: &str = "raftmq.io/listener";
/// Label of a Service: name of its listener for gRPC clients.
pub(crate) const LABEL_GRPC_LISTENER: &str = "raftmq.io/grpc-listener";
const LABEL_NAME: &str = "app.kubernetes.io/name";
const LABEL_INSTANCE: &str = "app.kubernetes.io/instance";
const LABEL_COMPONENT: &str = "app.kubernetes.io/component";
const LABEL_MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// Annotation of a child: hash of its desired state. It reveals fields that the operator no longer sets.
pub(crate) const ANNOTATION_DESIRED: &str = "raftmq.io/desired";
/// Annotation of a pod template: `spec.restartedAt`.
pub(crate) const ANNOTATION_RESTARTED_AT: &str = "raftmq.io/restarted-at";
/// Annotation of a pod, set to `true` by a person, or by the operator after `spec.replaceLostAfterMinutes`: the data of
/// its member is lost or given up, and a new member takes its place.
pub(crate) const ANNOTATION_REPLACE: &str = "raftmq.io/replace";
/// Annotation of a slave's pod: the slave becomes the master. The value is `true`, or the consent to losing what only
/// the old master had. The operator removes the annotation afterwards.
pub(crate) const ANNOTATION_PROMOTE: &str = "raftmq.io/promote";
/// Annotation of a pod: its broker continues as the only member, because most disks of the group are lost. The value is
/// the consent to losing messages, or `true` to ask for the text of that consent.
pub(crate) const ANNOTATION_RECOVER: &str = "raftmq.io/recover";
/// Annotation of the leader's slice: Raft term of the last published leader.
pub(crate) const ANNOTATION_TERM: &str = "raftmq.io/term";
/// Annotation of the leader's slice: node id of the leader of that term.
pub(crate) const ANNOTATION_LEADER: &str = "raftmq.io/leader";
/// Annotation of the leader's slice: `Leader`, or `StandIn` for a replica that holds and forwards requests.
pub(crate) const ANNOTATION_PUBLISHED: &str = "raftmq.io/published";

/// Annotation of a slice of an external listener: version of the object that its address comes from.
pub(crate) const ANNOTATION_FOLLOWS: &str = "raftmq.io/follows";
/// Annotation of a pod: hash of the ConfigMap with the node ids when the kubelet was last made to refresh it.
pub(crate) const ANNOTATION_FILES: &str = "raftmq.io/files";
/// Annotation of a pod and its template: hash of the template without the resources of its containers.
pub(crate) const ANNOTATION_TEMPLATE: &str = "raftmq.io/template";
/// Annotation of a pod and its template: these resources, as JSON by container.
pub(crate) const ANNOTATION_RESOURCES: &str = "raftmq.io/resources";
/// Annotation of a pod that was resized in place: the revision of its StatefulSet that it corresponds to since.
pub(crate) const ANNOTATION_REVISION: &str = "raftmq.io/revision";
/// Annotation of a pod and its template: port for clients that look for the leader. Pods without it serve them at
/// [`PORT_REMOTING`], like all other clients.
pub(crate) const ANNOTATION_LEADER_PORT: &str = "raftmq.io/leader-port";
/// Annotation of a pod and its template: `true` if the broker has certificates.
pub(crate) const ANNOTATION_TLS: &str = "raftmq.io/tls";
/// Annotation of a pod and its template: `true` if the broker has the inner user.
pub(crate) const ANNOTATION_AUTH: &str = "raftmq.io/auth";
/// Annotation of a claim: the mode of TLS with which its data is served.
pub(crate) const ANNOTATION_TLS_MODE: &str = "raftmq.io/tls-mode";
/// Annotation of a claim: the same for authentication.
pub(crate) const ANNOTATION_AUTH_MODE: &str = "raftmq.io/auth-mode";
/// Annotation of the ConfigMap with the node ids: revision of the Secrets, so that kubelets are made to refresh them.
pub(crate) const ANNOTATION_SECRETS: &str = "raftmq.io/secrets";
/// Annotation of a `RaftCluster`: each new value renews the certificates from the operator's CA.
pub(crate) const ANNOTATION_RENEW: &str = "raftmq.io/renew-certificates";
/// Annotation of a `RaftCluster`: each new value replaces the operator's CA.
pub(crate) const ANNOTATION_ROTATE_CA: &str = "raftmq.io/rotate-ca";
/// Annotation of a `RaftCluster`: each new value replaces the secret of the inner user.
pub(crate) const ANNOTATION_ROTATE_CREDENTIALS: &str = "raftmq.io/rotate-credentials";
/// Annotation of a `RaftCluster`: broker names that are gone for good, separated by commas.
pub(crate) const ANNOTATION_FORGET: &str = "raftmq.io/forget-groups";
/// Annotation of a pod, empty in its template: the addresses of other pods, in the format of `/etc/hosts`.
pub(crate) const ANNOTATION_HOSTS: &str = "raftmq.io/hosts";
/// Annotation of a pod: a hash of where and what its broker would restore.
pub(crate) const ANNOTATION_RESTORE: &str = "raftmq.io/restore-source";
/// Annotation of a pod: a hash of the annotations of its ServiceAccount, which take effect when a pod is created.
pub(crate) const ANNOTATION_ACCOUNT: &str = "raftmq.io/service-account";
/// Annotations of pods that the reconciler reads. The pod cache drops all others but [`ANNOTATION_HOSTS`].
pub(crate) const POD_ANNOTATIONS: [&str; 11] = [
    ANNOTATION_AUTH,
    ANNOTATION_FILES,
    ANNOTATION_LEADER_PORT,
    ANNOTATION_PROMOTE,
    ANNOTATION_RECOVER,
    ANNOTATION_REPLACE,
    ANNOTATION_RESOURCES,
    ANNOTATION_RESTORE,
    ANNOTATION_REVISION,
    ANNOTATION_TEMPLATE,
    ANNOTATION_TLS,
];

/// Finalizer of a topic, consumer group or user that must be deleted at the brokers before its resource.
pub(crate) const FINALIZER: &str = "raftmq.io/delete-at-brokers";

/// Label that ties a slice to its Service.
pub(crate) const LABEL_SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label that keeps other controllers from managing a slice.
pub(crate) const LABEL_SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Label of a node, and since Kubernetes 1.35 of its pods: the zone.
pub(crate) const LABEL_ZONE: &str = "topology.kubernetes.io/zone";
/// Label of the additional pod that a group has while it moves to new volumes.
pub(crate) const LABEL_SPARE: &str = "raftmq.io/spare";
/// Label of a pod with a name server: `false` while clients should ask the others, otherwise `true`.
pub(crate) const LABEL_LOOKUPS: &str = "raftmq.io/lookups";
/// Label with the revision of a pod, set by the StatefulSet controller.
pub(crate) const LABEL_REVISION: &str = "controller-revision-hash";

/// RocketMQ's remoting protocol. Unit: port; RocketMQ's default.
pub(crate) const PORT_REMOTING: u16 = 10911;
/// Second remoting port, for clients before 4.5.1 and RocketMQ's dashboard (`vipChannelEnabled`).
pub(crate) const PORT_REMOTING_VIP: u16 = PORT_REMOTING - 2;
/// Distance between a port for clients and the port below it for clients that look for the leader, where brokers have
/// separate ones.
pub(crate) const LEADER_PORT_DISTANCE: u16 = 1;
/// Target port of the leader Service in pods with a port keeper.
pub(crate) const PORT_LEADER: u16 = PORT_REMOTING - LEADER_PORT_DISTANCE;
/// Raft port between the brokers of a group.
pub(crate) const PORT_RAFT: u16 = 40911;
/// Metrics, probes and the admin service of a broker.
pub(crate) const PORT_HTTP: u16 = 5557;
/// Name server port; RocketMQ's default.
pub(crate) const PORT_NAMESRV: u16 = 9876;
/// Default access port. RocketMQ's proxy has 8080, but so have many sidecars.
pub(crate) const PORT_ACCESS: u16 = 10980;
/// Port for gRPC clients; that of RocketMQ's proxy.
pub(crate) const PORT_GRPC: u16 = 8081;
/// Name of that port, in pods and Services.
pub(crate) const GRPC_PORT: &str = "grpc";

/// Port name, in the Service of an external listener, that leads to the leader of the group.
pub(crate) const LEADER_PORT: &str = "leader";

/// Returns the port name, in such a Service, that leads to the pod with this ordinal.
#[must_use]
pub(crate) fn member_port(ordinal: u32) -> String {
    format!("member-{ordinal}")
}

/// The container of the broker.
pub(crate) const CONTAINER: &str = "broker";
/// The container that keeps the ports for clients that look for the leader open.
pub(crate) const KEEPER_CONTAINER: &str = "port-keeper";
/// The volume with the socket between the broker and the port keeper.
pub(crate) const KEEPER_VOLUME: &str = "port-keeper";
/// Mount path of that volume.
pub(crate) const KEEPER_PATH: &str = "/run/raftmq";
/// Path of that socket.
pub(crate) const KEEPER_SOCKET: &str = "/run/raftmq/port-keeper";
/// The volume and claim template of the data.
pub(crate) const DATA_VOLUME: &str = "data";
/// Mount path of the data.
pub(crate) const DATA_PATH: &str = "/var/lib/raftmq";
/// The volume of the configuration.
pub(crate) const CONFIG_VOLUME: &str = "config";
/// Mount path of the configuration.
pub(crate) const CONFIG_PATH: &str = "/etc/raftmq";
/// The volume with the node ids.
pub(crate) const NODES_VOLUME: &str = "nodes";
/// Mount path of the node ids.
pub(crate) const NODES_PATH: &str = "/etc/raftmq-nodes";
/// The volume with [`ANNOTATION_HOSTS`] as a file.
pub(crate) const HOSTS_VOLUME: &str = "raftmq-hosts";
/// Mount path of that volume.
pub(crate) const HOSTS_PATH: &str = "/etc/raftmq-hosts";
/// The configuration file that all brokers of a group share.
pub(crate) const CONFIG_FILE: &str = "broker.conf";
/// The file with the keys of `spec.config` that take effect at runtime; in the same folder as the node ids.
pub(crate) const LIVE_FILE: &str = "live.conf";
/// Environment variable that makes a broker reload changed files at runtime. Older releases do not know the variable
/// and ignore it.
pub(crate) const FOLLOW_FILES: &str = "RAFTMQ_FOLLOW_FILES";

/// The volume of [`broker_tls`].
pub(crate) const TLS_VOLUME: &str = "raftmq-tls";
/// The volume of [`GroupId::peer_tls`].
pub(crate) const PEER_TLS_VOLUME: &str = "raftmq-peer-tls";
/// The volume of [`inner_user`].
pub(crate) const AUTH_VOLUME: &str = "raftmq-auth";
/// The user as which brokers and operators sign in.
pub(crate) const INNER_USER: &str = "raftmq-inner";

/// Volumes with the credentials and the encryption keys of `spec.backup`.
pub(crate) const ARCHIVE_VOLUME: &str = "raftmq-archive";
pub(crate) const ARCHIVE_KEY_VOLUME: &str = "raftmq-archive-key";
/// The same for `spec.restoreFrom`.
pub(crate) const RESTORE_VOLUME: &str = "raftmq-restore";
pub(crate) const RESTORE_KEY_VOLUME: &str = "raftmq-restore-key";
/// The entry of a Secret that has the encryption keys of an archive.
pub(crate) const ENCRYPTION_KEYS: &str = "keys";

/// Returns the mount path of a volume with a Secret.
#[must_use]
pub(crate) fn secret_path(volume: &str) -> String {
    format!("/etc/{volume}")
}

/// Returns the Secret with the operator's CA, and the ConfigMap with the CAs that applications trust.
#[must_use]
pub(crate) fn ca(cluster: &str) -> String {
    format!("{cluster}-ca")
}

/// Returns the Secret with the certificate that clients see, and with all CAs that brokers trust.
#[must_use]
pub(crate) fn broker_tls(cluster: &str) -> String {
    format!("{cluster}-broker-tls")
}

/// Returns the Certificate of cert-manager, and its Secret.
#[must_use]
pub(crate) fn issued_tls(cluster: &str) -> String {
    format!("{cluster}-issued-tls")
}

/// Returns the Secret with the credentials of the inner user.
#[must_use]
pub(crate) fn inner_user(cluster: &str) -> String {
    format!("{cluster}-inner-user")
}

/// Returns the name for which the certificate of every broker is valid. Brokers are dialled by address.
#[must_use]
pub(crate) fn server_name(cluster: &str, namespace: &str) -> String {
    format!("{}.{namespace}.svc", namesrv(cluster))
}

/// A group of a cluster. Its child objects are named after it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct GroupId {
    /// Namespace of the cluster.
    pub(crate) namespace: String,
    /// Name of the `RaftCluster`.
    pub(crate) cluster: String,
    pub(crate) group: String,
}

impl std::fmt::Display for GroupId {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{}/{}/{}",
            self.namespace, self.cluster, self.group
        )
    }
}

impl GroupId {
    /// Returns the common prefix of all names, which is the name of the StatefulSet and the PodDisruptionBudget.
    #[must_use]
    pub(crate) fn base(&self) -> String {
        format!("{}-{}", self.cluster, self.group)
    }

    /// Returns the headless Service through which brokers find each other.
    #[must_use]
    pub(crate) fn peers(&self) -> String {
        format!("{}-peers", self.base())
    }

    /// Returns the Service that leads to the leader.
    #[must_use]
    pub(crate) fn leader(&self) -> String {
        format!("{}-leader", self.base())
    }

    /// Returns the Service of an external listener.
    #[must_use]
    pub(crate) fn external(&self, listener: &str) -> String {
        format!("{}-{listener}", self.base())
    }

    /// Returns the port name, in the Service of the shared listener, that leads to the leader.
    pub(crate) fn shared_port(&self) -> String {
        format!("{LEADER_PORT}-{}", self.group)
    }

    /// Returns the ConfigMap whose content has this hash.
    #[must_use]
    pub(crate) fn config(&self, hash: &str) -> String {
        format!("{}-config-{hash}", self.base())
    }

    /// Returns the ConfigMap with the node ids.
    #[must_use]
    pub(crate) fn nodes(&self) -> String {
        format!("{}-nodes", self.base())
    }

    /// Returns the Secret with the certificate by which its brokers know each other.
    #[must_use]
    pub(crate) fn peer_tls(&self) -> String {
        format!("{}-peer-tls", self.base())
    }

    /// Returns the claim with the data of a pod.
    #[must_use]
    pub(crate) fn claim(&self, pod: &str) -> String {
        format!("{DATA_VOLUME}-{pod}")
    }

    /// Returns the ordinal of a pod of this group; `None` for any other name.
    #[must_use]
    pub(crate) fn ordinal(&self, pod: &str) -> Option<u32> {
        let ordinal = pod.strip_prefix(&self.base())?.strip_prefix('-')?;
        ordinal
            .parse()
            .ok()
            .filter(|number| self.pod(*number) == pod)
    }

    /// Returns the pod of this group that a Raft address points to; `None` for an address elsewhere.
    #[must_use]
    pub(crate) fn pod_at(&self, raft_address: &str) -> Option<String> {
        let (pod, service) = raft_address.split_once('.')?;
        let is_ours = service.starts_with(&format!("{}.{}.", self.peers(), self.namespace));
        (is_ours && self.ordinal(pod).is_some()).then(|| pod.to_owned())
    }

    /// Returns the pod with this ordinal.
    #[must_use]
    pub(crate) fn pod(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.base())
    }

    /// Returns the DNS name of a pod, which other pods can resolve even before it is ready.
    #[must_use]
    pub(crate) fn pod_host(&self, pod: &str) -> String {
        format!("{pod}.{}", self.peers_host())
    }

    /// Returns a DNS name that resolves to the addresses of all pods of the group.
    #[must_use]
    pub(crate) fn peers_host(&self) -> String {
        format!("{}.{}.svc", self.peers(), self.namespace)
    }

    /// Returns the labels of everything that belongs to the group.
    #[must_use]
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = cluster_labels(&self.cluster);
        labels.insert(LABEL_GROUP.to_owned(), self.group.clone());
        labels
    }

    /// Returns the selector of the group's broker pods. Immutable in a StatefulSet.
    #[must_use]
    pub(crate) fn selector(&self) -> LabelSelector {
        LabelSelector {
            match_labels: Some(self.selector_labels()),
            ..LabelSelector::default()
        }
    }

    /// Returns [`Self::selector`] as a map, for Services.
    #[must_use]
    pub(crate) fn selector_labels(&self) -> BTreeMap<String, String> {
        [
            (LABEL_NAME, "raftmq"),
            (LABEL_CLUSTER, &self.cluster),
            (LABEL_GROUP, &self.group),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
    }
}

/// Returns the labels of everything that belongs to a cluster.
#[must_use]
pub(crate) fn cluster_labels(cluster: &str) -> BTreeMap<String, String> {
    [
        (LABEL_NAME, "raftmq"),
        (LABEL_INSTANCE, cluster),
        (LABEL_COMPONENT, "broker"),
        (LABEL_MANAGED_BY, OPERATOR),
        (LABEL_CLUSTER, cluster),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into()
}

/// Returns the selector of all broker pods of a cluster, as text for the scale subresource.
#[must_use]
pub(crate) fn cluster_selector(cluster: &str) -> String {
    format!("{LABEL_NAME}=raftmq,{LABEL_CLUSTER}={cluster}")
}

/// Returns [`cluster_selector`] as a map, for Services.
#[must_use]
pub(crate) fn cluster_selector_labels(cluster: &str) -> BTreeMap<String, String> {
    [(LABEL_NAME, "raftmq"), (LABEL_CLUSTER, cluster)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

/// Returns the Service for gRPC clients.
#[must_use]
pub(crate) fn grpc(cluster: &str) -> String {
    format!("{cluster}-grpc")
}

/// Returns what gRPC clients inside Kubernetes set as their endpoint.
#[must_use]
pub(crate) fn grpc_endpoint(cluster: &str, namespace: &str) -> String {
    format!("{}.{namespace}.svc:{PORT_GRPC}", grpc(cluster))
}

/// Returns the Service of a listener for gRPC clients.
#[must_use]
pub(crate) fn grpc_external(cluster: &str, listener: &str) -> String {
    format!("{}-{listener}", grpc(cluster))
}

/// Returns the Service of the shared listener.
pub(crate) fn shared(cluster: &str) -> String {
    format!("{cluster}-shared")
}

/// Returns the Service of the name servers.
#[must_use]
pub(crate) fn namesrv(cluster: &str) -> String {
    format!("{cluster}-namesrv")
}

/// Returns the ServiceAccount of the brokers.
#[must_use]
pub(crate) fn service_account(cluster: &str) -> String {
    format!("{cluster}-broker")
}
