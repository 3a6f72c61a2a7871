//! Reads, opens and closes lanes at the leader of a Raft group.

use raftmq_api::admin::{self, lanes_client::LanesClient};

pub(crate) use raftmq_api::admin::LaneDefinition;

use super::topics::Leader;
use super::transport::Transport;
use super::{ANSWER_BYTES_MAX, BrokerError};

/// Where a consumer group is in the life of a lane.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// It is an ordinary group, or does not exist.
    #[default]
    NoLane,
    Open(LaneDefinition),
    Closed,
    Ended,
}

/// What a consumer group has to do with lanes under one broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LaneView {
    /// Whether the brokers have the release and the feature level for lanes, and for groups that expire.
    pub(crate) is_supported: bool,
    pub(crate) phase: Phase,
    /// Its own lanes that have not ended.
    pub(crate) lanes: Vec<String>,
}

impl Leader {
    fn lanes(&self) -> LanesClient<Transport> {
        LanesClient::new(self.transport.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(crate) async fn lane(&self, group: &str) -> Result<LaneView, BrokerError> {
        let request = admin::GetLaneRequest {
            group: group.to_owned(),
        };
        let answer = match self.answer(self.lanes().get_lane(request)).await {
            Err(BrokerError::TooOld { .. }) => return Ok(LaneView::default()),
            answer => answer?,
        };
        Ok(LaneView {
            is_supported: answer.is_supported,
            phase: match answer.phase() {
                admin::LanePhase::Unspecified => Phase::NoLane,
                admin::LanePhase::Open => Phase::Open(answer.definition.unwrap_or_default()),
                admin::LanePhase::Closed => Phase::Closed,
                admin::LanePhase::Ended => Phase::Ended,
            },
            lanes: answer.lanes,
        })
    }

    /// Opens a lane. Without `force`, the brokers refuse that for a group that has consumed as an ordinary one, which would lose its backlog.
    pub(crate) async fn open_lane(
        &self,
        lane: &str,
        definition: LaneDefinition,
        force: bool,
    ) -> Result<(), BrokerError> {
        let request = admin::OpenLaneRequest {
            lane: lane.to_owned(),
            definition: Some(definition),
            force,
        };
        self.answer(self.lanes().open_lane(request)).await.map(drop)
    }

    pub(crate) async fn close_lane(&self, lane: &str) -> Result<(), BrokerError> {
        let request = admin::CloseLaneRequest {
            lane: lane.to_owned(),
        };
        let closed = self.answer(self.lanes().close_lane(request)).await;
        closed.map(drop)
    }
}
