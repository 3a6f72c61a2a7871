//! Where it is stored whether a consumer group pops or pulls a topic.

use std::fmt::Debug;

use futures::future::BoxFuture;
use raftmq_node::{Node, error::Error};
use raftmq_state::{Command, State};

/// Namespace of the modes in the key-value table.
pub const MODES: &str = "messageRequestMode";

/// Names a mode there and in the catalog. Neither name can contain `@`.
pub fn mode_key(topic: &str, group: &str) -> String {
    format!("{topic}@{group}")
}

/// Stores modes: in the catalog if there is one, and otherwise under this broker name alone.
pub trait ModeStore: Debug + Send + Sync {
    /// `mode` is the encoded `MessageRequestMode`.
    fn put_mode<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        mode: String,
    ) -> BoxFuture<'a, Result<(), Error>>;
}

/// Deletes the modes of a deleted topic or group, since the key-value table has limited room.
pub async fn forget_request_modes(node: &Node, name: &str) -> Result<(), Error> {
    let keys = keys_with(&node.machine.state(), name);
    let delete = |key| Command::DeleteKv {
        namespace: MODES.to_owned(),
        key,
    };
    node.propose_all(keys.into_iter().map(delete).collect())
        .await
}

/// Returns the keys of modes whose topic or group has this name and no longer exists.
fn keys_with(state: &State, name: &str) -> Vec<String> {
    let is_gone = |key: &str| {
        let Some((topic, group)) = key.split_once('@') else {
            return false;
        };
        topic == name && state.topic(topic).is_none()
            || group == name && state.group(group).is_none()
    };
    let keys = state.key_values.iter(MODES).map(|(key, _)| key);
    keys.filter(|key| is_gone(key)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use raftmq_node::testing::state_with;
    use raftmq_remoting::body::TopicConfig;

    use super::*;

    #[test]
    fn modes_go_with_their_topic_or_their_group() {
        let mut commands = vec![Command::PutTopic {
            config: TopicConfig::new("there", 1, 6),
            only_if_absent: false,
        }];
        for (topic, group) in [("there", "g"), ("there", "h"), ("gone", "g")] {
            commands.push(Command::PutKv {
                namespace: MODES.to_owned(),
                key: mode_key(topic, group),
                value: "{}".to_owned(),
            });
        }
        let state = state_with(&commands);
        assert_eq!(keys_with(&state, "there"), [""; 0]);
        assert_eq!(keys_with(&state, "gone"), ["gone@g"]);
        assert_eq!(keys_with(&state, "g"), ["gone@g", "there@g"]);
    }
}
