//! Draining in the admin service: converts between protobuf and the broker's types.

use std::time::Duration;

use raftmq_api::admin;
use raftmq_maintenance::membership::DrainStatus;
use tonic::Status;

use super::{admin::Admin, service::finish};

/// Default notice for producers: stock clients refresh routes every 30 s, and name servers learn of the drain
/// at once. Unit: ms.
const NOTICE_DEFAULT_MS: u32 = 40_000;
/// Maximum notice. Unit: ms.
const NOTICE_MAX_MS: u32 = 600_000;

pub(super) async fn set(
    ops: &Admin,
    request: admin::SetDrainRequest,
) -> Result<admin::SetDrainResponse, Status> {
    let admin::SetDrainRequest { drain, notice_ms } = request;
    tracing::info!(drain, notice_ms, "set drain: asked");
    let notice_ms = match notice_ms {
        0 => NOTICE_DEFAULT_MS,
        asked => asked.min(NOTICE_MAX_MS),
    };
    let notice = drain.then(|| Duration::from_millis(notice_ms.into()));
    finish("set drain", ops.set_drain(notice)).await?;
    Ok(admin::SetDrainResponse {})
}

pub(super) fn to_message(status: DrainStatus) -> admin::DrainStatus {
    admin::DrainStatus {
        closed: status.closed,
        drained: status.drained,
        waits_for: status.waits_for,
    }
}
