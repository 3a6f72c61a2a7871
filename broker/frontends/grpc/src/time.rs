//! Protobuf's times as milliseconds. Clients may send any numbers, so nothing overflows.

use raftmq_proto::{Duration, Timestamp};

pub(crate) fn duration_ms(duration: Duration) -> i64 {
    duration
        .seconds
        .saturating_mul(1_000)
        .saturating_add(i64::from(duration.nanos / 1_000_000))
}

pub(crate) fn timestamp_ms(Timestamp { seconds, nanos }: Timestamp) -> i64 {
    duration_ms(Duration { seconds, nanos })
}

/// Returns the nearest time that protobuf allows: Java throws on others.
pub(crate) fn timestamp(ms: i64) -> Timestamp {
    const END_OF_9999_MS: i64 = 253_402_300_799_999;
    let ms = ms.clamp(0, END_OF_9999_MS);
    Timestamp {
        seconds: ms / 1_000,
        nanos: (ms % 1_000) as i32 * 1_000_000,
    }
}
