//! The users of remote access.

use super::{colleagues, group_choices};
use crate::pages::{
    Console, Failure, Page, all,
    command::Command,
    confirmation::{Confirmation, Handout},
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    show,
    task::Task,
    tunnels,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    extract::Path,
    routing::{get, post},
};
use evergate_proto::admin::{
    self, AddUserRequest, AddressHolding, ApplyConfigResponse, EndSignInRequest, GetPersonRequest,
    IkeSa, InviteUserRequest, ListAddressHistoryRequest, ListSasRequest, ListUsersRequest,
    LostAccess, RemoteAccess, RemoveUserRequest, Replacement, Restriction, Role, UpdateUserRequest,
    User,
};
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// The fields of the form, which have the names of the API.
const FIELDS: [&str; 4] = ["name", "password", "groups", "addresses"];

const PEOPLE: (&str, &str) = ("/people", "People");

/// Past connections on a person's page.
const HISTORY: u32 = 20;

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/people", get(list))
        .route("/users/new", get(new_form).post(add))
        .route("/people/{name}", get(page))
        .route("/people/{name}/edit", get(edit_form).post(update))
        .route("/people/{name}/invite", get(ask_to_invite).post(invite))
        .route("/people/{name}/sign-out", post(end_sign_in))
        .route("/people/{name}/enable", post(enable))
        .route("/people/{name}/disable", get(ask_to_disable).post(disable))
        .route("/people/{name}/remove", get(ask_to_remove).post(remove))
}

fn path_of(name: &str) -> String {
    format!("/people/{}", show::encoded(name))
}

fn user_state(user: &User) -> show::Badge {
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
    state: RemoteAccess,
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
        state: super::state(&visit).await?,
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
    /// Absent if the role may not see it.
    history: Option<Vec<AddressHolding>>,
}

async fn page(visit: Visit, Path(name): Path<String>) -> Page {
    let (user, sas) = tokio::try_join!(find(&visit, &name), tunnels_of(&visit, &name))?;
    if user.is_none() && sas.rows.is_empty() {
        return Err(Failure::not_found(
            "There is no such person, and no tunnel under this name.",
        ));
    }
    let request = GetPersonRequest { name: name.clone() };
    let account = match one(visit.api().get_person(request)).await {
        Ok(account) => Some(account),
        Err(status) if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => None,
        Err(status) => return Err(status.into()),
    };
    let request = ListAddressHistoryRequest {
        user: Some(name.clone()),
        page_size: HISTORY,
        ..ListAddressHistoryRequest::default()
    };
    let history = match visit.operates() {
        true => all(visit.api().list_address_history(request)).await.ok(),
        false => None,
    };
    visit.render(&Person {
        history,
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
    task: Task<'a>,
    state: RemoteAccess,
    is_new: bool,
    /// The position in the audit log up to which the form shows what others have changed.
    audited: u64,
}

/// Shows the form. `existing` is the user that is changed.
async fn form_page(
    visit: &Visit,
    existing: Option<&str>,
    form: &Fields,
    failed: Option<Status>,
) -> Page {
    let state = super::state(visit).await?;
    let mut task = match existing {
        Some(name) => Task::new(&format!("Edit {name}"), (&path_of(name), name), form),
        None if state.portal_url.is_empty() => Task::new("Add a person", PEOPLE, form),
        None => Task::new("Invite somebody", PEOPLE, form),
    };
    task.outcome(failed.map_or(Ok(()), Err), &FIELDS)?;
    let is_new = existing.is_none();
    let audited = colleagues::position(visit).await?;
    if let Some((name, after)) = existing.zip(form.number("audited")?) {
        let changes = colleagues::changes(visit, name, after).await?;
        task.problems.general.extend(changes);
    }
    visit.render_as(
        task.problems.status(),
        &PersonForm {
            visit,
            task,
            state,
            is_new,
            audited,
        },
    )
}

async fn new_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    form_page(&visit, None, &Fields::default(), None).await
}

async fn edit_form(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let audited = colleagues::position(&visit).await?;
    let user = find(&visit, &name).await?;
    let user = user.ok_or_else(|| Failure::not_found("There is no such person."))?;
    let mut form = Fields::from([
        ("audited", audited.to_string()),
        ("addresses", user.addresses.join(", ")),
        ("first_addresses", user.addresses.join(", ")),
    ]);
    for group in &user.groups {
        form.add("groups", group);
        form.add("first_groups", group);
    }
    form_page(&visit, Some(&name), &form, None).await
}

fn password(form: &Fields) -> Option<String> {
    Some(form.exact("password").to_owned()).filter(|password| !password.is_empty())
}

fn groups(form: &Fields) -> Vec<String> {
    form.all("groups").map(str::to_owned).collect()
}

/// The `outcome` of a change of a user, and what that does. Warnings come first, because a long
/// notice is cut.
fn told(outcome: &str, applied: Option<&ApplyConfigResponse>) -> String {
    let mut sentences = vec![outcome.to_owned()];
    if let Some(applied) = applied {
        sentences.extend(applied.warnings.iter().map(|text| show::warning(text)));
        sentences.extend(applied.effects.iter().map(|e| show::sentence(&e.text)));
        let ended = |loss: &LostAccess| format!("A tunnel ends: {}.", loss.reason);
        sentences.extend(applied.losses.iter().map(ended));
    }
    sentences.join(" ")
}

/// Leads to the page of a user after a change.
fn changed(user: &User, outcome: &str) -> Page {
    done(&path_of(&user.name), &told(outcome, user.applied.as_ref()))
}

async fn add(Submitted(visit, form): Submitted) -> Page {
    let name = form.get("name").to_owned();
    let added = if form.has("invite") {
        if let Some(known) = find(&visit, &name).await?.filter(|known| !known.removed) {
            let notice = "This person exists already, and nothing was changed. New invitation makes another link.";
            return done(&path_of(&known.name), notice);
        }
        invitation(&visit, name, groups(&form)).await
    } else {
        let request = AddUserRequest {
            name,
            password: password(&form),
            groups: groups(&form),
            addresses: form.words("addresses"),
            expires_at_ms: None,
        };
        let user = one(visit.api().add_user(request)).await;
        user.map(|user| changed(&user, "The person is added."))
    };
    match added {
        Ok(page) => page,
        Err(status) => form_page(&visit, None, &form, Some(status)).await,
    }
}

async fn update(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    if let Some(after) = form.number("audited")?
        && !colleagues::changes(&visit, &name, after).await?.is_empty()
    {
        return form_page(&visit, Some(&name), &form, None).await;
    }
    // Only what the person has edited is sent, so that a colleague's change of the rest stays.
    let edited = |items: Vec<String>, first: Vec<String>| {
        let is_same = BTreeSet::from_iter(&items) == BTreeSet::from_iter(&first);
        (!is_same).then_some(Replacement { items })
    };
    let first_groups = form.all("first_groups").map(str::to_owned).collect();
    let request = UpdateUserRequest {
        name: name.clone(),
        password: password(&form),
        groups: edited(groups(&form), first_groups),
        addresses: edited(form.words("addresses"), form.words("first_addresses")),
        ..UpdateUserRequest::default()
    };
    match one(visit.api().update_user(request)).await {
        Ok(user) => changed(&user, "The change is in force."),
        Err(status) => form_page(&visit, Some(&name), &form, Some(status)).await,
    }
}

async fn set_disabled(visit: &Visit, name: String, disabled: bool) -> Page {
    let request = UpdateUserRequest {
        name,
        disabled: Some(disabled),
        ..Default::default()
    };
    let user = one(visit.api().update_user(request)).await?;
    changed(
        &user,
        if disabled {
            "The person is disabled."
        } else {
            "The person is enabled."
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
        command: Command::new("user").word(&button.to_lowercase()).word(name),
    };
    confirmation.show()
}

async fn ask_to_invite(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let confirmation = Confirmation {
        visit: &visit,
        question: format!("Invite {name} to the portal?"),
        effect: "Whoever opens the link sets this person's password and second factor for the \
                 portal. An earlier link stops working. The devices stay, and so does the \
                 present password until then."
            .to_owned(),
        button: "Invite",
        back: path_of(&name),
        command: Command::new("user invite").word(&name),
    };
    confirmation.show()
}

async fn invite(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    invitation(&visit, name, Vec::new()).await?
}

/// Makes an invitation, and the page that shows its link.
async fn invitation(visit: &Visit, name: String, groups: Vec<String>) -> Result<Page, Status> {
    let title = format!("Invitation for {name}");
    let command = Command::new("user invite")
        .word(&name)
        .option("--group", &groups.join(","));
    let request = InviteUserRequest {
        name,
        groups,
        valid_for_seconds: None,
    };
    let invitation = one(visit.api().invite_user(request)).await?;
    let end = show::relative(invitation.expires_at_ms);
    let usage = format!("Send this link to the person alone. It works once, and expires {end}.");
    let handout = Handout {
        visit,
        title,
        usage: told(&usage, invitation.applied.as_ref()),
        secret: invitation.link,
        is_path: false,
        back: PEOPLE.0,
        command,
    };
    Ok(handout.show())
}

async fn end_sign_in(Path(name): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let path = path_of(&name);
    visit.api().end_sign_in(EndSignInRequest { name }).await?;
    done(
        &path,
        "The sign-in is ended. The person's devices work again after the next one.",
    )
}

async fn ask_to_disable(visit: Visit, Path(name): Path<String>) -> Page {
    ask(
        &visit,
        &name,
        "Disable",
        "The person cannot log in until enabled again.",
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
    let forget = false;
    let removed = one(visit.api().remove_user(RemoveUserRequest { name, forget })).await?;
    done(
        "/people",
        &told("The person is removed.", removed.applied.as_ref()),
    )
}
