//! Not the catalog that broker names share, which is in [`crate::cluster`].
//!
//! This module creates topics and consumer groups when clients first use them, and defines what services ask of the
//! name servers ([`Registry`]).

mod groups;
mod lite;
mod registry;
pub(crate) mod start_list;
mod topics;

pub(crate) use self::{
    groups::{create_group, find_or_create_group},
    lite::lite_topics_max,
    topics::{ensure_topic, ensure_topic_for_send, seconds},
};
pub use self::{
    lite::check_lite_name,
    registry::Registry,
    start_list::{ListStarts, StartList, Untold},
    topics::{MESSAGE_TYPE, PERM_READ_WRITE, PRIORITY, has_priorities, unit_flag},
};
