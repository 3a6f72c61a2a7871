//! Transactions: half messages, their ends and their checks, and what an administrator does with them.

use std::time::Duration;

use raftmq_remoting::body::{
    self, Decided, Decision, HeartbeatData, ProducerData, TransactionPage, TransactionSelection,
    Undecided,
};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, frame, request};
use tokio::io::AsyncReadExt;

use super::{Client, Connection, Place, TOPIC};
use crate::sim::history::{MessageId, Outcome};

/// Each transaction has a producer group of its own, so that only its producer is asked about it.
fn producer_group(id: MessageId) -> String {
    format!("producers{id}")
}

impl Client {
    /// Sends the half message of a transaction; returns where it was stored.
    pub async fn send_half(&mut self, broker: &str, queue: u32, id: MessageId) -> Outcome<Place> {
        let properties = format!(
            "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{}\u{2}",
            producer_group(id)
        );
        self.send_as(broker, queue, id, &properties).await
    }

    /// Ends a transaction.
    pub async fn end_transaction(
        &mut self,
        broker: &str,
        half: Place,
        id: MessageId,
        commits: bool,
    ) -> Outcome<()> {
        let request = RemotingCommand::request(RequestCode::END_TRANSACTION)
            .with_ext("producerGroup", producer_group(id))
            .with_ext("tranStateTableOffset", half.queue_offset)
            .with_ext("commitLogOffset", half.physical_offset)
            .with_ext("commitOrRollback", if commits { 8 } else { 12 })
            .with_ext("fromTransactionCheck", false)
            .with_ext("msgId", format!("{id:032X}"));
        self.change(broker, request).await
    }

    /// Joins the producer group of a transaction, waits for its check, and disconnects. Returns the place that the check names.
    pub async fn await_check(
        &mut self,
        broker: &str,
        id: MessageId,
        time: Duration,
    ) -> Option<Place> {
        let heartbeat = HeartbeatData {
            client_id: producer_group(id),
            producer_data_set: vec![ProducerData {
                group_name: producer_group(id),
            }],
            ..HeartbeatData::default()
        };
        let request =
            RemotingCommand::request(RequestCode::HEART_BEAT).with_body(body::encode(&heartbeat));
        self.call(broker, request).await.ok()?;
        let mut connection = self.connections.remove(broker)?;
        let check = tokio::time::timeout(time, connection.next_check())
            .await
            .ok()??;
        let number = |field| check.ext_fields.get(field)?.parse().ok();
        Some(Place {
            queue_offset: number("tranStateTableOffset")?,
            physical_offset: number("commitLogOffset")?,
        })
    }

    /// Returns a transaction as one broker lists it on the first page.
    pub async fn undecided(&mut self, broker: &str, id: MessageId) -> Option<Undecided> {
        let mut selection = TransactionSelection::default();
        (selection.producer_group, selection.with_new) = (producer_group(id), true);
        let answer = self
            .call(broker, request::list_transactions(&selection))
            .await
            .ok()?;
        body::decode::<TransactionPage>(&answer.body)
            .ok()?
            .rows
            .pop()
    }

    /// Commits a listed transaction as an administrator. Returns whether this request has stored its message.
    pub async fn commit_by_hand(&mut self, broker: &str, listed: &Undecided) -> bool {
        let request = request::decide_transaction(TOPIC, listed.at, Decision::Commit);
        self.call(broker, request).await.is_ok_and(|answer| {
            ResponseCode(answer.code) == ResponseCode::SUCCESS
                && body::decode(&answer.body).ok() == Some(Decided::Committed)
        })
    }
}

impl Connection {
    /// Returns `None` if the connection ends first.
    async fn next_check(&mut self) -> Option<RemotingCommand> {
        loop {
            match frame::decode(&mut self.input).ok()? {
                Some(told) if RequestCode(told.code) == RequestCode::CHECK_TRANSACTION_STATE => {
                    return Some(told);
                }
                None if self.stream.read_buf(&mut self.input).await.ok()? == 0 => return None,
                Some(_) | None => {}
            }
        }
    }
}
