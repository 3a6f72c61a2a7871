//! Confirmation page for a change that is hard to undo: its consequences, and a button to make it.

use askama::Template;
use axum::response::Response;

use super::{Frame, Problem, render};

/// Contents of the page.
#[derive(Template)]
#[template(path = "confirm.html")]
pub(super) struct Confirmation {
    pub frame: Frame,
    pub question: String,
    pub(crate) effects: Vec<String>,
    /// Consequences that are easily overlooked.
    pub warnings: Vec<String>,
    /// Why it cannot be done now.
    pub refusal: Option<String>,
    /// Command line that does the same.
    pub command: String,
    /// Label of the button.
    pub(crate) button: String,
    /// Whether the change deletes something.
    pub(crate) is_danger: bool,
    /// Target of the form.
    pub action: &'static str,
    /// Hidden fields of the form.
    pub fields: Vec<(&'static str, String)>,
    /// URL of the page to return to.
    pub back: String,
}

impl Confirmation {
    pub(super) fn page(&self) -> Result<Response, Problem> {
        render(&self.frame, self)
    }
}
