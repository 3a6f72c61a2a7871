//! Moves the messages that are still needed out of the segments that retention is about to purge.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use raftmq_host::process::blocking;
use raftmq_replica::{checkpoint::RollPoint, lag, machine::Machine};
use raftmq_state::{kept::PackedMessage, level::LEVEL_RETENTION, lite};
use raftmq_store::StoreError;
use tokio::time::{Instant, sleep, timeout};

use super::{
    expiry::Expiry,
    needs::{Need, survey},
    packing::{Move, Packer},
    sizes::estimate,
    triage::{
        MOVED_PERCENT_MAX, PRESSED_MOVED_PERCENT_MAX, Stake, given_up, is_at_risk, is_within,
    },
};
use crate::{
    error::{Cause, Error},
    node::Node,
    timers::Upcoming,
};

/// What a pack takes in the log besides its messages and the name of their topic. Unit: bytes.
const PACK_HEAD_BYTES: u64 = 128;
/// How long a member waits until it has applied the packs, and the interval at which it looks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(10);
/// How long moving may fail before a disk that takes no messages gives up owed ones.
const FAILING_MAX: Duration = Duration::from_secs(20);
/// How often the needs are checked again before one purge. They change while messages move.
const ROUNDS_MAX: usize = 4;
/// Most topics in a line of the log.
const NAMED_MAX: usize = 10;

/// How short of space the disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    None,
    /// Expired segments go at any hour.
    Short,
    /// Unexpired ones go too.
    Forced,
}

/// What has to be done before the next purge.
#[derive(Debug)]
struct Plan {
    until: RollPoint,
    moves: Vec<Move>,
    /// Whether some of those are promised.
    has_promised: bool,
    /// The topics that lose owed messages.
    losers: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Relocator {
    node: Arc<Node>,
    timers: Arc<Upcoming>,
    packer: Arc<Packer>,
    failing_since: Option<Instant>,
}

impl Relocator {
    pub(super) fn new(node: Arc<Node>, timers: Arc<Upcoming>, packer: Arc<Packer>) -> Self {
        Self {
            node,
            timers,
            packer,
            failing_since: None,
        }
    }

    /// Returns one of these roll points before which nothing is needed any more; `None` if the log has to stay for now.
    pub(super) async fn clear(
        &mut self,
        rolls: &[RollPoint],
        pressure: Pressure,
    ) -> Option<RollPoint> {
        if self.node.machine.level() < LEVEL_RETENTION {
            return rolls.last().copied();
        }
        let mut dispensable = None;
        let error = match self.try_to_clear(rolls, pressure, &mut dispensable).await {
            Ok(cleared) => {
                self.failing_since = None;
                return cleared;
            }
            Err(error) => error,
        };
        tracing::warn!(%error, "failed to move the needed messages out of the oldest segment");
        // Without a leader, nothing is written that would need the room.
        let has_leader = self.node.is_serving() || self.node.consensus.role_now().leader.is_some();
        self.failing_since = has_leader.then(|| self.failing_since.unwrap_or_else(Instant::now));
        let is_hopeless = matches!(error.cause, Cause::DiskFull | Cause::LimitReached)
            || self
                .failing_since
                .is_some_and(|since| since.elapsed() >= FAILING_MAX);
        let is_last_resort =
            is_hopeless && pressure == Pressure::Forced && !self.node.accepts_message(0);
        let (until, losers) = dispensable.filter(|_| is_last_resort)?;
        self.note_loss(&losers);
        Some(until)
    }

    /// `dispensable` gets a point before which nothing is promised, with the topics that have needed messages there.
    async fn try_to_clear(
        &self,
        mut rolls: &[RollPoint],
        pressure: Pressure,
        dispensable: &mut Option<(RollPoint, Vec<String>)>,
    ) -> Result<Option<RollPoint>, Error> {
        for _ in 0..ROUNDS_MAX {
            let (expiry, timers) = (Expiry::of(&self.node).await?, Arc::clone(&self.timers));
            let ahead = rolls.to_vec();
            let Some(plan) = off_thread(move || plan(&expiry, &timers, &ahead, pressure)).await?
            else {
                return Ok(None);
            };
            if !plan.moves.is_empty() {
                let topics = plan
                    .moves
                    .iter()
                    .map(|one| topic_of(one).to_owned())
                    .chain(plan.losers.clone());
                *dispensable = (!plan.has_promised).then(|| (plan.until, topics.collect()));
                let applied = self
                    .packer
                    .carry_out(plan.moves, plan.until.physical_offset)
                    .await?;
                rolls = &rolls[..1];
                // A full disk may take the packs only after the purge. They are committed, so they will come.
                if self.has_applied(applied).await {
                    continue;
                } else if self.node.accepts_message(0) {
                    return Ok(None);
                }
            }
            if self.node.machine.state().kept.has_packs() {
                // With ASYNC_FLUSH, a power cut would take both copies.
                let log = Arc::clone(self.node.machine.log());
                off_thread(move || log.flush()).await?;
            }
            self.note_loss(&plan.losers);
            return Ok(Some(plan.until));
        }
        Ok(None)
    }

    async fn has_applied(&self, entries: u64) -> bool {
        let applying = async {
            // One more look, since the consume queue follows the state.
            loop {
                let has_applied = self.node.machine.state().applied_index() >= entries;
                sleep(APPLY_POLL).await;
                if has_applied {
                    break;
                }
            }
        };
        timeout(APPLY_TIMEOUT, applying).await.is_ok()
    }

    fn note_loss(&self, topics: &[String]) {
        if !topics.is_empty() {
            self.node.unread_at_risk.store(true, Ordering::Relaxed);
            let topics = Vec::from_iter(BTreeSet::from_iter(topics).into_iter().take(NAMED_MAX));
            tracing::warn!(
                ?topics,
                "the disk is full of unread messages; deleting the oldest of these topics"
            );
        }
    }

    /// Finds out whether unread messages would be deleted if the disk went on filling up.
    pub(super) async fn assess(&self, may_be_forced: bool) {
        let assess = async {
            let (expiry, timers) = (Expiry::of(&self.node).await?, Arc::clone(&self.timers));
            off_thread(move || {
                let machine = &expiry.node.machine;
                let stakes = stakes(machine, &survey(&expiry, &timers, true)?)?;
                Ok(is_at_risk(&stakes, log_bytes(machine)))
            })
            .await
        };
        let is_relevant = may_be_forced && self.node.machine.level() >= LEVEL_RETENTION;
        match if is_relevant { assess.await } else { Ok(false) } {
            Ok(is_at_risk) => self
                .node
                .unread_at_risk
                .store(is_at_risk, Ordering::Relaxed),
            Err(error) => tracing::warn!(%error, "failed to add up the unread messages"),
        }
    }
}

pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Error> {
    Ok(blocking(work)
        .await
        .map_err(|error| Error::new(Cause::ShuttingDown, error.to_string()))??)
}

fn topic_of(one: &Move) -> &str {
    lite::split(&one.queue.topic).map_or(&one.queue.topic, |(parent, _)| parent)
}

fn log_bytes(machine: &Machine) -> u64 {
    machine
        .log()
        .max_physical()
        .saturating_sub(machine.log().min_physical())
}

/// Returns about how much of the log these messages would take in packs. Unit: bytes.
fn packed_bytes(machine: &Machine, one: &Move) -> Result<u64, StoreError> {
    if one.offsets.is_empty() {
        return Ok(0);
    }
    let heads = (one.offsets.end - one.offsets.start) * PackedMessage::HEAD_BYTES as u64;
    let records = estimate(machine.index(), one.queue.number, one.offsets.clone())?;
    Ok(records + heads + PACK_HEAD_BYTES + one.queue.topic.len() as u64)
}

fn stakes(
    machine: &Machine,
    needs: &BTreeMap<String, Vec<Need>>,
) -> Result<Vec<Stake>, StoreError> {
    let stake = |(topic, needs): (&String, &Vec<Need>)| {
        let mut stake = Stake {
            topic: topic.clone(),
            ..Stake::default()
        };
        for need in needs {
            let bytes = |offsets| {
                packed_bytes(
                    machine,
                    &Move {
                        queue: need.queue.clone(),
                        offsets,
                        reach: 0,
                    },
                )
            };
            stake.promised += bytes(need.from(need.promised))?;
            stake.owed += bytes(need.owed..need.promised)?;
        }
        Ok(stake)
    };
    needs.iter().map(stake).collect()
}

/// Returns the messages from these offsets on that are only in the log before an address.
fn moves<'a>(
    machine: &Machine,
    needs: impl Iterator<Item = (&'a Need, u64)>,
    until: u64,
) -> Result<Vec<Move>, StoreError> {
    let mut moves = Vec::new();
    for (need, first) in needs.filter(|(need, first)| *first < need.end) {
        let number = need.queue.number;
        let oldest = machine.index().read(number, first, 1)?.pop();
        if oldest.is_some_and(|unit| unit.physical_offset >= until) {
            continue;
        }
        let before =
            first.max(machine.index().bounds(number).0)..lag::first_from(machine, number, until)?;
        let gaps = machine.state().kept.unpacked(number, before, until);
        let reaches = Vec::from_iter(gaps.iter().skip(1).map(|next| next.start).chain([need.end]));
        moves.extend(gaps.into_iter().zip(reaches).map(|(offsets, reach)| {
            let (queue, reach) = (need.queue.clone(), reach.max(offsets.end));
            Move {
                queue,
                offsets,
                reach,
            }
        }));
    }
    Ok(moves)
}

/// Plans the purge of all these roll points if nothing has to move, and else that of the first. `None` if moving would free
/// too little.
fn plan(
    expiry: &Expiry,
    timers: &Upcoming,
    rolls: &[RollPoint],
    pressure: Pressure,
) -> Result<Option<Plan>, StoreError> {
    let (Some(&first), Some(&last)) = (rolls.first(), rolls.last()) else {
        return Ok(None);
    };
    let (machine, is_forced) = (&*expiry.node.machine, pressure == Pressure::Forced);
    let needs = survey(expiry, timers, is_forced)?;
    let before = |roll: RollPoint, first_of: &dyn Fn(&str, &Need) -> u64| {
        let all = needs
            .iter()
            .flat_map(|(topic, needs)| needs.iter().map(move |need| (need, first_of(topic, need))));
        moves(machine, all, roll.physical_offset)
    };
    let is_cheap = |moves: &[Move], roll: RollPoint, percent| {
        let bytes = moves
            .iter()
            .map(|one| packed_bytes(machine, one))
            .sum::<Result<u64, _>>()?;
        Ok::<_, StoreError>(is_within(
            bytes,
            percent,
            roll.physical_offset
                .saturating_sub(machine.log().min_physical()),
        ))
    };
    let needed = |_: &str, need: &Need| if is_forced { need.owed } else { need.kept };
    let all = before(last, &needed)?;
    let mut plan = Plan {
        until: last,
        moves: Vec::new(),
        has_promised: false,
        losers: Vec::new(),
    };
    if all.is_empty() {
        return Ok(Some(plan));
    }
    (plan.until, plan.moves) = (first, before(first, &needed)?);
    plan.has_promised = !before(first, &|_, need| need.promised)?.is_empty();
    let pays = if plan.moves.is_empty() {
        true
    } else if is_forced {
        let stakes = stakes(machine, &needs)?;
        let losers = given_up(&stakes, log_bytes(machine));
        if !losers.is_empty() {
            let spared = |topic: &str, need: &Need| {
                if losers.contains(&topic) {
                    need.promised
                } else {
                    need.owed
                }
            };
            let spared = before(first, &spared)?;
            let lost = plan
                .moves
                .iter()
                .filter(|one| losers.contains(&topic_of(one)) && !spared.contains(one));
            plan.losers = lost.map(|one| topic_of(one).to_owned()).collect();
            plan.moves = spared;
        }
        let promised = stakes.iter().map(|stake| stake.promised).sum();
        is_within(promised, PRESSED_MOVED_PERCENT_MAX, log_bytes(machine))
            || is_cheap(&plan.moves, first, MOVED_PERCENT_MAX)?
    } else {
        let percent = if pressure == Pressure::Short {
            PRESSED_MOVED_PERCENT_MAX
        } else {
            MOVED_PERCENT_MAX
        };
        is_cheap(&all, last, percent)? || is_cheap(&plan.moves, first, percent)?
    };
    Ok(pays.then_some(plan))
}
