//! Whether a group pops or pulls a topic. The modes are stored in the replicated key-value table.

use raftmq_config::ConsumeMode;
use raftmq_groups::modes::{MODES, mode_key};
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    autocreate::find_or_create_group,
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{self, MessageRequestMode},
    name,
};

use super::PopService;

const PULL: &str = "PULL";
const POP: &str = "POP";

/// How a consumer fetches messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMode {
    Pull,
    /// It also pops the queues of this many other consumers; of all, if that is not positive.
    Pop {
        others: i32,
    },
}

impl RequestMode {
    /// Returns RocketMQ's name of the mode.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pull => PULL,
            Self::Pop { .. } => POP,
        }
    }
}

/// Sets whether a group pops or pulls a topic.
#[derive(Debug)]
pub struct SetRequestMode(pub MessageRequestMode);

impl Operation for SetRequestMode {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

/// Asks for all modes that were set.
#[derive(Debug)]
pub struct ListRequestModes;

impl Operation for ListRequestModes {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

impl PopService {
    pub async fn set_request_mode(
        &self,
        request: Authorized<'_, SetRequestMode>,
    ) -> Result<(), Error> {
        let node = &self.parts.node;
        let SetRequestMode(mode) = request.into_inner();
        let (topic, group) = (&mode.topic, &mode.consumer_group);
        if name::is_retry_topic(topic) {
            let text = "retry topic is not allowed to set mode";
            return Err(Error::new(Cause::Forbidden, text));
        }
        if node.machine.state().topic(topic).is_none() {
            return Err(Error::topic_not_found(topic));
        }
        // A consumer sets the mode before its first heartbeat.
        find_or_create_group(node, group).await?;
        match mode.mode.as_str() {
            POP | PULL => {}
            other => {
                let text = format!("mode must be PULL or POP, not '{other}'");
                return Err(Error::new(Cause::InvalidArgument, text));
            }
        }
        let value = String::from_utf8_lossy(&body::encode(&mode)).into_owned();
        self.modes.put_mode(topic, group, value).await
    }

    pub fn request_modes(&self, _: Authorized<'_, ListRequestModes>) -> Vec<MessageRequestMode> {
        let state = self.parts.node.machine.state();
        let stored = state.key_values.iter(MODES);
        stored.filter_map(|(_, text)| decoded(text)).collect()
    }
}

/// Returns the mode that was set, for a lane also that of its base, or else the configured one. Retry topics are always pulled.
pub(super) fn mode_of(node: &Node, topic: &str, group: &str) -> RequestMode {
    let stored = {
        let state = node.machine.state();
        let of_group = |group| state.key_values.get(MODES, &mode_key(topic, group));
        let of_base = || of_group(&state.lanes.get(group)?.base);
        of_group(group).or_else(of_base).and_then(decoded)
    };
    let pops = node.config().pops;
    match stored {
        Some(stored) if stored.mode == POP => RequestMode::Pop {
            others: stored.pop_share_queue_num,
        },
        None if pops.default_mode == ConsumeMode::Pop && !name::is_retry_topic(topic) => {
            RequestMode::Pop {
                others: pops.default_share,
            }
        }
        _ => RequestMode::Pull,
    }
}

fn decoded(text: &str) -> Option<MessageRequestMode> {
    // It was encoded when it was stored.
    body::decode(text.as_bytes()).ok()
}
