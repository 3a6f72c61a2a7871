//! Settings of lite topics.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LiteConfig {
    /// `enableLmqQuota`: `topics_max` applies.
    pub has_quota: bool,
    /// `maxLmqConsumeQueueNum`: most lite topics.
    pub topics_max: u32,
    /// `maxLiteSubscriptionCount`: most pairs of a client and a lite topic.
    pub subscriptions_max: u64,
    /// `liteSubscriptionCheckTimeoutMills`: a client that is silent for this long loses its subscriptions. Unit: ms.
    pub subscription_timeout_ms: u64,
    /// `minLiteTTl`: no lite topic expires sooner after its last message. Unit: ms.
    pub lifetime_min_ms: u64,
    /// `liteTtlCheckInterval`: time between searches for expired lite topics and subscriptions. Unit: ms.
    pub check_interval_ms: u64,
}

impl Default for LiteConfig {
    fn default() -> Self {
        Self {
            has_quota: false,
            topics_max: 20_000,
            subscriptions_max: 100_000,
            subscription_timeout_ms: 180_000,
            lifetime_min_ms: 900_000,
            check_interval_ms: 120_000,
        }
    }
}
