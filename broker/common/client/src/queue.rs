//! One queue of a topic, read for a consumer group: requests for pulls and offsets.

use raftmq_remoting::sys_flag::{PULL_COMMIT_OFFSET, PULL_SUBSCRIPTION, PULL_SUSPEND};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, SerializeType};

use crate::name_servers::CALL_TIMEOUT;
use crate::{ClientError, Connection};

/// How long the broker may hold a pull that finds nothing. Source: the stock push consumer, 15 s.
const SUSPEND_TIMEOUT_MS: &str = "15000";

/// Bytes that one pull asks for. Source: the stock client's `pullBatchSizeInBytes`, 256 KiB.
const PULL_BYTES: &str = "262144";

/// A queue and the consumer group that reads it.
#[derive(Debug, Clone, Copy)]
pub struct Queue<'a> {
    /// Consumer group.
    pub group: &'a str,
    pub topic: &'a str,
    /// Queue of the topic on one broker name.
    pub queue_id: u32,
    /// Form of the requests' headers.
    pub serialize: SerializeType,
}

/// Parameters of a pull.
#[derive(Debug, Clone, Copy)]
pub struct Pull<'a> {
    /// Queue offset of the first message.
    pub offset: u64,
    /// Most messages in the response.
    pub messages_max: u32,
    /// Whether to wait for a message when there is none, up to 15 s.
    pub suspends: bool,
    /// Whether to commit `offset` for the group.
    pub commits: bool,
    /// `TAG` or `SQL92`.
    pub expression_type: &'a str,
    /// Selects the messages; `*` for all.
    pub expression: &'a str,
}

/// Where reading begins in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the oldest message.
    First,
    /// After the newest message.
    Last,
    /// At the first message that was stored at this time or later. Unit: ms since 1970.
    Time(u64),
    /// At this queue offset.
    Offset(u64),
}

impl Queue<'_> {
    /// Creates a request with the three fields that all requests for a queue have.
    #[must_use]
    pub fn request(&self, code: RequestCode) -> RemotingCommand {
        let mut request = RemotingCommand::request(code)
            .with_ext("consumerGroup", self.group)
            .with_ext("topic", self.topic)
            .with_ext("queueId", self.queue_id);
        request.serialize = self.serialize;
        request
    }

    /// Creates a pull request.
    #[must_use]
    pub fn pull_request(&self, pull: &Pull<'_>) -> RemotingCommand {
        let mut sys_flag = PULL_SUBSCRIPTION;
        if pull.suspends {
            sys_flag |= PULL_SUSPEND;
        }
        if pull.commits {
            sys_flag |= PULL_COMMIT_OFFSET;
        }
        self.request(RequestCode::PULL_MESSAGE)
            .with_ext("queueOffset", pull.offset)
            .with_ext("maxMsgNums", pull.messages_max)
            .with_ext("sysFlag", sys_flag)
            .with_ext("commitOffset", pull.offset)
            .with_ext("suspendTimeoutMillis", SUSPEND_TIMEOUT_MS)
            .with_ext("subscription", pull.expression)
            .with_ext("subVersion", "0")
            .with_ext("expressionType", pull.expression_type)
            .with_ext("maxMsgBytes", PULL_BYTES)
    }

    /// Creates a request that commits the next offset of the group.
    #[must_use]
    pub fn commit_request(&self, offset: u64) -> RemotingCommand {
        self.request(RequestCode::UPDATE_CONSUMER_OFFSET)
            .with_ext("commitOffset", offset)
    }

    /// Creates a request for the queue offset of `start`, which is the field `offset` of the response.
    #[must_use]
    pub fn bound_request(&self, start: Start) -> RemotingCommand {
        match start {
            Start::Offset(_) => self.request(RequestCode::GET_MIN_OFFSET),
            // A search also finds the messages that only other members still have.
            Start::First => self.bound_request(Start::Time(0)),
            Start::Last => self.request(RequestCode::GET_MAX_OFFSET),
            Start::Time(time_ms) => self
                .request(RequestCode::SEARCH_OFFSET_BY_TIMESTAMP)
                .with_ext("timestamp", time_ms),
        }
    }

    /// Returns the queue offset of `start`.
    ///
    /// # Errors
    /// When the broker does not return it.
    pub async fn offset_of(
        &self,
        connection: &mut Connection,
        start: Start,
    ) -> Result<u64, ClientError> {
        if let Start::Offset(offset) = start {
            return Ok(offset);
        }
        let answered = connection
            .call(&self.bound_request(start), CALL_TIMEOUT)
            .await?;
        answered.success()?.number("offset")
    }

    /// Creates a request for the committed offset of the group, which is the field `offset` of the
    /// response. Without a committed offset the broker refuses it with QUERY_NOT_FOUND.
    #[must_use]
    pub fn committed_request(&self) -> RemotingCommand {
        // By default a broker answers 0 for a group without an offset in a new queue.
        self.request(RequestCode::QUERY_CONSUMER_OFFSET)
            .with_ext("setZeroIfNotFound", "false")
    }

    /// Like [`Self::committed_request`]. Without a committed offset, a RaftMQ broker answers with the first message that
    /// the group is owed, unless the group is new to the topic.
    #[must_use]
    pub fn resume_request(&self) -> RemotingCommand {
        self.committed_request().with_ext("owedIfNotFound", "true")
    }

    /// Returns the committed offset of the group, or `None` when there is none in this queue.
    ///
    /// # Errors
    /// When the broker does not return it.
    pub async fn committed(&self, connection: &mut Connection) -> Result<Option<u64>, ClientError> {
        offset_by(connection, &self.committed_request()).await
    }
}

/// Returns the answer to a query for a group's offset.
pub(crate) async fn offset_by(
    connection: &mut Connection,
    query: &RemotingCommand,
) -> Result<Option<u64>, ClientError> {
    let answered = connection.call(query, CALL_TIMEOUT).await?;
    if answered.code() == ResponseCode::QUERY_NOT_FOUND {
        return Ok(None);
    }
    answered.success()?.number("offset").map(Some)
}
