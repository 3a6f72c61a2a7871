//! Encodes snapshots for a node that is behind, and decodes them there.

use std::io;

use bytes::Bytes;
use raftmq_store::{LogId as StoreLogId, StoreError, checkpoint::Checkpoint};

use super::stored_membership;
use crate::{
    checkpoint::{self, MembershipRecord, Restored},
    host::end_process,
    raft::{
        log_store::storage_error,
        repair_peers::blocking,
        types::{Snapshot, SnapshotMeta, log_id},
    },
};

/// Log id, membership and bytes of a snapshot.
type Pieces = (StoreLogId, MembershipRecord, Bytes);

pub(super) fn pieces_of(checkpoint: &Checkpoint) -> Result<Pieces, StoreError> {
    let membership = checkpoint::membership_of(checkpoint)?;
    Ok((checkpoint.id, membership, checkpoint.encode()))
}

pub(super) fn snapshot_of((id, membership, bytes): Pieces) -> Result<Snapshot, io::Error> {
    Ok(Snapshot {
        meta: meta_of(id, &membership)?,
        snapshot: SnapshotData::from(bytes),
    })
}

/// Returns the description of the snapshot that decoded to `restored`.
pub(crate) fn snapshot_meta(restored: &Restored) -> Result<SnapshotMeta, io::Error> {
    meta_of(restored.id, &restored.membership)
}

fn meta_of(id: StoreLogId, membership: &MembershipRecord) -> Result<SnapshotMeta, io::Error> {
    Ok(SnapshotMeta {
        last_log_id: Some(log_id(id)),
        last_membership: stored_membership(membership)?,
    })
}

/// Decodes a snapshot from a leader, away from Raft's thread.
pub(crate) async fn receive_snapshot(bytes: Bytes) -> Result<Snapshot, io::Error> {
    let received = blocking(move || Ok((bytes.clone(), decode_snapshot(bytes)?))).await;
    if let Err(error @ StoreError::LaterRelease { .. }) = &received {
        // As when such an entry is applied. Otherwise the leader would send the snapshot again and again.
        tracing::error!(%error, "this release cannot continue in its group; the process ends");
        end_process("the snapshot of the leader needs a later release");
    }
    let (bytes, decoded) = received.map_err(storage_error)?;
    Ok(Snapshot {
        meta: snapshot_meta(&decoded.restored)?,
        snapshot: SnapshotData {
            bytes,
            decoded: Some(Box::new(decoded)),
        },
    })
}

pub(super) fn decode_snapshot(bytes: Bytes) -> Result<Decoded, StoreError> {
    let checkpoint = Checkpoint::decode(bytes)?;
    let restored = checkpoint::restore(&checkpoint)?;
    Ok(Decoded {
        checkpoint,
        restored,
    })
}

/// A snapshot as Raft passes it on. One from a peer is decoded on arrival, to learn its log id, and
/// not again when it is installed.
#[derive(Debug)]
pub(crate) struct SnapshotData {
    /// The encoded checkpoint.
    pub bytes: Bytes,
    pub decoded: Option<Box<Decoded>>,
}

impl From<Bytes> for SnapshotData {
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            decoded: None,
        }
    }
}

/// A checkpoint and its decoded content.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub checkpoint: Checkpoint,
    pub restored: Restored,
}
