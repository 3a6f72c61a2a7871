//! Relays the small calls of one client that are ready together as one call.
//!
//! The first call starts a task. Others join it until that task begins to run, which is usually when their connection has
//! no more requests. They share the frame, the check of the signature and the wait for the answer. The owner serves each
//! as if it had come alone, so one may fail while the others succeed.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use raftmq_node::leadership::router::Attempt;
use raftmq_peers::grpc_relay::set_attempt;
use raftmq_proto::v2::Code;
use tokio::sync::oneshot;

use super::{
    ANSWER_TIME, LeaderCall,
    wire::{self, BUNDLE_OF, Bundle, PARTS_MAX, Part, PartAnswer, PartAnswers},
};
use crate::{call::Call, gateway::Gateway, status::Failure};

/// A longer request travels alone, since it would save little. Unit: bytes.
const PART_BYTES_MAX: usize = 8 << 10;
/// A bundle has the deadline of its first call, which may differ by this much from that of another.
const DEADLINE_SPREAD: Duration = ANSWER_TIME.checked_div(2).unwrap();
/// Number of the newest bundles that a call may join.
const SEARCHED: usize = 8;

/// The encoded response. Without any, the call is to travel alone.
type Answer = Option<Result<Bytes, Failure>>;

/// Calls that differ only in their requests.
struct Open {
    broker_name: String,
    method: &'static str,
    unknown_name: Code,
    first: Call,
    /// That of any part. It shows the owner that the others come from a member.
    attempt: Option<Attempt>,
    parts: Vec<Part>,
    callers: Vec<oneshot::Sender<Answer>>,
}

impl Open {
    fn takes(&self, broker_name: &str, method: &str, call: &Call) -> bool {
        let (one, other) = (self.first.deadline, call.deadline);
        // Calls share their metadata only if they have come over one connection, with the same signature.
        Arc::ptr_eq(&self.first.metadata, &call.metadata)
            && self.parts.len() < PARTS_MAX
            && (self.method, &*self.broker_name) == (method, broker_name)
            && one.max(other) - one.min(other) <= DEADLINE_SPREAD
    }
}

/// The bundles whose tasks have not begun, and the id of the last one.
#[derive(Default)]
pub(crate) struct Bundles(Mutex<(BTreeMap<u64, Open>, u64)>);

impl std::fmt::Debug for Bundles {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Bundles").finish_non_exhaustive()
    }
}

impl Bundles {
    fn lock(&self) -> MutexGuard<'_, (BTreeMap<u64, Open>, u64)> {
        self.0.lock()
    }

    /// Adds a call to a bundle. Returns the id of that if it is new.
    fn add<R: LeaderCall>(
        &self,
        broker_name: &str,
        call: &Call,
        (request, attempt): (Bytes, Option<Attempt>),
        caller: oneshot::Sender<Answer>,
    ) -> Option<u64> {
        let part = Part {
            request,
            attempt: attempt.map(|attempt| attempt.to_string()),
        };
        let (open, last_id) = &mut *self.lock();
        let mut newest = open.values_mut().rev().take(SEARCHED);
        if let Some(bundle) = newest.find(|one| one.takes(broker_name, R::METHOD, call)) {
            bundle.attempt = bundle.attempt.or(attempt);
            bundle.parts.push(part);
            bundle.callers.push(caller);
            return None;
        }
        let bundle = Open {
            broker_name: broker_name.to_owned(),
            method: R::METHOD,
            unknown_name: R::UNKNOWN_NAME,
            first: call.clone(),
            attempt,
            parts: vec![part],
            callers: vec![caller],
        };
        *last_id += 1;
        open.insert(*last_id, bundle);
        Some(*last_id)
    }
}

impl Gateway {
    /// Relays a call together with others, and returns its encoded response. With `None`, nothing was done.
    pub(super) async fn ask_in_bundle<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
        attempt: Option<Attempt>,
    ) -> Answer {
        if !R::MAY_BUNDLE || request.encoded_len() > PART_BYTES_MAX {
            return None;
        }
        let part = (request.encode_to_vec().into(), attempt);
        let (caller, answered) = oneshot::channel();
        if let Some(id) = self.bundles.add::<R>(broker_name, call, part, caller) {
            tokio::spawn(Arc::clone(self).relay_bundle(id));
        }
        (answered.await).unwrap_or_else(|_| Some(Err(Failure::leader_gone())))
    }

    async fn relay_bundle(self: Arc<Self>, id: u64) {
        let Some(mut bundle) = self.bundles.lock().0.remove(&id) else {
            return;
        };
        let mut callers = std::mem::take(&mut bundle.callers);
        let answers = match callers.len() {
            1 => Ok(None),
            _ => tokio::select! {
                biased;
                // Their memory pays for the bundle, so it must end with them.
                () = all_gone(&mut callers) => return,
                answers = self.ask_for_all(bundle) => answers,
            },
        };
        let mut answers = answers.map(|answers| answers.map(Vec::into_iter));
        for caller in callers {
            let answer = match &mut answers {
                Ok(Some(answers)) => answers.next().map(PartAnswer::into_result),
                Ok(None) => None,
                Err(failure) => Some(Err(failure.clone())),
            };
            // The caller may have given up.
            let _ = caller.send(answer);
        }
    }

    /// Returns an answer for each part, or `None` if the owner runs a release without bundles.
    async fn ask_for_all(&self, open: Open) -> Result<Option<Vec<PartAnswer>>, Failure> {
        let (name, call, count) = (&open.broker_name, &open.first, open.parts.len());
        let (method, bundle) = (
            format!("{BUNDLE_OF}{}", open.method),
            Bundle { parts: open.parts },
        );
        let mut command = wire::encode_call(name, &method, call, &bundle)?;
        set_attempt(&mut command, open.attempt);
        let answer = match *name == self.name {
            true => {
                let (client, calls) = (call.caller.address, count as u64);
                self.ask_own_leader(client, (command, calls), call.deadline, pending())
                    .await
            }
            false => {
                self.ask_other_name(name, open.unknown_name, command, call.deadline, pending())
                    .await
            }
        };
        let body = match wire::body_of(name, answer?) {
            Err(failure) if failure.code == Code::NotImplemented => return Ok(None),
            body => body?,
        };
        let answers = PartAnswers::decode(body).map_err(wire::malformed)?.parts;
        match answers.len() == count {
            true => Ok(Some(answers)),
            false => Err(wire::malformed("it has another number of parts")),
        }
    }
}

async fn all_gone(callers: &mut [oneshot::Sender<Answer>]) {
    for caller in callers {
        caller.closed().await;
    }
}
