//! Tells the members of a consumer group to divide its queues anew.
//!
//! A notice to every member for every change would cost the square of their number when a group starts or loses its
//! connections. So a pause that grows with the group follows each round of notices, and one round after it covers all
//! changes in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::channel::Notification;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::session::Sessions;

/// Pause for each member that was told. Clients also rebalance by themselves, every 20 s.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(1);

/// Its lock may be taken under that of the sessions.
#[derive(Debug, Default)]
pub(super) struct Notices {
    pauses: Mutex<Pauses>,
    deferred: Notify,
}

#[derive(Debug, Default)]
struct Pauses {
    ends: BTreeMap<String, Instant>,
    /// Groups that have changed during their pause, by its end.
    changed: BTreeSet<(Instant, String)>,
}

impl Notices {
    /// Tells the members of a group that it has changed: now, or through [`Self::run`] after its pause.
    pub(super) fn tell(&self, sessions: &Sessions, group: &str) {
        for member in sessions.rebalancing(group, |count| self.begin_round(group, count)) {
            member.notify(Notification::MembersChanged { group });
        }
    }

    /// Sends the deferred notices for as long as the process runs.
    pub(super) async fn run(&self, sessions: &Sessions) {
        loop {
            let first = self.pauses().changed.first().cloned();
            let Some(first) = first else {
                self.deferred.notified().await;
                continue;
            };
            // Another group may be due earlier.
            if first.0 > Instant::now()
                && timeout_at(first.0, self.deferred.notified()).await.is_ok()
            {
                continue;
            }
            if self.pauses().changed.remove(&first) {
                self.tell(sessions, &first.1);
            }
        }
    }

    /// Forgets the pauses that are over.
    pub(super) fn expire(&self, now: Instant) {
        self.pauses().ends.retain(|_, end| *end > now);
    }

    /// Returns whether the members are to be told now.
    fn begin_round(&self, group: &str, members: usize) -> bool {
        let (mut pauses, now) = (self.pauses(), Instant::now());
        if let Some(&end) = pauses.ends.get(group) {
            let change = (end, group.to_owned());
            if now < end {
                if pauses.changed.insert(change) {
                    self.deferred.notify_one();
                }
                return false;
            }
            pauses.changed.remove(&change);
        }
        let pause = PAUSE_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX);
        pauses.ends.insert(group.to_owned(), now + pause);
        true
    }

    fn pauses(&self) -> MutexGuard<'_, Pauses> {
        self.pauses.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raftmq_remoting::body::{ConsumerData, HeartbeatData};
    use tokio::time::timeout;

    use super::*;
    use crate::clients::testing::{Idle, client_on};

    #[derive(Default)]
    struct Group {
        sessions: Sessions,
        notices: Notices,
        members: Vec<Arc<Idle>>,
    }

    impl Group {
        fn join(&mut self, message_model: &str) {
            let member = Idle::new(self.members.len() as u64);
            let consumer = ConsumerData {
                group_name: "g".to_owned(),
                message_model: message_model.to_owned(),
                ..ConsumerData::default()
            };
            let data = HeartbeatData {
                consumer_data_set: vec![consumer],
                ..HeartbeatData::default()
            };
            self.sessions.heartbeat(&data, &client_on(&member));
            self.notices.tell(&self.sessions, "g");
            self.members.push(member);
        }

        async fn pass(&self, time: Duration) {
            let running = timeout(time, self.notices.run(&self.sessions));
            assert!(running.await.is_err());
        }

        fn told(&self) -> Vec<usize> {
            self.members.iter().map(|member| member.notices()).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn broadcasting_members_are_not_told() {
        let mut group = Group::default();
        (0..100).for_each(|_| group.join("BROADCASTING"));
        group.pass(Duration::from_secs(1)).await;
        assert_eq!(group.told(), [0; 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_change_is_told_at_once() {
        let mut group = Group::default();
        for expected in [&[1][..], &[2, 1], &[3, 2, 1]] {
            group.join("CLUSTERING");
            assert_eq!(group.told(), expected);
            group.pass(Duration::from_secs(1)).await;
            assert_eq!(group.told(), expected);
        }
        group.notices.expire(Instant::now());
        assert!(group.notices.pauses().ends.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_crowd_gets_few_notices_and_everyone_one_after_the_last_change() {
        let mut group = Group::default();
        for _ in 0..1_000 {
            group.pass(Duration::from_millis(1)).await;
            group.join("CLUSTERING");
        }
        let before = group.told();
        group.pass(Duration::from_secs(1)).await;
        let after = group.told();
        assert!(before.iter().zip(&after).all(|(old, new)| *new == old + 1));
        assert!(after.iter().sum::<usize>() <= 4 * 1_000);
    }
}
