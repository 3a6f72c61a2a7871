//! Carries the caller of a request to the leader, which authorizes it like one of its own.
//!
//! The address travels in the frame between brokers. Identity and listener travel in a header field, unless they are
//! those of an ordinary client.
//!
//! A user travels as the signature of the request, which the leader checks itself: a follower may be behind.

use std::borrow::Cow;

use raftmq_auth::signature;
use raftmq_node::{
    Node,
    access::{Caller, Identity, Listener},
    leadership::router::Attempt,
};
use raftmq_remoting::RemotingCommand;
use raftmq_replica::raft::ForwardError;
use tokio::time::Instant;

/// Name of the field. Its value is the identity, a space, and the listener.
const CALLER: &str = "raftmqCaller";
/// The field of a send's [`Attempt`].
const ATTEMPT: &str = "raftmqAttempt";
const ORDINARY: (Identity, Listener) = (Identity::Anonymous, Listener::Remoting);

/// Has the leader handle a client's request.
pub async fn to_leader(
    node: &Node,
    caller: &Caller,
    (command, attempt): (&RemotingCommand, Option<Attempt>),
    deadline: Instant,
) -> Result<Option<RemotingCommand>, ForwardError> {
    // Below the floor, a leader of the last release may ignore the caller and the attempt.
    node.require_floor().map_err(|_| ForwardError::NotLeader)?;
    let mut command = stamped(command, (&caller.identity, &caller.listener));
    if attempt.is_some() {
        set_attempt(command.to_mut(), attempt);
    }
    node.consensus
        .forward(caller.address, &command, deadline)
        .await
}

/// Returns the request with its caller.
pub(crate) fn stamped<'a>(
    command: &'a RemotingCommand,
    (identity, listener): (&Identity, &Listener),
) -> Cow<'a, RemotingCommand> {
    let mut command = Cow::Borrowed(command);
    if command.ext_fields.contains(CALLER) || command.ext_fields.contains(ATTEMPT) {
        unstamp(command.to_mut());
    }
    if let Identity::User(credentials) = identity
        && signature::access_key(&command).is_none()
    {
        credentials.sign(command.to_mut());
    }
    let is_member = *identity == Identity::Member;
    if !is_member && *listener == Listener::Remoting {
        return command;
    }
    let identity = if is_member { "member" } else { "anonymous" };
    let (listener, name) = match listener {
        Listener::Remoting | Listener::NameServer | Listener::Grpc => ("remoting", ""),
        Listener::External(name) => ("external:", &**name),
        Listener::Admin => ("admin", ""),
        Listener::Console => ("console", ""),
        Listener::Raft => ("raft", ""),
    };
    let fields = &mut command.to_mut().ext_fields;
    fields.insert(CALLER, format_args!("{identity} {listener}{name}"));
    command
}

/// Restores a request to what was signed.
pub(crate) fn unstamp(command: &mut RemotingCommand) {
    while command.ext_fields.remove(CALLER) {}
    set_attempt(command, None);
}

/// Replaces whatever attempt a request for the leader names.
pub fn set_attempt(command: &mut RemotingCommand, attempt: Option<Attempt>) {
    while command.ext_fields.remove(ATTEMPT) {}
    if let Some(attempt) = attempt {
        command.ext_fields.insert(ATTEMPT, attempt);
    }
}

/// Returns the attempt of a request that a member has forwarded.
pub fn attempt_of(command: &RemotingCommand) -> Option<Attempt> {
    let field = command.ext_fields.get(ATTEMPT)?;
    field.parse().ok()
}

/// Returns who has made a forwarded request, and where.
pub(crate) fn origin_of(command: &RemotingCommand) -> (Identity, Listener) {
    let field = command.ext_fields.get(CALLER);
    field.and_then(parse).unwrap_or(ORDINARY)
}

fn parse(field: &str) -> Option<(Identity, Listener)> {
    let (identity, listener) = field.split_once(' ')?;
    let identity = match identity {
        "anonymous" => Identity::Anonymous,
        "member" => Identity::Member,
        _ => return None,
    };
    let listener = match listener {
        "remoting" => Listener::Remoting,
        "admin" => Listener::Admin,
        "console" => Listener::Console,
        "raft" => Listener::Raft,
        other => Listener::External(other.strip_prefix("external:")?.into()),
    };
    Some((identity, listener))
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::RequestCode;

    use super::*;

    #[test]
    fn the_leader_sees_the_real_caller_whatever_the_client_has_written() {
        let plain = RemotingCommand::request(RequestCode::SEND_MESSAGE);
        let forged = plain
            .clone()
            .with_ext(CALLER, "member raft")
            .with_ext(ATTEMPT, "1 1 1");
        let outside = Listener::External("from outside".into());
        for listener in [
            Listener::Remoting,
            outside,
            Listener::Admin,
            Listener::Console,
        ] {
            let caller = (&Identity::Anonymous, &listener);
            for command in [&plain, &forged] {
                let seen = origin_of(&stamped(command, caller));
                assert_eq!(seen, (Identity::Anonymous, listener.clone()));
            }
        }
    }
}
