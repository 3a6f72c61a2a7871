//! Every limit of the state machine, with its unit and its reason.
//!
//! These numbers are part of the replicated function: two replicas with different values would answer the same command
//! differently. Changing one needs a new payload version.

/// Most queues one topic may have. Unit: queues. RocketMQ topics have 4 to 1024 in practice; the
/// bound keeps one small command from reserving a large table on every replica.
pub const QUEUES_PER_TOPIC_MAX: u32 = 16_384;

/// Most queues in all topics together. Unit: queues. Ten times the 100,000 queues that the consume queue is designed
/// for.
pub const QUEUES_MAX: usize = 1 << 20;

/// Most topics, retry and dead-letter topics included. Unit: topics.
pub const TOPICS_MAX: usize = 1 << 17;

/// Most subscription groups. Unit: groups.
pub const GROUPS_MAX: usize = 1 << 17;

/// Longest topic or group name. Unit: bytes of UTF-8. Source: the one-byte topic length that
/// RocketMQ's stored record had before version 2; `%RETRY%` and `%DLQ%` topics may use all of it.
pub const NAME_BYTES_MAX: usize = 255;

/// Largest body of one topic, group or key-value command. Unit: bytes. Attributes and dynamic configuration take a few
/// KiB, and each checkpoint contains all of them.
pub(crate) const METADATA_COMMAND_BYTES_MAX: usize = 256 * 1024;

/// Largest size of all attributes of one topic or group, names and values together. Unit: bytes. As much as one command
/// can carry.
pub const ATTRIBUTES_BYTES_MAX: usize = METADATA_COMMAND_BYTES_MAX;

/// Most consumer offsets. Unit: (group, topic, queue_id) triples. Forty groups on each of the
/// 100,000 queues; about 50 bytes each in memory and in a checkpoint.
pub(crate) const CONSUMER_OFFSETS_MAX: usize = 1 << 22;

/// Most packs. Unit: packs. Full ones hold a terabyte together; 64 bytes each in memory and in a checkpoint.
pub(crate) const PACKS_MAX: usize = 1 << 20;

/// Most orderly queue locks. Unit: (group, topic, queue_id) triples.
pub(crate) const QUEUE_LOCKS_MAX: usize = 1 << 20;

/// Longest client id, and attempt id of a pop. Unit: bytes of UTF-8. Clients build them from address, process id and a
/// suffix.
pub const CLIENT_ID_BYTES_MAX: usize = 1024;

/// Most keys in the replicated key-value table, over all namespaces that have no limit of their own. Unit: keys.
pub const KEY_VALUES_MAX: usize = 1 << 14;

/// Most subscriptions in the key-value table, from feature level 7 on. Unit: (group, topic) pairs. Two for each of the
/// most groups; about 200 bytes each in memory.
pub const SUBSCRIPTIONS_MAX: usize = 1 << 18;

/// Largest size of their keys and values together, which each checkpoint contains. Unit: bytes.
pub(crate) const SUBSCRIPTION_BYTES_MAX: usize = 32 << 20;

/// Most starts that are adopted from other broker names. Unit: (group, topic) pairs. Each is kept only until its group
/// has an offset in every queue.
pub(crate) const ADOPTED_STARTS_MAX: usize = 1 << 18;

/// Most starts of groups in topics that they have only named. Unit: (group, topic) pairs. Each is kept only until the
/// group's first offset there.
pub(crate) const NAMED_STARTS_MAX: usize = 1 << 18;

/// From this many runs of skipped messages on, no more are recorded. Unit: runs of consecutive offsets. 16 bytes each in a
/// checkpoint.
pub(crate) const SKIPPED_RUNS_MAX: usize = 1 << 20;

/// The same limit for one group, so that a group whose members disagree for good does not stop the releases of others.
pub(crate) const GROUP_SKIPPED_RUNS_MAX: usize = SKIPPED_RUNS_MAX / 4;

/// The same for the filters and lanes that have skipped messages for one group in one topic.
pub(crate) const SKIPPERS_MAX: usize = 64;

/// Most pending moves; beyond this, the oldest are dropped. Unit: (group, topic, queue_id) triples. 29 bytes each in a
/// checkpoint.
pub const MOVES_MAX: usize = 1 << 18;

/// Largest size of the catalog, which each checkpoint contains. Unit: bytes. Enough for the most topics, groups and users.
pub(crate) const CATALOG_BYTES_MAX: usize = 192 << 20;

/// Most tombstones of one kind in the catalog; beyond this, the oldest is dropped. Unit: records.
pub(crate) const TOMBSTONES_MAX: usize = 1 << 14;

/// Most users. Unit: users.
pub const USERS_MAX: usize = 10_000;

/// Largest size of all users with their policies, which each checkpoint contains. Unit: bytes.
pub(crate) const USER_BYTES_MAX: usize = 32 << 20;

/// Most schedule levels with recorded progress. Unit: levels. RocketMQ has 18 and lets
/// `messageDelayLevel` name more.
pub(crate) const SCHEDULE_LEVELS_MAX: usize = 1024;

/// Time after its last renewal at which an orderly queue lock may be taken by another client. Unit: ms. Source:
/// RocketMQ `RebalanceLockManager`, 60 s; clients renew every 20 s.
pub(crate) const QUEUE_LOCK_EXPIRY_MS: u64 = 60_000;

/// Most pending half messages. Unit: messages. About 60 bytes each in memory, 32 in a checkpoint. RocketMQ gives one up
/// after 15 checks, by default 8 minutes, so this allows 2,000 abandoned transactions per second.
pub(crate) const HALF_MESSAGES_MAX: usize = 1 << 20;

/// Most half messages that were given up but can still be ended by their producers. Unit: messages. 16 bytes each in a
/// checkpoint. Beyond this, the oldest is dropped. Enough for a day with 1.5 abandoned transactions per second.
pub(crate) const GIVEN_UP_MAX: usize = 1 << 17;

/// Most recalled timer messages that are not due yet. Unit: messages. About 120 bytes each in memory, 60 in a
/// checkpoint.
pub(crate) const RECALLED_TIMERS_MAX: usize = 1 << 17;

/// Most recent timer messages that are kept to check deliveries against. A delivery is composed within milliseconds, so
/// only few are needed; beyond this, old ones are joined.
pub(crate) const RECENT_TIMERS_MAX: usize = 256;

/// Most popped messages that are neither acknowledged nor due, over all groups. Unit: messages. A message that was
/// popped alone takes about 100 bytes in memory and 32 in a checkpoint; 32 messages popped together take the same.
pub const POPPED_MAX: usize = 1 << 20;

/// The same limit for one group, so that a group that never acknowledges does not keep others from popping.
pub const GROUP_POPPED_MAX: usize = POPPED_MAX / 4;

/// Most lite topics of all parents. Unit: lite topics. Each is a queue of the consume queue, and takes 24 bytes and its
/// name in a checkpoint.
pub const LITE_TOPICS_MAX: usize = 1 << 18;

/// Longest name of a lite topic. Unit: bytes. Source: RocketMQ's proxy.
pub const LITE_NAME_BYTES_MAX: usize = 64;

/// Most subscriptions to lite topics. Unit: (client, lite topic) pairs. Ten times RocketMQ's default.
pub(crate) const LITE_SUBSCRIPTIONS_MAX: usize = 1 << 20;

/// Most groups that get all lite topics of one parent. Unit: groups. Every message is noted for each of them.
pub const WILDCARD_GROUPS_MAX: usize = 64;

/// Queue numbers from here on are left to ordinary topics, so that short-lived lite topics cannot use them all up.
pub(crate) const LITE_QUEUE_NUMBER_MAX: u32 = u32::MAX - (1 << 26);

/// Longest unique key of a recalled message. Unit: bytes. Keys made by clients have 32 or 56.
pub(crate) const UNIQUE_KEY_BYTES_MAX: usize = 1024;

/// Largest queue offset. Unit: messages. Source: offsets travel as Java's signed 64-bit long.
pub(crate) const QUEUE_OFFSET_MAX: u64 = i64::MAX as u64;

const _: () = assert!(QUEUES_PER_TOPIC_MAX as usize <= QUEUES_MAX);
const _: () = assert!(NAME_BYTES_MAX * 2 < METADATA_COMMAND_BYTES_MAX);
