//! Finds the transactions that can still be ended, for the list and for the watch of those that hang.
//!
//! The state has the place of each open transaction. Of a given-up one it has only the address of its half message, which
//! may be purged. So given-up transactions are read from their copies in `TRANS_CHECK_MAX_TIME_TOPIC`, which name that address.

use raftmq_node::Node;
use raftmq_remoting::{message::MessageRecord, name::TRANSACTION_CHECK_MAX_TOPIC};
use raftmq_replica::lag;
use raftmq_state::State;
use raftmq_store::StoreError;

/// Returns the address of the half message that a given-up record was copied from.
pub(super) fn original_address(copy: &MessageRecord) -> u64 {
    u64::try_from(copy.prepared_transaction_offset).unwrap_or(0)
}

/// Returns the number of the queue with the copies, and the first offset at which one of an undecided transaction can be.
/// Returns `None` if no transaction is given up and undecided. May wait for the disk.
pub fn first_copy(node: &Node) -> Result<Option<(u32, u64)>, StoreError> {
    let find = |state: &State| {
        let queue = state.topic(TRANSACTION_CHECK_MAX_TOPIC)?.queues.first()?;
        Some((queue.number, state.half_messages.first_given_up()?))
    };
    let Some((queue, address)) = find(&node.machine.state()) else {
        return Ok(None);
    };
    let first = node.machine.bounds_in_log(queue).0;
    let from = lag::first_from(&node.machine, queue, address)?;
    Ok(Some((queue, from.max(first))))
}

/// Reads the record at an address; `None` if the log no longer has it. May wait for the disk.
pub(super) fn read_record(
    node: &Node,
    physical_offset: u64,
    size: u32,
) -> Result<Option<MessageRecord>, StoreError> {
    let bytes = match node.machine.read_record(physical_offset, size) {
        Ok(bytes) => bytes,
        Err(StoreError::OutOfRange { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let record = MessageRecord::decode(&bytes).ok();
    Ok(record.map(|record| MessageRecord {
        physical_offset,
        ..record
    }))
}
