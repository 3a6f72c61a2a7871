//! One page of the newest messages of a topic, over all broker names.

use std::cmp::Reverse;

use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, ListedMessage, MessageList, MessageSelection},
};

use super::{
    Console, Problem,
    names::{Names, Offsets, json},
};
use crate::text::{Count, encoded, plural};

/// Most messages on one page.
pub(super) const MESSAGES_MAX: usize = 50;

/// A message with its broker name.
#[derive(Debug)]
pub(super) struct Row {
    pub broker: String,
    pub is_own: bool,
    pub message: ListedMessage,
}

impl Row {
    pub(super) fn link(&self) -> String {
        message_link(
            if self.is_own { "" } else { &self.broker },
            self.message.physical_offset,
        )
    }

    /// Names the message in a form.
    pub(super) fn place(&self) -> String {
        match self.is_own {
            true => self.message.physical_offset.to_string(),
            false => format!("{}:{}", self.broker, self.message.physical_offset),
        }
    }
}

/// Returns the URL of a message's page. The empty broker name is the own one.
pub(super) fn message_link(broker: &str, physical_offset: u64) -> String {
    match broker {
        "" => format!("/message?at={physical_offset}"),
        _ => format!("/message?at={physical_offset}&broker={}", encoded(broker)),
    }
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Newest first.
    pub rows: Vec<Row>,
    /// The value of `before` for the next page.
    pub older: Option<String>,
    pub notes: Vec<String>,
    pub(crate) has_several_names: bool,
    /// Whether it is certain that no broker name has the topic.
    pub is_missing: bool,
}

impl Listing {
    pub(super) async fn of(
        console: &Console,
        topic: &str,
        selection: &MessageSelection,
        before: &str,
    ) -> Result<Self, Problem> {
        let names = Names::of(console).await;
        let mut before = Offsets::parse(before, &names.own)?;
        let request_for = |name: &str| {
            let mut selection = selection.clone();
            selection.before = before.0.get(name).copied();
            let request = RemotingCommand::request(RequestCode::RAFTMQ_LIST_MESSAGES);
            Some(
                request
                    .with_ext("topic", topic)
                    .with_body(body::encode(&selection)),
            )
        };
        let gathered = names
            .gather(console, request_for, json::<MessageList>)
            .await?;
        let mut listing = Self {
            is_missing: gathered.answers.is_empty() && gathered.notes.is_empty(),
            has_several_names: gathered.has_several,
            notes: gathered.notes,
            ..Self::default()
        };
        let is_search = !selection.containing.is_empty() || !selection.tag.is_empty();
        if is_search && !gathered.answers.is_empty() {
            listing.notes.push(extent_of_search(&gathered.answers));
        }
        for (broker, list) in gathered.answers {
            before.0.insert(broker.clone(), list.older.unwrap_or(0));
            let row = |message| Row {
                broker: broker.clone(),
                is_own: broker == names.own,
                message,
            };
            // It also ignores the tag, of which a list has only the start.
            let has_tag = |message: &ListedMessage| {
                selection.tag.is_empty()
                    || !message.tag.is_empty() && selection.tag.starts_with(&message.tag)
            };
            let wanted = list.messages.into_iter().filter(has_tag);
            listing.rows.extend(wanted.map(row));
        }
        // The next page begins with the newest row of each name that has no room here.
        for left in listing.keep_newest().into_iter().rev() {
            let next = before.0.entry(left.broker).or_default();
            *next = (*next).max(left.message.physical_offset.saturating_add(1));
        }
        listing.older = before
            .0
            .values()
            .any(|offset| *offset > 0)
            .then(|| before.text());
        Ok(listing)
    }

    /// Sorts the rows, and returns those that have no room.
    pub(super) fn keep_newest(&mut self) -> Vec<Row> {
        // Store times never decrease along a log.
        self.rows
            .sort_by_key(|row| Reverse((row.message.stored_ms, row.message.physical_offset)));
        self.rows.split_off(self.rows.len().min(MESSAGES_MAX))
    }
}

fn extent_of_search(lists: &[(String, MessageList)]) -> String {
    let sum = |of: fn(&MessageList) -> u64| {
        lists
            .iter()
            .map(|(_, list)| of(list))
            .fold(0, u64::saturating_add)
    };
    let (examined, unsearched) = (sum(|list| list.examined), sum(|list| list.unsearched));
    let mut text = format!(
        "This search has looked at {} {}",
        Count(examined),
        plural(examined, "message")
    );
    text += match lists.iter().any(|(_, list)| list.older.is_some()) {
        true => ". There are older ones, with which the link below goes on.",
        false => ", down to the oldest.",
    };
    if unsearched > 0 {
        text += &format!(
            " The bodies of {} could not be searched to their end.",
            Count(unsearched)
        );
    }
    text
}
