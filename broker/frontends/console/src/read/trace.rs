//! What clients have reported about a message in the trace topic.
//!
//! A trace message holds records that end with 0x02, with fields separated by 0x01. The first field
//! is the type of the record:
//!
//! ```text
//! Pub             time region group topic id tags keys broker length took type offsetId isOk client
//! SubBefore       time region group request id retries keys client
//! SubAfter        request id took isOk keys result time group
//! EndTransaction  time region group topic id tags keys broker type transaction state isChecked
//! Recall          time region group topic id isOk
//! ```
//! Older clients omit fields at the end of a record, and one in a `Pub`. Source: `TraceDataEncoder`.

use std::collections::BTreeMap;

use raftmq_remoting::{compression, message::MessageRecord};

use crate::text::{Latency, Time};

const FIELD_END: char = '\u{1}';
const RECORD_END: char = '\u{2}';
/// Most bytes read of a trace message, and most bytes of records kept for a page. Clients send at most 128 KB.
const TOLD_BYTES_MAX: usize = 1 << 20;

/// An event in the history of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Event {
    /// By the clock of the machine that recorded it.
    pub at: Time,
    /// CSS class: `good`, `warn`, `bad` or empty.
    pub class: &'static str,
    /// The consumer group that `text` is about, if any.
    pub group: String,
    pub text: String,
    /// Address of the client that caused it; empty for the broker.
    pub client: String,
    /// URL of the copy that this is about.
    pub copy: Option<String>,
}

/// Records that a client sent in one trace message.
#[derive(Debug, Clone, Default)]
pub(crate) struct Told {
    text: String,
    /// Address of the client.
    client: String,
}

impl Told {
    /// Extracts the records about the message with this id, and returns whether they are all.
    pub(crate) fn among<'a>(
        messages: impl Iterator<Item = &'a MessageRecord>,
        id: &str,
    ) -> (Vec<Self>, bool) {
        let (mut kept, mut bytes) = (Vec::new(), 0);
        for told in messages.filter_map(|message| Self::of(message, id)) {
            bytes += told.text.len();
            if bytes > TOLD_BYTES_MAX {
                return (kept, false);
            }
            kept.push(told);
        }
        (kept, true)
    }

    /// Extracts the records of a trace message that may be about the message with this id.
    fn of(message: &MessageRecord, id: &str) -> Option<Self> {
        let body = compression::plain_body(&message.body, message.sys_flag, TOLD_BYTES_MAX)?;
        let text = String::from_utf8_lossy(&body.bytes);
        let records = text.split_inclusive(RECORD_END);
        Some(Self {
            text: records.filter(|record| record.contains(id)).collect(),
            client: message.born_host.ip().to_string(),
        })
    }
}

/// Returns the events that clients recorded for the message with this id.
pub(crate) fn told(messages: &[Told], id: &str) -> Vec<Event> {
    let mut events = Vec::new();
    // A consumer sends two records with the same request id, before and after consuming.
    let mut attempts: BTreeMap<&str, Attempt> = BTreeMap::new();
    for Told { text, client } in messages {
        for record in text.split(RECORD_END) {
            let fields = Fields(record.split(FIELD_END).collect());
            if !fields.is_about(id) {
                continue;
            }
            let event = match fields.text(0) {
                "Pub" => sent(&fields),
                "EndTransaction" => ended(&fields),
                "Recall" => recalled(&fields),
                "SubBefore" => {
                    let attempt = attempts.entry(fields.text(4)).or_default();
                    attempt.begin(&fields, client);
                    continue;
                }
                "SubAfter" => {
                    let attempt = attempts.entry(fields.text(1)).or_default();
                    attempt.end(&fields, client);
                    continue;
                }
                _ => continue,
            };
            events.push(Event {
                client: client.clone(),
                ..event
            });
        }
    }
    events.extend(attempts.into_values().map(Attempt::event));
    events
}

/// Fields of a record; a missing one counts as empty or 0.
struct Fields<'a>(Vec<&'a str>);

impl<'a> Fields<'a> {
    fn text(&self, at: usize) -> &'a str {
        self.0.get(at).copied().unwrap_or_default()
    }

    fn number(&self, at: usize) -> u64 {
        self.text(at).parse().unwrap_or(0)
    }

    fn is_about(&self, id: &str) -> bool {
        let at = if self.text(0) == "SubAfter" { 2 } else { 5 };
        // The record of a batch has the ids of all its messages.
        self.text(at).split(',').any(|one| one == id)
    }
}

fn sent(fields: &Fields<'_>) -> Event {
    // The oldest clients omit the offset id before it.
    let is_ok = fields.text(if fields.0.len() == 13 { 12 } else { 13 }) != "false";
    let (group, took) = (fields.text(3), took(fields.number(10)));
    let (class, text) = match is_ok {
        true => ("", format!("Sent by {group}: answered after {took}")),
        false => (
            "warn",
            format!("Sent by {group}: not acknowledged as required, after {took}"),
        ),
    };
    Event {
        at: Time(fields.number(1)),
        class,
        text,
        ..Event::default()
    }
}

fn ended(fields: &Fields<'_>) -> Event {
    let group = fields.text(3);
    let (class, outcome) = match fields.text(11) {
        "COMMIT_MESSAGE" => ("good", "commits"),
        "ROLLBACK_MESSAGE" => ("warn", "rolls back"),
        _ => ("", "cannot end yet"),
    };
    let asked = match fields.text(12) {
        "true" => ", when the broker asks",
        _ => "",
    };
    Event {
        at: Time(fields.number(1)),
        class,
        text: format!("{group} {outcome} its transaction{asked}"),
        ..Event::default()
    }
}

fn recalled(fields: &Fields<'_>) -> Event {
    let group = fields.text(3);
    let (class, text) = match fields.text(6) {
        "true" => ("warn", format!("Recalled by {group}")),
        _ => ("", format!("{group} could not recall it")),
    };
    Event {
        at: Time(fields.number(1)),
        class,
        text,
        ..Event::default()
    }
}

/// One attempt to consume the message.
#[derive(Debug, Default)]
struct Attempt {
    /// When it began, or ended if only that is known. Unit: ms since 1970.
    at_ms: u64,
    group: String,
    client: String,
    /// Number of earlier attempts.
    retries: u64,
    /// Its duration in ms, and why it failed; `None` if its end was not recorded.
    ended: Option<(u64, Option<&'static str>)>,
}

impl Attempt {
    fn begin(&mut self, fields: &Fields<'_>, client: &str) {
        self.at_ms = fields.number(1);
        fields.text(3).clone_into(&mut self.group);
        client.clone_into(&mut self.client);
        self.retries = fields.number(6);
    }

    fn end(&mut self, fields: &Fields<'_>, client: &str) {
        if self.group.is_empty() {
            self.at_ms = fields.number(7);
            fields.text(8).clone_into(&mut self.group);
            client.clone_into(&mut self.client);
        }
        let reason = match (fields.text(4), fields.number(6)) {
            ("true", _) => None,
            (_, 1) => Some("it took too long"),
            (_, 2) => Some("an exception"),
            (_, 3) => Some("it gave no result"),
            _ => Some("it asked for a retry"),
        };
        self.ended = Some((fields.number(3), reason));
    }

    fn event(self) -> Event {
        let (class, mut text) = match self.ended {
            None => (
                "",
                "began to consume it, and did not report the end".to_owned(),
            ),
            Some((ms, None)) => ("good", format!("consumed it in {}", took(ms))),
            Some((ms, Some(reason))) => {
                let text = format!("failed after {}: {reason}", took(ms));
                ("bad", text)
            }
        };
        if self.retries > 0 {
            let attempt = self.retries.saturating_add(1);
            text.push_str(&format!(" (attempt {attempt})"));
        }
        Event {
            at: Time(self.at_ms),
            class,
            group: self.group,
            text,
            client: self.client,
            copy: None,
        }
    }
}

fn took(ms: u64) -> Latency {
    Latency(ms.saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a trace message with these records.
    fn message(records: &[&str]) -> Told {
        let ended = records
            .iter()
            .map(|record| record.replace(' ', "\u{1}") + "\u{2}");
        Told {
            text: ended.collect(),
            client: "10.0.0.7".to_owned(),
        }
    }

    fn texts(messages: &[Told], id: &str) -> Vec<(u64, String, String)> {
        let events = told(messages, id).into_iter();
        let plain = |text: String| text.replace('\u{202f}', " ");
        events
            .map(|event| (event.at.0, event.group, plain(event.text)))
            .collect()
    }

    #[test]
    fn clients_of_all_releases_are_understood() {
        let sent = |at, text: &str| (at, String::new(), text.to_owned());
        let newest = "Pub 5 cn shop Orders K1 tag key b:1 9 3 0 OFFSET true";
        let oldest = "Pub 6 cn shop Orders K1 tag key b:1 9 3 0 false";
        let client = "Pub 7 cn shop Orders K0,K1 tag key b:1 9 3 0 OFFSET true 10.0.0.7";
        let other = "Pub 8 cn shop Orders K2 tag key b:1 9 3 0 OFFSET true";
        let found = texts(&[message(&[newest, oldest, client, other])], "K1");
        let ok = "Sent by shop: answered after 3.0 ms";
        let failed = "Sent by shop: not acknowledged as required, after 3.0 ms";
        assert_eq!(found, [sent(5, ok), sent(6, failed), sent(7, ok)]);
        let ends = [
            "EndTransaction 8 cn shop Orders K1 tag key b:1 2 T1 COMMIT_MESSAGE true",
            "Recall 9 cn shop Orders K1 true",
        ];
        let found = texts(&[message(&ends)], "K1");
        let committed = "shop commits its transaction, when the broker asks";
        assert_eq!(found, [sent(8, committed), sent(9, "Recalled by shop")]);
    }

    #[test]
    fn the_two_ends_of_an_attempt_find_each_other() {
        let begun = message(&[
            "SubBefore 10 cn billing R1 K1 0 key",
            "SubBefore 30 cn billing R2 K1 2 key",
        ]);
        let ended = message(&[
            "SubAfter R1 K1 12 false key 2 22 billing",
            "SubAfter R3 K1 4 true key 0 50 shipping",
            "SubAfter R4 K2 4 true key 0 50 shipping",
        ]);
        let expected = [
            (10, "billing", "failed after 12 ms: an exception"),
            (
                30,
                "billing",
                "began to consume it, and did not report the end (attempt 3)",
            ),
            (50, "shipping", "consumed it in 4.0 ms"),
        ];
        let expected = expected.map(|(at, group, text)| (at, group.to_owned(), text.to_owned()));
        assert_eq!(texts(&[ended.clone(), begun.clone()], "K1"), expected);
        assert_eq!(texts(&[begun, ended], "K1"), expected);
    }

    #[test]
    fn odd_records_do_no_harm() {
        let odd = [
            "",
            "Pub",
            "SubAfter x",
            "Other 1 2 3 4 K1",
            "Pub x x x x K1",
        ];
        let found = texts(&[message(&odd)], "K1");
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].0, 0);
    }
}
