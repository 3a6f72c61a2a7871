//! Checks the requests that open and close lanes.

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{body::LaneChange, name};
use raftmq_state::lane::settings::{LaneSettings, Mark};

use super::MetadataService;

/// Opens, closes or stops a lane. That needs the right to change both its group and its base.
#[derive(Debug)]
pub struct ChangeLane(pub LaneChange);

impl Operation for ChangeLane {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let base = match &self.0 {
            LaneChange::Open { base, .. } => Some(base.as_str()),
            _ => None,
        };
        let groups = base.into_iter().chain([self.0.lane()]);
        groups.map(|group| Permission::group(Action::Create, group))
    }
}

impl MetadataService {
    /// Returns once this broker name has applied the change.
    pub async fn change_lane(&self, asked: Authorized<'_, ChangeLane>) -> Result<(), Error> {
        let (invalid, lane) = (
            |text| Error::new(Cause::InvalidArgument, text),
            asked.0.lane(),
        );
        name::check_group(lane).map_err(|error| invalid(error.to_string()))?;
        if let LaneChange::Open {
            base,
            property,
            value,
            force,
            ..
        } = &asked.0
        {
            name::check_group(base).map_err(|error| invalid(error.to_string()))?;
            let mark = Mark::new(property, value)
                .ok_or_else(|| invalid(format!("a mark is {}", Mark::RULE)))?;
            return self.catalog.open_lane((base, lane), &mark, *force).await;
        }
        let group = self.node.group(lane);
        let base = group
            .as_deref()
            .and_then(|group| LaneSettings(group).base());
        let base = base
            .ok_or_else(|| Error::new(Cause::GroupNotFound, format!("there is no lane {lane}")))?;
        asked
            .caller()
            .require(Permission::group(Action::Create, base))?;
        let is_paused = matches!(asked.0, LaneChange::Stop { .. });
        self.catalog.close_lane(lane, is_paused).await
    }
}
