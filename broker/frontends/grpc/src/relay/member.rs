//! Relays a call to the leader of the own group, on the link that forwards remoting requests.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use raftmq_remoting::RemotingCommand;
use raftmq_replica::raft::{Consensus, ForwardError};
use tokio::{runtime::Handle, time::Instant};

use super::wire;
use crate::{gateway::Gateway, status::Failure};

const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

impl Gateway {
    /// Relays a command that has this many calls.
    ///
    /// After `ended`, the leader is told to stop waiting. Its answer may already be on its way, so it is still awaited.
    pub(crate) async fn ask_own_leader(
        &self,
        client: SocketAddr,
        (command, calls): (RemotingCommand, u64),
        deadline: Instant,
        ended: impl Future<Output = ()>,
    ) -> Result<RemotingCommand, Failure> {
        let node = &self.broker.node;
        // Held like any other call: this member may only be behind.
        node.require_floor()
            .map_err(|error| Failure::no_leader(error.text))?;
        let mut guard = CancelOnDrop {
            consensus: &node.consensus,
            client,
            call: Some(&command),
        };
        let mut answering = pin!(node.consensus.forward(client, &command, deadline));
        let answer = tokio::select! {
            biased;
            answer = &mut answering => answer,
            () = ended => {
                guard.cancel();
                answering.await
            }
        };
        guard.call.take();
        let result = if answer.is_ok() { "answered" } else { "failed" };
        node.metrics
            .requests
            .forwards_total
            .with_label_values(&[result])
            .inc_by(calls);
        match answer {
            Ok(Some(response)) => Ok(response),
            Ok(None) | Err(ForwardError::Unknown) => Err(Failure::leader_gone()),
            Err(_) => Err(node.why_no_leader().into()),
        }
    }
}

struct CancelOnDrop<'a> {
    consensus: &'a Arc<Consensus>,
    client: SocketAddr,
    /// `None` once it has ended.
    call: Option<&'a RemotingCommand>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl CancelOnDrop<'_> {
    fn cancel(&mut self) {
        if let Some(cancel) = self.call.take().and_then(wire::cancellation)
            && let Ok(runtime) = Handle::try_current()
        {
            let (consensus, client) = (Arc::clone(self.consensus), self.client);
            // If this fails, the link or the leader is gone, and with it the call.
            runtime.spawn(async move {
                consensus
                    .forward(client, &cancel, Instant::now() + CANCEL_TIMEOUT)
                    .await
            });
        }
    }
}
