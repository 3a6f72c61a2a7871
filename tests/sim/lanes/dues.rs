//! The oracle for one application: whose each message is, and who has got it.
//!
//! Clients do not see the addresses at which a lane opens and closes. They know between which moments that has happened, and
//! between which a message was stored. A message whose moments overlap those of a change may belong to either side, but
//! only to one.

use std::collections::{BTreeMap, BTreeSet};

use super::app::MARKS;
use crate::sim::history::MessageId;
use crate::sim::names::world::Queue;

/// A moment that has not come yet. All moments are in ms.
const NEVER: u64 = u64::MAX;

/// A queue, and an offset there.
pub(super) type Place = (Queue, u64);

/// One opening of a lane. Each change has the moment of its first request, and that of the last broker name's answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub opening: u64,
    pub opened: u64,
    pub closing: u64,
    pub closed: u64,
    pub removing: u64,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    /// The lane whose mark it has.
    mark: Option<usize>,
    sent: u64,
    is_acknowledged: bool,
    /// It was in its topic by then.
    stored: Option<u64>,
    /// Where it is in its topic.
    place: Option<Place>,
    /// Whether the base has seen it in its topic, and whether anywhere.
    in_topic_of_base: bool,
    at_base: bool,
    at_lanes: BTreeSet<usize>,
    /// Whether an application has processed it, or it is among the dead letters of the base.
    is_settled: bool,
    /// How often a canary has tried to send it back. Each attempt may have made a copy.
    sent_back: usize,
    /// When a broker confirmed that a canary is done with it.
    finished: Option<u64>,
    /// The copies that a hand-over has stored: whether among the dead letters, and where.
    handed: BTreeSet<(bool, Place)>,
}

#[derive(Debug, Default)]
pub(super) struct Dues {
    messages: BTreeMap<MessageId, Message>,
    rounds: [Vec<Round>; MARKS.len()],
}

impl Dues {
    pub(super) fn begin_round(&mut self, lane: usize, opening: u64) {
        self.rounds[lane].push(Round {
            opening,
            opened: NEVER,
            closing: NEVER,
            closed: NEVER,
            removing: NEVER,
        });
    }

    pub(super) fn round(&mut self, lane: usize) -> &mut Round {
        self.rounds[lane].last_mut().expect("a round has begun")
    }

    fn message(&mut self, id: MessageId) -> &mut Message {
        self.messages.get_mut(&id).expect("somebody has sent it")
    }

    pub(super) fn note_sent(&mut self, id: MessageId, mark: Option<usize>, sent: u64) {
        let message = Message {
            mark,
            sent,
            ..Message::default()
        };
        self.messages.insert(id, message);
    }

    /// A delayed message has no place yet.
    pub(super) fn note_acknowledged(&mut self, id: MessageId, place: Option<Place>, now: u64) {
        self.message(id).is_acknowledged = true;
        self.note_stored(id, place, now);
    }

    fn note_stored(&mut self, id: MessageId, place: Option<Place>, now: u64) {
        let message = self.message(id);
        message.place = message.place.or(place);
        message.stored = message.stored.or(place.map(|_| now));
    }

    /// A lane, or else the base, has got a message. A retry has no place.
    pub(super) fn note_seen(
        &mut self,
        id: MessageId,
        lane: Option<usize>,
        place: Option<Place>,
        now: u64,
    ) {
        self.note_stored(id, place, now);
        let message = self.message(id);
        message.at_lanes.extend(lane);
        message.at_base |= lane.is_none();
        message.in_topic_of_base |= lane.is_none() && place.is_some();
    }

    pub(super) fn note_processed(&mut self, id: MessageId) {
        self.message(id).is_settled = true;
    }

    pub(super) fn note_sent_back(&mut self, id: MessageId) {
        self.message(id).sent_back += 1;
    }

    pub(super) fn note_finished(&mut self, id: MessageId, now: u64) {
        self.message(id).finished.get_or_insert(now);
    }

    /// Returns whether the copy is new.
    pub(super) fn note_handed(&mut self, id: MessageId, is_dead: bool, place: Place) -> bool {
        let message = self.message(id);
        message.is_settled |= is_dead;
        message.handed.insert((is_dead, place))
    }

    /// Returns an acknowledged message that nobody has processed, in words.
    pub(super) fn missing(&self) -> Option<String> {
        let mut all = self.messages.iter();
        let (id, message) = all.find(|(_, one)| one.is_acknowledged && !one.is_settled)?;
        Some(self.describe("L1: nobody has processed", *id, message))
    }

    fn describe(&self, rule: &str, id: MessageId, message: &Message) -> String {
        let rounds = message.mark.map_or(&[][..], |lane| &self.rounds[lane]);
        let near = rounds.partition_point(|round| round.opening <= message.sent);
        let near = &rounds[near.saturating_sub(1)..rounds.len().min(near + 1)];
        format!("{rule} message {id}: {message:?}, near {near:?}")
    }

    /// Returns between which moments each message with a place was stored. Those around it in its queue narrow that.
    fn times(&self) -> BTreeMap<MessageId, (u64, u64)> {
        let mut queues = BTreeMap::<Queue, BTreeMap<u64, MessageId>>::new();
        for (id, message) in &self.messages {
            if let Some((queue, offset)) = message.place {
                queues.entry(queue).or_default().insert(offset, *id);
            }
        }
        let mut times = BTreeMap::<MessageId, (u64, u64)>::new();
        for ids in queues.values() {
            let (mut from, mut until) = (0, NEVER);
            for id in ids.values() {
                from = from.max(self.messages[id].sent);
                times.entry(*id).or_default().0 = from;
            }
            for id in ids.values().rev() {
                until = until.min(self.messages[id].stored.unwrap_or(NEVER));
                times.entry(*id).or_default().1 = until;
            }
        }
        times
    }

    /// Returns the first message that has gone to the wrong group, in words. `is_calm`: no request has come late.
    pub(super) fn misled(&self, is_calm: bool) -> Option<String> {
        let times = self.times();
        self.messages.iter().find_map(|(id, message)| {
            let time = times.get(id).copied().unwrap_or((message.sent, NEVER));
            let rounds = message.mark.map_or(&[][..], |lane| &self.rounds[lane]);
            let rule = message.broken_rule(time, rounds, is_calm)?;
            Some(self.describe(rule, *id, message))
        })
    }
}

impl Message {
    fn broken_rule(
        &self,
        (from, until): (u64, u64),
        rounds: &[Round],
        is_calm: bool,
    ) -> Option<&'static str> {
        let is_handed = !self.handed.is_empty();
        let is_of_lane = is_handed || !self.at_lanes.is_empty();
        let is_of_base = self.in_topic_of_base || self.at_base && !is_handed;
        let is_within = |round: &Round| round.opened < from && until < round.closing;
        let touches = |round: &&Round| round.opening <= until && from <= round.closed;
        let touched = Vec::from_iter(rounds.iter().filter(touches));
        let removing = touched.iter().map(|round| round.removing).min();
        let was_finished =
            self.sent_back == 0 && self.finished.is_some_and(|at| Some(at) < removing);
        let rules = [
            (
                self.at_lanes.iter().any(|lane| Some(*lane) != self.mark),
                "L2: a lane has got, without its mark,",
            ),
            (is_of_lane && is_of_base, "L3: both base and lane own"),
            (
                is_of_base && rounds.iter().any(is_within),
                "L4: the base has got, from the time of a lane,",
            ),
            (
                is_of_lane && touched.is_empty(),
                "L5: a lane owns, from outside of its time,",
            ),
            (
                is_handed && removing == Some(NEVER),
                "L6: without a removal, the base was handed",
            ),
            (
                self.handed.len() > 1 + self.sent_back,
                "L6: the base was handed too many copies of",
            ),
            (
                is_handed && is_calm && was_finished,
                "L6: the base was handed the finished",
            ),
        ];
        let (_, rule) = rules.into_iter().find(|(is_broken, _)| *is_broken)?;
        Some(rule)
    }
}
