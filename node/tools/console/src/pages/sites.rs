//! Sites: their list, the forms that add and change one, and the settings for its other end.

use super::{
    Console, Failure, Page, all,
    command::Command,
    connections,
    fields::Fields,
    one,
    paging::{PAGE_SIZE, Paged},
    review::Change,
    show,
    task::Task,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{
    Router,
    extract::Path,
    routing::{get, post},
};
use evergate_proto::admin::{
    AddSiteRequest, AddSiteResponse, ChangeOptions, Connection, GetPeerSettingsRequest,
    ListConnectionsRequest, ListVendorsRequest, PeerSettings, RemoveSiteRequest, Role, Site,
    TunnelState, UpdateSiteRequest, Vendor,
};
use tonic::{Code, Status};

const SITES: (&str, &str) = ("/sites", "Sites");

/// The fields of the forms, which have the names of the API.
const FIELDS: [&str; 9] = [
    "name",
    "vendor",
    "peer",
    "remote_networks",
    "aliases",
    "local_networks",
    "address",
    "peer_id",
    "secret",
];

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route("/sites", get(list))
        .route("/sites/new", get(new_form).post(add))
        .route("/connections/{name}/edit", get(edit_form).post(update))
        .route("/connections/{name}/other-end", get(other_end))
        .route("/connections/{name}/remove", post(remove))
}

#[derive(Template)]
#[template(path = "sites.html")]
struct List<'a> {
    visit: &'a Visit,
    sites: Paged<Connection>,
}

async fn list(visit: Visit) -> Page {
    let state = match visit.query.get("state") {
        "up" => TunnelState::Up,
        _ => TunnelState::Unspecified,
    };
    let request = ListConnectionsRequest {
        name: None,
        search: visit.query.get("search").to_owned(),
        state: state.into(),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
        remote_access: Some(false),
        not_working: visit.query.get("state") == "down",
    };
    let rows = all(visit.api().list_connections(request)).await?;
    let sites = Paged::new(&visit, rows, |site| site.name.clone());
    visit.render(&List {
        visit: &visit,
        sites,
    })
}

async fn vendors(visit: &Visit) -> Result<Vec<Vendor>, Status> {
    Ok(one(visit.api().list_vendors(ListVendorsRequest {}))
        .await?
        .vendors)
}

#[derive(Template)]
#[template(path = "site_form.html")]
struct SiteForm<'a> {
    visit: &'a Visit,
    task: Task<'a>,
    vendors: Vec<Vendor>,
    /// The present settings; absent for a new site.
    site: Option<Site>,
}

async fn show_new(visit: &Visit, task: Task<'_>) -> Page {
    // The input is kept even if the member has stopped answering.
    let chosen = Vendor {
        id: task.form.get("vendor").into(),
        title: task.form.get("vendor").into(),
    };
    let vendors = vendors(visit).await.unwrap_or_else(|_| vec![chosen]);
    let status = task.problems.status();
    visit.render_as(
        status,
        &SiteForm {
            visit,
            task,
            vendors,
            site: None,
        },
    )
}

async fn new_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    show_new(&visit, Task::new("Add a site", SITES, &Fields::default())).await
}

#[derive(Template)]
#[template(path = "site_added.html")]
struct Added<'a> {
    visit: &'a Visit,
    name: &'a str,
    added: AddSiteResponse,
}

/// Adds the options that `site add` and `site set` share.
fn with_networks(command: Command, form: &Fields) -> Command {
    let secret = if form.has("secret") { "FILE" } else { "" };
    command
        .option("--remote-net", &form.words("remote_networks").join(","))
        .option("--local-net", &form.words("local_networks").join(","))
        .option("--secret-file", secret)
}

async fn add(Submitted(visit, form): Submitted) -> Page {
    let text = |name| form.get(name).to_owned();
    let call = |options| {
        let request = AddSiteRequest {
            name: text("name"),
            vendor: text("vendor"),
            peer: text("peer"),
            remote_networks: form.words("remote_networks"),
            aliases: form.words("aliases"),
            local_networks: form.words("local_networks"),
            address: text("address"),
            peer_id: text("peer_id"),
            secret: form.exact("secret").to_owned(),
            options: Some(options),
        };
        let mut api = visit.api();
        async move { one(api.add_site(request)).await }
    };
    let name = form.get("name");
    let command = Command::new("site add")
        .word(name)
        .option("--vendor", form.get("vendor"))
        .option("--peer", form.get("peer"))
        .option("--alias", &form.words("aliases").join(","))
        .option("--address", form.get("address"))
        .option("--peer-id", form.get("peer_id"));
    let mut task = Task::new("Add a site", SITES, &form);
    match task
        .submit(&visit, with_networks(command, &form), &FIELDS, call)
        .await?
    {
        Some(added) => visit.render(&Added {
            visit: &visit,
            name,
            added,
        }),
        None => show_new(&visit, task).await,
    }
}

async fn site_named(visit: &Visit, name: &str) -> Result<Site, Failure> {
    let other = "This connection is more than one tunnel to one peer. Change it under Advanced.";
    let site = connections::find(visit, name).await?.site;
    site.ok_or_else(|| Failure::invalid(other))
}

fn editing<'a>(name: &str, form: &'a Fields) -> Task<'a> {
    Task::new(
        &format!("Edit {name}"),
        (&connections::path_of(name), name),
        form,
    )
}

fn show_existing(visit: &Visit, task: Task<'_>, site: Site) -> Page {
    let status = task.problems.status();
    visit.render_as(
        status,
        &SiteForm {
            visit,
            task,
            vendors: Vec::new(),
            site: Some(site),
        },
    )
}

/// The fields of a site's form, each with the hidden one that has its first value.
const EDITABLE: [(&str, &str); 5] = [
    ("peer", "first_peer"),
    ("peer_id", "first_peer_id"),
    ("remote_networks", "first_remote_networks"),
    ("aliases", "first_aliases"),
    ("local_networks", "first_local_networks"),
];

/// Whether the person has edited a field. The others are not sent, so that what a colleague has
/// changed in them stays.
fn is_edited(form: &Fields, field: &str) -> bool {
    let mut own = EDITABLE.iter().filter(|(own, _)| *own == field);
    own.all(|(_, first)| form.all(first).next().is_none() || form.get(first) != form.get(field))
}

async fn edit_form(visit: Visit, Path(name): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let site = site_named(&visit, &name).await?;
    let values = [
        site.peer.clone(),
        site.peer_id.clone(),
        site.remote_networks.join(", "),
        site.aliases.join(", "),
        site.local_networks.join(", "),
    ];
    let mut form = Fields::default();
    for ((field, first), value) in EDITABLE.into_iter().zip(values) {
        form.add(field, &value);
        form.add(first, &value);
    }
    show_existing(&visit, editing(&name, &form), site)
}

async fn update(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    visit.needs(Role::Administrator)?;
    let site = site_named(&visit, &name).await?;
    let text = |field| is_edited(&form, field).then(|| form.get(field).to_owned());
    let words = |field| text(field).map_or(Vec::new(), |_| form.words(field));
    // The field has all aliases, so those that it lacks must go.
    let replaces_aliases = !site.aliases.is_empty() && text("aliases").is_some();
    let mut aliases = words("aliases");
    aliases.extend(replaces_aliases.then(String::new));
    let call = |options| {
        let request = UpdateSiteRequest {
            name: name.clone(),
            peer: text("peer"),
            peer_id: text("peer_id"),
            remote_networks: words("remote_networks"),
            aliases: aliases.clone(),
            local_networks: words("local_networks"),
            secret: form.exact("secret").to_owned(),
            options: Some(options),
        };
        let mut api = visit.api();
        async move { one(api.update_site(request)).await }
    };
    let mut command = Command::new("site set").word(&name);
    for (option, field, before) in [
        ("--peer", "peer", &site.peer),
        ("--peer-id", "peer_id", &site.peer_id),
    ] {
        if is_edited(&form, field) && form.get(field) != before {
            command = command.word(option).word(form.get(field));
        }
    }
    if replaces_aliases {
        command = command.word("--alias").word("");
    }
    command = command.option("--alias", &words("aliases").join(","));
    let mut task = editing(&name, &form);
    match task
        .submit(&visit, with_networks(command, &form), &FIELDS, call)
        .await?
    {
        Some(_) => done(
            &task.back,
            "The site is changed. Its other end needs the same change, except that of an alias: see the settings for it.",
        ),
        None => show_existing(&visit, task, site),
    }
}

#[derive(Template)]
#[template(path = "other_end.html")]
struct OtherEnd<'a> {
    visit: &'a Visit,
    name: &'a str,
    vendors: Vec<Vendor>,
    /// The settings, or why the connection cannot be expressed for the vendor.
    settings: Result<PeerSettings, String>,
}

async fn other_end(visit: Visit, Path(name): Path<String>) -> Page {
    let vendor = visit.query.get("vendor").to_owned();
    let request = GetPeerSettingsRequest {
        connection: name.clone(),
        vendor,
    };
    let settings = match one(visit.api().get_peer_settings(request)).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(status.message().to_owned())
        }
        settings => Ok(settings?),
    };
    let vendors = vendors(&visit).await?;
    visit.render(&OtherEnd {
        visit: &visit,
        name: &name,
        vendors,
        settings,
    })
}

async fn remove(Path(name): Path<String>, Submitted(visit, form): Submitted) -> Page {
    let change = Change {
        visit: &visit,
        form: &form,
        title: format!("Remove {name}"),
        back: connections::path_of(&name),
        review: None,
    };
    let call = |options: ChangeOptions| {
        let request = RemoveSiteRequest {
            name: name.clone(),
            options: Some(options),
        };
        let mut api = visit.api();
        async move { one(api.remove_site(request)).await }
    };
    let command = Command::new("site remove").word(&name);
    change.carry_out(SITES.0, command, call).await
}
