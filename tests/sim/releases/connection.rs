//! A remoting connection with several requests under way, as a real consumer has one to each broker. A broker knows
//! whose pull it serves only by the connection.

use std::{collections::BTreeMap, time::Duration};

use bytes::BytesMut;
use raftmq_host::net::Stream;
use raftmq_remoting::{RemotingCommand, ResponseCode, frame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::timeout,
};

type Request = (RemotingCommand, oneshot::Sender<RemotingCommand>);

pub(super) struct Connection {
    pub number: u64,
    requests: mpsc::UnboundedSender<Request>,
    task: AbortHandle,
}

/// Runs a function when it is dropped.
struct OnEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnEnd<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Connection {
    /// `on_end` runs when either side has closed the connection.
    pub(super) fn new(number: u64, stream: Stream, on_end: impl FnMut() + Send + 'static) -> Self {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let on_end = OnEnd(on_end);
        let task = tokio::spawn(async move {
            exchange(stream, outgoing).await;
            drop(on_end);
        });
        Self {
            number,
            requests,
            task: task.abort_handle(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.is_closed()
    }

    /// Sends a request whose answer is of no interest.
    pub(super) fn tell(&self, request: RemotingCommand) {
        drop(self.requests.send((request, oneshot::channel().0)));
    }

    /// Closes the connection if the answer takes too long, or if it says to connect again.
    pub(super) async fn call(
        &self,
        request: RemotingCommand,
        limit: Duration,
    ) -> Option<RemotingCommand> {
        let (reply, answer) = oneshot::channel();
        self.requests.send((request, reply)).ok()?;
        match timeout(limit, answer).await {
            Ok(Ok(answer)) if ResponseCode(answer.code) != ResponseCode::GO_AWAY => Some(answer),
            _ => {
                self.task.abort();
                None
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns when the connection has ended. Notifications of the broker are ignored.
async fn exchange(
    mut stream: Stream,
    mut requests: mpsc::UnboundedReceiver<Request>,
) -> Option<()> {
    let (mut input, mut opaque) = (BytesMut::new(), 0);
    let mut waiting = BTreeMap::new();
    loop {
        tokio::select! {
            biased;
            request = requests.recv() => {
                let (request, reply) = request?;
                opaque += 1;
                waiting.extend((!reply.is_closed()).then_some((opaque, reply)));
                let mut output = BytesMut::new();
                frame::encode(&request.with_opaque(opaque), &mut output);
                stream.write_all(&output).await.ok()?;
            }
            read = stream.read_buf(&mut input) => {
                read.ok().filter(|bytes| *bytes > 0)?;
                while let Some(answer) = frame::decode(&mut input).ok()? {
                    if answer.is_response() && let Some(reply) = waiting.remove(&answer.opaque) {
                        drop(reply.send(answer));
                    }
                }
            }
        }
    }
}
