//! Numbers of the protocol: request codes, response codes, languages, versions.
//!
//! Each list is one table; constants, names and everything else known about a number come from it.
//! A number that is in no table is legal here and answered with
//! [`ResponseCode::REQUEST_CODE_NOT_SUPPORTED`]. Requests whose names begin with `RAFTMQ` are not RocketMQ's.

mod language;
pub mod version;

use std::fmt;

pub use language::LanguageCode;

/// Which replica may answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Serving {
    /// Only the leader: the request changes replicated state.
    Leader,
    /// Only the leader, and the request must not be retried when its outcome is unknown: the first
    /// attempt may still be queued at the leader and run after the second. An offset would move
    /// back, a message be stored twice, or its receipt be replaced.
    LeaderOnce,
    /// Only a leader that a quorum has confirmed: the response tells a consumer where to resume,
    /// and a deposed leader that does not know it yet would send the consumer back.
    ConfirmedLeader,
    /// Any replica. Also requests to name servers and clients.
    Any,
    /// No replica: the request is refused at once, with or without a leader.
    Nobody,
}

/// Code of a request. Every int32 is a value; [`RequestCode::name`] tells whether it is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestCode(pub i32);

/// Code of a response. Every int32 is a value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResponseCode(pub i32);

#[derive(Debug)]
struct RequestRow {
    code: RequestCode,
    name: &'static str,
    serving: Serving,
}

/// Generates the constants and the table of request codes from one list, sorted by number.
macro_rules! request_codes {
    ($($name:ident = $number:literal, $serving:ident;)*) => {
        impl RequestCode {
            $(
                #[doc = concat!("Request ", stringify!($number), ".")]
                pub const $name: Self = Self($number);
            )*
        }

        const REQUEST_ROWS: &[RequestRow] = &[$(RequestRow {
            code: RequestCode::$name,
            name: stringify!($name),
            serving: Serving::$serving,
        }),*];
    };
}

/// Generates the constants and the names of response codes from one list, sorted by number.
macro_rules! response_codes {
    ($($name:ident = $number:literal;)*) => {
        impl ResponseCode {
            $(
                #[doc = concat!("Response ", stringify!($number), ".")]
                pub const $name: Self = Self($number);
            )*
        }

        const RESPONSE_ROWS: &[(ResponseCode, &str)] =
            &[$((ResponseCode::$name, stringify!($name))),*];
    };
}

request_codes! {
    SEND_MESSAGE = 10, LeaderOnce;
    PULL_MESSAGE = 11, Any;
    QUERY_MESSAGE = 12, Any;
    QUERY_CONSUMER_OFFSET = 14, ConfirmedLeader;
    UPDATE_CONSUMER_OFFSET = 15, LeaderOnce;
    UPDATE_AND_CREATE_TOPIC = 17, Leader;
    UPDATE_AND_CREATE_TOPIC_LIST = 18, Leader;
    GET_ALL_TOPIC_CONFIG = 21, Any;
    UPDATE_BROKER_CONFIG = 25, Any;
    GET_BROKER_CONFIG = 26, Any;
    GET_BROKER_RUNTIME_INFO = 28, Any;
    SEARCH_OFFSET_BY_TIMESTAMP = 29, ConfirmedLeader;
    GET_MAX_OFFSET = 30, ConfirmedLeader;
    GET_MIN_OFFSET = 31, Any;
    GET_EARLIEST_MSG_STORETIME = 32, Any;
    VIEW_MESSAGE_BY_ID = 33, Any;
    HEART_BEAT = 34, Any;
    UNREGISTER_CLIENT = 35, Any;
    CONSUMER_SEND_MSG_BACK = 36, LeaderOnce;
    END_TRANSACTION = 37, Leader;
    GET_CONSUMER_LIST_BY_GROUP = 38, Any;
    CHECK_TRANSACTION_STATE = 39, Any;
    NOTIFY_CONSUMER_IDS_CHANGED = 40, Any;
    LOCK_BATCH_MQ = 41, Leader;
    UNLOCK_BATCH_MQ = 42, Leader;
    GET_ALL_CONSUMER_OFFSET = 43, Any;
    GET_ALL_DELAY_OFFSET = 45, Any;
    CHECK_CLIENT_CONFIG = 46, Any;
    GET_TIMER_CHECK_POINT = 60, Nobody;
    GET_TIMER_METRICS = 61, Nobody;
    PUT_KV_CONFIG = 100, Any;
    GET_KV_CONFIG = 101, Any;
    DELETE_KV_CONFIG = 102, Any;
    REGISTER_BROKER = 103, Any;
    UNREGISTER_BROKER = 104, Any;
    GET_ROUTEINFO_BY_TOPIC = 105, Any;
    GET_BROKER_CLUSTER_INFO = 106, Any;
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200, Leader;
    GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201, Any;
    GET_TOPIC_STATS_INFO = 202, Any;
    GET_CONSUMER_CONNECTION_LIST = 203, Any;
    GET_PRODUCER_CONNECTION_LIST = 204, Any;
    WIPE_WRITE_PERM_OF_BROKER = 205, Any;
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206, Any;
    DELETE_SUBSCRIPTIONGROUP = 207, Leader;
    GET_CONSUME_STATS = 208, Any;
    DELETE_TOPIC_IN_BROKER = 215, Leader;
    DELETE_TOPIC_IN_NAMESRV = 216, Any;
    REGISTER_TOPIC_IN_NAMESRV = 217, Any;
    GET_KVLIST_BY_NAMESPACE = 219, Any;
    RESET_CONSUMER_CLIENT_OFFSET = 220, Any;
    GET_CONSUMER_STATUS_FROM_CLIENT = 221, Any;
    INVOKE_BROKER_TO_RESET_OFFSET = 222, Leader;
    INVOKE_BROKER_TO_GET_CONSUMER_STATUS = 223, Any;
    GET_TOPICS_BY_CLUSTER = 224, Any;
    UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST = 225, Leader;
    QUERY_TOPIC_CONSUME_BY_WHO = 300, Any;
    QUERY_CONSUME_TIME_SPAN = 303, Any;
    GET_SYSTEM_TOPIC_LIST_FROM_NS = 304, Any;
    GET_SYSTEM_TOPIC_LIST_FROM_BROKER = 305, Any;
    CLEAN_EXPIRED_CONSUMEQUEUE = 306, Any;
    GET_CONSUMER_RUNNING_INFO = 307, Any;
    QUERY_CORRECTION_OFFSET = 308, Nobody;
    CONSUME_MESSAGE_DIRECTLY = 309, Any;
    SEND_MESSAGE_V2 = 310, LeaderOnce;
    GET_UNIT_TOPIC_LIST = 311, Any;
    GET_HAS_UNIT_SUB_TOPIC_LIST = 312, Any;
    GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST = 313, Any;
    CLONE_GROUP_OFFSET = 314, Leader;
    VIEW_BROKER_STATS_DATA = 315, Any;
    CLEAN_UNUSED_TOPIC = 316, Any;
    GET_BROKER_CONSUME_STATS = 317, Any;
    UPDATE_NAMESRV_CONFIG = 318, Any;
    GET_NAMESRV_CONFIG = 319, Any;
    SEND_BATCH_MESSAGE = 320, LeaderOnce;
    QUERY_CONSUME_QUEUE = 321, Any;
    QUERY_DATA_VERSION = 322, Any;
    RESUME_CHECK_HALF_MESSAGE = 323, LeaderOnce;
    SEND_REPLY_MESSAGE = 324, LeaderOnce;
    SEND_REPLY_MESSAGE_V2 = 325, LeaderOnce;
    PUSH_REPLY_MESSAGE_TO_CLIENT = 326, Any;
    ADD_WRITE_PERM_OF_BROKER = 327, Any;
    GET_ALL_PRODUCER_INFO = 328, Any;
    DELETE_EXPIRED_COMMITLOG = 329, Any;
    QUERY_TOPICS_BY_CONSUMER = 343, Any;
    QUERY_SUBSCRIPTION_BY_CONSUMER = 345, Any;
    GET_TOPIC_CONFIG = 351, Any;
    GET_SUBSCRIPTIONGROUP_CONFIG = 352, Any;
    UPDATE_AND_GET_GROUP_FORBIDDEN = 353, Nobody;
    CHECK_ROCKSDB_CQ_WRITE_PROGRESS = 354, Nobody;
    EXPORT_ROCKSDB_CONFIG_TO_JSON = 355, Nobody;
    LITE_PULL_MESSAGE = 361, Any;
    RECALL_MESSAGE = 370, Leader;
    QUERY_ASSIGNMENT = 400, Any;
    SET_MESSAGE_REQUEST_MODE = 401, Leader;
    GET_ALL_MESSAGE_REQUEST_MODE = 402, Any;
    UPDATE_AND_CREATE_STATIC_TOPIC = 513, Leader;
    GET_BROKER_MEMBER_GROUP = 901, Any;
    ADD_BROKER = 902, Nobody;
    REMOVE_BROKER = 903, Nobody;
    BROKER_HEARTBEAT = 904, Any;
    NOTIFY_MIN_BROKER_ID_CHANGE = 905, Nobody;
    EXCHANGE_BROKER_HA_INFO = 906, Any;
    GET_BROKER_HA_STATUS = 907, Any;
    RESET_MASTER_FLUSH_OFFSET = 908, Nobody;
    CONTROLLER_ALTER_SYNC_STATE_SET = 1001, Nobody;
    CONTROLLER_ELECT_MASTER = 1002, Nobody;
    CONTROLLER_REGISTER_BROKER = 1003, Nobody;
    CONTROLLER_GET_REPLICA_INFO = 1004, Nobody;
    CONTROLLER_GET_METADATA_INFO = 1005, Nobody;
    CONTROLLER_GET_SYNC_STATE_DATA = 1006, Nobody;
    GET_BROKER_EPOCH_CACHE = 1007, Nobody;
    NOTIFY_BROKER_ROLE_CHANGED = 1008, Nobody;
    UPDATE_CONTROLLER_CONFIG = 1009, Nobody;
    GET_CONTROLLER_CONFIG = 1010, Nobody;
    CLEAN_BROKER_DATA = 1011, Nobody;
    CONTROLLER_GET_NEXT_BROKER_ID = 1012, Nobody;
    CONTROLLER_APPLY_BROKER_ID = 1013, Nobody;
    UPDATE_COLD_DATA_FLOW_CTR_CONFIG = 2001, Nobody;
    REMOVE_COLD_DATA_FLOW_CTR_CONFIG = 2002, Nobody;
    GET_COLD_DATA_FLOW_CTR_INFO = 2003, Nobody;
    SET_COMMITLOG_READ_MODE = 2004, Nobody;
    AUTH_CREATE_USER = 3001, LeaderOnce;
    AUTH_UPDATE_USER = 3002, LeaderOnce;
    AUTH_DELETE_USER = 3003, LeaderOnce;
    AUTH_GET_USER = 3004, Leader;
    AUTH_LIST_USER = 3005, Leader;
    AUTH_CREATE_ACL = 3006, LeaderOnce;
    AUTH_UPDATE_ACL = 3007, LeaderOnce;
    AUTH_DELETE_ACL = 3008, LeaderOnce;
    AUTH_GET_ACL = 3009, Leader;
    AUTH_LIST_ACL = 3010, Leader;
    SWITCH_TIMER_ENGINE = 5001, Nobody;
    DELETE_TOPIC_IN_BROKER_LIST = 5002, Leader;
    DELETE_SUBSCRIPTION_GROUP_LIST = 5003, Leader;
    RAFTMQ_LIST_STARTS = 21106, Any;
    RAFTMQ_LIST_NAMES = 21107, Any;
    RAFTMQ_FORGET_NAME = 21108, Leader;
    RAFTMQ_EXCHANGE_CATALOG = 21109, ConfirmedLeader;
    RAFTMQ_CATALOG = 21110, Leader;
    RAFTMQ_TRANSFER_LEADER = 21111, Leader;
    RAFTMQ_TOPIC_USAGE = 21112, Leader;
    RAFTMQ_PURGE_TOPIC = 21113, LeaderOnce;
    RAFTMQ_TRACE_MESSAGE = 21114, Any;
    RAFTMQ_LIST_MESSAGES = 21115, Any;
    RAFTMQ_LIST_GROUP_TOTALS = 21116, Any;
    RAFTMQ_REDRIVE = 21117, Leader;
    RAFTMQ_FIND_GROUP = 21118, Leader;
    RAFTMQ_DELETE_OFFSETS = 21119, Leader;
    RAFTMQ_GET_VITALS = 21120, Any;
    RAFTMQ_LIST_TOPIC_TOTALS = 21121, Any;
    RAFTMQ_DESCRIBE_FILTERS = 21122, Leader;
    RAFTMQ_REPLAY_SKIPPED = 21123, LeaderOnce;
    RAFTMQ_LIST_TRANSACTIONS = 21124, Any;
    RAFTMQ_DECIDE_TRANSACTION = 21125, LeaderOnce;
    RAFTMQ_LIST_LANES = 21126, ConfirmedLeader;
    RAFTMQ_CHANGE_LANE = 21127, Leader;
    RAFTMQ_HAND_OVER_LANE = 21128, ConfirmedLeader;
    POP_MESSAGE = 200050, Leader;
    ACK_MESSAGE = 200051, Leader;
    PEEK_MESSAGE = 200052, Leader;
    CHANGE_MESSAGE_INVISIBLETIME = 200053, LeaderOnce;
    NOTIFICATION = 200054, Leader;
    POLLING_INFO = 200055, Leader;
    POP_ROLLBACK = 200056, Any;
    POP_LITE_MESSAGE = 200070, Nobody;
    LITE_SUBSCRIPTION_CTL = 200071, Nobody;
    ACK_LITE_MESSAGE = 200072, Nobody;
    NOTIFY_UNSUBSCRIBE_LITE = 200073, Nobody;
    GET_BROKER_LITE_INFO = 200074, Leader;
    GET_PARENT_TOPIC_INFO = 200075, Leader;
    GET_LITE_TOPIC_INFO = 200076, Leader;
    GET_LITE_CLIENT_INFO = 200077, Leader;
    GET_LITE_GROUP_INFO = 200078, Leader;
    TRIGGER_LITE_DISPATCH = 200079, Leader;
    BATCH_ACK_MESSAGE = 200151, Leader;
}

response_codes! {
    SUCCESS = 0;
    SYSTEM_ERROR = 1;
    SYSTEM_BUSY = 2;
    REQUEST_CODE_NOT_SUPPORTED = 3;
    TRANSACTION_FAILED = 4;
    FLUSH_DISK_TIMEOUT = 10;
    SLAVE_NOT_AVAILABLE = 11;
    FLUSH_SLAVE_TIMEOUT = 12;
    MESSAGE_ILLEGAL = 13;
    SERVICE_NOT_AVAILABLE = 14;
    VERSION_NOT_SUPPORTED = 15;
    NO_PERMISSION = 16;
    TOPIC_NOT_EXIST = 17;
    TOPIC_EXIST_ALREADY = 18;
    PULL_NOT_FOUND = 19;
    PULL_RETRY_IMMEDIATELY = 20;
    PULL_OFFSET_MOVED = 21;
    QUERY_NOT_FOUND = 22;
    SUBSCRIPTION_PARSE_FAILED = 23;
    SUBSCRIPTION_NOT_EXIST = 24;
    SUBSCRIPTION_NOT_LATEST = 25;
    SUBSCRIPTION_GROUP_NOT_EXIST = 26;
    FILTER_DATA_NOT_EXIST = 27;
    FILTER_DATA_NOT_LATEST = 28;
    INVALID_PARAMETER = 29;
    TRANSACTION_SHOULD_COMMIT = 200;
    TRANSACTION_SHOULD_ROLLBACK = 201;
    TRANSACTION_STATE_UNKNOW = 202;
    TRANSACTION_STATE_GROUP_WRONG = 203;
    NO_BUYER_ID = 204;
    NOT_IN_CURRENT_UNIT = 205;
    CONSUMER_NOT_ONLINE = 206;
    CONSUME_MSG_TIMEOUT = 207;
    NO_MESSAGE = 208;
    POLLING_FULL = 209;
    POLLING_TIMEOUT = 210;
    BROKER_NOT_EXIST = 211;
    BROKER_DISPATCH_NOT_COMPLETE = 212;
    BROADCAST_CONSUMPTION = 213;
    FLOW_CONTROL = 215;
    NOT_LEADER_FOR_QUEUE = 501;
    ILLEGAL_OPERATION = 604;
    GO_AWAY = 1500;
    FENCED_MASTER_EPOCH = 2000;
    FENCED_SYNC_STATE_SET_EPOCH = 2001;
    INVALID_MASTER = 2002;
    INVALID_REPLICAS = 2003;
    MASTER_NOT_AVAILABLE = 2004;
    INVALID_REQUEST = 2005;
    BROKER_NOT_ALIVE = 2006;
    NOT_LEADER = 2007;
    BROKER_METADATA_NOT_EXIST = 2008;
    INVALID_CLEAN_BROKER_METADATA = 2009;
    BROKER_NEED_TO_BE_REGISTERED = 2010;
    MASTER_STILL_EXIST = 2011;
    ELECT_MASTER_FAILED = 2012;
    ALTER_SYNC_STATE_SET_FAILED = 2013;
    BROKER_ID_INVALID = 2014;
    JRAFT_INTERNAL_ERROR = 2015;
    BROKER_LIVE_INFO_NOT_EXISTS = 2016;
    LMQ_QUOTA_EXCEEDED = 2017;
    LITE_SUBSCRIPTION_QUOTA_EXCEEDED = 2018;
    USER_NOT_EXIST = 3001;
    POLICY_NOT_EXIST = 3002;
}

impl RequestCode {
    fn row(self) -> Option<&'static RequestRow> {
        let at = REQUEST_ROWS
            .binary_search_by_key(&self, |row| row.code)
            .ok()?;
        REQUEST_ROWS.get(at)
    }

    /// Returns RocketMQ's name of the code, or `None` if it is unknown.
    #[must_use]
    pub fn name(self) -> Option<&'static str> {
        self.row().map(|row| row.name)
    }

    /// Returns whether the request sends messages of a producer.
    #[must_use]
    pub fn is_send(self) -> bool {
        matches!(
            self,
            Self::SEND_MESSAGE | Self::SEND_MESSAGE_V2 | Self::SEND_BATCH_MESSAGE
        )
    }

    /// Returns whether only the leader may answer the request.
    #[must_use]
    pub fn needs_leader(self) -> bool {
        self.row()
            .is_some_and(|row| !matches!(row.serving, Serving::Any | Serving::Nobody))
    }

    /// Returns whether the request may be retried when its outcome is unknown.
    #[must_use]
    pub fn may_be_repeated(self) -> bool {
        self.row()
            .is_none_or(|row| row.serving != Serving::LeaderOnce)
    }

    /// Returns whether a server or client of this project handles the request; false for unknown codes.
    #[must_use]
    pub fn is_supported(self) -> bool {
        self.row().is_some_and(|row| row.serving != Serving::Nobody)
    }

    /// Returns whether the leader may answer only after a quorum has confirmed its leadership.
    #[must_use]
    pub fn needs_confirmed_leader(self) -> bool {
        self.row()
            .is_some_and(|row| row.serving == Serving::ConfirmedLeader)
    }

    /// Returns all known codes, sorted by number.
    pub fn all() -> impl Iterator<Item = Self> {
        REQUEST_ROWS.iter().map(|row| row.code)
    }
}

impl ResponseCode {
    /// Returns RocketMQ's name of the code, or `None` if it is unknown.
    #[must_use]
    pub fn name(self) -> Option<&'static str> {
        let at = RESPONSE_ROWS
            .binary_search_by_key(&self, |row| row.0)
            .ok()?;
        RESPONSE_ROWS.get(at).map(|row| row.1)
    }
}

fn write_code(formatter: &mut fmt::Formatter<'_>, number: i32, name: Option<&str>) -> fmt::Result {
    match name {
        Some(name) => write!(formatter, "{number} {name}"),
        None => write!(formatter, "{number}"),
    }
}

impl fmt::Display for RequestCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_code(formatter, self.0, self.name())
    }
}

impl fmt::Debug for RequestCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_code(formatter, self.0, self.name())
    }
}

impl fmt::Display for ResponseCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_code(formatter, self.0, self.name())
    }
}

impl fmt::Debug for ResponseCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_code(formatter, self.0, self.name())
    }
}

impl From<RequestCode> for i32 {
    fn from(code: RequestCode) -> Self {
        code.0
    }
}

impl From<ResponseCode> for i32 {
    fn from(code: ResponseCode) -> Self {
        code.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_sorted_so_that_every_code_is_found() {
        assert!(REQUEST_ROWS.is_sorted_by_key(|row| row.code));
        assert!(RESPONSE_ROWS.is_sorted_by_key(|row| row.0));
        for code in RequestCode::all() {
            assert!(code.name().is_some());
        }
        assert_eq!(RequestCode(310).to_string(), "310 SEND_MESSAGE_V2");
        assert_eq!(RequestCode(13).name(), None);
        assert_eq!(ResponseCode(14).to_string(), "14 SERVICE_NOT_AVAILABLE");
    }

    #[test]
    fn writes_need_the_leader_and_pulls_do_not() {
        for code in [10, 15, 17, 36, 41, 310, 320, 200_050] {
            assert!(RequestCode(code).needs_leader(), "{code}");
        }
        for code in [11, 34, 38, 361, 13, -1] {
            assert!(!RequestCode(code).needs_leader(), "{code}");
        }
    }

    #[test]
    fn what_stores_or_moves_something_is_not_repeated() {
        let once = RequestCode::all().filter(|code| !code.may_be_repeated());
        let once: Vec<i32> = once.map(|code| code.0).collect();
        assert_eq!(
            once,
            [
                10, 15, 36, 310, 320, 323, 324, 325, 3001, 3002, 3003, 3006, 3007, 3008, 21_113,
                21_123, 21_125, 200_053
            ]
        );
        assert!(once.iter().all(|code| RequestCode(*code).needs_leader()));
    }

    #[test]
    fn what_tells_a_consumer_where_to_go_on_needs_a_confirmed_leader() {
        let confirmed = RequestCode::all().filter(|code| code.needs_confirmed_leader());
        let confirmed: Vec<i32> = confirmed.map(|code| code.0).collect();
        assert_eq!(confirmed, [14, 29, 30, 21_109, 21_126, 21_128]);
        for code in confirmed {
            assert!(RequestCode(code).needs_leader(), "{code}");
        }
        // Tools and RocketMQ's slaves copy this table; every replica answers with its own.
        assert!(!RequestCode(43).needs_leader());
    }
}
