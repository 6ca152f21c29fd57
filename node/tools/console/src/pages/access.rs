//! Who may administer the cluster, and what they have done: sessions, tokens and the audit log.

use super::{
    Console, Page, all,
    command::Command,
    confirmation::{Confirmation, Handout},
    failure::Problems,
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    show,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{Router, extract::Path, routing::get};
use evergate_proto::admin::{
    AuditEntry, CreateSignInCodeRequest, CreateTokenRequest, ListAuditEntriesRequest,
    ListSessionsRequest, ListTokensRequest, RevokeSessionsRequest, RevokeTokenRequest, Role,
    Session, Token,
};

const SESSIONS: &str = "/cluster/sessions";

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/audit", get(audit))
        .route(SESSIONS, get(page).post(grant))
        .route(
            "/cluster/sessions/{name}/revoke",
            get(ask_to_sign_out).post(sign_out),
        )
        .route(
            "/cluster/tokens/{name}/revoke",
            get(ask_to_revoke).post(revoke),
        )
}

#[derive(Template)]
#[template(path = "audit.html")]
struct Audit<'a> {
    visit: &'a Visit,
    entries: Paged<AuditEntry>,
}

fn outcome(entry: &AuditEntry) -> show::Badge {
    let (text, tone) = match entry.code.map(tonic::Code::from) {
        None => ("No result", "plain"),
        Some(tonic::Code::Ok) => ("Done", "good"),
        Some(tonic::Code::PermissionDenied) => ("Denied", "bad"),
        Some(_) => ("Failed", "warn"),
    };
    show::Badge { text, tone }
}

async fn audit(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    let request = ListAuditEntriesRequest {
        page_size: PAGE_SIZE,
        newest_first: true,
        before: visit.query.number("after")?,
        after: 0,
    };
    let rows = all(visit.api().list_audit_entries(request)).await?;
    let entries = Paged::new(&visit, rows, |entry| entry.number.to_string());
    visit.render(&Audit {
        visit: &visit,
        entries,
    })
}

#[derive(Template)]
#[template(path = "sessions.html")]
struct Sessions<'a> {
    visit: &'a Visit,
    sessions: Vec<Session>,
    tokens: Vec<Token>,
    form: &'a Fields,
    problems: Problems,
}

async fn page(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    listed(&visit, &Fields::default(), Problems::default()).await
}

async fn listed(visit: &Visit, form: &Fields, problems: Problems) -> Page {
    let sessions = one(visit.api().list_sessions(ListSessionsRequest {}))
        .await?
        .sessions;
    let tokens = one(visit.api().list_tokens(ListTokensRequest {}))
        .await?
        .tokens;
    visit.render_as(
        problems.status(),
        &Sessions {
            visit,
            sessions,
            tokens,
            form,
            problems,
        },
    )
}

/// Creates a sign-in link for a person, or a token for a program.
async fn grant(Submitted(visit, form): Submitted) -> Page {
    let name = form.get("name").to_owned();
    let is_link = !form.has("token");
    let role = Role::from_str_name(&format!("ROLE_{}", form.get("role").to_uppercase()));
    let role = role.unwrap_or_default().into();
    let title = format!("Access for {name}");
    let granted = if is_link {
        let request = CreateSignInCodeRequest {
            name,
            role,
            valid_for: 0,
        };
        let created = one(visit.api().create_sign_in_code(request)).await;
        created.map(|link| (format!("/sign-in?code={}", link.code), link.expires_at_ms))
    } else {
        let request = CreateTokenRequest {
            name,
            role,
            valid_for: 0,
        };
        let created = one(visit.api().create_token(request)).await;
        created.map(|token| (token.token, token.expires_at_ms))
    };
    let (secret, expires_at_ms) = match granted {
        Ok(granted) => granted,
        Err(status) => return listed(&visit, &form, Problems::among(status, &["name"])?).await,
    };
    let usage = match is_link {
        true => "This link signs in once, at the console of any member",
        false => "This token works for the API, and for signing in to the console",
    };
    let command = Command::new(if is_link {
        "console link --name"
    } else {
        "token create"
    });
    let handout = Handout {
        visit: &visit,
        title,
        usage: format!("{usage}. It expires {}.", show::relative(expires_at_ms)),
        secret,
        is_path: is_link,
        back: SESSIONS,
        command: command
            .word(form.get("name"))
            .option("--role", form.get("role")),
    };
    handout.show()
}

fn ask(visit: &Visit, question: String, effect: &str, command: Command) -> Page {
    visit.needs(Role::Administrator)?;
    let effect = effect.to_owned();
    let back = SESSIONS.to_owned();
    Confirmation {
        visit,
        question,
        effect,
        button: "Revoke",
        back,
        command,
    }
    .show()
}

async fn ask_to_sign_out(visit: Visit, Path(name): Path<String>) -> Page {
    let effect = "All sessions and unused links under this name end, at every member.";
    ask(
        &visit,
        format!("Revoke the sessions of {name}?"),
        effect,
        Command::new("console revoke").word(&name),
    )
}

async fn sign_out(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    visit
        .api()
        .revoke_sessions(RevokeSessionsRequest { name })
        .await?;
    done(SESSIONS, "The sessions are revoked.")
}

async fn ask_to_revoke(visit: Visit, Path(name): Path<String>) -> Page {
    let effect = "The token ends, and with it the tokens and sessions that were made with it.";
    ask(
        &visit,
        format!("Revoke the token {name}?"),
        effect,
        Command::new("token revoke").word(&name),
    )
}

async fn revoke(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    visit
        .api()
        .revoke_token(RevokeTokenRequest { name })
        .await?;
    done(SESSIONS, "The token is revoked.")
}
