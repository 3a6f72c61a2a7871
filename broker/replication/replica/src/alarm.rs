//! A timer for a deadline that moves with every entry and is rarely reached.
//!
//! Starting a tokio timer that is due before all others costs two system calls. Postponing one costs next to nothing.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

/// One timer for many waits. It may wake its task once for a wait that was dropped.
#[derive(Debug, Default)]
pub(crate) struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Waits until `deadline`; for ever if there is none.
    pub(crate) async fn at(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            return std::future::pending().await;
        };
        let timer = self
            .0
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.await;
    }
}
