//! Settings of messages that wait: transactions, timers, popped messages.

/// Transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transactionTimeOut`: age at which a half message is first checked. Unit: ms.
    pub timeout_ms: u64,
    /// `transactionCheckMax`: checks after which a half message is given up.
    pub check_max: u32,
    /// `transactionCheckInterval`: time between rounds of checks. Unit: ms.
    pub check_interval_ms: u64,
    /// `rejectTransactionMessage`: half messages are refused.
    pub reject: bool,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            timeout_ms: 6_000,
            check_max: 15,
            check_interval_ms: 30_000,
            reject: false,
        }
    }
}

/// Timer messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimerConfig {
    /// `timerWheelEnable`: messages may set the time at which they are delivered.
    pub enable: bool,
    /// `timerMaxDelaySec`: longest delay. Unit: seconds.
    pub max_delay_sec: u64,
    /// `timerRollWindowSlot`: a message that waits longer is stored again after this time, so that its old copy in
    /// the log may expire. Unit: seconds, RocketMQ's slots at its default precision.
    pub roll_window_sec: u64,
    /// `recallMessageEnable`: producers may recall a timer message.
    pub recall_enable: bool,
    /// `allowRecallWhenBrokerNotWriteable`: recalls are accepted even if `brokerPermission` forbids writing.
    pub recall_when_read_only: bool,
}

impl Default for TimerConfig {
    fn default() -> Self {
        Self {
            enable: true,
            max_delay_sec: 259_200,
            roll_window_sec: 172_800,
            recall_enable: false,
            recall_when_read_only: true,
        }
    }
}

/// How consumers fetch messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumeMode {
    /// `PULL`.
    Pull,
    /// `POP`.
    Pop,
}

/// Pop consumption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PopConfig {
    /// `enableRetryTopicV2`: retry topics are called `%RETRY%group+topic`, not
    /// `%RETRY%group_topic`. Both are read.
    pub retry_topic_v2: bool,
    /// `popFromRetryProbability`: share of pops that read the retry topic first. Unit: percent.
    pub from_retry_probability: u32,
    /// `popPollingSize`: pops that may wait for the same queues of a group.
    pub polling_size: u32,
    /// `maxPopPollingSize`: pops that may wait in all.
    pub polling_size_all: u32,
    /// `defaultMessageRequestMode`: mode of consumers that ask the broker for queues, unless their group has one.
    pub default_mode: ConsumeMode,
    /// `defaultPopShareQueueNum`: number of other consumers whose queues such a consumer also pops; below 1: all.
    pub default_share: i32,
    /// `popFromRetryProbabilityForPriority`: replaces `popFromRetryProbability` in pops by priority.
    pub priority_retry_probability: u32,
    /// `priorityOrderAsc`: a greater number is a higher priority; otherwise 0 is the highest.
    pub priority_ascending: bool,
}

impl Default for PopConfig {
    fn default() -> Self {
        Self {
            retry_topic_v2: false,
            from_retry_probability: 20,
            polling_size: 1_024,
            polling_size_all: 100_000,
            default_mode: ConsumeMode::Pull,
            default_share: -1,
            priority_retry_probability: 0,
            priority_ascending: true,
        }
    }
}
