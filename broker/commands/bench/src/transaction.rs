//! The second request of a transaction: the commit of the stored half message.

use raftmq_client::{ClientError, header_number};
use raftmq_remoting::sys_flag::TRANSACTION_COMMIT;
use raftmq_remoting::{RemotingCommand, RequestCode, message_id};

use super::produce::PRODUCER_GROUP;

/// Marks a commit in the tag of a window's slot; the other bits identify the message.
pub(crate) const COMMIT: u64 = 1 << 63;

/// Builds the commit of the half message that `stored` acknowledges.
///
/// # Errors
/// [`ClientError::BadAnswer`] when the answer does not say where the half message is stored.
pub(crate) fn commit_request(
    topic: &str,
    key: &str,
    stored: &RemotingCommand,
) -> Result<RemotingCommand, ClientError> {
    let half_offset = header_number(topic, stored, "queueOffset")?;
    let place = message_id::decode(stored.ext_fields.text("msgId"));
    let (_, physical_offset) = place.map_err(|error| ClientError::bad_answer(topic, &error))?;
    Ok(RemotingCommand::request(RequestCode::END_TRANSACTION)
        .with_ext("topic", topic)
        .with_ext("producerGroup", PRODUCER_GROUP)
        .with_ext("tranStateTableOffset", half_offset)
        .with_ext("commitLogOffset", physical_offset)
        .with_ext("commitOrRollback", TRANSACTION_COMMIT)
        .with_ext("fromTransactionCheck", false)
        .with_ext("msgId", key)
        .with_ext("transactionId", key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_names_the_place_of_its_half_message() {
        let sent = RemotingCommand::request(RequestCode::SEND_MESSAGE_V2);
        let stored = RemotingCommand::response_to(&sent, raftmq_remoting::ResponseCode::SUCCESS)
            .with_ext("queueOffset", 7)
            .with_ext("msgId", "7F00000100002A9F0000000000000123");
        let request = commit_request("T", "K", &stored).unwrap();
        let field = |name| request.ext_fields.get(name);
        assert_eq!(field("tranStateTableOffset"), Some("7"));
        assert_eq!(field("commitLogOffset"), Some("291"));
        assert_eq!(field("commitOrRollback"), Some("8"));
        let nowhere = stored.with_ext("msgId", "0");
        assert!(commit_request("T", "K", &nowhere).is_err());
    }
}
