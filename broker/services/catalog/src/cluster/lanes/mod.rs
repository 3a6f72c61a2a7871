//! Opens, closes and ends lanes. Their settings are attributes of groups, which the catalog spreads like any others.
//!
//! 1. **Open.** Every broker name must have the feature level, and must know no reason against it.
//! 2. **Closed.** The base keeps an attribute for the lane, so that nobody reopens or deletes it too early.
//! 3. **Ended.** The owner of the catalog asks all broker names each second. Once the lane has nothing left under any of
//!    them, and the base has passed the closing everywhere, it pauses the lane and removes that attribute. Each leader
//!    then drops its record, after a check of its own: a restored log may have messages of the lane again.
//!
//! A broker name without a catalog takes these steps by itself.

pub(crate) mod rules;

use std::{sync::Arc, time::Duration};

use raftmq_groups::clients::subscriptions::{beyond_base, of_ended_lanes};
use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::{Exchange, LaneStanding},
};
use raftmq_produce::dead_letters;
use raftmq_replica::lag::{
    self,
    lanes::{Backlog, base_behind, conflict},
};
use raftmq_state::{
    ClaimChange, Command, State,
    catalog::Kind,
    lane::{
        Lane,
        settings::{LaneSettings, Mark, Phase},
    },
    level::{LEVEL_LANES, LEVEL_OWED},
};
use raftmq_telemetry::advice::shell_word;
use tokio::time::sleep;

use self::rules::{Closing, Find, Group};
use super::{CatalogService, groups, records::Draft};

const END_INTERVAL: Duration = Duration::from_secs(1);

type Edit<'a> = &'a (dyn Fn(Find<'_>) -> Result<Vec<Group>, Error> + Send + Sync);

/// Returns the phase that the settings of a base give a lane.
fn phase_in(state: &State, base: &str, lane: &str) -> Option<Phase> {
    Some(LaneSettings(state.group(base)?).lane(lane)?.0)
}

impl CatalogService {
    /// Stores the groups that an edit returns: in the catalog if there is one, and otherwise under this broker name.
    pub(crate) async fn edit_groups(&self, edit: Edit<'_>) -> Result<(), Error> {
        let Some(_bypass) = self.bypass().await else {
            return self
                .change(&|draft: &mut Draft<'_>| groups::edit(draft, edit))
                .await
                .map(drop);
        };
        let _turn = self.group_edits.lock().await;
        let changed = {
            let state = self.node.machine.state();
            edit(&|name| state.group(name).map(|group| Group::clone(group)))?
        };
        for config in changed {
            self.node
                .propose(Command::PutGroup {
                    config,
                    only_if_absent: false,
                })
                .await?;
        }
        Ok(())
    }

    /// Fails unless every broker name can open the lane. `force` lets a group become one although it has consumed.
    pub(crate) async fn check_opening(
        &self,
        (base, lane): (&str, &str),
        force: bool,
    ) -> Result<(), Error> {
        self.node.require_level(LEVEL_LANES, "lanes need")?;
        if phase_in(&self.node.machine.state(), base, lane) == Some(Phase::Open) {
            return Ok(());
        }
        let asked = Exchange {
            lane: Some((base.to_owned(), lane.to_owned())),
            ..Exchange::default()
        };
        for (_, answer) in self.ask_all_names(asked, "lanes need").await? {
            let standing = answer.lane.unwrap_or_default();
            let ordinary = (standing.is_ordinary && !force).then(|| {
                // The two names may have been swapped, and then `--force` is bad advice.
                if self.node.group(base).is_none() {
                    return format!("there is no group {base}");
                }
                format!(
                    "group {lane} has consumed as an ordinary group. As a lane it would give up its backlog, and get only \
                     marked messages. Choose a new name, or open the lane with `raftmq lane open --force`"
                )
            });
            if let Some(text) = standing.obstacle.or(ordinary) {
                return Err(Error::new(Cause::Conflict, text));
            }
        }
        Ok(())
    }

    /// Returns once the lane is open under this broker name.
    pub(crate) async fn open_lane(
        &self,
        (base, lane): (&str, &str),
        mark: &Mark,
        force: bool,
    ) -> Result<(), Error> {
        let edit = |find: Find<'_>| rules::open(find, base, lane, mark);
        self.check_opening((base, lane), force).await?;
        self.edit_groups(&edit).await?;
        let state = self.node.machine.state();
        match state.lanes.get(lane) {
            Some(one) if one.closed.is_none() && one.base == base && one.mark == *mark => Ok(()),
            Some(_) => Err(Error::new(Cause::Conflict, rules::not_ended(lane))),
            None => Err(Error::new(
                Cause::Consensus,
                format!("{} has not applied the change yet", self.name),
            )),
        }
    }

    /// Fails if the base would pass messages that the canary of an open lane gets until now.
    pub(crate) async fn check_closing(&self, lane: &str) -> Result<(), Error> {
        let record = self.node.machine.state().lanes.get(lane).cloned();
        let Some(Lane { base, .. }) = record.filter(|one| one.closed.is_none()) else {
            return Ok(());
        };
        self.clients.exchange_filters().await;
        let Some((topic, filter)) = beyond_base(&self.node, self.clients.sessions(), (&base, lane))
        else {
            return Ok(());
        };
        let text = format!(
            "lane {lane} stays open: its canary subscribes to \"{filter}\" in topic {topic}, and group {base} may pass some \
             of those messages. Release the base first, or roll back with `raftmq lane remove {}`",
            shell_word(lane)
        );
        Err(Error::new(Cause::Conflict, text))
    }

    /// Fails if a group is a lane whose canary runs. Its next heartbeat would create an ordinary group.
    pub(crate) async fn check_no_canary(&self, group: &str) -> Result<(), Error> {
        let is_lane =
            (self.node.group(group)).is_some_and(|one| LaneSettings(&one).base().is_some());
        let runs = async || {
            self.clients.sessions().has_consumers(group)
                || !self.clients.consumers_of(group).await.is_empty()
        };
        if is_lane && runs().await {
            let text = format!(
                "group {group} was a lane, and its canary still runs. Stop that first, or it would get every message of its \
                 topics"
            );
            return Err(Error::new(Cause::Conflict, text));
        }
        Ok(())
    }

    /// Returns once the lane is closed under this broker name, and with `is_paused` also paused.
    pub(crate) async fn close_lane(&self, lane: &str, is_paused: bool) -> Result<(), Error> {
        let closing = match is_paused {
            false => self
                .check_closing(lane)
                .await
                .map(|()| Closing::Promotion)?,
            true if self.node.machine.level() < LEVEL_OWED => Closing::Pause,
            true => Closing::Removal,
        };
        self.edit_groups(&|find: Find<'_>| rules::close(find, lane, closing))
            .await?;
        match self.node.machine.state().lanes.get(lane) {
            Some(one) if one.closed.is_none() => Err(Error::new(
                Cause::Consensus,
                format!("{} has not applied the change yet", self.name),
            )),
            _ => Ok(()),
        }
    }

    /// Tells what this broker name knows for and against opening or ending a lane.
    pub(super) async fn lane_standing(
        &self,
        (base, lane): (&str, &str),
    ) -> Result<LaneStanding, Error> {
        let (machine, now_ms) = (&self.node.machine, self.node.clock.now_ms());
        let has_consumed = !lag::topics_of(machine, lane).is_empty();
        let (record, is_closed, conflict) = {
            let state = machine.state();
            let is_closed = phase_in(&state, base, lane) == Some(Phase::Closed);
            (
                state.lanes.get(lane).cloned(),
                is_closed,
                conflict(&state, base, now_ms),
            )
        };
        Ok(LaneStanding {
            is_ordinary: has_consumed && record.is_none(),
            is_finished: match &record {
                Some(record) if is_closed => self.is_finished(record).await?,
                _ => is_closed,
            },
            obstacle: match record {
                Some(record) if record.closed.is_some() => Some(rules::not_ended(lane)),
                Some(record) if record.base != base => {
                    Some(format!("group {lane} is a lane of group {}", record.base))
                }
                _ if self.has_late_retries(lane).await? => Some(format!(
                    "the last canary of lane {lane} has sent messages back after its end. They go to its base when they are \
                     due and the base runs; wait for that, or choose another name"
                )),
                _ => conflict,
            },
        })
    }

    async fn has_late_retries(&self, lane: &str) -> Result<bool, Error> {
        let Some(ended) = self.node.machine.state().ended_lane(lane) else {
            return Ok(false);
        };
        let machine = Arc::clone(&self.node.machine);
        let check = move || !Backlog::of(&machine, &ended).is_empty();
        Ok(self.node.cold_reads.run(check).await?)
    }

    /// Whether a lane is closed and has nothing left here, and its base has passed all its messages.
    async fn is_finished(&self, lane: &Lane) -> Result<bool, Error> {
        let (machine, lane) = (Arc::clone(&self.node.machine), lane.clone());
        let check = move || {
            lane.closed.is_some()
                && Backlog::of(&machine, &lane).is_empty()
                && dead_letters::waiting(&machine, &lane.group) == 0
                && base_behind(&machine, &lane).is_empty()
        };
        Ok(self.node.cold_reads.run(check).await?)
    }

    /// Ends lanes for as long as this node leads.
    pub(super) async fn run_lanes(&self) {
        loop {
            sleep(self.node.until_tick(END_INTERVAL)).await;
            let (closed, forgotten) = {
                let state = self.node.machine.state();
                let phase = |base: &str, lane: &str| phase_in(&state, base, lane);
                let closed = state.lanes.declared().filter_map(|lane| {
                    let base = LaneSettings(state.group(lane)?).base()?;
                    (phase(base, lane) == Some(Phase::Closed))
                        .then(|| (base.to_owned(), lane.to_owned()))
                });
                let is_forgotten = |one: &&Lane| {
                    one.closed.is_some() && phase(&one.base, &one.group) != Some(Phase::Closed)
                };
                (
                    Vec::from_iter(closed),
                    Vec::from_iter(state.lanes.iter().filter(is_forgotten).cloned()),
                )
            };
            // The next round tries again after any error.
            for (base, lane) in closed.iter().filter(|_| !self.is_on() || self.is_owner()) {
                let _ = self.end_if_finished((base, lane)).await;
            }
            for lane in forgotten {
                let _ = self.drop_if_finished(lane).await;
            }
            let outdated = of_ended_lanes(&self.node, self.clients.sessions());
            let _ = self.node.propose_all(outdated).await;
        }
    }

    async fn end_if_finished(&self, (base, lane): (&str, &str)) -> Result<(), Error> {
        if !self.lane_standing((base, lane)).await?.is_finished {
            return Ok(());
        }
        // A broker name that has missed the closing gets it with the question.
        let asked = Exchange {
            records: self.records_of(&[base, lane].map(|group| (Kind::Group, group.to_owned()))),
            applies: true,
            lane: Some((base.to_owned(), lane.to_owned())),
            ..Exchange::default()
        };
        let mut answers = self.ask_all_names(asked, "lanes need").await?.into_iter();
        if answers.all(|(_, answer)| answer.lane.is_some_and(|one| one.is_finished)) {
            self.edit_groups(&|find: Find<'_>| Ok(rules::end(find, base, lane)))
                .await?;
            tracing::info!(lane, base, "a lane has ended");
        }
        Ok(())
    }

    async fn drop_if_finished(&self, lane: Lane) -> Result<(), Error> {
        if self.is_finished(&lane).await? {
            let end = ClaimChange::EndLane {
                closed: lane.span().end,
                lane: lane.group,
            };
            self.node.propose(Command::Claim(end)).await?;
        }
        Ok(())
    }
}
