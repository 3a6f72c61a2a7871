//! Creates topics and consumer groups when clients first use them.

mod groups;
mod lite;
mod topics;

pub use self::{
    groups::{create_group, find_or_create_group},
    lite::lite_topics_max,
    topics::{ensure_topic, ensure_topic_for_send, seconds},
};
pub use self::{
    lite::check_lite_name,
    topics::{MESSAGE_TYPE, PERM_READ_WRITE, PRIORITY, has_priorities, unit_flag},
};
