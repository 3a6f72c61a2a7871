//! The gRPC interface of a RaftMQ process, generated from `proto/` at build
//! time: message types, client and server of `raftmq.admin.v1`.
//!
//! The protobuf files are the source of truth and carry the documentation of
//! every field. This crate holds no logic: the broker implements the server,
//! the operator and the tests use the client.

/// The services of RaftMQ itself.
pub mod raftmq {
    /// Administration of one broker group.
    pub mod admin {
        /// Version 1 of the administration service: status stream, leader
        /// transfer, membership changes, topics and subscription groups.
        #[allow(
            unreachable_pub,
            unused_qualifications,
            missing_debug_implementations,
            clippy::all,
            clippy::pedantic,
            clippy::restriction,
            clippy::nursery,
            reason = "generated code; the lints are for code written by hand"
        )]
        pub mod v1 {
            tonic::include_proto!("raftmq.admin.v1");
        }
    }
}

pub use raftmq::admin::v1 as admin;

/// Leaves out the secrets.
impl std::fmt::Debug for admin::User {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("User")
            .field("name", &self.name)
            .field("super_user", &self.super_user)
            .field("disabled", &self.disabled)
            .field("owner", &self.owner)
            .field("policies", &self.policies)
            .finish_non_exhaustive()
    }
}

/// Metadata key of the refusal by a broker that cannot check users yet. Its value is a `NodeStatus` with only the names of
/// the cluster and the group, the node id, the incarnation and the Raft address.
const IDENTITY_KEY: &str = "raftmq-identity-bin";

/// Adds the identity of a broker to its refusal.
pub fn attach_identity(refusal: &mut tonic::Status, identity: &admin::NodeStatus) {
    let value =
        tonic::metadata::MetadataValue::from_bytes(&prost::Message::encode_to_vec(identity));
    refusal.metadata_mut().insert_bin(IDENTITY_KEY, value);
}

/// Returns the identity of the broker that has refused, if it tells.
#[must_use]
pub fn identity_in(refusal: &tonic::Status) -> Option<admin::NodeStatus> {
    let bytes = refusal.metadata().get_bin(IDENTITY_KEY)?.to_bytes().ok()?;
    prost::Message::decode(bytes).ok()
}
