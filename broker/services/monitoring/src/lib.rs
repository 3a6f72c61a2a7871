//! What a broker reports about itself and its consumer groups.
//!
//! Use it through `raftmq_service`. Hidden items are for the other services alone, and may change in any release.

pub mod monitoring;
