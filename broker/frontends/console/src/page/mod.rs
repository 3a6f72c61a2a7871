//! The pages, one file each, and what they share: routes, layout, and error pages.

mod admission;
mod assets;
mod cluster;
mod configuration;
mod confirm;
mod dead_letters;
mod download;
mod everywhere;
mod export;
mod group_changes;
mod groups;
mod key_values;
mod leaving;
mod listing;
mod live;
mod members;
mod messages;
mod metrics;
mod name_servers;
mod names;
mod past;
mod purge;
mod redrive;
mod requests;
mod resend;
mod reset;
mod resize;
mod sign_in;
mod topic;
mod topic_changes;
mod topics;
mod trace;
mod transactions;
mod user_changes;
mod users;
mod waiting;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use askama::Template;
use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    middleware,
    response::{Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use raftmq_auth::Permission;
use raftmq_host::{budget::Account, process::blocking};
use raftmq_peers::broker::Broker;
use raftmq_store::StoreError;
use raftmq_telemetry::health::{NameView, View};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};

use crate::{
    access::{Access, Settings},
    authenticator::{Authenticator, Visitor},
    guard,
    overview::{Health, Overview, Overviews},
    surveys::Surveys,
    text::{Count, verdict_class},
};

/// Largest form, which may contain a typed message. Unit: bytes.
const FORM_BYTES_MAX: usize = 1 << 20;

/// Most concurrent reads for all pages: they compete with clients for threads and the disk.
const READS_MAX: usize = 4;
/// Timeout for a read, including the wait for its turn.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the routes of the console. Event streams end when `stopping` becomes true.
pub fn router(broker: Arc<Broker>, stopping: watch::Receiver<bool>) -> Router {
    let authenticator = Arc::new(Authenticator::new(broker));
    sign_in::routes(Arc::clone(&authenticator)).merge(pages(authenticator, stopping))
}

fn pages(authenticator: Arc<Authenticator>, stopping: watch::Receiver<bool>) -> Router {
    let shared = Arc::new(Parts {
        authenticator,
        overviews: Overviews::default(),
        surveys: Arc::default(),
        streams: Arc::new(Semaphore::new(live::STREAMS_MAX)),
        reads: Arc::new(Semaphore::new(READS_MAX)),
        downloads: OnceLock::new(),
        stopping,
    });
    let anyone = middleware::map_request_with_state(Arc::clone(&shared), admission::admit_anyone);
    Router::new()
        .route("/", get(cluster::show))
        .route("/members", get(members::show))
        .route(
            "/members/change",
            get(members::preview).post(members::change),
        )
        // The response to this form may be reloaded, perhaps from another broker: then show the members page.
        .route("/members/look", get(members::show).post(members::look))
        .route("/members/add", post(members::add))
        .route("/topics", get(topics::list))
        .route("/topic", get(topic::show))
        .route("/topic/attributes", post(topic_changes::set_attributes))
        .route("/topic/purge", get(purge::question).post(purge::purge))
        .route("/topic/put", post(topic_changes::put))
        .route("/topic/delete", post(topic_changes::delete))
        .route("/topic/send", post(topics::send))
        .route("/groups", get(groups::list))
        .route("/group", get(groups::show))
        .route("/group/reset", get(reset::preview).post(reset::reset))
        .route(
            "/group/delete-offsets",
            get(leaving::question).post(leaving::delete_offsets),
        )
        .route("/group/put", post(group_changes::put))
        .route(
            "/group/delete",
            get(group_changes::question).post(group_changes::delete),
        )
        .route("/messages", get(messages::list))
        .route("/message", get(messages::show))
        .route("/message/body", get(messages::save))
        .route("/message/resend", post(resend::one))
        .route("/trace", get(trace::show))
        .route("/dead-letters", get(dead_letters::show))
        .route("/dead-letters/export", get(export::dead_letters))
        .route("/dead-letters/resend", post(redrive::chosen))
        .route("/dead-letters/redrive", post(redrive::all))
        .route("/waiting", get(waiting::show))
        .route(
            "/transaction",
            get(transactions::question).post(transactions::decide),
        )
        .route("/name-servers", get(name_servers::show))
        .route("/name-servers/put", post(key_values::put))
        .route(
            "/name-servers/delete",
            get(key_values::question).post(key_values::delete),
        )
        .route("/configuration", get(configuration::show))
        .route("/monitoring", get(metrics::show))
        .route("/users", get(users::list))
        .route("/users/change", post(user_changes::change))
        .route("/live", get(live::events))
        .route("/frame", get(live::frame))
        .fallback(missing)
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(middleware::map_response(requests::await_change))
        .layer(middleware::from_fn_with_state(shared, admission::admit))
        // Open to all, because the sign-in page needs them.
        .route("/assets/{name}", get(assets::asset).route_layer(anyone))
        .layer(middleware::map_response(guard::fence))
}

async fn missing() -> Problem {
    let text = "The pages of the console are listed above.";
    Problem::new(StatusCode::NOT_FOUND, "There is no such page", text)
}

/// The console as one request sees it.
#[derive(Clone)]
pub(crate) struct Console {
    access: Arc<Access>,
    shared: Arc<Parts>,
}

/// State shared by all requests. Pages filter what it caches by the permissions of their caller.
struct Parts {
    authenticator: Arc<Authenticator>,
    overviews: Overviews,
    surveys: Arc<Surveys>,
    streams: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    /// Pays for the memory of all downloads.
    downloads: OnceLock<Arc<Account>>,
    stopping: watch::Receiver<bool>,
}

impl Console {
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Fails unless the caller has a permission. Pages ask first, so that a denial does not tell whether a name exists.
    fn require(&self, permission: Permission<'_>) -> Result<(), Problem> {
        self.access.require(permission).map_err(Problem::denied)
    }

    /// Fails unless the caller may see the messages of a topic.
    fn check_readable(&self, topic: &str) -> Result<(), Problem> {
        self.require(Permission::to_read(topic))?;
        if self.access.may_read(topic) {
            return Ok(());
        }
        let text = format!("You may not read the messages of {topic}.");
        Err(Problem::denied(text))
    }

    /// Also renews the view of the cluster, whose verdict every page shows.
    async fn overview(&self) -> Arc<Overview> {
        let Parts {
            overviews, surveys, ..
        } = &*self.shared;
        tokio::join!(
            overviews.get(self.access()),
            surveys.renew(&self.access, false)
        )
        .0
    }

    /// Like [`Self::overview`], for a page that shows the view itself.
    async fn overview_with_view(&self) -> Arc<Overview> {
        let Parts {
            overviews, surveys, ..
        } = &*self.shared;
        tokio::join!(
            overviews.get(self.access()),
            surveys.renew(&self.access, true)
        )
        .0
    }

    /// Runs a read of the log or the consume queue, which may block on the disk.
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Access) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let (access, reads) = (Arc::clone(&self.access), Arc::clone(&self.shared.reads));
        let read = async {
            let permit = reads.acquire_owned().await;
            // The permit belongs to the work, which continues even if the page has given up.
            blocking(move || (work(&access), permit).0).await
        };
        let Ok(read) = timeout(READ_TIMEOUT, read).await else {
            let text = "The disk of this broker is busy or stalled. Another broker's console reads another disk.";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return Err(Problem::new(status, "The read takes too long", text));
        };
        read.map_err(|error| {
            tracing::error!(%error, "console: read");
            let text = "The broker's log has the reason.";
            Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "The read ended early",
                text,
            )
        })
    }
}

/// A tab in the page header.
struct Tab {
    path: &'static str,
    name: &'static str,
}

const TABS: [Tab; 11] = [
    Tab {
        path: "/",
        name: "Cluster",
    },
    Tab {
        path: "/members",
        name: "Members",
    },
    Tab {
        path: "/topics",
        name: "Topics",
    },
    Tab {
        path: "/groups",
        name: "Groups",
    },
    Tab {
        path: "/messages",
        name: "Messages",
    },
    Tab {
        path: "/dead-letters",
        name: "Dead letters",
    },
    Tab {
        path: "/waiting",
        name: "Waiting",
    },
    Tab {
        path: "/name-servers",
        name: "Name servers",
    },
    Tab {
        path: "/configuration",
        name: "Configuration",
    },
    Tab {
        path: "/monitoring",
        name: "Metrics",
    },
    Tab {
        path: "/users",
        name: "Users",
    },
];

/// Data for the layout around each page.
#[derive(Default)]
struct Frame {
    title: String,
    /// Path of the tab to highlight.
    tab: &'static str,
    settings: Settings,
    /// CSS class and text of the cluster's verdict; `None` on error pages.
    health: Option<(&'static str, &'static str)>,
    /// The health of the cluster; `None` while the brokers are being asked.
    view: Option<View>,
    /// Name and URL of the other members' consoles, in case this broker fails.
    others: Vec<(String, String)>,
    /// Which member's copy of the log is shown.
    source: String,
    /// Confirmation of the last change.
    notice: Option<&'static str>,
    visitor: Visitor,
    /// Token for forms, see [`guard`].
    token: String,
    cookie: Option<HeaderValue>,
}

impl Frame {
    fn new(
        console: &Console,
        headers: &HeaderMap,
        overview: &Overview,
        (tab, title): (&'static str, impl Into<String>),
    ) -> Self {
        let settings = console.access().settings();
        let others = overview.members.iter().filter(|member| !member.is_here);
        let view = console.shared.surveys.view(console.access());
        let verdict = view
            .as_ref()
            .map(|view| (verdict_class(view.verdict), view.verdict.name()));
        Self {
            title: title.into(),
            tab,
            settings,
            health: Some(verdict.unwrap_or(("", "checking"))),
            view,
            others: others
                .filter_map(|member| Some((member.name.clone(), member.console()?)))
                .collect(),
            source: source(overview),
            ..Self::default()
        }
        .with_visitor(console, headers)
    }

    /// Returns a frame that says nothing about the broker.
    fn bare(title: String) -> Self {
        Self {
            title,
            ..Self::default()
        }
    }

    fn with_visitor(mut self, console: &Console, headers: &HeaderMap) -> Self {
        self.visitor = console.access().visitor();
        // Otherwise there is no form to protect.
        if self.settings.may_write || self.visitor.has_session {
            (self.token, self.cookie) = guard::token(headers, self.visitor.is_tls);
        }
        self
    }

    /// Returns the URL of another console, with TLS if this page has it.
    fn link(&self, url: &str) -> String {
        match self.visitor.is_tls {
            true => url.replacen("http://", "https://", 1),
            false => url.to_owned(),
        }
    }

    /// Returns the broker names of the cluster, as far as they are known.
    fn names(&self) -> &[NameView] {
        self.view.as_ref().map_or(&[], |view| &view.brokers)
    }

    /// Returns the URL of this tab in the console of a broker name.
    fn tab_at(&self, name: &NameView) -> Option<String> {
        Some(self.link(&format!("http://{}{}", name.console()?, self.tab)))
    }

    /// Adds the confirmation for the change that redirected here.
    fn with_notice(mut self, done: Option<&str>) -> Self {
        self.notice = done.and_then(notice);
        self
    }

    fn tabs(&self) -> impl Iterator<Item = &'static Tab> {
        TABS.iter()
            .filter(|tab| tab.path != "/users" || self.visitor.user.is_some())
    }

    /// Changes whenever a file does, so that browsers can cache the files.
    fn version(&self) -> &'static str {
        assets::version()
    }
}

/// Describes which member's copy of the log is shown, and how far it lags.
fn source(overview: &Overview) -> String {
    let Some(here) = overview.members.iter().find(|member| member.is_here) else {
        return "Shown by a broker that is not a member of its group.".to_owned();
    };
    let name = &here.name;
    match (here.lag(), &overview.health) {
        (_, Health::Electing | Health::NoQuorum { .. }) => format!(
            "Shown by {name}. It knows no leader now, and its copy of the log may lack the newest messages."
        ),
        (Some(lag), _) => format!(
            "Shown by {name}, whose copy of the log is {} entries behind the leader.",
            Count(lag)
        ),
        _ => format!("Shown by {name}."),
    }
}

/// Returns the message for a `done=` parameter. Links can only select one of these, not supply text.
fn notice(done: &str) -> Option<&'static str> {
    Some(match done {
        "topic-put" => "The topic is saved.",
        "topic-put-readable" => {
            "The topic is saved, but more queues stay readable than you have asked for: the others may have unconsumed \
             messages. Lower the number again when they are consumed."
        }
        "topic-put-later" => {
            "The topic is saved. A broker name that has not answered gets the change by itself."
        }
        "topic-resizing" => {
            "The topic is saved. Its queues change once its consumers have caught up."
        }
        "topic-resized" => "The topic is saved, and its keys have moved at once.",
        "topic-purged" => "The messages are deleted, under all broker names.",
        "topic-deleted" => "The topic is deleted.",
        "topic-deleted-later" => {
            "The topic is deleted. A broker name that has not answered deletes it by itself."
        }
        "topic-deleted-unsure" => {
            "The topic is deleted, but name servers may still have its route."
        }
        "sent" => "The message is stored.",
        "resent" => "Sent. The group gets it as a retry.",
        "resent-none" => {
            "Nothing was sent: the group has got these again before, or they have expired."
        }
        "transaction-committed" => "The transaction is committed.",
        "transaction-duplicate" => {
            "The transaction is committed. Its topic has the message already, and does not store it again."
        }
        "transaction-rolled-back" => "The transaction is rolled back.",
        "transaction-asked" => {
            "A producer was asked. The transaction leaves this list when it has decided."
        }
        "transaction-waits" => {
            "No producer of its group could be asked. The transaction is open, and waits for one."
        }
        "user-put" => "The user is saved.",
        "user-deleted" => "The user is deleted.",
        "resent-all" => "Sent to the topic once more, for all its groups.",
        "reset" => "The group continues from there with its next pull.",
        "handed-over" => "The leadership was handed over.",
        "offsets-deleted" => "The group has left the topic, under all broker names.",
        "group-put" => "The group is saved.",
        "group-deleted" => "The group is deleted.",
        "key-put" => "All name servers have the value.",
        "key-deleted" => "The key is gone from all name servers.",
        "member-added" => {
            "The broker is a member now, and receives the log. Let it vote once it has it."
        }
        "member-votes" => "It votes now.",
        "member-left" => "It has left the group.",
        "signed-out" => "You are signed out.",
        _ => return None,
    })
}

/// Redirects to a page that confirms the change.
fn done(path: &str, fields: &[(&str, &str)]) -> Response {
    let query = serde_urlencoded::to_string(fields).unwrap_or_default();
    Redirect::to(&format!("{path}?{query}")).into_response()
}

/// Renders a page.
fn render(frame: &Frame, page: &impl Template) -> Result<Response, Problem> {
    let text = page.render().map_err(|error| {
        tracing::error!(%error, page = frame.title, "console: render");
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "The page cannot be shown",
            error.to_string(),
        )
    })?;
    let mut response = Html(text).into_response();
    if let Some(cookie) = &frame.cookie {
        let headers = response.headers_mut();
        headers.insert(header::SET_COOKIE, cookie.clone());
    }
    Ok(response)
}

/// An error page: what failed, and what to do about it.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    /// Whether a permission is missing.
    is_denial: bool,
    /// Whether a request got no answer, so that it may still be carried out.
    is_unanswered: bool,
    status: StatusCode,
    title: String,
    text: String,
}

#[derive(Template)]
#[template(path = "problem.html")]
struct ProblemPage<'a> {
    frame: Frame,
    text: &'a str,
    is_denial: bool,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        title: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        Self {
            status,
            title: title.into(),
            text: text.into(),
            is_denial: false,
            is_unanswered: false,
        }
    }

    fn not_found(what: &str, name: &str) -> Self {
        let title = format!("There is no {what} {name}");
        let text = "It may have been deleted, or have another name. Names are case-sensitive.";
        Self::new(StatusCode::NOT_FOUND, title, text)
    }

    /// Like [`Self::not_found`], unless the notes tell of a broker name that may have it.
    fn not_found_among(what: &str, name: &str, notes: &[String]) -> Self {
        if notes.is_empty() {
            return Self::not_found(what, name);
        }
        let title = format!("No broker name that has answered has the {what} {name}");
        Self::new(StatusCode::SERVICE_UNAVAILABLE, title, notes.join(" "))
    }

    /// Creating something failed because it exists. Continuing would change it.
    fn exists(what: &str, name: &str) -> Self {
        let title = format!("There is a {what} {name} already");
        let text = "Nothing was changed. Its own page changes it.";
        Self::new(StatusCode::CONFLICT, title, text)
    }

    fn partial(text: String) -> Self {
        let title = "Only some broker names have the change";
        Self::new(StatusCode::CONFLICT, title, text)
    }

    fn denied(text: String) -> Self {
        let text = text.strip_prefix("access denied: ").unwrap_or(&text);
        Self {
            is_denial: true,
            ..Self::new(StatusCode::FORBIDDEN, "Access denied", text)
        }
    }

    fn page(&self, frame: Frame) -> Response {
        let frame = Frame {
            title: self.title.clone(),
            ..frame
        };
        let page = ProblemPage {
            frame,
            text: &self.text,
            is_denial: self.is_denial,
        };
        match render(&page.frame, &page) {
            Ok(page) => (self.status, page).into_response(),
            // As plain text, since it may contain a name chosen by a user.
            Err(_) => (self.status, self.text.clone()).into_response(),
        }
    }

    fn bad(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Nothing was done", text)
    }
}

impl From<StoreError> for Problem {
    fn from(error: StoreError) -> Self {
        let text = format!("{error}. Another broker's console reads another copy of the log.");
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "The log cannot be read",
            text,
        )
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.page(Frame::default());
        // For `admission`, which knows the visitor.
        response.extensions_mut().insert(self);
        response
    }
}
