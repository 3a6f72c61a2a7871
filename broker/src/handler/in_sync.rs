//! Responses that wait for slaves.

use std::sync::Arc;

use raftmq_remoting::{RemotingCommand, ResponseCode};
pub(crate) use raftmq_service::replication::Wanted;
use tokio::sync::oneshot;

use crate::broker::Broker;

/// Passes `response`, the response to a send, to `finish` once enough brokers have the message. If the slaves
/// take too long, its code becomes 12 (FLUSH_SLAVE_TIMEOUT).
pub(crate) fn hold(
    broker: Arc<Broker>,
    wanted: Wanted,
    mut response: RemotingCommand,
    finish: impl FnOnce(&Broker, RemotingCommand) + Send + 'static,
) {
    if response.code != ResponseCode::SUCCESS.0 {
        return finish(&broker, response);
    }
    let told = Arc::clone(&broker);
    let done = move |is_in_sync: bool| {
        if !is_in_sync {
            response.code = ResponseCode::FLUSH_SLAVE_TIMEOUT.0;
            response = response.with_remark("stored, but not enough slaves confirmed it in time");
        }
        finish(&told, response);
    };
    broker.in_sync.hold(&broker.node, wanted, done);
}

/// Like [`hold`], as a future.
pub(crate) async fn held(
    broker: &Arc<Broker>,
    wanted: Wanted,
    response: RemotingCommand,
) -> Option<RemotingCommand> {
    let (sender, receiver) = oneshot::channel();
    hold(Arc::clone(broker), wanted, response, |_, response| {
        // The task may have been cancelled with its connection.
        let _ = sender.send(response);
    });
    receiver.await.ok()
}
