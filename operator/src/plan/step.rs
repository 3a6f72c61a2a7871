//! The actions that a plan may take besides writing objects.

use std::net::IpAddr;

use crate::brokers::Change;
use crate::build::ClaimSettings;
use crate::crd::BootstrapMember;
use crate::names::GroupId;

use super::removal::Leftover;

/// Name of [`Step::ResizePod`].
pub(super) const RESIZE: &str = "resize_pod";

/// An action that is more than writing an object. Each names the state that it was based on, so that it has no effect
/// if that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask the leader to change its group.
    Change {
        group: GroupId,
        /// The leader's pod.
        leader: String,
        ip: IpAddr,
        /// What is asked for.
        change: Change,
    },
    /// Evict a pod, as a node drain does. Its StatefulSet recreates it from the newest template.
    Evict {
        group: GroupId,
        pod: String,
        uid: String,
    },
    /// Delete a pod without regard to the disruption budget: that of a removed member, or one that is not ready.
    DeletePod {
        group: GroupId,
        pod: String,
        uid: String,
        /// Whether to delete it without waiting for its node.
        force: bool,
    },
    /// Resize the containers of a running pod in place. May be repeated.
    ResizePod {
        group: GroupId,
        pod: String,
        uid: String,
        /// All resources, as JSON by container.
        resources: String,
        /// The revision of its StatefulSet that the pod corresponds to afterwards.
        revision: String,
    },
    /// Mark the pod of a member for replacement, as a person would.
    Replace {
        group: GroupId,
        pod: String,
        uid: String,
    },
    /// Delete the claim with the data of a former member.
    DeleteClaim {
        group: GroupId,
        /// The pod that the claim belongs to.
        pod: String,
        uid: String,
    },
    /// Request a larger volume.
    GrowClaim {
        group: GroupId,
        /// The pod that the claim belongs to.
        pod: String,
        /// The version of the claim that was read.
        resource_version: String,
        /// The new size.
        size: String,
    },
    /// Give a claim the labels of its group. May be repeated.
    LabelClaim {
        group: GroupId,
        /// The pod that the claim belongs to.
        pod: String,
    },
    /// Make the RaftCluster an owner of a claim, or stop it from being one.
    OwnClaim {
        group: GroupId,
        /// The pod that the claim belongs to.
        pod: String,
        /// The version of the claim that was read, and the new list of owners as JSON.
        owners: (String, String),
        /// Whether the RaftCluster is among them.
        is_owned: bool,
    },
    /// Keep a StatefulSet from deleting the claims of pods that are scaled in. May be repeated.
    RetainClaims { group: GroupId },
    /// Delete the StatefulSet but not its pods, so that the next pass recreates it.
    RemakeSet {
        group: GroupId,
        uid: String,
        /// Size in the claim template of the new one.
        size: String,
    },
    /// The same, for a claim template that differs in more than a larger size.
    ChangeClaimTemplate {
        group: GroupId,
        uid: String,
        /// Size and settings of the new template.
        template: (String, ClaimSettings),
    },
    /// Change the labels and annotations of a claim. May be repeated.
    AnnotateClaim {
        group: GroupId,
        /// The pod that the claim belongs to.
        pod: String,
        /// A merge patch of its metadata.
        patch: serde_json::Value,
    },
    /// Set or remove the label of a spare. May be repeated.
    LabelSpare {
        group: GroupId,
        pod: String,
        is_spare: bool,
    },
    /// Offer the name server of a pod to clients, or stop that. May be repeated.
    LabelLookups {
        group: GroupId,
        pod: String,
        takes: bool,
    },
    /// Delete a ConfigMap that no pod uses any more.
    DeleteConfig {
        group: GroupId,
        name: String,
        uid: String,
    },
    /// Remove the last addresses from the slices that lead clients to brokers: other pods may get these addresses
    /// later.
    Withdraw {
        group: GroupId,
        /// Name and version of each slice that was read.
        slices: Vec<(String, String)>,
    },
    /// Reset the term of the last published leader, so that one of an earlier term can be published.
    ForgetTerm {
        group: GroupId,
        /// Name and version of the leader's slice that was read.
        slice: (String, String),
    },
    /// Delete the Service of an external listener that was removed from the specification.
    DeleteService {
        group: GroupId,
        name: String,
        uid: String,
    },
    /// Make the kubelet refresh the ConfigMap with the node ids in a pod. By itself, that takes up to a minute and a
    /// half.
    RefreshFiles {
        group: GroupId,
        pod: String,
        uid: String,
        /// Hash of that ConfigMap.
        files: String,
    },
    /// Make a slave the master of its group. May be repeated.
    Promote {
        group: GroupId,
        pod: String,
        ip: IpAddr,
        /// Required incarnation of its data folder.
        incarnation: String,
        /// Also promote it if its master does not answer, provided that its log ends here: a person has accepted what
        /// may be lost.
        accepted_end: Option<u64>,
    },
    /// Remove the annotation from a pod whose broker has become the master.
    ClearPromotion {
        group: GroupId,
        pod: String,
        uid: String,
    },
    /// Recreate the pod of a broker whose configuration file tells it to continue alone.
    Recover {
        group: GroupId,
        pod: String,
        uid: String,
    },
    /// Recreate the pod of a broker whose configuration file tells it to restore the group from an archive.
    Restore {
        group: GroupId,
        pod: String,
        uid: String,
    },
    /// Transfer the leadership to spread leaders over nodes. If the other broker cannot take over now, it may be asked
    /// again.
    BalanceLeaders {
        group: GroupId,
        /// Address of the leader.
        ip: IpAddr,
        /// Node id of the new leader.
        to: u64,
    },
    /// Delete the StatefulSet of a removed group together with its pods.
    EndGroup { group: GroupId, uid: String },
    /// Delete the other objects of a removed group, except for its volumes.
    DeleteObjects {
        group: GroupId,
        objects: Vec<Leftover>,
    },
    /// Form the group by asking one of its members. May be repeated.
    FormGroup {
        group: GroupId,
        /// The pod whose broker is asked.
        pod: String,
        ip: IpAddr,
        /// Required incarnation of its data folder.
        incarnation: String,
        /// The first voters, as recorded.
        members: Vec<BootstrapMember>,
    },
}

impl Step {
    /// Returns the group that the step is about.
    #[must_use]
    pub(crate) fn group(&self) -> &GroupId {
        match self {
            Self::Change { group, .. }
            | Self::Evict { group, .. }
            | Self::DeletePod { group, .. }
            | Self::ResizePod { group, .. }
            | Self::Replace { group, .. }
            | Self::DeleteClaim { group, .. }
            | Self::GrowClaim { group, .. }
            | Self::LabelClaim { group, .. }
            | Self::OwnClaim { group, .. }
            | Self::RetainClaims { group }
            | Self::RemakeSet { group, .. }
            | Self::ChangeClaimTemplate { group, .. }
            | Self::AnnotateClaim { group, .. }
            | Self::LabelSpare { group, .. }
            | Self::LabelLookups { group, .. }
            | Self::DeleteConfig { group, .. }
            | Self::Withdraw { group, .. }
            | Self::ForgetTerm { group, .. }
            | Self::DeleteService { group, .. }
            | Self::RefreshFiles { group, .. }
            | Self::Promote { group, .. }
            | Self::ClearPromotion { group, .. }
            | Self::Recover { group, .. }
            | Self::Restore { group, .. }
            | Self::BalanceLeaders { group, .. }
            | Self::EndGroup { group, .. }
            | Self::DeleteObjects { group, .. }
            | Self::FormGroup { group, .. } => group,
        }
    }

    /// Whether clients depend on the step, whatever the specification says.
    pub(super) fn serves_clients(&self) -> bool {
        matches!(
            self,
            Self::Promote { .. }
                | Self::ClearPromotion { .. }
                | Self::Recover { .. }
                | Self::Withdraw { .. }
                | Self::ForgetTerm { .. }
        )
    }

    /// Whether the step does nothing but keep volumes from being deleted.
    pub(super) fn protects_data(&self) -> bool {
        matches!(
            self,
            Self::OwnClaim {
                is_owned: false,
                ..
            } | Self::RetainClaims { .. }
        )
    }

    /// Returns the pod that the step stops.
    pub(crate) fn stopped_pod(&self) -> Option<&str> {
        match self {
            Self::Evict { pod, .. }
            | Self::DeletePod { pod, .. }
            | Self::Recover { pod, .. }
            | Self::Restore { pod, .. } => Some(pod),
            _ => None,
        }
    }

    /// Returns the pod or the members that the step is about, for the log.
    pub(crate) fn subject(&self) -> Option<String> {
        match self {
            Self::Change {
                change: Change::Voters { voters, .. },
                ..
            } => Some(raftmq_telemetry::health::node_names(voters)),
            Self::Change { leader: pod, .. }
            | Self::Evict { pod, .. }
            | Self::DeletePod { pod, .. }
            | Self::ResizePod { pod, .. }
            | Self::Replace { pod, .. }
            | Self::DeleteClaim { pod, .. }
            | Self::GrowClaim { pod, .. }
            | Self::LabelClaim { pod, .. }
            | Self::OwnClaim { pod, .. }
            | Self::AnnotateClaim { pod, .. }
            | Self::LabelSpare { pod, .. }
            | Self::LabelLookups { pod, .. }
            | Self::RefreshFiles { pod, .. }
            | Self::Promote { pod, .. }
            | Self::ClearPromotion { pod, .. }
            | Self::Recover { pod, .. }
            | Self::Restore { pod, .. }
            | Self::FormGroup { pod, .. } => Some(pod.clone()),
            _ => None,
        }
    }

    /// Returns the kind of step, as a label for metrics.
    #[must_use]
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::FormGroup { .. } => "form_group",
            Self::Change { change, .. } => match change {
                Change::AddLearner(_) => "add_learner",
                Change::RemoveLearner(_) => "remove_learner",
                Change::Voters { .. } => "change_voters",
                Change::Transfer(_) => "transfer_leader",
                Change::Drain(_) => "set_drain",
            },
            Self::Evict { .. } => "evict",
            Self::DeletePod { .. } => "delete_pod",
            Self::ResizePod { .. } => RESIZE,
            Self::Replace { .. } => "replace_member",
            Self::DeleteClaim { .. } => "delete_claim",
            Self::GrowClaim { .. } => "grow_claim",
            Self::LabelClaim { .. } => "label_claim",
            Self::OwnClaim { .. } => "own_claim",
            Self::RetainClaims { .. } => "retain_claims",
            Self::RemakeSet { .. } => "remake_set",
            Self::ChangeClaimTemplate { .. } => "change_claim_template",
            Self::AnnotateClaim { .. } => "annotate_claim",
            Self::LabelSpare { .. } => "label_spare",
            Self::LabelLookups { .. } => "label_lookups",
            Self::DeleteConfig { .. } => "delete_config",
            Self::Withdraw { .. } => "withdraw_addresses",
            Self::ForgetTerm { .. } => "forget_term",
            Self::DeleteService { .. } => "delete_service",
            Self::RefreshFiles { .. } => "refresh_files",
            Self::Promote { .. } => "promote",
            Self::ClearPromotion { .. } => "clear_promotion",
            Self::Recover { .. } => "recover",
            Self::Restore { .. } => "restore",
            Self::BalanceLeaders { .. } => "balance_leaders",
            Self::EndGroup { .. } => "end_group",
            Self::DeleteObjects { .. } => "delete_objects",
        }
    }
}
