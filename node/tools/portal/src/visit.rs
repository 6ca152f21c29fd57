//! The browser behind a request, its session and its forms.

use crate::{failure::Failure, page::Message};
use axum::{
    extract::{FromRequest, FromRequestParts, Request},
    http::{HeaderMap, header::SET_COOKIE, request::Parts},
    response::{AppendHeaders, IntoResponse, Redirect, Response},
};
use evergate_proto::{
    admin::SignInResponse,
    portal::{GetSiteRequest, Site, portal_client::PortalClient},
};
use evergate_web::{
    ClientAddress,
    fields::Fields,
    member::{ChannelFor, Member, OnBehalf},
    session::{SessionKey, cookie, set_cookie},
    show,
};

evergate_catalog::limits! {
    /// Size of a form of the portal, in bytes. Anybody may send one; the largest is a provider's
    /// logout token.
    pub(crate) const MAX_FORM: usize = 16 << 10;
}

/// The cookie with the session's token.
const SESSION: &str = "__Host-evergate-portal";

/// A request of anybody. Its calls carry the client's address, and the session's token if any.
pub(crate) struct Visit {
    api: PortalClient<ChannelFor>,
    key: Option<SessionKey>,
    pub(crate) headers: HeaderMap,
    pub(crate) query: Fields,
}

impl FromRequestParts<Member> for Visit {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, member: &Member) -> Result<Self, Failure> {
        let address = parts.extensions.get::<ClientAddress>();
        let address = *address.ok_or_else(|| Failure::internal("The client is unknown."))?;
        let token = cookie(&parts.headers, SESSION);
        Ok(Self {
            api: PortalClient::new(member.channel(OnBehalf::new(token.as_deref(), address))),
            key: token.as_deref().map(SessionKey::new),
            headers: parts.headers.clone(),
            query: Fields::parse(parts.uri.query().unwrap_or_default().as_bytes())?,
        })
    }
}

impl Visit {
    pub(crate) fn api(&self) -> PortalClient<ChannelFor> {
        self.api.clone()
    }

    pub(crate) async fn site(&self) -> Result<Site, Failure> {
        Ok(self.api().get_site(GetSiteRequest {}).await?.into_inner())
    }

    /// The key of the session's cookie. Only the member knows whether the session is valid.
    pub(crate) fn session(&self) -> Result<&SessionKey, Failure> {
        self.key.as_ref().ok_or_else(|| Failure::signed_out(""))
    }
}

/// A form that no page of another origin has sent. It has its own credential, or needs none.
pub(crate) struct Submitted(pub(crate) Visit, pub(crate) Fields);

impl FromRequest<Member> for Submitted {
    type Rejection = Failure;

    async fn from_request(request: Request, member: &Member) -> Result<Self, Failure> {
        let (mut head, body) = request.into_parts();
        let visit = Visit::from_request_parts(&mut head, member).await?;
        let form = Fields::submitted(Request::from_parts(head, body), MAX_FORM).await?;
        Ok(Self(visit, form))
    }
}

/// A form from a page of the visitor's session.
pub(crate) struct InSession(pub(crate) Visit, pub(crate) Fields);

impl FromRequest<Member> for InSession {
    type Rejection = Failure;

    async fn from_request(request: Request, member: &Member) -> Result<Self, Failure> {
        let Submitted(visit, form) = Submitted::from_request(request, member).await?;
        match visit.key.as_ref().map(|key| key.has_made(&form)) {
            Some(true) => Ok(Self(visit, form)),
            Some(false) => Err(Failure::forbidden("The form is not from this session.")),
            None => Err(Failure::signed_out(Message::ENDED.text)),
        }
    }
}

/// Gives the browser a new session, and leads to the start page.
pub(crate) fn with_session(session: &SignInResponse) -> Response {
    // The member decides when the session ends; this host's clock may be wrong.
    let seconds = (session.expires_at_ms.saturating_sub(show::now()) / 1000).max(3600);
    let cookie = set_cookie(SESSION, &session.token, seconds);
    ([(SET_COOKIE, cookie)], Redirect::to("/")).into_response()
}

/// Makes the browser forget its session, and leads to the page for signing in.
pub(crate) fn without_session(message: Message) -> Response {
    let cookie = AppendHeaders([(SET_COOKIE, set_cookie(SESSION, "", 0))]);
    (cookie, message.at("/sign-in")).into_response()
}
