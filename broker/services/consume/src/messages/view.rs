//! One message by its physical offset, and who may see a message.

use bytes::Bytes;
use raftmq_node::{
    access::{Authorized, Caller, Operation, Permission},
    context::Context,
    error::{Cause, Error},
    lookup,
};
use raftmq_remoting::{limits::PROPERTIES_BYTES_MAX, message::MessageView};

use super::MessageService;

/// Reads a message. The permission on its topic is checked once that is known.
#[derive(Debug)]
pub struct ViewMessage {
    pub physical_offset: i64,
}

impl Operation for ViewMessage {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        []
    }
}

impl MessageService {
    /// Returns the stored record; `None` if no message begins there.
    pub async fn view(
        &self,
        request: Authorized<'_, ViewMessage>,
        context: &Context,
    ) -> Result<Option<Bytes>, Error> {
        // The length is known only from the log, so reserve room for the longest message.
        let bytes = self.node.config().max_message_size as usize + PROPERTIES_BYTES_MAX;
        context.reserve(&self.node.metrics, bytes).await?;
        let found = lookup::find_old(&self.node, request.physical_offset).await?;
        if let Some(record) = &found {
            check_readable(request.caller(), record)?;
        }
        Ok(found)
    }
}

/// Fails unless the caller may see this stored message.
pub(super) fn check_readable(caller: &Caller, record: &[u8]) -> Result<(), Error> {
    let message =
        MessageView::new(record).map_err(|error| Error::new(Cause::Storage, error.to_string()))?;
    let topic = lookup::guarding_topic(message.topic(), |name| message.property(name));
    caller.require(Permission::to_read(&topic))
}

#[cfg(test)]
mod tests {
    use raftmq_node::lookup::real_topic;
    use raftmq_remoting::name::TIMER_TOPIC;

    #[test]
    fn only_a_waiting_message_belongs_to_another_topic() {
        assert_eq!(real_topic(TIMER_TOPIC, Some("Orders")), "Orders");
        assert_eq!(real_topic(TIMER_TOPIC, None), TIMER_TOPIC);
        assert_eq!(real_topic("Bills", Some("Orders")), "Bills");
    }
}
