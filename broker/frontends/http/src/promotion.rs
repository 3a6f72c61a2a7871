//! Promotions in the admin service: converts between protobuf and the broker's types.

use raftmq_api::admin;
use tonic::Status;

use super::{
    admin::Admin,
    service::{finish, to_grpc_status},
};

pub(super) async fn look(ops: &Admin) -> Result<admin::GetPromotionResponse, Status> {
    let found = ops.promotion().await;
    let found = found.map_err(|error| to_grpc_status(&error))?;
    Ok(admin::GetPromotionResponse {
        master: found.master,
        hands_over: found.hands_over,
        log_end: found.log_end,
        acknowledged_end: found.acknowledged_end,
        missing_entries: found.missing_entries,
        silence_ms: u64::try_from(found.silence.as_millis()).unwrap_or(u64::MAX),
        newest_message_ms: found.newest_message_ms,
    })
}

pub(super) async fn promote(
    ops: &Admin,
    request: admin::PromoteRequest,
) -> Result<admin::PromoteResponse, Status> {
    let admin::PromoteRequest { without_master } = request;
    tracing::info!(without_master, "promote: asked");
    let restarts = finish("promote", ops.promote(without_master)).await?;
    Ok(admin::PromoteResponse { restarts })
}
