//! Shows the messages that a group would pop next, without taking them.

use bytes::{Bytes, BytesMut};
use raftmq_groups::filter::Selection;
use raftmq_node::{
    access::{Authorized, Operation, Permission},
    context::Context,
    error::Error,
    lookup::{bounds_of, check_retries},
};

use super::{
    PopService, Queues,
    checks::{MESSAGES_MAX, check_broker, check_group, check_topic},
    sources::{leave_unwanted, sources},
};
use crate::pull::read::Range;

/// Asks for the next messages of a group.
#[derive(Debug)]
pub struct PeekMessages<'a> {
    pub queues: Queues<'a>,
    pub messages_max: usize,
}

impl Operation for PeekMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.queues.group, self.queues.topic)
    }
}

/// The next messages of a group.
#[derive(Debug)]
pub struct Peeked {
    /// The records, concatenated.
    pub records: Bytes,
    pub messages: usize,
    /// Messages after the group's offsets, these included.
    pub rest: u64,
}

impl PopService {
    /// Reads each queue from the group's offset, which does not move.
    pub async fn peek(
        &self,
        request: Authorized<'_, PeekMessages<'_>>,
        context: &Context,
    ) -> Result<Peeked, Error> {
        let (node, queues) = (&self.parts.node, request.queues);
        check_broker(node, "peeking")?;
        check_topic(node, request.caller(), queues)?;
        check_group(node, queues.group).await?;
        let messages_max = request.messages_max.min(MESSAGES_MAX);
        let bytes_max = node.config().max_transfer_bytes_on_message_in_memory as usize;
        let (mut body, mut messages, mut rest) = (BytesMut::new(), 0, 0);
        for source in sources(node, queues, false) {
            let committed = {
                let state = node.machine.state();
                state.consumer_offset(queues.group, &source.topic, source.queue_id)
            };
            let (min, max) = bounds_of(node, source.queue).await?;
            let begin = committed.unwrap_or(min).clamp(min, max);
            rest += max - begin;
            if messages >= messages_max || body.len() >= bytes_max {
                continue;
            }
            let wanted = messages_max - messages;
            let range = Range {
                queue: source.queue,
                filter: None,
                offset: i64::try_from(begin).unwrap_or(i64::MAX),
                messages_max: wanted,
                bytes_max: bytes_max - body.len(),
            };
            let mut found = self.parts.reader.look_at(range).await?;
            if found.chosen.is_empty() {
                continue;
            }
            context
                .reserve(&node.metrics, body.len() + found.bytes())
                .await?;
            found.read(node).await?;
            let everything = Selection::default();
            found.select(
                &everything.after_read(node, queues.group, &source.topic),
                wanted,
            );
            leave_unwanted(node, queues.group, &source, &mut found, wanted);
            if *source.topic == *queues.topic {
                check_retries(request.caller(), &source.topic, &found.body)?;
            }
            messages += found.messages;
            body.extend_from_slice(&found.body);
        }
        Ok(Peeked {
            records: body.freeze(),
            messages,
            rest,
        })
    }
}
