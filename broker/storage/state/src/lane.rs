//! Lanes, from feature level 20 on: consumer groups that get the marked messages of a base group in its place.
//!
//! A marked message that is stored while its lane is open belongs to that lane. Every other message belongs to the base.
//!
//! Attributes of the base say which lanes it should have (`lane/settings.rs`). When this log applies a change of them, it
//! records the address of that command. The addresses have a table of their own, because the catalog overwrites
//! settings. A queue is in one log, so broker names need not agree on a moment.
//!
//! The record of a closed lane stays until [`crate::ClaimChange::EndLane`], whatever the attributes say. So a log that
//! was restored keeps the messages of a lane that has ended everywhere else.

pub mod settings;
mod share;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::BufMut;
use raftmq_remoting::{body::SubscriptionGroupConfig, name};

use self::settings::{LaneSettings, Mark, Phase};
pub use self::share::Share;
use crate::{
    KeyValues, State,
    checkpoint::parts::read_map,
    claim::Start,
    codec::{DecodeError, Reader, put_length, put_text},
    level::LEVEL_LANES,
    limits::GROUPS_MAX,
    output::{Output, Reject},
    topic::name_is_legal,
};

/// What this log has recorded of a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lane {
    pub group: String,
    pub base: String,
    pub mark: Mark,
    pub opened: Start,
    /// The address at which it was closed.
    pub closed: Option<u64>,
}

impl Lane {
    /// Returns the addresses at which it gets marked messages.
    pub fn span(&self) -> Range<u64> {
        self.opened.physical_offset..self.closed.unwrap_or(u64::MAX)
    }

    fn write(&self, out: &mut Vec<u8>) {
        for text in [&self.group, &self.base, &self.mark.stored()] {
            put_text(out, text);
        }
        self.opened.write(out);
        out.put_u64_le(self.span().end);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (group, base) = (reader.text()?.to_owned(), reader.text()?.to_owned());
        let illegal = DecodeError::IllegalValue {
            field: "mark of a lane",
            value: 0,
        };
        Ok(Self {
            group,
            base,
            mark: Mark::of_stored(reader.text()?).ok_or(illegal)?,
            opened: Start::read(reader)?,
            closed: Some(reader.u64()?).filter(|end| *end != u64::MAX),
        })
    }
}

/// The lanes of all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lanes {
    /// Sorted by name, and never empty. Each read of a base takes its list along.
    by_base: BTreeMap<String, Arc<[Lane]>>,
    /// The base of each of those lanes.
    bases: BTreeMap<String, String>,
    /// The groups whose settings name a base. One without a record has not begun here, or has ended.
    declared: BTreeSet<String>,
}

impl Lanes {
    /// Whether no group is or was a lane.
    pub fn is_empty(&self) -> bool {
        self.bases.is_empty() && self.declared.is_empty()
    }

    pub fn get(&self, lane: &str) -> Option<&Lane> {
        let of_base = self.of_base(self.bases.get(lane)?);
        of_base.iter().find(|one| one.group == lane)
    }

    pub fn of_base(&self, base: &str) -> &[Lane] {
        self.by_base.get(base).map_or(&[], |lanes| lanes)
    }

    /// Sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.bases.keys().filter_map(|lane| self.get(lane))
    }

    /// The groups whose settings name a base, sorted.
    pub fn declared(&self) -> impl Iterator<Item = &str> {
        self.declared.iter().map(String::as_str)
    }

    /// Whether a group is a lane that has ended, or has never been open under this broker name. It is owed nothing.
    pub fn is_void(&self, group: &str) -> bool {
        self.declared.contains(group) && !self.bases.contains_key(group)
    }

    pub fn is_closed(&self, lane: &str) -> bool {
        self.get(lane).is_some_and(|one| one.closed.is_some())
    }

    /// Returns the addresses at which a lane has messages of a topic; `None` for other groups, and for retries.
    pub fn span(&self, group: &str, topic: &str) -> Option<Range<u64>> {
        match self.get(group) {
            _ if is_exempt(topic) => None,
            Some(lane) => Some(lane.span()),
            None => self.is_void(group).then_some(0..0),
        }
    }

    fn put(&mut self, lane: Lane) {
        let others = self.of_base(&lane.base).iter();
        let mut all = Vec::from_iter(others.filter(|one| one.group != lane.group).cloned());
        let base = lane.base.clone();
        self.bases.insert(lane.group.clone(), base.clone());
        all.insert(all.partition_point(|one| one.group < lane.group), lane);
        self.by_base.insert(base, all.into());
    }

    fn remove(&mut self, lane: &str) {
        let Some(base) = self.bases.remove(lane) else {
            return;
        };
        let others = self.of_base(&base).iter().filter(|one| one.group != lane);
        match Arc::<[Lane]>::from_iter(others.cloned()) {
            others if others.is_empty() => self.by_base.remove(&base),
            others => self.by_base.insert(base, others),
        };
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_length(out, self.bases.len());
        self.iter().for_each(|lane| lane.write(out));
        put_length(out, self.declared.len());
        self.declared().for_each(|group| put_text(out, group));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let lane = |reader: &mut Reader<'_>| Lane::read(reader).map(|one| (one.group.clone(), one));
        let group = |reader: &mut Reader<'_>| Ok((reader.text()?.to_owned(), ()));
        let mut lanes = Self::default();
        for lane in read_map(reader, GROUPS_MAX, lane)?.into_values() {
            lanes.put(lane);
        }
        lanes.declared = read_map(reader, GROUPS_MAX, group)?.into_keys().collect();
        Ok(lanes)
    }
}

/// Retries and dead letters belong to the group that has them.
fn is_exempt(topic: &str) -> bool {
    name::is_retry_topic(topic) || name::is_dlq_topic(topic)
}

impl State {
    /// Returns the existing topics that a base has consumed under any broker name, or subscribes to. Its lanes are owed
    /// them. Some may come twice.
    pub fn topics_of_base(&self, base: &str) -> Vec<String> {
        let prefix = format!("{base}@");
        let subscribed = (self.key_values).keys_with_prefix(KeyValues::SUBSCRIPTIONS, &prefix);
        let all = (self.offsets.topics_of_group(base))
            .chain(self.claims.adopted_topics(base))
            .chain(subscribed.map(|key| &key[prefix.len()..]));
        let owed = all.filter(|topic| !is_exempt(topic) && self.topic(topic).is_some());
        owed.map(str::to_owned).collect()
    }

    /// Returns a lane that has ended as one that was never open. Its canary may have sent retries back since.
    pub fn ended_lane(&self, group: &str) -> Option<Lane> {
        let base = LaneSettings(self.group(group)?).base()?;
        self.lanes.is_void(group).then(|| Lane {
            group: group.to_owned(),
            base: base.to_owned(),
            mark: Mark::default(),
            opened: Start::default(),
            closed: Some(0),
        })
    }

    /// Whether a group is a lane, or has some. Its offsets then also count the messages of the others.
    pub fn shares_topics(&self, group: &str) -> bool {
        self.lanes.get(group).is_some() || !self.lanes.of_base(group).is_empty()
    }

    /// Returns where a lane has opened, if it is owed this topic.
    pub(crate) fn start_of_lane(&self, group: &str, topic: &str) -> Option<Start> {
        let lane = self.lanes.get(group).filter(|_| !is_exempt(topic))?;
        let is_owed = self.offsets.in_topic(group, topic).is_some()
            || self
                .topics_of_base(&lane.base)
                .iter()
                .any(|one| one == topic);
        is_owed.then_some(lane.opened)
    }

    /// Makes the records follow the settings of a group, which a command at `at` has put.
    pub(crate) fn follow_lanes(&mut self, group: &str, at: Start) {
        let Some(config) = self
            .group(group)
            .filter(|_| self.level() >= LEVEL_LANES)
            .cloned()
        else {
            return;
        };
        let settings = LaneSettings(&config);
        match settings.base() {
            Some(_) => self.lanes.declared.insert(group.to_owned()),
            None => self.lanes.declared.remove(group),
        };
        for mut lane in self.lanes.of_base(group).to_vec() {
            let wanted = Some((Phase::Open, lane.mark.clone()));
            if lane.closed.is_none() && settings.lane(&lane.group) != wanted {
                lane.closed = Some(at.physical_offset);
                self.lanes.put(lane);
            }
        }
        for (lane, phase, mark) in settings.lanes() {
            let is_new = self.lanes.get(lane).is_none() && lane != group && name_is_legal(lane);
            if phase == Phase::Open && is_new && self.lanes.bases.len() < GROUPS_MAX {
                self.leave_topics(lane);
                self.lanes.put(Lane {
                    group: lane.to_owned(),
                    base: group.to_owned(),
                    mark,
                    opened: at,
                    closed: None,
                });
            }
        }
    }

    /// A broker name below the level has stored the settings of lanes from the catalog without following them.
    pub(crate) fn follow_all_lanes(&mut self, at: Start) {
        let concerned = self
            .groups
            .iter()
            .filter(|group| LaneSettings(group).has_any());
        for group in Vec::from_iter(concerned.map(|group| group.group_name.clone())) {
            self.follow_lanes(&group, at);
        }
    }

    /// Forgets where a group is in all topics but those of its retries.
    fn leave_topics(&mut self, group: &str) {
        let topics = self.offsets.topics_of_group(group);
        let topics = topics.chain(self.claims.adopted_topics(group));
        for topic in Vec::from_iter(topics.filter(|one| !is_exempt(one)).map(str::to_owned)) {
            // Only the offsets in lite topics stay, and a lane has none.
            let _ = self.leave(group, &topic);
        }
    }

    /// Drops the record of a lane that was closed at this address. The lane opens again at `at` if a base wants that by
    /// now. Otherwise it is paused.
    pub(crate) fn end_lane(
        &mut self,
        (lane, closed): (&str, u64),
        at: Start,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let record = self
            .lanes
            .get(lane)
            .filter(|one| one.closed == Some(closed));
        let base = record.ok_or(Reject::StaleDelivery)?.base.clone();
        self.lanes.remove(lane);
        self.leave_topics(lane);
        self.follow_all_lanes(at);
        if self.lanes.get(lane).is_none() {
            self.pause_lane((lane, &base), at.time_ms, out);
        }
        Ok(())
    }

    fn pause_lane(&mut self, (lane, base): (&str, &str), now_ms: u64, out: &mut Output) {
        if let Some(config) = self.group(lane) {
            let mut config = SubscriptionGroupConfig::clone(config);
            config.consume_enable = false;
            let attribute = config.attributes.entry(settings::BASE.to_owned());
            attribute.or_insert_with(|| base.to_owned());
            // Only a new group can be rejected.
            let _ = self.groups.put(config, false, now_ms, out);
            self.lanes.declared.insert(lane.to_owned());
        }
    }

    /// Call it when a group has been deleted. The record of a lane stays while its base still names it.
    pub(crate) fn forget_lanes_of(&mut self, group: &str, now_ms: u64, out: &mut Output) {
        self.lanes.declared.remove(group);
        let base = self
            .lanes
            .get(group)
            .and_then(|lane| self.group(&lane.base));
        if base.is_none_or(|base| LaneSettings(base).lane(group).is_none()) {
            self.lanes.remove(group);
        }
        for lane in self.lanes.of_base(group).to_vec() {
            self.lanes.remove(&lane.group);
            self.pause_lane((&lane.group, group), now_ms, out);
        }
    }
}
