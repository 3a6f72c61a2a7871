//! The audit log: a structured line for each refusal and each administrative change, with the target `audit`.
//!
//! Strangers can cause any number of refusals, so lines are limited, and the next one says how many were left out.
//! Changes have a limit of their own, which refusals cannot use up.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use parking_lot::Mutex;

/// The period of the limits. Unit: ms.
const WINDOW_MS: u64 = 10_000;

/// Lines in a period about the refusals of one user at one address, about all refusals, and about changes.
const CLIENT_REFUSALS_MAX: u32 = 10;
const REFUSALS_MAX: u32 = 200;
const CHANGES_MAX: u32 = 20_000;

/// Longest text in a line. Unit: characters.
const TEXT_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An administrative change was permitted.
    Allowed,
    Refused,
    /// It was served only because of `authAuditOnly`.
    WouldRefuse,
}

/// A decision about a call.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    pub verdict: Verdict,
    /// Empty unless there is such a user: an unknown name may be a secret that was typed in the wrong place.
    pub user: &'a str,
    pub client: SocketAddr,
    pub listener: &'a str,
    pub operation: &'a str,
    pub detail: &'a str,
}

/// Writes the lines of one server.
#[derive(Debug, Default)]
pub struct AuditLog(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    number: u64,
    changes: u32,
    refusals: u32,
    by_client: BTreeMap<(IpAddr, String), u32>,
    suppressed: u64,
}

impl AuditLog {
    /// `now_ms` is the time on any clock.
    pub fn record(&self, now_ms: u64, event: &Event<'_>) {
        let admitted = self.0.lock().admit(now_ms, event);
        let Some(suppressed) = admitted else {
            return;
        };
        let Event {
            user,
            client,
            listener,
            operation,
            ..
        } = *event;
        let detail = format!("{:.TEXT_MAX$}", event.detail);
        let suppressed = (suppressed > 0).then_some(suppressed);
        macro_rules! line {
            ($level:ident, $text:literal) => {
                tracing::$level!(target: "audit", user, %client, listener, operation, detail, suppressed, $text)
            };
        }
        match event.verdict {
            Verdict::Allowed => line!(info, "change allowed"),
            Verdict::Refused => line!(warn, "access refused"),
            Verdict::WouldRefuse => line!(warn, "access would be refused"),
        }
    }
}

impl Window {
    /// Returns the number of lines left out since the last one, or `None` to leave this one out too.
    fn admit(&mut self, now_ms: u64, event: &Event<'_>) -> Option<u64> {
        let number = now_ms / WINDOW_MS;
        if number != self.number {
            *self = Self {
                number,
                suppressed: self.suppressed,
                ..Self::default()
            };
        }
        let take = |count: &mut u32, most| {
            *count = count.saturating_add(1);
            *count <= most
        };
        let has_room = if event.verdict == Verdict::Allowed {
            take(&mut self.changes, CHANGES_MAX)
        } else {
            let client = (event.client.ip(), event.user.to_owned());
            self.refusals < REFUSALS_MAX
                && take(
                    self.by_client.entry(client).or_default(),
                    CLIENT_REFUSALS_MAX,
                )
                && take(&mut self.refusals, REFUSALS_MAX)
        };
        self.suppressed += u64::from(!has_room);
        has_room.then(|| std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_refusals_hides_neither_another_client_nor_a_change() {
        let mut window = Window::default();
        let mut admit = |now_ms, host, verdict| {
            let client = ([10, 0, 0, host], 1).into();
            window.admit(
                now_ms,
                &Event {
                    verdict,
                    user: "",
                    client,
                    listener: "",
                    operation: "",
                    detail: "",
                },
            )
        };
        assert_eq!(
            (0..1000)
                .filter_map(|_| admit(0, 1, Verdict::Refused))
                .count(),
            10
        );
        assert_eq!(admit(0, 2, Verdict::Refused), Some(990));
        assert_eq!(
            (3..=255)
                .filter_map(|host| admit(0, host, Verdict::Refused))
                .count(),
            189
        );
        assert_eq!(admit(0, 1, Verdict::Allowed), Some(64));
        assert_eq!(admit(WINDOW_MS, 1, Verdict::Refused), Some(0));
    }
}
