//! Messages of a topic by key, unique key or tag.
//!
//! Candidates come from the key index, newest first, and are compared with the query. Messages that are not indexed
//! yet, or all if there is no index, are scanned from the newest on, up to a limit.

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use bytes::Bytes;
use raftmq_node::{
    Node,
    access::{Authorized, Operation, Permission},
    context::Context,
    error::{Cause, Error},
    local::disk_queue::DiskQueueError,
};
use raftmq_store::{StoreError, keys::KeyIndex};

use super::{
    MessageService,
    search::{ANSWER_BYTES_MAX, Found, Search, look_up, look_up_copies, scan, unindexed_start},
    view::check_readable,
};

/// What a query compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// The keys of a message, and its unique key.
    Key,
    Tag,
}

/// Finds the newest messages with a key.
#[derive(Debug)]
pub struct QueryMessages<'a> {
    pub topic: &'a str,
    pub key: &'a str,
    pub kind: KeyKind,
    /// Unit: ms since 1970.
    pub stored_ms: RangeInclusive<u64>,
    /// `None` for the broker's own limit on the copies of one message.
    pub messages_max: Option<usize>,
}

impl Operation for QueryMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::to_read(self.topic)]
    }
}

/// The result of [`QueryMessages`].
#[derive(Debug)]
pub enum QueryOutcome {
    Found {
        /// Oldest first, as in RocketMQ.
        records: Vec<Bytes>,
        /// Store time of the newest indexed message. Unit: ms since 1970.
        indexed_ms: u64,
        /// Its physical offset.
        indexed_offset: u64,
    },
    Nothing {
        /// Whether older messages were left unexamined.
        is_partial: bool,
        /// Whether messages were skipped because they are corrupt.
        is_damaged: bool,
    },
    /// The client gets the same messages from the leader.
    LeftToLeader,
}

impl MessageService {
    pub async fn query(
        &self,
        request: Authorized<'_, QueryMessages<'_>>,
        context: &Context,
    ) -> Result<QueryOutcome, Error> {
        // The console, whose calls have no channel, asks only this broker.
        if context.channel.is_some() && self.is_asked_twice() {
            return Ok(QueryOutcome::LeftToLeader);
        }
        let search = self.search_of(&request);
        context
            .reserve(&self.node.metrics, ANSWER_BYTES_MAX)
            .await?;
        let applied = self.node.machine.state().applied_index();
        let is_whole = self.keys.reach(applied).await;
        let (mut found, indexed) = self.indexed(&search, look_up).await?;
        let older = unindexed_start(&self.node, &indexed).map(|end| 0..end);
        let newer = (!is_whole || indexed.is_empty()).then_some(indexed.end..u64::MAX);
        // The index then lacks no message but those that survive in packs.
        let has_copies = newer.is_none() && indexed.start <= self.node.machine.log().min_physical();
        for addresses in [newer, older].into_iter().flatten() {
            let mut more = self.scanned(context, &search, addresses).await?;
            if more.is_partial && self.node.machine.state().kept.has_packs() {
                let (copies, known) = self.indexed(&search, look_up_copies).await?;
                more.is_partial = !has_copies || known.is_empty();
                more.add(copies);
            }
            found.add(more);
        }
        // The topics in which messages wait hold those of all others.
        found
            .messages
            .retain(|(_, record)| check_readable(request.caller(), record).is_ok());
        found.keep(search.messages_max);
        let Some((newest, _)) = found.messages.first() else {
            return Ok(QueryOutcome::Nothing {
                is_partial: found.is_partial,
                is_damaged: found.is_damaged,
            });
        };
        let (indexed_ms, indexed_offset) = match self.keys.index().map(|index| index.newest()) {
            Some(newest) if newest.1 > 0 => newest,
            _ => (self.node.machine.last_store_timestamp_ms(), *newest),
        };
        let records = found.messages.into_iter().rev().map(|(_, record)| record);
        Ok(QueryOutcome::Found {
            records: records.collect(),
            indexed_ms,
            indexed_offset,
        })
    }

    fn search_of(&self, query: &QueryMessages<'_>) -> Search {
        let config = self.node.config();
        let most = query
            .messages_max
            .unwrap_or(config.query_unique_max as usize);
        Search {
            topic: query.topic.to_owned(),
            key: query.key.to_owned(),
            is_tag: query.kind == KeyKind::Tag,
            begin_ms: *query.stored_ms.start(),
            end_ms: *query.stored_ms.end(),
            messages_max: most.min(config.query_messages_max as usize),
        }
    }

    /// Whether clients would show each message twice if this node answered: they ask every broker name
    /// of a topic, and with `sendThroughFollowers` a follower has its own beside that of the leader.
    fn is_asked_twice(&self) -> bool {
        let role = self.node.consensus.role();
        let role = role.borrow();
        self.node.config().send_through_followers && !role.serving && role.leader.is_some()
    }

    /// Searches the index in one of its ways. Also returns the range of physical offsets that it covers.
    async fn indexed(
        &self,
        search: &Search,
        way: fn(&Node, &KeyIndex, &Search) -> Result<Found, StoreError>,
    ) -> Result<(Found, Range<u64>), Error> {
        let Some(index) = self.keys.index().cloned() else {
            return Ok((Found::default(), 0..0));
        };
        let known = index.addresses();
        let (reader, search) = (Arc::clone(&self.node), search.clone());
        let found = self
            .node
            .cold_reads
            .run(move || way(&reader, &index, &search));
        match found.await? {
            Ok(found) => Ok((found, known)),
            Err(error) if error.is_corrupt() => {
                tracing::warn!(%error, "the key index is damaged; searching without it");
                Ok((Found::default(), 0..0))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Scans the messages in this range of physical offsets.
    async fn scanned(
        &self,
        context: &Context,
        search: &Search,
        addresses: Range<u64>,
    ) -> Result<Found, Error> {
        let (reader, client) = (Arc::clone(&self.node), context.channel.clone());
        let is_abandoned = move || client.as_ref().is_some_and(|client| client.is_closed());
        let search = search.clone();
        let work = move || scan(&reader, &search, &addresses, is_abandoned);
        match self.searches.run(work).await {
            Err(DiskQueueError::Busy) => {
                self.node.metrics.limit_reached("searches_max");
                let text = "[OVERLOAD]too many searches for messages by key";
                Err(Error::new(Cause::Overloaded, text))
            }
            found => Ok(found??),
        }
    }
}
