//! Background tasks that run beside the ports for as long as the process lives.
//!
//! They are cancelled when the process stops. A task returns earlier only if it has nothing to do with this
//! configuration, or if Raft has stopped, which ends the process. So nobody waits for their ends. A panic ends the
//! process too.

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_service::{membership::levels, node::Node, replication};
use raftmq_store::Disk;
use tokio::task::JoinSet;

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
    tasks.spawn(Arc::clone(&broker.timers).run_schedule());
    tasks.spawn(Arc::clone(&broker.timers).run(disk()));
    tasks.spawn(Arc::clone(&broker.offsets).run());
    tasks.spawn(Arc::clone(&broker.offsets).run_held(disk()));
    tasks.spawn(Arc::clone(&broker.transactions).run());
    tasks.spawn(Arc::clone(&broker.transactions).run_for_leader());
    tasks.spawn(Arc::clone(&broker.messages).run(disk()));
    tasks.spawn(Arc::clone(&broker.pop).run());
    tasks.spawn(replication::run(node(), Arc::clone(&broker.in_sync)));
    tasks.spawn(Arc::clone(&broker.clients).run());
    tasks.spawn(Arc::clone(&broker.settings).run());
    let set_level = |node: Arc<Node>| async move { levels::set_initial(&node).await };
    tasks.spawn(Arc::clone(&broker.metadata).run(set_level));
    tasks.0.extend(broker.membership.tasks(disk()));
    tasks.0.extend(broker.storage.tasks());
    tasks.spawn(Arc::clone(&broker.monitoring).run());
    tasks.0
}
