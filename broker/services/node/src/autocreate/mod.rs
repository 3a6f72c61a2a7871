//! Creates topics and consumer groups when clients first use them.

mod groups;
mod lite;
mod topics;

pub use self::{
    groups::{create_group, find_or_create_group},
    lite::{check_lite_name, lite_topics_max},
    topics::{
        MESSAGE_TYPE, PERM_READ_WRITE, PRIORITY, ensure_topic, ensure_topic_for_send,
        has_priorities, seconds,
    },
};
