//! Properties of a message: ordered pairs of names and values, encoded as
//! `name 0x01 value 0x02 name 0x01 value 0x02 ...`, and the names RocketMQ gives a meaning to.
//!
//! A message has about five of them, so they stay in their encoded form: parsing is one copy,
//! encoding is none, and a look-up scans some hundred bytes, or none for most absent names.

use std::{borrow::Cow, fmt};

use crate::scan;

/// Ends a name.
pub const NAME_VALUE_SEPARATOR: char = '\u{1}';
/// Ends a value.
pub const PROPERTY_SEPARATOR: char = '\u{2}';
/// Room for up to four properties from the broker, and three more if the message waits in a system topic. Unit: bytes.
const SPARE_BYTES: usize = 192;

macro_rules! property_names {
    ($($name:ident = $text:literal, $meaning:literal;)*) => {
        $(
            #[doc = $meaning]
            pub const $name: &str = $text;
        )*
    };
}

property_names! {
    PROPERTY_KEYS = "KEYS", "Keys for queries, separated by spaces.";
    PROPERTY_TAGS = "TAGS", "The tag.";
    PROPERTY_WAIT_STORE_MSG_OK = "WAIT", "Whether the producer waits for replication.";
    PROPERTY_UNIQ_KEY = "UNIQ_KEY", "Message id made by the client.";
    PROPERTY_DEDUP_KEY = "DEDUP_KEY", "Identifies a message within its topic. Not one of RocketMQ's.";
    PROPERTY_DEDUP_SKIP = "DEDUP_SKIP", "Has a message stored although its key is known. Not one of RocketMQ's.";
    PROPERTY_DELAY_TIME_LEVEL = "DELAY", "Delay level, from 1.";
    PROPERTY_TIMER_DELAY_SEC = "TIMER_DELAY_SEC", "Delay. Unit: s.";
    PROPERTY_TIMER_DELAY_MS = "TIMER_DELAY_MS", "Delay. Unit: ms.";
    PROPERTY_TIMER_DELIVER_MS = "TIMER_DELIVER_MS", "Time of delivery. Unit: ms since 1970.";
    PROPERTY_TIMER_OUT_MS = "TIMER_OUT_MS", "Time of delivery as the broker computed it. Unit: ms.";
    PROPERTY_TIMER_ENQUEUE_MS = "TIMER_ENQUEUE_MS", "Time the timer took the message in. Unit: ms.";
    PROPERTY_TIMER_DEQUEUE_MS = "TIMER_DEQUEUE_MS", "Time the timer let the message go. Unit: ms.";
    PROPERTY_TIMER_ROLL_TIMES = "TIMER_ROLL_TIMES", "How often the timer rolled the message.";
    PROPERTY_TIMER_ROLL_LABEL = "TIMER_ROLL_LABEL", "Mark of a rolled timer message.";
    PROPERTY_TIMER_DELAY_LEVEL = "TIMER_DELAY_LEVEL", "Delay level kept by the timer.";
    PROPERTY_TIMER_DEL_UNIQKEY = "TIMER_DEL_UNIQKEY", "Unique key of a timer message to delete.";
    PROPERTY_REAL_TOPIC = "REAL_TOPIC", "Topic of a message parked in a system topic.";
    PROPERTY_REAL_QUEUE_ID = "REAL_QID", "queueId of a message parked in a system topic.";
    PROPERTY_RETRY_TOPIC = "RETRY_TOPIC", "Topic a retried message was first sent to.";
    PROPERTY_ORIGIN_MESSAGE_ID = "ORIGIN_MESSAGE_ID", "First message id of a retried message.";
    PROPERTY_ORIGIN_GROUP = "ORIGIN_GROUP", "Group of a retried message.";
    PROPERTY_ORIGIN_UNVERIFIED = "ORIGIN_UNVERIFIED", "Its original topic was named by a client that may not send there.";
    PROPERTY_RECONSUME_TIME = "RECONSUME_TIME", "Retries so far, as sent by the client.";
    PROPERTY_MAX_RECONSUME_TIMES = "MAX_RECONSUME_TIMES", "Most retries, as sent by the client.";
    PROPERTY_DLQ_ORIGIN_TOPIC = "DLQ_ORIGIN_TOPIC", "Topic a dead letter came from.";
    PROPERTY_DLQ_ORIGIN_MESSAGE_ID = "DLQ_ORIGIN_MESSAGE_ID", "Message id a dead letter had.";
    PROPERTY_CONSUME_START_TIME = "CONSUME_START_TIME", "Set by consumers. Unit: ms since 1970.";
    PROPERTY_TRANSACTION_PREPARED = "TRAN_MSG", "`true` in a half message.";
    PROPERTY_PRODUCER_GROUP = "PGROUP", "Producer group of a half message.";
    PROPERTY_TRANSACTION_ID = "__transactionId__", "Id of a transaction.";
    PROPERTY_TRANSACTION_CHECK_TIMES = "TRANSACTION_CHECK_TIMES", "Checks of a half message so far.";
    PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS = "CHECK_IMMUNITY_TIME_IN_SECONDS",
        "Time before the first check of a half message. Unit: s.";
    PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET = "TRAN_PREPARED_QUEUE_OFFSET",
        "Queue offset of the half message this one repeats.";
    PROPERTY_TRANS_OFFSET = "TRANS_OFFSET", "Offset of a half message.";
    PROPERTY_CORRELATION_ID = "CORRELATION_ID", "Ties a reply to its request message.";
    PROPERTY_REPLY_TO_CLIENT = "REPLY_TO_CLIENT", "Client id that waits for the reply.";
    PROPERTY_TTL = "TTL", "Time a request message waits for its reply. Unit: ms.";
    PROPERTY_MESSAGE_TYPE = "MSG_TYPE", "`reply` for replies.";
    PROPERTY_PUSH_REPLY_TIME = "PUSH_REPLY_TIME", "Time the broker pushed a reply. Unit: ms.";
    PROPERTY_ARRIVE_TIME = "ARRIVE_TIME", "Time a reply reached the broker. Unit: ms.";
    PROPERTY_CLUSTER = "CLUSTER", "Cluster the message was stored in.";
    PROPERTY_SHARDING_KEY = "__SHARDINGKEY", "Group of messages that are in order.";
    PROPERTY_INNER_NUM = "INNER_NUM", "Messages in an inner batch.";
    PROPERTY_INNER_BASE = "INNER_BASE", "First queue offset of an inner batch.";
    PROPERTY_INNER_MULTI_DISPATCH = "INNER_MULTI_DISPATCH", "Light queues, separated by commas.";
    PROPERTY_INNER_MULTI_QUEUE_OFFSET = "INNER_MULTI_QUEUE_OFFSET", "Offsets in light queues.";
    PROPERTY_LITE_TOPIC = "__LITE_TOPIC", "Lite topic of the message.";
    PROPERTY_PRIORITY = "_SYS_MSG_PRIORITY_", "Priority of the message.";
    PROPERTY_POP_CK = "POP_CK", "Receipt of a popped message.";
    PROPERTY_POP_CK_OFFSET = "POP_CK_OFFSET", "Offset of the pop check point.";
    PROPERTY_FIRST_POP_TIME = "1ST_POP_TIME", "Time of the first pop. Unit: ms since 1970.";
    PROPERTY_TRACE_SWITCH = "TRACE_ON", "`false` switches tracing of the message off.";
    PROPERTY_MSG_REGION = "MSG_REGION", "Region of the broker.";
    PROPERTY_INSTANCE_ID = "INSTANCE_ID", "Instance namespace.";
    PROPERTY_EXTEND_UNIQ_INFO = "EXTEND_UNIQ_INFO", "More to the unique id.";
    PROPERTY_DUP_INFO = "DUP_INFO", "Counts of duplicates.";
    PROPERTY_BORN_HOST = "__BORNHOST", "Host of a proxied producer.";
    PROPERTY_BORN_TIMESTAMP = "BORN_TIMESTAMP", "Born time of a proxied message. Unit: ms.";
    PROPERTY_MIN_OFFSET = "MIN_OFFSET", "Set by clients on pulled messages.";
    PROPERTY_MAX_OFFSET = "MAX_OFFSET", "Set by clients on pulled messages.";
    PROPERTY_CRC32 = "__CRC32#", "CRC of the whole record.";
    PROPERTY_TRANSIENT_PREFIX = "__RMQ.TRANSIENT.", "Prefix of properties that are not stored.";
}

/// Properties that belong to one delivery, to a delay that is over or to a transaction that has ended.
const OF_ONE_DELIVERY: [&str; 29] = [
    PROPERTY_WAIT_STORE_MSG_OK,
    PROPERTY_DELAY_TIME_LEVEL,
    PROPERTY_TIMER_DELAY_SEC,
    PROPERTY_TIMER_DELAY_MS,
    PROPERTY_TIMER_DELIVER_MS,
    PROPERTY_TIMER_OUT_MS,
    PROPERTY_TIMER_ENQUEUE_MS,
    PROPERTY_TIMER_DEQUEUE_MS,
    PROPERTY_TIMER_ROLL_TIMES,
    PROPERTY_TIMER_ROLL_LABEL,
    PROPERTY_TIMER_DELAY_LEVEL,
    PROPERTY_TIMER_DEL_UNIQKEY,
    PROPERTY_REAL_TOPIC,
    PROPERTY_REAL_QUEUE_ID,
    PROPERTY_TRANSACTION_PREPARED,
    PROPERTY_PRODUCER_GROUP,
    PROPERTY_TRANSACTION_CHECK_TIMES,
    PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET,
    PROPERTY_POP_CK,
    PROPERTY_POP_CK_OFFSET,
    PROPERTY_FIRST_POP_TIME,
    PROPERTY_RETRY_TOPIC,
    PROPERTY_RECONSUME_TIME,
    PROPERTY_MAX_RECONSUME_TIMES,
    PROPERTY_DLQ_ORIGIN_TOPIC,
    PROPERTY_DLQ_ORIGIN_MESSAGE_ID,
    PROPERTY_ORIGIN_MESSAGE_ID,
    PROPERTY_ORIGIN_GROUP,
    PROPERTY_ORIGIN_UNVERIFIED,
];

/// Whether a property belongs to clients and brokers, and is not the user's. Source: RocketMQ 5.5.0.
#[rustfmt::skip]
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        "1ST_POP_TIME" | "ARRIVE_TIME" | "BORN_TIMESTAMP" | "BUYER_ID" | "CLUSTER" | "CONSUME_START_TIME"
        | "CORRECTION_FLAG" | "CORRELATION_ID" | "DELAY" | "DLQ_ORIGIN_MESSAGE_ID" | "DLQ_ORIGIN_TOPIC" | "DUP_INFO"
        | "EXTEND_UNIQ_INFO" | "INNER_MULTI_QUEUE_OFFSET" | "INSTANCE_ID" | "KEYS" | "MAX_OFFSET"
        | "MAX_RECONSUME_TIMES" | "MIN_OFFSET" | "MQ2_FLAG" | "MSG_REGION" | "MSG_TYPE" | "ORIGIN_GROUP"
        | "ORIGIN_MESSAGE_ID" | "PGROUP" | "POP_CK" | "POP_CK_OFFSET" | "PUSH_REPLY_TIME" | "REAL_QID" | "REAL_TOPIC"
        | "RECONSUME_TIME" | "REPLY_TO_CLIENT" | "RETRY_TOPIC" | "TAGS" | "TIMER_DELAY_LEVEL" | "TIMER_DELAY_MS"
        | "TIMER_DELAY_SEC" | "TIMER_DELIVER_MS" | "TIMER_DEL_UNIQKEY" | "TIMER_DEQUEUE_MS" | "TIMER_ENQUEUE_MS"
        | "TIMER_OUT_MS" | "TIMER_ROLL_TIMES" | "TRACE_ON" | "TRANSFER_FLAG" | "TRAN_MSG"
        | "TRAN_PREPARED_QUEUE_OFFSET" | "TTL" | "UNIQ_KEY" | "WAIT" | "_SYS_MSG_PRIORITY_" | "__BORNHOST"
        | "__CRC32#" | "__LITE_TOPIC" | "ORIGIN_UNVERIFIED"
    )
}

/// Ordered properties of one message. A name occurs once unless the sender repeated it, and then
/// the last one counts.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Properties {
    /// Encoded form; empty or ends with [`PROPERTY_SEPARATOR`], every piece has a name.
    text: String,
    /// The [`name_bit`] of every name. A send looks up a dozen names, nearly all of them absent.
    names: u64,
}

impl Properties {
    /// Creates empty properties.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the encoded form. Pieces without a name are dropped, as in RocketMQ.
    #[must_use]
    pub fn parse(encoded: &str) -> Self {
        Self::retained(encoded, |_, _| true)
    }

    fn retained(encoded: &str, keep: impl Fn(&str, &str) -> bool) -> Self {
        let mut names = 0;
        let kept = retain_properties(encoded, |name, value| {
            let is_kept = keep(name, value);
            if is_kept {
                names |= name_bit(name);
            }
            is_kept
        });
        let mut text = String::with_capacity(kept.len() + SPARE_BYTES);
        text.push_str(&kept);
        Self { text, names }
    }

    /// Like [`Self::parse`], for input from a client: also drops pieces without a value, and the
    /// receipt of a popped message. A consumer that forwards a message may leave its receipt in,
    /// and the next one to pop it would acknowledge with that.
    #[must_use]
    pub fn parse_sent(encoded: &str) -> Self {
        Self::retained(encoded, |name, value| {
            name != PROPERTY_POP_CK && !value.is_empty() && !value.ends_with(NAME_VALUE_SEPARATOR)
        })
    }

    /// Returns the encoded form.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the value of `name`.
    #[must_use]
    #[inline]
    pub fn get(&self, name: &str) -> Option<&str> {
        if self.names & name_bit(name) == 0 {
            return None;
        }
        find_property(&self.text, name)
    }

    /// Sets `name`, which moves to the end. The two separators cannot be part of a name or value;
    /// each one there is replaced by a space.
    #[inline]
    pub fn set(&mut self, name: &str, value: &str) {
        if self.get(name).is_some() {
            self.delete(name);
        }
        let start = self.text.len();
        push_clean(name, &mut self.text);
        self.names |= name_bit(&self.text[start..]);
        self.text.push(NAME_VALUE_SEPARATOR);
        push_clean(value, &mut self.text);
        self.text.push(PROPERTY_SEPARATOR);
    }

    /// Removes `name` and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<String> {
        let value = self.get(name).map(str::to_owned)?;
        self.delete(name);
        Some(value)
    }

    /// Returns the properties for a copy of a stored message: those its producer set. The others
    /// would start a delay, a retry or a transaction again.
    #[must_use]
    pub fn of_copy(&self) -> Self {
        let pairs = self.iter();
        let mut copy: Self = pairs
            .filter(|(name, _)| !OF_ONE_DELIVERY.contains(name))
            .collect();
        if copy.get(PROPERTY_DEDUP_KEY).is_some() {
            copy.set(PROPERTY_DEDUP_SKIP, "true");
        }
        copy
    }

    /// Iterates over names and values in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        iter_properties(&self.text)
    }

    /// Returns whether there are no properties.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Removes every occurrence of `name` in one pass, so that repeated names do not cost quadratic time.
    fn delete(&mut self, name: &str) {
        *self = Self::retained(&self.text, |own, _| own != name);
    }
}

/// Hashes a name to one bit. The factor keeps the names that a send looks for apart from those that clients set.
#[inline]
fn name_bit(name: &str) -> u64 {
    1 << (scan::fingerprint(name.as_bytes()).wrapping_mul(0x9E37_79C3) >> 26)
}

#[inline]
fn property_separator(word: u64) -> u64 {
    scan::equal(word, PROPERTY_SEPARATOR as u8)
}

#[inline]
fn any_separator(word: u64) -> u64 {
    scan::equal(word, NAME_VALUE_SEPARATOR as u8) | property_separator(word)
}

#[inline(always)]
fn push_clean(mut text: &str, out: &mut String) {
    while let Some(at) = scan::find(text.as_bytes(), any_separator) {
        out.push_str(&text[..at]);
        out.push(' ');
        text = &text[at + 1..];
    }
    out.push_str(text);
}

/// Removes the first property that has a name from `rest`, with all before it.
#[inline]
fn take_property<'a>(rest: &mut &'a str) -> Option<(&'a str, &'a str)> {
    loop {
        let piece = *rest;
        let name_end = scan::find(piece.as_bytes(), any_separator)?;
        let after_name = &piece.as_bytes()[name_end..];
        let end = name_end + scan::find(after_name, property_separator).unwrap_or(after_name.len());
        *rest = piece.get(end + 1..).unwrap_or_default();
        if 0 < name_end && name_end < end {
            return Some((&piece[..name_end], &piece[name_end + 1..end]));
        }
    }
}

/// Iterates over names and values of encoded properties in order. Pieces without a name are skipped.
#[inline]
pub fn iter_properties(mut encoded: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || take_property(&mut encoded))
}

/// Returns the properties that `keep` accepts, encoded as they are stored. Copies them only if that changes them.
pub fn retain_properties<'a>(
    encoded: &'a str,
    mut keep: impl FnMut(&'a str, &'a str) -> bool,
) -> Cow<'a, str> {
    let (mut kept, mut rest) = (Cow::Borrowed(""), encoded);
    while let Some((name, value)) = take_property(&mut rest) {
        if !keep(name, value) {
            continue;
        }
        let read = &encoded[..encoded.len() - rest.len()];
        if read.len() == kept.len() + name.len() + value.len() + 2
            && read.ends_with(PROPERTY_SEPARATOR)
        {
            kept = Cow::Borrowed(read);
        } else {
            let text = kept.to_mut();
            text.push_str(name);
            text.push(NAME_VALUE_SEPARATOR);
            text.push_str(value);
            text.push(PROPERTY_SEPARATOR);
        }
    }
    kept
}

/// Returns the value of `name` in encoded properties, the last one if the name is repeated. For
/// readers that need only one property of a stored record.
#[must_use]
pub fn find_property<'a>(encoded: &'a str, name: &str) -> Option<&'a str> {
    let first = name.bytes().next();
    let named =
        iter_properties(encoded).filter(|(own, _)| own.bytes().next() == first && *own == name);
    named.last().map(|(_, value)| value)
}

impl fmt::Debug for Properties {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl<N: AsRef<str>, V: AsRef<str>> FromIterator<(N, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut all = Self::new();
        for (name, value) in pairs {
            all.set(name.as_ref(), value.as_ref());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_come_back_in_order() {
        let pairs = [("KEYS", "k1 k2"), ("TAGS", "A"), ("empty", "")];
        let properties = Properties::from_iter(pairs);
        assert_eq!(
            properties.as_str(),
            "KEYS\u{1}k1 k2\u{2}TAGS\u{1}A\u{2}empty\u{1}\u{2}"
        );
        let parsed = Properties::parse(properties.as_str());
        assert_eq!(parsed.iter().collect::<Vec<_>>(), pairs);
        assert_eq!(parsed, properties);
    }

    #[test]
    fn missing_last_separator_and_nameless_pieces_are_tolerated() {
        let mut properties = Properties::parse("\u{2}junk\u{2}\u{1}v\u{2}a\u{1}1\u{2}a\u{1}2");
        assert_eq!(
            properties.iter().collect::<Vec<_>>(),
            [("a", "1"), ("a", "2")]
        );
        assert_eq!(properties.get("a"), Some("2"));
        assert_eq!(properties.get("junk"), None);
        assert_eq!(properties.remove("a").as_deref(), Some("2"));
        assert!(properties.is_empty());
        assert_eq!(properties.remove("a"), None);
    }

    #[test]
    fn names_are_compared_whole() {
        let mut properties =
            Properties::from_iter([("DELAYED", "x"), ("DELAY", "3"), ("LAY", "y")]);
        assert_eq!(properties.get("DELAY"), Some("3"));
        properties.set("DELAY", "4");
        assert_eq!(properties.get("LAY"), Some("y"));
        assert_eq!(properties.get("DELAYE"), None);
        assert_eq!(properties.iter().last(), Some(("DELAY", "4")));
    }

    #[test]
    fn a_name_repeated_half_a_million_times_is_taken_out_in_one_pass() {
        let text = "CLUSTER\u{1}\u{2}".repeat(500_000) + "KEYS\u{1}k\u{2}";
        let begin = std::time::Instant::now();
        let mut properties = Properties::parse(&text);
        properties.set("CLUSTER", "c");
        assert_eq!(properties.as_str(), "KEYS\u{1}k\u{2}CLUSTER\u{1}c\u{2}");
        // One pass takes milliseconds; moving the rest for every occurrence would take minutes.
        assert!(begin.elapsed().as_secs() < 5);
    }

    #[test]
    fn separators_in_values_cannot_forge_properties() {
        let mut properties = Properties::new();
        properties.set("a", "1\u{2}TAGS\u{1}B");
        assert_eq!(properties.get("TAGS"), None);
        assert_eq!(properties.get("a"), Some("1 TAGS B"));
    }

    #[test]
    fn a_client_sends_no_empty_values() {
        let sent = Properties::parse_sent("a\u{1}1\u{2}b\u{1}\u{2}c\u{1}\u{1}\u{2}d\u{1}");
        assert_eq!(sent.as_str(), "a\u{1}1\u{2}");
        let sent = Properties::parse_sent("a\u{1}1\u{2}b\u{1}2");
        assert_eq!(sent.as_str(), "a\u{1}1\u{2}b\u{1}2\u{2}");
    }

    #[test]
    fn a_client_sends_no_receipt_of_another_message() {
        let sent = "a\u{1}1\u{2}POP_CK\u{1}5 1700000000000 60000 0 0 b 0 5\u{2}b\u{1}2\u{2}";
        let sent = Properties::parse_sent(sent);
        assert_eq!(sent.as_str(), "a\u{1}1\u{2}b\u{1}2\u{2}");
    }
}
