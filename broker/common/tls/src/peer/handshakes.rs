//! The thread for handshakes. Anybody can ask for one, and with a large RSA key it computes for milliseconds: on Raft's
//! thread that would delay heartbeats, and on the workers an election would wait behind clients.

use std::{io, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::JoinSet,
};

/// The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct Handshakes {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Handshakes {
    pub(super) fn start() -> io::Result<Self> {
        let (_stop, stopped) = oneshot::channel();
        // Without drivers: a socket stays with the runtime that has opened it, and callers set the timeouts.
        let own = Builder::new_current_thread().build()?;
        let runtime = own.handle().clone();
        thread::Builder::new()
            .name("handshake".into())
            .spawn(move || own.block_on(stopped))?;
        Ok(Self { runtime, _stop })
    }

    /// Runs a handshake, which ends if this future is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let mut task = JoinSet::new();
        task.spawn_on(handshake, &self.runtime);
        task.join_next().await.expect("a task was just added")?
    }
}
