//! The users of remote access.

use super::{
    Console, Failure, Page, all,
    confirmation::{Confirmation, Handout},
    failure::Problems,
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    show, tunnels,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    extract::Path,
    routing::{get, post},
};
use evergate_proto::admin::{
    self, AddUserRequest, EndSignInRequest, GetPersonRequest, IkeSa, InviteUserRequest,
    ListSasRequest, ListUsersRequest, RemoveDeviceRequest, RemoveUserRequest, Replacement,
    Restriction, Role, UpdateUserRequest, User,
};
use tonic::Code;

/// The fields of the form, which have the names of the API.
const FIELDS: [&str; 4] = ["name", "password", "groups", "addresses"];

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/people", get(list))
        .route("/users/new", get(new_form).post(add))
        .route("/people/{name}", get(page))
        .route("/people/{name}/edit", get(edit_form).post(update))
        .route("/people/{name}/invite", get(ask_to_invite).post(invite))
        .route("/people/{name}/sign-out", post(end_sign_in))
        .route(
            "/people/{name}/devices/{login}/remove",
            get(ask_to_remove_device).post(remove_device),
        )
        .route("/people/{name}/enable", post(enable))
        .route("/people/{name}/disable", get(ask_to_disable).post(disable))
        .route("/people/{name}/remove", get(ask_to_remove).post(remove))
}

fn path_of(name: &str) -> String {
    format!("/people/{}", show::encoded(name))
}

fn state(user: &User) -> show::Badge {
    let (text, tone) = match user {
        User { removed: true, .. } => ("Removed", "plain"),
        User {
            suspended: true, ..
        } => ("Suspended", "bad"),
        User { disabled: true, .. } => ("Disabled", "warn"),
        _ if user.expires_at_ms.is_some_and(|at| at <= show::now()) => ("Expired", "warn"),
        _ => ("Enabled", "plain"),
    };
    show::Badge { text, tone }
}

fn sign_in_state(account: &admin::Person) -> show::Badge {
    let (text, tone) = match account.restriction() {
        Restriction::Barred => ("Barred", "bad"),
        Restriction::ShutOut => ("Shut out until the next sign-in", "bad"),
        _ if !account.has_account => ("Never signed in", "plain"),
        Restriction::SignInLapsed => ("Lapsed", "warn"),
        Restriction::VolumeUsedUp => ("Volume used up", "warn"),
        Restriction::Unspecified => ("Fresh", "good"),
    };
    show::Badge { text, tone }
}

#[derive(Template)]
#[template(path = "people.html")]
struct List<'a> {
    visit: &'a Visit,
    users: Paged<User>,
}

async fn list(visit: Visit) -> Page {
    let request = ListUsersRequest {
        search: visit.query.get("search").to_owned(),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
        ..ListUsersRequest::default()
    };
    let rows = all(visit.api().list_users(request)).await?;
    let users = Paged::new(&visit, rows, |user| user.name.clone());
    visit.render(&List {
        visit: &visit,
        users,
    })
}

/// A name that only a RADIUS server or a CA knows has no user.
async fn find(visit: &Visit, name: &str) -> Result<Option<User>, Failure> {
    let request = ListUsersRequest {
        name: Some(name.to_owned()),
        ..ListUsersRequest::default()
    };
    Ok(all(visit.api().list_users(request)).await?.pop())
}

async fn tunnels_of(visit: &Visit, name: &str) -> Result<Paged<IkeSa>, Failure> {
    let filter = ListSasRequest {
        user: Some(name.to_owned()),
        ..ListSasRequest::default()
    };
    tunnels::selected(visit, filter).await
}

#[derive(Template)]
#[template(path = "person.html")]
struct Person<'a> {
    visit: &'a Visit,
    name: &'a str,
    user: Option<User>,
    /// What the portal knows of the user.
    account: Option<admin::Person>,
    sas: Paged<IkeSa>,
}

async fn page(visit: Visit, Path(name): Path<String>) -> Page {
    let (user, sas) = tokio::try_join!(find(&visit, &name), tunnels_of(&visit, &name))?;
    if user.is_none() && sas.rows.is_empty() {
        return Err(Failure::not_found(
            "There is no such user, and no tunnel under this name.",
        ));
    }
    let request = GetPersonRequest { name: name.clone() };
    let account = match one(visit.api().get_person(request)).await {
        Ok(account) => Some(account),
        // A member of an earlier release does not have the call.
        Err(status)
            if matches!(
                status.code(),
                Code::NotFound | Code::FailedPrecondition | Code::Unimplemented
            ) =>
        {
            None
        }
        Err(status) => return Err(status.into()),
    };
    visit.render(&Person {
        visit: &visit,
        name: &name,
        account,
        user,
        sas,
    })
}

#[derive(Template)]
#[template(path = "person_form.html")]
struct PersonForm<'a> {
    visit: &'a Visit,
    /// The user that is changed; absent for a new one.
    existing: Option<&'a str>,
    form: &'a Fields,
    problems: Problems,
}

fn form_page(visit: &Visit, existing: Option<&str>, form: &Fields, problems: Problems) -> Page {
    visit.render_as(
        problems.status(),
        &PersonForm {
            visit,
            existing,
            form,
            problems,
        },
    )
}

async fn new_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    form_page(&visit, None, &Fields::default(), Problems::default())
}

async fn edit_form(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let user = find(&visit, &name).await?;
    let user = user.ok_or_else(|| Failure::not_found("There is no such user."))?;
    let form = [
        ("groups", user.groups.join(", ")),
        ("addresses", user.addresses.join(", ")),
    ];
    form_page(
        &visit,
        Some(&name),
        &Fields::from(form),
        Problems::default(),
    )
}

fn password(form: &Fields) -> Option<String> {
    Some(form.exact("password").to_owned()).filter(|password| !password.is_empty())
}

/// Names of groups may have spaces.
fn groups(form: &Fields) -> Vec<String> {
    let names = form.get("groups").split(',').map(str::trim);
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

async fn add(Submitted(visit, form): Submitted) -> Page {
    let request = AddUserRequest {
        name: form.get("name").to_owned(),
        password: password(&form),
        groups: groups(&form),
        addresses: form.words("addresses"),
        expires_at_ms: None,
    };
    match one(visit.api().add_user(request)).await {
        Ok(user) => done(&path_of(&user.name), "The user is added."),
        Err(status) => form_page(&visit, None, &form, Problems::among(status, &FIELDS)?),
    }
}

async fn update(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let request = UpdateUserRequest {
        name: name.clone(),
        password: password(&form),
        groups: Some(Replacement {
            items: groups(&form),
        }),
        addresses: Some(Replacement {
            items: form.words("addresses"),
        }),
        ..UpdateUserRequest::default()
    };
    match one(visit.api().update_user(request)).await {
        Ok(_) => done(&path_of(&name), "The user is changed."),
        Err(status) => form_page(
            &visit,
            Some(&name),
            &form,
            Problems::among(status, &FIELDS[1..])?,
        ),
    }
}

async fn set_disabled(visit: &Visit, name: String, disabled: bool) -> Page {
    let path = path_of(&name);
    let request = UpdateUserRequest {
        name,
        disabled: Some(disabled),
        ..Default::default()
    };
    visit.api().update_user(request).await?;
    done(
        &path,
        if disabled {
            "The user is disabled."
        } else {
            "The user is enabled."
        },
    )
}

async fn enable(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    set_disabled(&visit, name, false).await
}

async fn disable(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    set_disabled(&visit, name, true).await
}

async fn ask(visit: &Visit, name: &str, button: &'static str, effect: &str) -> Page {
    visit.needs(Role::Administrator)?;
    let open = tunnels_of(visit, name).await?;
    let more = if open.next.is_some() {
        "More than "
    } else {
        ""
    };
    let open = show::counted(open.rows.len(), "open tunnel");
    let confirmation = Confirmation {
        visit,
        question: format!("{button} {name}?"),
        effect: format!("{more}{open} will end. {effect}"),
        button,
        back: path_of(name),
    };
    confirmation.show()
}

async fn ask_to_invite(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let confirmation = Confirmation {
        visit: &visit,
        question: format!("Invite {name} to the portal?"),
        effect: "Whoever opens the link sets this user's password and second factor for the \
                 portal. An earlier link stops working."
            .to_owned(),
        button: "Invite",
        back: path_of(&name),
    };
    confirmation.show()
}

async fn invite(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let title = format!("Invitation for {name}");
    let request = InviteUserRequest {
        name,
        ..InviteUserRequest::default()
    };
    let invitation = one(visit.api().invite_user(request)).await?;
    let until = show::moment(invitation.expires_at_ms);
    let handout = Handout {
        visit: &visit,
        title,
        usage: format!("Send this link to the person alone. It works once, until {until}."),
        secret: invitation.link,
        is_path: false,
        warnings: Vec::new(),
        back: "/people",
    };
    handout.show()
}

async fn end_sign_in(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let path = path_of(&name);
    visit.api().end_sign_in(EndSignInRequest { name }).await?;
    done(
        &path,
        "The sign-in is ended. The user's devices work again after the next one.",
    )
}

async fn ask_to_remove_device(visit: Visit, Path((name, login)): Path<(String, String)>) -> Page {
    visit.needs(Role::Operator)?;
    let confirmation = Confirmation {
        visit: &visit,
        question: format!("Remove {login}?"),
        effect: "The device's tunnels will end, and its profile stops working.".to_owned(),
        button: "Remove",
        back: path_of(&name),
    };
    confirmation.show()
}

async fn remove_device(
    Path((_, login)): Path<(String, String)>,
    Submitted(visit, _): Submitted,
) -> Page {
    let removed = one(visit.api().remove_device(RemoveDeviceRequest { login })).await?;
    done(&path_of(&removed.user), "The device is removed.")
}

async fn ask_to_disable(visit: Visit, Path(name): Path<String>) -> Page {
    ask(
        &visit,
        &name,
        "Disable",
        "The user cannot log in until enabled again.",
    )
    .await
}

async fn ask_to_remove(visit: Visit, Path(name): Path<String>) -> Page {
    ask(
        &visit,
        &name,
        "Remove",
        "The name stays barred until it is added again.",
    )
    .await
}

async fn remove(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    visit
        .api()
        .remove_user(RemoveUserRequest {
            name,
            forget: false,
        })
        .await?;
    done("/people", "The user is removed.")
}
