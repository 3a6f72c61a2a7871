//! Whether a group pops or pulls a topic. The modes are stored in the replicated key-value table.

use raftmq_state::{Command, State};

use crate::{error::Error, node::Node};

/// Namespace of the modes in the key-value table.
const MODES: &str = "messageRequestMode";

/// Deletes the modes of a deleted topic or group, since the key-value table has limited room.
pub async fn forget_request_modes(node: &Node, name: &str) -> Result<(), Error> {
    let keys = keys_with(&node.machine.state(), name);
    for key in keys {
        let namespace = MODES.to_owned();
        node.propose(Command::DeleteKv { namespace, key }).await?;
    }
    Ok(())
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
