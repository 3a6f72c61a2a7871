//! Reads the replicated state and the log for pages. Every broker has both, so these parts of the
//! console work without a leader.
//!
//! The state is locked for only one group or one page of a list at a time, since the lock holds up applying entries.

pub(crate) mod groups;
pub(crate) mod messages;
pub(crate) mod pieces;
pub(crate) mod topics;
pub(crate) mod trace;
pub(crate) mod waiting;

use raftmq_auth::{Action, Permission};
use raftmq_node::lookup::guarding_topic;
use raftmq_remoting::message::MessageRecord;

use crate::access::Access;

/// Characters of a property shown in a list; a message may have 32 KiB of them.
const WORDS_CHARS: usize = 80;
/// Most bytes read from the log for one page.
const READ_BYTES_MAX: usize = 16 << 20;
/// Shown for a message that cannot be read from the log.
const UNREADABLE: &str = "cannot be read";
/// Shown for a message of a topic that the caller may not read.
const DENIED: &str = "access denied";
/// Shown for a message beyond [`READ_BYTES_MAX`].
const TOO_LARGE: &str = "too large for this list";

/// Rows of one page of a list.
pub(crate) const PAGE_ROWS: usize = 50;

/// Most rows of a table without pages, to keep the page small.
pub(crate) const ROWS_MAX: usize = 100;

/// Returns the largest rows if there are too many; otherwise all of them in their order.
pub(crate) fn largest<T>(mut rows: Vec<T>, size: impl Fn(&T) -> u64) -> Vec<T> {
    if rows.len() > ROWS_MAX {
        rows.sort_by_key(|row| std::cmp::Reverse(size(row)));
        rows.truncate(ROWS_MAX);
    }
    rows
}

/// Returns the start of a property for a list.
pub(crate) fn cut(value: &str) -> String {
    value.chars().take(WORDS_CHARS).collect()
}

/// Whether lists name this topic to the caller.
pub(crate) fn shows_topic(access: &Access, topic: &str) -> bool {
    access.may(Permission::topic(Action::Get, topic))
}

/// Whether lists name this group to the caller.
pub(crate) fn shows_group(access: &Access, group: &str) -> bool {
    access.may(Permission::group(Action::Get, group))
}

/// Reads the messages of one page.
pub(crate) struct Records<'a> {
    access: &'a Access,
    /// Bytes that may still be read.
    left: usize,
}

impl<'a> Records<'a> {
    pub(crate) fn of(access: &'a Access) -> Self {
        Self {
            access,
            left: READ_BYTES_MAX,
        }
    }

    /// Reads the message at this physical offset. An error is shown in its place, and the others can still be read.
    pub(crate) fn read(
        &mut self,
        physical_offset: u64,
        size: u32,
    ) -> Result<MessageRecord, &'static str> {
        self.left = self.left.checked_sub(size as usize).ok_or(TOO_LARGE)?;
        // It may have been purged meanwhile.
        let record = self.access.machine().read_record(physical_offset, size);
        let record = record.map_err(|_| UNREADABLE)?;
        let message = MessageRecord::decode(&record).map_err(|_| UNREADABLE)?;
        let may_read = self
            .access
            .may_read(&guarding_topic(&message.topic, |name| {
                message.properties.get(name)
            }));
        may_read.then_some(message).ok_or(DENIED)
    }
}

/// One page of a list.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Found<T> {
    /// Rows of this page.
    pub rows: Vec<T>,
    /// Number of rows on all pages.
    pub total: usize,
    /// Number of this page, from 0.
    pub page: usize,
}

impl<T> Found<T> {
    /// Returns the numbers of the first and last row, from 1.
    pub(crate) fn range(&self) -> (usize, usize) {
        let first = self.page * PAGE_ROWS;
        (first + usize::from(self.total > 0), first + self.rows.len())
    }

    /// Returns the number of the previous page, if any.
    pub(crate) fn previous(&self) -> Option<usize> {
        self.page.checked_sub(1)
    }

    /// Returns the number of the next page, if any.
    pub(crate) fn next(&self) -> Option<usize> {
        ((self.page + 1) * PAGE_ROWS < self.total).then_some(self.page + 1)
    }
}

/// Returns one page of `all`, or the last one if there are fewer.
pub(crate) fn page_of<T>(all: Vec<T>, page: usize) -> Found<T> {
    let total = all.len();
    let page = page.min(total.saturating_sub(1) / PAGE_ROWS);
    let rows = all.into_iter().skip(page * PAGE_ROWS).take(PAGE_ROWS);
    Found {
        rows: rows.collect(),
        total,
        page,
    }
}

/// Whether a name contains the text, ignoring case. The text must be in lower case.
pub(crate) fn has_text(name: &str, text: &str) -> bool {
    let (name, text) = (name.as_bytes(), text.as_bytes());
    text.is_empty()
        || name
            .windows(text.len())
            .any(|part| part.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_not_there_is_the_last_one() {
        let all = || (0..120).collect::<Vec<usize>>();
        let found = page_of(all(), 1);
        assert_eq!((found.rows[0], found.range()), (50, (51, 100)));
        assert_eq!((found.previous(), found.next()), (Some(0), Some(2)));
        let last = page_of(all(), usize::MAX);
        assert_eq!(
            (last.page, last.range(), last.next()),
            (2, (101, 120), None)
        );
        let none = page_of(Vec::<usize>::new(), 7);
        assert_eq!(
            (none.page, none.range(), none.previous()),
            (0, (0, 0), None)
        );
    }

    #[test]
    fn what_matters_most_is_kept_of_too_many_rows() {
        let few = vec![3, 1, 2];
        assert_eq!(largest(few.clone(), |row| *row), few);
        let many: Vec<u64> = (0..1000).collect();
        let kept = largest(many, |row| *row);
        assert_eq!((kept.len(), kept[0], kept[99]), (ROWS_MAX, 999, 900));
    }

    #[test]
    fn names_are_found_by_any_part_of_them() {
        assert!(has_text("Orders_EU", "eu") && has_text("Orders", ""));
        assert!(!has_text("Orders", "orderss") && !has_text("", "a"));
        assert!(has_text("%DLQ%größe", "größe"));
    }
}
