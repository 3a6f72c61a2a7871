//! Recognizes messages that ask for a later delivery.

use raftmq_remoting::properties::{
    PROPERTY_TIMER_DELAY_MS, PROPERTY_TIMER_DELAY_SEC, PROPERTY_TIMER_DELIVER_MS,
    PROPERTY_TIMER_OUT_MS, Properties,
};

/// Removes the requested delivery time, unless the timer has already delivered the message.
pub(crate) fn forget(properties: &mut Properties) {
    if properties.get(PROPERTY_TIMER_OUT_MS).is_none() {
        for key in [
            PROPERTY_TIMER_DELAY_SEC,
            PROPERTY_TIMER_DELAY_MS,
            PROPERTY_TIMER_DELIVER_MS,
        ] {
            properties.remove(key);
        }
    }
}
