//! An administrator has a half message checked again after it was given up.

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    lookup::find_record,
};
use raftmq_remoting::{
    message::MessageRecord,
    name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{PROPERTY_TAGS, PROPERTY_TRANSACTION_CHECK_TIMES},
    tags::tags_code,
};
use raftmq_state::{EncodedCommand, Reject, Reply};

use super::{TransactionService, records::real_topic};
use crate::sending::{
    checks::{check_reserve, illegal},
    half::{check_is_enabled, immunity_ms},
};

/// Resumes the checks of a half message that was given up.
#[derive(Debug)]
pub struct ResumeCheck {
    /// Of its record in `TRANS_CHECK_MAX_TIME_TOPIC`.
    pub physical_offset: u64,
}

impl Operation for ResumeCheck {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        // Its topic is checked once the message is read.
        []
    }
}

impl TransactionService {
    /// Makes the half message pending again. The stored record identifies it, so that neither a repeated request nor
    /// one after its end stores the message twice.
    pub async fn resume_check(&self, request: Authorized<'_, ResumeCheck>) -> Result<(), Error> {
        let node = &self.node;
        check_is_enabled(node)?;
        let offset = i64::try_from(request.physical_offset).unwrap_or(-1);
        let found = find_record(node, offset).await?;
        let given_up = found.filter(|record| record.topic == TRANSACTION_CHECK_MAX_TOPIC);
        let Some(record) = given_up else {
            let text = "the message was not given up by the checks";
            return Err(Error::new(Cause::MessageNotFound, text));
        };
        let to_update = Permission::topic(Action::Update, real_topic(&record));
        request.caller().require(to_update)?;
        request.record_change(&to_update.to_string());
        match self.reopen(record).await? {
            Some(_) => Ok(()),
            None => Err(Error::new(
                Cause::Conflict,
                "its transaction has been ended since, or is already being checked again",
            )),
        }
    }

    /// Stores the record of a given-up half message as a pending one, and returns its offset in the half queue. Returns
    /// `None` if the transaction has been ended or opened again since it was given up.
    pub(super) async fn reopen(&self, mut record: MessageRecord) -> Result<Option<u64>, Error> {
        let node = &self.node;
        check_reserve(node, record.body.len())?;
        record.topic = TRANSACTION_HALF_TOPIC.to_owned();
        record.queue_id = 0;
        record.queue_offset = 0;
        record.physical_offset = 0;
        record.properties.set(PROPERTY_TRANSACTION_CHECK_TIMES, "0");
        let tags_code = tags_code(record.properties.get(PROPERTY_TAGS));
        let immunity_ms = immunity_ms(&record.properties).unwrap_or(0);
        let command = EncodedCommand::prepare(tags_code, immunity_ms, &record).map_err(illegal)?;
        match node.proposer.propose(command).await? {
            Reply::Appended { queue_offset, .. } => Ok(Some(queue_offset)),
            Reply::Rejected { reason } if reason != Reject::NotPending => {
                Err(Error::rejected(reason, &record.topic))
            }
            _ => Ok(None),
        }
    }
}
