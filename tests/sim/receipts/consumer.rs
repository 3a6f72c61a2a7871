//! Models of the consumers of RocketMQ's SDK for Java, after `ProcessQueueImpl`, `FifoConsumeService` and
//! `SimpleConsumerImpl`, with an application that fails at some messages.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join, join_all};
use raftmq_proto::v2::{Code, Message};
use tokio::time::{Instant, sleep};

use super::sdk::Sdk;
use super::tally::{GROUPS, attempt_of, id_of, is_poison, key_of};
use super::{NAME_COUNT, Scene};
use crate::sim::random::Random;

/// The SDK's pause after a failed call.
const BACKOFF: Duration = Duration::from_secs(1);
const FAILS_ONE_IN: u64 = 12;
/// One in this many messages takes a push consumer longer than its invisible time.
const SLOW_ONE_IN: u64 = 60;
const SLOW: Duration = Duration::from_secs(8);
/// A push consumer with this many messages receives no more.
const CACHE_MAX: usize = 20;
/// Longest life of a push consumer's process. Unit: ms.
const PROCESS_MS: u64 = 90_000;

struct Consumer {
    scene: Arc<Scene>,
    group: usize,
    sdk: Sdk,
}

pub(super) async fn consume(scene: Arc<Scene>, group: usize, mut random: Random) {
    loop {
        let world = Arc::clone(&scene.world);
        let (name, is_push) = (GROUPS[group].name, GROUPS[group].is_push);
        let consumer = Consumer {
            scene: Arc::clone(&scene),
            group,
            sdk: Sdk::new(world, (name, name), is_push, Random::new(random.number())),
        };
        match is_push {
            true => consumer.push_until_crash(&mut random).await,
            false => consumer.receive_in_turn(&mut random).await,
        }
    }
}

impl Consumer {
    async fn receive(&self, name: usize, attempt_id: u64) -> Vec<Message> {
        let began = Instant::now();
        let Some(received) = self.sdk.receive(name, attempt_id).await else {
            sleep(BACKOFF / 5).await;
            return Vec::new();
        };
        self.scene.tally().note_answer(self.group, began, &received);
        if !matches!(received.code, Some(Code::Ok | Code::MessageNotFound)) {
            sleep(BACKOFF).await;
        }
        received.messages
    }

    /// Returns whether the application has succeeded.
    fn process(&self, message: &Message, random: &mut Random) -> bool {
        let succeeds = !is_poison(id_of(message)) && !random.once_in(FAILS_ONE_IN);
        if succeeds {
            self.scene.tally().note_success(id_of(message));
        }
        succeeds
    }

    /// A simple consumer works through a whole batch, and acknowledges what succeeds even behind a failure.
    async fn receive_in_turn(&self, random: &mut Random) {
        for name in (0..NAME_COUNT).cycle() {
            let mut failed_keys = BTreeSet::new();
            for message in self.receive(name, 0).await {
                let (id, key) = (id_of(&message), key_of(id_of(&message)));
                let is_done = self.process(&message, random);
                if is_done && self.sdk.ack(&message).await == Some(Code::Ok) {
                    if !GROUPS[self.group].is_fifo || !failed_keys.contains(&key) {
                        self.scene.tally().note_ack_in_turn(id);
                    }
                    continue;
                }
                failed_keys.insert(key);
                if !is_done && !random.once_in(4) {
                    self.sdk.nack(&message).await;
                }
            }
            sleep(Duration::from_millis(random.below(1_500))).await;
        }
    }

    /// A push consumer fetches ahead from each broker name. The crash loses its cache, and the answers that it awaits.
    async fn push_until_crash(&self, random: &mut Random) {
        let crash = Instant::now() + Duration::from_millis(random.below(PROCESS_MS));
        let is_alive = || Instant::now() < crash || self.scene.world.facts().is_ending;
        let has_crashed = Mutex::new(false);
        let runs = || {
            let mut has_crashed = has_crashed.lock().expect("a panic ends the simulation");
            *has_crashed |= !is_alive();
            !*has_crashed
        };
        let cache = Mutex::new(VecDeque::new());
        let cache = || cache.lock().expect("a panic ends the simulation");
        let (runs, cache) = (&runs, &cache);
        let fetch = |name| async move {
            let mut attempt_id = self.scene.world.number();
            while runs() {
                if cache().len() >= CACHE_MAX {
                    sleep(BACKOFF).await;
                    continue;
                }
                let messages = self.receive(name, attempt_id).await;
                if !messages.is_empty() {
                    attempt_id = self.scene.world.number();
                }
                cache().extend(messages);
            }
        };
        let work = async {
            while runs() {
                let next = cache().pop_front();
                match next {
                    Some(message) => self.push(&message, random).await,
                    None => sleep(Duration::from_millis(50)).await,
                }
            }
        };
        join(join_all((0..NAME_COUNT).map(fetch)), work).await;
        self.scene.world.count("ConsumerCrash");
    }

    /// A FIFO message is retried in the client, which then gives it up. The SDK repeats these calls until they count.
    async fn push(&self, message: &Message, random: &mut Random) {
        let group = &GROUPS[self.group];
        if random.once_in(SLOW_ONE_IN) {
            sleep(SLOW).await;
        }
        let mut is_done = self.process(message, random);
        for _ in attempt_of(message)..=group.retries {
            if group.is_fifo && !is_done {
                self.scene.tally().note_own_retry(id_of(message));
                is_done = self.process(message, random);
            }
        }
        loop {
            let code = match (is_done, group.is_fifo) {
                (true, _) => self.sdk.ack(message).await,
                (false, false) => self.sdk.nack(message).await,
                (false, true) => self.sdk.give_up(message).await,
            };
            match code {
                // An earlier message of a FIFO group may have lost its receipt.
                Some(Code::Ok) if is_done && !group.is_fifo => {
                    return self.scene.tally().note_ack_in_turn(id_of(message));
                }
                Some(Code::Ok | Code::InvalidReceiptHandle) => return,
                _ => sleep(BACKOFF).await,
            }
        }
    }
}
