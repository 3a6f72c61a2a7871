//! The users of this broker name, and what each may do. Those who may not manage users see only themselves.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use raftmq_auth::{Action, Decision, Entry, Permission, PolicyType, User, wire::EntryInfo};
use serde::Deserialize;

use super::{Console, Frame, Problem, render};
use crate::{
    read::{Found, has_text, page_of},
    text::encoded,
};

/// Most policy entries of each user in a list of several.
const ENTRIES_SHOWN: usize = 10;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    q: String,
    /// Shows only this user.
    name: String,
    page: usize,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "users.html")]
struct UsersPage {
    frame: Frame,
    q: String,
    found: Found<User>,
    entries_shown: usize,
    /// Whether the visitor may manage users.
    is_manager: bool,
    /// The user that was asked for by name, if this console can change it.
    edited: Option<User>,
}

impl UsersPage {
    fn entries<'a>(&self, user: &'a User) -> &'a [Entry] {
        &user.entries[..user.entries.len().min(self.entries_shown)]
    }

    fn query(&self) -> String {
        format!("q={}", encoded(&self.q))
    }
}

pub(super) async fn list(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    if console.access().visitor().user.is_none() {
        let text = "With authentication on, sign in at /sign-in to see the users.";
        return Err(Problem::new(
            StatusCode::NOT_FOUND,
            "Nobody is signed in",
            text,
        ));
    }
    let Options {
        q,
        name,
        page,
        done,
    } = options;
    let (visitor, is_manager) = (
        console.access().visitor(),
        console.access().may(Permission::cluster(Action::Update)),
    );
    let mut users = console
        .read(|access| access.users())
        .await?
        .map_err(Problem::denied)?;
    let text = q.trim().to_ascii_lowercase();
    users.retain(|user| has_text(&user.name, &text) && (name.is_empty() || user.name == name));
    users.retain(|user| is_manager || visitor.user.as_ref() == Some(&user.name));
    let may_edit = is_manager && !name.is_empty() && console.access().settings().may_write;
    let overview = console.overview().await;
    let page = UsersPage {
        frame: Frame::new(&console, &headers, &overview, ("/users", "Users"))
            .with_notice(done.as_deref()),
        edited: users
            .first()
            .filter(|user| may_edit && user.owner.is_empty())
            .cloned(),
        is_manager,
        q,
        entries_shown: if users.len() == 1 {
            usize::MAX
        } else {
            ENTRIES_SHOWN
        },
        found: page_of(users, page),
    };
    render(&page.frame, &page)
}
