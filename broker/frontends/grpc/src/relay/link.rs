//! Connections to the client ports of other broker names, each shared by many calls.
//!
//! A link carries calls only after the other end has answered a ping, so a call to a dead machine is known to have done
//! nothing. It goes on pinging, because long polls are silent, and closes when it has been unused for a while.
//!
//! When TLS is switched on, a plain link takes no new calls, and closes once the others are answered. Breaking it would lose
//! the messages of a waiting receive until their invisible time is over.

use std::{collections::BTreeMap, io, mem, sync::Arc, time::Duration};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use raftmq_host::{
    framing::frame_io::{self, ConnectionError, FrameReader, FrameWriter},
    net::Net,
};
use raftmq_peers::{broker::Broker, grpc_relay::CANCEL};
use raftmq_remoting::{RemotingCommand, frame};
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::wire;
use crate::status::{Failure, Outcome};

/// Includes the first ping. A client's 3 s must be enough to try another member.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A broker without memory stops reading for 2 s.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the other members are preferred to one that has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// A member that has failed gets no call for this long, or for four times as long as it took to fail.
const REST_MIN: Duration = Duration::from_millis(100);
/// More calls get another link: a broker stops reading at 8,192, and would not see cancellations.
const CALLS_MAX: usize = 4_096;
/// Bytes after which a write takes no further call.
const WRITE_BYTES: usize = 256 << 10;

type Answer = Result<RemotingCommand, Failure>;

/// The links of this broker. The calls on them are charged to their clients, which bounds both.
#[derive(Debug)]
pub(crate) struct Links {
    net: Arc<dyn Net>,
    links: Mutex<Vec<Arc<Link>>>,
}

impl Links {
    pub(crate) fn new(net: Arc<dyn Net>) -> Self {
        Self {
            net,
            links: Mutex::default(),
        }
    }

    /// Returns a link to the first of these members that has not failed lately, or else to the one that has rested
    /// longest.
    pub(super) fn to_any(&self, broker: &Arc<Broker>, addresses: &[String]) -> Option<Arc<Link>> {
        let now = Instant::now();
        let mut links = self.links.lock();
        links.retain(|link| {
            let mut state = link.state();
            state
                .rests_until
                .take_if(|until| *until + AVOIDED_FOR < now);
            !state.is_closed || state.rests_until.is_some()
        });
        let members = addresses.iter().map(|address| {
            let to_member = links.iter().filter(|link| link.address == *address);
            (
                to_member.filter_map(|link| link.state().rests_until).max(),
                address,
            )
        });
        let (_, address) = members
            .min_by_key(|(until, _)| *until)
            .filter(|(until, _)| *until <= Some(now))?;
        if let Some(link) = links
            .iter()
            .find(|link| link.address == *address && link.has_room() && !link.is_outdated(broker))
        {
            return Some(Arc::clone(link));
        }
        let link = Arc::new(Link {
            address: address.clone(),
            is_plain: !broker.tls.dials_tls(),
            state: Mutex::default(),
            wake: Notify::new(),
        });
        tokio::spawn(Arc::clone(&link).run(Arc::clone(&self.net), Arc::clone(broker)));
        links.push(Arc::clone(&link));
        Some(link)
    }
}

#[derive(Debug)]
pub(super) struct Link {
    address: String,
    /// Whether it was opened before TLS was switched on.
    is_plain: bool,
    state: Mutex<State>,
    /// Wakes the writer.
    wake: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Calls have positive ids. Pings and cancellations have 0.
    last_id: i32,
    waiting: BTreeMap<i32, oneshot::Sender<Answer>>,
    /// By the id of the call, which its cancellation shares here.
    unwritten: BTreeMap<i32, RemotingCommand>,
    is_closed: bool,
    rests_until: Option<Instant>,
}

/// Takes a call back when nobody waits for it any more.
struct Pending<'a> {
    link: &'a Link,
    id: i32,
    cancellation: Option<RemotingCommand>,
}

impl Pending<'_> {
    /// Returns whether the call was sent.
    fn cancel(&mut self) -> bool {
        let mut state = self.link.state();
        let is_unwritten = |command: &RemotingCommand| command.code != CANCEL.0;
        if state.unwritten.get(&self.id).is_some_and(is_unwritten) {
            state.unwritten.remove(&self.id);
            state.waiting.remove(&self.id);
            return false;
        }
        if state.waiting.contains_key(&self.id)
            && let Some(cancellation) = self.cancellation.take()
        {
            state.unwritten.insert(self.id, cancellation);
            self.link.wake.notify_one();
        }
        true
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.cancel();
        self.link.state().waiting.remove(&self.id);
    }
}

impl Link {
    /// After `ended`, the other end is told to stop waiting. Its answer may already be on its way, so it is still awaited.
    pub(super) async fn ask(
        &self,
        command: RemotingCommand,
        ended: impl Future<Output = ()>,
    ) -> Answer {
        let (answer, mut answered) = oneshot::channel();
        let cancellation = wire::cancellation(&command);
        let mut pending = {
            let mut state = self.state();
            if state.is_closed {
                return Err(self.unreachable("the connection is closed"));
            }
            let id = state.last_id.checked_add(1).unwrap_or(1);
            state.last_id = id;
            state.waiting.insert(id, answer);
            state.unwritten.insert(id, command.with_opaque(id));
            Pending {
                link: self,
                id,
                cancellation,
            }
        };
        self.wake.notify_one();
        let answer = tokio::select! {
            biased;
            answer = &mut answered => answer,
            () = ended => {
                if !pending.cancel() {
                    return Err(self.unreachable("the call has ended before it was sent"));
                }
                answered.await
            }
        };
        answer.map_err(|_| Failure::leader_gone())?
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn is_outdated(&self, broker: &Broker) -> bool {
        self.is_plain && broker.tls.dials_tls()
    }

    fn has_room(&self) -> bool {
        let state = self.state();
        !state.is_closed && state.waiting.len() < CALLS_MAX
    }

    fn unreachable(&self, why: &str) -> Failure {
        Failure::no_leader(format!("cannot relay the call to {}: {why}", self.address))
    }

    async fn run(self: Arc<Self>, net: Arc<dyn Net>, broker: Arc<Broker>) {
        let started = Instant::now();
        let connected = timeout(CONNECT_TIMEOUT, self.connect(&*net, &broker)).await;
        let rest = REST_MIN.max(4 * started.elapsed());
        let ended = match connected {
            Ok(Ok((reader, writer))) => tokio::select! {
                biased;
                ended = self.read(reader) => ended,
                ended = self.write(writer, &broker) => ended,
            },
            Ok(Err(error)) => Err(error),
            Err(late) => Err(io::Error::from(late).into()),
        };
        let Err(error) = ended else { return };
        tracing::debug!(address = self.address, %error, "lost the connection to another broker name");
        let closed = State {
            is_closed: true,
            rests_until: Some(Instant::now() + rest),
            ..State::default()
        };
        let state = mem::replace(&mut *self.state(), closed);
        for (id, answer) in state.waiting {
            if state.unwritten.contains_key(&id) {
                // Its caller may be giving up.
                let _ = answer.send(Err(self.unreachable(&error.to_string())));
            }
        }
    }

    async fn connect(
        &self,
        net: &dyn Net,
        broker: &Broker,
    ) -> Result<(FrameReader, FrameWriter), ConnectionError> {
        let (mut reader, mut writer) =
            frame_io::open(net.connect(&self.address).await?, SILENCE_MAX);
        writer
            .send(&signed(broker, RemotingCommand::request(CANCEL)))
            .await?;
        next(&mut reader).await?;
        Ok((reader, writer))
    }

    async fn read(&self, mut reader: FrameReader) -> Result<(), ConnectionError> {
        loop {
            let response = next(&mut reader).await?;
            let mut state = self.state();
            if wire::failure_in(&response)
                .is_some_and(|failure| failure.outcome != Outcome::Refused)
            {
                // This member may be cut off from its group.
                state.rests_until = Some(Instant::now());
            }
            if let Some(answer) = state.waiting.remove(&response.opaque) {
                // Its caller may be giving up.
                let _ = answer.send(Ok(response));
            }
        }
    }

    /// Returns `Ok` after it has closed an idle link.
    async fn write(&self, mut writer: FrameWriter, broker: &Broker) -> Result<(), ConnectionError> {
        let (mut frames, mut used, mut pinged) = (BytesMut::new(), Instant::now(), Instant::now());
        loop {
            while frames.len() < WRITE_BYTES {
                let Some((_, command)) = self.state().unwritten.pop_first() else {
                    break;
                };
                frame::encode(&signed(broker, command), &mut frames);
                used = Instant::now();
            }
            if pinged.elapsed() >= PING_INTERVAL {
                let is_needless = used.elapsed() >= IDLE_TIMEOUT || self.is_outdated(broker);
                let mut state = self.state();
                if state.waiting.is_empty() && is_needless {
                    state.is_closed = true;
                    return Ok(());
                }
                frame::encode(
                    &signed(broker, RemotingCommand::request(CANCEL)),
                    &mut frames,
                );
                pinged = Instant::now();
            }
            if frames.is_empty() {
                // Either is a reason to write.
                let _ = timeout_at(pinged + PING_INTERVAL, self.wake.notified()).await;
            } else {
                writer.write(&mut frames).await?;
            }
        }
    }
}

async fn next(reader: &mut FrameReader) -> Result<RemotingCommand, ConnectionError> {
    reader
        .next()
        .await?
        .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof).into())
}

fn signed(broker: &Broker, mut command: RemotingCommand) -> RemotingCommand {
    if let Some(credentials) = broker.config().auth.credentials() {
        credentials.sign(&mut command);
    }
    command
}
