//! Remoting frames on connections: reads and writes them with limits, charges their memory to a
//! budget, and accepts connections.
//!
//! A `Decoder` of `tokio-util` does not fit, because a frame holds part of the budget and has a
//! deadline from its first byte on.

pub mod frame_io;
pub mod intake;
pub mod outgoing;
