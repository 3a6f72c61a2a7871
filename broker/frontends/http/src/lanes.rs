//! The gRPC service `Lanes`. It calls the same service as `raftmq lane`.

use raftmq_api::admin::{self, LanePhase, lanes_server::Lanes};
use raftmq_catalog::metadata::LaneView;
use raftmq_remoting::{body::LaneChange, name};
use tonic::{Request, Response, Status};

use super::{
    service::{finish, ops_for, to_grpc_status},
    topics::check,
};

/// Serves `raftmq.admin.v1.Lanes`.
pub(super) struct LaneCalls;

#[tonic::async_trait]
impl Lanes for LaneCalls {
    async fn get_lane(
        &self,
        request: Request<admin::GetLaneRequest>,
    ) -> Result<Response<admin::GetLaneResponse>, Status> {
        let (ops, group) = (ops_for(&request)?, request.into_inner().group);
        let view = ops.view_lane(&group).await;
        let view = view.map_err(|error| to_grpc_status(&error))?;
        Ok(Response::new(to_message(view)))
    }

    async fn open_lane(
        &self,
        request: Request<admin::OpenLaneRequest>,
    ) -> Result<Response<admin::OpenLaneResponse>, Status> {
        let (ops, asked) = (ops_for(&request)?, request.into_inner());
        let definition = asked.definition.unwrap_or_default();
        check(name::check_group(&asked.lane).and(name::check_group(&definition.base)))?;
        tracing::info!(
            lane = asked.lane,
            base = definition.base,
            "open lane: asked"
        );
        let change = LaneChange::Open {
            base: definition.base,
            lane: asked.lane,
            property: definition.property,
            value: definition.value,
            force: asked.force,
        };
        finish("open lane", ops.change_lane(change)).await?;
        Ok(Response::new(admin::OpenLaneResponse {}))
    }

    async fn close_lane(
        &self,
        request: Request<admin::CloseLaneRequest>,
    ) -> Result<Response<admin::CloseLaneResponse>, Status> {
        let (ops, lane) = (ops_for(&request)?, request.into_inner().lane);
        check(name::check_group(&lane))?;
        tracing::info!(lane, "close lane: asked");
        finish("close lane", ops.change_lane(LaneChange::Close { lane })).await?;
        Ok(Response::new(admin::CloseLaneResponse {}))
    }
}

fn to_message(view: LaneView) -> admin::GetLaneResponse {
    let phase = match view.open {
        Some(_) => LanePhase::Open,
        None if view.is_closed => LanePhase::Closed,
        None if view.has_ended => LanePhase::Ended,
        None => LanePhase::Unspecified,
    };
    admin::GetLaneResponse {
        is_supported: view.is_supported,
        phase: phase.into(),
        definition: view.open.map(|lane| admin::LaneDefinition {
            base: lane.base,
            property: lane.mark.property,
            value: lane.mark.value,
        }),
        lanes: view.lanes.into_iter().collect(),
    }
}
