//! How full a restore may make the disk.

use raftmq_config::RetentionConfig;

/// Left free below the broker's own limits, for its indexes. Unit: percent of the disk.
const MARGIN: u64 = 5;

/// The shares of the disk that may be used after a restore. Unit: percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskLimits {
    /// With the messages that the leader had. A broker refuses sends soon above it.
    pub(crate) needed: u64,
    /// With messages that the leader had already deleted.
    pub(crate) optional: u64,
}

impl DiskLimits {
    /// Returns the limits for a broker with these settings.
    #[must_use]
    pub fn of(retention: &RetentionConfig) -> Self {
        let below = |ratio: u8| u64::from(ratio).saturating_sub(MARGIN);
        Self {
            needed: below(retention.warning_ratio),
            optional: below(retention.max_used_ratio),
        }
    }

    /// A standby must hold all that its original does, on a disk of the same size.
    pub(crate) fn for_standby(self) -> Self {
        Self {
            needed: (self.needed + 2 * MARGIN)
                .min(100 - MARGIN)
                .max(self.needed),
            ..self
        }
    }
}

impl Default for DiskLimits {
    fn default() -> Self {
        Self::of(&RetentionConfig::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_stays_below_the_limits_of_its_broker() {
        let shares = |limits: DiskLimits| (limits.optional, limits.needed);
        assert_eq!(shares(DiskLimits::default()), (70, 85));
        let mut retention = RetentionConfig::default();
        (retention.max_used_ratio, retention.warning_ratio) = (95, 99);
        assert_eq!(shares(DiskLimits::of(&retention)), (90, 94));
    }
}
