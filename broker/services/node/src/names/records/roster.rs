//! The records of the other broker names that this one has met. They are in the key-value table, because name servers
//! forget a broker name that is down, and so would a new leader.

use raftmq_state::State;

/// A key is a broker name. A value is a time, `open` or `drained`, and a formation id if known. Spaces separate them.
pub const NAMESPACE: &str = "broker-names";

/// The last contact with a name.
#[derive(Clone, Copy, Debug)]
pub struct Met {
    /// Unit: ms since 1970.
    pub at_ms: u64,
    /// Whether it was drained, so that nobody need miss it.
    pub is_retiring: bool,
}

pub fn parse(value: &str) -> Option<(Met, &str)> {
    let mut words = value.split(' ');
    let met = Met {
        at_ms: words.next()?.parse().ok()?,
        is_retiring: words.next()? == "drained",
    };
    Some((met, words.next().unwrap_or_default()))
}

pub fn recorded<'a>(state: &'a State, name: &str) -> Option<(Met, &'a str)> {
    parse(state.key_values.get(NAMESPACE, name)?)
}

/// Whether a name was in service when it was last met, or still had messages for its consumers during a drain.
pub fn has_work_left(state: &State, name: &str) -> bool {
    recorded(state, name).is_some_and(|(met, _)| !met.is_retiring)
}
