//! Limits on clients and their connections, each with its reason. Other limits stand next to the code that they bound.
//! Those of the wire format are in `raftmq_remoting::limits`; those that can be configured are in `config`.

use std::time::Duration;

// --- connections -----------------------------------------------------------------------------

/// Connections that the kernel queues for `accept`. Source: Netty's default in RocketMQ, 1024.
pub(crate) const ACCEPT_BACKLOG: u32 = 1024;

/// Connections that one listener serves at a time; further ones are closed at once and counted. An
/// idle one holds a read buffer of [`READ_BUFFER_BYTES_FIRST`] and a task, about 10 KB, so that all
/// of them together take about 100 MB.
pub const CONNECTIONS_MAX: usize = 10_000;

/// Shortest time between two log lines about refused connections, so that clients that connect in a
/// loop cannot fill the disk with them. A metric counts each.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for opening a TCP connection, name resolution included. Source: RocketMQ's
/// `connectTimeoutMillis`, 3 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Silence after which a connection is closed. Source: RocketMQ's
/// `serverChannelMaxIdleTimeSeconds`, 120 s; clients send a heartbeat every 30 s.
pub const CONNECTION_IDLE_TIMEOUT: Duration = Duration::from_secs(120);

// --- frames ----------------------------------------------------------------------------------

/// Size of a connection's read buffer. One read then takes in a burst of small requests. A larger
/// frame grows the buffer, and is the last one in it.
pub(crate) const READ_BUFFER_BYTES_MIN: usize = 16 * 1024;

/// Size of the read buffer of a connection that never received more at once: most of ten thousand
/// connections only send a heartbeat now and then.
pub(crate) const READ_BUFFER_BYTES_FIRST: usize = 2 * 1024;

/// A read buffer is replaced when less than one part in `READ_SPARE_PART` of it is free. Small requests that arrive
/// one by one therefore fill at least three quarters of a buffer, which lives as long as their bodies.
pub(crate) const READ_SPARE_PART: usize = 4;

/// Longest time from the first byte of a frame to its last, not counting time in which it waits for memory. The
/// largest frame, 16 MiB, then needs 4.5 Mbit/s; a client gives up its send long before, after 3 s.
pub const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Capacity up to which a write buffer is kept between writes. A larger one is released after a
/// burst, so that ten thousand idle connections hold little.
pub const WRITE_BUFFER_BYTES_KEPT: usize = 256 * 1024;

/// Capacity up to which an idle connection keeps its write buffer.
pub const WRITE_BUFFER_BYTES_IDLE: usize = 4 * 1024;

/// How long a connection must be idle before it releases its write buffer. A consumer pulls again
/// at once, and should not pay for a new buffer each time.
pub const WRITE_BUFFER_IDLE_TIME: Duration = Duration::from_secs(1);

/// A connection whose peer accepts no byte for this long is closed.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Slowest peer that is written to, in addition to [`WRITE_STALL_TIMEOUT`]. Unit: bytes/s. A consumer gives up a pull
/// after 30 s, and a full response has 256 KiB, so less than half of this rate is of no use.
pub(crate) const WRITE_BYTES_PER_SECOND_MIN: usize = 16 * 1024;

/// Longest text of a request that changes the configuration: each unknown key in it is compared with
/// all known ones. Unit: bytes. All keys with their values take about 5 KiB.
pub const CONFIG_REQUEST_BYTES_MAX: usize = 64 * 1024;

// --- name server -----------------------------------------------------------------------------

/// Broker names that one name server holds. Further registrations are refused with SYSTEM_ERROR.
pub const NAMESRV_BROKER_NAMES_MAX: usize = 10_000;

/// Addresses one broker name may have (RocketMQ brokers of a group: 1 master, few slaves).
pub const NAMESRV_ADDRESSES_PER_BROKER_MAX: usize = 64;

/// Topics one registration may carry. Source: a broker with 100 k topics registers a body of
/// about 16 MiB uncompressed, the largest frame.
pub const NAMESRV_TOPICS_PER_BROKER_MAX: usize = 200_000;

/// Rows (topic, broker name) that one name server holds: a hundred brokers with ten thousand topics
/// each. A row takes about 200 bytes. Further registrations are refused with SYSTEM_ERROR.
pub const NAMESRV_TOPIC_ROWS_MAX: usize = 1_000_000;

/// Longest name of a cluster, broker or topic, and longest address, in a registration. Unit: bytes.
/// Source: topics have at most 127 and a prefix; host names at most 253 and a port.
pub const NAMESRV_NAME_BYTES_MAX: usize = 260;

/// External listeners that a broker may register. An installation has one or two.
pub const NAMESRV_EXTERNAL_ADDRESSES_MAX: usize = 16;

/// Bytes a compressed registration may inflate to, so that a small body cannot fill the memory.
pub const NAMESRV_REGISTER_INFLATED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Keys in all namespaces of the key-value configuration: one for each globally ordered topic.
pub const NAMESRV_KV_KEYS_MAX: usize = 100_000;

/// Longest namespace or key of the key-value configuration. Unit: bytes.
pub const NAMESRV_KV_NAME_BYTES_MAX: usize = 1024;

/// Longest value of the key-value configuration: the queues of a topic on a thousand brokers.
/// Unit: bytes.
pub const NAMESRV_KV_VALUE_BYTES_MAX: usize = 64 * 1024;

/// Total size of namespaces, keys and values of the key-value configuration. Unit: bytes. Every
/// change writes all of them, and any client may request all of them at any time.
pub const NAMESRV_KV_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Timeout of a registration. Source: RocketMQ's `registerBrokerTimeoutMills`, 24 s; shorter here
/// because a retry is cheap.
pub const NAMESRV_REGISTER_TIMEOUT: Duration = Duration::from_secs(6);

/// Pause before a failed registration is retried.
pub const NAMESRV_REGISTER_RETRY: Duration = Duration::from_secs(1);

/// Timeout of an unregistration, and of all that a stopping process sends to one name server.
pub const NAMESRV_UNREGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a former leader waits before it registers as a follower, or unregisters when it stops.
/// The next leader registers meanwhile, so that the route always has a master. It needs a few
/// milliseconds, or 100 with 10,000 topics on a busy machine; until then the old one forwards.
pub const NAMESRV_DEMOTION_PAUSE: Duration = Duration::from_millis(500);

/// How long changes of topics are batched after some were sent to the name servers: short for a
/// client that waits for a topic, long compared with the few hundred microseconds that creating one
/// takes. A change after a longer pause is sent at once, and so is one that a request waits for.
pub const NAMESRV_TOPICS_PAUSE: Duration = Duration::from_millis(50);

/// How long the response to a request that creates a topic waits until the name servers know it.
/// They answer within milliseconds; one that does not must not delay tools.
pub const NAMESRV_CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two registrations with all topics because of a change, for a name server that does
/// not accept single topics. Each topic adds [`NAMESRV_PAUSE_PER_TOPIC`]: encoding and reading one
/// takes a few microseconds, so both sides stay below a tenth of a core.
pub const NAMESRV_ALL_TOPICS_PAUSE: Duration = Duration::from_millis(50);
/// Addition to [`NAMESRV_ALL_TOPICS_PAUSE`] for each topic.
pub const NAMESRV_PAUSE_PER_TOPIC: Duration = Duration::from_micros(30);

/// Changes of topics that are kept to be sent one by one; a name server that is further behind gets
/// all topics. A thousand take about 200 KB.
pub const NAMESRV_TOPIC_CHANGES_KEPT: usize = 1024;

/// Single topics in flight to one name server: enough for 10,000 a second at a round trip of a few
/// milliseconds.
pub const NAMESRV_TOPICS_IN_FLIGHT_MAX: usize = 64;

/// Size above which a registration is compressed: far below the largest frame, far above the topics
/// of most brokers. Unit: bytes.
pub const NAMESRV_PLAIN_REGISTRATION_BYTES_MAX: usize = 1024 * 1024;
