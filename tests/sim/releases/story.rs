//! A seeded story of one group. In each round, its application is released once or twice while messages are sent. When
//! all members agree again, the skipped messages must arrive by themselves, or in some rounds after a replay.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::dues::Skipped;
use super::filter::{Filter, Subscriptions, TOPICS, next_version};
use super::group::{Group, all_queues};
use super::member::{End, Kind, Member};
use super::staff::{Counted, Staff};
use super::{NAME_COUNT, Scene};
use crate::sim::random::Random;

/// The clients that can take turns in one group, and whether it broadcasts.
const FAMILIES: [(&[Kind], bool); 8] = [
    (&[Kind::Push], false),
    (&[Kind::Go], false),
    (&[Kind::Push, Kind::OldPush, Kind::Go, Kind::Lite], false),
    (&[Kind::Lite], false),
    (&[Kind::Pop], false),
    (&[Kind::GrpcPush, Kind::GrpcSimple], false),
    (&[Kind::GrpcPush, Kind::GrpcSimple], false),
    (&[Kind::Push, Kind::OldPush, Kind::Go], true),
];
const ROUNDS_MAX: u64 = 3;
const MEMBERS_MAX: u64 = 3;
/// Time limit for everything that a story waits for.
const PATIENCE: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(1);
/// After a change of the members, all have their new queues within this time.
const REBALANCED: Duration = Duration::from_secs(5);

/// How a version replaces the one before.
#[derive(Debug, Clone, Copy)]
enum Release {
    /// Each instance stops after its successor has started.
    Rolling,
    /// All instances stop, and then the new ones start.
    Recreate,
    /// Each instance subscribes again while it runs.
    InPlace,
    /// One new instance runs for a while, and is withdrawn.
    RollBack,
}

/// The rule that a round has broken.
type Verdict = Result<(), String>;

struct Story {
    group: Arc<Group>,
    staff: Staff,
    random: Random,
    kinds: &'static [Kind],
    kind: Kind,
    subscriptions: Subscriptions,
    members: Vec<Arc<Member>>,
}

/// Runs one story after the other, until the life ends.
pub(super) async fn tell_many(scene: Arc<Scene>, mut random: Random) {
    while !scene.world.facts().is_ending {
        let (kinds, broadcasts) = pick(&FAMILIES, &mut random);
        let group = Arc::new(Group::new(Arc::clone(&scene), broadcasts));
        let second = random.once_in(2).then(|| Filter::any(&mut random));
        let mut story = Story {
            staff: Staff::new(&group),
            group,
            kinds,
            kind: pick(kinds, &mut random),
            subscriptions: [Some(Filter::any(&mut random)), second],
            members: Vec::new(),
            random: Random::new(random.number()),
        };
        if let Err(problem) = story.tell().await {
            story.group.complain(&problem);
        }
        story.members.iter().for_each(|one| one.end(End::Stop));
        scene.world.count("Story");
    }
}

fn pick<T: Copy>(all: &[T], random: &mut Random) -> T {
    all[random.below(all.len() as u64) as usize]
}

/// Whether a condition comes true in time.
async fn comes_true(mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(INTERVAL).await;
    }
    true
}

impl Story {
    async fn tell(&mut self) -> Verdict {
        self.staff.open().await;
        // The set aborts its task when the story ends.
        let mut observer = tokio::task::JoinSet::new();
        if self.kind.pops() {
            observer.spawn(Staff::new(&self.group).observe_pops());
        }
        for _ in 0..=self.random.below(MEMBERS_MAX) {
            self.start(self.subscriptions);
        }
        for _ in 0..=self.random.below(ROUNDS_MAX) {
            self.release_under_load().await;
            self.settle().await?;
            match self.group.broadcasts {
                true => self.judge_broadcast()?,
                false => self.judge().await?,
            }
            self.group.facts().dues.clear();
            self.group.note("Round", "ends");
            if self.group.scene.world.facts().is_ending {
                break;
            }
        }
        Ok(())
    }

    async fn pause(&mut self) {
        let most_ms = pick(&[100, 3_000, 12_000, 40_000], &mut self.random);
        sleep(Duration::from_millis(self.random.below(most_ms))).await;
    }

    fn start(&mut self, subscriptions: Subscriptions) {
        let (group, random) = (Arc::clone(&self.group), Random::new(self.random.number()));
        let member = Member::start(group, self.kind, subscriptions, random);
        self.members.push(member);
    }

    fn stop(&mut self, at: usize) {
        let ends = [End::Stop, End::StopConsumer, End::Crash];
        self.members.remove(at).end(pick(&ends, &mut self.random));
    }

    async fn release_under_load(&mut self) {
        self.group.facts().is_producing = true;
        let random = Random::new(self.random.number());
        let producer = tokio::spawn(Staff::new(&self.group).produce(random));
        for _ in 0..=self.random.below(2) {
            self.pause().await;
            self.release().await;
        }
        self.pause().await;
        // A gRPC push consumer that has subscribed again still asks with its old filter. Only a restart ends that.
        let is_torn = |one: &Arc<Member>| one.kind == Kind::GrpcPush && one.wish().revision > 0;
        while let Some(at) = self.members.iter().position(is_torn) {
            self.pause().await;
            self.start(self.subscriptions);
            self.stop(at);
        }
        self.group.facts().is_producing = false;
        producer.await.expect("a panic ends the simulation");
    }

    async fn release(&mut self) {
        use Release::{InPlace, Recreate, RollBack, Rolling};
        let how = [Rolling, Rolling, Recreate, InPlace, InPlace, RollBack];
        let how = pick(&how, &mut self.random);
        let next = next_version(self.subscriptions, &mut self.random);
        let count = self.members.len();
        self.group.note(&format!("Release{how:?}"), "");
        if self.random.once_in(3) {
            self.kind = pick(self.kinds, &mut self.random);
        }
        match how {
            Rolling => {
                for _ in 0..count {
                    self.start(next);
                    self.pause().await;
                    self.stop(0);
                }
            }
            Recreate => {
                (0..count).for_each(|_| self.stop(0));
                for _ in 0..count {
                    self.pause().await;
                    self.start(next);
                }
            }
            InPlace => {
                for member in self.members.clone() {
                    comes_true(|| member.is_announced()).await;
                    member.subscribe(next);
                    self.pause().await;
                }
            }
            RollBack => {
                self.start(next);
                self.pause().await;
                return self.stop(count);
            }
        }
        self.subscriptions = next;
    }

    /// Waits until the group has reached the ends of its queues, and nothing is under way.
    async fn settle(&mut self) -> Verdict {
        sleep(REBALANCED).await;
        if !comes_true(|| self.members.iter().all(|one| one.is_announced())).await {
            return Err("S6: a broker does not accept the subscriptions of a member".to_owned());
        }
        let (group, deadline) = (Arc::clone(&self.group), Instant::now() + PATIENCE);
        let readers = Vec::from_iter(self.members.iter().map(|one| one.number));
        let has = |id: &_| match group.broadcasts {
            true => readers
                .iter()
                .all(|one| group.facts().dues.has(Some(*one), *id)),
            false => group.facts().dues.has(None, *id),
        };
        // The last requests with a former filter may pass the marks, so new ones follow.
        loop {
            let marks = self.staff.mark_ends(self.subscriptions).await;
            for _ in 0..10 {
                sleep(INTERVAL).await;
                if marks.iter().all(has) && self.has_nothing_in_flight().await {
                    return Ok(());
                }
            }
            if Instant::now() >= deadline {
                return Err("S6: the group does not reach the ends of its queues".to_owned());
            }
        }
    }

    async fn has_nothing_in_flight(&mut self) -> bool {
        if !self.kind.pops() {
            return true;
        }
        for queue in all_queues() {
            if self.staff.observe(queue).await.is_none() {
                return false;
            }
        }
        !self.staff.has_lag(self.subscriptions).await
    }

    fn judge_broadcast(&self) -> Verdict {
        match self.group.facts().dues.withheld() {
            Some((message, pass)) => Err(format!(
                "S5: a broadcasting member has not got its {message:?}, in {pass:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns the due messages that are missing, in the topics that the group still has.
    fn skipped(&self) -> Vec<Skipped> {
        let leaders = self.group.scene.leaders();
        let mut skipped = self.group.facts().dues.skipped(&leaders);
        skipped.retain(|skip| self.subscriptions[skip.message.queue.topic].is_some());
        skipped
    }

    async fn judge(&mut self) -> Verdict {
        if let Some(message) = self.group.facts().dues.jumped_over(self.subscriptions) {
            return Err(format!("S1: the group has jumped over {message:?}"));
        }
        let mut skipped = self.skipped();
        if let Some(skip) = skipped.iter().find(|skip| !skip.was_rejected) {
            return Err(format!("S2: every member subscribed to {skip:?}"));
        }
        // A replay brings only what the members want now.
        skipped.retain(|Skipped { message, .. }| {
            self.subscriptions[message.queue.topic].is_some_and(|now| now.selects(message.tag))
        });
        let topics = (0..TOPICS).filter(|topic| self.subscriptions[*topic].is_some());
        let places = topics.flat_map(|topic| (0..NAME_COUNT).map(move |name| (name, topic)));
        let places = Vec::from_iter(places);
        let mut is_counted = true;
        for (name, topic) in places.iter().copied() {
            is_counted &= self.is_counted(name, topic, &skipped).await?;
        }
        // What is not counted any more must be on its way. A lite pull consumer reads no retries, so it needs a replay of
        // what its predecessors have skipped.
        let has_heirs = self.kind == Kind::Lite && self.kinds.len() > 1;
        let replays = has_heirs || is_counted && self.random.once_in(3);
        if replays {
            self.replay(&places).await?;
        }
        let is_missing = |skip: &&Skipped| !self.group.facts().dues.has(None, skip.message.id);
        comes_true(|| !skipped.iter().any(|skip| is_missing(&skip))).await;
        match skipped.iter().find(is_missing) {
            Some(skip) if replays => {
                return Err(format!("S1: the replay has not brought back {skip:?}"));
            }
            Some(skip) => return Err(format!("S3: the broker has not delivered {skip:?}")),
            None => {}
        }
        let how = if replays { "Replayed" } else { "HandedOver" };
        (0..skipped.len()).for_each(|_| self.group.scene.world.count(how));
        self.settle().await?;
        match self.group.facts().dues.jumped_over(self.subscriptions) {
            Some(message) => Err(format!("S1: the replay has jumped over {message:?}")),
            None => Ok(()),
        }
    }

    /// Whether a broker name reports at least the messages that are missing there.
    async fn is_counted(
        &mut self,
        name: usize,
        topic: usize,
        skipped: &[Skipped],
    ) -> Result<bool, String> {
        let is_here =
            |skip: &&Skipped| skip.message.queue.name == name && skip.message.queue.topic == topic;
        let Counted { all, replayable } = self.staff.skipped(name, topic).await;
        if all > 0 && !self.group.facts().dues.has_differed(topic) {
            return Err(format!("S4: {all} are counted, with only one filter"));
        }
        Ok(replayable >= skipped.iter().filter(is_here).count() as u64)
    }

    /// Replays each topic under each broker name. The group may be behind then, and must not be moved forward.
    async fn replay(&mut self, places: &[(usize, usize)]) -> Verdict {
        if self.random.once_in(2) {
            self.group.facts().is_stuck = true;
            for _ in 0..3 {
                self.staff.mark_ends(self.subscriptions).await;
            }
        }
        let deadline = Instant::now() + PATIENCE;
        for (name, topic) in places.iter().copied() {
            while let Err(refusal) = self.staff.replay(name, topic).await {
                if Instant::now() >= deadline {
                    return Err(format!("S6: the replay is refused with {refusal}"));
                }
                sleep(INTERVAL).await;
            }
        }
        self.group.note("Replay", "");
        self.group.facts().is_stuck = false;
        Ok(())
    }
}
