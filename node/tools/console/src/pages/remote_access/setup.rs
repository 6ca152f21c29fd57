//! Turning remote access and the portal on, and the page that shows how people sign in.

use crate::pages::{
    Console, Page, all,
    command::Command,
    connections,
    entry::{self, Entry},
    fields::Fields,
    one,
    paging::PAGE_SIZE,
    show,
    task::Task,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{Router, routing::get};
use evergate_proto::admin::{
    AcmeOrder, ApplyConfigResponse, Connection, EnablePortalRequest, EnableRemoteAccessRequest,
    ListConnectionsRequest, ListResourcesRequest, RemoteAccess, Role,
};

pub(super) const SETUP: (&str, &str) = ("/remote-access", "Sign-in and setup");

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route(SETUP.0, get(page))
        .route("/remote-access/enable", get(enable_form).post(enable))
        .route(
            "/remote-access/portal",
            get(portal_form).post(submit_portal),
        )
}

#[derive(Template)]
#[template(path = "remote_access.html")]
struct Setup<'a> {
    visit: &'a Visit,
    state: RemoteAccess,
    connections: Vec<Connection>,
    portal: Fields,
    providers: Vec<Fields>,
}

async fn page(visit: Visit) -> Page {
    let connections = ListConnectionsRequest {
        remote_access: Some(true),
        page_size: PAGE_SIZE,
        ..ListConnectionsRequest::default()
    };
    let providers = ListResourcesRequest {
        kind: "oidc".to_owned(),
        ..ListResourcesRequest::default()
    };
    let providers = all(visit.api().list_resources(providers)).await?;
    let connections = all(visit.api().list_connections(connections)).await?;
    visit.render(&Setup {
        visit: &visit,
        state: super::state(&visit).await?,
        connections,
        portal: entry::read(&visit, "portal", "").await?,
        providers: providers.iter().map(entry::fields_of).collect(),
    })
}

/// The result of turning something on.
#[derive(Template)]
#[template(path = "enabled.html")]
struct Enabled<'a> {
    visit: &'a Visit,
    title: &'static str,
    /// What is the case now, and what remains to be done, in sentences.
    facts: Vec<String>,
    applied: ApplyConfigResponse,
    command: Command,
    /// The paths and the texts of the links to the next steps.
    next: &'static [(&'static str, &'static str)],
}

fn acme(form: &Fields) -> Option<AcmeOrder> {
    form.has("acme").then(AcmeOrder::default)
}

fn with_acme(command: Command, form: &Fields) -> Command {
    let is_wanted = form.has("acme");
    command
        .flag("--acme", is_wanted)
        .flag("--accept-terms", is_wanted)
}

#[derive(Template)]
#[template(path = "remote_access_form.html")]
struct EnableForm<'a> {
    visit: &'a Visit,
    task: Task<'a>,
}

fn enabling(form: &Fields) -> Task<'_> {
    Task::new("Turn on remote access", SETUP, form)
}

async fn enable_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    let state = super::state(&visit).await?;
    let form = Fields::from([
        ("name", state.address),
        ("local_networks", state.networks.join(", ")),
    ]);
    visit.render(&EnableForm {
        visit: &visit,
        task: enabling(&form),
    })
}

async fn enable(Submitted(visit, form): Submitted) -> Page {
    let request = EnableRemoteAccessRequest {
        name: form.get("name").to_owned(),
        local_networks: form.words("local_networks"),
        pool: form.get("pool").to_owned(),
        dns: form.words("dns"),
        domains: form.words("domains"),
        masquerade: form.has("masquerade"),
        acme: acme(&form),
        ..EnableRemoteAccessRequest::default()
    };
    let command = Command::new("remote-access enable")
        .option("--name", &request.name)
        .option("--local-net", &request.local_networks.join(","))
        .option("--pool", &request.pool)
        .option("--dns", &request.dns.join(","))
        .option("--domain", &request.domains.join(","))
        .flag("--masquerade", request.masquerade);
    let mut task = enabling(&form);
    let enabled = one(visit.api().enable_remote_access(request)).await;
    let fields = ["name", "local_networks", "pool", "dns", "domains"];
    let Some(enabled) = task.outcome(enabled, &fields)? else {
        return visit.render_as(
            task.problems.status(),
            &EnableForm {
                visit: &visit,
                task,
            },
        );
    };
    let reach = format!(
        "Devices connect to {}, get addresses from {}, and reach {}.",
        enabled.name,
        enabled.pool,
        enabled.local_networks.join(", ")
    );
    let portal = "At the portal, people add their devices themselves. It also turns rules on.";
    visit.render(&Enabled {
        visit: &visit,
        title: "Remote access is on",
        facts: vec![reach, enabled.advice, portal.to_owned()],
        applied: enabled.applied.unwrap_or_default(),
        command: with_acme(command, &form),
        next: &[
            ("/remote-access/portal", "Turn on the portal"),
            (SETUP.0, "Not now"),
        ],
    })
}

#[derive(Template)]
#[template(path = "portal_form.html")]
struct PortalForm<'a> {
    visit: &'a Visit,
    task: Task<'a>,
    is_on: bool,
}

fn portal_task(form: &Fields, is_on: bool) -> Task<'_> {
    let title = if is_on {
        "Edit the portal"
    } else {
        "Turn on the portal"
    };
    Task::new(title, SETUP, form)
}

async fn portal_form(visit: Visit) -> Page {
    visit.needs(Role::Administrator)?;
    let state = super::state(&visit).await?;
    let is_on = !state.portal_url.is_empty();
    let form = match is_on {
        true => entry::read(&visit, "portal", "").await?,
        false => Fields::from([("url", format!("https://{}", state.address))]),
    };
    let task = portal_task(&form, is_on);
    visit.render(&PortalForm {
        visit: &visit,
        task,
        is_on,
    })
}

async fn submit_portal(Submitted(visit, form): Submitted) -> Page {
    let is_on = form.has("is_on");
    let mut task = portal_task(&form, is_on);
    if is_on {
        let mut portal = Entry::of("portal", &form, false);
        let fields = ["url", "title", "sign_in_lifetime"];
        for key in fields {
            portal.set(key, form.get(key));
        }
        portal.set("approve_devices", form.has("approve_devices"));
        let call = |options| portal.call(&visit, options);
        if task
            .submit(&visit, portal.command(), &fields, call)
            .await?
            .is_some()
        {
            return done(SETUP.0, "The portal is changed.");
        }
    } else {
        let request = EnablePortalRequest {
            url: form.get("url").to_owned(),
            approve_devices: form.has("approve_devices"),
            acme: acme(&form),
            ..EnablePortalRequest::default()
        };
        let enabled = one(visit.api().enable_portal(request)).await;
        if let Some(enabled) = task.outcome(enabled, &["url"])? {
            return portal_enabled(&visit, &form, enabled);
        }
    }
    visit.render_as(
        task.problems.status(),
        &PortalForm {
            visit: &visit,
            task,
            is_on,
        },
    )
}

fn portal_enabled(
    visit: &Visit,
    form: &Fields,
    enabled: evergate_proto::admin::EnablePortalResponse,
) -> Page {
    let url = &enabled.url;
    let mut facts = vec![format!(
        "People sign in at {url}. Firewalls must admit its TCP port."
    )];
    if !enabled.allowed.is_empty() {
        facts.push(format!(
            "The new rule “everybody” lets every person reach {}. Replace it by narrower rules.",
            enabled.allowed.join(", ")
        ));
    }
    let command = Command::new("portal enable")
        .option("--url", url)
        .flag("--approve-devices", form.has("approve_devices"));
    visit.render(&Enabled {
        visit,
        title: "The portal is on",
        facts,
        applied: enabled.applied.unwrap_or_default(),
        command: with_acme(command, form),
        next: &[
            ("/rules", "See the rules"),
            ("/users/new", "Invite somebody"),
            ("/providers/new", "Connect a provider"),
        ],
    })
}
