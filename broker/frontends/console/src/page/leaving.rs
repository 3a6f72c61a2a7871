//! Lets a group leave a topic, under all broker names.

use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{ResponseCode, request};
use raftmq_telemetry::advice::shell_word;
use serde::Deserialize;

use super::{Console, Frame, Problem, confirm::Confirmation, done, names::Names, requests};
use crate::{guard::Change, text::encoded};

#[derive(Debug, Deserialize)]
pub(super) struct Leave {
    group: String,
    topic: String,
}

impl Leave {
    fn require(&self, console: &Console) -> Result<(), Problem> {
        console.require(Permission::group(Action::Update, &self.group))?;
        console.require(Permission::topic(Action::Update, &self.topic))
    }

    /// Returns whether there is anything to delete, or why it cannot be done now. All names must take part: one that kept
    /// the offsets would tell the others what the group is owed.
    async fn check(&self, console: &Console, names: &Names) -> Result<bool, String> {
        let Self { group, topic } = self;
        if let Some(note) = names.notes.first() {
            return Err(note.clone());
        }
        let mut has_started = false;
        for name in names.all() {
            let dry_run = request::delete_offsets(group, topic, true);
            let Ok(answer) = names.ask(console, name, dry_run).await else {
                return Err(format!("{name} is down, or does not answer."));
            };
            if ResponseCode(answer.code) != ResponseCode::SUCCESS {
                let remark = answer.remark.unwrap_or_default();
                return Err(format!("{name} refuses: {remark}."));
            }
            has_started |= answer.ext_fields.text("hasStarted") == "true";
        }
        Ok(has_started)
    }
}

pub(super) async fn question(
    Extension(console): Extension<Console>,
    Query(leave): Query<Leave>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    leave.require(&console)?;
    let names = Names::of(&console).await;
    let checked = leave.check(&console, &names).await;
    let (Leave { group, topic }, overview) = (leave, console.overview().await);
    let refusal = match checked {
        Ok(false) => Some(format!("{group} has no offsets in {topic}.")),
        other => other.err(),
    };
    let title = format!("Let {group} leave {topic}?");
    let all = Vec::from_iter(names.all().map(String::as_str)).join(", ");
    let page = Confirmation {
        frame: Frame::new(&console, &headers, &overview, ("/groups", title.clone())),
        question: title,
        effects: vec![
            format!("Its offsets in {topic}, and the retries of what it has popped there, are gone from {all}."),
            "It is no longer owed what it has not consumed. If it returns, it begins like a new group.".to_owned(),
            "The topic, its messages and the group's other topics stay as they are.".to_owned(),
        ],
        warnings: Vec::new(),
        refusal,
        command: format!(
            "raftmq group delete-offsets {} {} --yes",
            shell_word(&group),
            shell_word(&topic)
        ),
        button: "Delete the offsets".to_owned(),
        is_danger: true,
        action: "/group/delete-offsets",
        back: format!("/group?name={}", encoded(&group)),
        fields: vec![("group", group), ("topic", topic)],
    };
    page.page()
}

pub(super) async fn delete_offsets(
    Extension(console): Extension<Console>,
    Change(leave): Change<Leave>,
) -> Result<Response, Problem> {
    leave.require(&console)?;
    let names = Names::of(&console).await;
    if let Err(reason) = leave.check(&console, &names).await {
        let title = "Nothing was deleted";
        return Err(Problem::new(StatusCode::CONFLICT, title, reason));
    }
    // Twice, because a name that is done can copy the group's start from one that is not.
    for name in names.all().chain(names.all()) {
        let request = request::delete_offsets(&leave.group, &leave.topic, false);
        requests::change_at(&console, &names, name, request).await?;
    }
    let fields = [("name", leave.group.as_str()), ("done", "offsets-deleted")];
    Ok(done("/group", &fields))
}
