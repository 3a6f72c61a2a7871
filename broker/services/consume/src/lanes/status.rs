//! Lists the lanes of this broker name, and counts their messages by reading them.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::Error,
};
use raftmq_produce::dead_letters;
use raftmq_remoting::{
    body::{LaneList, LaneStatus},
    name,
};
use raftmq_replica::lag::lanes::base_behind;
use raftmq_state::{
    State,
    lane::{Lane, settings::LaneSettings},
};
use tokio::time::Instant;

use super::{LaneService, hand_over::BaseFilters};

/// One request reads for this long, and estimates the rest. Tools wait 3 s for an answer.
const READ_TIME: Duration = Duration::from_secs(1);

/// Lists one lane, or all that the caller may see.
#[derive(Debug)]
pub struct ListLanes<'a> {
    pub lane: Option<&'a str>,
}

fn to_see(group: &str) -> Permission<'_> {
    Permission::group(Action::Get, group).or(&[Action::Create])
}

impl Operation for ListLanes<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [self
            .lane
            .map_or(Permission::group(Action::List, "*"), to_see)]
    }
}

/// Returns a lane that was never open under this broker name, if its base still names it.
fn without_record(state: &State, lane: &str) -> Option<LaneStatus> {
    let (group, mut status) = (state.group(lane)?, LaneStatus::default());
    let base = LaneSettings(group).base()?;
    let (_, mark) = LaneSettings(state.group(base)?).lane(lane)?;
    (status.lane, status.base) = (lane.to_owned(), base.to_owned());
    (status.mark, status.is_paused) = (mark.to_string(), !group.consume_enable);
    Some(status)
}

impl LaneService {
    pub async fn list(&self, asked: Authorized<'_, ListLanes<'_>>) -> Result<LaneList, Error> {
        let is_shown = |lane: &str| {
            asked.lane.is_none_or(|only| only == lane) && asked.caller().may(to_see(lane))
        };
        let mut list = LaneList::default();
        let mut recorded = {
            let state = self.node.machine.state();
            for group in state
                .lanes
                .declared()
                .filter(|group| state.lanes.is_void(group))
            {
                match without_record(&state, group) {
                    Some(status) => list.lanes.push(status),
                    None => list.ended.push(group.to_owned()),
                }
            }
            Vec::from_iter(state.lanes.iter().cloned())
        };
        list.lanes.retain(|one| is_shown(&one.lane));
        list.ended.retain(|lane| is_shown(lane));
        recorded.retain(|lane| is_shown(&lane.group));
        if let [lane] = &recorded[..] {
            self.hear_of_members(lane).await;
        }
        let deadline = Instant::now() + READ_TIME;
        for lane in recorded {
            list.lanes.push(self.status(&lane, deadline).await?);
        }
        Ok(list)
    }

    async fn status(&self, lane: &Lane, deadline: Instant) -> Result<LaneStatus, Error> {
        let (node, mut status) = (&self.node, LaneStatus::default());
        (status.lane, status.base) = (lane.group.clone(), lane.base.clone());
        (status.mark, status.is_open) = (lane.mark.to_string(), lane.closed.is_none());
        status.is_paused = node
            .group(&lane.group)
            .is_some_and(|one| !one.consume_enable);
        status.opened_ms = Some(lane.opened.time_ms);
        status.members = self.clients.consumers_of(&lane.group).await;
        let over_grpc = self.clients.sessions().grpc_consumer_ids(&lane.group);
        status.members.extend(over_grpc);
        self.count(lane, deadline, &mut status).await?;
        let (machine, lane) = (Arc::clone(&node.machine), lane.clone());
        let rest = move || {
            let behind = lane.closed.map(|_| base_behind(&machine, &lane));
            (
                dead_letters::waiting(&machine, &lane.group),
                behind.unwrap_or_default(),
            )
        };
        (status.dead_letters, status.base_behind) = node.cold_reads.run(rest).await?;
        Ok(status)
    }

    async fn count(
        &self,
        lane: &Lane,
        deadline: Instant,
        status: &mut LaneStatus,
    ) -> Result<(), Error> {
        let (backlog, mut filters) = (self.backlog(lane).await?, BaseFilters::new(self, lane));
        status.pending = backlog.popped + backlog.delayed;
        if status.pending > 0 {
            status.obstacle = filters.check_retries().err().map(|error| error.text);
        }
        (status.messages, status.unwanted) = (backlog.skipped, backlog.skipped);
        for unread in backlog.unread {
            let (mut next, mut count) = (unread.offsets.start, 0);
            while next < unread.offsets.end && Instant::now() < deadline {
                let Some(found) = self.read(lane, &unread, next).await? else {
                    break;
                };
                (next, count) = (found.next, count + found.messages as u64);
                match filters.wanted(&found) {
                    Ok(wanted) => status.unwanted += (found.messages - wanted.len()) as u64,
                    Err(error) => status.obstacle = Some(error.text),
                }
                tokio::task::yield_now().await;
            }
            let rest = unread.offsets.end.saturating_sub(next);
            match name::is_retry_topic(&unread.topic) {
                true => status.retries += count + rest,
                false => {
                    status.messages += count + rest;
                    status.is_estimate |= rest > 0;
                }
            }
        }
        Ok(())
    }
}
