//! Proposes many commands with few log entries.

use futures::future::join_all;
use raftmq_state::Command;

use crate::{Node, error::Error};

/// Commands that wait in the proposer at a time, so that sends get in between.
const COMMANDS_AT_A_TIME: usize = 256;

impl Node {
    /// Proposes commands together, so that they share log entries. After an error, any of them may have been applied.
    pub async fn propose_all(&self, commands: Vec<Command>) -> Result<(), Error> {
        let mut commands = commands.into_iter();
        while commands.len() > 0 {
            let some = commands.by_ref().take(COMMANDS_AT_A_TIME);
            for result in join_all(some.map(|command| self.propose(command))).await {
                result?;
            }
        }
        Ok(())
    }
}
