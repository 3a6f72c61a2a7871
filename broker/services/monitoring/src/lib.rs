//! What a broker reports about itself and its consumer groups.

pub mod monitoring;
