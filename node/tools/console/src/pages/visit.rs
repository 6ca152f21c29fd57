//! The person behind a request. The console keeps no sessions: the cookie is the session's token,
//! and the member checks it at every call.

use super::{Console, Failure, Page, fields::Fields, one};
use crate::{
    ClientAddress,
    member::{Api, OnBehalf},
};
use askama::Template;
use axum::{
    extract::{FromRequest, FromRequestParts, Request},
    http::{
        Extensions, StatusCode,
        header::{HOST, SET_COOKIE},
        request::Parts,
    },
    response::{AppendHeaders, Html, IntoResponse, Redirect},
};
use evergate_proto::admin::{
    GetCallerRequest, GetCallerResponse, GetStatusRequest, GetStatusResponse, Role,
};
use evergate_web::session::SessionKey;
pub(super) use evergate_web::session::{cookie, set_cookie};

evergate_catalog::limits! {
    /// Size of a form of the console, in bytes. It may have a file of 1 MiB in Base64.
    const MAX_FORM: usize = 2 << 20;
}

/// The cookie with the session's token.
pub(super) const SESSION: &str = "__Host-evergate-session";

/// The cookie that takes the result of an action to the next page, and its lifetime in seconds.
pub(super) const NOTICE: &str = "__Host-evergate-notice";
const NOTICE_SECONDS: u64 = 30;

/// Characters of a notice. Browsers drop a cookie of more than 4 KiB.
const NOTICE_LEN: usize = 400;

impl Console {
    /// A client of the API for the request with these extensions.
    pub(super) fn api(&self, token: Option<&str>, request: &Extensions) -> Result<Api, Failure> {
        let address = request.get::<ClientAddress>();
        let address = address.ok_or_else(|| Failure::internal("The client is unknown."))?;
        Ok(self.member.api(OnBehalf::new(token, *address)))
    }
}

/// The host and port that a request is for.
pub(super) fn host_of(head: &Parts) -> Option<&str> {
    let header = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    head.uri.authority().map(|own| own.as_str()).or(header)
}

/// The entry of the navigation that a path belongs to, by the path of that entry.
fn section_of(path: &str) -> &'static str {
    match path.split('/').nth(1).unwrap_or_default() {
        "sites" | "connections" => "/sites",
        "people" | "users" | "devices" | "rules" | "remote-access" | "providers" | "oidc" => {
            "/people"
        }
        "cluster" => "/cluster",
        "activity" | "algorithms" | "tunnels" | "revisions" | "audit" => "/activity",
        "configuration" => "/configuration",
        _ => "/",
    }
}

/// A request of somebody who is signed in, with what the frame of every page shows.
pub(super) struct Visit {
    api: Api,
    key: SessionKey,
    pub(super) caller: GetCallerResponse,
    pub(super) status: GetStatusResponse,
    /// The version of the policy that the page is made from, or that a submitted form was made
    /// from.
    pub(super) opened: u64,
    pub(super) host: String,
    pub(super) path: String,
    /// The path of the navigation's entry that the page belongs to.
    pub(super) section: &'static str,
    pub(super) query: Fields,
    pub(super) notice: Option<String>,
    pub(super) is_demo: bool,
}

impl FromRequestParts<Console> for Visit {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Failure> {
        let token = cookie(&parts.headers, SESSION).ok_or_else(|| Failure::signed_out(""))?;
        let api = console.api(Some(&token), &parts.extensions)?;
        let caller = one(api.clone().get_caller(GetCallerRequest {})).await?;
        let status = one(api.clone().get_status(GetStatusRequest {})).await?;
        let is_refresh = parts.headers.contains_key("x-live");
        Ok(Self {
            api,
            key: SessionKey::new(&token),
            caller,
            opened: status.policy_version,
            status,
            host: host_of(parts).unwrap_or_default().to_owned(),
            path: parts.uri.path().to_owned(),
            section: section_of(parts.uri.path()),
            query: Fields::parse(parts.uri.query().unwrap_or_default().as_bytes())?,
            notice: cookie(&parts.headers, NOTICE).filter(|_| !is_refresh),
            is_demo: console.demo.is_some(),
        })
    }
}

impl Visit {
    /// A client whose calls are made as this person.
    pub(super) fn api(&self) -> Api {
        self.api.clone()
    }

    pub(super) fn operates(&self) -> bool {
        self.caller.role() >= Role::Operator
    }

    pub(super) fn administers(&self) -> bool {
        self.caller.role() >= Role::Administrator
    }

    /// Refuses to show a form that the API would refuse.
    pub(super) fn needs(&self, role: Role) -> Result<(), Failure> {
        match self.caller.role() >= role {
            true => Ok(()),
            false => Err(Failure::forbidden(&format!(
                "This page needs the role {}, and you have the role {}.",
                super::show::role(role),
                super::show::role(self.caller.role())
            ))),
        }
    }

    /// A tag for these parts that reveals nothing of them, in hexadecimal.
    pub(super) fn tag<'a>(&self, parts: impl IntoIterator<Item = &'a [u8]>) -> String {
        self.key.tag(parts)
    }

    /// The value that shows that a form is from a page of this session. Every member's console
    /// computes the same.
    pub(super) fn csrf(&self) -> String {
        self.key.csrf()
    }

    pub(super) fn render(&self, page: &impl Template) -> Page {
        self.render_as(StatusCode::OK, page)
    }

    pub(super) fn render_as(&self, status: StatusCode, page: &impl Template) -> Page {
        let html = page
            .render()
            .map_err(|error| Failure::internal(&error.to_string()))?;
        let shown = self
            .notice
            .as_ref()
            .map(|_| (SET_COOKIE, set_cookie(NOTICE, "", 0)));
        Ok((status, AppendHeaders(shown), Html(html)).into_response())
    }
}

/// Ends an action: the page at `path` shows the notice once.
pub(super) fn done(path: &str, notice: &str) -> Page {
    let notice = String::from_iter(notice.chars().take(NOTICE_LEN));
    let cookie = [(SET_COOKIE, set_cookie(NOTICE, &notice, NOTICE_SECONDS))];
    Ok((cookie, Redirect::to(path)).into_response())
}

/// A form from a page of the visitor's session.
pub(super) struct Submitted(pub(super) Visit, pub(super) Fields);

impl FromRequest<Console> for Submitted {
    type Rejection = Failure;

    async fn from_request(request: Request, console: &Console) -> Result<Self, Failure> {
        let (mut head, body) = request.into_parts();
        let mut visit = Visit::from_request_parts(&mut head, console).await?;
        let form = Fields::submitted(Request::from_parts(head, body), MAX_FORM).await?;
        let stale = "The form is not from this session. Open its page again; nothing was changed.";
        if !visit.key.has_made(&form) {
            return Err(Failure::forbidden(stale));
        }
        visit.opened = form.number("opened")?.unwrap_or(visit.opened);
        Ok(Self(visit, form))
    }
}
