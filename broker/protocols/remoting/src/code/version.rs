//! Version ordinals. Unit: position in RocketMQ's list of releases; newer is larger.

/// 3.0.7-SNAPSHOT: older clients cannot be asked to reset offsets (220).
pub const V3_0_7_SNAPSHOT: i32 = 28;
/// 3.1.8-SNAPSHOT: older clients cannot be asked for running info (307).
pub const V3_1_8_SNAPSHOT: i32 = 62;
/// 3.4.9: the first whose `maxReconsumeTimes` in request 36 counts.
pub const V3_4_9: i32 = 121;
/// 4.9.4: the first that reads routes as standard JSON.
pub const V4_9_4: i32 = 401;
/// 4.9.8.
pub const V4_9_8: i32 = 409;
/// 5.0.0.
pub const V5_0_0: i32 = 413;
/// 5.3.1: newer clients understand `GO_AWAY`.
pub const V5_3_1: i32 = 475;
/// 5.5.0.
pub(crate) const V5_5_0: i32 = 513;
/// Version that this project announces to its peers.
pub const CURRENT: i32 = V5_5_0;
/// Name of [`CURRENT`], as tools show it.
pub const CURRENT_NAME: &str = "V5_5_0";

/// Ordinal of 4.0.0. Since then each release has two ordinals: that of its snapshot, then its own.
const V4_0_0: i32 = 213;

/// Returns the release with the given ordinal, such as `5.5.0`.
#[must_use]
pub fn release(ordinal: i32) -> String {
    match i64::from(ordinal) + 1 - i64::from(V4_0_0) {
        behind @ 0.. => {
            let release = behind / 2;
            format!(
                "{}.{}.{}",
                4 + release / 100,
                release / 10 % 10,
                release % 10
            )
        }
        _ => "before 4.0".to_owned(),
    }
}

/// Returns the release of a client for display. The SDKs for gRPC have their own numbers.
#[must_use]
pub fn of_client(ordinal: i32, grpc_version: Option<&str>) -> String {
    grpc_version.map_or_else(|| release(ordinal), |version| format!("{version} (gRPC)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_name_their_release() {
        let ordinals = [V4_0_0, V4_9_8, V5_0_0, V5_5_0, 512, 0, i32::MIN];
        let expected = [
            "4.0.0",
            "4.9.8",
            "5.0.0",
            "5.5.0",
            "5.5.0",
            "before 4.0",
            "before 4.0",
        ];
        assert_eq!(ordinals.map(release), expected);
    }
}
