//! Background tasks that run beside the ports for as long as the process lives.
//!
//! They are cancelled when the process stops. A task returns earlier only if it has nothing to do with this
//! configuration, or if Raft has stopped, which ends the process. So nobody waits for their ends. A panic ends the
//! process too.

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_service::{
    membership::levels,
    node::Node,
    replication,
    stats::{MS_PER_DAY, SAMPLE_INTERVAL, Stats},
};
use raftmq_store::Disk;
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use crate::broker::Broker;

/// Tasks that are cancelled when the process stops.
struct Tasks(JoinSet<()>);

impl Tasks {
    /// Boxed, so that the compiler generates one task type instead of one per future.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let task: BoxFuture<'static, ()> = Box::pin(task);
        self.0.spawn(task);
    }
}

/// Starts the tasks, each with the parts of the broker that it uses.
pub(super) fn background_tasks(broker: &Broker, disk: &Arc<dyn Disk>) -> JoinSet<()> {
    let mut tasks = Tasks(JoinSet::new());
    let node = || Arc::clone(&broker.node);
    let disk = || Arc::clone(disk);
    let stats = || Arc::clone(&broker.stats);
    let config = Arc::clone(&broker.config());
    tasks.spawn(Arc::clone(&broker.timers).run_schedule());
    tasks.spawn(Arc::clone(&broker.timers).run(disk()));
    tasks.spawn(Arc::clone(&broker.offsets).run());
    tasks.spawn(Arc::clone(&broker.offsets).run_held(disk()));
    tasks.spawn(Arc::clone(&broker.keys).run(node(), Arc::clone(&config), disk()));
    tasks.spawn(Arc::clone(&broker.transactions).run());
    tasks.spawn(Arc::clone(&broker.transactions).run_for_leader());
    tasks.spawn(Arc::clone(&broker.pop).run());
    tasks.spawn(replication::run(node(), Arc::clone(&broker.in_sync)));
    tasks.spawn(Arc::clone(&broker.clients).run());
    tasks.spawn(sample_stats(node(), stats()));
    tasks.spawn(Arc::clone(&broker.settings).run());
    tasks.spawn(Arc::clone(&broker.history).run(node(), stats()));
    let set_level = |node: Arc<Node>| async move { levels::set_initial(&node).await };
    tasks.spawn(Arc::clone(&broker.metadata).run(set_level));
    tasks.0.extend(broker.membership.tasks(disk()));
    tasks.0.extend(broker.storage.tasks());
    tasks.0
}

async fn sample_stats(node: Arc<Node>, stats: Arc<Stats>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let local_ms = node.clock.now_ms() + node.clock.local_offset_ms();
        stats.sample(node.uptime_ms(), local_ms / MS_PER_DAY);
    }
}
