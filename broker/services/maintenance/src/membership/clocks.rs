//! Compares the machine's clock with those of the other members, for [`raftmq_node::local::time`]. A leader that the majority
//! overrules hands over: its time is right only for as long as it hears them.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    leadership::ranking::{Survey, hand_over},
    local::{
        members::ask_each,
        time::{PeerClock, agree},
    },
};
use raftmq_store::{ClockStep, Disk};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{MemberPeers, MembershipService};

/// Interval between looks at the machine's clock, and between comparisons while it is in doubt.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between comparisons otherwise.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// A reading that took longer says too little.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader that has just started waits for a majority of clocks, and how often it asks meanwhile.
const FIRST_WAIT: Duration = Duration::from_secs(2);
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a hand-over or an attempt, each of which holds up sends for a moment.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(30);

/// The time at a member. Unit: ms since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClockReading {
    /// What its machine's clock shows.
    wall_ms: u64,
    /// The time that it goes by, if that goes back to a majority of clocks.
    agreed_ms: Option<u64>,
    /// The steps of its time that searches must allow for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<ClockStep>,
}

/// Another member's question for the time.
#[derive(Debug, Default)]
pub struct ReadClock;

impl Operation for ReadClock {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

impl MembershipService {
    /// Reads how the clock was set before the start. Searches by time need that, so it comes before the first client.
    pub async fn recall_clock_steps(&self, disk: &Arc<dyn Disk>) {
        let (disk, root) = (Arc::clone(disk), self.node.config().store_root.clone());
        let read = blocking(move || ClockStep::read_all(&*disk, &root)).await;
        match read.unwrap_or(Ok(Vec::new())) {
            Ok(steps) => steps
                .into_iter()
                .for_each(|step| self.node.time.recall(step)),
            Err(error) => tracing::warn!(%error, "failed to read how the clock was set"),
        }
    }

    pub fn read_clock(&self, _: Authorized<'_, ReadClock>) -> ClockReading {
        let time = &self.node.time;
        let mut steps = time.steps(self.node.message_life_ms());
        steps.retain(ClockStep::is_seen);
        ClockReading {
            steps,
            wall_ms: time.wall_ms(),
            agreed_ms: time.agreed_ms(),
        }
    }
}

/// Watches the clock for as long as the process runs.
pub(super) async fn run(node: Arc<Node>, peers: Arc<dyn MemberPeers>, disk: Arc<dyn Disk>) {
    let mut saved = SavedSteps {
        disk,
        steps: Vec::new(),
    };
    let (time, mut role) = (&node.time, node.consensus.role());
    let (mut compare_at, mut leave_at) = (Instant::now(), Instant::now());
    let mut serving_since = None;
    loop {
        let is_serving = role.borrow_and_update().serving;
        serving_since = is_serving.then(|| serving_since.unwrap_or_else(Instant::now));
        if !time.follow() || compare_at <= Instant::now() {
            let members = witnesses(&node);
            let successors = compare(&node, &*peers, &members).await;
            let is_agreed = time.agreed_ms().is_some();
            if is_agreed {
                compare_at = Instant::now() + COMPARE_INTERVAL;
            }
            let has_waited = |since: Instant| members.is_empty() || since.elapsed() >= FIRST_WAIT;
            if is_agreed || serving_since.is_some_and(has_waited) {
                time.set_checked();
            }
            saved.update(&node).await;
            if node.is_serving() && !successors.is_empty() && leave_at <= Instant::now() {
                let mut voters = Survey::take(&node).await.better();
                voters.retain(|voter| successors.contains(&voter.id));
                hand_over(&node, voters, "the machine's clock is wrong").await;
                leave_at = Instant::now() + HAND_OVER_PAUSE;
            }
        }
        let pause = match is_serving && !time.is_checked() {
            true => FIRST_INTERVAL,
            false => node.until_tick(CHECK_INTERVAL),
        };
        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

/// The steps that this run has written to the data folder.
struct SavedSteps {
    disk: Arc<dyn Disk>,
    steps: Vec<ClockStep>,
}

impl SavedSteps {
    /// Differences that are not worth a write. Unit: ms.
    const SLACK_MS: u64 = 60_000;
    const AGE_SLACK_MS: u64 = 600_000;

    async fn update(&mut self, node: &Node) {
        let (life_ms, now_ms) = (node.message_life_ms(), node.clock.now_ms());
        let mut steps = node.time.steps(life_ms);
        // The next start measures its downtime from the newest message, which must not hide a clock that is ahead again.
        let ahead_ms = node
            .machine
            .last_store_timestamp_ms()
            .saturating_sub(now_ms);
        if ahead_ms > Self::SLACK_MS {
            steps.insert(0, ClockStep::new(now_ms, ahead_ms));
        }
        steps.retain(|step| step.behind_ms > Self::SLACK_MS || step.is_seen());
        let is_saved = |(step, saved): (&ClockStep, &ClockStep)| {
            let moved_ms = step.until_ms.abs_diff(saved.until_ms);
            let differs_ms = moved_ms.max(step.behind_ms.abs_diff(saved.behind_ms));
            // A search relies on a step that was seen, so its end must not be too early.
            let is_enough = !step.is_seen() || (saved.is_seen() && step.until_ms <= saved.until_ms);
            let aged_ms = step.age_ms().min(life_ms).saturating_sub(saved.age_ms());
            differs_ms <= Self::SLACK_MS && is_enough && aged_ms <= Self::AGE_SLACK_MS
        };
        if steps.len() == self.steps.len() && steps.iter().zip(&self.steps).all(is_saved) {
            return;
        }
        self.steps.clone_from(&steps);
        let (disk, root) = (Arc::clone(&self.disk), node.config().store_root.clone());
        if let Ok(Err(error)) = blocking(move || ClockStep::write_all(&*disk, &root, &steps)).await
        {
            tracing::warn!(%error, "failed to save how the clock was set");
        }
    }
}

/// Returns the members whose clocks can be asked. A broker that is no member asks nobody.
pub(super) fn witnesses(node: &Node) -> Vec<u64> {
    let status = Arc::clone(&node.consensus.status().borrow());
    let mut members = status.voters.iter().chain(&status.learners);
    let is_member = members.any(|member| {
        let has_folder = member.incarnation.is_empty() || member.incarnation == status.incarnation;
        member.id == status.node_id && has_folder
    });
    match is_member {
        true => node.other_members(),
        false => Vec::new(),
    }
}

/// Has the time judged by these members. Returns those of the majority, if that overrules the machine's clock.
async fn compare(node: &Node, peers: &dyn MemberPeers, members: &[u64]) -> Vec<u64> {
    let time = &node.time;
    let heard = ask_each(members, |member| ask(node, peers, member))
        .await
        .heard;
    let peer_clocks: Vec<PeerClock> = heard.iter().map(|(_, peer_clock)| *peer_clock).collect();
    let was_skewed = time.is_skewed();
    let majority = time.compare(&peer_clocks);
    if time.is_skewed() != was_skewed {
        let ahead_ms = time.wall_ms().cast_signed() - node.clock.now_ms().cast_signed();
        match was_skewed {
            true => tracing::info!("the machine's clock is believed again"),
            false => tracing::warn!(
                ahead_ms,
                "the machine's clock has jumped, or disagrees with those of other members"
            ),
        }
    }
    let agrees =
        |peer_clock: &PeerClock| majority.is_some_and(|majority| agree(peer_clock.wall, majority));
    let agreeing = heard.iter().filter(|(_, peer_clock)| agrees(peer_clock));
    agreeing.map(|(member, _)| *member).collect()
}

async fn ask(node: &Node, peers: &dyn MemberPeers, member: u64) -> Option<PeerClock> {
    let asked = Instant::now();
    let reading = peers.clock(member, asked + ANSWER_TIMEOUT).await?;
    node.time.hear(member, reading.steps);
    // This process may have been paused.
    let took = Some(asked.elapsed()).filter(|took| *took <= ANSWER_TIMEOUT)?;
    let offset = |time_ms| node.time.offset_of(time_ms, asked + took / 2);
    Some(PeerClock {
        wall: offset(reading.wall_ms),
        agreed: reading.agreed_ms.map(offset),
    })
}
