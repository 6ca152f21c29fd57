//! What all pages share: rendering, static files, and the message that survives a redirect.

use crate::failure::Failure;
use askama::Template;
use axum::{
    extract::Path,
    http::{HeaderMap, StatusCode, header::SET_COOKIE},
    response::{AppendHeaders, Html, IntoResponse, Redirect, Response},
};
use evergate_web::{
    assets::{self, Asset},
    session::{cookie, set_cookie},
};
use std::sync::LazyLock;

/// The result of a handler.
pub(crate) type Page = Result<Response, Failure>;

const FILES: [Asset; 2] = [
    (
        "portal.css",
        "text/css; charset=utf-8",
        include_str!("../assets/portal.css"),
    ),
    (
        "icon.svg",
        "image/svg+xml",
        include_str!("../assets/icon.svg"),
    ),
];

pub(crate) fn assets_version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| assets::version(&FILES));
    &VERSION
}

pub(crate) async fn asset(Path(name): Path<String>) -> Page {
    assets::response(&FILES, &name).ok_or_else(Failure::not_found)
}

pub(crate) fn render(status: StatusCode, page: &impl Template) -> Page {
    let html = page
        .render()
        .map_err(|e| Failure::internal(&e.to_string()))?;
    Ok((status, Html(html)).into_response())
}

/// The cookie that names the message for the next page, and its lifetime in seconds.
const MESSAGE: &str = "__Host-evergate-portal-message";
const MESSAGE_SECONDS: u64 = 30;

/// What the page after a redirect shows once.
#[derive(Clone, Copy)]
pub(crate) struct Message {
    name: &'static str,
    /// `notice` or `problem`.
    pub(crate) class: &'static str,
    pub(crate) text: &'static str,
}

impl Message {
    pub(crate) const ENDED: Self = Self {
        name: "ended",
        class: "problem",
        text: "Your session has ended. Sign in again to go on.",
    };
    pub(crate) const SIGNED_OUT: Self = Self {
        name: "signed-out",
        class: "notice",
        text: "This browser is signed out.",
    };
    pub(crate) const REMOVED: Self = Self {
        name: "removed",
        class: "notice",
        text: "The device is removed, and can no longer connect.",
    };
    pub(crate) const REPEATED: Self = Self {
        name: "repeated",
        class: "problem",
        text: "You have just added a device, so no further one was added. Its password is shown \
               only once: if you did not finish setting it up, remove it and add it again.",
    };

    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let name = cookie(headers, MESSAGE)?;
        let all = [Self::ENDED, Self::SIGNED_OUT, Self::REMOVED, Self::REPEATED];
        all.into_iter().find(|message| message.name == name)
    }

    /// Redirects to the page that shows this message.
    pub(crate) fn at(self, path: &str) -> Response {
        let cookie = set_cookie(MESSAGE, self.name, MESSAGE_SECONDS);
        ([(SET_COOKIE, cookie)], Redirect::to(path)).into_response()
    }
}

/// Renders a page that shows `message`, which the browser then forgets.
pub(crate) fn render_with(message: Option<Message>, page: &impl Template) -> Page {
    let shown = message.map(|_| (SET_COOKIE, set_cookie(MESSAGE, "", 0)));
    Ok((AppendHeaders(shown), render(StatusCode::OK, page)?).into_response())
}
