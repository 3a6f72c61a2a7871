//! Topics and groups that come into being when clients use them, and what the name servers know of them.

mod groups;
mod registry;
mod topics;

pub use self::{
    groups::{create_group, find_or_create_group},
    registry::Registry,
    topics::{
        MESSAGE_TYPE, PERM_READ_WRITE, PRIORITY, ensure_topic, ensure_topic_for_send,
        has_priorities, unit_flag,
    },
};
