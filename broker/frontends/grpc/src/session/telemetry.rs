//! The telemetry stream: settings and answers come in, settings and the commands of leaders go out.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{
    Stream as _, StreamExt as _,
    future::{OptionFuture, poll_fn},
    stream::{self, BoxStream},
};
use prost::Message as _;
use raftmq_node::access::Caller;
use raftmq_proto::v2::{
    self, Code, TelemetryCommand, settings::PubSub, telemetry_command::Command,
};
use raftmq_remoting::LanguageCode;
use tokio::time::sleep;
use tonic::{Status, Streaming};

use super::{
    Session, Sessions,
    channel::asker_of,
    link::Step,
    profile::Profile,
    settings::{self, GroupPolicy},
};
use crate::{
    call::Call,
    status::{self, Failure},
    time::duration_ms,
};

/// With several topics, the SDK for Node.js listens for its settings only once it has all routes, and then waits
/// without limit. So it gets them again after these pauses. Unit: ms.
const NODE_REPEATS: &[u64] = &[200, 1_000, 5_000];

/// Time for a client to close its stream after the end of its session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Commands are large, and this keeps them out of the state of every idle stream.
type Next = Result<Option<Box<TelemetryCommand>>, Failure>;

pub(crate) struct Telemetry {
    session: Arc<Session>,
    caller: Caller,
    incoming: Streaming<TelemetryCommand>,
    /// As the client has sent them. Decoded, they take several times the memory.
    settings: Option<Vec<u8>>,
    /// As the client was last told.
    policy: Option<GroupPolicy>,
    repeats: &'static [u64],
}

impl Telemetry {
    /// Returns the commands for the client.
    pub(crate) fn open(
        sessions: &Arc<Sessions>,
        call: &Call,
        incoming: Streaming<TelemetryCommand>,
    ) -> BoxStream<'static, Result<TelemetryCommand, Status>> {
        let counted = |session: Arc<Session>| {
            session
                .change(|profile| profile.streams += 1)
                .map(|()| session)
        };
        let session = match sessions.for_stream(call).and_then(counted) {
            Ok(session) => session,
            Err(failure) => return stream::iter([Ok(bare(&failure))]).boxed(),
        };
        let caller = call.caller.clone();
        let this = Box::new(Self {
            session,
            caller,
            incoming,
            settings: None,
            policy: None,
            repeats: &[],
        });
        let commands = stream::unfold(Some(this), |this| async move {
            let mut this = this?;
            match this.next().await {
                Ok(command) => Some((Ok(*command?), Some(this))),
                Err(failure) => Some((this.last_word(&failure), None)),
            }
        });
        commands.fuse().boxed()
    }

    async fn next(&mut self) -> Next {
        let session = Arc::clone(&self.session);
        let mut changes = session.state.subscribe();
        while !session.has_ended() {
            if self.settings.is_some() && session.state.borrow().policy != self.policy {
                return Ok(self.completed());
            }
            if let Some(command) = session.outbox.take() {
                return Ok(Some(command));
            }
            let repeat = self
                .repeats
                .first()
                .map(|ms| Box::pin(sleep(Duration::from_millis(*ms))));
            let incoming = poll_fn(|context| {
                Pin::new(&mut self.incoming)
                    .poll_next(context)
                    .map_ok(Box::new)
            });
            let command = tokio::select! {
                biased;
                () = session.gateway.stopped() => None,
                command = incoming => command,
                _ = changes.changed() => continue,
                () = session.outbox.until_filled() => continue,
                Some(()) = OptionFuture::from(repeat) => {
                    self.repeats = &self.repeats[1..];
                    return Ok(self.completed());
                }
            };
            let malformed =
                |status: Status| Failure::new(Code::BadRequest, status.message().to_owned());
            let Some(command) = command.transpose().map_err(malformed)? else {
                return Ok(None);
            };
            if let Some(answer) = Box::pin(self.read(command)).await? {
                return Ok(Some(answer));
            }
        }
        self.authorize(&session.profile())?;
        if self.caller.is_admitted() {
            Box::pin(self.until_closed()).await;
        }
        Ok(None)
    }

    /// Lets a client that has said goodbye close the stream itself. The SDKs would otherwise open a new one.
    async fn until_closed(&mut self) {
        tokio::select! {
            biased;
            _ = self.incoming.message() => {}
            () = self.session.gateway.stopped() => {}
            () = sleep(CLOSE_TIMEOUT) => {}
        }
    }

    /// Returns the answer to a command, if it has one.
    async fn read(&mut self, command: Box<TelemetryCommand>) -> Next {
        self.session.hear();
        if let Some(broker_name) = asker_of(&command).map(str::to_owned) {
            let mut link = self.session.link(Step::Join);
            link.reply = Some(command);
            // If this fails, the question times out.
            drop(self.session.tell(&broker_name, link).await);
            return Ok(None);
        }
        let Some(Command::Settings(settings)) = command.command else {
            return Ok(None);
        };
        self.declare(&settings)?;
        let profile = self.session.profile();
        let policy = join(&self.session, &profile).await?;
        self.session.set_policy(policy);
        if self.settings.replace(settings.encode_to_vec()).is_none()
            && self.is_node()
            && profile.topics.len() > 1
        {
            self.repeats = NODE_REPEATS;
        }
        Ok(self.completed())
    }

    fn declare(&self, settings: &v2::Settings) -> Result<(), Failure> {
        let declared = settings::declared(settings)?;
        self.authorize(&declared)?;
        if let Some(PubSub::Subscription(subscription)) = &settings.pub_sub
            && !declared.is_push()
        {
            let await_ms = subscription.long_polling_timeout.map(duration_ms);
            self.session
                .state
                .send_modify(|state| state.await_ms = await_ms);
        }
        self.session.state.send_if_modified(|state| {
            state.declares_filters = declared.is_push() && !declared.topics.is_empty();
            false
        });
        self.session.change(|profile| {
            profile.enter(declared.kind(), &declared.group);
            profile.kind = declared.kind;
            if let Some(agent) = &settings.user_agent {
                profile.set_sdk(agent.language().as_str_name(), &agent.version);
            }
            // A producer keeps the topics of its half messages, and the consumers of one SDK declare none.
            if !declared.group.is_empty() && !declared.topics.is_empty() {
                profile.topics.clear();
            }
            declared
                .topics
                .into_iter()
                .for_each(|topic| profile.add(topic));
        })
    }

    fn authorize(&self, profile: &Profile) -> Result<(), Failure> {
        Ok(profile
            .permissions()
            .into_iter()
            .try_for_each(|needed| self.caller.require(needed))?)
    }

    fn completed(&mut self) -> Option<Box<TelemetryCommand>> {
        let (session, mut settings) = (
            &self.session,
            v2::Settings::decode(self.settings.as_deref()?).ok()?,
        );
        self.policy.clone_from(&session.state.borrow().policy);
        let body_max =
            i32::try_from(session.gateway.broker.config().max_message_size).unwrap_or(i32::MAX);
        settings::complete(
            &mut settings,
            &session.profile(),
            self.policy.as_ref(),
            body_max,
            session.gateway.checks_types,
        );
        Some(Box::new(TelemetryCommand {
            status: Some(status::ok()),
            command: Some(Command::Settings(settings)),
        }))
    }

    /// Reports a failure as RocketMQ's proxy does, except that an error of the stream would crash Node.js.
    fn last_word(&self, failure: &Failure) -> Result<TelemetryCommand, Status> {
        match failure.code {
            code if code == Code::Unauthorized || self.is_node() => Ok(bare(failure)),
            code if code < Code::InternalError => {
                Err(Status::invalid_argument(failure.status().message))
            }
            _ => Err(Status::unavailable(failure.status().message)),
        }
    }

    fn is_node(&self) -> bool {
        self.session.profile().language() == LanguageCode::NODE_JS
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        // The profile does not grow, so this cannot fail.
        drop(self.session.change(|profile| profile.streams -= 1));
        if self.session.profile().streams == 0 {
            self.session.outbox.take_all();
        }
    }
}

/// Makes the client known to the leaders, and returns the policy of its group. One answer is enough, and while no
/// leader can be reached, so is this member's own copy of the group.
async fn join(session: &Session, profile: &Profile) -> Result<Option<GroupPolicy>, Failure> {
    let answers = session.tell_leaders(Step::Join).await;
    if profile.group.is_empty() {
        return Ok(None);
    }
    let node = &session.gateway.broker.node;
    let told = answers
        .iter()
        .flatten()
        .find_map(|told| told.policy.clone());
    let Some(policy) = told.or_else(|| GroupPolicy::of(node, profile)) else {
        let unknown = || {
            Failure::new(
                Code::ConsumerGroupNotFound,
                format!("there is no group {}", profile.group),
            )
        };
        return Err(answers
            .into_iter()
            .find_map(Result::err)
            .unwrap_or_else(unknown));
    };
    if policy.is_lite != profile.is_lite() {
        let text = "lite consumers need a group with the attribute lite.bind.topic, and others one without it";
        return Err(Failure::new(Code::IllegalConsumerGroup, text));
    }
    Ok(Some(policy))
}

fn bare(failure: &Failure) -> TelemetryCommand {
    TelemetryCommand {
        status: Some(failure.status()),
        command: None,
    }
}
