//! Events that make an open page refresh: every two seconds, and at once when the leader changes.
//! The page then reloads itself in the background and replaces the parts that change.

use std::{convert::Infallible, sync::Arc, time::Duration};

use askama::Template;
use axum::{
    extract::Extension,
    http::{HeaderMap, StatusCode},
    response::{
        IntoResponse as _, Response,
        sse::{Event, Sse},
    },
};
use futures::stream;
use raftmq_telemetry::status::RaftStatus;
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

use super::{Console, Frame, Problem, render};

/// Most open event streams, over all browsers: a fraction of the port's connections.
pub(super) const STREAMS_MAX: usize = 64;
/// Interval between two events.
const PAUSE: Duration = Duration::from_secs(2);

/// The event source of one open page.
struct News {
    console: Console,
    ticks: Interval,
    status: watch::Receiver<Arc<RaftStatus>>,
    /// The leader when the page was last notified.
    leader: Option<u64>,
    stopping: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
}

impl News {
    /// Waits for the next event: `changed` when the leader has changed or is gone, otherwise
    /// `tick`. Returns `None` when the process is stopping, or the caller is revoked.
    async fn next(&mut self) -> Option<&'static str> {
        let known = self.leader;
        let led_by_another = self.status.wait_for(|status| status.leader_id != known);
        tokio::select! {
            biased;
            // An error also means that the process is stopping.
            _ = self.stopping.wait_for(|stop| *stop) => None,
            () = self.console.access().until_revoked() => None,
            status = led_by_another => {
                self.leader = status.ok()?.leader_id;
                Some("changed")
            }
            _ = self.ticks.tick() => Some("tick"),
        }
    }
}

/// Serves a stream of events.
pub(super) async fn events(Extension(console): Extension<Console>) -> Response {
    let Ok(permit) = Arc::clone(&console.shared.streams).try_acquire_owned() else {
        let text = "Close some pages of the console. This one is shown, but does not update.";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return Problem::new(status, "Too many pages are open", text).into_response();
    };
    let mut ticks = interval_at(Instant::now() + PAUSE, PAUSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let status = console.access().status();
    let leader = status.borrow().leader_id;
    let news = News {
        ticks,
        leader,
        status,
        stopping: console.shared.stopping.clone(),
        _permit: permit,
        console,
    };
    Sse::new(stream::unfold(news, |mut news| async move {
        let kind = news.next().await?;
        Some((Ok::<_, Infallible>(Event::default().data(kind)), news))
    }))
    .into_response()
}

#[derive(Template)]
#[template(path = "base.html")]
struct FramePage {
    frame: Frame,
}

/// Serves only the frame of a page, for pages that refresh nothing else.
pub(super) async fn frame(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let page = FramePage {
        frame: Frame::new(&console, &headers, &overview, ("", "RaftMQ")),
    };
    render(&page.frame, &page)
}
