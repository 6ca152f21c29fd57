//! The question before an action on access, and the page that shows a new secret once.

use super::{Page, command::Command, show, visit::Visit};
use askama::Template;

/// Asks before an action. The answer is a POST to the same path.
#[derive(Template)]
#[template(path = "confirmation.html")]
pub(super) struct Confirmation<'a> {
    pub(super) visit: &'a Visit,
    pub(super) question: String,
    /// What the action causes.
    pub(super) effect: String,
    pub(super) button: &'static str,
    /// The page to return to without acting.
    pub(super) back: String,
    pub(super) command: Command,
}

impl Confirmation<'_> {
    pub(super) fn show(&self) -> Page {
        self.visit.render(self)
    }
}

/// Shows a token or a link, which no call returns again.
#[derive(Template)]
#[template(path = "handout.html")]
pub(super) struct Handout<'a> {
    pub(super) visit: &'a Visit,
    pub(super) title: String,
    /// What to do with the secret.
    pub(super) usage: String,
    pub(super) secret: String,
    /// Whether the secret is a path, which the script completes to an address of this console.
    pub(super) is_path: bool,
    pub(super) back: &'static str,
    pub(super) command: Command,
}

impl Handout<'_> {
    pub(super) fn show(&self) -> Page {
        self.visit.render(self)
    }
}
