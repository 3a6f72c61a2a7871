//! Shared by the tests of all services.

use raftmq_state::{Command, EntryPosition, Output, PayloadBuilder, State};

/// Returns the state after applying `commands` to an empty one.
pub fn state_with(commands: &[Command]) -> State {
    let mut payload = PayloadBuilder::new(1);
    for command in commands {
        payload.push(&command.encode());
    }
    let at = EntryPosition {
        index: 1,
        payload_physical_offset: 0,
    };
    let mut state = State::new();
    let applied = state.apply(at, &payload.finish(), &mut Output::default());
    applied.expect("the commands are valid");
    state
}
