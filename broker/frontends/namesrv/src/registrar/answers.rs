//! Handles responses of name servers, and connections that fail.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_host::limits::NAMESRV_REGISTER_RETRY;
use raftmq_host::net::is_absent_host;
use raftmq_remoting::{RemotingCommand, ResponseCode};
use tokio::time::Instant;

use super::Announcer;
use crate::contact::{Connection, Event, Question};
use crate::link::{Link, LinkError, LinkEvent};

impl Announcer {
    pub(super) fn take(&mut self, event: Event) {
        match event {
            Event::Due | Event::Link(Ok(LinkEvent::Written)) => {}
            Event::Connected(Ok(stream)) => {
                self.connection = Connection::Open(Link::new(stream));
                self.held_since = None;
                self.takes_topics = true;
            }
            // The operator lists every pod that a group may ever have.
            Event::Connected(Err(error)) if is_absent_host(&error) => {
                self.wait(NAMESRV_REGISTER_RETRY)
            }
            Event::Connected(Err(error)) => {
                self.metrics.requests.registration(false);
                self.note_failure(&error);
                self.wait(NAMESRV_REGISTER_RETRY);
            }
            Event::Link(Ok(LinkEvent::Answered(question, response))) => {
                self.answered(question, &response);
            }
            Event::Link(Err(error)) => self.lost(&error),
        }
        self.show_told();
    }

    /// Publishes which changes of topics this name server has confirmed.
    fn show_told(&self) {
        let (told, place) = &self.told;
        let Connection::Open(link) = &self.connection else {
            return told.set(*place, None);
        };
        let Some(said) = self.said.as_ref().filter(|_| self.held_since.is_some()) else {
            return told.set(*place, None);
        };
        if said.again
            || link
                .awaited()
                .any(|asked| matches!(asked, Question::Register))
        {
            // Earlier confirmations stay valid.
            return;
        }
        let waiting = self.to_tell.iter().map(|(number, _)| *number);
        let asked = link.awaited().filter_map(|asked| match asked {
            Question::Topic(number) => Some(*number),
            Question::Register | Question::Unregister { .. } => None,
        });
        let first = waiting.chain(asked).min();
        let confirmed = first.map_or(said.version, |first| first.saturating_sub(1));
        told.set(*place, Some(confirmed));
    }

    fn answered(&mut self, question: Question, response: &RemotingCommand) {
        let succeeded = response.code == ResponseCode::SUCCESS.0;
        match question {
            Question::Register => {
                self.metrics.requests.registration(succeeded);
                if succeeded {
                    self.confirmed();
                    return;
                }
            }
            Question::Topic(_) if succeeded => return,
            Question::Topic(_) => {
                self.takes_topics = false;
                self.to_tell.clear();
                if let Some(said) = &mut self.said {
                    said.version = 0;
                }
                if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED.0 {
                    return;
                }
            }
            Question::Unregister { address } if succeeded => {
                self.registered.remove(&address);
                return;
            }
            Question::Unregister { .. } => {}
        }
        if let Some(said) = &mut self.said {
            said.again = true;
        }
        self.not_before = Instant::now() + NAMESRV_REGISTER_RETRY;
        let remark = response.remark.as_deref().unwrap_or_default();
        let refused = format!("refused with code {}: {remark}", response.code);
        self.note_failure(&refused);
        if response.code == ResponseCode::NO_PERMISSION.0 && !self.is_denied {
            self.is_denied = true;
            tracing::error!(
                name_server = %self.status.address,
                remark,
                "the name server refuses this broker, so clients get no route to it: give all brokers and name \
                 servers the same innerClientAuthenticationCredentials"
            );
        }
    }

    fn confirmed(&mut self) {
        self.replaced = None;
        self.is_denied = false;
        if !self.status.registered.swap(true, Ordering::Relaxed) {
            tracing::info!(name_server = %self.status.address, "registered");
        }
        self.status.successes.fetch_add(1, Ordering::Relaxed);
        self.held_since.get_or_insert_with(Instant::now);
    }

    /// Handles a connection that failed.
    fn lost(&mut self, error: &LinkError) {
        let now = Instant::now();
        let last = std::mem::replace(&mut self.connection, Connection::Waiting(now));
        if let Connection::Open(link) = last {
            if link
                .awaited()
                .any(|asked| matches!(asked, Question::Register))
            {
                self.metrics.requests.registration(false);
            }
            if error.is_timeout() && self.held_since.is_some() {
                self.replaced = Some(link);
            }
        }
        self.note_failure(error);
        // A name server drops a broker with its connection, so one that was registered for a while
        // is replaced at once. Most likely the name server is restarting and soon listens again.
        let stood = self
            .held_since
            .is_some_and(|since| now - since >= NAMESRV_REGISTER_RETRY);
        self.wait(if stood {
            Duration::ZERO
        } else {
            NAMESRV_REGISTER_RETRY
        });
    }

    /// Logs the first failure, and each that follows a success; the others are only counted.
    pub(super) fn note_failure(&self, why: &dyn std::fmt::Display) {
        let address = &self.status.address;
        let first = self.status.failures.fetch_add(1, Ordering::Relaxed) == 0;
        if self.status.registered.swap(false, Ordering::Relaxed) {
            tracing::warn!(name_server = %address, "registration lost: {why}");
        } else if first {
            tracing::warn!(name_server = %address, "not registered yet: {why}");
        }
    }
}
