//! Which lite topics may come into being.

use raftmq_config::BrokerConfig;
use raftmq_state::{
    limits::{LITE_NAME_BYTES_MAX, LITE_TOPICS_MAX},
    lite,
};

use crate::error::{Cause, Error};

pub fn check_lite_name(lite_topic: &str) -> Result<(), Error> {
    if lite::is_legal(lite_topic) {
        return Ok(());
    }
    let text = format!(
        "the name of a lite topic has 1 to {LITE_NAME_BYTES_MAX} letters, digits, '_' or '-'"
    );
    Err(Error::new(Cause::InvalidLiteTopic, text))
}

pub fn lite_topics_max(config: &BrokerConfig) -> usize {
    match config.lite.has_quota {
        true => LITE_TOPICS_MAX.min(config.lite.topics_max as usize),
        false => LITE_TOPICS_MAX,
    }
}
