//! The page at which an invited person sets a password and a second factor.

use crate::{
    failure::Failure,
    page::{Page, render},
    qr::Qr,
    sign_in::{code, status_after},
    visit::{Submitted, Visit, with_session},
};
use askama::Template;
use axum::http::StatusCode;
use evergate_proto::portal::{AcceptInvitationRequest, GetInvitationRequest, Invitation, Site};

#[derive(Template)]
#[template(path = "invitation.html")]
pub(crate) struct SetUp<'a> {
    pub(crate) site: &'a Site,
    pub(crate) token: &'a str,
    pub(crate) invitation: &'a Invitation,
    pub(crate) qr: Qr,
    pub(crate) problem: &'a str,
}

async fn show(visit: &Visit, token: &str, status: StatusCode, problem: &str) -> Page {
    let request = GetInvitationRequest {
        token: token.to_owned(),
    };
    let invitation = visit.api().get_invitation(request).await.map_err(|status| {
        let advice = "An invitation works once, and for a limited time. If you have set up your \
                      account, sign in at the start page. If not, ask your administrator for a \
                      new invitation.";
        Failure::from(status).if_refused("This invitation cannot be used", advice)
    })?;
    let site = visit.site().await?;
    let invitation = invitation.into_inner();
    let qr = Qr::new(&invitation.totp_uri)?;
    render(
        status,
        &SetUp {
            site: &site,
            token,
            invitation: &invitation,
            qr,
            problem,
        },
    )
}

pub(crate) async fn form(visit: Visit) -> Page {
    show(&visit, visit.query.get("token"), StatusCode::OK, "").await
}

/// After a failure the form is shown again, as long as the invitation is valid.
pub(crate) async fn accept(Submitted(visit, form): Submitted) -> Page {
    let request = AcceptInvitationRequest {
        token: form.get("token").to_owned(),
        password: form.exact("password").to_owned(),
        code: code(&form),
    };
    let failure = match visit.api().accept_invitation(request).await {
        Ok(session) => return Ok(with_session(session.get_ref())),
        Err(status) => Failure::from(status),
    };
    show(
        &visit,
        form.get("token"),
        status_after(&failure),
        &failure.text,
    )
    .await
}
