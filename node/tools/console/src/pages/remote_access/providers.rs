//! The form for an OpenID provider, and a sign-in that tests its settings.

use super::{names, setup::SETUP, with_lists};
use crate::pages::{
    Console, Page,
    command::Command,
    entry::{self, Entry},
    fields::Fields,
    oidc, one, show,
    task::Task,
    visit::{Submitted, Visit, done, set_cookie},
};
use askama::Template;
use axum::{
    Router,
    http::header::SET_COOKIE,
    response::{AppendHeaders, IntoResponse, Redirect},
    routing::{get, post},
};
use base64ct::{Base64, Encoding};
use evergate_proto::admin::{
    BeginProviderSignInRequest, FinishProviderSignInRequest, NamedFile, ProviderTest, Role,
};

/// The table of the policy.
const KIND: &str = "oidc";

/// The cookie with the transaction of a test.
pub(crate) const TEST: &str = "__Host-evergate-console-test";

/// The fields of the form, which are keys of a provider.
const FIELDS: [&str; 7] = [
    "name",
    "issuer",
    "client_id",
    "client_secret",
    "allow_groups",
    "allow_domains",
    "cacert",
];

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/providers/new", get(new_form).post(submit))
        .route("/providers/edit", get(edit_form).post(submit))
        .route("/providers/remove", post(remove))
        .route("/providers/test", get(begin_test))
}

#[derive(Template)]
#[template(path = "provider_form.html")]
struct ProviderForm<'a> {
    visit: &'a Visit,
    task: Task<'a>,
    portal_url: String,
    /// The redirect URI of this console.
    callback: String,
}

fn is_new(visit: &Visit) -> bool {
    visit.path == "/providers/new"
}

fn task<'a>(visit: &Visit, form: &'a Fields) -> Task<'a> {
    match is_new(visit) {
        true => Task::new("Connect a provider", SETUP, form),
        false => Task::new(
            &format!("Edit the provider {}", form.get("name")),
            SETUP,
            form,
        ),
    }
}

async fn show_form(visit: &Visit, task: Task<'_>) -> Page {
    let portal_url = super::state(visit).await?.portal_url;
    let callback = oidc::redirect_uri(&visit.host);
    let status = task.problems.status();
    visit.render_as(
        status,
        &ProviderForm {
            visit,
            task,
            portal_url,
            callback,
        },
    )
}

async fn new_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    show_form(&visit, task(&visit, &Fields::default())).await
}

async fn edit_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    let provider = entry::read(&visit, KIND, visit.query.get("name")).await?;
    let provider = with_lists(&provider, &["allow_groups", "allow_domains"]);
    show_form(&visit, task(&visit, &provider)).await
}

async fn submit(Submitted(visit, form): Submitted) -> Page {
    visit.needs(Role::Administrator)?;
    let mut task = task(&visit, &form);
    let mut provider = Entry::of(KIND, &form, is_new(&visit));
    provider.set("issuer", form.get("issuer"));
    provider.set("client_id", form.get("client_id"));
    provider.set("allow_groups", names(&form, "allow_groups"));
    provider.set("allow_domains", names(&form, "allow_domains"));
    if form.has("client_secret") {
        provider.set("client_secret", form.exact("client_secret"));
    }
    match Base64::decode_vec(form.get("cacert")) {
        Ok(contents) if contents.is_empty() => {}
        Ok(contents) => {
            let path = "/the file of the form".to_owned();
            provider.set("cacert", path.clone());
            provider.files.push(NamedFile { path, contents });
        }
        Err(_) => task
            .problems
            .add("cacert".into(), "a file can only be sent with JavaScript"),
    }
    let call = |options| provider.call(&visit, options);
    match task
        .submit(&visit, provider.command(), &FIELDS, call)
        .await?
    {
        Some(_) => done(
            SETUP.0,
            "The provider is saved. Test it before you tell people.",
        ),
        None => show_form(&visit, task).await,
    }
}

async fn remove(Submitted(visit, form): Submitted) -> Page {
    entry::remove(&visit, &form, (KIND, "provider"), SETUP.0).await
}

/// A test stores nothing and signs nobody in, so a link may begin it.
async fn begin_test(visit: Visit) -> Page {
    let provider = visit.query.get("name");
    let request = BeginProviderSignInRequest {
        provider: provider.to_owned(),
        redirect_uri: oidc::redirect_uri(&visit.host),
    };
    let begun = one(visit.api().begin_provider_test(request)).await?;
    let kept = format!("{} {provider}", begun.transaction);
    let cookie = set_cookie(TEST, &kept, oidc::TRANSACTION_SECONDS);
    Ok(([(SET_COOKIE, cookie)], Redirect::to(&begun.url)).into_response())
}

#[derive(Template)]
#[template(path = "provider_test.html")]
struct Tested<'a> {
    visit: &'a Visit,
    name: &'a str,
    /// The results, or why the provider's answer is refused.
    test: Result<ProviderTest, String>,
    command: Command,
}

/// Shows the results once the provider has sent the browser back. `kept` is the cookie's value.
pub(crate) async fn finish_test(visit: Visit, kept: &str, query: String) -> Page {
    visit.needs(Role::Administrator)?;
    let (transaction, name) = kept.split_once(' ').unwrap_or_default();
    let transaction = transaction.to_owned();
    let request = FinishProviderSignInRequest { transaction, query };
    let test = one(visit.api().finish_provider_test(request)).await;
    let page = visit.render(&Tested {
        visit: &visit,
        name,
        test: test.map_err(|status| show::sentence(status.message())),
        command: Command::new("oidc test").word(name),
    })?;
    Ok((AppendHeaders([(SET_COOKIE, set_cookie(TEST, "", 0))]), page).into_response())
}
