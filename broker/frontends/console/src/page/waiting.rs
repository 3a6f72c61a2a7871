//! Pending messages: delayed messages, timer messages, undecided transactions and popped messages.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_store::StoreError;
use raftmq_telemetry::health::{NameView, Waiting};
use serde::Deserialize;

use super::{
    Console, Frame, Problem,
    listing::message_link,
    render,
    transactions::{self, Listed},
};
use crate::{
    access::Access,
    read::waiting::{self, Level, TIMERS_MAX, Timer},
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "waiting.html")]
struct WaitingPage {
    frame: Frame,
    levels: Vec<Level>,
    /// The timer messages that are due next.
    timers: Vec<Timer>,
    timers_total: u64,
    transactions: Listed,
    /// Messages that were popped but not acknowledged yet.
    popped: u64,
    now_ms: u64,
}

impl WaitingPage {
    fn message_link(&self, broker: &str, at: u64) -> String {
        let is_own = broker == self.frame.settings.broker;
        message_link(if is_own { "" } else { broker }, at)
    }

    fn has_more_timers(&self) -> bool {
        self.timers_total > self.timers.len() as u64
    }
}

fn totals(name: &NameView) -> Option<Waiting> {
    let mut all = name.leader_vitals().into_iter().chain(name.vitals());
    all.find_map(|vitals| vitals.waiting)
}

/// The pending messages on this broker.
struct Found {
    levels: Vec<Level>,
    timers: Vec<Timer>,
    popped: u64,
}

fn find(access: &Access) -> Result<Found, StoreError> {
    let units = access.next_timers(TIMERS_MAX).unwrap_or_else(|error| {
        // The broker rebuilds the index; the rest can still be shown.
        tracing::warn!(%error, "console: read the due index");
        Vec::new()
    });
    Ok(Found {
        levels: waiting::levels(access, &access.settings().delay_levels_ms)?,
        timers: waiting::timers(access, &units),
        popped: waiting::popped(access),
    })
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let found = console.read(find).await??;
    let (overview, transactions) =
        tokio::join!(console.overview_with_view(), transactions::list(&console));
    let here = overview.members.iter().find(|member| member.is_here);
    let counted = here.and_then(|member| Some(member.report.as_ref()?.timers_waiting));
    let shown = found.timers.len() as u64;
    let page = WaitingPage {
        frame: Frame::new(&console, &headers, &overview, ("/waiting", "Waiting"))
            .with_notice(options.done.as_deref()),
        levels: found.levels,
        // The total was counted at another time.
        timers_total: counted.unwrap_or(0).max(shown),
        timers: found.timers,
        transactions: transactions?,
        popped: found.popped,
        now_ms: console.access().now_ms(),
    };
    render(&page.frame, &page)
}
